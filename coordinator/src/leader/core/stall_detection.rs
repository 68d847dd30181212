//! Checks once a second why a running job is stalled: blocked tasks, checkpoints that do not complete, event time, and
//! the reports of sites on their parts. Only the resulting events are written to the decision log; a new leader detects
//! the stalls again.

use super::LeaderCore;
use super::run::{CheckpointPhase, JobEndPhase, JobExecution, PendingCheckpoint};
use super::sites::reads_here;
use crate::meta::{JobRecord, JobState, MetaCommand};
use crate::stall::{JobStallTracker, StallKind, StallReason, at_sites, event_time, failure, obstacle, since};
use ef_proto::compact::CompactCollect;
use ef_proto::error::ErrorKind;
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::rpc::SubtaskLoad;
use ef_proto::wire::generated::control::SiteJob;
use std::collections::{BTreeMap, BTreeSet};

/// The kind of job event that reports a stall.
const WAIT: &str = "WAIT";

/// Failing checkpoints count as a stall after this time, or after three checkpoint intervals if that is longer.
const PATIENCE_MS: u64 = 10_000;

/// A checkpoint counts as slow after this time, or after three times the duration of the slowest recent one if that is longer.
const SLOW_MS: u64 = 8_000;

/// Maximum number of operators named in the message about a slow checkpoint.
const NAMES_MAX: usize = 3;

/// A site whose connection broke is expected to reconnect within this time.
const AGAIN_MS: u64 = 3_000;

/// At most this many characters of a checkpoint's error are shown.
const FAILURE_CHARS_MAX: usize = 300;

impl LeaderCore {
    pub(super) fn note_stall(&mut self, id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(id) else { return };
        let sites = self.reasons_at_sites(job, now);
        let mut holding = self.reasons_without_stream(id, now);
        holding.extend(sites.clone());

        let away = self.all_sites_offline(job, now);
        let unsent = self.sites_hold_rows(job, now);
        let Some(run) = self.runs.get_mut(id) else { return };
        if job.is_held() || job.state.has_ended() {
            return run.watch.forget();
        }
        if !matches!(job.state, JobState::Running | JobState::Stopping) {
            let failure = (!job.cause.is_empty()).then(|| failure(&job.cause, job.failure_kind()));
            return run.watch.away(failure, now);
        }

        let mut clocks = std::mem::take(&mut run.clocks);
        let loads: Vec<&SubtaskLoad> = run.loads.values().filter(|load| run.counts(load)).collect();
        clocks.look(&run.plan, &loads, now);
        let interval_ms = run.config.interval_ms.unwrap_or_default();

        // A job continues without a camera, so that must not hide anything that stalls it.
        let mut met = obstacle(&run.plan, &loads, now);
        let camera = met.take_if(|reason| reason.kind == StallKind::Camera);
        if met.is_some() {
            run.last_blocked_ms = now;
            clocks.rest(now);
        }

        let here = || met.or_else(|| checkpoints(run, job, now));
        let found = match job.state {
            JobState::Running => here()
                .or_else(|| event_time(&run.plan, &loads, &clocks, &holding, interval_ms, now))
                .or_else(|| at_sites(&sites))
                .or(away)
                .or_else(|| run.switch.stall(&job.scoring.current))
                .or(camera),
            // Ignore event time: the sources of a stopping job read no more rows.
            _ => here().or(unsent),
        };

        run.clocks = clocks;
        let Some(message) = run.watch.step(found, now) else { return };
        // An earlier leader may have recorded this event already.
        let last = job.events.iter().rfind(|event| event.kind == WAIT);
        if last.is_none_or(|last| last.message != message) {
            self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: WAIT.into(), message });
        }
    }

    /// Returns a stall reason if the coordinator's disk is full: no job can complete a checkpoint while the replicated
    /// log cannot be written.
    pub(super) fn full_disk(&self, job: &JobRecord) -> Option<StallReason> {
        let since_ms = self.full_ms.filter(|_| !job.is_held() && !job.state.has_ended())?;
        let text = format!("the disk of the data directory is full, since {}", since(since_ms));
        Some(StallReason::new(StallKind::Disk, "log", text))
    }

    /// The reason why the job is stalled at each connected site.
    fn reasons_at_sites(&self, job: &JobRecord, now: u64) -> BTreeMap<String, String> {
        let stranded = |name: &str| job.part.as_ref()?.stranded(name, self.meta.sites.get(name)?, self.config.tier);
        let reason = |(name, site_report): (&str, Option<&SiteJob>)| {
            let reason = self.silence(name, now).or_else(|| stranded(name)).or_else(|| why(site_report?))?;
            Some((name.to_string(), reason))
        };
        self.parts_at_sites(job).into_iter().filter(|(name, _)| !self.is_offline(name)).filter_map(reason).collect()
    }

    /// The sites that hold back event time without a row stream, but are not offline themselves, each with the reason.
    fn reasons_without_stream(&self, job: &JobId, now: u64) -> BTreeMap<String, String> {
        let loads = self.runs.get(job).into_iter().flat_map(|run| run.loads.values());
        let awaited = loads.filter_map(|load| load.waits_for.as_ref()).filter(|site| site.away_since_ms.is_some());
        awaited.filter_map(|awaited| Some((awaited.site.clone(), self.without_stream(&awaited.site, now)?))).collect()
    }

    /// Returns a stall reason if the job is stopping but waits for offline edge sites that still hold its rows.
    fn sites_hold_rows(&self, job: &JobRecord, now: u64) -> Option<StallReason> {
        let waits = self.runs.get(&job.id).is_some_and(|run| matches!(run.end, JobEndPhase::AwaitsSites { .. }));
        let is_offline = waits && self.sending(job, now).iter().any(|(_, is_offline)| *is_offline);
        is_offline.then(|| StallReason::new(StallKind::Site, "unsent", job.reason.clone()))
    }

    /// Returns a stall reason if the job reads only from edge sites and all of them are offline.
    fn all_sites_offline(&self, job: &JobRecord, now: u64) -> Option<StallReason> {
        let run = self.runs.get(&job.id).filter(|run| !run.plan.operators.is_empty())?;
        if self.sites_may_dial() || run.plan.operators.iter().any(reads_here) {
            return None;
        }

        let sites = self.parts_at_sites(job);
        let (first, _) = sites.first()?;
        if !sites.iter().all(|(name, _)| self.is_offline(name)) {
            return None;
        }

        let seen_ms = sites.iter().map(|(name, _)| self.seen_ms(name)).max()?;
        let since = (now.abs_diff(seen_ms) >= AGAIN_MS).then(|| since(seen_ms))?;
        let text = match sites.len() {
            1 => format!("waits for site `{first}`, which is offline since {since}"),
            all => format!("waits for its {all} sites, which are all offline since {since}"),
        };
        Some(StallReason::new(StallKind::Site, "all", text))
    }
}

/// Restores a job's stall state under a new leader: an earlier leader may have recorded the start of a stall but not its end.
pub(super) fn resumed(job: &JobRecord, now: u64) -> JobStallTracker {
    // Ignore stalls from before the job entered its current state: they may have ended with the previous state.
    let last = job.events.iter().rfind(|event| event.kind == WAIT && event.at_ms >= job.since_ms);
    JobStallTracker::resumed(last.map(|event| (event.message.as_str(), event.at_ms)), now)
}

/// The reason why a job is stalled at a site, according to the site's report.
fn why(site_report: &SiteJob) -> Option<String> {
    match site_report.state.as_str() {
        "FAILED" => Some(format!("its part of the job has failed: {}", site_report.reason)),
        "STOPPING" | "CANCELLING" | "STOPPED" | "FINISHED" | "CANCELLED" => None,
        _ => Some(site_report.reason.clone()).filter(|reason| !reason.is_empty()),
    }
}

/// Returns a stall reason if the job's checkpoints fail or take too long.
fn checkpoints(run: &JobExecution, job: &JobRecord, now: u64) -> Option<StallReason> {
    fail(run, job, now).or_else(|| takes_long(run, job, now))
}

fn fail(run: &JobExecution, job: &JobRecord, now: u64) -> Option<StallReason> {
    let interval_ms = run.config.interval_ms.filter(|ms| *ms > 0)?.max(run.config.min_pause_ms);
    let last_ms = job.newest().map_or(0, |record| record.completed_at_ms).max(job.since_ms);
    if now.saturating_sub(last_ms.max(run.last_blocked_ms)) < PATIENCE_MS.max(3 * interval_ms) {
        return None;
    }
    let mut tried = run.history.iter().rev().take_while(|view| view.triggered_at_ms >= last_ms);
    let failure = tried.find_map(|view| view.result.as_ref()?.as_ref().err())?;
    let shown: String = failure.chars().take(FAILURE_CHARS_MAX).collect();
    let text = format!("no checkpoint has completed since {}: {shown}", since(last_ms));
    Some(StallReason::new(StallKind::Checkpoint, "", text).caused_by(run.checkpoint_error))
}

fn takes_long(run: &JobExecution, job: &JobRecord, now: u64) -> Option<StallReason> {
    let PendingCheckpoint { epoch, triggered_at_ms, phase, .. } = run.in_flight.as_ref()?;
    let completed = run.history.iter().filter(|view| view.result == Some(Ok(()))).map(|view| view.duration_ms);
    // A new leader has no history of checkpoint durations, so also use the duration stored with the latest checkpoint.
    let newest = job.newest().map(|record| record.completed_at_ms.saturating_sub(record.triggered_at_ms));
    let usual_ms = completed.chain(newest).max().unwrap_or(0);
    if now.saturating_sub(run.last_blocked_ms.max(*triggered_at_ms)) < SLOW_MS.max(3 * usual_ms) {
        return None;
    }

    let missing: BTreeSet<OperatorId> = run.machine.missing().iter().map(|subtask| subtask.operator).compact_collect();
    let names = missing.iter().filter_map(|id| run.plan.operator(*id)).map(|op| format!("`{}`", op.name));
    let shown: Vec<String> = names.take(NAMES_MAX).collect();
    let waits_for = match phase {
        CheckpointPhase::AwaitsEpoch | CheckpointPhase::Records(_) => "the coordinator's log".into(),
        CheckpointPhase::Stores(_) => "the state store".into(),
        CheckpointPhase::Collects if missing.len() > NAMES_MAX => {
            format!("{} and {} more", shown.join(", "), missing.len() - NAMES_MAX)
        }
        CheckpointPhase::Collects => shown.join(", "),
    };

    let text = format!("checkpoint {epoch} waits for {waits_for} since {}", since(*triggered_at_ms));
    let cause =
        if matches!(phase, CheckpointPhase::Collects) { ErrorKind::Backpressure } else { ErrorKind::StateStore };
    Some(StallReason::new(StallKind::Checkpoint, "", text).caused_by(cause))
}
