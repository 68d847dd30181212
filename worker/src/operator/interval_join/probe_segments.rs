//! Matches a batch of one input with the other input's rows in segments.
//!
//! Each segment that the batch's intervals reach is read once. The rows of several segments are collected in
//! `probed_rows` and joined together. A segment is written back only if one of its rows has got its first match.

use super::probe::CandidateMatch;
use super::rows::{BufferedJoinRow, HELD_MATCHES, opposite_side};
use super::{IntervalJoinInput, IntervalJoinOperator};
use crate::error::Result;
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::operator::OperatorContext;
use crate::operator::state::AnyKeyedState;
use crate::operator::time_segments::Segment;
use std::ops::Range;

/// A row of the batch, and the expiry times of the rows that it can match, both included.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ProbingRow {
    slot: u32,
    earliest_ms: i64,
    latest_ms: i64,
    batch_row: u32,
}

/// A segment that has been read into `probed_rows`.
struct ProbedSegment<'a> {
    segment: Segment,
    slot: u32,
    rows: Range<usize>,
    /// How many of its rows had matched when it was read.
    matched_rows: usize,
    probing_rows: &'a [ProbingRow],
}

impl IntervalJoinOperator {
    pub(super) fn probe_segments(
        &mut self,
        input: &IntervalJoinInput<'_>,
        has_matched: &mut [bool],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let probing_rows = self.list_probing_rows(input);
        let read_bytes_max = self.segment_limits().read_bytes.min(BATCH_BYTES / 4);
        let mut probed = Vec::new();
        let mut read_bytes = 0;

        for key_rows in probing_rows.chunk_by(|row, next| row.slot == next.slot) {
            let slot = key_rows[0].slot;
            let roots = self.state.entry(slot).segment_roots(opposite_side(input.side));
            let mut segments = Vec::new();
            self.open_segment_store(slot, context.store).find_segments(
                roots,
                &|segment| !find_rows_reaching_segment(key_rows, segment).is_empty(),
                &mut segments,
            )?;

            for segment in segments {
                let start = self.probed_rows.len();
                self.open_segment_store(slot, context.store).read_rows(&segment, &mut self.probed_rows)?;
                probed.push(ProbedSegment {
                    segment,
                    slot,
                    rows: start..self.probed_rows.len(),
                    matched_rows: count_matched_rows(&self.probed_rows[start..]),
                    probing_rows: find_rows_reaching_segment(key_rows, &segment),
                });

                read_bytes += segment.bytes as usize;
                if read_bytes >= read_bytes_max {
                    self.join_probed_segments(input, &std::mem::take(&mut probed), has_matched, context)?;
                    read_bytes = 0;
                }
            }
        }

        self.join_probed_segments(input, &probed, has_matched, context)
    }

    /// The batch's rows whose intervals overlap the times in their key's segments, by key and time.
    fn list_probing_rows(&self, input: &IntervalJoinInput<'_>) -> Vec<ProbingRow> {
        let mut probing_rows = Vec::new();
        for (&batch_row, &slot) in input.joinable_rows.iter().zip(input.slots) {
            let roots = self.state.entry(slot).segment_roots(opposite_side(input.side));
            let Some((first, last)) = roots.first().zip(roots.last()) else { continue };
            let Some(time_ms) = input.times_ms[batch_row as usize] else { continue };

            // A late row must not match the expired rows that a segment still holds.
            let earliest_ms = time_ms.max(self.watermark.saturating_add(1));
            let latest_ms = time_ms.saturating_add(self.interval_width_ms());
            if earliest_ms.max(first.first_ms) <= latest_ms.min(last.last_ms) {
                probing_rows.push(ProbingRow { slot, earliest_ms, latest_ms, batch_row });
            }
        }

        probing_rows.sort_unstable();
        probing_rows
    }

    /// Joins the rows in `probed_rows`, stores their new matches, and removes them from memory.
    fn join_probed_segments(
        &mut self,
        input: &IntervalJoinInput<'_>,
        probed: &[ProbedSegment<'_>],
        has_matched: &mut [bool],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut candidates = Vec::new();
        for ProbedSegment { rows, probing_rows, .. } in probed {
            for &ProbingRow { slot, earliest_ms, latest_ms, batch_row } in *probing_rows {
                let segment_rows = &self.probed_rows[rows.clone()];
                let start = rows.start + segment_rows.partition_point(|row| row.until_ms < earliest_ms);
                let end = rows.start + segment_rows.partition_point(|row| row.until_ms <= latest_ms);

                for buffered_row in start as u32..end as u32 {
                    candidates.push(CandidateMatch { batch_row, slot, buffered_row });
                    if candidates.len() == BATCH_ROWS {
                        self.join_candidates_within_memory(input, &candidates, has_matched, context)?;
                        candidates.clear();
                    }
                }
            }
        }
        self.join_candidates_within_memory(input, &candidates, has_matched, context)?;

        for ProbedSegment { segment, slot, rows, matched_rows, .. } in probed {
            let rows = &self.probed_rows[rows.clone()];
            if count_matched_rows(rows) != *matched_rows {
                self.open_segment_store(*slot, context.store).write_rows(segment, rows)?;
            }
        }
        self.probed_rows.clear();
        Ok(())
    }

    /// Joins these pairs, and moves held matches to segments: one row can have more matches than fit in memory.
    fn join_candidates_within_memory(
        &mut self,
        input: &IntervalJoinInput<'_>,
        candidates: &[CandidateMatch],
        has_matched: &mut [bool],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.join_candidates(input, candidates, has_matched, context)?;

        if self.horizon_side.is_some() && self.state.memory_bytes() > self.memory_share {
            for key_pairs in candidates.chunk_by(|pair, next| pair.slot == next.slot) {
                self.move_side_to_segments(key_pairs[0].slot, HELD_MATCHES, context.store)?;
            }
        }
        Ok(())
    }
}

/// Selects the rows of one key whose intervals overlap a segment. Both ends of their intervals ascend.
fn find_rows_reaching_segment<'a>(rows: &'a [ProbingRow], segment: &Segment) -> &'a [ProbingRow] {
    let rows = &rows[rows.partition_point(|row| row.latest_ms < segment.first_ms)..];
    &rows[..rows.partition_point(|row| row.earliest_ms <= segment.last_ms)]
}

fn count_matched_rows(rows: &[BufferedJoinRow]) -> usize {
    rows.iter().filter(|row| row.has_matched).count()
}
