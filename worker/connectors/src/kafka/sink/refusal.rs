//! Send errors that a new producer may avoid.
//!
//! A broker that has just started may not know a topic yet, and the library then fails the rows for this topic. And a
//! topic's 'max.message.bytes' limits whole batches, so the rows may fit into smaller batches. A batch with an
//! invalid record fails as a whole, so its records are sent one by one to find that record.

/// How long the sink retries while brokers report an existing topic as unknown: a rolling restart takes minutes.
const UNKNOWN_MS: u64 = 5 * 60 * 1000;

/// The library's 'batch.size', unless the table sets it.
pub const BATCH_BYTES: usize = 1_000_000;

/// Lower bound when 'batch.size' is reduced: below this size a batch holds only one record.
const BATCH_BYTES_MIN: usize = 1024;

/// A broker's rejection of records that a new producer may avoid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetriableRejection {
    /// The broker does not know the topic or the partition.
    Unknown,
    /// A batch was too large. `record`: size of its largest record, or 0 if not known.
    TooLarge { record: usize },
    /// A batch had an invalid record.
    Invalid,
}

/// The retry state for rows that a Kafka broker has rejected: since when the topic is unknown, and the reduced batch size.
#[derive(Clone, Copy, Debug)]
pub struct RejectionRetryState {
    unknown_since_ms: Option<u64>,
    batch_bytes: usize,
    /// Each record is sent in a batch of its own, to find an invalid one.
    is_isolating: bool,
}

impl RejectionRetryState {
    pub fn new(batch_bytes: usize) -> RejectionRetryState {
        RejectionRetryState { unknown_since_ms: None, batch_bytes, is_isolating: false }
    }

    /// The 'batch.size' of the next producer.
    pub fn batch_bytes(&self) -> usize {
        if self.is_isolating { 1 } else { self.batch_bytes }
    }

    /// Whether records are sent one by one, which is slow.
    pub fn is_isolating(&self) -> bool {
        self.is_isolating
    }

    /// Returns to full batches, which requires a new producer.
    pub fn end_isolation(&mut self) {
        self.is_isolating = false;
    }

    /// Resets the unknown-topic timer after the rejected rows were delivered.
    pub fn settled(&mut self) {
        self.unknown_since_ms = None;
    }

    /// Whether the rows should be retried with a new producer.
    pub fn allows(&mut self, refusal: RetriableRejection, now_ms: u64) -> bool {
        match refusal {
            RetriableRejection::Unknown => now_ms - *self.unknown_since_ms.get_or_insert(now_ms) < UNKNOWN_MS,
            RetriableRejection::Invalid => {
                self.is_isolating = true;
                true
            }
            // The record was alone in its batch, so smaller batches cannot help.
            RetriableRejection::TooLarge { record } if record > self.batch_bytes || self.batch_bytes == 1 => false,
            RetriableRejection::TooLarge { .. } => {
                let smaller = self.batch_bytes / 4;
                self.batch_bytes = if smaller < BATCH_BYTES_MIN { 1 } else { smaller };
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_topic_is_waited_for_some_minutes_each_time() {
        let mut tolerance = RejectionRetryState::new(BATCH_BYTES);
        for start in [0, 10 * UNKNOWN_MS] {
            assert!(tolerance.allows(RetriableRejection::Unknown, start));
            assert!(tolerance.allows(RetriableRejection::Unknown, start + UNKNOWN_MS - 1));
            assert!(!tolerance.allows(RetriableRejection::Unknown, start + UNKNOWN_MS));
            tolerance.settled();
        }
    }

    /// Splits rows into batches as librdkafka does: a record that exceeds the batch size gets a batch of its own.
    fn batches(rows: &[usize], bytes: usize) -> Vec<Vec<usize>> {
        let mut batches: Vec<Vec<usize>> = Vec::new();
        for row in rows {
            match batches.last_mut().filter(|last| last.iter().sum::<usize>() + row <= bytes) {
                Some(last) => last.push(*row),
                None => batches.push(vec![*row]),
            }
        }
        batches
    }

    proptest! {
        #[test]
        fn rows_pass_unless_one_alone_is_too_large(
            rows in prop::collection::vec(1..300_000usize, 1..50),
            limit in 1..1_000_000usize,
            sizes_are_known: bool,
        ) {
            let mut tolerance = RejectionRetryState::new(BATCH_BYTES);
            let passed = loop {
                let batches = batches(&rows, tolerance.batch_bytes());
                let Some(refused) = batches.iter().find(|batch| batch.iter().sum::<usize>() > limit) else { break true };
                let record = if sizes_are_known { refused.iter().copied().max().unwrap_or(0) } else { 0 };
                if !tolerance.allows(RetriableRejection::TooLarge { record }, 0) {
                    break false;
                }
            };
            prop_assert_eq!(passed, rows.iter().all(|row| *row <= limit));
        }
    }
}
