//! Reads compressed files. Decompression always starts at the beginning of the file, even to resume in the middle, and
//! the data may be truncated.

use super::input::TruncatedArchive;
use super::reader::BufferFillResult;
use super::source::FilesystemSource;
use crate::error::{Error, Result};
use crate::format::decode::LINE_BYTES;

impl FilesystemSource {
    /// Decompresses and skips the start of a compressed file, which was already read before the file was reopened.
    /// Returns false if there is nothing more to do for now.
    pub(super) fn catch_up(&mut self, index: usize, skipped_bytes: &mut u64) -> Result<bool> {
        let following = self.monitor.is_some();
        let input = &mut self.inputs[index];
        let read_to = input.read_to();
        let partition = input.partition.as_mut().expect("only open partitions are read");
        let reader = partition.reader.as_mut().expect("a reader catches up");
        let from = reader.offset;
        let filled = reader.fill()?;
        let behind = reader.catch_up();
        *skipped_bytes += reader.offset - from;

        match filled {
            BufferFillResult::Cut(error) => self.cut(index, error).map(|()| false),
            // Reading was to continue in a compressed copy of a monitored file, but the copy ends before the read
            // position: it may have been made while the original still grew.
            BufferFillResult::End if following => {
                input.chunks[0].end = read_to;
                (input.seen, input.cut) = (reader.raw_bytes(), None);
                partition.done = true;
                Ok(false)
            }
            BufferFillResult::End => Err(reader.too_short()),
            _ if !behind => {
                if let Some(tail) = input.tail.filter(|tail| following && reader.differs(tail)) {
                    tracing::warn!(
                        "table \"{}\": file \"{}\" begins like a file that was read before, but differs \
                         before byte {}; it is read as a new file",
                        self.table,
                        input.file.path,
                        tail.from + tail.length
                    );
                    input.reset();
                }
                Ok(true)
            }
            filled => {
                partition.rests = *skipped_bytes > LINE_BYTES as u64 || matches!(filled, BufferFillResult::Later);
                Ok(!partition.rests)
            }
        }
    }

    /// Handles a compressed file whose data ends prematurely, after its complete rows were read. If the file is
    /// monitored, it may still be being written.
    pub(super) fn cut(&mut self, index: usize, error: Error) -> Result<()> {
        let input = &mut self.inputs[index];
        if self.monitor.is_some() {
            input.remember()?;
        }

        let partition = input.partition.as_mut().expect("only open partitions are read");
        let seen = partition.reader.take().map_or(0, |reader| reader.raw_bytes());
        if self.monitor.is_some() {
            let now = (self.clock)();
            let before = input.cut.take().filter(|_| input.seen == seen);
            input.cut = before.or(Some(TruncatedArchive { error, since: now, reported: false }));
            input.seen = seen;
            partition.quiet_since = Some(now);
            return Ok(());
        }

        if self.options.keep_truncated != Some(true) {
            return Err(Error::invalid(format!(
                "{error}; 'source.on-truncated-archive' = 'keep-rows' keeps the rows before the truncation \
                 and continues"
            )));
        }

        tracing::warn!("table \"{}\": {error}; the rows before the truncation are kept", self.table);
        input.chunks.clear();
        input.handle = None;
        partition.done = true;
        Ok(())
    }

    /// Reports a monitored compressed file that is truncated and has not grown for a while.
    pub(super) fn cut_off(&self, error: Error) -> Result<()> {
        if self.options.keep_truncated == Some(false) {
            return Err(error);
        }
        let table = &self.table;
        tracing::warn!(
            "table \"{table}\": {error}; the rows before the truncation are read, and more if the file still grows"
        );
        Ok(())
    }
}
