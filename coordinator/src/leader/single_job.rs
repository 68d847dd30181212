//! Runs a single job in one process (`efctl run`), with the same leader logic as a cluster but an in-memory log.
//! Everything durable is in the state directory, where the checkpoint manifests are the job's record.
//!
//! Two decisions write an object there before they take effect. A deployment claims its incarnation (attempt number),
//! so that a process that ran the job earlier learns that it has been replaced. The end of the job is recorded, so that
//! the next start has nothing to do.

use super::core::{JobProgress, LeaderConfig};
use super::decisions::{DecisionEntry, DecisionLogOutput, RefusedEntry, TypedDecisionLog};
use super::driver::{LeaderClock, LeaderLoop, LeaderOptions};
use super::mailbox::LeaderHandle;
use super::stores::{CheckpointStores, SingleJobStart};
use crate::failure::JobFailure;
use crate::log::LogOutput;
use crate::manifests::ManifestStore;
use crate::meta::{CheckpointRecord, ClusterMetadata, JobState, MetaCommand, SubmittedJob};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::{Epoch, Incarnation};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The leader's term is constant, because the process has only one leader in its lifetime.
const TERM: u64 = 1;

/// Capacity of the queue of entries waiting to be committed. The leader buffers those that do not fit.
const QUEUE_CAPACITY: usize = 64;

/// Delay before retrying a store that does not respond.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout for writing the marker that a job has finished. Without the marker, the next start commits the last
/// checkpoint again, which is harmless.
const FINISHED_MARKER_TIMEOUT: Duration = Duration::from_secs(5);

/// A job to run in this process, with what was found in its state directory.
pub struct SingleJob {
    pub submitted: SubmittedJob,
    pub manifests: Arc<ManifestStore>,
    /// The deployment attempt number (incarnation) that this process has claimed in the state directory for the job's
    /// first deployment.
    pub incarnation: Incarnation,
    /// The checkpoint to restore from. None starts with empty state.
    pub start: Option<Manifest>,
    /// The completed checkpoints in the state directory, in ascending order.
    pub completed: Vec<Epoch>,
    /// The highest checkpoint epoch ever assigned, including failed checkpoints.
    pub last_epoch: Epoch,
}

/// Creates the leader for a single job. Returns it with its handle and a receiver of the job's progress. `nonce` is a
/// random id of this process.
pub fn create_leader(
    job: SingleJob,
    config: LeaderConfig,
    clock: LeaderClock,
    nonce: u64,
) -> (LeaderLoop, LeaderHandle, watch::Receiver<JobProgress>) {
    let SingleJob { submitted, manifests, incarnation, start, completed, last_epoch } = job;
    let job_id = submitted.job.clone();
    let start_epoch = start.as_ref().map(|manifest| manifest.epoch);

    // Build the state that a cluster's log would hold for this job.
    let mut meta = Box::new(ClusterMetadata::default());
    meta.apply(MetaCommand::Submit(Box::new(submitted)));
    let record = meta.jobs.get_mut(&job_id).expect("just submitted");
    // The first deployment adds 1, and so arrives at the incarnation that this process has already claimed.
    record.incarnation = Incarnation(incarnation.0 - 1);
    // New checkpoints get ids (epochs) after the reserved ones, so no id of an earlier run is reused.
    record.reserved = last_epoch;

    // Ignore checkpoints newer than the restored one: restoring an older checkpoint abandons them.
    record.checkpoints = completed
        .into_iter()
        .filter(|epoch| start_epoch.is_some_and(|start_epoch| *epoch < start_epoch))
        .chain(start_epoch)
        .map(restored_checkpoint_record)
        .collect();
    if let (Some(restored), Some(manifest)) = (record.checkpoints.last_mut(), &start) {
        restored.losses = CheckpointRecord::from_restored_manifest(manifest, 0).losses;
    }

    let (proposal_sender, proposal_receiver) = mpsc::channel(QUEUE_CAPACITY);
    let (output_sender, output_receiver) = mpsc::channel(QUEUE_CAPACITY);
    let recorder =
        DecisionRecorder { manifests: manifests.clone(), nonce, incarnation, newest_checkpoint: start_epoch };
    tokio::spawn(async move {
        // A send error means that the leader has stopped and the process is exiting.
        let _ = recorder.commit_proposals(meta, proposal_receiver, output_sender).await;
    });

    let log = SingleJobLog { proposals: proposal_sender, outputs: output_receiver };
    let options = LeaderOptions { config, seed: nonce, clock, nonce };
    let (mut leader, handle) = LeaderLoop::with_typed_log(Box::new(log), options);
    let stores = CheckpointStores::for_single_job(manifests, SingleJobStart { start, last_earlier_epoch: last_epoch });
    let progress = leader.watch_single_job(job_id, stores);
    (leader, handle, progress)
}

/// The record of a checkpoint from an earlier run. Its times and sizes are unknown, and left at 0.
fn restored_checkpoint_record(epoch: Epoch) -> CheckpointRecord {
    CheckpointRecord {
        epoch,
        cause: "restored".into(),
        triggered_at_ms: 0,
        completed_at_ms: 0,
        bytes: 0,
        new_bytes: 0,
        generation: 0,
        losses: None,
    }
}

/// The leader's end of the channels to the [`DecisionRecorder`].
struct SingleJobLog {
    proposals: mpsc::Sender<Box<DecisionEntry>>,
    outputs: mpsc::Receiver<DecisionLogOutput>,
}

impl TypedDecisionLog for SingleJobLog {
    fn propose(&self, _term: u64, entry: Box<DecisionEntry>) -> Result<(), RefusedEntry> {
        self.proposals.try_send(entry).map_err(|refused| RefusedEntry::Deferred(refused.into_inner()))
    }

    /// Does nothing: this log stores no entries.
    fn compact(&mut self, _index: u64, _state: &ClusterMetadata) {}

    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>> {
        self.outputs.poll_recv(context).map(|output| output.map(Ok))
    }
}

/// The background task that commits the leader's decisions in order, writing to the state directory where needed.
struct DecisionRecorder {
    manifests: Arc<ManifestStore>,
    nonce: u64,
    /// The last incarnation (deployment attempt number) that this process has claimed in the state directory.
    incarnation: Incarnation,
    newest_checkpoint: Option<Epoch>,
}

impl DecisionRecorder {
    async fn commit_proposals(
        mut self,
        initial_state: Box<ClusterMetadata>,
        mut proposals: mpsc::Receiver<Box<DecisionEntry>>,
        outputs: mpsc::Sender<DecisionLogOutput>,
    ) -> Result<(), mpsc::error::SendError<DecisionLogOutput>> {
        outputs.send(LogOutput::Restored { index: 0, data: initial_state }).await?;
        outputs.send(LogOutput::Leader { term: TERM }).await?;

        let mut index = 0;
        while let Some(mut entry) = proposals.recv().await {
            index += 1;
            self.persist_command(&mut entry.command).await;
            outputs.send(LogOutput::Applied { index, term: TERM, data: entry }).await?;
        }
        Ok(())
    }

    /// Writes to the state directory whatever must be durable before `command` takes effect. May replace `command` with
    /// a job failure.
    async fn persist_command(&mut self, command: &mut MetaCommand) {
        match command {
            MetaCommand::Deploy { job, at_ms, regions, .. } => {
                let target = regions.values().map(|region| region.incarnation).max().unwrap_or_default();
                if !self.try_claim_incarnations_up_to(target).await {
                    let failure = JobFailure::new(ErrorKind::Other, "another process runs this job now".to_string());
                    *command = MetaCommand::for_job_failure(job, *at_ms, JobState::Failed, failure);
                }
            }
            MetaCommand::Complete { checkpoint, .. } => self.newest_checkpoint = Some(checkpoint.epoch),
            MetaCommand::State { state: JobState::Finished, .. } => self.write_finished_marker().await,
            _ => {}
        }
    }

    /// Retries until the store responds. Returns false if another process has claimed an incarnation in between.
    async fn try_claim_incarnations_up_to(&mut self, target: Incarnation) -> bool {
        while self.incarnation < target {
            let next = Incarnation(self.incarnation.0 + 1);
            match self.manifests.claim_next_incarnation(self.nonce).await {
                Ok(claimed) if claimed == next => self.incarnation = next,
                Ok(_) => return false,
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot take ownership of the state directory, so the job cannot be deployed again yet"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
        true
    }

    async fn write_finished_marker(&self) {
        let Some(epoch) = self.newest_checkpoint else { return };
        match tokio::time::timeout(FINISHED_MARKER_TIMEOUT, self.manifests.mark_job_finished(epoch)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the end of the job could not be recorded"),
            Err(_) => tracing::warn!("the end of the job could not be recorded: the state store timed out"),
        }
    }
}
