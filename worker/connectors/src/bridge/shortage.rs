//! Decides what a bridge sink does when there is no space for the next chunk of its log. No I/O.
//!
//! Rows for the parent site leave a part of the disk in reserve, and use that reserve only if nothing else would free any space.

/// Which space is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExhaustedSpace {
    /// The part of the disk that rows for the parent site may use.
    Share,
    /// The whole disk: a write has failed, without losing anything.
    Disk,
    /// The log has reached its limit.
    Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortageRemedy {
    DropOldest,
    /// Write anyway, into the reserved space.
    TakeKept,
    /// Wait until rows are sent, or space was freed elsewhere.
    Wait,
    /// Fail: no space will become free.
    Fail,
}

/// The state of a bridge sink's log when space runs out.
#[derive(Clone, Copy, Debug)]
pub struct LogShortage {
    /// Rows may be deleted before they are sent.
    pub drops: bool,
    /// A completed checkpoint has all rows of the oldest file, which is not the last one.
    pub has_old: bool,
    /// Rows are being sent, which will free space.
    pub sends: bool,
    /// The chunk belongs to an unfinished checkpoint, and fits into the space reserved for that.
    pub is_kept: bool,
}

impl LogShortage {
    pub fn remedy(self, lack: ExhaustedSpace) -> ShortageRemedy {
        match lack {
            _ if self.drops && self.has_old => ShortageRemedy::DropOldest,
            // After that the next checkpoint has rows to send or to delete.
            ExhaustedSpace::Share if self.is_kept || self.drops || !self.sends => ShortageRemedy::TakeKept,
            ExhaustedSpace::Log if self.drops || !self.sends => ShortageRemedy::Fail,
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
        let remedies = |shortage: LogShortage| all.map(|lack| shortage.remedy(lack));
        let waits = LogShortage { drops: false, has_old: true, sends: true, is_kept: false };
        assert_eq!(remedies(waits), [ShortageRemedy::Wait; 3], "what is on its way is not dropped");
        assert_eq!(remedies(LogShortage { drops: true, ..waits }), [ShortageRemedy::DropOldest; 3]);
        let in_no_checkpoint = [ShortageRemedy::TakeKept, ShortageRemedy::Wait, ShortageRemedy::Fail];
        assert_eq!(remedies(LogShortage { sends: false, ..waits }), in_no_checkpoint);
        assert_eq!(remedies(LogShortage { drops: true, has_old: false, ..waits }), in_no_checkpoint);
        let at_barrier = remedies(LogShortage { is_kept: true, ..waits });
        assert_eq!(at_barrier, [ShortageRemedy::TakeKept, ShortageRemedy::Wait, ShortageRemedy::Wait]);
    }
}
