//! Installs the release to which the parent has admitted this site: verifies, downloads and unpacks it, checks that it
//! starts, and hands it to the launcher. In the new process, it reports to the launcher whether the release works.

use super::agent::{CALL, SiteProcess, Uplink};
use super::cache::blocking;
use super::hub::FleetHub;
use super::{lock, package};
use crate::launcher_state::{LauncherState, ReleaseTrial, TrialProgress, UnpackedRelease, UpgradeFiles};
use crate::stall::StallKind;
use crate::upgrade_waves::stage;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::site_management_client::SiteManagementClient;
use ef_proto::wire::generated::control::*;
use ef_tls::TrustedReleaseKeys;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(500);
/// The backoff between attempts after a site has deferred an upgrade.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// A site whose link works connects within this time after its start.
const FIRST_CONNECT: Duration = Duration::from_secs(10);
/// A new binary has this many polls to print its version.
const VERSION_POLLS: u32 = 600;

/// What a process that a launcher runs needs for installing releases.
#[derive(Clone)]
pub struct LaunchedProcess {
    pub keys: TrustedReleaseKeys,
    /// The launcher's state when it started this process.
    pub state: LauncherState,
    /// Returns the free space within the disk budget.
    pub free_bytes: Arc<dyn Fn() -> u64 + Send + Sync>,
}

/// Why a release is not installed.
enum Setback {
    /// The site is not able to now.
    Deferred(String),
    /// The release is at fault.
    Failed(String),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Setback {
        if error.code == ErrorCode::Corrupt { Setback::Failed(error.message) } else { Setback::Deferred(error.message) }
    }
}

struct Installer<'a> {
    hub: &'a Arc<FleetHub>,
    site: &'a str,
    up: Uplink,
    process: Option<&'a SiteProcess>,
    files: UpgradeFiles,
}

pub(super) async fn run(hub: &Arc<FleetHub>, site: &str, up: Uplink, process: Option<&SiteProcess>) {
    let installer = Installer { hub, site, up, process, files: UpgradeFiles::of(&hub.data_dir) };
    let mut state = installer.launched().map(|launched| launched.state.clone()).unwrap_or_default();
    installer.publish(state.describe_release());
    if let Some(trial) = &state.trial {
        state = installer.prove(trial).await;
    }
    let mut settled = state.describe_release();
    let mut sources = hub.sources.subscribe();

    // If this release has no link either, the one that was rolled back gets another trial.
    let mut link = installer.up.clone();
    let may_repeat = state.outcome.as_ref().is_some_and(|outcome| outcome.next_repeat.is_some());
    if may_repeat && timeout(FIRST_CONNECT, link.wait_for(Option::is_some)).await.is_err() {
        settled = SiteRelease { version: settled.version, ..SiteRelease::default() };
    }

    loop {
        installer.publish(settled.clone());
        let is_admitted =
            |order: &SiteDirectives| order.upgrade != settled.upgrade && order.admitted.iter().any(|name| name == site);
        let Ok(order) = sources.wait_for(|it| is_admitted(&it.from_parent)).await.map(|it| it.from_parent.clone())
        else {
            return;
        };

        let is_withdrawn = |now: &SiteDirectives| now.upgrade != order.upgrade || !is_admitted(now);
        let target = order.releases.first().map(|release| release.version.clone()).unwrap_or_default();
        let attempt = SiteRelease { upgrade: order.upgrade.clone(), target, reason: String::new(), ..settled.clone() };
        let outcome = tokio::select! {
            outcome = installer.persevere(&order, &attempt) => outcome,
            _ = async { sources.wait_for(|it| is_withdrawn(&it.from_parent)).await.is_ok() } => continue,
        };
        if outcome.stage == stage::TRIAL {
            installer.publish(outcome);
            return process.into_iter().for_each(|process| process.restart.notify_one());
        }
        settled = outcome;
    }
}

impl Installer<'_> {
    fn launched(&self) -> Option<&LaunchedProcess> {
        self.process?.launched.as_ref()
    }

    fn publish(&self, status: SiteRelease) {
        lock(&self.hub.statuses).insert(self.site.into(), status);
    }

    /// Tries to install a release until it is staged or has failed, and returns the site's status then.
    async fn persevere(&self, order: &SiteDirectives, attempt: &SiteRelease) -> SiteRelease {
        let status = |stage: &str, reason: String| SiteRelease { stage: stage.into(), reason, ..attempt.clone() };
        if attempt.version == attempt.target {
            return status(stage::DONE, String::new());
        }

        let mut pause = RETRY_MIN;
        loop {
            match self.install(order, || self.publish(status(stage::DOWNLOADING, String::new()))).await {
                Ok(()) => return status(stage::TRIAL, String::new()),
                Err(Setback::Failed(reason)) => {
                    tracing::info!("release `{}` is refused: {reason}", attempt.target);
                    return status(stage::FAILED, reason);
                }
                Err(Setback::Deferred(reason)) => self.publish(status(stage::DEFERRED, reason)),
            }
            sleep(pause).await;
            pause = (2 * pause).min(RETRY_MAX);
        }
    }

    async fn install(&self, order: &SiteDirectives, downloads: impl Fn()) -> Result<(), Setback> {
        let refusal = "the site does not accept upgrades: it is not `efctl serve` with --upgrade-key";
        let launched = self.launched().ok_or_else(|| Setback::Deferred(refusal.into()))?;
        let architecture = std::env::consts::ARCH;
        let release = order.releases.iter().find(|release| release.architecture == architecture);
        let release =
            release.ok_or_else(|| Setback::Deferred(format!("the release has no binary for {architecture}")))?;
        if !package::is_signed(release, &launched.keys) {
            return Err(Setback::Failed("the release is not signed by a key in the site's --upgrade-key".into()));
        }

        // The jobs need the rest, for their last checkpoint and for the rows that they buffer.
        let needed = 2 * (release.bytes + release.unpacked_bytes);
        let free = (launched.free_bytes)();
        if free + self.hub.cache.received(release) < needed {
            return Err(Setback::Deferred(format!("the disk needs {} MB of free space", needed.div_ceil(1_000_000))));
        }

        downloads();
        download(self.hub, &self.up, release).await?;
        let unpacked = UnpackedRelease {
            version: release.version.clone(),
            file: format!("{}.{}", release.sha256, UpgradeFiles::BINARY),
        };
        let package = self.hub.cache.path(release);
        let binary = self.files.0.join(&unpacked.file);
        let described = release.clone();
        let path = binary.clone();
        let failed = |error| Error::new(ErrorCode::Unavailable, format!("cannot unpack the release: {error}"));
        let checked =
            blocking(move || unpack(&described, &package, &path).map(|()| starts(&path)).map_err(failed)).await;

        // A site without children needs the file no more.
        if lock(&self.hub.statuses).len() == 1 {
            self.hub.cache.remove(release);
        }

        if let Err(reason) = checked? {
            // The launcher also deletes unused binaries.
            let _ = std::fs::remove_file(binary);
            return Err(Setback::Failed(format!("its binary does not start: {reason}")));
        }

        let can_checkpoint = |job: &Job| {
            let is_stuck = [StallKind::Disk, StallKind::Server, StallKind::Room, StallKind::Checkpoint]
                .iter()
                .any(|it| it.name() == job.waits);
            job.status() == JobStatus::Running && job.workers > 0 && !is_stuck
        };

        let jobs = self.jobs().await?.into_iter().filter(can_checkpoint).map(|job| job.id).collect();
        let earlier = launched.state.outcome.as_ref().filter(|outcome| outcome.upgrade == order.upgrade);
        let repeats = earlier.and_then(|outcome| outcome.next_repeat).unwrap_or(0);
        let trial = ReleaseTrial { upgrade: order.upgrade.clone(), release: unpacked, jobs, starts: 0, repeats };
        self.files.write(UpgradeFiles::STAGED, &trial)?;
        tracing::info!("restarting with release `{}`", release.version);
        Ok(())
    }

    async fn jobs(&self) -> Result<Vec<Job>, Error> {
        Ok(self.hub.leader.list_jobs(ListJobsRequest {}).await?.jobs)
    }

    /// Reports to the launcher what this release still has to prove. Returns the launcher's state once that has confirmed it.
    async fn prove(&self, trial: &ReleaseTrial) -> LauncherState {
        let mut first_checkpoints = BTreeMap::new();
        let mut has_connected = false;
        let mut written = None;
        loop {
            has_connected |= self.up.borrow().is_some();
            let lacks = match self.jobs().await {
                Ok(jobs) => self.unproven(trial, &jobs, &mut first_checkpoints).await,
                Err(error) => Some(error.message),
            };
            let lacks_only_link = lacks.is_none() && !has_connected;
            let lacks = lacks.or((!has_connected).then(|| "the site has not reached its parent".into()));
            let progress = TrialProgress { upgrade: trial.upgrade.clone(), lacks, lacks_only_link };
            if written.as_ref() != Some(&progress) && self.files.write(UpgradeFiles::TRIAL, &progress).is_ok() {
                written = Some(progress);
            }

            match self.files.read::<LauncherState>(UpgradeFiles::STATE) {
                Some(state) if state.trial.is_none() => return state,
                _ => sleep(POLL).await,
            }
        }
    }

    /// Describes a job that has not completed a checkpoint in this process, and triggers one.
    async fn unproven(&self, trial: &ReleaseTrial, jobs: &[Job], first: &mut BTreeMap<String, u64>) -> Option<String> {
        let mut lacks = None;
        for job in jobs.iter().filter(|job| trial.jobs.contains(&job.id)) {
            let has_checkpoint = job.last_checkpoint > *first.entry(job.id.clone()).or_insert(job.last_checkpoint);
            let was_ended =
                job.status() == JobStatus::Stopped || (job.status().has_ended() && job.status() != JobStatus::Failed);
            let is_working = has_checkpoint && job.status() == JobStatus::Running;
            if !(is_working || was_ended) {
                let request = TriggerCheckpointRequest { job: job.id.clone(), dry_run: false };
                // A job that does not run yet refuses, and is asked again.
                let _ = self.hub.leader.trigger_checkpoint(request).await;
                lacks = Some(
                    format!("job `{}` has completed no checkpoint: {} {}", job.name, job.state, job.reason)
                        .trim_end()
                        .into(),
                );
            }
        }
        lacks
    }
}

/// Fetches a release from the parent into the cache, from where an earlier attempt has stopped.
pub(super) async fn download(hub: &Arc<FleetHub>, up: &Uplink, release: &Release) -> Result<(), Error> {
    let unavailable = |what: &str| Error::new(ErrorCode::Unavailable, format!("cannot download the release: {what}"));
    let mut offset = hub.cache.received(release);
    while offset < release.bytes {
        let channel = up.borrow().as_ref().map(|parent| parent.channel.clone());
        let mut parent = SiteManagementClient::new(channel.ok_or_else(|| unavailable("the parent is unreachable"))?);
        let request = FetchReleaseRequest { sha256: release.sha256.clone(), offset };
        match timeout(CALL, parent.fetch_release(request)).await.map_err(|_| unavailable("no answer"))? {
            Ok(part) if part.get_ref().data.is_empty() => return Err(unavailable("the parent's copy is truncated")),
            Ok(part) => offset = hub.append(release, offset, part.into_inner().data).await?,
            // The parent is still fetching the release, or the link is down. Neither lets another site take this one's turn.
            Err(status) if status.code() == tonic::Code::Unavailable => sleep(RETRY_MIN).await,
            Err(status) => return Err(unavailable(status.message())),
        }
    }
    Ok(())
}

fn unpack(release: &Release, package: &Path, binary: &Path) -> io::Result<()> {
    let partial = binary.with_extension("partial");
    let mut file = File::options().create(true).write(true).truncate(true).mode(0o700).open(&partial)?;
    let written = File::open(package)
        .and_then(|payload| package::unpack(release, payload, &mut file))
        .and_then(|()| ef_store::sync(&file));
    if written.is_err() {
        std::fs::remove_file(&partial)?;
    }
    written.and_then(|()| std::fs::rename(&partial, binary))
}

/// Checks that a binary runs on this machine at all, before any job is interrupted for it.
fn starts(binary: &Path) -> Result<(), String> {
    let mut command = Command::new(binary);
    let mut child = command
        .arg("--version")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| e.to_string())?;

    for _ in 0..VERSION_POLLS {
        match child.try_wait().map_err(|e| e.to_string())? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                let mut output = String::new();
                // The status is reported even if the output is not text.
                let _ = child.stderr.take().map(|stderr| stderr.take(300).read_to_string(&mut output));
                return Err(format!("{status} {}", output.trim()).trim_end().into());
            }
            None => std::thread::sleep(POLL / 10),
        }
    }

    child.kill().and_then(|()| child.wait()).map_err(|e| e.to_string())?;
    Err("`--version` does not end".into())
}
