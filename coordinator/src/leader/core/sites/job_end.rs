//! Ending a job that runs partly at sites: which sites to wait for, and which rows are lost without them.

use super::super::LeaderCore;
use super::super::run::JobEndPhase;
use super::Result;
use crate::meta::{JobRecord, JobState, MetaCommand, StopParameters};
use ef_proto::connector::SourceConnector;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::job_state::has_ended;
use ef_proto::plan::{OperatorKind, PlanOperator};
use ef_proto::wire::generated::control::SiteJob;

/// When a job is stopped, how long the leader waits for a connected edge site to begin stopping its part of the job.
const HEED_MS: u64 = 30_000;

/// Minimum interval between the checkpoints of a stopping job. Its edge sites only finish once a checkpoint here covers
/// their last rows.
const CHECKPOINT_PAUSE_MS: u64 = 200;

impl LeaderCore {
    /// Refuses to stop a job while sites that may hold its rows are offline.
    pub(in super::super) fn check_sites_are_there(&self, job: &JobRecord) -> Result<()> {
        let Some((_, part)) = job.offered().filter(|_| job.above().is_none()) else { return Ok(()) };
        let offline: Vec<&str> =
            self.sites_with(part).map(|(name, _)| name).filter(|name| self.is_offline(name)).collect();
        if offline.is_empty() {
            return Ok(());
        }

        let named = named(&offline);
        let message = format!(
            "job `{}` has parts at sites that are offline: {named}; rows that wait there would be lost. Stop \
             it when they are back, with --savepoint to resume with those rows later, or with --force to \
             drop those rows",
            job.name
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// Describes, for a job event, the unsent rows that are lost if edge sites end their parts of the job now. With
    /// `offline`, counts only offline sites.
    pub(in super::super) fn unsent(&self, job: &JobRecord, offline: bool) -> String {
        let Some((_, part)) = job.offered().filter(|_| job.above().is_none()) else { return String::new() };
        let mut rows = 0;
        let mut with_rows = 0;
        let mut unheard = 0;
        for (name, reported) in self.sites_with(part).filter(|(name, _)| !offline || self.is_offline(name)) {
            let waits = reported.and_then(|reported| reported.backlog).map_or(0, |backlog| backlog.rows);
            rows += waits;
            with_rows += u64::from(waits > 0);
            unheard += u64::from(self.is_offline(name));
        }

        let rows = (rows > 0).then(|| {
            let rows = counted(rows, "row");
            let sites = counted(with_rows, "site");
            format!("{rows} at {sites} had not been sent: deleted with the job")
        });
        let offline =
            (unheard > 0).then(|| format!("{}, now offline, may have more unsent rows", counted(unheard, "site")));
        rows.into_iter().chain(offline).collect::<Vec<_>>().join("; ")
    }

    pub(in super::super) fn note_lost(&mut self, job: &JobId, lost: String, now: u64) {
        if !lost.is_empty() {
            self.propose(MetaCommand::Note { job: job.clone(), at_ms: now, kind: "SITE".into(), message: lost });
        }
    }

    /// The sites that are still sending rows of a stopping job, and whether each is offline. A connected site that
    /// keeps running the job, or does not have it, is only awaited for [`HEED_MS`], because older versions cannot send
    /// their remaining rows and then stop.
    pub(in super::super) fn sending(&self, job: &JobRecord, now: u64) -> Vec<(&str, bool)> {
        let (Some((_, part)), Some(stopping)) = (job.offered(), &job.stopping) else { return Vec::new() };
        if stopping.alone {
            return Vec::new();
        }

        let sends = |(name, reported): &(&str, Option<&SiteJob>)| {
            let known = self.sites.known.get(*name);
            let linked_ms = known.filter(|known| known.link.is_some()).map(|known| known.linked_ms);
            match (reported, linked_ms) {
                (Some(reported), _) if has_ended(&reported.state) => false,
                (_, None) => stopping.waits,
                (Some(reported), Some(_)) if reported.state != "RUNNING" => true,
                (_, Some(linked_ms)) => now < job.since_ms.max(linked_ms) + HEED_MS,
            }
        };
        self.sites_with(part).filter(sends).map(|(name, _)| (name, self.is_offline(name))).collect()
    }

    /// Stops a job's sources once its sites have sent all the rows that they have read.
    pub(in super::super) fn await_sites(&mut self, job: &JobId, now: u64) {
        let Some(meta) = self.meta.jobs.get(job).filter(|meta| meta.awaits_sites()) else { return };
        let requested_ms = match self.runs.get(job).map(|run| run.end) {
            Some(JobEndPhase::None) => 0,
            Some(JobEndPhase::AwaitsSites { requested_ms }) => requested_ms,
            Some(JobEndPhase::SitesAreDone | JobEndPhase::Decided) | None => return,
        };
        let sending = self.sending(meta, now);
        let offline: Vec<&str> = sending.iter().filter(|(_, offline)| *offline).map(|(name, _)| *name).collect();
        let waits = !sending.is_empty();
        let is_sent = offline.len() < sending.len();
        let reason = if offline.is_empty() {
            "the sites are sending the rows that they have read".to_string()
        } else {
            format!("waits for sites that are offline: {}; `efctl stop --force` does not wait", named(&offline))
        };
        let Some(run) = self.runs.get_mut(job) else { return };
        if !waits {
            run.end = JobEndPhase::SitesAreDone;
            return self.stop_sources(job, now);
        }

        // A site only finishes once checkpoints here contain all the rows that it has sent.
        let requests = is_sent && now >= requested_ms + CHECKPOINT_PAUSE_MS && run.machine.in_flight().is_none();
        run.end = JobEndPhase::AwaitsSites { requested_ms: if requests { now } else { requested_ms } };
        if run.reported_reason != reason {
            run.reported_reason.clone_from(&reason);
            self.propose(MetaCommand::State {
                job: job.clone(),
                at_ms: now,
                state: JobState::Stopping,
                reason,
                detail: None,
            });
        }

        if requests {
            self.request_checkpoint(job, now);
        }
    }

    /// Stops a job that reads only from sites once all their inputs have ended. Does not wait for sites that have never
    /// connected.
    pub(in super::super) fn end_with_sites(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get(id), self.meta.jobs.get(id)) else { return };
        // The job must be running and its SQL must be final, because edge sites only get new SQL after its first checkpoint here.
        let runs = job.state == JobState::Running && job.before.is_none() && job.pending.is_none();
        let Some((revision, _)) = job.offered().filter(|_| runs && run.end == JobEndPhase::None) else { return };
        let has_finished = |(_, reported): &(&str, Option<&SiteJob>)| {
            reported.is_some_and(|reported| reported.revision == revision && reported.state == "FINISHED")
        };
        let parts = self.parts_at_sites(job);
        let has_own_input = |op: &PlanOperator| reads_here(op) && !run.plan.feeds_only_broadcasts(op.id);
        if parts.is_empty() || !parts.iter().all(has_finished) || run.plan.operators.iter().any(has_own_input) {
            return;
        }
        if let Some(run) = self.runs.get_mut(id) {
            run.end = JobEndPhase::SitesAreDone;
        }

        let message = "the inputs of all sites have ended".to_string();
        self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: "SITE".into(), message });
        let stopping = StopParameters { drain: true, savepoint: None, waits: true, alone: false };
        self.propose(MetaCommand::Stop { job: id.clone(), at_ms: now, stopping, path: None });
    }
}

/// Whether an operator is a source whose rows do not come from sites.
pub(in super::super) fn reads_here(op: &PlanOperator) -> bool {
    match &op.kind {
        OperatorKind::Source(source) if op.kind.copied_table().is_none() => {
            !matches!(&source.connector, SourceConnector::Bridge(bridge) if bridge.listen.is_empty())
        }
        _ => false,
    }
}

/// Lists the first five names and counts the rest.
fn named(names: &[&str]) -> String {
    let more = if names.len() > 5 { format!(" and {} more", names.len() - 5) } else { String::new() };
    names.iter().take(5).copied().collect::<Vec<_>>().join(", ") + &more
}

fn counted(number: u64, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}
