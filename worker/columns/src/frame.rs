//! The elements of a stream between operators.

use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;

/// Maximum rows, and approximate maximum bytes, of a batch. A source ends a batch at whichever limit it reaches first.
pub const BATCH_ROWS: usize = 8192;
pub const BATCH_BYTES: usize = 1 << 20;

/// Event time that no row reaches: the watermark at the end of a bounded input.
pub const END_OF_TIME: i64 = i64::MAX;

/// An element of the ordered stream on a channel: rows, a watermark, a barrier or a status.
#[derive(Clone, Debug)]
pub enum StreamElement {
    Data(RecordBatch),
    /// No row with an earlier event time (ms since the epoch) follows, except late ones. A row with exactly this time
    /// is not late.
    Watermark(i64),
    /// A watermark after which the sources have nothing more to read for now. Operators can then process rows with
    /// exactly this time without waiting for more of them.
    Settled(i64),
    Barrier(CheckpointBarrier),
    /// The channel is idle, and does not hold back the watermark until it next sends rows or a watermark. The value is
    /// how many milliseconds it has been silent, so that event time can advance with the clock once all channels are
    /// idle. `None`: it does not advance.
    Idle(Option<u64>),
    /// The end of the stream.
    End,
}

/// Whether a queued watermark may be dropped because a newer one directly follows it. The lowest value only marks a
/// channel as active, and operators that fill gaps need the last watermark before the final one.
pub fn can_replace_watermark(queued: i64, newer: i64) -> bool {
    queued <= newer && newer != END_OF_TIME
}

impl StreamElement {
    /// Whether this is an idle status that one of the channel's queued elements has already ended. If a task that is behind
    /// acted on it, other channels would make the queued rows late.
    pub fn is_outdated<'a>(&self, mut queued: impl Iterator<Item = &'a StreamElement>) -> bool {
        matches!(self, StreamElement::Idle(_))
            && queued.any(|element| matches!(element, StreamElement::Watermark(_) | StreamElement::Settled(_)))
    }
}

/// A checkpoint barrier: the marker in a stream that separates the rows of one checkpoint from those of the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointBarrier {
    pub epoch: Epoch,
    /// The last checkpoint that the source knew to be complete when this one began. A snapshot needs it to know which
    /// files it can reuse, and the barrier carries it because it may arrive before the coordinator's completion notice.
    pub completed: Epoch,
    /// The sequence number of the set of ML model versions that the job uses for the rows after this checkpoint
    /// barrier. 0: the job has no models.
    pub generation: u32,
}
