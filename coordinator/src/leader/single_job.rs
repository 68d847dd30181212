//! Runs a single job in one process (`efctl run`), with the same leader logic as a cluster but an in-memory log.
//! Everything durable is in the state directory, where the checkpoint manifests are the job's record.
//!
//! Two decisions write an object there before they take effect. A deployment claims its incarnation (attempt number),
//! so that a process
//! that ran the job earlier learns that it has been replaced. The end of the job is recorded, so that the next start
//! has nothing to do.

use super::core::{JobProgress, LeaderConfig};
use super::decisions::{DecisionEntry, DecisionLogOutput, TypedDecisionLog};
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

/// Capacity of the queue of entries waiting to be committed to the coordinator's log. The leader buffers those that do not fit.
const QUEUE: usize = 64;

/// Delay before retrying a store that does not respond.
const AGAIN: Duration = Duration::from_secs(1);

/// Timeout for writing the marker that a job has finished. Without the marker, the next start commits the last
/// checkpoint again, which is harmless.
const NOTE: Duration = Duration::from_secs(5);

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

/// Creates the leader for a single job. Returns it with its handle and a receiver of the job's progress.
pub fn lead(
    job: SingleJob,
    config: LeaderConfig,
    clock: LeaderClock,
    nonce: u64,
) -> (LeaderLoop, LeaderHandle, watch::Receiver<JobProgress>) {
    let SingleJob { submitted, manifests, incarnation, start, completed, last_epoch } = job;
    let id = submitted.job.clone();
    let epoch = start.as_ref().map(|start| start.epoch);
    let mut meta = ClusterMetadata::default();
    meta.apply(MetaCommand::Submit(Box::new(submitted)));

    let known = meta.jobs.get_mut(&id).expect("just submitted");
    known.incarnation = Incarnation(incarnation.0 - 1);
    known.reserved = last_epoch;

    // Ignore checkpoints newer than the restored one: restoring an older checkpoint abandons them.
    let before = completed.into_iter().filter(|completed| epoch.is_some_and(|epoch| *completed < epoch));
    known.checkpoints = before.chain(epoch).map(restored).collect();
    let (proposals, proposed) = mpsc::channel(QUEUE);
    let (outputs, log) = mpsc::channel(QUEUE);
    let state = Box::new(meta);
    let record = DecisionRecorder { manifests: manifests.clone(), nonce, incarnation, newest: epoch };
    tokio::spawn(async move {
        // A send error means that the leader has stopped and the process is exiting.
        let _ = record.run(state, proposed, outputs).await;
    });

    let options = LeaderOptions { config, seed: nonce, clock, nonce };
    let (mut leader, handle) = LeaderLoop::over(Box::new(SingleJobLog { proposals, outputs: log }), options);
    let progress = leader.watch(id, CheckpointStores::of_own(manifests, SingleJobStart { start, earlier: last_epoch }));
    (leader, handle, progress)
}

fn restored(epoch: Epoch) -> CheckpointRecord {
    let triggered_at_ms = 0;
    let completed_at_ms = 0;
    let bytes = 0;
    let new_bytes = 0;

    CheckpointRecord {
        epoch,
        cause: "restored".into(),
        triggered_at_ms,
        completed_at_ms,
        bytes,
        new_bytes,
        generation: 0,
    }
}

struct SingleJobLog {
    proposals: mpsc::Sender<Box<DecisionEntry>>,
    outputs: mpsc::Receiver<DecisionLogOutput>,
}

impl TypedDecisionLog for SingleJobLog {
    fn propose(&self, _term: u64, entry: Box<DecisionEntry>) -> Result<(), Box<DecisionEntry>> {
        self.proposals.try_send(entry).map_err(|refused| refused.into_inner())
    }

    /// Does nothing: this log stores no entries.
    fn compact(&mut self, _index: u64, _state: &ClusterMetadata) {}

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>> {
        self.outputs.poll_recv(context).map(|output| output.map(Ok))
    }
}

/// The background task of `efctl run` that commits the leader's decisions in order, writing to the state directory where needed.
struct DecisionRecorder {
    manifests: Arc<ManifestStore>,
    nonce: u64,
    /// The last incarnation (deployment attempt number) that this process has claimed in the state directory.
    incarnation: Incarnation,
    newest: Option<Epoch>,
}

impl DecisionRecorder {
    async fn run(
        mut self,
        state: Box<ClusterMetadata>,
        mut proposed: mpsc::Receiver<Box<DecisionEntry>>,
        outputs: mpsc::Sender<DecisionLogOutput>,
    ) -> Result<(), mpsc::error::SendError<DecisionLogOutput>> {
        outputs.send(LogOutput::Restored { index: 0, data: state }).await?;
        outputs.send(LogOutput::Leader { term: TERM }).await?;
        let mut index = 0;
        while let Some(mut data) = proposed.recv().await {
            index += 1;
            self.record(&mut data.command).await;
            outputs.send(LogOutput::Applied { index, term: TERM, data }).await?;
        }
        Ok(())
    }

    /// Writes to the state directory whatever must be durable before `command` takes effect. May replace `command` with
    /// a job failure.
    async fn record(&mut self, command: &mut MetaCommand) {
        match command {
            MetaCommand::Deploy { job, at_ms, regions, .. } => {
                let wanted = regions.values().map(|region| region.incarnation).max().unwrap_or_default();
                while self.incarnation < wanted {
                    let next = Incarnation(self.incarnation.0 + 1);
                    match self.manifests.next_incarnation(self.nonce).await {
                        Ok(claimed) if claimed == next => self.incarnation = next,
                        Ok(_) => {
                            let reason = "another process runs this job now".to_string();
                            *command = MetaCommand::failure(
                                job,
                                *at_ms,
                                JobState::Failed,
                                JobFailure::new(ErrorKind::Other, reason),
                            );
                            return;
                        }
                        Err(error) => {
                            tracing::warn!(%error, "cannot take ownership of the state directory, so the job cannot be deployed \
                             again yet");
                            tokio::time::sleep(AGAIN).await;
                        }
                    }
                }
            }
            MetaCommand::Complete { checkpoint, .. } => self.newest = Some(checkpoint.epoch),
            MetaCommand::State { state: JobState::Finished, .. } => self.note_end().await,
            _ => {}
        }
    }

    async fn note_end(&self) {
        let Some(epoch) = self.newest else { return };
        match tokio::time::timeout(NOTE, self.manifests.finish(epoch)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the end of the job could not be recorded"),
            Err(_) => tracing::warn!("the end of the job could not be recorded: the state store timed out"),
        }
    }
}
