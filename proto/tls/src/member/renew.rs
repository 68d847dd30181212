//! Keeps a member's certificate valid. [`due`] decides when to renew; the [`CertificateRenewer`] does it and retries forever.

use super::{MemberHandle, Result, StoredIdentity, enrol::enrol};
use crate::{ClientTransport, MemberKeyPair, MemberRole, PinnedTransport, TlsCredentials};
use ef_proto::error::{Error, ErrorCode};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Maximum sleep before the renewal time is compared with the wall clock again, because the clock may have been adjusted.
const LOOK_MS: u64 = 60_000;

/// The clocks that certificate renewal uses: the wall clock and a monotonic clock, both in milliseconds since the epoch.
#[derive(Clone)]
pub struct RenewalClocks {
    /// The time of day, which may be set while the process runs.
    pub wall: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// The monotonic clock, for backoff.
    pub steady: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// Observations from a machine's connections to the coordinator that indicate whether its certificate needs renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RenewalSignals {
    /// The fingerprint of the root certificate with which the coordinator currently signs.
    pub root: Option<String>,
    /// A coordinator has rejected this machine's certificate, which may have expired although it is valid by the local clock.
    pub refused: bool,
    /// The certificate was reissued for the same key as before, so another renewal must still replace that key.
    pub old_key: bool,
}

/// The next step that a cluster member must take to keep its certificate valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalAction {
    /// No renewal is needed before this time.
    At(u64),
    /// Request a certificate for a new key, authenticating with the current certificate.
    Renew,
    /// The current certificate is no longer accepted: first request another one for the same key.
    Revive,
}

/// Decides whether and how a certificate must be renewed.
pub fn due(credentials: &TlsCredentials, now_ms: u64, signs: &RenewalSignals) -> RenewalAction {
    let known = credentials.root_prints().unwrap_or_default();
    let lacks = |root: &String| known.iter().all(|known| known.to_string() != *root);
    if now_ms >= credentials.expires_at_ms || signs.refused {
        RenewalAction::Revive
    } else if now_ms >= credentials.renew_at_ms() || signs.old_key || signs.root.as_ref().is_some_and(lacks) {
        RenewalAction::Renew
    } else {
        RenewalAction::At(credentials.renew_at_ms())
    }
}

/// Exponential backoff between attempts to renew a certificate. It is reset after a quiet period.
#[derive(Default)]
pub(super) struct RenewalBackoff {
    begun_at_ms: Option<u64>,
    pause_ms: u64,
}

impl RenewalBackoff {
    const MIN_MS: u64 = 1_000;
    const MAX_MS: u64 = 60_000;

    pub fn begin(&mut self, now_ms: u64) {
        let again = self.begun_at_ms.is_some_and(|at_ms| now_ms < at_ms + 2 * RenewalBackoff::MAX_MS);
        self.pause_ms = if again { (2 * self.pause_ms).min(RenewalBackoff::MAX_MS) } else { RenewalBackoff::MIN_MS };
        self.begun_at_ms = Some(now_ms);
    }

    /// Resets the backoff to its minimum.
    pub fn succeeded(&mut self) {
        self.pause_ms = RenewalBackoff::MIN_MS;
    }

    /// Time until the next attempt.
    pub fn left_ms(&self, now_ms: u64) -> u64 {
        self.begun_at_ms.map_or(0, |at_ms| (at_ms + self.pause_ms).saturating_sub(now_ms))
    }
}

/// A background task that renews a cluster member's certificate, and updates both the stored copy and the one in use.
pub struct CertificateRenewer {
    pub directory: PathBuf,
    pub kept: StoredIdentity,
    pub role: MemberRole,
    pub name: String,
    pub member: MemberHandle,
    pub clocks: RenewalClocks,
}

impl CertificateRenewer {
    /// Runs for the life of the process. An error is logged only if it differs from the previous one.
    pub async fn run(mut self) {
        let mut signs = self.member.signs.subscribe();
        let mut pauses = RenewalBackoff::default();
        let mut logged = String::new();
        loop {
            let now_ms = (self.clocks.wall)();
            let steady_ms = (self.clocks.steady)();
            let due = due(&self.kept.credentials, now_ms, &signs.borrow_and_update());
            let wait_ms = match due {
                RenewalAction::At(at_ms) => at_ms.saturating_sub(now_ms),
                RenewalAction::Renew | RenewalAction::Revive => pauses.left_ms(steady_ms),
            };
            if wait_ms > 0 {
                let _ = timeout(Duration::from_millis(wait_ms.min(LOOK_MS)), signs.changed()).await;
                continue;
            }

            pauses.begin(steady_ms);
            match self.act(due).await {
                Ok(()) => {
                    pauses.succeeded();
                    tracing::info!("the {}'s certificate has been renewed", self.role.name());
                    logged.clear();
                }
                Err(error) if error.message != logged => {
                    tracing::warn!("the {}'s certificate cannot be renewed: {error}; retrying", self.role.name());
                    logged = error.message;
                }
                Err(_) => {}
            }
        }
    }

    async fn act(&mut self, due: RenewalAction) -> Result<()> {
        if due == RenewalAction::Revive {
            self.revive().await?;
            self.member.sign(|signs| {
                (signs.refused, signs.old_key) = (false, true);
                true
            });
        }

        if self.kept.next_key.is_empty() {
            // Store the new key before sending it to a coordinator.
            let next = StoredIdentity { next_key: MemberKeyPair::new()?.pem(), ..self.kept.clone() };
            next.save(&self.directory)?;
            self.kept = next;
        }

        self.renew(&self.member.way(), self.kept.next_key.clone()).await?;
        self.member.sign(|signs| std::mem::take(&mut signs.old_key));
        Ok(())
    }

    async fn renew(&mut self, way: &ClientTransport, key: String) -> Result<()> {
        let urls = super::CoordinatorList::open(&self.directory, self.kept.coordinator.clone()).urls();
        let enrolled = enrol(&urls, way, (self.role, &self.name), &key, "").await?;
        self.kept = self.kept.with(self.role, &self.name, &key, &enrolled)?;
        // Use the certificate even if saving it fails (a full disk): the key is already stored, so the next start can
        // request it again.
        let saved = self.kept.save(&self.directory);
        self.member.current.replace(self.kept.credentials.clone())?;
        saved
    }

    /// Requests a new certificate for the member's existing key, over a connection without client authentication. That
    /// is safe because only the key's owner can use the certificate. If the response to the last renewal was lost, the
    /// coordinator already knows the new key of that renewal, so that key is tried too.
    async fn revive(&mut self) -> Result<()> {
        let roots = self.kept.credentials.root_prints()?;
        let keys = [self.kept.credentials.key.clone(), self.kept.next_key.clone()];
        let mut last = Error::new(ErrorCode::Corrupt, "no root certificate is stored");
        for key in keys.iter().filter(|key| !key.is_empty()) {
            // Try the root certificates from newest to oldest.
            for root in roots.iter().rev() {
                match self
                    .renew(&PinnedTransport::since(*root, self.kept.credentials.issued_at_ms)?.way, key.clone())
                    .await
                {
                    Ok(()) => return Ok(()),
                    Err(error) => last = error,
                }
            }
        }
        Err(last)
    }
}
