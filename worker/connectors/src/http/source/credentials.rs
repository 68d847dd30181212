//! A webhook's token and certificate. Their secrets are read for each use, so a replaced token stops working at once.
//! While a secret is unusable, as when its file is being rewritten, its last valid value applies.

use super::options::WebhookOptions;
use crate::error::{Error, ErrorContext, Result};
use crate::secrets::SecretResolver;
use ef_proto::secret::SecretString;
use ef_tls::Fingerprint;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;

/// The last valid token and certificate of a webhook.
pub struct WebhookCredentials {
    options: WebhookOptions,
    secrets: SecretResolver,
    /// The hash of the token, so that the time of a comparison reveals nothing about it.
    token: Option<Fingerprint>,
    /// The certificate chain and the private key, with the acceptor that uses them.
    tls: Option<([SecretString; 2], TlsAcceptor)>,
    is_token_stale: bool,
    is_tls_stale: bool,
}

impl WebhookCredentials {
    pub fn load(options: &WebhookOptions, secrets: &SecretResolver) -> Result<WebhookCredentials> {
        let mut credentials = WebhookCredentials {
            options: options.clone(),
            secrets: secrets.clone(),
            token: None,
            tls: None,
            is_token_stale: false,
            is_tls_stale: false,
        };

        credentials.read_token()?;
        credentials.read_certificate()?;
        Ok(credentials)
    }

    /// None: the table has no token.
    pub fn refresh_token(&mut self) -> Option<Fingerprint> {
        let result = self.read_token();
        report_stale_secret(result, &mut self.is_token_stale);
        self.token
    }

    /// None: the table does not use TLS.
    pub fn refresh_acceptor(&mut self) -> Option<TlsAcceptor> {
        let result = self.read_certificate();
        report_stale_secret(result, &mut self.is_tls_stale);
        self.tls.as_ref().map(|(_, acceptor)| acceptor.clone())
    }

    fn read_token(&mut self) -> Result<()> {
        let Some(template) = &self.options.token else { return Ok(()) };
        let secret = self.secrets.reveal(template)?;
        let token = secret.expose().trim();
        if token.is_empty() {
            return Err(Error::invalid("the secret of option 'listen.token' is empty"));
        }

        self.token = Some(ef_tls::fingerprint(token.as_bytes()));
        Ok(())
    }

    fn read_certificate(&mut self) -> Result<()> {
        let Some((chain, key)) = &self.options.tls else { return Ok(()) };
        let pem = [self.secrets.reveal(chain)?, self.secrets.reveal(key)?];

        if self.tls.as_ref().is_none_or(|(used, _)| *used != pem) {
            let acceptor = build_acceptor(pem[0].expose(), pem[1].expose())?;
            self.tls = Some((pem, acceptor));
        }
        Ok(())
    }
}

/// Logs only the first of consecutive failures.
fn report_stale_secret(result: Result<()>, is_stale: &mut bool) {
    let was_stale = std::mem::replace(is_stale, result.is_err());
    if let Err(error) = result
        && !was_stale
    {
        tracing::warn!("{error}; the webhook keeps the previous value");
    }
}

fn build_acceptor(chain: &str, key: &str) -> Result<TlsAcceptor> {
    let chain: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.invalid(|| "option 'listen.tls.cert.pem' is not PEM text".into())?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| Error::invalid("option 'listen.tls.key.pem' has no private key"))?;
    rustls::ServerConfig::builder_with_provider(Arc::new(ef_store::tls::create_crypto_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key))
        .map(|config| TlsAcceptor::from(Arc::new(config)))
        .invalid(|| "the webhook's certificate is not usable".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::testing::place_with;
    use ef_proto::secret::SecretTemplate;

    #[test]
    fn rotated_token_replaces_the_old_one_unless_it_is_empty() {
        let (context, directory) = place_with("old");
        let options = WebhookOptions {
            address: "127.0.0.1:0".parse().expect("an address"),
            token: Some(SecretTemplate::parse("${secret:token}").expect("well-formed")),
            tls: None,
            requests_per_second: 1,
        };
        let mut credentials = WebhookCredentials::load(&options, &context.secrets).expect("the secret exists");

        for (written, expected) in [("", "old"), ("new\n", "new"), (" ", "new")] {
            std::fs::write(directory.path().join("token"), written).expect("writable");
            assert!(credentials.refresh_token() == Some(ef_tls::fingerprint(expected.as_bytes())), "{written:?}");
        }
    }
}
