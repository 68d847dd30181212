//! The sampled rows of one table, held in the leader's memory.

use super::current_table::ReportedParts;
use ef_proto::ids::Incarnation;
use ef_proto::rpc::RowSample;
use ef_proto::wire::generated::results::RecentRows;
use std::collections::VecDeque;

pub const ROWS_MAX: usize = 300;

/// Memory limits for sampled rows: of all tables together, and of one table.
const BYTES_MAX: usize = 32 << 20;
const TABLE_BYTES_MAX: usize = 256 << 10;

/// Recent rows sampled from one source or sink, for display in the web UI.
#[derive(Debug, Default)]
pub struct SampledRows {
    pub rows: VecDeque<String>,
    bytes: usize,
    /// The sequence number of the oldest retained row.
    pub first: u64,
    pub skipped: u64,
    /// When the workers were last asked to sample this table's rows.
    pub asked_ms: u64,
    series: Option<SeriesStart>,
    pub result: ReportedParts,
}

/// The start of a *series*: a period in which each row of a table is either sampled or counted as skipped.
#[derive(Debug)]
struct SeriesStart {
    at_ms: u64,
    incarnation: Incarnation,
    first: u64,
    skipped: u64,
}

/// The memory limit for the rows of one table, in a cluster with this many jobs.
pub fn compute_table_bytes_max(jobs: usize) -> usize {
    TABLE_BYTES_MAX.min(BYTES_MAX / jobs.max(1))
}

impl SampledRows {
    /// Starts a series, unless this deployment has one.
    pub fn continue_series(&mut self, incarnation: Incarnation, now: u64) {
        if self.series.as_ref().is_none_or(|series| series.incarnation != incarnation) {
            let first = self.first + self.rows.len() as u64;
            self.series = Some(SeriesStart { at_ms: now, incarnation, first, skipped: self.skipped });
        }
    }

    /// Records that rows may have passed unseen, so that the retained ones are no longer the latest.
    pub fn end_series(&mut self) {
        self.series = None;
    }

    /// Empty if the table runs in another `incarnation` than the series.
    pub fn list_series(&self, incarnation: Option<Incarnation>) -> RecentRows {
        let series = self.series.as_ref().filter(|start| incarnation.is_none_or(|it| it == start.incarnation));
        let Some(start) = series else { return RecentRows::default() };
        RecentRows {
            rows: self.rows.iter().skip(start.first.saturating_sub(self.first) as usize).cloned().collect(),
            series: format!("{}-{}", start.incarnation, start.at_ms),
            first: self.first.saturating_sub(start.first),
            skipped: self.skipped - start.skipped,
            ..RecentRows::default()
        }
    }

    /// Stores sampled rows of a table for the web UI. The memory limit is shared among `jobs` jobs. With `keeps_first`,
    /// the earliest rows are retained and later ones only counted.
    pub fn store_row_sample(&mut self, sample: RowSample, jobs: usize, keeps_first: bool) {
        self.skipped += sample.skipped;
        for row in sample.rows {
            if keeps_first && self.rows.len() >= RowSample::ROWS as usize {
                self.skipped += 1;
                continue;
            }
            self.bytes += row.len();
            self.rows.push_back(row);
        }

        let bytes_max = compute_table_bytes_max(jobs);
        while self.rows.len() > ROWS_MAX || self.bytes > bytes_max {
            self.bytes -= self.rows.pop_front().map_or(0, |row| row.len());
            self.first += 1;
        }
    }
}
