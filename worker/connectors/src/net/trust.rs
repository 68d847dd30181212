//! Verifies web services by the certificates in `'tls.ca.pem'`. These are CA certificates, or the service's own
//! self-signed one, as `openssl req -x509` makes it.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// The TLS configuration that trusts only the certificates in `pem`. Err: what is wrong with them.
pub fn client_config(pem: &str) -> Result<ClientConfig, String> {
    let given: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let given = given.ok().filter(|given| !given.is_empty()).ok_or("found no certificate")?;
    let mut roots = RootCertStore::empty();
    given.iter().try_for_each(|certificate| roots.add(certificate.clone())).map_err(|error| error.to_string())?;
    let provider = Arc::new(ef_store::tls::create_crypto_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone()).build();
    let verifier = GivenCertificates { given, chains: chains.map_err(|error| error.to_string())? };
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    Ok(config.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

/// Accepts a server whose certificate is issued by one of the given certificates, or is one of them.
#[derive(Debug)]
struct GivenCertificates {
    given: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for GivenCertificates {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidForNameContext, NotValidYet, NotValidYetContext};
        let verified = self.chains.verify_server_cert(certificate, intermediates, host, ocsp, now);
        // The validity period is checked first, so no other error hides it.
        let is_out_of_date = matches!(
            verified,
            Err(Error::InvalidCertificate(Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. }))
        );
        if is_out_of_date || !self.given.iter().any(|given| given.as_ref() == certificate.as_ref()) {
            return verified;
        }

        // A given certificate needs no chain. If it lists no names, it identifies the server by itself.
        match verify_server_name(&ParsedCertificate::try_from(certificate)?, host) {
            Err(Error::InvalidCertificate(NotValidForNameContext { presented, .. })) if presented.is_empty() => {}
            named => named?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
