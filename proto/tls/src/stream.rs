//! A connection that a server has accepted, and the identity of its peer.

use crate::heard::Counted;
use crate::identity::public_key;
use crate::{Fingerprint, Heard, Identity};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tonic::transport::server::Connected;

pub type Stream = Counted<Kind>;

#[derive(Debug)]
pub enum Kind {
    Plain(TcpStream),
    Tls(Box<tokio_rustls::server::TlsStream<TcpStream>>),
    Socket(UnixStream),
}

impl From<Kind> for Stream {
    fn from(inner: Kind) -> Stream {
        Counted { inner, heard: Heard::default() }
    }
}

impl From<TcpStream> for Stream {
    fn from(stream: TcpStream) -> Stream {
        Kind::Plain(stream).into()
    }
}

impl From<tokio_rustls::server::TlsStream<TcpStream>> for Stream {
    fn from(stream: tokio_rustls::server::TlsStream<TcpStream>) -> Stream {
        Kind::Tls(Box::new(stream)).into()
    }
}

impl From<UnixStream> for Stream {
    fn from(stream: UnixStream) -> Stream {
        Kind::Socket(stream).into()
    }
}

/// The transport over which a peer connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum How {
    /// Without encryption.
    Plain,
    /// Over TLS, with the authenticated member, if any.
    Tls(Option<Identity>),
    /// Over a Unix socket that only the owner of the data directory may open.
    Socket,
}

/// The peer of a connection. It is available in the extensions of each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub address: Option<SocketAddr>,
    pub how: How,
    /// The fingerprint of the public key in the peer's certificate.
    pub key: Option<Fingerprint>,
    /// The bytes received from the peer.
    pub heard: Heard,
}

impl Stream {
    pub fn peer(&self) -> Peer {
        let (address, how, key) = match &self.inner {
            Kind::Plain(tcp) => (tcp.peer_addr().ok(), How::Plain, None),
            Kind::Tls(tls) => {
                let (tcp, session) = tls.get_ref();
                let certificate = session.peer_certificates().and_then(|chain| chain.first());
                let how = How::Tls(certificate.and_then(Identity::of));
                (tcp.peer_addr().ok(), how, certificate.and_then(public_key))
            }
            Kind::Socket(_) => (None, How::Socket, None),
        };
        Peer { address, how, key, heard: self.heard.clone() }
    }
}

impl Connected for Stream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer()
    }
}

macro_rules! each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            Kind::Plain(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
            Kind::Tls(stream) => {
                let $inner = Pin::new(&mut **stream);
                $call
            }
            Kind::Socket(stream) => {
                let $inner = Pin::new(stream);
                $call
            }
        }
    };
}

impl AsyncRead for Kind {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_read(context, buffer))
    }
}

impl AsyncWrite for Kind {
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
            Kind::Plain(stream) => stream.is_write_vectored(),
            Kind::Tls(stream) => stream.is_write_vectored(),
            Kind::Socket(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => inner.poll_shutdown(context))
    }
}
