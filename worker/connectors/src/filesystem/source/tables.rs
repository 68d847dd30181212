//! Finds further headers in a file without decoding its rows. This determines which header applies to a chunk when
//! other subtasks read the preceding chunks, and whether the file has a second table, whose rows usually restart at the
//! first table's time.
//!
//! Most files have one header, so the bytes are only searched for one of its words. Each line that contains the word is
//! then decoded as the reader would decode it.

use super::FilesystemSource;
use crate::error::{ErrorContext, Result};
use crate::filesystem::listing;
use crate::format::CsvLayout;
use crate::format::{DecodeStartPosition, DetectedFileFormat, RowDecoder, decoder};
use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const BLOCK_BYTES: usize = 256 << 10;

/// Larger files are only sampled for further CSV headers, because searching all their bytes takes too long.
const SEARCHED_BYTES: u64 = 16 << 20;

/// Further headers in a CSV file are found by searching for a word of the first header. The search stops after this
/// many matching lines that are not headers.
const OTHERS_MAX: usize = 64;

impl FilesystemSource {
    /// Finds the last CSV header before the byte range that is about to be read, and stores that header's column layout
    /// with the range.
    pub(in crate::filesystem) fn seek_header(&mut self, index: usize) -> Result<()> {
        let mut decoder = decoder(&self.format.0, &self.format.1)?;
        let input = &mut self.inputs[index];
        let (Some(form), Some(handle), Some(chunk)) = (&input.form, &input.handle, input.chunks.front_mut()) else {
            return Ok(());
        };

        let upto = chunk.at.unwrap_or(chunk.start);
        // Resume the previous search for CSV headers only if it stopped before this byte range: an out-of-order file is
        // not read front to back.
        let known = Some(std::mem::take(&mut input.headers)).filter(|(from, _)| *from <= upto);
        let (from, layout) = known.unwrap_or_default();
        let mut search = Search { decoder: &mut *decoder, form, layout, others: 0 };
        search.run(handle, from, upto, usize::MAX).invalid(|| format!("file \"{}\"", input.file.path))?;
        chunk.layout = search.layout;
        input.headers = (upto, chunk.layout.clone());

        // Mark the file as not the one last read, so that the decoder restarts with its new CSV layout.
        input.used = 0;
        Ok(())
    }

    /// Whether a CSV file has a second header. Errors are ignored here: they are reported when the file is read.
    pub(in crate::filesystem) fn has_tables(&self, index: usize) -> bool {
        let input = &self.inputs[index];
        let (Some(form), true) = (&input.form, input.file.size <= SEARCHED_BYTES) else { return false };
        let (Ok(mut decoder), Ok(handle)) = (decoder(&self.format.0, &self.format.1), listing::open(&input.file.path))
        else {
            return false;
        };
        let mut search = Search { decoder: &mut *decoder, form, layout: None, others: 0 };
        let found = search.run(&handle, 0, input.file.size, OTHERS_MAX);
        found.is_ok() && search.layout.is_some()
    }
}

/// The state of a search for further CSV headers in a file.
struct Search<'a> {
    decoder: &'a mut dyn RowDecoder,
    form: &'a Arc<DetectedFileFormat>,
    /// The CSV layout of the last header found; None if the file's first header still applies.
    layout: Option<Box<CsvLayout>>,
    others: usize,
}

impl Search<'_> {
    /// Searches the file's bytes from `at` to `upto` for CSV headers, and stops after `others` lines that only resemble one.
    fn run(&mut self, file: &fs::File, mut at: u64, upto: u64, others: usize) -> std::io::Result<()> {
        let Some(mark) = self.form.header_mark().filter(|_| at < upto) else { return Ok(()) };
        let finder = memchr::memmem::Finder::new(&mark);
        let mut block = vec![0; BLOCK_BYTES];
        while at < upto && self.others < others {
            let length = block.len().min((upto - at) as usize);
            let text = &mut block[..length];
            file.read_exact_at(text, at)?;
            let last = at + length as u64 == upto;

            // Search only the block's complete lines; the rest is searched with the next block. A line longer than a
            // block is not a CSV header.
            let end = if last { length } else { memchr::memrchr(b'\n', text).map_or(length, |end| end + 1) };
            let mut from = 0;
            while let Some(found) = finder.find(&text[from..end]) {
                let start = memchr::memrchr(b'\n', &text[..from + found]).map_or(0, |before| before + 1);
                from = memchr::memchr(b'\n', &text[from + found..end]).map_or(end, |length| from + found + length + 1);
                self.line(&text[start..from], at + start as u64);
            }
            at += end as u64;
        }
        Ok(())
    }

    fn line(&mut self, line: &[u8], offset: u64) {
        self.decoder.begin(self.form, DecodeStartPosition { offset, layout: self.layout.as_deref(), grows: true });
        self.decoder.decode(line, true);
        match self.decoder.changed_layout() {
            Some(layout) => self.layout = Some(Box::new(layout)),
            None => self.others += 1,
        }
        // Discard the decoded rows: lines were decoded only to recognise CSV headers.
        let _ = self.decoder.take();
    }
}
