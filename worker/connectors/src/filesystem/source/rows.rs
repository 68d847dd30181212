//! Decodes the rows of one file at a time into the batch that is being built.

use super::FilesystemSource;
use crate::error::{Error, ErrorContext, Result};
use crate::filesystem::reader::{BufferFillResult, FileChunkReader};
use crate::format::decode::{DecodeError, LINE_BYTES};
use crate::format::{DecodeStartPosition, DecodeStopReason};
use crate::metrics::SourceNotice;
use arrow_array::{RecordBatch, RecordBatchOptions};
use ef_proto::connector::OnError;
use std::sync::Arc;

/// A batch is emitted after this many undecodable rows were skipped, even if it is not full.
const ERRORS_MAX: usize = 1024;

impl FilesystemSource {
    /// Decodes rows of one input file into the current batch, until the batch is full or the file has no more rows for now.
    pub(in crate::filesystem) fn read(&mut self, index: usize, bytes: &mut u64) -> Result<()> {
        let following = self.monitor.is_some();
        let mut skipped_bytes = 0;
        loop {
            let input = &mut self.inputs[index];
            let partition = input.partition.as_mut().expect("only open partitions are read");
            if input.chunks.is_empty() {
                partition.done = true;
                return Ok(());
            }

            if partition.reader.is_none() {
                if !self.open_reader(index)? {
                    let partition = self.inputs[index].partition.as_mut().expect("as above");
                    partition.done = true;
                    return Ok(());
                }
                continue;
            }

            if partition.reader.as_mut().is_some_and(FileChunkReader::catch_up) {
                if !self.catch_up(index, &mut skipped_bytes)? {
                    break;
                }
                continue;
            }

            let grows = following && input.grows();
            let partition = input.partition.as_mut().expect("only open partitions are read");
            let reader = partition.reader.as_mut().expect("opened above");
            let mut is_continued = std::mem::replace(&mut input.used, self.polls) == self.polls;

            if input.form.is_none() {
                let handle = input.handle.as_ref().expect("open as long as its reader is");
                let form = reader.with_head(&input.file, handle, grows, |head| self.decoder.examine(head));
                input.form = match form {
                    Ok(form) => form.map(Arc::new),
                    Err(error) => return self.bad_row(index, error.line + 1, DecodeError { fatal: true, ..*error }),
                };
                let found = input.form.iter().flat_map(|form| &form.notes);
                self.notes.extend(
                    found.map(|what| SourceNotice { location: input.file.path.clone(), message: what.clone() }),
                );
                is_continued = false;
            }

            if input.form.is_some() && std::mem::take(&mut input.seeks) {
                self.seek_header(index)?;
                continue;
            }

            let chunk = &mut input.chunks[0];
            if let Some(form) = input.form.as_ref().filter(|_| !is_continued) {
                let grows = grows || !input.file.regular;
                self.decoder
                    .begin(form, DecodeStartPosition { offset: reader.offset, layout: chunk.layout.as_deref(), grows });
            }

            let from = reader.offset;
            let lines = chunk.lines;
            let mut last = false;
            if reader.is_discarding() {
                // While an overlong row is being skipped, the saved read position stays at its start until its end is found.
                let row_at = chunk.at.unwrap_or(0);
                if let Some((row, line_end)) = reader.skip_long_row(grows, self.decoder.on_error() == OnError::Fail) {
                    chunk.at = Some(reader.offset);
                    chunk.lines += line_end as u64;
                    let reason = format!("the row is longer than {} MiB", LINE_BYTES >> 20);
                    let error = DecodeError::new(0, 0, None, reason, &row);
                    let line = if chunk.start == 0 { lines + 1 } else { input.lines.at(row_at, &input.file.path)? };
                    self.bad_row(index, line, error)?;
                    continue;
                }

                skipped_bytes += reader.offset - from;
                if skipped_bytes > LINE_BYTES as u64 {
                    partition.rests = true;
                    break;
                }
            } else if input.form.is_some() {
                let window;
                (window, last) = reader.window();
                let decoded = self.decoder.decode(window, last && !grows);
                let notes = self.decoder.notes().into_iter();
                self.notes.extend(notes.map(|what| SourceNotice { location: input.file.path.clone(), message: what }));
                reader.consume(decoded.consumed);
                chunk.at = Some(reader.offset);
                chunk.lines += decoded.lines;
                if let Some(layout) = self.decoder.changed_layout() {
                    chunk.layout = Some(Box::new(layout));
                }

                // The advance scan for event-time order reports no errors, so it needs no exact line numbers.
                let in_file = chunk.start == 0 || self.prescan_read_bytes.is_some();
                let first = decoded.nulled.first.filter(|_| !std::mem::replace(&mut self.field_error_reported, true));
                self.field_errors += decoded.nulled.fields;

                let mut line_of = |error: &DecodeError| {
                    if in_file {
                        Ok(lines + error.line + 1)
                    } else {
                        input.lines.at(from + error.offset as u64, &input.file.path)
                    }
                };

                if let Some(error) = first {
                    let line = line_of(&error)?;
                    self.field_error = Some(format!("{} line {line}: {error}", input.file.path));
                }

                match decoded.stop {
                    DecodeStopReason::Full => break,
                    DecodeStopReason::Bad(error) => {
                        let line = line_of(&error)?;
                        self.bad_row(index, line, error)?;
                        if self.errors.len() >= ERRORS_MAX {
                            break;
                        }
                        continue;
                    }
                    DecodeStopReason::Input => {}
                }
            }

            // All bytes that were read are decoded.
            if !grows && (last || reader.finished()) {
                if following {
                    // End the byte range at the current offset: if the compressed file grows, the next directory scan
                    // notices that.
                    chunk.end = reader.offset;
                    input.seen = reader.raw_bytes();
                    input.cut = None;
                    partition.done = true;
                    break;
                }

                let done = input.chunks.pop_front();
                let end = done.as_ref().map_or(0, |chunk| chunk.end);
                if let Some(chunk) = &done {
                    input.headers = (reader.offset, chunk.layout.clone());
                }

                match input.chunks.front_mut() {
                    // The file's next chunk also belongs to this subtask, so continue with the same reader.
                    Some(next) if next.start == end && next.at.is_none() => {
                        next.at = Some(reader.offset);
                        next.layout = done.and_then(|chunk| chunk.layout);
                        reader.extend_to(next.end)?;
                    }
                    _ => {
                        *bytes += reader.take_bytes();
                        partition.reader = None;
                        if input.chunks.is_empty() {
                            input.handle = None;
                        }
                    }
                }
                continue;
            }

            match reader.fill()? {
                BufferFillResult::More => {}
                // A growing file has no more rows for now. The last row of any other file ends with the file.
                BufferFillResult::End if grows => {
                    input.seen = reader.offset + reader.window().0.len() as u64;
                    partition.quiet_since = Some((self.clock)());
                    break;
                }
                BufferFillResult::End => {}
                BufferFillResult::Later => {
                    partition.rests = true;
                    break;
                }
                BufferFillResult::Cut(error) => {
                    *bytes += reader.take_bytes();
                    self.cut(index, error)?;
                    break;
                }
                BufferFillResult::TooLong => reader.discard(),
            }
        }

        let input = &mut self.inputs[index];
        if let Some(reader) = input.partition.as_mut().and_then(|partition| partition.reader.as_mut()) {
            *bytes += reader.take_bytes();
        }
        if following { input.remember() } else { Ok(()) }
    }

    fn bad_row(&mut self, index: usize, line: u64, error: DecodeError) -> Result<()> {
        let path = &self.inputs[index].file.path;
        match self.decoder.on_error() {
            _ if self.prescan_read_bytes.is_some() && !error.fatal => Ok(()),
            OnError::Skip | OnError::Null if !error.fatal => {
                self.errors.push(&self.table, Some(path), Some(line), &error);
                Ok(())
            }
            _ => Err(Error::invalid(format!("{path} line {line}: {error}"))),
        }
    }

    /// Finishes the batch that is being built, and adds its METADATA columns.
    pub(in crate::filesystem) fn take_batch(&mut self, index: usize) -> Result<RecordBatch> {
        let batch = self.decoder.take()?;
        if self.metadata.is_empty() {
            return Ok(batch);
        }

        let rows = batch.num_rows();
        let cached = self
            .constants
            .as_ref()
            .is_some_and(|(of, columns)| *of == index && columns.first().is_some_and(|column| column.len() >= rows));

        if !cached {
            let file = &self.inputs[index].file;
            let mut columns = Vec::new();
            for (_, field, key) in &self.metadata {
                columns.push(crate::format::constant(field, &file.metadata(key), rows)?);
            }
            self.constants = Some((index, columns));
        }

        let (_, constants) = self.constants.as_ref().expect("made above");
        let mut columns = batch.columns().to_vec();
        for ((at, ..), column) in self.metadata.iter().zip(constants) {
            columns.insert(*at, column.slice(0, rows));
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).internal(|| "metadata columns".into())
    }
}
