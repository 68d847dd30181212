//! Decides which subtasks of a source hold back event time while they monitor a directory.
//!
//! A subtask that has read all its files is idle, unless it has the newest file: one subtask must remain, or the job's other
//! inputs would not wait for the table. All subtasks see all files, but each scans at its own moment. So a subtask announces a
//! new file one scan before it reads it, and becomes idle one scan after it has lost the newest file.

use crate::PollResult;

/// Whose file was modified last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NewestFile {
    #[default]
    Missing,
    Own,
    Foreign,
}

impl NewestFile {
    pub fn new(is_own: Option<bool>) -> NewestFile {
        match is_own {
            None => NewestFile::Missing,
            Some(true) => NewestFile::Own,
            Some(false) => NewestFile::Foreign,
        }
    }
}

/// The idleness of one subtask.
#[derive(Default)]
pub struct WatermarkHandover {
    is_idle: bool,
    newest: NewestFile,
}

impl WatermarkHandover {
    /// Takes the result of a scan, and returns the change of idleness.
    pub fn step(&mut self, has_unread: bool, newest: NewestFile) -> Option<PollResult> {
        let previous = std::mem::replace(&mut self.newest, newest);
        let is_idle = !has_unread
            && match newest {
                NewestFile::Missing => self.is_idle,
                NewestFile::Own => false,
                NewestFile::Foreign => previous != NewestFile::Own,
            };

        let has_changed = std::mem::replace(&mut self.is_idle, is_idle) != is_idle;
        has_changed.then_some(if is_idle { PollResult::Idle } else { PollResult::Active })
    }
}

#[cfg(test)]
mod tests {
    use super::NewestFile::*;
    use super::*;

    #[test]
    fn subtask_is_idle_one_scan_after_another_has_the_newest_file() {
        let mut handover = WatermarkHandover::default();
        let scans = [
            (false, Missing),
            (false, Foreign),
            (true, Own),
            (false, Own),
            (false, Foreign),
            (false, Foreign),
            (false, Missing),
        ];

        let changes = scans.map(|(has_unread, newest)| handover.step(has_unread, newest));

        assert_eq!(format!("{changes:?}"), "[None, Some(Idle), Some(Active), None, None, Some(Idle), None]");
    }
}
