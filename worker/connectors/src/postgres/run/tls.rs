//! TLS to PostgreSQL: which server certificates are accepted, and the adapter between rustls and the client library.

use super::certificate::CertificateFields;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::postgres::url::PostgresSslMode;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as TlsError, RootCertStore, SignatureScheme,
};

/// Builds the TLS configuration. `ca`: the value of `'tls.ca.pem'`. None: connections are not encrypted.
pub fn client_config(mode: PostgresSslMode, ca: Option<&str>) -> Result<Option<Arc<ClientConfig>>> {
    let trusted = match mode {
        PostgresSslMode::Disable => return Ok(None),
        PostgresSslMode::Prefer => None,
        _ => Some(Trusted::load(ca)?),
    };
    let provider = Arc::new(ef_store::tls::create_crypto_provider());
    let verifier = Verifier { mode, trusted, algorithms: provider.signature_verification_algorithms };
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.internal(|| "TLS".into())?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Some(Arc::new(config.with_no_client_auth())))
}

/// The certificates by which a server is verified.
#[derive(Debug)]
struct Trusted {
    roots: RootCertStore,
    /// The certificates of `'tls.ca.pem'`; empty: the roots are the system's.
    given: Vec<CertificateDer<'static>>,
}

impl Trusted {
    fn load(ca: Option<&str>) -> Result<Trusted> {
        let mut roots = RootCertStore::empty();
        let mut given = Vec::new();
        match ca {
            Some(text) => {
                let pem = |what: String| Error::invalid(format!("option 'tls.ca.pem': {what}, expected PEM text"));
                for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
                    let certificate = certificate.map_err(|error| pem(error.to_string()))?;
                    roots.add(certificate.clone()).map_err(|error| pem(error.to_string()))?;
                    given.push(certificate);
                }
            }
            None => {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            }
        }

        if roots.is_empty() {
            let what = "there are no root certificates; put the server's CA certificate in 'tls.ca.pem'";
            return Err(Error::new(ErrorCode::NotFound, what));
        }
        Ok(Trusted { roots, given })
    }
}

/// Verifies a server's certificate as the `sslmode` requires.
#[derive(Debug)]
struct Verifier {
    mode: PostgresSslMode,
    /// None: every certificate is accepted.
    trusted: Option<Trusted>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> std::result::Result<ServerCertVerified, TlsError> {
        let Some(Trusted { roots, given }) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(certificate);
        let chain = parsed.as_ref().map_err(Clone::clone).and_then(|parsed| {
            verify_server_cert_signed_by_trust_anchor(parsed, roots, intermediates, now, self.algorithms.all)
        });

        // A certificate that the user has given needs no chain. A self-signed one has none that rustls accepts.
        let is_given = given.iter().any(|given| given.as_ref() == certificate.as_ref());
        if !is_given || chain.as_ref().is_err_and(is_out_of_date) {
            chain?;
        }

        let checks_name = match self.mode {
            PostgresSslMode::Require => !is_given,
            // Any domain owner can get a certificate from the system's roots, so they prove nothing without the name.
            PostgresSslMode::VerifyCa => given.is_empty(),
            _ => true,
        };

        let only_name = CertificateFields::parse(certificate).and_then(|fields| fields.only_name);
        let is_named =
            !given.is_empty() && only_name.is_some_and(|name| name.eq_ignore_ascii_case(host.to_str().as_bytes()));
        if checks_name && !is_named {
            verify_server_name(&parsed?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, TlsError> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    /// Verifies by the public key alone, because rustls does not parse the version 1 certificates of `openssl x509 -req`.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> std::result::Result<HandshakeSignatureValid, TlsError> {
        let fields = CertificateFields::parse(certificate).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &fields.public_key.into(), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn is_out_of_date(error: &TlsError) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(
        error,
        TlsError::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
    )
}

/// Describes why the server's certificate was refused. None: the error has another cause.
pub fn certificate_refusal(error: &tokio_postgres::Error) -> Option<String> {
    let cause = std::error::Error::source(error)?.downcast_ref::<io::Error>()?;
    let TlsError::InvalidCertificate(why) = cause.get_ref()?.downcast_ref::<TlsError>()? else { return None };
    const UNKNOWN: &str =
        "the server's certificate is not trusted; expected its CA, or the certificate itself, in 'tls.ca.pem'";
    Some(match why {
        CertificateError::UnknownIssuer | CertificateError::BadSignature | CertificateError::Other(_) => UNKNOWN.into(),
        other => format!("the server's certificate is refused: {other}"),
    })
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
        let end_point = certificate.and_then(|certificate| CertificateFields::parse(certificate)?.end_point());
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
