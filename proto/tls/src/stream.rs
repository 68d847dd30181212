//! A connection that a server has accepted, and the identity of its peer.

use crate::activity::CountingStream;
use crate::identity::public_key;
use crate::{Fingerprint, MemberIdentity, ReceivedBytes};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::server::Connected;

/// A server's incoming connection, with a counter of the bytes received on it.
pub type AcceptedStream = CountingStream<TransportStream>;

/// A connection over plain TCP, TLS or a Unix socket.
#[derive(Debug)]
pub enum TransportStream {
    Plain(TcpStream),
    Tls(Box<tokio_rustls::server::TlsStream<TcpStream>>),
    Socket(UnixStream),
}

impl From<TransportStream> for AcceptedStream {
    fn from(inner: TransportStream) -> AcceptedStream {
        CountingStream { inner, heard: ReceivedBytes::default() }
    }
}

impl From<TcpStream> for AcceptedStream {
    fn from(stream: TcpStream) -> AcceptedStream {
        TransportStream::Plain(stream).into()
    }
}

impl From<tokio_rustls::server::TlsStream<TcpStream>> for AcceptedStream {
    fn from(stream: tokio_rustls::server::TlsStream<TcpStream>) -> AcceptedStream {
        TransportStream::Tls(Box::new(stream)).into()
    }
}

impl From<UnixStream> for AcceptedStream {
    fn from(stream: UnixStream) -> AcceptedStream {
        TransportStream::Socket(stream).into()
    }
}

/// The transport over which a peer connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerTransport {
    /// Without encryption.
    Plain,
    /// The peer connected over TLS. The value is the cluster member that its client certificate names, if any.
    Tls(Option<MemberIdentity>),
    /// Over a Unix socket that only the owner of the data directory may open.
    Socket,
    /// Another coordinator has forwarded the call from one of its listeners that need no login.
    ForwardedPlain,
}

/// Information about the client of a connection: its transport, its public key and the bytes received from it. It is
/// available in the extensions of each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    pub address: Option<SocketAddr>,
    pub how: PeerTransport,
    /// The fingerprint of the public key in the peer's certificate.
    pub key: Option<Fingerprint>,
    /// The bytes received from the peer.
    pub heard: ReceivedBytes,
}

impl AcceptedStream {
    pub fn peer(&self) -> PeerInfo {
        let (address, how, key) = match &self.inner {
            TransportStream::Plain(tcp) => (tcp.peer_addr().ok(), PeerTransport::Plain, None),
            TransportStream::Tls(tls) => {
                let (tcp, session) = tls.get_ref();
                let certificate = session.peer_certificates().and_then(|chain| chain.first());
                let how = PeerTransport::Tls(certificate.and_then(MemberIdentity::of));
                (tcp.peer_addr().ok(), how, certificate.and_then(public_key))
            }
            TransportStream::Socket(_) => (None, PeerTransport::Socket, None),
        };
        PeerInfo { address, how, key, heard: self.heard.clone() }
    }
}

impl Connected for AcceptedStream {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.peer()
    }
}

macro_rules! each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            TransportStream::Plain(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
            TransportStream::Tls(stream) => {
                let $inner = Pin::new(&mut **stream);
                $call
            }
            TransportStream::Socket(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
        }
    };
}

impl AsyncRead for TransportStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_read(context, buffer))
    }
}

impl AsyncWrite for TransportStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        each!(self, inner => inner.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(self, inner => inner.poll_write_vectored(context, bytes))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            TransportStream::Plain(stream) => stream.is_write_vectored(),
            TransportStream::Tls(stream) => stream.is_write_vectored(),
            TransportStream::Socket(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_shutdown(context))
    }
}
