//! Accepts connections for a server. TLS handshakes run concurrently, and the server gets a connection only after a
//! successful handshake, so a stalled handshake blocks no other.

use crate::{AcceptedStream, AlpnProtocol, ReloadableCredentials};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

/// Timeout of a handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum concurrent handshakes. Further connections wait in the kernel's queue.
const HANDSHAKES_MAX: usize = 256;
/// Maximum established connections that the server has not yet accepted.
const READY: usize = 16;

/// The stream of a server's incoming connections, after their TLS handshake if there is one.
pub type AcceptedConnections = ReceiverStream<io::Result<AcceptedStream>>;

/// Accepts connections until the returned stream is dropped. Without `tls` they are passed on unchanged.
pub fn accept(incoming: TcpIncoming, tls: Option<(ReloadableCredentials, AlpnProtocol)>) -> AcceptedConnections {
    let (ready, accepted) = mpsc::channel(READY);
    tokio::spawn(run(incoming, tls, ready));
    ReceiverStream::new(accepted)
}

async fn run(
    mut incoming: TcpIncoming,
    tls: Option<(ReloadableCredentials, AlpnProtocol)>,
    ready: mpsc::Sender<io::Result<AcceptedStream>>,
) {
    let mut handshakes = JoinSet::new();
    loop {
        let taken = tokio::select! {
            () = ready.closed() => return,
            Some(_) = handshakes.join_next() => continue,
            taken = incoming.next(), if handshakes.len() < HANDSHAKES_MAX => taken,
        };

        let tcp = match taken {
            Some(Ok(tcp)) => tcp,
            // Forward the error: the server decides whether it is transient.
            Some(Err(error)) => {
                let _ = ready.send(Err(error)).await;
                continue;
            }
            None => return,
        };

        match &tls {
            None => drop(ready.send(Ok(AcceptedStream::from(tcp))).await),
            Some((current, protocol)) => {
                let acceptor = TlsAcceptor::from(current.get().server(*protocol));
                handshakes.spawn(shake(acceptor, tcp, ready.clone()));
            }
        }
    }
}

async fn shake(acceptor: TlsAcceptor, tcp: TcpStream, ready: mpsc::Sender<io::Result<AcceptedStream>>) {
    let from = tcp.peer_addr().ok();
    let reason = match tokio::time::timeout(HANDSHAKE, acceptor.accept(tcp)).await {
        Ok(Ok(stream)) => return drop(ready.send(Ok(AcceptedStream::from(stream))).await),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", HANDSHAKE.as_secs()),
    };
    refused(from, &reason);
}

/// Logs a failed handshake at debug level, because port scanners cause thousands on a public address.
fn refused(from: Option<SocketAddr>, reason: &str) {
    let from = from.map_or_else(|| "an unknown address".into(), |address| address.to_string());
    tracing::debug!(from, reason, "a connection was refused: the TLS handshake failed");
}
