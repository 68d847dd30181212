//! Replaces a job's SQL: the job keeps its id and its state, and gets the next revision. The new SQL is planned and
//! compared with the latest checkpoint while the job keeps running. It then waits for a checkpoint, like a rescale, and
//! all regions are redeployed from that. The new revision is on trial until it completes a checkpoint: if its tasks
//! report a failure, the job rolls back to the previous revision (`regions_failed`), from the checkpoint at which it
//! was replaced, which is still the latest.

use super::run::{ChangePhase, SuspendPhase};
use super::sites::show_part;
use super::{LeaderCore, LeaderEffect, RequestId};
use crate::checkpoint_machine::Event as Step;
use crate::insight::traces::TraceStep as Traced;
use crate::leader::mailbox::LeaderResponse;
use crate::manifests::{replacement, savepoint};
use crate::meta::{
    ClusterMetadata, JobRecord, JobState, MetaCommand, PendingJobChange, PlanChange, SitePartsMode, hex,
};
use crate::planner::VERSION;
use ef_proto::connector::SourceConnector;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::{self, OperatorKind, Plan};
use ef_proto::rpc;
use ef_proto::wire::generated::control::{SubmitRequest, SubmitResponse};

type Result<T> = std::result::Result<T, Error>;

/// When a job's new SQL removes sinks, how long they get to commit their last rows.
const PUBLISH_MS: u64 = 30_000;

/// How long a job runs new SQL before the first checkpoint, after which it cannot be rolled back. By then its sinks have
/// connected to their servers ([`plan::ON_TRIAL`]), which have accepted or rejected the first rows.
const TRIAL_MS: u64 = 1_000;

/// The states in which a job's SQL can be replaced.
const REPLACEABLE: [JobState; 4] = [JobState::Running, JobState::Deploying, JobState::Restarting, JobState::Pending];

impl LeaderCore {
    fn replaceable(&self, named: &str) -> Result<&JobRecord> {
        let job = self.in_state(named, &REPLACEABLE, "replace the SQL of")?;
        if self.runs.get(&job.id).is_some_and(|run| run.machine.is_ending()) {
            let message = format!("job `{}` is about to finish: it has read all its inputs", job.name);
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(job)
    }

    pub(super) fn replace_job(&mut self, id: RequestId, request: SubmitRequest) -> Result<()> {
        let job = self.replaceable(&request.replace)?;
        if request.part.is_none() {
            self.check_own(job, "replace the SQL of")?;
        }

        let newest = job.newest().map(|record| record.epoch);
        if let Some(revision) = already(job, &request) {
            let response = SubmitResponse {
                job: job.id.0.clone(),
                name: job.name.clone(),
                plan: plan::text(&Plan::decode(&job.plan)?),
                revision,
                unchanged: true,
                ..SubmitResponse::default()
            };
            self.reply(id, Ok(LeaderResponse::Submit(response)));
            return Ok(());
        }

        self.check_not_changing(job)?;
        let job = job.id.clone();
        let known = self.runs.get(&job).and_then(|run| run.manifest.clone());
        let manifest = known.filter(|manifest| Some(manifest.epoch) == newest);
        let cut = self.cut(&job, self.meta.jobs.get(&job), request.part.as_ref())?;
        self.out.push(LeaderEffect::Replace { id, job, request, manifest, cut });
        Ok(())
    }

    /// Proposes to replace a job's SQL, after the new SQL was planned and found compatible with the job's state.
    pub(super) fn replace(
        &mut self,
        id: RequestId,
        job: &JobId,
        dry_run: bool,
        mut change: PlanChange,
        mut response: SubmitResponse,
        now: u64,
    ) -> Result<()> {
        let meta = self.replaceable(&job.0)?;
        let old = meta.revision;
        let revision = meta.next_revision().max(self.revision_at_sites(meta) + 1);
        let before = Plan::decode(&meta.plan)?.tasks();
        let tasks = Plan::decode(&change.plan)?.tasks();
        let regions: Vec<u32> = (0..before.regions.max(tasks.regions)).collect();
        if !(CLUSTER && super::autoscaling::will_shrink(meta, &change.plan)) {
            self.check_fits(job, &tasks, &regions).map_err(|reason| {
                Error::new(ErrorCode::Conflict, format!("the new revision would not fit on the workers: {reason}"))
            })?;
        }

        response.revision = revision;
        response.at_sites.iter_mut().for_each(|lost| lost.away = self.is_offline(&lost.site));
        response.notices.extend(self.idle_workers(change.text.as_ref().and_then(|text| text.part.as_ref())));
        if dry_run {
            self.reply(id, Ok(LeaderResponse::Submit(response)));
            return Ok(());
        }

        change.text.get_or_insert_default().revision = revision;
        let message = format!("revision {revision} takes the place of revision {old}");
        let pending = PendingJobChange { regions, rescale: Some(change), message };
        self.decide(id, job, pending, LeaderResponse::Submit(response), now);
        Ok(())
    }

    /// Cancels all tasks and restarts the job from the latest checkpoint, after its SQL was replaced or rolled back.
    pub(super) fn start_new_revision(&mut self, job: &JobId, now: u64) {
        self.broadcast(job, &rpc::AgentCommand::Cancel);
        self.adopt(job, now);
        if self.runs.get(job).is_some_and(|run| !run.savepoints.is_empty()) {
            self.request_checkpoint(job, now);
        }
        self.schedule(now);
    }

    /// Called when a failover region is about to restart. If new SQL is waiting for a checkpoint, applies it
    /// immediately instead, since it may fix the failure.
    pub(super) fn replace_broken(&mut self, job: &JobId, now: u64) {
        let publishes = self.runs.get(job).is_some_and(|run| run.change == ChangePhase::PublishesAfterRestart);
        let pending = self.meta.jobs.get(job).and_then(|job| job.pending.as_ref());
        if publishes || pending.is_some_and(|pending| pending.text().is_some()) {
            self.begin_pending(job, now);
        }
    }

    /// Returns whether the job's pending rescale or SQL change starts from the checkpoint that just completed. New SQL
    /// is checked again, because the job may meanwhile have gained state that the new SQL cannot restore.
    pub(super) fn starts_change(&mut self, job: &JobId, epoch: Epoch, now: u64) -> bool {
        let awaited = ChangePhase::AwaitsCheckpoint(epoch);
        if CLUSTER && self.runs.get(job).is_some_and(|run| run.change == awaited) && self.postpones_change(job, now) {
            return false;
        }

        let will_wait = CLUSTER && self.will_wait_for_slots(job);
        let Some(run) = self.runs.get_mut(job).filter(|run| run.change == awaited) else { return false };
        let Some(meta) = self.meta.jobs.get(job) else { return false };
        let phase = |publishes: bool| {
            if publishes { ChangePhase::Publishes { epoch, until_ms: now + PUBLISH_MS } } else { ChangePhase::Proceeds }
        };
        let pending = meta.pending.as_ref();
        let Some((change, text)) = pending.and_then(|pending| Some((pending.rescale.as_ref()?, pending.text()?)))
        else {
            // If the job is being paused or has nowhere to move, let its sinks commit first, because it may never resume.
            run.change = phase(meta.parts == SitePartsMode::Held || will_wait);
            return true;
        };

        let plan = Plan::decode(&change.plan).and_then(|plan| match &run.manifest {
            Some(manifest) => replacement::check_state(manifest, &plan, text.lets_state_go).map(|()| plan),
            None => Ok(plan),
        });
        let manifest = run.manifest.clone();

        match plan {
            Ok(plan) => {
                // Sinks that the job's new SQL removes must commit the rows of this checkpoint before their tasks end.
                let goes = |op: &plan::PlanOperator| {
                    matches!(op.kind, OperatorKind::Sink(_)) && plan.operator(op.id).is_none()
                };
                run.change = phase(run.plan.operators.iter().any(goes));
                if let Some(manifest) = manifest.filter(|_| plan.operators.is_empty()) {
                    // If the new SQL runs entirely at edge sites, no checkpoint here will ever confirm it, so it is
                    // final at once and cannot be rolled back.
                    self.note_new_revision(job, epoch, &savepoint::mapping(&manifest, &plan), now);
                }
                true
            }
            Err(error) => {
                run.change = ChangePhase::None;
                self.propose(MetaCommand::GiveUp { job: job.clone(), at_ms: now, reason: error.message });
                false
            }
        }
    }

    /// Requests the first checkpoint after a job's SQL was replaced. Once it completes, the new SQL can no longer be rolled back.
    pub(super) fn end_trial(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get_mut(id), self.meta.jobs.get(id)) else { return };
        let is_due = now >= job.since_ms.max(run.trial_requested_ms) + TRIAL_MS;
        let runs = matches!(job.state, JobState::Running | JobState::Stopping);

        // A job needs its first checkpoint both to confirm new SQL and to become the owner of an earlier job's
        // operators at edge sites.
        let waits = job.before.is_some() || job.parts == SitePartsMode::Claimed;
        if waits && runs && is_due && run.machine.in_flight().is_none() {
            run.trial_requested_ms = now;
            if job.before.is_some() && run.all_running() {
                self.step_machine(id, Step::Running, now);
            }
            self.request_checkpoint(id, now);
        }
    }

    /// Called when all sinks have committed the rows of all checkpoints up to `upto`.
    pub(super) fn published(&mut self, job: &JobId, upto: Epoch, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        run.trace(|traces| traces.checkpoint_passed(upto, Traced::Commit, now));
        run.suspension = match run.suspension {
            SuspendPhase::None => SuspendPhase::None,
            _ if run.machine.in_flight().is_some() => SuspendPhase::AwaitsCheckpoint,
            _ => SuspendPhase::Published,
        };

        if let ChangePhase::Publishes { epoch, .. } = run.change
            && epoch <= upto
        {
            run.change = ChangePhase::Proceeds;
            self.propose(MetaCommand::Proceed { job: job.clone(), at_ms: now, epoch });
        }
    }

    /// Stops waiting for sinks that have not committed in time because their server is unreachable.
    pub(super) fn end_publishing(&mut self, job: &JobId, now: u64) {
        let is_move =
            self.meta.jobs.get(job).and_then(|job| job.pending.as_ref()).is_some_and(|it| it.text().is_none());
        let is_hurried = CLUSTER && is_move && self.move_by_ms(job).is_some_and(|by_ms| by_ms <= now);
        let Some(run) = self.runs.get_mut(job) else { return };
        let ChangePhase::Publishes { epoch, until_ms } = run.change else { return };
        if now < until_ms && !is_hurried {
            return;
        }

        run.change = ChangePhase::Proceeds;
        let is_held = self.meta.jobs.get(job).is_some_and(|job| job.parts == SitePartsMode::Held);
        let (which, then) = if is_held || is_move {
            ("sinks", "they publish the rest when the job resumes")
        } else {
            ("sinks that the new revision does not have", "the unpublished rows are lost")
        };
        let within =
            if is_hurried { "before their worker's shutdown".into() } else { format!("within {PUBLISH_MS} ms") };
        let message = format!("{which} have not published all rows of checkpoint {epoch} {within}; {then}");
        self.propose(MetaCommand::Note { job: job.clone(), at_ms: now, kind: "REPLACE".into(), message });
        self.propose(MetaCommand::Proceed { job: job.clone(), at_ms: now, epoch });
    }
}

/// Builds the plan to send to workers. Adds whether the job's SQL is new and can still be rolled back, and which edge
/// sites its windows must wait for.
pub(super) fn plan_to_send(job: &JobRecord, meta: &ClusterMetadata) -> Vec<u8> {
    let on_trial = job.before.is_some();
    let Some(mut plan) = (on_trial || job.part.is_some()).then(|| Plan::decode(&job.plan).ok()).flatten() else {
        return job.plan.clone();
    };

    if on_trial {
        plan.config.insert(plan::ON_TRIAL.into(), "true".into());
    }

    for op in &mut plan.operators {
        if let OperatorKind::Source(source) = &mut op.kind
            && let SourceConnector::Bridge(bridge) = &mut source.connector
            && bridge.listen.is_empty()
        {
            (bridge.sites, bridge.excluded) = (meta.awaited(job, op.id), meta.excluded(job, op.id));
        }
    }
    plan.encode()
}

/// Returns the revision number if the job already has this SQL, or is about to get it.
fn already(job: &JobRecord, request: &SubmitRequest) -> Option<u32> {
    let pending = job.pending.as_ref();
    let text = pending.and_then(PendingJobChange::text).cloned().unwrap_or_else(|| job.text());
    let (parallelism, overrides) = match pending.and_then(|pending| pending.rescale.as_ref()) {
        Some(change) => (change.parallelism, &change.overrides),
        None => (job.parallelism, &job.overrides),
    };
    let as_wide = request.parallelism.is_none_or(|wanted| parallelism == Some(wanted) && overrides.is_empty());
    let models = request.models.iter().map(|(path, model)| (path.clone(), hex::encode(model)));

    // Another version of EdgeFlow may split the same SQL across tiers differently.
    let part = match &request.part {
        None => text.part.as_ref().is_none_or(|part| part.version == VERSION),
        given => *given == text.part.as_ref().map(show_part),
    };
    let same = part && text.sql == request.sql && text.vars == request.vars && text.models == models.collect();
    (same && as_wide).then_some(text.revision)
}
