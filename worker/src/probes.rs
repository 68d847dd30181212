//! The HTTP port of `ef-worker`: probes for an orchestrator, and metrics of the process. The coordinator exports those of jobs.

use crate::error::{ErrorContext, Result};
use crate::resources;
use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::Response;
use axum::routing::get;
use ef_tls::{AcceptedConnections, AcceptedStream, ListenerQuota, accept_within};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_stream::StreamExt;

const CONNECTIONS_MAX: usize = 256;

/// Serves the probes in the background, and returns the bound address.
pub async fn serve(address: SocketAddr, is_ready: Arc<AtomicBool>) -> Result<SocketAddr> {
    let bound =
        tokio::net::TcpListener::bind(address).await.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.unavailable(|| format!("--http: cannot listen at {address}"))?;
    let for_metrics = is_ready.clone();
    let routes = Router::new()
        .route("/health", get(async || "ok\n"))
        .route("/ready", get(async move || readiness(is_ready.load(Ordering::Relaxed))))
        .route("/metrics", get(async move || metrics(for_metrics.load(Ordering::Relaxed))))
        // Each connection serves one request, so that none is closed for idleness just as it is used again.
        .layer(axum::middleware::map_response(async |page: Response| ([(header::CONNECTION, "close")], page)));
    let accepted = accept_within(listener.into(), ListenerQuota::new(CONNECTIONS_MAX), Box::new(|| None));
    tokio::spawn(axum::serve(ProbeListener(accepted), routes).into_future());
    Ok(address)
}

/// The accepted connections, as axum takes them.
struct ProbeListener(AcceptedConnections);

impl axum::serve::Listener for ProbeListener {
    type Io = AcceptedStream;
    type Addr = ();

    async fn accept(&mut self) -> (AcceptedStream, ()) {
        match self.0.next().await {
            Some(Ok(stream)) => (stream, ()),
            _ => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> std::io::Result<()> {
        Ok(())
    }
}

fn readiness(is_ready: bool) -> (StatusCode, &'static str) {
    if is_ready {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "no coordinator has accepted this worker yet, or it is shutting down\n")
    }
}

fn metrics(is_ready: bool) -> String {
    let metrics = [
        ("edgeflow_worker_ready", "gauge", "1 if the worker accepts tasks.", f64::from(u8::from(is_ready))),
        ("process_cpu_seconds_total", "counter", "User and system CPU time.", resources::usage().cpu_seconds),
        ("process_resident_memory_bytes", "gauge", "Resident memory.", resources::resident_bytes() as f64),
    ];
    metrics
        .map(|(name, kind, help, value)| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n"))
        .concat()
}
