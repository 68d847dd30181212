//! Decides how much of a shared log is retained for a member that lags. No I/O and no clock.

/// A shared log and its disk at one moment.
pub struct LogRetention {
    /// The first record and the size of each file, and then the end of the log.
    pub files: Vec<(u64, u64)>,
    /// The progress of the fastest running member. Later records are never dropped.
    pub fastest: u64,
    pub file_bytes: u64,
    pub free_disk_bytes: u64,
    pub next_write_bytes: u64,
}

impl LogRetention {
    /// The size of the files that are needed from record `from` on, but not from record `to` on.
    pub fn count_bytes_between(&self, from: u64, to: u64) -> u64 {
        self.files.windows(2).filter(|pair| from < pair[1].0 && pair[1].0 <= to).map(|pair| pair[0].1).sum()
    }

    /// Measures from the end of the log, because the fastest member's progress jumps with each checkpoint.
    pub fn needs_checkpoint(&self, floor: u64, log_bytes: u64) -> bool {
        self.count_bytes_between(floor, u64::MAX) > log_bytes.min(self.find_disk_limit()) / 2
    }

    /// The oldest record to retain, so that at least `log_bytes` remain behind the fastest member.
    pub fn find_size_cutoff(&self, log_bytes: u64) -> u64 {
        self.find_file_beyond(log_bytes).map_or(0, |pair| pair[0].0)
    }

    /// The oldest record to retain, so that the disk has space for the next writes.
    pub fn find_disk_cutoff(&self) -> u64 {
        self.find_file_beyond(self.find_disk_limit()).map_or(0, |pair| pair[1].0)
    }

    fn find_disk_limit(&self) -> u64 {
        let usable_bytes = self.free_disk_bytes.saturating_add(self.count_bytes_between(0, self.fastest));
        // A lag of one file may be a single record.
        usable_bytes.saturating_sub(self.file_bytes + self.next_write_bytes).max(2 * self.file_bytes)
    }

    /// The newest file with which the lag exceeds `limit_bytes`, and its successor.
    fn find_file_beyond(&self, limit_bytes: u64) -> Option<&[(u64, u64)]> {
        let mut lag_bytes = 0;
        self.files.windows(2).filter(|pair| pair[1].0 <= self.fastest).rfind(|pair| {
            lag_bytes += pair[0].1;
            lag_bytes > limit_bytes
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_requested_before_records_are_dropped() {
        let files = (0..=10).map(|first| (first, 100)).collect();
        let log = LogRetention { files, fastest: 8, file_bytes: 100, free_disk_bytes: u64::MAX, next_write_bytes: 50 };
        assert_eq!((log.find_size_cutoff(550), log.find_size_cutoff(800), log.find_disk_cutoff()), (2, 0, 0));
        assert!(log.needs_checkpoint(7, 550) && !log.needs_checkpoint(8, 550));

        let log = LogRetention { free_disk_bytes: 0, ..log };
        assert_eq!((log.find_disk_cutoff(), log.needs_checkpoint(6, u64::MAX)), (2, true));
    }
}
