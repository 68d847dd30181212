//! Decodes runs of regular lines a column at a time: CSV records, and flat JSON objects that repeat the same keys.
//!
//! A block of lines is split at its separators with SIMD instructions (`ef_scan`). Then each column is converted in a
//! loop for its type (`values`), in which no value has to wait for the end of the one before. The split is only a guess:
//! a format checks every byte of a line before it accepts it. The first line that is not regular ends the run and goes to
//! the format's general parser, which alone reports errors. So both ways give the same rows and the same batches.

mod strings;
#[cfg(test)]
mod tests;
mod values;

pub(super) use ef_scan::ValueSpan;
pub(super) use strings::Quoting;
pub(super) use values::{append_values, count_valid};

use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use ef_scan::separators;

/// The fields of a block. Their positions and bytes should stay in the CPU cache while the columns are converted.
const BLOCK_FIELDS: usize = 1024;
/// A block of wide lines has more fields, so that the loop for each column is worth starting.
const BLOCK_LINES_MIN: usize = 32;
const BLOCK_BYTES: usize = 64 << 10;

/// A shorter run does not pay for splitting its block.
const RUN_LINES_MIN: usize = 8;

/// After short runs, the general parser gets twice as many lines each time, up to this number.
const PAUSE_LINES_MAX: usize = 4096;

/// Splits blocks of lines into fields. It adapts their size to the length of the runs, and pauses if the input has none.
#[derive(Default)]
pub(super) struct LineBlockSplitter {
    /// The start of each field, line by line, and then the start of the next line.
    starts: Vec<u32>,
    fields: usize,
    /// The number of lines in the last block, and whether an irregular line follows them.
    lines: usize,
    is_cut: bool,
    last_run: usize,
    /// The number of lines left to the general parser, and what that number was at first.
    pause: usize,
    last_pause: usize,
    #[cfg(test)]
    pub decoded_lines: usize,
}

impl LineBlockSplitter {
    /// Whether to try a run at the next line. Each call stands for one line of a pause.
    #[inline]
    pub fn is_due(&mut self) -> bool {
        let is_due = self.pause == 0;
        self.pause -= usize::from(!is_due);
        // Standalone binaries mostly read messages, and leave this code out for its size.
        is_due && ef_proto::features::CLUSTER
    }

    /// Splits the first lines of `input`, as long as each has this many fields and fits into a batch that already has
    /// `rows` rows from `bytes` bytes. Returns their number.
    pub fn split(&mut self, input: &[u8], delimiter: u8, fields: usize, (rows, bytes): (usize, usize)) -> usize {
        let most = (BLOCK_FIELDS / fields).max(1).next_multiple_of(BLOCK_LINES_MIN);
        let wanted = (2 * self.last_run.max(RUN_LINES_MIN)).min(most).min(BATCH_ROWS - rows);
        let block = &input[..input.len().min(BLOCK_BYTES).min(BATCH_BYTES - bytes)];
        let found = separators::find(block, delimiter, wanted * fields, &mut self.starts);
        let ends_line = |start: &u32| block[*start as usize - 1] == b'\n';
        let is_regular = |line: &&[u32]| ends_line(&line[fields - 1]) && !line[..fields - 1].iter().any(ends_line);
        let lines = self.starts[1..=found].chunks_exact(fields).take(wanted);
        (self.fields, self.lines) = (fields, lines.clone().take_while(is_regular).count());
        self.is_cut = self.lines < lines.len() || self.lines == 0;
        self.lines
    }

    /// Field `index` of each of the first `lines` lines, without its separator.
    #[inline]
    pub fn field(&self, index: usize, lines: usize) -> impl Iterator<Item = ValueSpan> {
        let starts = &self.starts[..=lines * self.fields];
        let ends = starts[1..].chunks_exact(self.fields);
        starts.chunks_exact(self.fields).zip(ends).map(move |(starts, ends)| (starts[index], ends[index] - 1))
    }

    /// Records that the first `lines` lines of the block were decoded, and returns their length in bytes.
    pub fn finish(&mut self, lines: usize) -> usize {
        if lines < self.lines || self.is_cut {
            if lines < RUN_LINES_MIN && self.last_run < RUN_LINES_MIN {
                self.back_off();
            } else {
                (self.pause, self.last_pause) = (1, 0);
            }
        }

        self.last_run = lines;
        #[cfg(test)]
        {
            self.decoded_lines += lines;
        }
        self.starts[lines * self.fields] as usize
    }

    /// Records that the next lines are unlikely to be regular.
    pub fn back_off(&mut self) {
        self.last_pause = (2 * self.last_pause).clamp(1, PAUSE_LINES_MAX);
        self.pause = self.last_pause;
    }

    /// Leaves all lines to the general parser.
    #[cfg(test)]
    pub fn disable(&mut self) {
        self.pause = usize::MAX;
    }
}
