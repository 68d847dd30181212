//! What TLS connections share: the crypto provider, and the system's root certificates.
//!
//! reqwest has no provider of its own in this build. Its own loader of root certificates fails on a machine that has
//! none, even for a client that only uses plain HTTP.

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;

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
