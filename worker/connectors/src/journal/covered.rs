//! Records how far completed checkpoints have read an ingest log. A job that is started without a checkpoint
//! (`efctl run --fresh`) resumes from there: earlier messages have been processed, and only later ones would be lost.
//!
//! The file is not synced. If a power loss has damaged it, it is ignored, and messages are read again.

use std::path::Path;

const FILE: &str = "covered";

/// Stores `next`, the number of the first message that no completed checkpoint covers. If writing fails, a fresh
/// start reads some messages again.
pub fn write(directory: &Path, log: u64, next: u64) {
    let new = directory.join("covered.new");
    let _ =
        std::fs::write(&new, format!("{log:016x} {next}\n")).and_then(|()| std::fs::rename(&new, directory.join(FILE)));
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
