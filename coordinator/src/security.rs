//! The coordinator's own certificate and those that it issues to members, either from its built-in authority or from
//! externally managed files. Both can be replaced while connections are open.

use crate::leader::LeaderClock;
use crate::meta::access::{MemberRecord, SealedAuthority};
use base64::prelude::{BASE64_STANDARD, Engine};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::Enrolled;
use ef_tls::{
    CertificateAuthority, ClusterKey, Fingerprint, MemberIdentity, MemberKeyPair, MemberRole, ReloadableCredentials,
    TlsCredentials, TlsFiles, TokenSecret, write_private,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How often the coordinator checks its certificate. A machine's clock may be wrong after boot until the network sets
/// it, and no peer accepts the certificate until it is reissued.
const LOOK: Duration = Duration::from_secs(60);
/// How far the clock may be set back before the coordinator's certificate counts as issued in the future and is renewed.
const BACK_MS: u64 = 3_600_000;

/// Certificate lifetimes by role. Each certificate is renewed halfway through its lifetime.
#[derive(Clone, Copy, Debug)]
pub struct CertificateLifetimes {
    pub coordinator: Duration,
    pub worker: Duration,
    /// The lifetime of a site's certificate. It is long, because a site may be switched off for months.
    pub site: Duration,
}

impl Default for CertificateLifetimes {
    fn default() -> CertificateLifetimes {
        CertificateLifetimes { coordinator: 30 * DAY, worker: 7 * DAY, site: 365 * DAY }
    }
}

/// This machine's host name and, if that is fully qualified, also its first label.
pub fn machine_names() -> Vec<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    let short = name.split_once('.').map(|(short, _)| short);
    short.into_iter().chain([name]).filter(|name| !name.is_empty()).map(String::from).collect()
}

const AUTHORITY: &str = "authority.json";
/// The marker file in the data directory that makes the coordinator require a login on loopback addresses too.
const ALWAYS: &str = "tls";

/// Whether local connections need a login. `--tls` also applies to later starts, until `--insecure` is given.
pub fn guards_loopback(directory: &Path, tls: bool, insecure: bool) -> Result<bool, Error> {
    let mark = directory.join(ALWAYS);
    if tls {
        write_private(&mark, "--tls was given: a login on this machine's own addresses, too. --insecure ends it.\n")?;
        return Ok(true);
    }

    let is_marked = mark.exists();
    if is_marked && insecure {
        let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot remove {}: {e}", mark.display()));
        std::fs::remove_file(&mark).map_err(failed)?;
        tracing::warn!(
            "--insecure: local connections need no login from now on, though an earlier start with --tls had \
             required one"
        );
    }
    Ok(is_marked && !insecure)
}

/// Whether an earlier start with `--tls` makes local connections need a login.
pub fn remembers_tls(directory: &Path) -> bool {
    directory.join(ALWAYS).exists()
}

/// Encrypts a value with the cluster key, as a string for the replicated log.
pub fn seal(key: &ClusterKey, purpose: &str, value: &impl serde::Serialize) -> Result<String, Error> {
    Ok(BASE64_STANDARD.encode(key.seal(purpose, serde_json::to_vec(value).expect("plain data always serializes"))?))
}

pub fn unseal<T: serde::de::DeserializeOwned>(key: &ClusterKey, purpose: &str, sealed: &str) -> Result<T, Error> {
    let plain = key.open(purpose, &BASE64_STANDARD.decode(sealed).unwrap_or_default())?;
    // The parser's message could quote a secret.
    serde_json::from_slice(&plain).map_err(|_| Error::corrupt(format!("the {purpose} has an unknown format")))
}

/// The purpose for which the certificate authority is sealed.
pub const SEALED_AUTHORITY: &str = "certificate authority";

pub fn seal_authority(key: &ClusterKey, authority: &CertificateAuthority) -> Result<SealedAuthority, Error> {
    Ok(SealedAuthority { revision: authority.revision(), sealed: seal(key, SEALED_AUTHORITY, authority)? })
}

/// Reads the certificate authority in a data directory, if there is one.
pub fn load_authority(directory: &Path) -> Result<Option<CertificateAuthority>, Error> {
    let path = directory.join(AUTHORITY);
    match std::fs::read_to_string(&path) {
        Ok(text) => {
            serde_json::from_str(&text).map_err(|e| Error::corrupt(format!("{} cannot be parsed: {e}", path.display())))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::new(ErrorCode::Unavailable, format!("cannot read {}: {e}", path.display()))),
    }
}

/// Whether the coordinator of this directory has required a login before.
pub fn had_login(directory: &Path) -> bool {
    directory.join(AUTHORITY).exists()
}

/// The coordinator's TLS credentials, and the built-in authority or external files that they come from.
pub struct CoordinatorCertificates {
    source: CertificateSource,
    pub current: ReloadableCredentials,
    clock: LeaderClock,
    /// Number of times that a renewed or reloaded TLS certificate could not be used.
    failures: Arc<AtomicU64>,
    /// The root certificate that currently signs new certificates.
    signs: watch::Sender<Option<Fingerprint>>,
}

enum CertificateSource {
    Own {
        authority: Mutex<CertificateAuthority>,
        directory: PathBuf,
        key: Box<MemberKeyPair>,
        /// Names and addresses of this coordinator.
        hosts: Mutex<Vec<String>>,
        /// The shared secrets that the certificate proves.
        secrets: Mutex<Vec<TokenSecret>>,
        lives: CertificateLifetimes,
    },
    Files(TlsFiles),
}

impl CoordinatorCertificates {
    /// Uses the built-in authority in the data directory, which is created at the first start.
    pub fn own(
        directory: &Path,
        hosts: Vec<String>,
        lives: CertificateLifetimes,
        clock: LeaderClock,
    ) -> Result<CoordinatorCertificates, Error> {
        let authority = match load_authority(directory)? {
            Some(authority) => authority,
            None => {
                let id = ef_tls::TokenSecret::new()?.hash().to_string();
                let id: String = id.chars().filter(char::is_ascii_alphanumeric).take(12).collect();
                let made = CertificateAuthority::new(id.to_lowercase(), clock())?;
                store_authority(directory, &made)?;
                made
            }
        };

        let key = Box::new(MemberKeyPair::new()?);
        let current = ReloadableCredentials::new(credentials(&authority, &key, &hosts, lives, clock())?)?;
        let signs = watch::Sender::new(Some(authority.root()?));
        let authority = Mutex::new(authority);

        let source = CertificateSource::Own {
            authority,
            directory: directory.into(),
            key,
            hosts: Mutex::new(hosts),
            secrets: Mutex::default(),
            lives,
        };
        Ok(CoordinatorCertificates { source, current, clock, failures: Arc::default(), signs })
    }

    pub fn from_files(files: TlsFiles, clock: LeaderClock) -> Result<CoordinatorCertificates, Error> {
        let current = ReloadableCredentials::new(files.read()?)?;
        Ok(CoordinatorCertificates {
            source: CertificateSource::Files(files),
            current,
            clock,
            failures: Arc::default(),
            signs: watch::Sender::new(None),
        })
    }

    pub fn now_ms(&self) -> u64 {
        (self.clock)()
    }

    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    fn authority(&self) -> Result<MutexGuard<'_, CertificateAuthority>, Error> {
        match &self.source {
            CertificateSource::Own { authority, .. } => Ok(authority.lock().expect("nothing panics while it is held")),
            CertificateSource::Files(_) => {
                let message = "this coordinator reads its certificate from files and issues no certificates; workers must \
                 bring their own";
                Err(Error::new(ErrorCode::Conflict, message))
            }
        }
    }

    /// The root certificate that currently signs new certificates. None with externally issued certificates.
    pub fn root(&self) -> Option<Fingerprint> {
        *self.signs.borrow()
    }

    pub fn signs(&self) -> watch::Receiver<Option<Fingerprint>> {
        self.signs.subscribe()
    }

    pub fn cluster(&self) -> String {
        self.authority().map(|authority| authority.cluster.clone()).unwrap_or_default()
    }

    pub fn roots(&self) -> String {
        self.current.get().credentials.roots.clone()
    }

    /// The root certificate that is being replaced.
    pub fn old_root(&self) -> Result<Option<Fingerprint>, Error> {
        self.authority()?.old_root()
    }

    /// The root certificate that the next rotation drops.
    pub fn oldest_root(&self) -> Result<Option<Fingerprint>, Error> {
        self.authority()?.oldest_root()
    }

    pub fn life(&self, role: MemberRole) -> Duration {
        match (&self.source, role) {
            (CertificateSource::Own { lives, .. }, MemberRole::Worker) => lives.worker,
            (CertificateSource::Own { lives, .. }, MemberRole::Site) => lives.site,
            (CertificateSource::Own { lives, .. }, MemberRole::Coordinator) => lives.coordinator,
            (CertificateSource::Files(_), _) => Duration::ZERO,
        }
    }

    /// Issues the certificate of a worker or site, after the replicated log has committed its enrolment.
    pub fn issue(&self, member: &MemberRecord, public_key: &[u8]) -> Result<Enrolled, Error> {
        let authority = self.authority()?;
        let identity =
            MemberIdentity { cluster: authority.cluster.clone(), role: member.role, name: member.name.clone() };
        let life = Duration::from_millis(member.expires_at_ms - member.issued_at_ms);
        let issued = authority.issue(&identity, public_key, &[], member.issued_at_ms, life)?;

        Ok(Enrolled {
            certificate: issued.certificate,
            roots: authority.trusted(),
            issued_at_ms: member.issued_at_ms,
            expires_at_ms: issued.expires_at_ms,
            tier: member.tier.map(|tier| tier.name().to_string()).unwrap_or_default(),
            site: member.site.clone(),
            labels: member.labels.clone(),
        })
    }

    /// The built-in authority. None with externally issued certificates.
    pub fn built_in_authority(&self) -> Option<CertificateAuthority> {
        self.authority().ok().map(|authority| authority.clone())
    }

    /// Returns the authority after starting to replace its root certificate or, with `end`, after completing that.
    pub fn next_authority(&self, end: bool) -> Result<CertificateAuthority, Error> {
        let mut next = self.authority()?.clone();
        if end {
            next.end_replacement()
        } else {
            next.begin_replacement((self.clock)())?
        }
        Ok(next)
    }

    /// Switches to the authority that the replicated log has recorded, if that is newer.
    pub fn install_sealed(&self, key: &ClusterKey, recorded: &SealedAuthority) -> Result<(), Error> {
        if self.authority().is_ok_and(|own| own.revision() < recorded.revision) {
            self.install(unseal(key, SEALED_AUTHORITY, &recorded.sealed)?)
        } else {
            Ok(())
        }
    }

    /// Switches to `next` if it is newer. It is stored before it takes effect.
    pub fn install(&self, next: CertificateAuthority) -> Result<(), Error> {
        let CertificateSource::Own { directory, .. } = &self.source else { return Ok(()) };
        let mut authority = self.authority()?;
        if next.revision() <= authority.revision() {
            return Ok(());
        }

        store_authority(directory, &next)?;
        let root = next.root()?;
        *authority = next;
        self.reissue(&authority)?;

        // Notify watchers only if the signing root certificate has changed. At the end of a rotation it has not,
        // because the new root signs from the start.
        self.signs.send_if_modified(|signs| signs.replace(root) != Some(root));
        Ok(())
    }

    /// Adds the host names of the other coordinators to this one's certificate, such as the name of a load balancer.
    pub fn add_hosts(&self, names: &[String]) -> Result<(), Error> {
        let CertificateSource::Own { hosts, .. } = &self.source else { return Ok(()) };
        let authority = self.authority()?;
        let mut hosts = hosts.lock().expect("nothing panics while it is held");
        let new: Vec<String> = names.iter().filter(|name| !hosts.contains(name)).cloned().collect();
        if new.is_empty() {
            return Ok(());
        }
        hosts.extend(new);
        drop(hosts);
        self.reissue(&authority)
    }

    /// Makes the certificate prove that this coordinator knows these shared secrets.
    pub fn prove(&self, shared: Vec<TokenSecret>) -> Result<(), Error> {
        let CertificateSource::Own { secrets, .. } = &self.source else { return Ok(()) };
        if shared.is_empty() {
            return Ok(());
        }
        *secrets.lock().expect("nothing panics while it is held") = shared;
        self.reissue(&*self.authority()?)
    }

    fn reissue(&self, authority: &CertificateAuthority) -> Result<(), Error> {
        let CertificateSource::Own { key, hosts, secrets, lives, .. } = &self.source else { return Ok(()) };
        let (mut hosts, root) = (hosts.lock().expect("nothing panics while it is held").clone(), authority.root()?);
        hosts.extend(secrets.lock().expect("nothing panics while it is held").iter().map(|secret| secret.proof(root)));
        self.current.replace(credentials(authority, key, &hosts, *lives, (self.clock)())?)
    }

    /// Renews the coordinator's own certificate, or reloads the certificate files when they change. Never returns.
    pub async fn keep(self: Arc<CoordinatorCertificates>) {
        let CertificateSource::Own { lives, .. } = &self.source else {
            let CertificateSource::Files(files) = &self.source else { return };
            return files.clone().follow(self.current.clone(), |_, _| Ok(()), self.failures.clone()).await;
        };
        loop {
            tokio::time::sleep((lives.coordinator / 8).min(LOOK)).await;
            if let Err(error) = self.renew_if_due() {
                tracing::error!(%error, "the coordinator's certificate cannot be renewed");
            }
        }
    }

    pub fn renew_if_due(&self) -> Result<(), Error> {
        let authority = self.authority()?;
        let now_ms = authority.time_ms((self.clock)());
        if !is_due(&self.current.get().credentials, now_ms) {
            return Ok(());
        }
        self.reissue(&authority)
    }
}

/// Whether renewal is due: half of the certificate's lifetime has passed, or the clock was ahead when it was issued.
/// Without a renewal in the second case, this process would keep trusting that future time, and treat members'
/// certificates as expired.
fn is_due(credentials: &TlsCredentials, now_ms: u64) -> bool {
    now_ms >= credentials.renew_at_ms() || now_ms + BACK_MS < credentials.issued_at_ms
}

fn credentials(
    authority: &CertificateAuthority,
    key: &MemberKeyPair,
    hosts: &[String],
    lives: CertificateLifetimes,
    now: u64,
) -> Result<TlsCredentials, Error> {
    let identity =
        MemberIdentity { cluster: authority.cluster.clone(), role: MemberRole::Coordinator, name: "1".into() };
    let now = authority.time_ms(now);
    let issued = authority.issue(&identity, &key.public(), hosts, now, lives.coordinator)?;
    Ok(TlsCredentials {
        certificate: issued.certificate,
        key: key.pem(),
        roots: authority.trusted(),
        issued_at_ms: now,
        expires_at_ms: issued.expires_at_ms,
        by_host: false,
    })
}

/// Stores the authority, and also writes its roots to a separate file for browsers and other tools.
pub fn store_authority(directory: &Path, authority: &CertificateAuthority) -> Result<(), Error> {
    let text = serde_json::to_string_pretty(authority).expect("plain data always serializes");
    write_private(&directory.join(AUTHORITY), &text)?;
    let path = directory.join("roots.pem");
    let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot write {}: {e}", path.display()));
    std::fs::write(&path, authority.trusted()).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const YEAR_MS: u64 = 365 * 86_400_000;

    #[test]
    fn login_requirement_persists_until_insecure_is_given() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let start = |tls, insecure| guards_loopback(directory.path(), tls, insecure).expect("usable");
        assert!(!start(false, false), "nobody has asked for it");
        assert!(start(true, false) && start(false, false) && start(false, false));
        assert!(!start(false, true) && !start(false, false));
    }

    /// Returns the validity period of a coordinator's certificate after its clock was corrected. The coordinator
    /// started when its clock showed `wrong_ms`, and its root certificate was created when it showed `made_ms`.
    fn after_the_clock_is_set(made_ms: u64, wrong_ms: u64) -> (u64, u64) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let time = Arc::new(AtomicU64::new(made_ms));
        let clock = time.clone();
        let clock: LeaderClock = Arc::new(move || clock.load(Ordering::Relaxed));
        let open = || {
            CoordinatorCertificates::own(directory.path(), Vec::new(), CertificateLifetimes::default(), clock.clone())
                .expect("usable")
        };
        drop(open());
        time.store(wrong_ms, Ordering::Relaxed);
        let security = open();
        time.store(NOW_MS, Ordering::Relaxed);
        security.renew_if_due().expect("renewed");
        let now = security.current.get();
        (now.credentials.issued_at_ms, now.credentials.expires_at_ms)
    }

    #[test]
    fn coordinator_gets_another_certificate_as_soon_as_its_clock_is_set() {
        assert!(LOOK <= Duration::from_secs(60), "members look as often");
        let life_ms = CertificateLifetimes::default().coordinator.as_millis() as u64;
        for wrong_ms in [0, NOW_MS - YEAR_MS, NOW_MS + YEAR_MS] {
            let found = after_the_clock_is_set(NOW_MS - YEAR_MS / 2, wrong_ms);
            assert_eq!(found, (NOW_MS, NOW_MS + life_ms), "the clock showed {wrong_ms}");
        }
        // The clock was already a year ahead when the root certificate was created, so workers and sites may have seen that time.
        let (_, to_ms) = after_the_clock_is_set(NOW_MS + YEAR_MS, NOW_MS + YEAR_MS);
        assert_eq!(to_ms, NOW_MS + YEAR_MS + life_ms);
        let yesterday_ms = NOW_MS - 86_400_000;
        let (from_ms, _) = after_the_clock_is_set(NOW_MS - YEAR_MS, yesterday_ms);
        assert_eq!(from_ms, yesterday_ms, "a clock that was right renews nothing");
    }
}
