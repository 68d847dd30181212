//! Accepts the connections of the HTTP listener.

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use ef_tls::{AcceptedConnections, AcceptedStream, PeerInfo};
use tokio_stream::StreamExt;

/// The HTTP listener, with or without TLS.
pub struct HttpListener(pub AcceptedConnections);

impl axum::serve::Listener for HttpListener {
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

/// The remote peer of an HTTP request's connection.
#[derive(Clone)]
pub struct HttpPeer(pub(in crate::api) PeerInfo);

impl Connected<IncomingStream<'_, HttpListener>> for HttpPeer {
    fn connect_info(stream: IncomingStream<'_, HttpListener>) -> HttpPeer {
        HttpPeer(stream.io().peer())
    }
}
