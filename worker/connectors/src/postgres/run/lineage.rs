//! Notices a restore that would insert rows a second time.
//!
//! A lineage is a random name that a fresh subtask picks, and that every start from its checkpoints inherits. The names of
//! their commit marks begin with it, and their epochs keep rising. So a mark of the lineage above the restored epoch proves
//! that later rows are in the table, whichever job, start or subtask has written them.
//!
//! No subtask passes its first barrier before it has checked, so a run never finds its own marks. If the user allows the
//! rewind, the subtask starts a new lineage, which the abandoned marks do not belong to.

use super::marks::CommitMarksTable;
use super::session::{CallResult, PostgresSession};
use crate::error::{Error, ErrorCode};
use crate::postgres::name::TableName;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Compares a restored checkpoint with the commit marks in PostgreSQL. Clones share the result.
#[derive(Clone, Debug)]
pub struct RewindCheck {
    /// The lineages that this subtask checks. It continues the first one.
    lineages: Vec<String>,
    restored_epoch: u64,
    allows_rewind: bool,
    /// The first lineage has later marks, and the user has allowed that.
    is_rewound: Arc<AtomicBool>,
}

impl RewindCheck {
    /// `lineages`: those of all old subtasks. None: the checkpoint names no lineage.
    pub fn new(
        lineages: &[String],
        subtask: (u32, u32),
        restored_epoch: u64,
        allows_rewind: bool,
    ) -> Option<RewindCheck> {
        let (index, parallelism) = (subtask.0 as usize, subtask.1.max(1) as usize);
        let first = index.checked_rem(lineages.len())?;
        let lineages = lineages[first..].iter().step_by(parallelism).cloned().collect();
        Some(RewindCheck { lineages, restored_epoch, allows_rewind, is_rewound: Arc::default() })
    }

    /// Fails if the table has rows of later checkpoints, unless that is allowed.
    pub async fn run(&self, session: &PostgresSession, marks: &CommitMarksTable, table: &TableName) -> CallResult<()> {
        let restored = self.restored_epoch;
        for lineage in &self.lineages {
            let newest = marks.find_newest_epoch(session, lineage).await?;
            let Some(newest) = newest.filter(|newest| *newest > restored) else { continue };

            if !self.allows_rewind {
                let what = format!(
                    "the job starts from the checkpoint of epoch {restored}, but its rows up to epoch {newest} are in {table} \
                     already and would be written again: start from a newer checkpoint, or set 'sink.allow-output-rewind' to \
                     'true'"
                );
                return Err(Error::new(ErrorCode::Conflict, what).into());
            }
            self.is_rewound.fetch_or(*lineage == self.lineages[0], Ordering::Release);
        }
        Ok(())
    }

    /// The lineage that the subtask continues, once the check has run. None: it starts a new one.
    pub fn into_lineage(self) -> Option<String> {
        self.lineages.into_iter().next().filter(|_| !self.is_rewound.load(Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lineage_is_checked_and_every_subtask_continues_one() {
        let old = ["a", "b", "c"].map(String::from);
        for (parallelism, expected) in [(1, "abc"), (2, "ac b"), (3, "a b c"), (5, "a b c a b")] {
            let checked =
                |index| RewindCheck::new(&old, (index, parallelism), 7, false).expect("lineages").lineages.concat();
            assert_eq!((0..parallelism).map(checked).collect::<Vec<_>>().join(" "), expected);
        }
        assert!(RewindCheck::new(&[], (0, 1), 7, false).is_none());
    }
}
