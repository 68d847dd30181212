//! Switches a job's model versions at a checkpoint barrier.
//!
//! The model service reports the desired versions. The decision log gives this set of versions a generation number; all
//! workers load the new set alongside the current one; the next barrier carries it; and that barrier's checkpoint
//! makes it current. If the checkpoint fails, some subtasks have switched without a checkpoint, so the regions that use
//! models restart from the last one.

use super::run::{CheckpointPhase, JobExecution};
use super::{LeaderCore, RequestId};
use crate::checkpoint_machine::CheckpointCause;
use crate::failure::JobFailure;
use crate::leader::mailbox::{DesiredModelVersions, LeaderResponse, ModelJob, RejectedModelVersions};
use crate::meta::{JobRecord, MetaCommand, ModelAssignmentChange};
use crate::stall::{StallKind, StallReason};
use ef_proto::compact::CompactCollect;
use ef_proto::error::ErrorSubject;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::Feature;
use ef_proto::ids::{DeploymentId, JobId, WorkerId};
use ef_proto::model::{ModelAssignment, ModelReference, PARENT_MIRROR, REGISTRY, ServedModel, TALLIES};
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::{self, CoordinatorMessageBody};
use ef_proto::wire::generated::control::{Tallies, Tally};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// Delay before retrying model versions that a worker could not fetch.
const AGAIN_MS: u64 = 10_000;

/// Delay before regions restart after a failed switch to new model versions.
const TORN_MS: u64 = 200;

/// The progress of one job's switch to new ML model versions.
#[derive(Default)]
pub struct ModelSwitch {
    pub references: Vec<ModelReference>,
    desired: DesiredModelVersions,
    /// Whether new ML model versions for the job have been proposed to the replicated log (as an `Assign` command).
    is_proposed: bool,
    /// For each group of tasks on a worker that was asked to load the next model versions: whether it has loaded them.
    asked: BTreeMap<(DeploymentId, WorkerId), bool>,
    /// A checkpoint has been requested for the switch to the next model versions.
    is_requested: bool,
    /// Model versions that workers have rejected, each with the time until which it is not retried.
    refusals: Vec<(RejectedModelVersions, u64)>,
    /// Set if a barrier may have switched subtasks to the next model versions, but its checkpoint will not complete.
    pub is_torn: bool,
}

/// A pending long-poll request that is answered when a job that uses ML models changes.
#[derive(Default)]
pub struct ModelJobsWatcher {
    waiting: Option<RequestId>,
    /// A change has occurred that the model service has not been notified of.
    has_changes: bool,
}

impl ModelSwitch {
    pub fn new(references: Vec<ModelReference>) -> ModelSwitch {
        ModelSwitch { references, ..ModelSwitch::default() }
    }

    /// Returns the versions that a job should use for an ML model named in its SQL. None if they are not known yet or a
    /// worker has rejected them.
    fn available(&self, reference: &str, now: u64) -> Option<&ServedModel> {
        let served = self.desired.get(reference)?.as_ref().ok()?;
        let is_refused = self.refusals.iter().any(|(refusal, until_ms)| refusal.served == *served && now < *until_ms);
        (!is_refused).then_some(served)
    }

    /// Reports a champion that a worker has rejected, so that the job stays with the versions in `current`. A rejected
    /// candidate is not reported here: its rollout ends.
    pub fn stall(&self, current: &ModelAssignment) -> Option<StallReason> {
        self.refusals.iter().filter(|_| Feature::Learning.is_built()).find_map(|(refusal, _)| {
            let RejectedModelVersions { served: ServedModel { reference, champion, .. }, reason, .. } = refusal;
            let kept = current.models.iter().find(|kept| kept.reference == *reference && kept.champion != *champion)?;
            let kept = kept.champion.as_ref().map_or("none".into(), |kept| format!("version {}", kept.number));
            let text = format!("waits for a version of `{reference}` that it can load, and uses {kept}: {reason}");
            Some(StallReason::new(StallKind::Model, reference, text))
        })
    }
}

impl JobExecution {
    /// Lists the job's deployed failover regions on each worker, with whether their tasks are running there.
    fn deployments(&self) -> impl Iterator<Item = ((DeploymentId, WorkerId), bool)> {
        self.regions.iter().flat_map(|region| {
            let workers = region.workers.iter();
            workers.filter_map(|(worker, known)| Some(((region.deployment.clone()?, worker.clone()), known.running)))
        })
    }

    fn regions_with_models(&self) -> Vec<u32> {
        let operators = self.plan.operators.iter().filter(|op| op.kind.about().reference().is_some());
        let regions: BTreeSet<u32> = operators.filter_map(|op| Some(self.tasks.of(op.id)?.region)).compact_collect();
        regions.into_iter().collect()
    }

    fn is_prepared(&self) -> bool {
        self.all_running() && self.deployments().all(|(id, _)| self.switch.asked.get(&id) == Some(&true))
    }

    /// Whether the barrier of the in-flight checkpoint switches the job to its next model versions.
    pub fn switches(&self, job: &JobRecord) -> bool {
        let sent = self.in_flight.iter().filter(|in_flight| !matches!(in_flight.phase, CheckpointPhase::AwaitsEpoch));
        sent.into_iter().any(|in_flight| in_flight.models.generation != job.scoring.current.generation)
    }
}

impl LeaderCore {
    /// The directory or URL of the job's model registry. Empty if the job uses none.
    pub(super) fn registry(&self, job: &JobRecord, run: &JobExecution) -> String {
        match run.plan.config.get(REGISTRY).filter(|_| self.config.alone) {
            _ if !run.plan.uses_registry() => String::new(),
            Some(given) => given.clone(),
            None if job.above().is_some() => format!("{}/{PARENT_MIRROR}", self.config.state.trim_end_matches('/')),
            None => self.config.state.clone(),
        }
    }

    /// Returns whether the replicated log already holds the ML model versions that the job's tasks will start with, and
    /// proposes them if not. The restored checkpoint's versions take priority, so that replayed rows get the same
    /// predictions. Without a checkpoint, the current production version (champion) is used, so a job whose first
    /// version cannot be loaded recovers with the next. A trial version (candidate) is only added later, at a
    /// checkpoint barrier, where it can be rejected.
    pub(super) fn has_models(&mut self, id: &JobId, now: u64) -> bool {
        let (Some(job), Some(run)) = (self.meta.jobs.get(id), self.runs.get(id)) else { return false };
        let switch = &run.switch;
        let current = &job.scoring.current;
        if !Feature::Learning.is_built() || current.is_empty() && switch.references.is_empty() && !switch.is_proposed {
            return true;
        }

        let restored = run.manifest.as_ref().map(|manifest| manifest.models.clone()).unwrap_or_default();
        let is_used = run.regions_with_models().iter().any(|region| job.regions.contains_key(region));
        let start = |reference: &ModelReference| {
            let is_whole = |served: &&ServedModel| served.champion.is_some() || reference.optional;
            let desired = switch.desired.get(&reference.to_string()).cloned();
            let had = current.of(reference).filter(is_whole).filter(|had| match &desired {
                Some(Ok(desired)) => is_used || desired.champion == had.champion,
                _ => true,
            });
            let champion = desired.map(|found| found.map(|served| ServedModel { candidate: None, share: 0, ..served }));
            restored.of(reference).filter(is_whole).or(had).cloned().map(Ok).or(champion)
        };

        let models: Option<Result<Vec<ServedModel>, String>> = switch.references.iter().map(start).collect();
        match models.filter(|_| !switch.is_proposed) {
            None => {}
            Some(Ok(models)) if models == current.models => return true,
            Some(Err(reason)) if self.config.alone => {
                self.fail(
                    id,
                    JobFailure::new(ErrorKind::Other, format!("{reason}; --registry DIR names the registry")),
                    now,
                );
            }
            Some(Err(reason)) => self.pend(id, reason, now),
            Some(Ok(models)) => {
                let generation = match job.scoring.generation {
                    _ if models.is_empty() => 0,
                    0 if models == restored.models => restored.generation,
                    last => last.max(restored.generation) + 1,
                };
                self.assign(id, ModelAssignmentChange::Start(ModelAssignment { generation, models }), now);
            }
        }
        false
    }

    fn assign(&mut self, job: &JobId, assigned: ModelAssignmentChange, now: u64) {
        self.runs.entry(job.clone()).and_modify(|run| run.switch.is_proposed = true);
        self.propose(MetaCommand::Assign { job: job.clone(), at_ms: now, assigned });
    }

    /// Handles a change of the job's ML model versions once the replicated log has committed it.
    pub(super) fn assigned(&mut self, id: &JobId, assigned: &ModelAssignmentChange, now: u64) {
        let (Some(job), Some(run)) = (self.meta.jobs.get(id), self.runs.get_mut(id)) else { return };
        (run.switch.is_proposed, run.switch.is_requested) = (false, false);
        run.switch.asked.clear();
        if matches!(assigned, ModelAssignmentChange::Drop(_)) {
            // The switch to new ML model versions was abandoned. Send workers the current versions, so that they free
            // the new ones.
            self.broadcast(id, &rpc::AgentCommand::Prepare(job.scoring.current.clone()));
        }
        self.schedule(now);
        self.steer(id, now);
        self.publish_model_uses();
    }

    pub(super) fn desire(&mut self, job: &JobId, desired: DesiredModelVersions, now: u64) {
        let Some(switch) = self.runs.get_mut(job).map(|run| &mut run.switch) else { return };
        switch
            .refusals
            .retain(|(refusal, _)| desired.get(&refusal.served.reference) == Some(&Ok(refusal.served.clone())));
        switch.desired = desired;
        self.schedule(now);
        self.steer(job, now);
        self.publish_model_uses();
    }

    /// Advances a job's switch to its desired ML model versions by one step.
    pub(super) fn steer(&mut self, id: &JobId, now: u64) {
        let (Some(job), Some(run)) = (self.meta.jobs.get(id), self.runs.get_mut(id)) else { return };
        let scoring = &job.scoring;
        let switch = &run.switch;
        if !Feature::Learning.is_built() || scoring.current.is_empty() || switch.desired.is_empty() {
            return;
        }

        let is_ending = run.is_over() || run.machine.is_ending() || job.stopping.is_some();
        if is_ending
            || switch.is_proposed
            || switch.is_torn
            || run.switches(job)
            || !scoring.current.fits(&switch.references)
        {
            return;
        }

        let wanted = |current: &ServedModel| switch.available(&current.reference, now).unwrap_or(current).clone();
        let models: Vec<ServedModel> = scoring.current.models.iter().map(wanted).collect();
        let next = match &scoring.next {
            None if models == scoring.current.models => return,
            Some(_) if models == scoring.current.models => {
                let reason = switch
                    .refusals
                    .last()
                    .map_or("the job's desired model versions have changed again", |(last, _)| &last.reason);
                let dropped = ModelAssignmentChange::Drop(reason.into());
                return self.assign(id, dropped, now);
            }
            Some(next) if next.models == models => next.clone(),
            _ => {
                return self.assign(
                    id,
                    ModelAssignmentChange::Next(ModelAssignment { generation: scoring.generation + 1, models }),
                    now,
                );
            }
        };

        let new: Vec<_> = run.deployments().filter(|(id, runs)| *runs && !switch.asked.contains_key(id)).collect();
        run.switch.asked.extend(new.iter().map(|(id, _)| (id.clone(), false)));
        let requests = run.is_prepared() && !std::mem::replace(&mut run.switch.is_requested, true);
        for ((deployment, worker), _) in new {
            self.send(
                &worker,
                CoordinatorMessageBody::Command { deployment, command: rpc::AgentCommand::Prepare(next.clone()) },
            );
        }

        if requests {
            self.request_checkpoint(id, now);
        }
    }

    /// Makes the leader ask a reconnected worker again to load the job's next ML model versions, because the earlier
    /// request or its reply may have been lost.
    pub(super) fn prepare_again(&mut self, job: &JobId, worker: &WorkerId) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let deployed: Vec<_> = run.deployments().map(|(id, _)| id).collect();
        run.switch.asked.retain(|id, is_ready| deployed.contains(id) && (*is_ready || id.1 != *worker));
    }

    pub(super) fn prepared(&mut self, by: (DeploymentId, WorkerId), generation: u32, refusal: Option<Error>, now: u64) {
        let id = by.0.job.clone();
        let (Some(job), Some(run)) = (self.meta.jobs.get(&id), self.runs.get_mut(&id)) else { return };
        let Some(next) = job.scoring.next.as_ref().filter(|next| next.generation == generation) else { return };
        let Some(error) = refusal else {
            run.switch.asked.entry(by).and_modify(|is_ready| *is_ready = true);
            return self.steer(&id, now);
        };

        let is_final = matches!(error.code, ErrorCode::Invalid | ErrorCode::Corrupt);
        let (model, version) = match error.subject.as_deref() {
            Some(ErrorSubject::Model { name, version }) => (Some(name.as_str()), *version),
            _ => (None, 0),
        };
        let reason = if self.config.alone {
            error.message.clone()
        } else {
            format!("worker `{}`: {}", by.1, super::workers::cut(&error.message))
        };

        // Reject only the models that the error names, so that the job's other models still switch.
        let new = || next.models.iter().filter(|served| !job.scoring.current.models.contains(served));
        let is_named = |served: &&ServedModel| {
            ModelReference::parse(&served.reference).is_some_and(|it| match model {
                Some(model) => it.model == model,
                // Workers of release 0.1.0 do not report which ML model failed to load, so look for its name in the
                // error message.
                None => reason.contains(&format!("of `{}`", it.model)),
            })
        };

        for served in new().filter(|served| is_named(served) || !new().any(|other| is_named(&other))) {
            let refusal = RejectedModelVersions { served: served.clone(), version, reason: reason.clone(), is_final };
            run.switch.refusals.retain(|(known, _)| known.served.reference != served.reference);
            run.switch.refusals.push((refusal, if is_final { u64::MAX } else { now + AGAIN_MS }));
        }

        // Forget that this worker was asked to load the new ML model versions, so that it is asked again unless the
        // switch is abandoned.
        run.switch.asked.remove(&by);
        self.steer(&id, now);
        self.publish_model_uses();
    }

    /// Returns the ML model versions that the job's next checkpoint barrier carries. They apply to the rows after that barrier.
    pub(super) fn models_of_barrier(&mut self, id: &JobId) -> ModelAssignment {
        let (Some(job), Some(run)) = (self.meta.jobs.get(id), self.runs.get_mut(id)) else {
            return ModelAssignment::default();
        };
        run.switch.is_requested = false;
        let is_last = run.in_flight.as_ref().is_none_or(|in_flight| in_flight.cause == CheckpointCause::Terminal);
        let is_ready = !is_last && job.stopping.is_none() && !run.switch.is_proposed && run.is_prepared();
        job.scoring.next.as_ref().filter(|_| is_ready).unwrap_or(&job.scoring.current).clone()
    }

    /// Restarts the regions whose operators may have switched models at a barrier whose checkpoint did not complete.
    pub(super) fn repair_switch(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get_mut(job).filter(|run| Feature::Learning.is_built() && run.switch.is_torn) else {
            return;
        };

        run.switch.is_torn = false;
        let regions = run.regions_with_models();
        let cause = "the checkpoint at which the job's models were to switch has not completed".to_string();
        self.restart(
            job,
            &regions,
            JobFailure::new(ErrorKind::Other, cause),
            super::regions::RestartReason::After(TORN_MS),
            now,
        );
    }

    /// Replies with the jobs that use the model registry: immediately if they have changed or `at_once` is set, otherwise on
    /// the next change.
    pub(super) fn watch_models(&mut self, id: RequestId, at_once: bool) {
        if let Some(earlier) = self.watcher.waiting.replace(id) {
            self.reply(
                earlier,
                Err(Error::new(ErrorCode::Conflict, "another call is already watching the jobs that use models")),
            );
        }
        if at_once || self.watcher.has_changes {
            self.publish_model_uses();
        }
    }

    /// Notifies the model service of a change to this job, if the job uses or has used the model registry.
    pub(super) fn publish_model_uses_of(&mut self, job: &JobId) {
        let has_used = self.meta.jobs.get(job).is_some_and(|job| !job.scoring.is_unused());
        if has_used || self.runs.get(job).is_some_and(|run| !run.switch.references.is_empty()) {
            self.publish_model_uses();
        }
    }

    fn publish_model_uses(&mut self) {
        self.watcher.has_changes = self.watcher.waiting.is_none();
        let Some(id) = self.watcher.waiting.take().filter(|_| Feature::Learning.is_built()) else { return };
        let runs = self.runs.iter().filter(|(_, run)| !run.is_over() && !run.switch.references.is_empty());
        let jobs = runs.filter_map(|(id, run)| Some(model_job(self.meta.jobs.get(id)?, run))).collect();
        self.reply(id, Ok(LeaderResponse::ModelJobs(jobs)));
    }
}

fn model_job(job: &JobRecord, run: &JobExecution) -> ModelJob {
    let kinds = || run.plan.operators.iter().map(|op| &op.kind);
    let scores = |reference: &ModelReference| {
        kinds().any(
            |kind| matches!(kind, OperatorKind::Score(score) if score.reference.to_string() == reference.to_string()),
        )
    };
    let states = run.manifest.iter().flat_map(|manifest| &manifest.operators).flat_map(|operator| &operator.subtasks);
    let counted = states.filter_map(|state| Tallies::decode(state.blob.strip_prefix(TALLIES)?).ok());
    let mut tallies: Vec<Tally> =
        counted.flat_map(|counted| counted.tallies.into_iter().chain(counted.shadow_tallies)).collect();

    // List every quality check (guard) on an ML model, even one that has not seen a row yet, so that the model's
    // rollout waits for it.
    for guard in kinds().filter_map(|kind| if let OperatorKind::Guard(guard) = kind { Some(guard) } else { None }) {
        let empty =
            |name: &String| Tally { model: guard.reference.model.clone(), guard: name.clone(), ..Tally::default() };
        tallies.extend(guard.guards.iter().map(empty));
    }

    // Rows of preview jobs (trial runs) are not counted when deciding whether to roll out a model version.
    let counts = !job.id.is_preview();
    tallies.retain(|_| counts);
    ModelJob {
        id: job.id.clone(),
        name: job.name.clone(),
        is_from_above: job.above().is_some(),
        references: run
            .switch
            .references
            .iter()
            .map(|reference| (reference.clone(), counts && scores(reference)))
            .collect(),
        desired: run.switch.desired.clone(),
        scoring: job.scoring.clone(),
        refusals: run.switch.refusals.iter().map(|(refusal, _)| refusal.clone()).collect(),
        tallies,
    }
}
