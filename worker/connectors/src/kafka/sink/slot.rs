//! The state machine that writes the rows of one transactional id to Kafka exactly once. No I/O and no clock;
//! `committer` executes
//! the actions.
//!
//! Such an id is called a slot here. Its rows are sent only after the checkpoint that holds them has completed: several
//! small epochs in one transaction, or one large epoch in several. Each transaction also commits an offset that records
//! how far the rows were written: the marker. Kafka makes both visible or neither. So the owner of the slot, after any
//! failure,
//! 1. fences: initialises a producer with the slot's transactional id, which ends any open transaction of other producers;
//! 2. reads the marker, only now that no other producer can move it, and stops if it is newer than the checkpoint that
//!    the slot was restored from: Kafka then has rows that the job is about to produce again;
//! 3. drops the rows up to the marker, which are in Kafka, and sends the others.
//!
//! After any error the outcome of a transaction is unknown. It is then never aborted and retried with the same
//! producer, because a late request of the first attempt could take effect inside the second. Instead the slot returns
//! to step 1, with a new producer. It does the same after a transaction whose end may have been requested twice: the
//! first request could end the next transaction.
//!
//! Checkpoints do not wait for step 2, and a job that is restored from a backup uses its epoch numbers again. So a
//! checkpoint can hold other rows under the very epoch that the marker names. To distinguish them, rows that are
//! checkpointed before step 2 get a random number, the stamp, and the marker that commits them repeats it.

use super::budget::TransactionBudget;
use super::mark::{CommitPosition, EpochPart};
use crate::bugs::KafkaBugs as Bugs;
use ef_proto::connector::MarkerLostPolicy;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;

/// Interval at which the commit marker is rewritten. It is a consumer group offset, and offsets of groups without
/// members expire after `offsets.retention.minutes`, a week by default.
const REFRESH_MS: u64 = 24 * 3600 * 1000;

/// Delay after a start before the consumer group offset that records the sink's progress is first rewritten, so that it
/// does not expire even if the job is restarted daily and has nothing to send.
const REFRESH_FIRST_MS: u64 = 60 * 1000;

/// Pause between two attempts; it doubles up to the maximum.
const BACKOFF_MS: u64 = 100;
const BACKOFF_MAX_MS: u64 = 10_000;

/// How far a Kafka transactional id is prepared for writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Another producer may be writing with the same transactional id.
    Cold,
    /// The transactional id is fenced: no other producer can commit with it.
    Fenced,
    /// The sink has read its recorded progress from Kafka, so rows may be sent.
    Ready,
}

/// A request to Kafka that the exactly-once sink must make next for one transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Drops the producer, if there is one, and initialises a new one, which fences the id.
    Fence,
    ReadMarker,
    /// Sends the pending rows up to position `upto`, and the offset that records this progress, in one Kafka
    /// transaction. The first `skip` bytes
    /// of the oldest epoch are already in Kafka. If `upto` is inside an epoch, the record that reaches it is the last.
    Commit {
        skip: u64,
        upto: CommitPosition,
    },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Fence => f.write_str("starting a producer"),
            Action::ReadMarker => f.write_str("reading the commit marker"),
            Action::Commit { upto, .. } => write!(f, "the transaction with the rows up to {upto}"),
        }
    }
}

/// The result of a request that the exactly-once sink has made to Kafka for one transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Fenced,
    Marker(Option<CommitPosition>),
    /// A marker, and the stamp of the rows of its epoch.
    StampedMarker(CommitPosition, u64),
    /// The transaction was committed with the rows up to this position, and took this long. `twice`: a duplicate
    /// request to end it may still reach Kafka.
    Committed {
        upto: CommitPosition,
        took_ms: u64,
        twice: bool,
    },
    /// The action failed, or its result is unknown.
    Unknown,
}

/// The outcome of a request of the exactly-once Kafka sink: more rows are in Kafka, or the progress recorded there does
/// not fit the checkpoint.
#[derive(Debug, PartialEq, Eq)]
pub enum SlotOutcome {
    Nothing,
    /// Rows up to this position are in Kafka.
    Stored(CommitPosition),
    /// Kafka has lost the offset that records the sink's progress, because its group has expired or its topic was
    /// deleted. It is unknown whether these epochs are in Kafka.
    MarkerLost {
        known: CommitPosition,
        found: Option<CommitPosition>,
    },
    /// The job was restored to a checkpoint older than the progress that the sink has recorded in Kafka, and would
    /// write rows twice.
    Rewound {
        restored: u64,
        found: CommitPosition,
    },
}

/// The state machine that writes the rows of one transactional id to Kafka exactly once.
#[derive(Clone, Debug)]
pub struct TransactionSlot {
    phase: Phase,
    /// Epochs with rows that are not known to be in Kafka, in ascending order, with the bytes of each.
    pending: VecDeque<(u64, u64)>,
    /// The stamps of the pending epochs that have one.
    stamps: BTreeMap<u64, u64>,
    /// The sink's progress as last recorded in Kafka, in the consumer group offset that serves as commit marker.
    committed: Option<CommitPosition>,
    /// Rows up to this position are in Kafka, even if Kafka has since lost the offset that recorded it.
    reached: Option<CommitPosition>,
    /// The transactional id was fenced at least once in the job's current run.
    settled: bool,
    /// The epoch of the restored checkpoint, until it has been compared with the sink's progress as recorded in Kafka.
    unchecked: Option<u64>,
    allows_rewind: bool,
    on_lost: MarkerLostPolicy,
    /// Rows up to this epoch may be in Kafka already, sent by another producer.
    sent: Option<u64>,
    /// Size of the next transaction.
    budget: TransactionBudget,
    attempts: u32,
    not_before_ms: u64,
    refresh_at_ms: Option<u64>,
    bugs: Bugs,
}

impl TransactionSlot {
    /// `committed`: how far the rows were committed in Kafka, according to the restored checkpoint.
    pub fn new(
        committed: Option<CommitPosition>,
        on_lost: MarkerLostPolicy,
        budget: TransactionBudget,
        bugs: Bugs,
    ) -> TransactionSlot {
        TransactionSlot {
            phase: Phase::Cold,
            pending: VecDeque::new(),
            stamps: BTreeMap::new(),
            committed,
            reached: committed,
            settled: false,
            unchecked: None,
            allows_rewind: false,
            on_lost,
            sent: None,
            budget,
            attempts: 0,
            not_before_ms: 0,
            refresh_at_ms: None,
            bugs,
        }
    }

    /// Marks the state as restored from checkpoint `epoch`. It is an error if Kafka already has rows newer than epoch
    /// `unchecked`; None skips that check, so the job may write rows twice.
    pub fn restored_from(mut self, epoch: u64, unchecked: Option<u64>) -> TransactionSlot {
        (self.sent, self.unchecked) = (Some(epoch), unchecked);
        self
    }

    /// Makes the slot ignore a marker that is newer than the restored checkpoint, instead of failing.
    pub fn allow_rewind(self, allows_rewind: bool) -> TransactionSlot {
        TransactionSlot { allows_rewind, ..self }
    }

    pub fn allows_rewind(&self) -> bool {
        self.allows_rewind
    }

    /// The restored epoch that has yet to be compared with the sink's progress marker in Kafka. It is stored in the
    /// next checkpoint, so that a later run of the job does the check if this one does not.
    pub fn unchecked(&self) -> Option<u64> {
        self.unchecked
    }

    /// Adds the rows of an epoch, to be sent when its checkpoint has completed. Epochs must ascend.
    pub fn add(&mut self, epoch: u64, bytes: u64) {
        assert!(
            self.pending.back().is_none_or(|(last, _)| *last < epoch),
            "the epochs of a transactional id must be added in ascending order"
        );
        self.pending.push_back((epoch, bytes));
    }

    pub fn set_stamp(&mut self, epoch: u64, stamp: u64) {
        self.stamps.insert(epoch, stamp);
    }

    /// The oldest epoch with rows that are not known to be in Kafka.
    pub fn oldest(&self) -> Option<u64> {
        self.pending.front().map(|(epoch, _)| *epoch)
    }

    pub fn committed(&self) -> Option<CommitPosition> {
        self.committed
    }

    /// Whether a transaction of this duration has exceeded Kafka's timeout.
    pub fn is_over(&self, took_ms: u64) -> bool {
        self.budget.is_over(took_ms)
    }

    /// Whether the transactional id is fenced, and all rows up to the completed checkpoint epoch `permitted` are in Kafka.
    pub fn is_settled(&self, permitted: u64) -> bool {
        self.settled && !self.may_send(permitted)
    }

    fn may_send(&self, permitted: u64) -> bool {
        self.oldest().is_some_and(|epoch| epoch <= permitted)
    }

    /// Bytes of the oldest pending epoch that are in Kafka.
    fn skip(&self) -> u64 {
        match (self.oldest(), self.reached) {
            (Some(oldest), Some(CommitPosition { epoch, part: EpochPart::Bytes(bytes) })) if epoch == oldest => bytes,
            _ => 0,
        }
    }

    /// Bytes of the pending epochs' rows up to this commit position.
    fn bytes_upto(&self, upto: CommitPosition) -> u64 {
        self.pending.iter().map(|(epoch, bytes)| upto.end_in(*epoch).min(*bytes)).sum()
    }

    /// The end of the next transaction: it includes only completed epochs, and is small enough to be sent before it times out.
    fn upto(&self, permitted: u64) -> Option<CommitPosition> {
        let (first, bytes) = *self.pending.front().filter(|(epoch, _)| *epoch <= permitted)?;
        let limit = self.skip() + self.budget.bytes();
        if bytes > limit {
            return Some(CommitPosition { epoch: first, part: EpochPart::Bytes(limit) });
        }
        let mut sum = 0;
        let fits = self.pending.iter().take_while(|(epoch, of)| {
            sum += *of;
            *epoch <= permitted && sum <= limit
        });
        fits.last().map(|(epoch, _)| CommitPosition::whole(*epoch))
    }

    /// When the next action may become possible, if there is none now.
    pub fn wakes_at_ms(&self, permitted: u64) -> Option<u64> {
        if !self.settled || self.may_send(permitted) {
            return Some(self.not_before_ms);
        }
        self.refresh_at_ms
    }

    pub fn next(&self, permitted: u64, now_ms: u64) -> Option<Action> {
        if now_ms < self.not_before_ms {
            return None;
        }

        let refresh = self.committed.is_some() && self.refresh_at_ms.is_some_and(|at| at <= now_ms);
        let wanted = !self.settled || self.may_send(permitted) || refresh;
        match self.phase {
            _ if !wanted => None,
            Phase::Cold => Some(Action::Fence),
            Phase::Fenced => Some(Action::ReadMarker),
            Phase::Ready if self.may_send(permitted) || refresh => {
                self.upto(permitted).or(self.committed).map(|upto| Action::Commit { skip: self.skip(), upto })
            }
            Phase::Ready => None,
        }
    }

    /// Applies the result of an `action` from [`TransactionSlot::next`]. One action is executed at a time.
    pub fn step(&mut self, action: Action, event: Event, now_ms: u64) -> SlotOutcome {
        match (action, event) {
            (_, Event::Unknown) => {
                self.phase = Phase::Cold;
                let backoff = (BACKOFF_MS << self.attempts.min(7)).min(BACKOFF_MAX_MS);
                self.attempts += 1;
                self.not_before_ms = now_ms + backoff;
                if let Action::Commit { skip, upto } = action {
                    self.sent = self.sent.max(Some(upto.epoch));
                    self.budget.failed(self.bytes_upto(upto).saturating_sub(skip));
                }
                SlotOutcome::Nothing
            }
            (Action::Fence, Event::Fenced) => {
                self.phase = Phase::Fenced;
                SlotOutcome::Nothing
            }
            (Action::ReadMarker, Event::Marker(found)) => self.marker(found, None, now_ms),
            (Action::ReadMarker, Event::StampedMarker(found, stamp)) => self.marker(Some(found), Some(stamp), now_ms),
            (Action::Commit { skip, .. }, Event::Committed { upto, took_ms, twice }) => {
                self.attempts = 0;
                self.unchecked = None;
                if twice {
                    self.phase = Phase::Cold;
                }
                self.budget.carried(self.bytes_upto(upto).saturating_sub(skip), took_ms);
                self.refresh_at_ms = Some(now_ms + REFRESH_MS);
                self.stored(upto)
            }
            (action, event) => unreachable!("{event:?} answers {action:?}"),
        }
    }

    /// Ends the pause after a failed action, because its cause is removed.
    pub fn retry_now(&mut self) {
        (self.attempts, self.not_before_ms) = (0, 0);
    }

    /// Makes the next transaction use a new producer.
    pub fn replace_producer(&mut self) {
        self.phase = Phase::Cold;
    }

    /// Whether a marker was committed with this slot's pending rows of `epoch`.
    fn is_own_marker(&self, epoch: u64, stamp: Option<u64>) -> bool {
        if let Some(own_stamp) = self.stamps.get(&epoch) {
            return stamp == Some(*own_stamp);
        }

        // Checkpoints of earlier releases have no stamps, so the epoch must do. A job that may write rows twice sends
        // them again, rather than risk losing them.
        !self.allows_rewind && Some(epoch) <= self.sent && self.pending.iter().any(|(pending, _)| *pending == epoch)
    }

    fn marker(&mut self, found: Option<CommitPosition>, stamp: Option<u64>, now_ms: u64) -> SlotOutcome {
        self.phase = Phase::Ready;
        let known_before = std::mem::replace(&mut self.settled, true);
        // Planted bugs: a transaction with an unknown result is treated as aborted.
        if self.bugs.no_marker || (self.bugs.blind_retry && known_before) {
            return SlotOutcome::Nothing;
        }

        if let (Some(found), Some(restored)) = (found, self.unchecked)
            && found.epoch > restored
            && !self.is_own_marker(found.epoch, stamp)
        {
            if self.allows_rewind {
                // The marker covers only the restored rows. It stays unchecked until a transaction has replaced it.
                return self.stored(CommitPosition::whole(restored));
            }

            (self.phase, self.settled) = (Phase::Cold, false);
            return SlotOutcome::Rewound { restored, found };
        }

        self.unchecked = None;
        self.refresh_at_ms.get_or_insert(now_ms + REFRESH_FIRST_MS);
        match (found, self.committed) {
            (found, Some(known)) if found.is_none_or(|found| found < known) => {
                // Only for epochs up to `self.sent` is it unknown whether they are in Kafka: no earlier producer can
                // have sent newer ones.
                let doubtful = self.sent.filter(|sent| self.may_send(*sent));
                match (doubtful, self.on_lost) {
                    (Some(_), MarkerLostPolicy::Fail) => {
                        (self.phase, self.settled) = (Phase::Cold, false);
                        return SlotOutcome::MarkerLost { known, found };
                    }
                    (Some(sent), MarkerLostPolicy::AssumeCommitted) => {
                        let stored = self.stored(CommitPosition::whole(sent));
                        // From here on, trust the progress read from Kafka rather than the checkpoint.
                        self.committed = found;
                        return stored;
                    }
                    (Some(_), MarkerLostPolicy::AssumeLost) | (None, _) => self.committed = found,
                }
                SlotOutcome::Nothing
            }
            (Some(found), _) => self.stored(found),
            (None, _) => SlotOutcome::Nothing,
        }
    }

    fn stored(&mut self, upto: CommitPosition) -> SlotOutcome {
        while self.oldest().is_some_and(|epoch| CommitPosition::whole(epoch) <= upto) {
            self.pending.pop_front();
        }
        self.stamps.retain(|epoch, _| CommitPosition::whole(*epoch) > upto);
        self.committed = self.committed.max(Some(upto));
        self.reached = self.reached.max(Some(upto));
        SlotOutcome::Stored(upto)
    }
}

#[cfg(test)]
mod tests;
