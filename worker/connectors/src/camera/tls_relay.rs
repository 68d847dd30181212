//! Makes the TLS connections to a camera in place of ffmpeg, which cannot verify the certificate of an RTSP server.
//!
//! ffmpeg connects to a loopback port without TLS. Nothing is passed on before the camera is verified. The relay adds no
//! credentials, so another process that connects to the port gains nothing.

use crate::net::trust;
use crate::sync::lock;
use futures::stream::{FuturesUnordered, StreamExt};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;

/// ffmpeg needs one connection, and a second one while it repeats a request with its credentials.
const CONNECTIONS_MAX: usize = 8;

/// A loopback port that leads to one camera. Dropping it closes the port and its connections.
pub struct TlsRelay {
    pub address: SocketAddr,
    failure: Arc<Mutex<Option<String>>>,
    _stop: oneshot::Sender<()>,
}

struct RelayTarget {
    addresses: Vec<SocketAddr>,
    name: ServerName<'static>,
    connector: TlsConnector,
    failure: Arc<Mutex<Option<String>>>,
}

impl TlsRelay {
    /// `addresses`: those of `host`, which are tried in turn.
    pub fn start(host: &str, addresses: Vec<SocketAddr>, config: ClientConfig) -> io::Result<TlsRelay> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let failure = Arc::<Mutex<_>>::default();
        let target = RelayTarget { addresses, name, connector: Arc::new(config).into(), failure: failure.clone() };

        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let (stop, stopped) = oneshot::channel();

        std::thread::Builder::new().name("camera-tls".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
            if let Err(error) = runtime.and_then(|runtime| runtime.block_on(target.serve(listener, stopped))) {
                target.record_failure(&error);
            }
        })?;
        Ok(TlsRelay { address, failure, _stop: stop })
    }

    /// Why the last connection to the camera could not be made.
    pub fn find_failure(&self) -> Option<String> {
        lock(&self.failure).clone()
    }
}

impl RelayTarget {
    async fn serve(&self, listener: std::net::TcpListener, mut stopped: oneshot::Receiver<()>) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = &mut stopped => return Ok(()),
                Some(()) = connections.next() => {}
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    connections.push(self.relay_connection(accepted?.0));
                }
            }
        }
    }

    async fn relay_connection(&self, mut local: TcpStream) {
        let connect = async {
            let socket = TcpStream::connect(&self.addresses[..]).await?;
            socket.set_nodelay(true)?;
            self.connector.connect(self.name.clone(), socket).await
        };

        match connect.await {
            // ffmpeg reports a stream that breaks.
            Ok(mut camera) => _ = tokio::io::copy_bidirectional(&mut local, &mut camera).await,
            Err(error) => self.record_failure(&error),
        }
    }

    fn record_failure(&self, error: &io::Error) {
        *lock(&self.failure) = Some(trust::describe_refusal(error).unwrap_or_else(|| error.to_string()));
    }
}
