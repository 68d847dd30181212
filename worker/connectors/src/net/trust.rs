//! The TLS configuration of connectors: which servers they trust, how they present a certificate, and what they report about a
//! refused one. The verifier is in [`ef_store::tls`], because object stores use it too.

pub use ef_store::tls::ServerCheck;

use crate::error::{Error, Result};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{AlertDescription, CertificateError, ClientConfig};

/// `ca`: the text of `'tls.ca.pem'`, which replaces the system's root certificates.
pub fn build_client_config(ca: Option<&str>, check: ServerCheck) -> Result<ClientConfig> {
    let given = ca.map(|pem| parse_certificates("tls.ca.pem", pem)).transpose()?;
    ef_store::tls::build_client_config(given.unwrap_or_default(), check)
        .map_err(|error| describe_bad_pem("tls.ca.pem", &error.to_string()))
}

/// Lets the client present the certificates of `'tls.cert.pem'`. They may have any version, because only the server judges them.
#[cfg(feature = "mqtt")]
pub fn add_client_certificate(config: &mut ClientConfig, chain_pem: &str, key_pem: &str) -> Result<()> {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use std::sync::Arc;

    let chain = parse_certificates("tls.cert.pem", chain_pem)?;
    let key = rustls::pki_types::PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(|_| describe_bad_pem("tls.key.pem", "found no private key without a passphrase"))?;
    let key = config.crypto_provider().key_provider.load_private_key(key).map_err(|_| {
        Error::invalid(
            "option 'tls.key.pem': expected RSA with at least 2048 bits, ECDSA with P-256 or P-384, or Ed25519",
        )
    })?;

    let fields = ef_store::tls::CertificateFields::parse(&chain[0]);
    let fields = fields.ok_or_else(|| describe_bad_pem("tls.cert.pem", "the certificate is malformed"))?;
    if key.public_key().is_some_and(|public_key| public_key.as_ref() != fields.public_key) {
        return Err(Error::invalid(
            "option 'tls.key.pem': expected the key of the first certificate in 'tls.cert.pem'",
        ));
    }

    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    Ok(())
}

fn parse_certificates(option: &str, pem: &str) -> Result<Vec<CertificateDer<'static>>> {
    let found: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| describe_bad_pem(option, "found no certificate"))
}

fn describe_bad_pem(option: &str, what: &str) -> Error {
    Error::invalid(format!("option '{option}': {what}, expected PEM text"))
}

/// Describes why either side has refused a handshake, with the remedy. None: the error has another cause.
pub fn describe_refusal(mut error: &(dyn std::error::Error + 'static)) -> Option<String> {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, CertificateUnknown, UnknownCA};

    let refusal = loop {
        if let Some(refusal) = error.downcast_ref::<rustls::Error>() {
            break refusal;
        }
        // The source of an I/O error skips the error that it wraps.
        error = match error.downcast_ref::<std::io::Error>() {
            Some(wrapper) => wrapper.get_ref()?,
            None => error.source()?,
        };
    };

    Some(match refusal {
        rustls::Error::InvalidCertificate(cause) => {
            format!("the server's certificate is refused: {}", describe_certificate_error(cause))
        }
        rustls::Error::AlertReceived(
            alert @ (BadCertificate | CertificateExpired | CertificateRequired | CertificateUnknown | UnknownCA),
        ) => format!("the server needs a valid client certificate from a CA that it trusts ({alert:?})"),
        rustls::Error::AlertReceived(_) | rustls::Error::PeerIncompatible(_) => format!(
            "the TLS handshake has failed ({refusal}); the server must offer TLS 1.3, or 1.2 with ECDHE, and may need a \
             client certificate"
        ),
        _ => return None,
    })
}

fn describe_certificate_error(error: &CertificateError) -> String {
    use CertificateError as Cause;

    match error {
        Cause::Expired | Cause::ExpiredContext { .. } => "it has expired; renew it, or correct this machine's clock".into(),
        Cause::NotValidYet | Cause::NotValidYetContext { .. } => {
            "it is not valid yet; correct the clock of this machine or of the issuer".into()
        }
        Cause::NotValidForName | Cause::NotValidForNameContext { .. } => {
            format!("{error}; connect by a name that it has, or add this one to its subjectAltName")
        }
        Cause::UnknownIssuer | Cause::Other(_) => {
            "it is not trusted; put its issuer's certificate, or the certificate itself, in 'tls.ca.pem' or SSL_CERT_FILE".into()
        }
        Cause::BadSignature => {
            "its signature is wrong or too weak; put its issuer's certificate in 'tls.ca.pem', and use keys of 2048 bits or more".into()
        }
        _ => format!("{error}; issue it again for a TLS server, with SHA-256 and a key of RSA 2048, P-256 or P-384"),
    }
}
