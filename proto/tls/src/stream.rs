//! A connection that a server has accepted, and the identity of its peer.

use crate::activity::CountingStream;
use crate::connections::TrackedSocket;
use crate::identity::public_key;
use crate::{ConnectionHandle, Fingerprint, MemberIdentity, ReceivedBytes};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tonic::transport::server::Connected;

/// A server's incoming connection, over plain TCP, TLS or a Unix socket.
#[derive(Debug)]
pub enum AcceptedStream {
    Plain(TrackedSocket),
    Tls(Box<tokio_rustls::server::TlsStream<TrackedSocket>>),
    Socket(CountingStream<UnixStream>),
}

impl From<UnixStream> for AcceptedStream {
    fn from(inner: UnixStream) -> AcceptedStream {
        AcceptedStream::Socket(CountingStream { inner, heard: ReceivedBytes::default() })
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
    /// Another coordinator has forwarded the call of a caller that needs no login there.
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
    /// The peer is a process on this machine, of this process's account or of root.
    pub is_own_account: bool,
    pub connection: ConnectionHandle,
}

impl AcceptedStream {
    pub fn peer(&self) -> PeerInfo {
        let (socket, how, key) = match self {
            AcceptedStream::Plain(socket) => (socket, PeerTransport::Plain, None),
            AcceptedStream::Tls(tls) => {
                let (socket, session) = tls.get_ref();
                let certificate = session.peer_certificates().and_then(|chain| chain.first());
                (socket, PeerTransport::Tls(certificate.and_then(MemberIdentity::of)), certificate.and_then(public_key))
            }
            AcceptedStream::Socket(stream) => {
                return PeerInfo {
                    address: None,
                    how: PeerTransport::Socket,
                    key: None,
                    heard: stream.heard.clone(),
                    is_own_account: true,
                    connection: ConnectionHandle::default(),
                };
            }
        };

        let address = socket.tcp.peer_addr().ok();
        let TrackedSocket { is_own_account, connection, .. } = *socket;
        PeerInfo { address, how, key, heard: socket.heard.clone(), is_own_account, connection }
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
            AcceptedStream::Plain(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
            AcceptedStream::Tls(stream) => {
                let $inner = Pin::new(&mut **stream);
                $call
            }
            AcceptedStream::Socket(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
        }
    };
}

impl AsyncRead for AcceptedStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_read(context, buffer))
    }
}

impl AsyncWrite for AcceptedStream {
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
            AcceptedStream::Plain(stream) => stream.is_write_vectored(),
            AcceptedStream::Tls(stream) => stream.is_write_vectored(),
            AcceptedStream::Socket(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_shutdown(context))
    }
}
