//! What a coordinator's gRPC services and, at a site, its agent share about its descendants.

use super::cache::{PART_BYTES, ReleaseCache, blocking};
use super::directives::DirectiveSources;
use super::site_log::{SiteLog, printable};
use super::spool::LogSpool;
use super::{lock, package};
use crate::leader::{LeaderHandle, ReplicaView};
use crate::meta::fleet::FleetState;
use crate::upgrade_waves::stage;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{check_site, is_within};
use ef_proto::wire::generated::control::*;
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The `tracing` target of lines that come from sites.
pub const SITE_LOG_TARGET: &str = "ef_site_log";

/// Maximum number of sites whose status is kept.
const STATUSES_MAX: usize = 100_000;
/// Maximum number of log lines in one report.
const REPORT_LINES_MAX: usize = 200;

pub struct FleetHub {
    pub(super) leader: LeaderHandle,
    pub(super) data_dir: PathBuf,
    state: String,
    pub(super) cache: ReleaseCache,
    pub(super) sources: watch::Sender<DirectiveSources>,
    /// The status of each descendant, and at a site its own.
    pub(super) statuses: Mutex<BTreeMap<String, SiteRelease>>,
    /// The lines for the parent. None if this coordinator has none.
    pub(super) spool: Mutex<Option<LogSpool>>,
    /// The release that a child has asked for and that the cache lacks.
    pub(super) missing: watch::Sender<Option<Release>>,
    log: Mutex<SiteLog>,
    loading: tokio::sync::Mutex<()>,
}

impl FleetHub {
    pub fn open(leader: LeaderHandle, data_dir: &Path, state: String) -> Arc<FleetHub> {
        let (sources, statuses, spool, missing, loading) = Default::default();
        let cache = ReleaseCache::new(data_dir);
        let log = Mutex::new(SiteLog::open(data_dir));
        Arc::new(FleetHub {
            leader,
            data_dir: data_dir.into(),
            state,
            cache,
            sources,
            statuses,
            spool,
            missing,
            log,
            loading,
        })
    }

    pub async fn state(&self) -> Result<FleetState, Error> {
        self.leader.get_fleet_state().await
    }

    /// Keeps the directives in line with the replicated state, for as long as the coordinator runs.
    pub async fn follow(self: Arc<FleetHub>, mut replica: watch::Receiver<ReplicaView>) {
        loop {
            let own = if replica.borrow_and_update().leading.is_some() {
                self.state().await
            } else {
                Ok(FleetState::default())
            };

            match own {
                Ok(own) => {
                    self.sources.send_if_modified(|sources| std::mem::replace(&mut sources.own, own) != sources.own);
                    if replica.changed().await.is_err() {
                        return;
                    }
                }
                Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
            }
        }
    }

    /// Passes a child's directives to `send`, at once and after each change, until that returns false.
    pub async fn watch_directives<F: Future<Output = bool>>(&self, site: &str, send: impl Fn(SiteDirectives) -> F) {
        let mut sources = self.sources.subscribe();
        let mut sent = None;
        loop {
            let directives = sources.borrow_and_update().for_site(site);
            let is_new = sent.replace(directives.clone()).as_ref() != Some(&directives);
            if (is_new && !send(directives).await) || sources.changed().await.is_err() {
                return;
            }
        }
    }

    /// Takes a child's report on itself and its descendants.
    pub async fn report(self: &Arc<FleetHub>, report: ManagementReport, now: u64) -> Result<(), Error> {
        let ManagementReport { site, mut statuses, mut lines } = report;
        let mut names = statuses.keys().chain(lines.iter().map(|line| &line.site));
        if !names.all(|name| is_within(name, &site) && check_site(name).is_ok()) || lines.len() > REPORT_LINES_MAX {
            return Err(Error::invalid(format!(
                "a site may report only on its own subtree, and at most {REPORT_LINES_MAX} lines"
            )));
        }

        for SiteRelease { version, upgrade, target, stage, reason } in statuses.values_mut() {
            [version, upgrade, target, stage, reason].into_iter().for_each(|field| *field = printable(field));
        }

        lines
            .iter_mut()
            .for_each(|line| (line.level, line.message) = (level_of(&line.level).into(), printable(&line.message)));

        lines.extend(self.note_statuses(&mut statuses, now));
        self.leader.report_site_releases(statuses).await?;
        let hub = self.clone();
        let failed =
            |error| Error::new(ErrorCode::Unavailable, format!("cannot store the log lines of sites: {error}"));

        for line in blocking(move || lock(&hub.log).append(lines).map_err(failed)).await? {
            match line.level.as_str() {
                "ERROR" => tracing::error!(target: SITE_LOG_TARGET, site = line.site, "{}", line.message),
                "WARN" => tracing::warn!(target: SITE_LOG_TARGET, site = line.site, "{}", line.message),
                _ => {}
            }
            lock(&self.spool).iter_mut().for_each(|spool| spool.relay(line.clone()));
        }
        Ok(())
    }

    /// Remembers statuses, and returns a log line for each new failure. A region leaves those lines to its parent.
    fn note_statuses(&self, statuses: &mut BTreeMap<String, SiteRelease>, now: u64) -> Vec<SiteLogLine> {
        let (mut known, mut lines) = (lock(&self.statuses), Vec::new());
        statuses.retain(|name, _| known.len() < STATUSES_MAX || known.contains_key(name));
        let upgrade = self.sources.borrow().own.upgrade.as_ref().map(|upgrade| upgrade.id.clone());
        for (name, status) in statuses.iter() {
            let is_new = known.insert(name.clone(), status.clone()).as_ref() != Some(status);
            if is_new && status.stage == stage::FAILED && upgrade.as_ref() == Some(&status.upgrade) {
                let message = format!("the upgrade to `{}` has failed: {}", status.target, status.reason);
                lines.push(SiteLogLine { site: name.clone(), at_ms: now, level: "ERROR".into(), message });
            }
        }
        lines
    }

    pub fn site_logs(&self, request: &SiteLogsRequest) -> SiteLogLines {
        lock(&self.log).query(request)
    }

    fn store(&self) -> Result<StoreRoot, Error> {
        let root = StoreRoot::open(&StoreLocation::parse(&self.state)?, &StoreOptions::default(), RetryBudget::Full)?;
        Ok(root.below("releases"))
    }

    /// Takes a part of an upload, and returns the offset of the next. After the last one, the release is in the state store.
    pub async fn upload(self: &Arc<FleetHub>, release: &Release, offset: u64, data: Vec<u8>) -> Result<u64, Error> {
        package::check(release)?;
        let received = self.append(release, offset, data).await?;
        if received == release.bytes {
            let payload = self.read(release, 0, release.bytes).await?;
            let evicted = || Error::new(ErrorCode::Unavailable, "too many releases are being added at once");
            self.store()?.create(&release.sha256, payload.ok_or_else(evicted)?.into()).await?;
        }
        Ok(received)
    }

    pub async fn delete(&self, release: &Release) -> Result<(), Error> {
        self.cache.remove(release);
        self.store()?.delete(&release.sha256).await
    }

    pub(super) async fn append(
        self: &Arc<FleetHub>,
        release: &Release,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<u64, Error> {
        let hub = self.clone();
        let release = release.clone();
        blocking(move || hub.cache.append(&release, offset, &data)).await
    }

    async fn read(self: &Arc<FleetHub>, release: &Release, offset: u64, bytes: u64) -> Result<Option<Vec<u8>>, Error> {
        let hub = self.clone();
        let release = release.clone();
        blocking(move || hub.cache.read(&release, offset, bytes)).await
    }

    /// A child may fetch only the release that it or one of its descendants is being upgraded to.
    pub fn check_release_is_for_site(&self, site: &str, sha256: &str) -> Result<(), Error> {
        if self.sources.borrow().is_release_for_site(site, sha256) {
            return Ok(());
        }
        // The site tries again, because a region has no directives while its own parent is unreachable.
        Err(Error::new(ErrorCode::Unavailable, format!("site `{site}` is not being upgraded to this release")))
    }

    /// Returns a part of a release for a child. A release that the cache lacks is fetched once for all children.
    pub async fn part(self: &Arc<FleetHub>, request: &FetchReleaseRequest) -> Result<Vec<u8>, Error> {
        let found = self.sources.borrow().release(&request.sha256);
        let (release, is_own) =
            found.ok_or_else(|| Error::new(ErrorCode::NotFound, "the parent has no such release"))?;
        package::check(&release)?;
        if let Some(part) = self.read(&release, request.offset, PART_BYTES).await? {
            return Ok(part);
        }

        if !is_own {
            self.missing.send_if_modified(|missing| missing.is_none() && missing.replace(release.clone()).is_none());
        } else if let Ok(_loading) = self.loading.try_lock() {
            self.cache.remove(&release);
            self.append(&release, 0, self.store()?.read(&release.sha256).await?.into()).await?;
        }

        let part = self.read(&release, request.offset, PART_BYTES).await?;
        part.ok_or_else(|| Error::new(ErrorCode::Unavailable, "the parent is still fetching the release"))
    }
}

fn level_of(text: &str) -> &'static str {
    ["ERROR", "WARN", "INFO"].into_iter().find(|level| *level == text).unwrap_or("DEBUG")
}
