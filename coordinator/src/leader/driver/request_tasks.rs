//! Starts the background tasks that serve API requests, and routes their results to the leader's loop or the caller.
//!
//! For a job that is split between this cluster and edge sites, a `cut` selects the part that runs here.

use super::LeaderLoop;
use crate::leader::background::{self, TierSplitContext};
use crate::leader::core::{DescribeTarget, LeaderEvent, RequestId};
use crate::leader::mailbox::{LeaderResponse, shutting_down_error};
use crate::meta::{JobRecord, OwnedSubmission};
use crate::planner::JobPartSpec;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::{ExplainRequest, RescaleJobRequest, SubmitRequest};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

impl LeaderLoop {
    pub(super) fn spawn_submission_planning(
        &mut self,
        id: RequestId,
        request: SubmitRequest,
        job: JobId,
        savepoint_path: Option<String>,
        state_root: String,
        cut: Option<JobPartSpec>,
        ownership: Option<Box<OwnedSubmission>>,
    ) {
        let Some(caller) = self.find_caller(id) else { return };
        let now = (self.options.clock)();
        let savepoint_job =
            savepoint_path.as_ref().and_then(|path| self.core.find_owner_of_saved_state(&request.from_savepoint, path));
        let context = (self.build_split_context(cut), savepoint_job.cloned());
        let request = SubmitRequest { from_savepoint: savepoint_path.unwrap_or_default(), ..request };
        let planning =
            background::plan_submission(id, self.stores.clone(), request, job, state_root, now, caller, context);

        self.spawn_planning_task(id, async move {
            let mut event = planning.await?;
            // A job that `efctl apply` submits records the owner that manages it.
            if let LeaderEvent::Planned { submitted, .. } = &mut event {
                submitted.owned = ownership;
            }
            Ok(event)
        });
    }

    pub(super) fn spawn_rescale_planning(
        &mut self,
        id: RequestId,
        job: &JobId,
        request: RescaleJobRequest,
        cut: Option<JobPartSpec>,
    ) {
        match self.clone_job_record(job) {
            Ok(record) => self.spawn_planning_task(id, background::plan_rescale(id, record, request, cut)),
            Err(error) => self.reply_to_caller(id, Err(error)),
        }
    }

    pub(super) fn spawn_replacement_planning(
        &mut self,
        id: RequestId,
        job: &JobId,
        request: SubmitRequest,
        manifest: Option<Arc<Manifest>>,
        cut: Option<JobPartSpec>,
    ) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(job);
        let split_context = self.build_split_context(cut);
        let record = self.clone_job_record(job);

        self.spawn_planning_task(id, async move {
            let record = record?;
            background::plan_replacement(id, stores, location?, record, request, manifest, split_context).await
        });
    }

    pub(super) fn spawn_explanation(&mut self, id: RequestId, request: ExplainRequest, cut: Option<JobPartSpec>) {
        let split_context = self.build_split_context(cut);
        self.spawn_reply_task(id, background::explain(request, split_context));
    }

    pub(super) fn spawn_state_description(&mut self, id: RequestId, target: DescribeTarget) {
        let location = match &target {
            DescribeTarget::Checkpoint(_, job) => Some(self.checkpoint_location(job)),
            DescribeTarget::Savepoint(..) => None,
        };
        let job_names = self.list_job_names_visible_to_caller(id);
        self.spawn_reply_task(id, background::describe_stored_state(self.stores.clone(), target, location, job_names));
    }

    fn clone_job_record(&self, job: &JobId) -> Result<JobRecord, Error> {
        self.core
            .meta()
            .jobs
            .get(job)
            .cloned()
            .ok_or_else(|| Error::new(ErrorCode::NotFound, "the job no longer exists"))
    }

    fn list_job_names_visible_to_caller(&self, request_id: RequestId) -> BTreeMap<JobId, String> {
        let Some(caller) = self.find_caller(request_id) else { return BTreeMap::new() };
        self.core
            .meta()
            .jobs
            .iter()
            .filter(|(_, job)| caller.sees(&job.name))
            .map(|(id, job)| (id.clone(), job.name.clone()))
            .collect()
    }

    fn build_split_context(&self, cut: Option<JobPartSpec>) -> Option<TierSplitContext> {
        let cut = cut?;
        // An ended job whose state the sites still retain for the job that resumes from it.
        let predecessor = self.core.meta().held(&JobId(cut.job.clone())).cloned();
        Some(TierSplitContext { predecessor, sites: self.core.list_site_records(), cut, planner: self.planner.clone() })
    }

    /// Runs `planning` in a background task. Its event goes to the loop; an error goes to the API caller.
    fn spawn_planning_task(
        &mut self,
        id: RequestId,
        planning: impl Future<Output = Result<LeaderEvent, Error>> + Send + 'static,
    ) {
        let results = self.result_sender.clone();
        // The leader itself has requested this plan, so there is no caller to send an error to.
        if id == RequestId::INTERNAL {
            tokio::spawn(async move {
                match planning.await {
                    // A send error means that the loop has ended and the process is exiting.
                    Ok(event) => drop(results.send(event).await),
                    Err(error) => tracing::warn!(
                        %error,
                        "cannot replan a job for the autoscaler, or for a site that has connected"
                    ),
                }
            });
            return;
        }

        // Either the task (if planning fails) or the loop (otherwise) responds, but the caller's channel has
        // only one sender. So the task takes that sender, and the loop replies to the task, which forwards that.
        let Some(call) = self.pending_calls.get_mut(&id) else { return };
        let (reply_to_task, leader_response) = oneshot::channel();
        let reply_to_caller = std::mem::replace(&mut call.reply, reply_to_task);
        call.has_planning_task = true;

        tokio::spawn(async move {
            let response = match planning.await {
                Ok(event) => {
                    let _ = results.send(event).await;
                    leader_response.await.unwrap_or_else(|_| Err(shutting_down_error()))
                }
                Err(error) => Err(error),
            };
            let _ = reply_to_caller.send(response);
        });
    }

    /// Runs `work` in a background task and sends its result to the caller.
    fn spawn_reply_task(
        &mut self,
        id: RequestId,
        work: impl Future<Output = Result<LeaderResponse, Error>> + Send + 'static,
    ) {
        let Some(call) = self.pending_calls.remove(&id) else { return };
        tokio::spawn(async move {
            let _ = call.reply.send(work.await);
        });
    }
}
