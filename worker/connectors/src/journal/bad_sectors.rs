//! Reads a log file with sectors that the disk cannot read. File systems with checksums report a flipped bit in the same
//! way. Such blocks are read as zeros, so that they are damage like any other, and cost only their chunks.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

/// The unit in which the kernel reads files.
const BLOCK_BYTES: u64 = 4096;
/// Has this number on every Unix.
const EIO: i32 = 5;

pub fn is_disk_error(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EIO)
}

/// Reads `bytes` bytes at offset `at`, or fewer at the end of the file.
pub fn read_strictly(file: &File, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
    let mut out = vec![0; bytes];
    let mut got = 0;
    while got < bytes {
        match file.read_at(&mut out[got..], at + got as u64) {
            Ok(0) => break,
            Ok(more) => got += more,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    out.truncate(got);
    Ok(out)
}

/// Like [`read_strictly`], but unreadable blocks are zeros.
pub fn read(file: &File, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
    read_with(&|at, bytes| read_strictly(file, at, bytes), at, bytes)
}

fn read_with(read: &dyn Fn(u64, usize) -> io::Result<Vec<u8>>, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
    match read(at, bytes) {
        Err(error) if is_disk_error(&error) => {}
        whole => return whole,
    }

    let mut content = Vec::new();
    while content.len() < bytes {
        let start = at + content.len() as u64;
        let length = (bytes - content.len()).min((BLOCK_BYTES - start % BLOCK_BYTES) as usize);
        let block = match read(start, length) {
            Err(error) if is_disk_error(&error) => vec![0; length],
            block => block?,
        };

        content.extend_from_slice(&block);
        if block.len() < length {
            break;
        }
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads from a file of 10,000 ones whose second block fails with this error.
    fn read_around_failing_block(error: i32, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let read = |at: u64, bytes: usize| {
            let end = (at + bytes as u64).min(10_000);
            if at < 2 * BLOCK_BYTES && end > BLOCK_BYTES {
                return Err(io::Error::from_raw_os_error(error));
            }
            Ok(vec![1; end.saturating_sub(at) as usize])
        };
        read_with(&read, at, bytes)
    }

    #[test]
    fn only_the_unreadable_block_is_zeros() {
        let content = read_around_failing_block(EIO, 4000, 20_000).expect("the other blocks are read");
        assert_eq!(content, [vec![1u8; 96], vec![0; 4096], vec![1; 10_000 - 8192]].concat());
    }

    #[test]
    fn other_errors_are_no_damage() {
        const ENOMEM: i32 = 12;
        assert!(read_around_failing_block(ENOMEM, 4000, 200).is_err());
    }
}
