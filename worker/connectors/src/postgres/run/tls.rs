//! TLS to PostgreSQL: which server certificates are accepted, and the adapter between rustls and the client library.

use crate::error::Result;
use crate::net::trust::{self, ServerCheck};
use crate::postgres::url::PostgresSslMode;
use ef_store::tls::CertificateFields;
use ring::digest;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

/// The object identifiers of RSA and ECDSA signatures, without their last number, which selects the hash function.
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];

/// Builds the TLS configuration. `ca`: the value of `'tls.ca.pem'`. None: connections are not encrypted.
pub fn client_config(mode: PostgresSslMode, ca: Option<&str>) -> Result<Option<Arc<ClientConfig>>> {
    let check = match mode {
        PostgresSslMode::Disable => return Ok(None),
        PostgresSslMode::Prefer => ServerCheck::Nothing,
        PostgresSslMode::Require => ServerCheck::NameUnlessGiven,
        PostgresSslMode::VerifyCa => ServerCheck::Issuer,
        PostgresSslMode::VerifyFull => ServerCheck::Name,
    };
    Ok(Some(Arc::new(trust::build_client_config(ca, check)?)))
}

/// Describes why the server's certificate was refused. None: the error has another cause.
pub fn certificate_refusal(error: &tokio_postgres::Error) -> Option<String> {
    let cause = std::error::Error::source(error)?.downcast_ref::<io::Error>()?;
    let is_refused = matches!(cause.get_ref()?.downcast_ref()?, rustls::Error::InvalidCertificate(_));
    trust::describe_refusal(cause).filter(|_| is_refused)
}

/// The `tls-server-end-point` channel binding of RFC 5929: the certificate's hash by the function of its signature,
/// and by SHA-256 in place of MD5 and SHA-1. None: the signature's hash function is not known.
fn hash_end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let function = match CertificateFields::parse(certificate)?.find_algorithm_id()?.split_last()? {
        (4 | 5 | 11, RSA) | (2, ECDSA) => &digest::SHA256,
        (12, RSA) | (3, ECDSA) => &digest::SHA384,
        (13, RSA) | (4, ECDSA) => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(function, certificate).as_ref().to_vec())
}

/// Starts TLS on a connection to PostgreSQL, for the client library.
pub struct PostgresTlsConnector {
    pub config: Arc<ClientConfig>,
    pub name: ServerName<'static>,
}

/// A TLS connection to a PostgreSQL server.
pub struct PostgresTlsStream(tokio_rustls::client::TlsStream<TcpStream>);

impl TlsConnect<TcpStream> for PostgresTlsConnector {
    type Stream = PostgresTlsStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<PostgresTlsStream>> + Send>>;

    fn connect(self, socket: TcpStream) -> Self::Future {
        let connector = tokio_rustls::TlsConnector::from(self.config);
        Box::pin(async move { connector.connect(self.name, socket).await.map(PostgresTlsStream) })
    }
}

impl TlsStream for PostgresTlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        let certificate = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let end_point = certificate.and_then(|certificate| hash_end_point(certificate));
        end_point.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for PostgresTlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for PostgresTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
