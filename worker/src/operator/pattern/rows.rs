//! The rows that a key's `MATCH_RECOGNIZE` matches need, each stored once and numbered consecutively, and the path by
//! which a match refers to them. For example, the path "start 7, a × 2, b × 1" assigns rows 7 and 8 to `a`, and row 9
//! to `b`.

use super::rules::PatternAutomaton;
use crate::error::{Error, Result};
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::time_order::reserve_first_row;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::{MatchSkipStrategy, PatternItem, PatternItemKind};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;

/// The estimated memory per row, without the allocation of a long one.
const ROW_OVERHEAD_BYTES: usize = 96;

/// A row that `MATCH_RECOGNIZE` retains for partial or pending matches.
pub struct BufferedPatternRow {
    pub time_ms: i64,
    /// A bit for each pattern variable whose condition the row satisfies. Used if all conditions read only the current
    /// row.
    pub variable_mask: u64,
    /// The row in Arrow's row format.
    pub bytes: InlineBytes<46>,
}

/// The consecutively numbered rows of one key that its partial and pending matches still need.
#[derive(Default)]
pub struct PatternRowBuffer {
    /// The sequence number of the first retained row.
    pub first_row_number: u64,
    rows: VecDeque<BufferedPatternRow>,
    row_bytes: usize,
    pub decoded_columns: Option<DecodedPatternColumns>,
}

/// A range of the rows buffered by `MATCH_RECOGNIZE`, decoded into columns. They are cached because many partial
/// matches may read them on every new row.
pub struct DecodedPatternColumns {
    pub start: u64,
    /// The number of the first row in the recently decoded columns (`recent`); earlier rows are in `older`.
    pub recent_start: u64,
    pub end: u64,
    pub older: Vec<ArrayRef>,
    /// The columns of the most recent rows. They are kept apart so that appending a row rarely copies the columns of
    /// older rows.
    pub recent: Vec<ArrayRef>,
}

impl PatternRowBuffer {
    /// Creates an empty buffer whose next row gets the number `first`.
    pub fn starting_at(first: u64) -> PatternRowBuffer {
        PatternRowBuffer { first_row_number: first, ..PatternRowBuffer::default() }
    }

    pub fn push(&mut self, mut row: BufferedPatternRow) {
        // Keep times monotonic: the processing clock may jump back.
        row.time_ms = self.rows.back().map_or(row.time_ms, |last| last.time_ms.max(row.time_ms));
        self.row_bytes += row.bytes.allocated_bytes() + ROW_OVERHEAD_BYTES;
        // Many keys have only one row, so avoid allocating capacity for more.
        reserve_first_row(&mut self.rows);
        self.rows.push_back(row);
    }

    pub fn get(&self, number: u64) -> &BufferedPatternRow {
        &self.rows[(number - self.first_row_number) as usize]
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &BufferedPatternRow> {
        self.rows.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut BufferedPatternRow> {
        self.rows.iter_mut()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The sequence number that the next row will get.
    pub fn next_row_number(&self) -> u64 {
        self.first_row_number + self.rows.len() as u64
    }

    /// The number of the first row that is less than `age_ms` old at `now_ms`.
    pub fn first_row_younger_than(&self, age_ms: u64, now_ms: i64) -> u64 {
        let is_too_old = |row: &BufferedPatternRow| row.time_ms.saturating_add_unsigned(age_ms) <= now_ms;
        // Check the oldest row first: usually no row has expired, or all have.
        match self.rows.front() {
            Some(first) if is_too_old(first) => self.first_row_number + self.rows.partition_point(is_too_old) as u64,
            _ => self.first_row_number,
        }
    }

    /// Drops the rows before row number `first_needed`.
    pub fn drop_rows_before(&mut self, first_needed: u64) {
        while self.first_row_number < first_needed
            && let Some(row) = self.rows.pop_front()
        {
            self.row_bytes -= row.bytes.allocated_bytes() + ROW_OVERHEAD_BYTES;
            self.first_row_number += 1;
        }
        if self.rows.is_empty() {
            // The empty row buffer need not be shrunk: it is freed when its key is removed, after the batch.
            self.decoded_columns = None;
        }
    }

    pub fn heap_bytes(&self) -> usize {
        let Some(decoded) = &self.decoded_columns else { return self.row_bytes };
        let columns = decoded.older.iter().chain(&decoded.recent);
        self.row_bytes + columns.map(|column| column.get_array_memory_size()).sum::<usize>()
    }
}

/// The assignment of a match's consecutive rows to pattern variables. Variables occur in pattern order, so each needs
/// only a row count.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MatchPath {
    /// The sequence number of the match's first row.
    pub start: u64,
    /// Each pattern variable with the number of rows assigned to it, which is at least one.
    pub variable_counts: SmallVec<(u8, u32), 3>,
}

impl MatchPath {
    pub fn starting_at(start: u64) -> MatchPath {
        MatchPath { start, variable_counts: SmallVec::new() }
    }

    /// The number of the row after the match's last.
    pub fn end_row(&self) -> u64 {
        self.start + self.variable_counts.iter().map(|(_, count)| u64::from(*count)).sum::<u64>()
    }

    /// The pattern variable of the match's last row. None if the match has no rows yet.
    #[inline]
    pub fn last_variable(&self) -> Option<u8> {
        self.variable_counts.last().map(|(variable, _)| *variable)
    }

    /// Assigns more rows to the last pattern variable, so that the match's row range ends at `end`.
    pub fn extended_to(mut self, end: u64) -> MatchPath {
        let extra_rows = end - self.end_row();
        if let Some((_, count)) = self.variable_counts.last_mut() {
            *count += extra_rows as u32;
        }
        self
    }

    /// Appends one row that matched `variable`.
    pub fn push_row(&mut self, variable: u8) {
        match self.variable_counts.last_mut() {
            Some((last, count)) if *last == variable => *count += 1,
            _ => self.variable_counts.push((variable, 1)),
        }
    }

    /// The numbers of the rows assigned to a pattern variable, or of all the match's rows if None.
    ///
    /// While a DEFINE condition is tested, the tested row is not in the path yet. `next_row_variable` is then the
    /// condition's variable, and that row counts as assigned to it.
    pub fn variable_row_range(&self, variable: Option<usize>, next_row_variable: Option<usize>) -> Range<u64> {
        let Some(variable) = variable else {
            return self.start..self.end_row() + u64::from(next_row_variable.is_some());
        };
        let extra_rows = u64::from(next_row_variable == Some(variable));
        let mut part_start = self.start;
        for (part_variable, count) in &self.variable_counts {
            if usize::from(*part_variable) == variable {
                return part_start..part_start + u64::from(*count) + extra_rows;
            }
            part_start += u64::from(*count);
        }
        // The variable has no rows yet, so its range is empty or has only the next row.
        part_start..part_start + extra_rows
    }

    /// The number of the row that a FIRST or LAST item reads; see [`MatchPath::variable_row_range`] for
    /// `next_row_variable`.
    #[inline]
    pub fn find_item_row(&self, item: &PatternItem, next_row_variable: Option<usize>) -> Option<u64> {
        let rows = self.variable_row_range(item.variable, next_row_variable);
        match &item.kind {
            PatternItemKind::First(first) => rows.start.checked_add(first.offset).filter(|row| *row < rows.end),
            PatternItemKind::Last(last) => (last.offset < rows.end - rows.start).then(|| rows.end - 1 - last.offset),
            PatternItemKind::Aggregate(_) => None,
        }
    }

    /// The first row at which the next match may start, by AFTER MATCH SKIP.
    pub fn next_match_start(&self, automaton: &PatternAutomaton) -> Result<u64> {
        let rows = self.variable_row_range(automaton.skip_variable, None);
        let next_start = match automaton.skip {
            MatchSkipStrategy::PastLast => return Ok(self.end_row()),
            MatchSkipStrategy::ToNext => return Ok(self.start + 1),
            MatchSkipStrategy::ToFirst | MatchSkipStrategy::ToLast if rows.is_empty() => {
                return Err(Error::invalid("AFTER MATCH SKIP TO names a variable that has no row in the match"));
            }
            MatchSkipStrategy::ToFirst => rows.start,
            MatchSkipStrategy::ToLast => rows.end - 1,
        };

        if next_start == self.start {
            let message = "AFTER MATCH SKIP TO the first row of a match is not possible: the same match would be found \
             endlessly";
            return Err(Error::invalid(message));
        }
        Ok(next_start)
    }
}
