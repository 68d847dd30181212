//! The HTTP port of `ef-worker`: probes for an orchestrator, and metrics of the process. The coordinator exports those of jobs.

use crate::error::{ErrorContext, Result};
use crate::resources;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Serves the probes in the background, and returns the bound address.
pub async fn serve(address: SocketAddr, is_ready: Arc<AtomicBool>) -> Result<SocketAddr> {
    let bound =
        tokio::net::TcpListener::bind(address).await.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.unavailable(|| format!("--http: cannot listen at {address}"))?;
    let for_metrics = is_ready.clone();
    let routes = Router::new()
        .route("/health", get(async || "ok\n"))
        .route("/ready", get(async move || readiness(is_ready.load(Ordering::Relaxed))))
        .route("/metrics", get(async move || metrics(for_metrics.load(Ordering::Relaxed))));
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(address)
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
