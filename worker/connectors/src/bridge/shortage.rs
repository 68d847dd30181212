//! Decides what a sink that stores rows for the parent site does when there is no space for the next chunk of its log.
//! No I/O.
//!
//! Rows for the parent site leave a part of the disk in reserve, and use that reserve only if nothing else would free
//! any space.

/// The space limit that prevents a sink from storing more rows for the parent site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExhaustedSpace {
    /// The share of the disk that unsent rows for the parent site may use is full.
    Share,
    /// The whole disk is full: a write has failed, but no earlier record is lost.
    Disk,
    /// The log has reached its configured maximum size.
    Log,
}

/// The reaction of a sink that has no space to store more rows for the parent site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortageRemedy {
    DropOldest,
    /// Write the rows anyway, into the disk space that is reserved for checkpoints.
    UseReserve,
    /// Wait until disk space is freed, by sending rows or by another user of the disk.
    Wait,
    /// Fail: no space will become free.
    Fail,
}

/// The facts that decide what a sink does when its on-disk log of rows for the parent site runs out of space.
#[derive(Clone, Copy, Debug)]
pub struct LogShortage {
    /// The table allows unsent rows to be deleted to free disk space.
    pub may_drop_rows: bool,
    /// The log's oldest file could be dropped: a completed checkpoint covers all its rows, and it is not the only file.
    pub has_droppable_file: bool,
    /// Rows are being sent to the parent site, which will free space in the log.
    pub is_sending: bool,
    /// The rows to write are needed to finish a checkpoint in progress, and fit into the disk space reserved for
    /// checkpoints.
    pub may_use_reserve: bool,
}

impl LogShortage {
    pub fn choose_remedy(self, exhausted: ExhaustedSpace) -> ShortageRemedy {
        if self.may_drop_rows && self.has_droppable_file {
            return ShortageRemedy::DropOldest;
        }

        // Waiting helps only while sending frees space, and a table that drops rows has chosen not to wait.
        let can_wait = self.is_sending && !self.may_drop_rows;

        match exhausted {
            // Write into the disk space reserved for checkpoints: the next checkpoint then commits rows that can be
            // sent or deleted to free space.
            ExhaustedSpace::Share if self.may_use_reserve || !can_wait => ShortageRemedy::UseReserve,

            // The log is full of rows that no checkpoint covers yet, and waiting would block that checkpoint.
            ExhaustedSpace::Log if !can_wait => ShortageRemedy::Fail,
            ExhaustedSpace::Share | ExhaustedSpace::Disk | ExhaustedSpace::Log => ShortageRemedy::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_rows_are_dropped_first_and_a_log_waits_only_if_space_will_be_freed() {
        let all = [ExhaustedSpace::Share, ExhaustedSpace::Disk, ExhaustedSpace::Log];
        let remedies = |shortage: LogShortage| all.map(|lack| shortage.choose_remedy(lack));
        let waits =
            LogShortage { may_drop_rows: false, has_droppable_file: true, is_sending: true, may_use_reserve: false };
        assert_eq!(remedies(waits), [ShortageRemedy::Wait; 3], "what is on its way is not dropped");
        assert_eq!(remedies(LogShortage { may_drop_rows: true, ..waits }), [ShortageRemedy::DropOldest; 3]);
        let in_no_checkpoint = [ShortageRemedy::UseReserve, ShortageRemedy::Wait, ShortageRemedy::Fail];
        assert_eq!(remedies(LogShortage { is_sending: false, ..waits }), in_no_checkpoint);
        assert_eq!(remedies(LogShortage { may_drop_rows: true, has_droppable_file: false, ..waits }), in_no_checkpoint);
        let at_barrier = remedies(LogShortage { may_use_reserve: true, ..waits });
        assert_eq!(at_barrier, [ShortageRemedy::UseReserve, ShortageRemedy::Wait, ShortageRemedy::Wait]);
    }
}
