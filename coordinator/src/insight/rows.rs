//! The sampled rows of one table, held in the leader's memory.

use ef_proto::rpc::RowSample;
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
}

impl SampledRows {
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

        let bytes_max = TABLE_BYTES_MAX.min(BYTES_MAX / jobs.max(1));
        while self.rows.len() > ROWS_MAX || self.bytes > bytes_max {
            self.bytes -= self.rows.pop_front().map_or(0, |row| row.len());
            self.first += 1;
        }
    }
}
