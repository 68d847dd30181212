//! Records how far completed checkpoints have read an ingest log. A job that is started without a checkpoint
//! (`efctl run --fresh`) resumes from there: earlier messages have been processed, and only later ones would be lost.
//!
//! The file is not synced. If a power loss has damaged it, it is ignored, and messages are read again.

use super::disk;
use std::path::Path;

const FILE: &str = "covered";

/// Stores `next`, the number of the first message that no completed checkpoint covers. If writing fails, a fresh
/// start reads some messages again.
pub fn write(directory: &Path, log: u64, next: u64) {
    let content = ef_store::append_checksum(format!("{log:016x} {next:020}\n").into_bytes());
    let _ = disk::overwrite(&directory.join(FILE), &content);
}

/// The stored position. None: no checkpoint has completed with messages of this log.
pub fn read(directory: &Path, log: u64) -> Option<u64> {
    let bytes = std::fs::read(directory.join(FILE)).ok()?;
    let (line, _) = str::from_utf8(ef_store::verify_checksum(&bytes)?).ok()?.split_once('\n')?;
    let (of, next) = line.split_once(' ')?;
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
        for at in 0..=text.iter().position(|byte| *byte == b'\n').expect("a line") {
            let mut changed = text.clone();
            changed[at] ^= 1;
            for damaged in [&text[..at], &changed] {
                std::fs::write(directory.path().join(FILE), damaged).expect("ours");
                assert_eq!(read(directory.path(), 7), None, "byte {at}");
            }
        }
    }
}
