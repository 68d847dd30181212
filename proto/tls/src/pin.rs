//! Root pinning for the first contact: a new machine has only a token, and verifies the coordinator by the hash of its
//! root. The root itself is sent with the coordinator's certificate, and rustls verifies the chain against that root
//! alone. With a shared secret in place of a token, any root is accepted for which the certificate has the proof.

use crate::current::{ClampedClock, internal, provider};
use crate::{AccessToken, ClientTransport, Fingerprint, MemberRole, TokenSecret, fingerprint};
use ef_proto::error::Error;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::{Arc, Mutex, PoisonError};

/// The error for a token that belongs to a different coordinator.
pub const OTHER_ROOT: &str = "the root certificate that the token names is not this coordinator's: the coordinator \
                              belongs to another cluster, or its root certificate was replaced";

/// The error for a shared secret that the coordinator does not have.
pub const OTHER_SECRET: &str = "the coordinator does not have this shared secret: it is not among its --access-secrets";

/// The pinned root certificate by which a user's tools verify the coordinator. If the coordinator has a new root that
/// the old one cross-signed, `newest` holds it, so that the pin can be updated before the old root is dropped.
#[derive(Clone, Debug)]
pub struct RootPin {
    pub root: Fingerprint,
    newest: Arc<Mutex<Fingerprint>>,
}

/// A TLS client transport that accepts only a coordinator whose certificate chains to a pinned root certificate,
/// together with that pin.
pub struct PinnedTransport {
    pub way: ClientTransport,
    pub pin: RootPin,
}

impl RootPin {
    pub fn newest(&self) -> Fingerprint {
        *self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PinnedTransport {
    pub fn new(root: Fingerprint) -> Result<PinnedTransport, Error> {
        PinnedTransport::since(root, 0)
    }

    /// Creates a transport pinned to `root` that treats the current time as at least `at_ms`, regardless of the local clock.
    pub fn since(root: Fingerprint, at_ms: u64) -> Result<PinnedTransport, Error> {
        let pin = RootPin { root, newest: Arc::new(Mutex::new(root)) };
        Ok(PinnedTransport { way: transport(Trust::Root(pin.clone()), at_ms)?, pin })
    }
}

impl AccessToken {
    /// The transport that accepts only this token's coordinator. None if the token does not identify one.
    pub fn transport(&self) -> Result<Option<ClientTransport>, Error> {
        match self.root {
            Some(root) => Ok(Some(PinnedTransport::new(root)?.way)),
            None => self.is_shared().then(|| transport(Trust::Secret(self.secret.clone()), 0)).transpose(),
        }
    }
}

fn transport(trust: Trust, at_ms: u64) -> Result<ClientTransport, Error> {
    let mut config = ClientConfig::builder_with_details(provider(), Arc::new(ClampedClock(at_ms / 1000)))
        .with_safe_default_protocol_versions()
        .map_err(internal)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { trust, provider: provider() }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(ClientTransport::Tls { config: Arc::new(config), name: Some(MemberRole::Coordinator.server_name()) })
}

#[derive(Debug)]
enum Trust {
    Root(RootPin),
    Secret(TokenSecret),
}

/// A rustls verifier that accepts only a coordinator's certificate that chains to a trusted root certificate.
#[derive(Debug)]
struct Verifier {
    trust: Trust,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    /// Verifies that the certificate is a coordinator's and chains to this root.
    fn check(
        &self,
        root: &CertificateDer<'_>,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add(root.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), self.provider.clone());
        let verifier = verifier.build().map_err(|e| rustls::Error::General(e.to_string()))?;
        verifier.verify_server_cert(certificate, between, &MemberRole::Coordinator.server_name(), &[], now)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let pin = match &self.trust {
            Trust::Root(pin) => pin,
            Trust::Secret(secret) => {
                let parsed = ParsedCertificate::try_from(certificate)?;
                let is_proven = |root: &&CertificateDer<'_>| {
                    let proof = ServerName::try_from(secret.proof(fingerprint(root)));
                    proof.is_ok_and(|proof| verify_server_name(&parsed, &proof).is_ok())
                };
                let root = between.iter().find(is_proven).ok_or_else(|| rustls::Error::General(OTHER_SECRET.into()))?;
                return self.check(root, certificate, between, now);
            }
        };

        let pinned = between.iter().find(|sent| fingerprint(sent) == pin.root);
        let pinned = pinned.ok_or_else(|| rustls::Error::General(OTHER_ROOT.into()))?;
        let verified = self.check(pinned, certificate, between, now)?;

        // Learn of a root rotation: the coordinator sends its newest root certificate last in the chain. That root can
        // be trusted if the server's certificate, already verified against the pinned root, also chains directly to it.
        if let Some(newest) = between.last()
            && self.check(newest, certificate, &[], now).is_ok()
        {
            *pin.newest.lock().unwrap_or_else(PoisonError::into_inner) = fingerprint(newest);
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
