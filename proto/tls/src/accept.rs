//! Accepts connections for every server of EdgeFlow, within the limits of `connections`. TLS handshakes run concurrently,
//! and the server gets a connection only after a successful handshake, so a stalled handshake blocks no other.

use crate::connections::TrackedSocket;
use crate::{AcceptedStream, AlpnProtocol, ListenerQuota, ReloadableCredentials};
use rustix::net::sockopt;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

/// Timeout of a handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);
/// Maximum established connections that the server has not yet accepted.
const READY: usize = 16;
/// The quota of [`accept`]. After a coordinator's restart, thousands of sites connect at once.
const CONNECTIONS_MAX: usize = 4096;
/// How often connections are checked for timeouts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, such as for a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The idle time before a TCP keepalive probe. It exceeds the interval of HTTP/2 pings, so metered links carry no probes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(90);
/// How long a client may leave data or probes unacknowledged, or read nothing of a response.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MS_MAX: u32 = 120_000;

/// The stream of a server's incoming connections, after their TLS handshake if there is one. It yields no errors.
pub type AcceptedConnections = ReceiverStream<io::Result<AcceptedStream>>;

/// Accepts connections until the returned stream is dropped. Without `tls` they are passed on unchanged.
pub fn accept(incoming: TcpIncoming, tls: Option<(ReloadableCredentials, AlpnProtocol)>) -> AcceptedConnections {
    let get_acceptor = move || tls.as_ref().map(|(current, protocol)| current.get().server(*protocol).into());
    accept_within(incoming, ListenerQuota::new(CONNECTIONS_MAX), Box::new(get_acceptor))
}

/// Like [`accept`], for a server with its own quota and certificates. `get_acceptor` is called for each connection.
pub fn accept_within(
    incoming: TcpIncoming,
    quota: ListenerQuota,
    get_acceptor: Box<dyn FnMut() -> Option<TlsAcceptor> + Send>,
) -> AcceptedConnections {
    let (ready, accepted) = mpsc::channel(READY);
    tokio::spawn(async move {
        tokio::select! {
            () = ready.closed() => {}
            () = accept_all(incoming, quota, get_acceptor, &ready) => {}
            () = close_expired(quota) => {}
        }
    });
    ReceiverStream::new(accepted)
}

async fn close_expired(quota: ListenerQuota) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        quota.close_expired();
    }
}

async fn accept_all(
    mut incoming: TcpIncoming,
    quota: ListenerQuota,
    mut get_acceptor: Box<dyn FnMut() -> Option<TlsAcceptor> + Send>,
    ready: &mpsc::Sender<io::Result<AcceptedStream>>,
) {
    let address = incoming.local_addr().map(|address| address.to_string()).unwrap_or_default();
    let mut handshakes = JoinSet::new();
    let mut failures = 0u64;
    let mut evictions = 0u64;

    while let Some(taken) = incoming.next().await {
        let tcp = match taken {
            Ok(tcp) => tcp,
            Err(error) => {
                failures += 1;
                if failures.is_power_of_two() {
                    tracing::warn!(address, %error, failures, "cannot accept a connection");
                }
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };

        // This fails if the client has reset the connection already.
        let _ = set_socket_options(&tcp);
        let (socket, has_evicted) = quota.admit(tcp).await;
        evictions += u64::from(has_evicted);
        if has_evicted && evictions.is_power_of_two() {
            tracing::warn!(
                address,
                evictions,
                "too many connections: the longest silent ones are closed; a process accepts half as many as its limit \
                 on open files"
            );
        }

        while handshakes.try_join_next().is_some() {}
        match get_acceptor() {
            None => drop(ready.send(Ok(AcceptedStream::Plain(socket))).await),
            Some(acceptor) => drop(handshakes.spawn(shake(acceptor, socket, ready.clone()))),
        }
    }
}

fn set_socket_options(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_IDLE)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(tcp, UNACKNOWLEDGED_MS_MAX)?;
    Ok(())
}

async fn shake(acceptor: TlsAcceptor, socket: TrackedSocket, ready: mpsc::Sender<io::Result<AcceptedStream>>) {
    let from = socket.tcp.peer_addr().ok();
    let reason = match tokio::time::timeout(HANDSHAKE, acceptor.accept(socket)).await {
        Ok(Ok(stream)) => return drop(ready.send(Ok(AcceptedStream::Tls(Box::new(stream)))).await),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", HANDSHAKE.as_secs()),
    };

    // Port scanners cause thousands of these on a public address.
    let from = from.map_or_else(|| "an unknown address".into(), |address| address.to_string());
    tracing::debug!(from, reason, "a connection was refused: the TLS handshake failed");
}
