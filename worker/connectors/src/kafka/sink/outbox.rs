//! Unacknowledged rows, in the order in which they were written. A new producer resends them from the oldest on,
//! including later ones that were acknowledged, so that the last row of a key stays the last.

use super::record::KafkaProducerRecord;
use std::collections::VecDeque;

/// Acknowledged rows are removed from memory when they exceed this size and half of the buffer.
const LEFT_BYTES: usize = 256 << 10;

/// The records that the Kafka sink retains, from the oldest unacknowledged one on, so that a new producer can resend
/// them.
#[derive(Debug)]
pub struct UnacknowledgedRecords {
    /// The number of the oldest record.
    first: usize,
    records: VecDeque<Waiting>,
    /// The concatenated records. Those before `start` are acknowledged.
    bytes: Vec<u8>,
    start: usize,
}

/// The partition, size and acknowledgement status of a Kafka record that is retained for resending.
#[derive(Debug)]
struct Waiting {
    partition: Option<i32>,
    bytes: usize,
    is_acknowledged: bool,
    /// The broker has refused the record, so it is not resent.
    is_rejected: bool,
}

impl UnacknowledgedRecords {
    /// Numbers begin at 1, because [`super::deliveries::KafkaDeliveryReports`] does not report a record with the number 0.
    pub fn new() -> UnacknowledgedRecords {
        UnacknowledgedRecords { first: 1, records: VecDeque::new(), bytes: Vec::new(), start: 0 }
    }

    /// Adds a record and returns its number.
    pub fn push(&mut self, partition: Option<i32>, record: &KafkaProducerRecord<'_>) -> usize {
        let before = self.bytes.len();
        record.write(&mut self.bytes);
        let bytes = self.bytes.len() - before;
        self.records.push_back(Waiting { partition, bytes, is_acknowledged: false, is_rejected: false });
        self.next() - 1
    }

    /// The number of the next record.
    pub fn next(&self) -> usize {
        self.first + self.records.len()
    }

    /// All records before this number are acknowledged.
    pub fn first(&self) -> usize {
        self.first
    }

    /// Bytes of memory that the rows use.
    pub fn bytes(&self) -> usize {
        self.bytes.len() - self.start + self.records.len() * size_of::<Waiting>()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub fn acknowledge(&mut self, numbers: impl IntoIterator<Item = usize>) {
        for number in numbers {
            // A record that was sent twice is acknowledged twice, and may be removed already.
            let at = number.checked_sub(self.first);
            if let Some(waiting) = at.and_then(|at| self.records.get_mut(at)) {
                waiting.is_acknowledged = true;
            }
        }

        while let Some(waiting) = self.records.pop_front_if(|waiting| waiting.is_acknowledged) {
            self.start += waiting.bytes;
            self.first += 1;
        }

        if self.start > LEFT_BYTES && self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
    }

    /// Gives up a record that the broker has refused. False: an earlier copy of it was delivered or rejected.
    pub fn reject(&mut self, number: usize) -> bool {
        let waiting = number.checked_sub(self.first).and_then(|at| self.records.get_mut(at));
        let Some(waiting) = waiting.filter(|waiting| !waiting.is_acknowledged) else { return false };
        waiting.is_rejected = true;
        self.acknowledge([number]);
        true
    }

    /// Calls `f` with each record that is not rejected, its number and its partition, from the oldest on.
    pub fn each<E>(
        &self,
        mut f: impl FnMut(usize, Option<i32>, KafkaProducerRecord<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = &self.bytes[self.start..];
        for (number, waiting) in (self.first..).zip(&self.records) {
            let (record, length) = KafkaProducerRecord::read(rest).expect("written by `push`");
            if !waiting.is_rejected {
                f(number, waiting.partition, record)?;
            }
            rest = &rest[length..];
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn rejected_record_is_reported_once_and_not_resent() {
        let mut outbox = UnacknowledgedRecords::new();
        for _ in 0..4 {
            outbox.push(None, &KafkaProducerRecord { key: None, value: Some(b"v") });
        }
        outbox.acknowledge([3]);
        assert_eq!([2, 2, 3].map(|number| outbox.reject(number)), [true, false, false]);
        let mut resent = Vec::new();
        let all = outbox.each(|number, _, _| {
            resent.push(number);
            Ok::<(), ()>(())
        });
        assert_eq!((all, resent), (Ok(()), vec![1, 3, 4]));
        outbox.acknowledge([1]);
        assert!(outbox.reject(4) && outbox.is_empty());
    }

    #[test]
    fn resend_begins_at_the_oldest_unacknowledged_record() {
        let mut rng = SmallRng::seed_from_u64(7);
        let mut outbox = UnacknowledgedRecords::new();
        let mut acknowledged = vec![true];
        for _ in 0..5000 {
            let next = acknowledged.len();
            let value = vec![next as u8; rng.random_range(0..400)];
            assert_eq!(outbox.push(Some(next as i32), &KafkaProducerRecord { key: None, value: Some(&value) }), next);
            acknowledged.push(false);
            if rng.random_range(0..3) > 0 {
                let done = rng.random_range(acknowledged.len().saturating_sub(9).max(1)..acknowledged.len());
                acknowledged[done] = true;
                outbox.acknowledge([done]);
            }
            if rng.random_range(0..500) == 0 {
                let all = 1..acknowledged.len();
                acknowledged.fill(true);
                outbox.acknowledge(all);
                assert!(outbox.is_empty() && outbox.bytes() == 0);
            }
        }
        let oldest = acknowledged.iter().position(|done| !done).expect("some are left");
        let mut expected = oldest..acknowledged.len();
        let sent = outbox.each(|number, partition, record| {
            assert_eq!((Some(number), partition), (expected.next(), Some(number as i32)));
            assert!(record.value.expect("there").iter().all(|byte| *byte == number as u8));
            Ok::<(), ()>(())
        });
        assert_eq!((sent, expected.next(), outbox.first()), (Ok(()), None, oldest));
    }
}
