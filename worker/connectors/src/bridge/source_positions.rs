//! Recognises repeated rows by their position in the site's source. No I/O and no clock.
//!
//! A span is a range of offsets in a file or Kafka partition. A run is the rows that the site's query has produced from
//! one span; a filter may leave fewer rows than offsets.
//!
//! A site labels each run of rows with the span of the file or Kafka partition that it was read from. The parent
//! remembers how far each partition has arrived. A restored site cuts its runs elsewhere, so one of them is repeated
//! only in part. For that one, the site also numbers the rows that it sends from each partition.

use crate::SourceSpan;
use serde::{Deserialize, Serialize};

/// The number of partitions whose rows a site keeps numbering.
const NUMBERED_MAX: usize = 256;

/// Consecutive rows of a chunk that were read from one span.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SourceRun {
    #[prost(fixed64, tag = "1")]
    partition: u64,
    /// The span is the offsets `start..end`.
    #[prost(uint64, tag = "2")]
    start: u64,
    #[prost(uint64, tag = "3")]
    end: u64,
    /// The length of the partition after `end`.
    #[prost(uint64, tag = "4")]
    unread: u64,
    /// The number of rows that were sent from the partition before.
    #[prost(uint64, tag = "5")]
    first_row: u64,
    #[prost(uint64, tag = "6")]
    pub rows: u64,
}

/// Labels the rows of a site's next chunk.
#[derive(Default)]
pub struct SourceRunRecorder {
    /// Where the next rows come from.
    pub span: Option<SourceSpan>,
    /// Pairs of a partition and the number of rows sent from it, least recently read first. Part of the sink's
    /// checkpoints.
    pub sent_rows: Vec<(u64, u64)>,
    pub runs: Vec<SourceRun>,
}

impl SourceRunRecorder {
    /// Labels the next `rows` rows with the current span.
    pub fn record_rows(&mut self, rows: u64) {
        let Some(SourceSpan { partition, start, end, available }) = self.span else { return };
        let first_row = self.assign_row_numbers(partition, rows);

        // A run that continues the last one is merged with it.
        let mut run = SourceRun { partition, start, end, unread: available.saturating_sub(end), first_row, rows };
        if let Some(last) = self.runs.pop_if(|last| last.partition == partition && last.end <= end) {
            run = SourceRun { start: last.start, first_row: last.first_row, rows: last.rows + rows, ..run };
        }
        self.runs.push(run);
    }

    /// Numbers the next rows of a partition, and returns the number of the first.
    fn assign_row_numbers(&mut self, partition: u64, rows: u64) -> u64 {
        let (_, first_row) = match self.sent_rows.iter().rposition(|(other, _)| *other == partition) {
            Some(index) => self.sent_rows.remove(index),
            None => (partition, 0),
        };

        if self.sent_rows.len() == NUMBERED_MAX {
            self.sent_rows.remove(0);
        }
        self.sent_rows.push((partition, first_row + rows));
        first_row
    }
}

/// The offset up to which one source partition of a site has arrived, and the number of rows before it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct ArrivedPartition {
    id: u64,
    end: u64,
    rows: u64,
    /// The site was restored, and has not passed `end` again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    repeats: bool,
}

impl ArrivedPartition {
    fn is_replayed_by(&self, run: &SourceRun) -> bool {
        // A partition that is shorter than what has arrived was restored with the site, and may continue with other rows.
        let partition_length = run.end.saturating_add(run.unread);
        self.repeats && run.start < self.end && self.end <= partition_length
    }

    /// Whether the run follows what has arrived, or repeats a known number of its rows.
    fn explains(&self, run: &SourceRun) -> bool {
        let is_known_repeat =
            self.is_replayed_by(run) && (run.end <= self.end || self.count_overlapping_rows(run).is_some());
        run.start >= self.end || is_known_repeat
    }

    /// For a run that is repeated in part: if 50 rows had arrived and it begins with row 45, its first 5 are repeats.
    /// None: the site's row numbers do not match those that have arrived.
    fn count_overlapping_rows(&self, run: &SourceRun) -> Option<u64> {
        self.rows.checked_sub(run.first_row).filter(|overlap| *overlap <= run.rows)
    }
}

/// How far the partitions of one site have arrived, least recently read first. Part of the source's checkpoints.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ArrivedPositions(Vec<ArrivedPartition>);

impl ArrivedPositions {
    /// Records that the site was restored to an older state, so that it may repeat rows.
    pub fn expect_replay(&mut self) {
        for partition in &mut self.0 {
            partition.repeats = true;
        }
    }

    pub fn count_partitions(&self) -> usize {
        self.0.len()
    }

    /// Whether some partition has not been read past its old end since the restore. Such partitions are first.
    pub fn is_replaying(&self) -> bool {
        self.0.first().is_some_and(|partition| partition.repeats)
    }

    /// A restored site may read new files before old ones, which must not be forgotten meanwhile.
    fn widen_capacity(&self, capacity: usize) -> usize {
        if self.is_replaying() { 2 * capacity } else { capacity }
    }

    fn find_partition(&self, run: &SourceRun) -> Option<&ArrivedPartition> {
        self.0.iter().rfind(|partition| partition.id == run.partition)
    }

    /// Whether a restored site has read the run at offsets that had arrived, but perhaps from other content.
    pub fn is_ambiguous(&self, run: &SourceRun) -> bool {
        self.find_partition(run).is_some_and(|arrived| arrived.repeats && !arrived.explains(run))
    }

    /// Whether recording this run finds all its repeats, and forgets no row that has arrived.
    pub fn can_record_exactly(&self, run: &SourceRun, capacity: usize) -> bool {
        let capacity = self.widen_capacity(capacity);
        match self.find_partition(run) {
            Some(arrived) => self.0.len() <= capacity && arrived.explains(run),
            None => self.0.len() < capacity,
        }
    }

    /// Records a run, and returns how many of its first rows have arrived before. Remembers `capacity` partitions.
    pub fn record_run_and_count_repeats(&mut self, run: &SourceRun, capacity: usize) -> u64 {
        let capacity = self.widen_capacity(capacity);
        let ArrivedPositions(partitions) = self;
        let mut repeated_rows = 0;

        if let Some(index) = partitions.iter().rposition(|partition| partition.id == run.partition) {
            let arrived = partitions[index];
            if arrived.is_replayed_by(run) {
                if run.end <= arrived.end {
                    return run.rows;
                }

                repeated_rows = arrived.count_overlapping_rows(run).unwrap_or(0);
            }
            partitions.remove(index);
        }

        let rows = run.first_row.saturating_add(run.rows);
        partitions.push(ArrivedPartition { id: run.partition, end: run.end, rows, repeats: false });
        partitions.drain(..partitions.len().saturating_sub(capacity));
        repeated_rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// Sends the offsets of a span that pass a filter, and returns those that the parent accepts.
    fn send(recorder: &mut SourceRunRecorder, arrived: &mut ArrivedPositions, span: SourceSpan) -> Vec<u64> {
        let offsets: Vec<u64> = (span.start..span.end).filter(|offset| offset % 3 > 0).collect();
        recorder.span = Some(span);
        recorder.record_rows(offsets.len() as u64);
        let repeated = arrived.record_run_and_count_repeats(&recorder.runs.pop().expect("a run"), 8);
        offsets[repeated as usize..].to_vec()
    }

    #[test]
    fn each_row_arrives_once_however_a_restored_site_cuts_its_batches() {
        for seed in 0..200 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut recorder = SourceRunRecorder::default();
            let mut arrived = ArrivedPositions::default();
            let mut next = [0; 3];
            let mut image = (next, Vec::new());
            let mut accepted = [const { Vec::new() }; 3];
            while next != [100; 3] {
                match random.random_range(0..20) {
                    0 | 1 => image = (next, recorder.sent_rows.clone()),
                    2 => {
                        (next, recorder.sent_rows) = image.clone();
                        arrived.expect_replay();
                    }
                    step => {
                        let partition = step % 3;
                        let end = 100.min(next[partition] + random.random_range(1..20));
                        let start = std::mem::replace(&mut next[partition], end);
                        let span = SourceSpan { partition: partition as u64, start, end, available: 100 };
                        accepted[partition].extend(send(&mut recorder, &mut arrived, span));
                    }
                }
            }
            for offsets in accepted {
                assert!(offsets.into_iter().eq((0..100).filter(|offset| offset % 3 > 0)), "seed {seed}");
            }
        }
    }

    #[test]
    fn file_that_was_restored_with_the_site_may_have_new_rows_at_old_offsets() {
        let mut arrived = ArrivedPositions::default();
        let span = |end| SourceSpan { partition: 1, start: 0, end, available: end };
        send(&mut SourceRunRecorder::default(), &mut arrived, span(50));
        arrived.expect_replay();
        assert_eq!(send(&mut SourceRunRecorder::default(), &mut arrived, span(3)), [1, 2]);
    }
}
