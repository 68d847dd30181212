//! A background thread that writes the rows of completed checkpoints to Kafka: it executes the actions of each
//! transactional id's state machine (`slot`), one at a time, and reports the results to the sink. It waits for brokers
//! as long as necessary, so
//! that the task need not.

use super::blob::ForkPoint;
use super::deliveries::{KafkaSinkFailure, marker_group};
use super::forks::ForkCheck;
use super::mark::{CommitMarker, CommitPosition};
use super::refusal::RejectionRetryState;
use super::slot::{Action, Event, SlotOutcome, TransactionSlot};
use super::spool::SpoolSegment;
use super::transaction::TransactionalProducer;
use crate::PublishProgress;
use crate::error::{Error, ErrorCode, Result};
use crate::sync::{lock, unpoisoned};
use ef_proto::ids::Epoch;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A Kafka transactional id that this subtask writes with, and the rows still to be written with it.
pub struct OwnedSlot {
    pub id: String,
    pub subtask: u32,
    pub job: String,
    pub topic: String,
    /// The transactional id was taken over from another subtask or job. It is dropped when its rows are in Kafka.
    pub inherited: bool,
    pub rules: TransactionSlot,
    /// Rows that are not known to be in Kafka, in ascending order of epochs.
    pub segments: VecDeque<Arc<SpoolSegment>>,
    pub tolerance: RejectionRetryState,
    /// The fork markers that the first transaction commits.
    pub forks: Vec<ForkPoint>,
}

impl OwnedSlot {
    /// Whether this transactional id was taken over from another subtask and has no work left, so that it can be dropped.
    fn is_done_with(&self, permitted: u64) -> bool {
        self.inherited && self.rules.is_settled(permitted)
    }

    pub fn add(&mut self, segment: SpoolSegment) {
        self.rules.add(segment.epoch, segment.bytes);
        if let Some(stamp) = segment.stamp {
            self.rules.set_stamp(segment.epoch, stamp);
        }
        self.segments.push_back(Arc::new(segment));
    }

    /// Adds rows that no checkpoint has yet.
    pub fn stamp_and_add(&mut self, mut segment: SpoolSegment) {
        segment.stamp = self.rules.unchecked().map(|_| RandomState::new().hash_one(segment.epoch));
        self.add(segment);
    }
}

/// State shared by the Kafka sink's task and its committer thread: the transactional ids and their pending rows.
#[derive(Default)]
pub struct KafkaCommitterState {
    pub slots: Vec<OwnedSlot>,
    /// Checkpoints up to this epoch have completed, so their rows may be sent to Kafka.
    pub permitted: u64,
    /// The epoch of the restored checkpoint. Set only if keys may have moved between subtasks, as after rescaling.
    pub restored: Option<u64>,
    /// The newest completed checkpoint holds no rows of earlier epochs.
    pub first_restorable_epoch: u64,
    /// A permanent error: nothing more is sent.
    pub failed: Option<Error>,
}

impl KafkaCommitterState {
    /// True once all restored rows are in Kafka and their transactional ids are fenced. Until then newer rows of the
    /// same keys could overtake them.
    pub fn restored_is_settled(&self) -> bool {
        let settled = |epoch| self.slots.iter().all(|slot| slot.rules.is_settled(epoch));
        self.restored.is_none_or(settled)
    }

    /// Whether rows of completed checkpoints are still to be sent to Kafka.
    pub fn is_sending(&self) -> bool {
        self.slots.iter().any(|slot| !slot.rules.is_settled(self.permitted))
    }

    pub fn published(&self) -> Result<PublishProgress> {
        match (&self.failed, self.oldest()) {
            (Some(error), _) => Err(error.clone()),
            (None, Some(oldest)) if oldest <= self.permitted => {
                Ok(PublishProgress::UpTo(Epoch(oldest.saturating_sub(1))))
            }
            (None, _) => Ok(PublishProgress::All),
        }
    }

    /// The oldest epoch that is not completely in Kafka.
    fn oldest(&self) -> Option<u64> {
        self.slots.iter().filter_map(|slot| slot.rules.oldest()).min()
    }
}

/// The locked state and signals that a Kafka sink's task shares with the thread that commits its rows.
#[derive(Default)]
struct Shared {
    state: Mutex<KafkaCommitterState>,
    changed: Condvar,
    stop: AtomicBool,
}

/// A handle on the background thread that writes the rows of completed checkpoints to Kafka in transactions.
pub struct KafkaCommitter {
    shared: Arc<Shared>,
}

impl KafkaCommitter {
    /// Starts the committer thread. `connect` creates the transactional producer for a transactional id, subtask and topic.
    pub fn start(
        state: KafkaCommitterState,
        name: &str,
        mut connect: impl FnMut(&OwnedSlot) -> TransactionalProducer + Send + 'static,
    ) -> Result<KafkaCommitter> {
        let shared = Arc::new(Shared { state: Mutex::new(state), ..Shared::default() });
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new().name(format!("commit {name}"));
        let run = move || {
            let mut targets: Vec<TransactionalProducer> =
                lock(&of_thread.state).slots.iter().map(&mut connect).collect();
            of_thread.run(&mut targets);
        };
        // The thread ends soon after the stop flag is set. The task does not join it, because it may be waiting for a broker.
        thread.spawn(run).map_err(|e| Error::new(ErrorCode::Unavailable, format!("cannot start a thread: {e}")))?;
        Ok(KafkaCommitter { shared })
    }

    pub fn state(&self) -> MutexGuard<'_, KafkaCommitterState> {
        lock(&self.shared.state)
    }

    /// Wakes the thread after rows were added, or their checkpoint has completed.
    pub fn wake(&self) {
        self.shared.changed.notify_all();
    }

    /// Blocks until `done` holds. Err: the task was cancelled, or the committer has failed permanently.
    pub fn wait(&self, left: &AtomicBool, done: impl Fn(&KafkaCommitterState) -> bool) -> Result<()> {
        let mut state = lock(&self.shared.state);
        loop {
            if let Some(error) = &state.failed {
                return Err(error.clone());
            }
            if done(&state) {
                return Ok(());
            }
            if left.load(Ordering::Relaxed) {
                return Err(Error::new(ErrorCode::Unavailable, "the task was cancelled while it waited for Kafka"));
            }
            state = unpoisoned(self.shared.changed.wait_timeout(state, Duration::from_millis(20))).0;
        }
    }
}

impl Drop for KafkaCommitter {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.changed.notify_all();
    }
}

/// The next request to make to Kafka for one transactional id.
struct SlotWork {
    at: usize,
    action: Action,
    segments: Vec<Arc<SpoolSegment>>,
    batch_bytes: usize,
    first_restorable_epoch: u64,
    fork_check: Option<ForkCheck>,
    forks: Vec<ForkPoint>,
    /// The transactional id, used in error and log messages.
    id: String,
}

impl Shared {
    fn run(&self, targets: &mut [TransactionalProducer]) {
        #[expect(
            clippy::disallowed_methods,
            reason = "real time is used only for retry delays and for refreshing the commit marker"
        )]
        let started = Instant::now();
        let now_ms = || started.elapsed().as_millis() as u64;

        while let Some(job) = self.next(&now_ms) {
            let started_ms = now_ms();
            let done = execute(&mut targets[job.at], &job, &now_ms, &self.stop);
            let took_ms = now_ms() - started_ms;
            let mut state = lock(&self.state);
            let permitted = state.permitted;
            let slot = &mut state.slots[job.at];
            let rows_were_rejected = matches!(done, Err(KafkaSinkFailure::RowsRejected));

            let event = match done {
                Ok(event) => {
                    targets[job.at].report_stall(None);
                    event
                }
                Err(KafkaSinkFailure::Refused(refusal, error)) if !slot.tolerance.allows(refusal, now_ms()) => {
                    return self.fail(state, error);
                }
                Err(KafkaSinkFailure::RowsRejected) => Event::Unknown,
                Err(KafkaSinkFailure::Forever(error)) => return self.fail(state, error),
                Err(KafkaSinkFailure::ForNow(reason) | KafkaSinkFailure::Refused(_, Error { message: reason, .. })) => {
                    if !self.stop.load(Ordering::Relaxed) {
                        targets[job.at].report_stall(Some(&reason));
                        let is_over = matches!(job.action, Action::Commit { .. }) && slot.rules.is_over(took_ms);
                        let why = if is_over {
                            "; the transaction has exceeded 'properties.transaction.timeout.ms'"
                        } else {
                            ""
                        };
                        tracing::warn!(
                            slot = job.id,
                            "kafka sink: {} failed, and is tried again: {reason}{why}",
                            job.action
                        );
                    }
                    Event::Unknown
                }
            };

            match slot.rules.step(job.action, event, now_ms()) {
                SlotOutcome::Nothing => {}
                SlotOutcome::Stored(upto) => {
                    slot.tolerance.settled();
                    while slot.segments.front().is_some_and(|segment| CommitPosition::whole(segment.epoch) <= upto) {
                        slot.segments.pop_front();
                    }
                }
                SlotOutcome::MarkerLost { known, found } => {
                    let found = found.map_or("none".into(), |found| found.to_string());
                    let message = format!(
                        "transactional id `{}`: the checkpoint knows that its rows up to {known} are in \
                         topic `{}`, but Kafka knows of {found} (group `{}` has expired, or the topic was \
                         recreated); whether the later rows are there cannot be known: set \
                         'sink.marker-lost' to 'assume-committed' (they may be missing) or 'assume-lost' \
                         (they may be there twice)",
                        slot.id,
                        slot.topic,
                        marker_group(&slot.id),
                    );
                    return self.fail(state, Error::new(ErrorCode::Conflict, message));
                }
                SlotOutcome::Rewound { restored, found } => {
                    let message = format!(
                        "transactional id `{}`: the job starts from the checkpoint of epoch {restored}, but its rows up to \
                         {found} are in topic `{}` already and would be written again: start from a newer checkpoint, or set \
                         'sink.allow-output-rewind' to 'true'",
                        slot.id, slot.topic
                    );
                    return self.fail(state, Error::new(ErrorCode::Conflict, message));
                }
            }

            if matches!(event, Event::Committed { .. }) {
                slot.forks.clear();
            }
            if matches!(event, Event::Committed { .. }) && slot.tolerance.is_isolating() {
                slot.tolerance.end_isolation();
                slot.rules.replace_producer();
            }
            if rows_were_rejected {
                slot.rules.retry_now();
            }
            if slot.is_done_with(permitted) {
                targets[job.at].close();
            }
            self.changed.notify_all();
        }
    }

    fn fail(&self, mut state: MutexGuard<'_, KafkaCommitterState>, error: Error) {
        state.failed = Some(error);
        self.changed.notify_all();
    }

    /// Waits for the next action of any transactional id; None: the sink was dropped.
    fn next(&self, now_ms: &impl Fn() -> u64) -> Option<SlotWork> {
        let mut state = lock(&self.state);
        loop {
            if self.stop.load(Ordering::Relaxed) {
                return None;
            }

            let now = now_ms();
            let permitted = state.permitted;
            let live = |slot: &&OwnedSlot| !slot.is_done_with(permitted);
            for (at, slot) in state.slots.iter().enumerate().filter(|(_, slot)| live(slot)) {
                if let Some(action) = slot.rules.next(permitted, now) {
                    let segments = match action {
                        Action::Commit { upto, .. } => {
                            slot.segments.iter().take_while(|segment| segment.epoch <= upto.epoch).cloned().collect()
                        }
                        Action::ReadMarker => slot.segments.iter().cloned().collect(),
                        Action::Fence => Vec::new(),
                    };
                    let batch_bytes = slot.tolerance.batch_bytes();
                    let first_restorable_epoch = state.first_restorable_epoch;
                    return Some(SlotWork {
                        at,
                        action,
                        segments,
                        batch_bytes,
                        first_restorable_epoch,
                        fork_check: ForkCheck::for_slot(slot),
                        forks: slot.forks.clone(),
                        id: slot.id.clone(),
                    });
                }
            }

            let wakes = state.slots.iter().filter(live).filter_map(|slot| slot.rules.wakes_at_ms(permitted)).min();
            let wait = wakes.map_or(60_000, |at| at.saturating_sub(now)).clamp(1, 60_000);
            state = unpoisoned(self.changed.wait_timeout(state, Duration::from_millis(wait))).0;
        }
    }
}

fn execute(
    target: &mut TransactionalProducer,
    job: &SlotWork,
    now_ms: &impl Fn() -> u64,
    stop: &AtomicBool,
) -> std::result::Result<Event, KafkaSinkFailure> {
    let started_ms = now_ms();
    match job.action {
        Action::Fence => target.fence(job.batch_bytes, stop).map(|()| Event::Fenced),
        Action::ReadMarker => {
            if let Some(check) = job.fork_check {
                target.check_fork(check)?;
            }
            Ok(match target.read_marker(&job.segments)? {
                Some(CommitMarker { position, stamp: Some(stamp) }) => Event::StampedMarker(position, stamp),
                marker => Event::Marker(marker.map(|marker| marker.position)),
            })
        }
        Action::Commit { skip, upto } => {
            target.set_forks(job.forks.clone());
            target.forget_omitted_rows(job.first_restorable_epoch);
            let sent = target.commit(skip, upto, &job.segments, stop);
            let took_ms = now_ms() - started_ms;
            let twice = target.ended_twice();
            sent.map(|upto| Event::Committed { upto, took_ms, twice })
        }
    }
}

#[cfg(test)]
mod tests;
