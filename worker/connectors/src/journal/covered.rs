//! Records how far completed checkpoints have read an ingest log. A job that is started without a checkpoint
//! (`efctl run --fresh`) resumes from there: earlier messages have been processed, and only later ones would be lost.
//!
//! The file is not synced. If a power loss has damaged it, it is ignored, and messages are read again.

use std::fs::File;
use std::io::Write;
use std::path::Path;

const FILE: &str = "covered";

/// Stores `next`, the number of the first message that no completed checkpoint covers. If writing fails, a fresh
/// start reads some messages again.
pub fn write(directory: &Path, log: u64, next: u64) {
    // One write of a fixed length replaces the content. Unlike a new file, that changes no metadata on the disk.
    let file = File::options().write(true).create(true).truncate(false).open(directory.join(FILE));
    let _ = file.and_then(|mut file| file.write_all(format!("{log:016x} {next:020}\n").as_bytes()));
}

/// The stored position. None: no checkpoint has completed with messages of this log.
pub fn read(directory: &Path, log: u64) -> Option<u64> {
    let text = std::fs::read_to_string(directory.join(FILE)).ok()?;
    let (of, next) = text.strip_suffix('\n')?.split_once(' ')?;
    (u64::from_str_radix(of, 16) == Ok(log)).then_some(next)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_file_of_this_log_counts() {
        let directory = tempfile::tempdir().expect("a directory");
        assert_eq!(read(directory.path(), 7), None);
        write(directory.path(), 7, 1234);
        assert_eq!((read(directory.path(), 7), read(directory.path(), 8)), (Some(1234), None));
        let text = std::fs::read(directory.path().join(FILE)).expect("just written");
        for end in 0..text.len() {
            std::fs::write(directory.path().join(FILE), &text[..end]).expect("ours");
            assert_eq!(read(directory.path(), 7), None, "{end} bytes");
        }
    }
}
