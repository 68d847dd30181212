//! In-process calls to a service that other processes reach over the network. The same clients and servers run over
//! in-memory pipes.

use hyper_util::rt::TokioIo;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::Stream;

/// Buffer size for each direction of a connection.
const PIPE_BYTES: usize = 256 << 10;
/// Maximum connections that the server has not yet accepted.
const WAITING: usize = 16;

/// The client end of an in-process transport.
#[derive(Clone, Debug)]
pub struct InProcessConnector(mpsc::Sender<DuplexStream>);

/// The server end of an in-process transport: a stream of connections for `serve_with_incoming`.
pub struct InProcessListener(mpsc::Receiver<DuplexStream>);

/// Creates both ends. Connecting fails once the server end has been dropped.
pub fn inside() -> (InProcessConnector, InProcessListener) {
    let (client, server) = mpsc::channel(WAITING);
    (InProcessConnector(client), InProcessListener(server))
}

impl InProcessConnector {
    pub(super) async fn connect(&self) -> io::Result<TokioIo<DuplexStream>> {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let gone = |_| io::Error::new(io::ErrorKind::ConnectionRefused, "the in-process server has stopped");
        self.0.send(far).await.map_err(gone)?;
        Ok(TokioIo::new(near))
    }
}

impl Stream for InProcessListener {
    type Item = io::Result<DuplexStream>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|next| next.map(Ok))
    }
}
