//! Scratch files that keep their names while they are open, so that the disk budget finds them in the data directory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

/// A file that is deleted when it is dropped.
pub(super) struct NamedScratchFile {
    file: File,
    path: PathBuf,
}

impl NamedScratchFile {
    pub(super) fn create(path: PathBuf) -> io::Result<NamedScratchFile> {
        Ok(NamedScratchFile { file: File::create_new(&path)?, path })
    }
}

impl Read for NamedScratchFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Write for NamedScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Seek for NamedScratchFile {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}

impl Drop for NamedScratchFile {
    fn drop(&mut self) {
        // A file that stays is removed with the store's directory.
        let _ = std::fs::remove_file(&self.path);
    }
}
