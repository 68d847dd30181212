//! Decides what a bridge sink does when there is no space for the next chunk of its log. No I/O.
//!
//! Rows for the parent site leave a part of the disk in reserve, and use that reserve only if nothing else would free any space.

/// Which space is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// The part of the disk that rows for the parent site may use.
    Share,
    /// The whole disk: a write has failed, without losing anything.
    Disk,
    /// The log has reached its limit.
    Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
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
pub struct Shortage {
    /// Rows may be deleted before they are sent.
    pub drops: bool,
    /// A completed checkpoint has all rows of the oldest file, which is not the last one.
    pub has_old: bool,
    /// Rows are being sent, which will free space.
    pub sends: bool,
    /// The chunk belongs to an unfinished checkpoint, and fits into the space reserved for that.
    pub is_kept: bool,
}

impl Shortage {
    pub fn remedy(self, lack: Lack) -> Remedy {
        match lack {
            _ if self.drops && self.has_old => Remedy::DropOldest,
            // After that the next checkpoint has rows to send or to delete.
            Lack::Share if self.is_kept || self.drops || !self.sends => Remedy::TakeKept,
            Lack::Log if self.drops || !self.sends => Remedy::Fail,
            Lack::Share | Lack::Disk | Lack::Log => Remedy::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_rows_are_dropped_first_and_a_log_waits_only_if_space_will_be_freed() {
        let all = [Lack::Share, Lack::Disk, Lack::Log];
        let remedies = |shortage: Shortage| all.map(|lack| shortage.remedy(lack));
        let waits = Shortage { drops: false, has_old: true, sends: true, is_kept: false };
        assert_eq!(remedies(waits), [Remedy::Wait; 3], "what is on its way is not dropped");
        assert_eq!(remedies(Shortage { drops: true, ..waits }), [Remedy::DropOldest; 3]);
        let in_no_checkpoint = [Remedy::TakeKept, Remedy::Wait, Remedy::Fail];
        assert_eq!(remedies(Shortage { sends: false, ..waits }), in_no_checkpoint);
        assert_eq!(remedies(Shortage { drops: true, has_old: false, ..waits }), in_no_checkpoint);
        let at_barrier = remedies(Shortage { is_kept: true, ..waits });
        assert_eq!(at_barrier, [Remedy::TakeKept, Remedy::Wait, Remedy::Wait]);
    }
}
