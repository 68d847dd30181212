//! Executes the effects that the leader's state machine returns. Those that need the store or the planner run in
//! background tasks, whose results return to the loop as events.
//!
//! A manifest lists the files of one checkpoint, and an epoch is a checkpoint's id. For a job split between this
//! cluster and edge sites, a `cut` selects the part that runs here. The build constant `CLUSTER` is false for devices.

use super::{EffectCause, LeaderLoop};
use crate::leader::core::{LeaderEffect, LeaderEvent, RequestId};
use crate::leader::mailbox::{LeaderResponse, SessionId};
use crate::manifests::savepoint::SavepointMetadata;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::rpc::CoordinatorMessage;
use std::sync::Arc;

impl LeaderLoop {
    pub(super) fn execute_effect(&mut self, effect: LeaderEffect, cause: Option<&EffectCause<'_>>) {
        match effect {
            LeaderEffect::Propose { id, command } => self.propose_command(id, command, cause),
            LeaderEffect::SendToWorker { worker, session, message: command } => {
                self.send_to_worker(&worker, session, command)
            }
            LeaderEffect::CloseSession { session } => drop(self.sessions.remove(&session)),
            LeaderEffect::SendToSite { channel: site_channel, update: job_list } => {
                site_channel.send_job_list(job_list)
            }
            LeaderEffect::Reply { id, result } => self.reply_to_caller(id, result),
            LeaderEffect::WriteManifest { job, manifest } => self.spawn_manifest_write(job, manifest),
            LeaderEffect::LoadManifest { job, epoch } => self.spawn_manifest_read(job, epoch),
            // Abandoned manifests matter only when a cluster is restored from the store, which a device never is.
            LeaderEffect::AbandonManifests { .. } if !CLUSTER => {}
            LeaderEffect::AbandonManifests { job, recorded: last_completed, upto: last_abandoned } => {
                self.spawn_manifest_abandonment(job, last_completed, last_abandoned)
            }
            LeaderEffect::Sweep { job, retained: retained_epochs, last_completed } => {
                self.spawn_garbage_collection(job, retained_epochs, last_completed)
            }
            // This arm lets the compiler remove the code of the following ones from the smallest binaries.
            LeaderEffect::CopySavepoint { .. }
            | LeaderEffect::DeleteSavepoint { .. }
            | LeaderEffect::DeleteFailedSavepoint { .. }
            | LeaderEffect::Plan { .. }
            | LeaderEffect::Replan { .. }
            | LeaderEffect::Replace { .. }
            | LeaderEffect::Explain { .. }
            | LeaderEffect::Describe { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this effect")
            }
            LeaderEffect::CopySavepoint { savepoint, job, epoch, path } => {
                self.spawn_savepoint_copy(savepoint, job, epoch, path)
            }
            LeaderEffect::DeleteSavepoint { id, savepoint, path } => self.spawn_savepoint_deletion(id, savepoint, path),
            LeaderEffect::DeleteFailedSavepoint { job, path } => self.spawn_failed_savepoint_deletion(job, path),
            LeaderEffect::Plan { id, request, job, savepoint_path, state_root, part_spec: cut, ownership } => {
                self.spawn_submission_planning(id, request, job, savepoint_path, state_root, cut, ownership)
            }
            LeaderEffect::Replan { id, job, request, part_spec: cut } => {
                self.spawn_rescale_planning(id, &job, request, cut)
            }
            LeaderEffect::Replace { id, job, request, manifest, part_spec: cut } => {
                self.spawn_replacement_planning(id, &job, request, manifest, cut)
            }
            LeaderEffect::Explain { id, request, part_spec: cut } => self.spawn_explanation(id, request, cut),
            LeaderEffect::Describe { id, target } => self.spawn_state_description(id, target),
        }
    }

    fn send_to_worker(&mut self, worker: &WorkerId, session: SessionId, command: CoordinatorMessage) {
        if let Some(commands) = self.sessions.get(&session)
            && let Err(error) = commands.try_send(command)
        {
            tracing::warn!(%worker, %error, "a command could not be sent to a worker; the stream is closed");
            self.sessions.remove(&session);
        }
    }

    pub(super) fn reply_to_caller(&mut self, id: RequestId, result: Result<LeaderResponse, Error>) {
        if let Some(call) = self.pending_calls.remove(&id) {
            // The caller may have disconnected.
            let _ = call.reply.send(result);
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
            LeaderEvent::ManifestWritten { job, epoch, result }
        });
    }

    fn spawn_manifest_read(&self, job: JobId, epoch: Epoch) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        self.spawn_event_task(async move {
            let result = async { stores.read_manifest(&job, location?, epoch).await.map(Arc::new) }.await;
            LeaderEvent::ManifestLoaded { job, epoch, result }
        });
    }

    fn spawn_manifest_abandonment(&self, job: JobId, last_completed: Epoch, last_abandoned: Epoch) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        self.spawn_event_task(async move {
            let result =
                async { stores.abandon_manifests(&job, location?, last_completed, last_abandoned).await }.await;
            LeaderEvent::ManifestsAbandoned { job, upto: last_abandoned, result }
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
            LeaderEvent::SavepointCopied { savepoint, result }
        });
    }

    fn spawn_savepoint_deletion(&self, id: RequestId, savepoint: String, path: String) {
        let stores = self.stores.clone();
        let job = self.core.meta().savepoints.get(&savepoint).map(|savepoint| savepoint.job.clone());
        let options =
            job.and_then(|job| self.checkpoint_location(&job).ok()).map(|location| location.options().clone());

        self.spawn_event_task(async move {
            let result = stores.delete_savepoint(&path, &options.unwrap_or_default()).await;
            LeaderEvent::SavepointDeleted { id, savepoint, result }
        });
    }

    fn spawn_failed_savepoint_deletion(&self, job: JobId, path: String) {
        let stores = self.stores.clone();
        let location = self.checkpoint_location(&job);

        tokio::spawn(async move {
            if let Err(error) = async { stores.delete_savepoint(&path, location?.options()).await }.await {
                tracing::warn!(job = %job, %error, "the files of a failed savepoint remain in `{path}`");
            }
        });
    }

    /// Runs `work` in a background task and feeds its result back to the loop as an event.
    pub(super) fn spawn_event_task(&self, work: impl Future<Output = LeaderEvent> + Send + 'static) {
        let results = self.result_sender.clone();
        tokio::spawn(async move {
            // A send error means that the loop has ended and the process is exiting.
            let _ = results.send(work.await).await;
        });
    }
}
