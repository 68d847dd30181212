//! Decides when a member lags so far that it must leave its shared session. No I/O.

/// The lag allowed to a job that does not run. It may never resume, so its messages should rather wait at the broker.
const ABSENT_BYTES_MAX: u64 = 64 << 20;

/// The sizes that limit a member's lag.
pub struct LagLimits {
    pub log_bytes: u64,
    pub file_bytes: u64,
    pub free_disk_bytes: u64,
}

impl LagLimits {
    /// `lag_bytes`: the size of the files that the member needs, and the fastest one does not.
    pub fn is_exceeded(&self, lag_bytes: u64, is_running: bool) -> bool {
        let limit = if is_running { self.log_bytes } else { self.log_bytes.min(ABSENT_BYTES_MAX) };
        // Leaving needs space for a copy. A lag of one file may be a single record.
        lag_bytes > limit.min(self.free_disk_bytes / 4).max(2 * self.file_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_member_and_small_disk_lower_the_limit() {
        let limits = LagLimits { log_bytes: 1 << 30, file_bytes: 16 << 20, free_disk_bytes: u64::MAX };
        assert!(!limits.is_exceeded(1 << 30, true) && limits.is_exceeded(2 << 30, true));
        assert!(limits.is_exceeded(80 << 20, false));

        let limits = LagLimits { free_disk_bytes: 0, ..limits };
        assert!(!limits.is_exceeded(17 << 20, true) && limits.is_exceeded(48 << 20, true));
    }
}
