//! Executes the effects that the leader's state machine returns. Those that need the store or the planner run in
//! background tasks, whose results return to the loop as events.
//!
//! A manifest lists the files of one checkpoint, and an epoch is a checkpoint's id. For a job that is split between
//! this cluster and edge sites, a `cut` ([`JobPartSpec`]) selects the part that runs here.

use super::{EffectCause, LeaderLoop};
use crate::leader::background::{self, TierSplitContext};
use crate::leader::core::{DescribeTarget, LeaderEffect, LeaderEvent, RequestId};
use crate::leader::mailbox::{LeaderResponse, shutting_down_error};
use crate::manifests::savepoint::SavepointMetadata;
use crate::meta::JobRecord;
use crate::planner::JobPartSpec;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::wire::generated::control::SubmitRequest;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

impl LeaderLoop {
    pub(super) fn execute_effect(&mut self, effect: LeaderEffect, cause: Option<&EffectCause<'_>>) {
        match effect {
            LeaderEffect::Propose { id, command } => self.propose_command(id, command, cause),
            LeaderEffect::Send { worker, session, order: command } => {
                if let Some(commands) = self.sessions.get(&session)
                    && let Err(error) = commands.try_send(command)
                {
                    tracing::warn!(%worker, %error, "a command could not be sent to a worker; the stream is closed");
                    self.sessions.remove(&session);
                }
            }
            LeaderEffect::Close { session } => drop(self.sessions.remove(&session)),
            LeaderEffect::Tell { link: site_channel, told: job_list } => site_channel.send_job_list(job_list),
            LeaderEffect::Reply { id, result } => {
                if let Some(call) = self.pending_calls.remove(&id) {
                    // The caller may have disconnected.
                    let _ = call.reply.send(result);
                }
            }
            LeaderEffect::Put { job, manifest } => self.spawn_manifest_write(job, manifest),
            LeaderEffect::Load { job, epoch } => self.spawn_manifest_read(job, epoch),
            // Abandoned manifests matter only when a cluster is restored from the store, which a device never is.
            LeaderEffect::Abandon { .. } if !CLUSTER => {}
            LeaderEffect::Abandon { job, recorded, upto } => self.spawn_manifest_abandonment(job, recorded, upto),
            LeaderEffect::Sweep { job, kept: retained_epochs, last_completed } => {
                self.spawn_garbage_collection(job, retained_epochs, last_completed)
            }
            // This arm lets the compiler remove the code of the following ones from the smallest binaries.
            LeaderEffect::Copy { .. }
            | LeaderEffect::Dispose { .. }
            | LeaderEffect::Plan { .. }
            | LeaderEffect::Replan { .. }
            | LeaderEffect::Replace { .. }
            | LeaderEffect::Explain { .. }
            | LeaderEffect::Describe { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this effect")
            }
            LeaderEffect::Copy { savepoint, job, epoch, path } => {
                self.spawn_savepoint_copy(savepoint, job, epoch, path)
            }
            LeaderEffect::Dispose { id, savepoint, path } => self.spawn_savepoint_deletion(id, savepoint, path),
            LeaderEffect::Plan { id, request, job, from: savepoint_path, state: state_root, cut, owned: ownership } => {
                let Some(caller) = self.find_caller(id) else { return };
                let now = (self.options.clock)();
                let savepoint_job = savepoint_path
                    .as_ref()
                    .and_then(|path| self.core.find_owner_of_saved_state(&request.from_savepoint, path));
                let context = (self.build_split_context(cut), savepoint_job.cloned());
                let request = SubmitRequest { from_savepoint: savepoint_path.unwrap_or_default(), ..request };
                let planning = background::plan_submission(
                    id,
                    self.stores.clone(),
                    request,
                    job,
                    state_root,
                    now,
                    caller,
                    context,
                );

                self.spawn_planning_task(id, async move {
                    let mut event = planning.await?;
                    // A job that `efctl apply` submits records the owner that manages it.
                    if let LeaderEvent::Planned { submitted, .. } = &mut event {
                        submitted.owned = ownership;
                    }
                    Ok(event)
                });
            }
            LeaderEffect::Replan { id, job, request, cut } => match self.clone_job_record(&job) {
                Ok(record) => self.spawn_planning_task(id, background::plan_rescale(id, record, request, cut)),
                Err(error) => self.execute_effect(LeaderEffect::Reply { id, result: Err(error) }, cause),
            },
            LeaderEffect::Replace { id, job, request, manifest, cut } => {
                let stores = self.stores.clone();
                let location = self.checkpoint_location(&job);
                let split_context = self.build_split_context(cut);
                let record = self.clone_job_record(&job);

                self.spawn_planning_task(id, async move {
                    let record = record?;
                    background::plan_replacement(id, stores, location?, record, request, manifest, split_context).await
                });
            }
            LeaderEffect::Explain { id, request, cut } => {
                let split_context = self.build_split_context(cut);
                self.spawn_reply_task(id, background::explain(request, split_context));
            }
            LeaderEffect::Describe { id, place: target } => {
                let location = match &target {
                    DescribeTarget::Checkpoint(_, job) => Some(self.checkpoint_location(job)),
                    DescribeTarget::Savepoint(..) => None,
                };
                let job_names = self.list_job_names_visible_to_caller(id);
                self.spawn_reply_task(
                    id,
                    background::describe_stored_state(self.stores.clone(), target, location, job_names),
                );
            }
        }
    }

    fn spawn_manifest_write(&self, job: JobId, manifest: Arc<Manifest>) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);
        let injects_epoch_reuse = self.options.config.reuse_epoch;

        self.spawn_event_task(async move {
            let epoch = manifest.epoch;
            let result = async { stores.write_manifest(location?, &manifest).await }.await;
            if injects_epoch_reuse {
                // For the test that injects the `reuse_epoch` bug: pause between writing a checkpoint manifest
                // and recording it in the replicated log, so that the test's crashes hit this gap often enough.
                tokio::time::sleep(std::time::Duration::from_millis(30)).await;
            }
            LeaderEvent::Stored { job, epoch, result }
        });
    }

    fn spawn_manifest_read(&self, job: JobId, epoch: Epoch) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        self.spawn_event_task(async move {
            let result = async { stores.read_manifest(&job, location?, epoch).await.map(Arc::new) }.await;
            LeaderEvent::Loaded { job, epoch, result }
        });
    }

    fn spawn_manifest_abandonment(&self, job: JobId, recorded: Epoch, upto: Epoch) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        self.spawn_event_task(async move {
            let result = async { stores.abandon_manifests(&job, location?, recorded, upto).await }.await;
            LeaderEvent::Abandoned { job, upto, result }
        });
    }

    fn spawn_garbage_collection(&self, job: JobId, retained: Vec<Epoch>, last_completed: Option<Epoch>) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        self.spawn_event_task(async move {
            let result = async { stores.collect_garbage(&job, location?, &retained, last_completed).await }.await;
            if let Err(error) = &result {
                tracing::warn!(job = %job, %error, "old checkpoints are not cleaned up yet");
            }
            LeaderEvent::Swept { job, result }
        });
    }

    fn spawn_savepoint_copy(&self, savepoint: String, job: JobId, epoch: Epoch, path: String) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);
        let metadata = self.core.meta().jobs.get(&job).map(|record| SavepointMetadata {
            job_name: record.name.clone(),
            sql: record.sql.clone(),
            created_at_ms: self.core.meta().savepoints.get(&savepoint).map_or(0, |record| record.created_at_ms),
        });

        self.spawn_event_task(async move {
            let result = async { stores.copy_savepoint(&job, location?, epoch, &path, metadata).await }.await;
            LeaderEvent::Copied { savepoint, result }
        });
    }

    fn spawn_savepoint_deletion(&self, id: RequestId, savepoint: String, path: String) {
        let stores = self.stores.clone();
        let job = self.core.meta().savepoints.get(&savepoint).map(|savepoint| savepoint.job.clone());
        let options =
            job.and_then(|job| self.checkpoint_location(&job).ok()).map(|location| location.options().clone());

        self.spawn_event_task(async move {
            let result = stores.delete_savepoint(&path, &options.unwrap_or_default()).await;
            LeaderEvent::Disposed { id, savepoint, result }
        });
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

    /// Runs `work` in a background task and feeds its result back to the loop as an event.
    fn spawn_event_task(&self, work: impl Future<Output = LeaderEvent> + Send + 'static) {
        let results = self.result_sender.clone();
        tokio::spawn(async move {
            // A send error means that the loop has ended and the process is exiting.
            let _ = results.send(work.await).await;
        });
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

        // The task takes over the caller's channel, and forwards the leader's response if planning succeeds.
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
