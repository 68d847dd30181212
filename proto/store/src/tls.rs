//! What TLS connections share: the crypto provider, the system's root certificates, and the verifier of servers.
//!
//! reqwest has no provider of its own in this build. Its own loader of root certificates fails on a machine that has
//! none, even for a client that only uses plain HTTP.

mod certificate;
mod verifier;

pub use certificate::CertificateFields;
pub use verifier::ServerCheck;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;
use verifier::ServerVerifier;

/// The cryptography of EdgeFlow's TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but certificates, signatures and tokens use it too"
)]
pub fn create_crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes that provider the default of this process, unless it has one.
pub fn install_crypto_provider() {
    let _ = create_crypto_provider().install_default();
}

/// Loads the system's root certificates, except those that rustls cannot parse. There may be none.
pub fn load_system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    roots.retain(|root| RootCertStore::empty().add(root.clone()).is_ok());
    roots
}

/// The configuration of a connector's or a store's client. Any `given` certificates replace the system's root certificates.
pub fn build_client_config(
    given: Vec<CertificateDer<'static>>,
    check: ServerCheck,
) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(create_crypto_provider());
    let verifier = ServerVerifier::new(given, check, provider.signature_verification_algorithms)?;

    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}
