//! A job that a process runs by itself (`efctl run`): the same rules as in a cluster, over a log that lives as long as the
//! process. What must outlive it is in the state directory, whose manifests are the job's record.
//!
//! Two decisions leave an object there before they count. A deployment claims its incarnation, by which a process that
//! ran the job before learns that it has been replaced. The end of a job is noted, so that its next start has nothing to
//! do.

use super::core::{Config, Progress};
use super::decisions::{Decisions, Entry, Recorded};
use super::driver::{Clock, Leader, Options};
use super::mailbox::Handle;
use super::stores::{Own, Stores};
use crate::log::Output;
use crate::manifests::Manifests;
use crate::meta::{CheckpointRecord, Command, JobState, Meta, Submitted};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, Incarnation};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// There is one leader in the life of the process.
const TERM: u64 = 1;

/// Decisions on their way. The leader keeps what finds no room.
const QUEUE: usize = 64;

/// How long to wait before a store that does not answer is asked again.
const AGAIN: Duration = Duration::from_secs(1);

/// How long the note that a job has finished may take. Without it the next start publishes the last checkpoint again,
/// which changes nothing.
const NOTE: Duration = Duration::from_secs(5);

/// A job, and what its state directory says of it.
pub struct Job {
    pub submitted: Submitted,
    pub manifests: Arc<Manifests>,
    /// Claimed by this process, for the first deployment.
    pub incarnation: Incarnation,
    /// What it starts from. None: it starts empty.
    pub start: Option<Manifest>,
    /// Completed checkpoints that are there, ascending.
    pub completed: Vec<Epoch>,
    /// The highest epoch ever given out, failed ones included.
    pub last_epoch: Epoch,
}

/// The leader of this one job, the way to it, and how the job stands.
pub fn lead(job: Job, config: Config, clock: Clock, nonce: u64) -> (Leader, Handle, watch::Receiver<Progress>) {
    let Job { submitted, manifests, incarnation, start, completed, last_epoch } = job;
    let id = submitted.job.clone();
    let epoch = start.as_ref().map(|start| start.epoch);
    let mut meta = Meta::default();
    meta.apply(Command::Submit(Box::new(submitted)));
    let known = meta.jobs.get_mut(&id).expect("just submitted");
    known.incarnation = Incarnation(incarnation.0 - 1);
    known.reserved = last_epoch;
    // Those behind the start belong to a history that this start gives up.
    let before = completed.into_iter().filter(|completed| epoch.is_some_and(|epoch| *completed < epoch));
    known.checkpoints = before.chain(epoch).map(restored).collect();
    let (proposals, proposed) = mpsc::channel(QUEUE);
    let (outputs, log) = mpsc::channel(QUEUE);
    let state = Box::new(meta);
    let record = Record { manifests: manifests.clone(), nonce, incarnation, newest: epoch };
    tokio::spawn(async move {
        // The leader has gone if nobody listens, and with it the process.
        let _ = record.run(state, proposed, outputs).await;
    });
    let options = Options { config, seed: nonce, clock, nonce };
    let (mut leader, handle) = Leader::over(Box::new(Alone { proposals, outputs: log }), options);
    let progress = leader.watch(id, Stores::of_own(manifests, Own { start, earlier: last_epoch }));
    (leader, handle, progress)
}

fn restored(epoch: Epoch) -> CheckpointRecord {
    let (triggered_at_ms, completed_at_ms, bytes, new_bytes) = (0, 0, 0, 0);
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

struct Alone {
    proposals: mpsc::Sender<Box<Entry>>,
    outputs: mpsc::Receiver<Recorded>,
}

impl Decisions for Alone {
    fn propose(&self, entry: Box<Entry>) -> Result<(), Box<Entry>> {
        self.proposals.try_send(entry).map_err(|refused| refused.into_inner())
    }

    /// Nothing is kept.
    fn compact(&self, _index: u64, _state: &Meta) {}

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Recorded, Error>>> {
        self.outputs.poll_recv(context).map(|output| output.map(Ok))
    }
}

/// The task that records decisions, one after the other.
struct Record {
    manifests: Arc<Manifests>,
    nonce: u64,
    /// The last one that is claimed.
    incarnation: Incarnation,
    newest: Option<Epoch>,
}

impl Record {
    async fn run(
        mut self,
        state: Box<Meta>,
        mut proposed: mpsc::Receiver<Box<Entry>>,
        outputs: mpsc::Sender<Recorded>,
    ) -> Result<(), mpsc::error::SendError<Recorded>> {
        outputs.send(Output::Restored { index: 0, data: state }).await?;
        outputs.send(Output::Leader { term: TERM }).await?;
        let mut index = 0;
        while let Some(mut data) = proposed.recv().await {
            index += 1;
            self.record(&mut data.command).await;
            outputs.send(Output::Applied { index, term: TERM, data }).await?;
        }
        Ok(())
    }

    /// The command may become another one.
    async fn record(&mut self, command: &mut Command) {
        match command {
            Command::Deploy { job, at_ms, regions, .. } => {
                let wanted = regions.values().map(|region| region.incarnation).max().unwrap_or_default();
                while self.incarnation < wanted {
                    let next = Incarnation(self.incarnation.0 + 1);
                    match self.manifests.next_incarnation(self.nonce).await {
                        Ok(claimed) if claimed == next => self.incarnation = next,
                        Ok(_) => {
                            let reason = "another process runs this job now".to_string();
                            *command =
                                Command::State { job: job.clone(), at_ms: *at_ms, state: JobState::Failed, reason };
                            return;
                        }
                        Err(error) => {
                            tracing::warn!(%error, "the job cannot be deployed again yet");
                            tokio::time::sleep(AGAIN).await;
                        }
                    }
                }
            }
            Command::Complete { checkpoint, .. } => self.newest = Some(checkpoint.epoch),
            Command::State { state: JobState::Finished, .. } => self.note_end().await,
            _ => {}
        }
    }

    async fn note_end(&self) {
        let Some(epoch) = self.newest else { return };
        match tokio::time::timeout(NOTE, self.manifests.finish(epoch)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the end of the job could not be noted"),
            Err(_) => tracing::warn!("the end of the job could not be noted: the store takes too long"),
        }
    }
}
