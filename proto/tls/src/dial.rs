//! Connects gRPC clients over plain TCP, TLS, a Unix socket, or in-process pipes.

use super::activity::{CountingStream, ReceivedBytes};
use super::clock;
use super::in_process::InProcessConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint, Error};
use tower::{Service, service_fn};

const SOCKET_BYTES_MAX: usize = 107;

/// Creates the endpoint of a gRPC server, for [`ClientTransport::connect`]. Fails if the URL is invalid.
pub fn create_endpoint(url: &str, connect_timeout: Duration) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(url.to_owned())?.connect_timeout(connect_timeout).tcp_nodelay(true))
}

/// Pings the server at this interval, to detect a broken connection on which nothing is sent.
pub fn enable_keepalive(endpoint: Endpoint, interval: Duration, timeout: Duration) -> Endpoint {
    endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(timeout).keep_alive_while_idle(true)
}

/// How a gRPC client connects to a server and authenticates it.
#[derive(Clone, Debug)]
pub enum ClientTransport {
    Plain,
    Tls {
        /// The rustls configuration, which also determines the name that the server's certificate must have.
        config: Arc<ClientConfig>,
        /// The SNI name to send if the host is not a valid TLS server name. `None`: such a host is an error.
        name: Option<ServerName<'static>>,
    },
    Socket(Arc<Path>),
    Inside(InProcessConnector),
}

impl ClientTransport {
    /// Connects to the host and port of the endpoint's URL, ignoring its scheme.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        match self {
            ClientTransport::Plain => endpoint.connect().await,
            ClientTransport::Tls { config, name } => {
                endpoint.connect_with_connector(tls(config, name, TcpDialer::default())).await
            }
            ClientTransport::Socket(path) => endpoint.connect_with_connector(socket(path)).await,
            ClientTransport::Inside(inside) => endpoint.connect_with_connector(within(inside)).await,
        }
    }

    /// Connects over TCP, and also returns a counter of received bytes. `answer` is the TCP user timeout: the
    /// connection breaks if sent data stays unacknowledged for that long.
    pub async fn connect_heard(
        &self,
        endpoint: &Endpoint,
        answer: Duration,
    ) -> Result<(Channel, ReceivedBytes), Error> {
        let link = TcpDialer { answer: Some(answer), heard: ReceivedBytes::default() };
        let heard = link.heard.clone();
        let channel = match self {
            ClientTransport::Tls { config, name } => endpoint.connect_with_connector(tls(config, name, link)).await?,
            _ => endpoint.connect_with_connector(plain(link)).await?,
        };
        Ok((channel, heard))
    }

    /// Connects when the channel is first used.
    pub fn connect_lazy(&self, endpoint: &Endpoint) -> Channel {
        match self {
            ClientTransport::Plain => endpoint.connect_lazy(),
            ClientTransport::Tls { config, name } => {
                endpoint.connect_with_connector_lazy(tls(config, name, TcpDialer::default()))
            }
            ClientTransport::Socket(path) => endpoint.connect_with_connector_lazy(socket(path)),
            ClientTransport::Inside(inside) => endpoint.connect_with_connector_lazy(within(inside)),
        }
    }
}

/// A future that resolves to a client's connection once it is established.
type Connecting<T> = std::pin::Pin<Box<dyn Future<Output = io::Result<TokioIo<T>>> + Send>>;
/// The client end of a TLS connection over TCP.
type ClientTlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// The settings for opening a TCP connection: its TCP user timeout, and a counter of the bytes received on it.
#[derive(Clone, Default)]
struct TcpDialer {
    answer: Option<Duration>,
    heard: ReceivedBytes,
}

impl TcpDialer {
    async fn dial(&self, uri: Uri) -> io::Result<TcpStream> {
        // This connector tries a host's other addresses in parallel if one does not respond.
        let mut dialler = HttpConnector::new();
        dialler.enforce_http(false);
        dialler.set_nodelay(true);
        dialler.set_tcp_user_timeout(self.answer);
        Ok(dialler.call(uri).await.map_err(io::Error::other)?.into_inner())
    }

    fn counted<S>(&self, inner: S) -> TokioIo<CountingStream<S>> {
        TokioIo::new(CountingStream { inner, heard: self.heard.clone() })
    }
}

fn plain(
    link: TcpDialer,
) -> impl Service<
    Uri,
    Response = TokioIo<CountingStream<TcpStream>>,
    Error = io::Error,
    Future = Connecting<CountingStream<TcpStream>>,
> + Send
+ 'static {
    service_fn(move |uri: Uri| -> Connecting<CountingStream<TcpStream>> {
        let link = link.clone();
        Box::pin(async move { Ok(link.counted(link.dial(uri).await?)) })
    })
}

fn tls(
    config: &Arc<ClientConfig>,
    name: &Option<ServerName<'static>>,
    link: TcpDialer,
) -> impl Service<
    Uri,
    Response = TokioIo<CountingStream<ClientTlsStream>>,
    Error = io::Error,
    Future = Connecting<CountingStream<ClientTlsStream>>,
> + Send
+ 'static {
    let connector = TlsConnector::from(config.clone());
    let name = name.clone();
    service_fn(move |uri: Uri| -> Connecting<CountingStream<ClientTlsStream>> {
        let connector = connector.clone();
        let name = name.clone();
        let link = link.clone();
        Box::pin(async move {
            let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{uri}: {what}"));
            let host = uri.host().ok_or_else(|| invalid("no host"))?;
            let host = host.trim_start_matches('[').trim_end_matches(']').to_string();
            // Send the host as SNI: proxies in front of several clusters route by it.
            let dialled = ServerName::try_from(host.clone()).ok().or(name);
            let dialled = dialled.ok_or_else(|| invalid("the server's address is not a valid host name"))?;
            let tcp = link.dial(uri).await?;
            let secured = connector.connect(dialled, tcp).await.map_err(|error| clock::explain(error, &host))?;
            Ok(link.counted(secured))
        })
    })
}

fn socket(
    path: &Arc<Path>,
) -> impl tower::Service<Uri, Response = TokioIo<UnixStream>, Error = io::Error, Future = Connecting<UnixStream>>
+ Send
+ 'static {
    let path = path.clone();
    service_fn(move |_: Uri| -> Connecting<UnixStream> {
        let path = path.clone();
        Box::pin(async move { open(&path).await.map(TokioIo::new) })
    })
}

fn within(
    inside: &InProcessConnector,
) -> impl tower::Service<Uri, Response = TokioIo<DuplexStream>, Error = io::Error, Future = Connecting<DuplexStream>>
+ Send
+ 'static {
    let inside = inside.clone();
    service_fn(move |_: Uri| -> Connecting<DuplexStream> {
        let inside = inside.clone();
        Box::pin(async move { inside.connect().await })
    })
}

/// Connects to a Unix socket. Socket paths are limited to 107 bytes, so a longer one is reached through a descriptor of
/// its directory, which stays open until the connection is made.
async fn open(path: &Path) -> io::Result<UnixStream> {
    let (true, Some(directory), Some(name)) =
        (path.as_os_str().len() > SOCKET_BYTES_MAX, path.parent(), path.file_name())
    else {
        return UnixStream::connect(path).await;
    };
    let directory = std::fs::File::open(directory)?;
    let short = Path::new("/proc/self/fd").join(directory.as_raw_fd().to_string()).join(name);
    UnixStream::connect(short).await
}
