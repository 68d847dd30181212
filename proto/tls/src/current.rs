//! The active credentials of this process, which can be replaced at run time. Open connections are unaffected; new ones
//! use the new certificate and roots. Unusable credentials are rejected.

use crate::role::RoleVerifier;
use crate::{ClientTransport, MemberIdentity, MemberRole, TlsCredentials};
use ef_proto::error::{Error, ErrorCode};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The application protocol of a listener (ALPN). A client that asks for another is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlpnProtocol {
    Grpc,
    Http,
}

/// The TLS credentials in use, with the rustls configurations built from them.
#[derive(Debug)]
pub struct ActiveTlsConfig {
    pub credentials: TlsCredentials,
    /// The cluster member that the certificate names. `None` if it names none, which is possible for an externally
    /// issued certificate.
    pub identity: Option<MemberIdentity>,
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    /// One TLS client configuration for each cluster role (such as worker) that a server may have.
    clients: [Arc<ClientConfig>; MemberRole::ALL.len()],
}

/// A shared handle to a process's TLS credentials, which can be replaced at run time.
#[derive(Clone, Debug)]
pub struct ReloadableCredentials(Arc<watch::Sender<Arc<ActiveTlsConfig>>>);

impl ReloadableCredentials {
    pub fn new(credentials: TlsCredentials) -> Result<ReloadableCredentials, Error> {
        Ok(ReloadableCredentials(Arc::new(watch::Sender::new(Arc::new(ActiveTlsConfig::new(credentials)?)))))
    }

    /// Replaces the credentials. On error, the old ones stay active.
    pub fn replace(&self, credentials: TlsCredentials) -> Result<(), Error> {
        self.0.send_replace(Arc::new(ActiveTlsConfig::new(credentials)?));
        Ok(())
    }

    pub fn get(&self) -> Arc<ActiveTlsConfig> {
        self.0.borrow().clone()
    }

    /// Subscribes to replacements of the credentials.
    pub fn changes(&self) -> watch::Receiver<Arc<ActiveTlsConfig>> {
        self.0.subscribe()
    }

    /// How to connect to a server of this role with the current credentials.
    pub fn way(&self, role: MemberRole) -> ClientTransport {
        let now = self.get();
        let name = (!now.credentials.by_host).then(|| role.server_name());
        ClientTransport::Tls { config: now.clients[role as usize].clone(), name }
    }
}

impl ActiveTlsConfig {
    fn new(credentials: TlsCredentials) -> Result<ActiveTlsConfig, Error> {
        let chain = credentials.chain()?;
        let key = credentials.private_key()?;
        let identity = chain.first().and_then(MemberIdentity::of);
        let provider = provider();
        let mut roots = RootCertStore::empty();
        for root in credentials.trusted()? {
            roots.add(root).map_err(|e| Error::invalid(format!("a root certificate cannot be used: {e}")))?;
        }

        let roots = Arc::new(roots);
        let failed = |e: rustls::Error| Error::invalid(format!("the certificate cannot be used with its key: {e}"));
        let clock = || -> Arc<dyn TimeProvider> { Arc::new(ClampedClock(credentials.issued_at_ms / 1000)) };

        // Client certificates are optional: the cluster's machines present one, but users do not. The server decides
        // what a connection without one may do.
        let members =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).allow_unauthenticated();
        let members =
            members.build().map_err(|e| Error::invalid(format!("the root certificates cannot be used: {e}")))?;
        let mut grpc = ServerConfig::builder_with_details(provider.clone(), clock())
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_client_cert_verifier(members)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(failed)?;

        let mut http = grpc.clone();
        grpc.alpn_protocols = vec![b"h2".to_vec()];
        http.alpn_protocols = vec![b"http/1.1".to_vec()];
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
        let servers =
            servers.build().map_err(|e| Error::invalid(format!("the root certificates cannot be used: {e}")))?;
        let mut client = ClientConfig::builder_with_details(provider, clock())
            .with_safe_default_protocol_versions()
            .map_err(failed)?
            .with_webpki_verifier(servers.clone())
            .with_client_auth_cert(chain, key)
            .map_err(failed)?;

        client.alpn_protocols = vec![b"h2".to_vec()];
        let by_host = credentials.by_host;
        let clients = MemberRole::ALL.map(|role| {
            let mut client = client.clone();
            if !by_host {
                let verifier = RoleVerifier { role, inner: servers.clone() };
                client.dangerous().set_certificate_verifier(Arc::new(verifier));
                // Use a separate TLS session cache per server role (such as worker). A resumed session is not verified
                // again, so it must not be reused for another role on the same host.
                client.resumption = Resumption::default();
            }
            Arc::new(client)
        });
        Ok(ActiveTlsConfig { credentials, identity, grpc: grpc.into(), http: http.into(), clients })
    }

    pub(crate) fn server(&self, protocol: AlpnProtocol) -> Arc<ServerConfig> {
        match protocol {
            AlpnProtocol::Grpc => self.grpc.clone(),
            AlpnProtocol::Http => self.http.clone(),
        }
    }
}

/// The process's only crypto provider. AES-128 is preferred: it is as safe for data in transit as AES-256, and 25 % faster.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = ef_store::tls::create_crypto_provider();
    provider.cipher_suites.sort_by_key(|cipher| cipher.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

/// A clock for checking certificates, which returns the system time but never less than the given time. Devices without
/// a clock battery start in 1970, when every certificate would seem not yet valid.
#[derive(Debug)]
pub(crate) struct ClampedClock(pub u64);

impl TimeProvider for ClampedClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = UnixTime::now();
        Some(UnixTime::since_unix_epoch(Duration::from_secs(now.as_secs().max(self.0))))
    }
}

/// An internal error, which indicates a bug.
pub(crate) fn internal(e: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Internal, format!("cannot set up TLS: {e}"))
}
