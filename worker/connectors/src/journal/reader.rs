//! Reads the log's files from any record on, chunk by chunk, while the [`DurableLog`](super::DurableLog) writes them.

use super::chunk::{self, CHUNK_HEAD, ChunkHeader};
use super::disk;
use super::segment::{SEGMENT_FRONT, SegmentHead, first_of, name_of};
use crate::error::{Error, ErrorContext, Result};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Reads chunks of records from the files of an append-only log, possibly on another thread than the writer.
#[derive(Debug)]
pub struct JournalReader {
    directory: PathBuf,
    /// The open file, its name, the position in it, and the number of the next chunk's first record.
    open: Option<(File, String, u64, u64)>,
}

impl JournalReader {
    pub fn new(directory: PathBuf) -> JournalReader {
        JournalReader { directory, open: None }
    }

    /// The chunk with record `next`. The caller makes sure that it is durable, and not removed by a rewind meanwhile.
    pub fn read_chunk(&mut self, next: u64) -> Result<Vec<u8>> {
        // First read from the file that is already open; if that has ended, look for the file that has the record.
        for fresh in [false, true] {
            // Prefer another file that begins with this record: the end of the open file may be left over from a failed
            // write, or a rewind may have deleted that file.
            let elsewhere = |(file, name, _, first): &(File, String, u64, u64)| {
                *first > next
                    || file.metadata().is_ok_and(|file| file.nlink() == 0)
                    || (*first == next && *name != name_of(next) && self.directory.join(name_of(next)).exists())
            };
            if fresh || self.open.as_ref().is_none_or(elsewhere) {
                self.seek(next)?;
            }
            if let Some(chunk) = self.read(next)? {
                return Ok(chunk);
            }
        }

        let place = self.directory.display();
        Err(Error::corrupt(format!("log `{place}`: record {next} was synced to disk but is not in its file")))
    }

    /// The first record of the file after the one that should have record `next`.
    pub fn file_behind(&self, next: u64) -> Result<Option<u64>> {
        let names = disk::list(&self.directory).unavailable(|| format!("log `{}`", self.directory.display()))?;
        Ok(names.iter().filter_map(|name| first_of(name)).filter(|first| *first > next).min())
    }

    fn seek(&mut self, next: u64) -> Result<()> {
        let shown = || format!("log `{}`", self.directory.display());
        let names = disk::list(&self.directory).unavailable(shown)?;
        let first = names.iter().filter_map(|name| first_of(name)).filter(|first| *first <= next).max();
        let Some(first) = first else {
            return Err(Error::corrupt(format!("{}: no file holds record {next}", shown())));
        };

        let name = name_of(first);
        let file = File::open(self.directory.join(&name)).unavailable(shown)?;
        let front = disk::read(&file, 0, SEGMENT_FRONT).unavailable(shown)?;
        let Some((_, at)) = SegmentHead::read(&front) else {
            return Err(Error::corrupt(format!("{}: the header of file `{name}` is damaged", shown())));
        };

        self.open = Some((file, name, at, first));
        Ok(())
    }

    /// Reads the chunk with record `next` from the open file. None: the file ends before this record, or is damaged.
    fn read(&mut self, next: u64) -> Result<Option<Vec<u8>>> {
        let Some((file, name, at, first)) = &mut self.open else { return Ok(None) };
        let failed = || format!("log `{}`, file `{name}`", self.directory.display());
        loop {
            let Some(head) = ChunkHeader::read(&disk::read(file, *at, CHUNK_HEAD).unavailable(failed)?) else {
                return Ok(None);
            };

            if head.first != *first {
                return Ok(None);
            }

            if head.end() > next {
                let chunk = disk::read(file, *at, head.bytes).unavailable(failed)?;
                if !chunk::is_whole(&chunk) {
                    return Ok(None);
                }
                *at += head.bytes as u64;
                *first = head.end();
                return Ok(Some(chunk));
            }

            *at += head.bytes as u64;
            *first = head.end();
        }
    }
}
