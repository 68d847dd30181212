//! Keeps the model service informed of the jobs that use ML models, through its long-poll request.
//!
//! The model service decides which model versions jobs should use. It judges a new version by guards, which are quality
//! checks in a job's SQL. A tally holds the row counts of one guard.

use super::effects::RequestId;
use super::job::{JobExecution, JobExecutions};
use super::outbox::Outbox;
use crate::leader::mailbox::{LeaderResponse, ModelJob};
use crate::meta::{ClusterMetadata, JobRecord};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::Feature;
use ef_proto::ids::JobId;
use ef_proto::model::{ModelReference, TALLIES};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::wire::generated::control::{Tallies, Tally};
use prost::Message;

/// A pending long-poll request that is answered when a job that uses ML models changes.
#[derive(Default)]
pub struct ModelJobsWatcher {
    waiting_request: Option<RequestId>,
    has_unreported_changes: bool,
}

impl ModelJobsWatcher {
    /// Holds a request until the next change. An earlier request fails.
    pub fn register_watch_request(&mut self, id: RequestId, outbox: &mut Outbox) {
        if let Some(earlier) = self.waiting_request.replace(id) {
            let error = Error::new(ErrorCode::Conflict, "another call is already watching the jobs that use models");
            outbox.reply(earlier, Err(error));
        }
    }

    pub fn has_unreported_changes(&self) -> bool {
        self.has_unreported_changes
    }

    /// Reports a change to this job, if the job uses or has used the model registry.
    pub fn notify_if_job_uses_models(
        &mut self,
        job_id: &JobId,
        meta: &ClusterMetadata,
        executions: &JobExecutions,
        outbox: &mut Outbox,
    ) {
        let has_used_models = meta.jobs.get(job_id).is_some_and(|job| !job.scoring.is_unused());
        if has_used_models || executions.get(job_id).is_some_and(|execution| execution.models.has_references()) {
            self.notify_of_change(meta, executions, outbox);
        }
    }

    /// Answers the waiting request with the jobs that use models. If none waits, the next one is answered immediately.
    pub fn notify_of_change(&mut self, meta: &ClusterMetadata, executions: &JobExecutions, outbox: &mut Outbox) {
        self.has_unreported_changes = self.waiting_request.is_none();
        let Some(request_id) = self.waiting_request.take() else { return };
        if !Feature::Learning.is_built() {
            return;
        }

        let jobs = executions
            .iter()
            .filter(|(_, execution)| !execution.is_over() && execution.models.has_references())
            .filter_map(|(id, execution)| Some(describe_model_job(meta.jobs.get(id)?, execution)))
            .collect();
        outbox.reply(request_id, Ok(LeaderResponse::ModelJobs(jobs)));
    }
}

fn describe_model_job(job: &JobRecord, execution: &JobExecution) -> ModelJob {
    // Rows of preview jobs (trial runs) are not counted when deciding whether to roll out a model version.
    let is_preview = job.id.is_preview();
    let references = execution
        .models
        .model_references()
        .iter()
        .map(|reference| {
            let counts_for_rollout = !is_preview && is_used_for_inference(reference, &execution.plan);
            (reference.clone(), counts_for_rollout)
        })
        .collect();

    ModelJob {
        id: job.id.clone(),
        name: job.name.clone(),
        is_from_above: job.job_id_at_parent().is_some(),
        references,
        desired: execution.models.desired_versions().clone(),
        scoring: job.scoring.clone(),
        refusals: execution.models.list_rejected_versions(),
        tallies: if is_preview { Vec::new() } else { collect_guard_tallies(execution) },
    }
}

fn is_used_for_inference(model: &ModelReference, plan: &Plan) -> bool {
    plan.operators.iter().any(|operator| match &operator.kind {
        OperatorKind::Score(score) => score.reference.to_string() == model.to_string(),
        _ => false,
    })
}

/// The row counts of the job's quality checks (guards) on ML models, as of its latest checkpoint.
fn collect_guard_tallies(execution: &JobExecution) -> Vec<Tally> {
    let mut tallies = Vec::new();
    if let Some(manifest) = execution.checkpoints.latest_manifest() {
        for state in manifest.operators.iter().flat_map(|operator| &operator.subtasks) {
            // The prefix `TALLIES` identifies the subtask states that hold tallies.
            if let Some(encoded) = state.blob.strip_prefix(TALLIES)
                && let Ok(decoded) = Tallies::decode(encoded)
            {
                tallies.extend(decoded.tallies);
                tallies.extend(decoded.shadow_tallies);
            }
        }
    }

    // List every guard, even one that has not seen a row yet, so that the model's rollout waits for it.
    for operator in &execution.plan.operators {
        let OperatorKind::Guard(guard) = &operator.kind else { continue };
        for name in &guard.guards {
            tallies.push(Tally { model: guard.reference.model.clone(), guard: name.clone(), ..Tally::default() });
        }
    }
    tallies
}
