//! TLS that verifies servers by host name, as browsers do. The client presents no certificate.

use crate::current::{ClampedClock, internal, provider};
use crate::{ClientTransport, TlsCredentials};
use ef_proto::error::Error;
use rustls::{ClientConfig, RootCertStore};
use std::sync::Arc;

impl ClientTransport {
    /// `roots` holds the trusted roots in PEM. `None`: the system's roots.
    pub fn by_host(roots: Option<&str>) -> Result<ClientTransport, Error> {
        let mut trusted = RootCertStore::empty();
        match roots {
            Some(pem) => {
                let file = TlsCredentials { roots: pem.into(), ..TlsCredentials::default() };
                for root in file.trusted()? {
                    trusted.add(root).map_err(|e| Error::invalid(format!("a root certificate cannot be used: {e}")))?;
                }
            }
            None => drop(trusted.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
        }

        let mut config = ClientConfig::builder_with_details(provider(), Arc::new(ClampedClock(0)))
            .with_safe_default_protocol_versions()
            .map_err(internal)?
            .with_root_certificates(trusted)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(ClientTransport::Tls { config: Arc::new(config), name: None })
    }
}
