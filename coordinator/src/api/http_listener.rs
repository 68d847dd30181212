//! Accepts the connections of the HTTP listener.

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use ef_tls::{AcceptedConnections, AcceptedStream, PeerInfo, ReceivedBytes};
use std::net::SocketAddr;
use std::time::Duration;
use tokio_stream::StreamExt;

/// The HTTP listener, with or without TLS.
pub struct HttpListener {
    pub accepted: AcceptedConnections,
    pub address: SocketAddr,
}

impl axum::serve::Listener for HttpListener {
    type Io = AcceptedStream;
    type Addr = PeerInfo;

    async fn accept(&mut self) -> (AcceptedStream, PeerInfo) {
        loop {
            match self.accepted.next().await {
                Some(Ok(stream)) => {
                    let peer = stream.peer();
                    return (stream, peer);
                }
                // Keep listening after a failed accept: the error may be transient, such as too many open files.
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<PeerInfo> {
        Ok(PeerInfo {
            address: Some(self.address),
            how: ef_tls::PeerTransport::Plain,
            key: None,
            heard: ReceivedBytes::default(),
        })
    }
}

/// The remote peer of an HTTP request's connection.
#[derive(Clone)]
pub struct HttpPeer(pub(in crate::api) PeerInfo);

impl Connected<IncomingStream<'_, HttpListener>> for HttpPeer {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> HttpPeer {
        HttpPeer(stream.remote_addr().clone())
    }
}
