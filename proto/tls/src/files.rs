//! Loads and reloads externally managed certificates, written by cert-manager, Vault or a user.

use crate::{ActiveTlsConfig, ReloadableCredentials, TlsCredentials};
use ef_proto::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How often the certificate files are checked. Their contents are compared, because Kubernetes swaps symlinks, which changes no
/// file's modification time.
const LOOK: Duration = Duration::from_secs(10);

/// The paths of a certificate, its key and the trusted roots, from `--tls-cert`, `--tls-key` and `--tls-ca`.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub roots: PathBuf,
}

/// A callback that checks whether reloaded TLS credentials may replace the old ones.
pub type ReplacementCheck = fn(new: &ActiveTlsConfig, old: &ActiveTlsConfig) -> Result<(), Error>;

impl TlsFiles {
    pub fn read(&self) -> Result<TlsCredentials, Error> {
        TlsCredentials::from_files(&self.certificate, &self.key, &self.roots)
    }

    /// Reloads the certificate files whenever they change, for the life of the process. `failures` counts the reloads
    /// that found unusable contents.
    pub async fn follow(self, current: ReloadableCredentials, fits: ReplacementCheck, failures: Arc<AtomicU64>) {
        let mut last = Ok(current.get().credentials.clone());
        loop {
            tokio::time::sleep(LOOK).await;
            match self.look(&current, fits, &mut last) {
                Ok(false) => {}
                Ok(true) => {
                    tracing::info!("new certificates are in use; open connections keep the old certificates")
                }
                Err(error) => {
                    failures.fetch_add(1, Ordering::Relaxed);
                    tracing::error!(%error, "new certificates cannot be used; the old certificates remain in use");
                }
            }
        }
    }

    /// Reloads the certificate files once, and returns whether the credentials changed. `last` is the previous read, so that
    /// unusable contents are reported only once.
    pub fn look(
        &self,
        current: &ReloadableCredentials,
        fits: ReplacementCheck,
        last: &mut Result<TlsCredentials, Error>,
    ) -> Result<bool, Error> {
        let read = self.read();
        if read == *last {
            return Ok(false);
        }
        last.clone_from(&read);
        let new = ReloadableCredentials::new(read?)?;
        fits(&new.get(), &current.get())?;
        current.replace(new.get().credentials.clone())?;
        Ok(true)
    }
}
