//! Combines the parts that subtasks report of an updating result, and decides whether they are the whole of it.
//!
//! A table is complete only if each subtask's part has no gap, comes from its current deployment, and is recent or
//! final. Parts of earlier deployments are never shown: a restart undoes rows, and a rescale moves them.

use ef_proto::ids::Incarnation;
use ef_proto::rpc::{ResultGap, ResultPart};
use ef_proto::wire::generated::results::CurrentTable;

/// The latest part of each subtask of one operator.
#[derive(Debug, Default)]
pub struct ReportedParts(Vec<ReportedPart>);

/// A part of a result, with its sender and its time of arrival.
#[derive(Debug)]
pub struct ReportedPart {
    pub subtask_index: u32,
    pub incarnation: Incarnation,
    pub received_ms: u64,
    pub part: ResultPart,
}

impl ReportedParts {
    /// Truncates the part, so that all parts together stay within the limits of a table.
    pub fn store_part(&mut self, mut reported: ReportedPart, bytes_max: usize) {
        self.0.retain(|other| other.subtask_index != reported.subtask_index);
        // All subtasks of an operator restart together.
        self.0.retain(|other| other.incarnation == reported.incarnation);

        let other_rows = self.0.iter().flat_map(|other| &other.part.rows);
        let rows_left = ResultPart::ROWS_MAX.saturating_sub(other_rows.clone().count());
        reported.part.truncate(rows_left, bytes_max.saturating_sub(other_rows.map(String::len).sum()));

        let position = self.0.partition_point(|other| other.subtask_index < reported.subtask_index);
        self.0.insert(position, reported);
    }

    /// `incarnation` is None while the operator is not deployed. `recent_since_ms` is None if the job has ended.
    pub fn build_table(
        &self,
        parallelism: u32,
        incarnation: Option<Incarnation>,
        recent_since_ms: Option<u64>,
    ) -> CurrentTable {
        let parts: Vec<_> = self.0.iter().filter(|reported| Some(reported.incarnation) == incarnation).collect();
        let current_parts = parts.iter().filter(|reported| {
            reported.part.is_final || recent_since_ms.is_some_and(|since_ms| reported.received_ms >= since_ms)
        });
        let pending = current_parts.count() != parallelism as usize;

        let notice = if pending {
            explain_missing_parts(!parts.is_empty(), recent_since_ms.is_none())
        } else {
            parts.iter().filter_map(|reported| reported.part.gap).max().map_or("", explain_gap)
        };
        let rows = parts.iter().flat_map(|reported| reported.part.rows.iter().cloned()).collect();
        CurrentTable { rows, complete: notice.is_empty(), pending, notice: notice.into() }
    }
}

fn explain_missing_parts(has_some_parts: bool, has_job_ended: bool) -> &'static str {
    match (has_some_parts, has_job_ended) {
        (false, false) => "Waiting for the job's tasks. They may be starting, blocked, or on an older worker.",
        (true, false) => "Waiting for the job's tasks: rows may be missing or outdated.",
        (false, true) => "The job has ended, and its last result was not retained.",
        (true, true) => "The job has ended. These rows were seen earlier, and may differ from its last result.",
    }
}

fn explain_gap(gap: ResultGap) -> &'static str {
    match gap {
        ResultGap::TooLarge => "This is a sample: the result is too large to show in full.",
        ResultGap::Restored => "This is a sample: rows that have not changed since the job was restored are missing.",
        ResultGap::Unreadable => "This is a sample: some rows could not be computed for display.",
        ResultGap::Unmatched => "This is a sample: a change matched no row, so rows may be missing or outdated.",
        ResultGap::TooFast => "This is a sample: changes came too fast to follow, so rows may be missing or outdated.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_rows(parts: &mut ReportedParts, subtask_index: u32, incarnation: u64, row_count: usize) {
        let part = ResultPart { rows: vec!["{}".into(); row_count], ..ResultPart::default() };
        let reported = ReportedPart { subtask_index, incarnation: Incarnation(incarnation), received_ms: 100, part };
        parts.store_part(reported, 1 << 20);
    }

    #[test]
    fn table_is_complete_only_with_a_recent_part_of_each_current_subtask() {
        let first = Some(Incarnation(1));
        let mut parts = ReportedParts::default();
        store_rows(&mut parts, 1, 1, 2);
        assert!(!parts.build_table(2, first, Some(100)).complete);

        store_rows(&mut parts, 0, 1, 3);
        assert!(parts.build_table(2, first, Some(100)).complete);
        assert!(!parts.build_table(2, first, Some(101)).complete, "the parts are old");
        assert!(!parts.build_table(2, first, None).complete, "the job was cancelled");
        assert!(parts.build_table(2, None, Some(100)).rows.is_empty(), "the job is restarting");

        store_rows(&mut parts, 0, 2, 5);
        assert_eq!(parts.build_table(1, Some(Incarnation(2)), Some(100)).rows.len(), 5);
    }

    #[test]
    fn parts_share_the_row_limit() {
        let mut parts = ReportedParts::default();
        store_rows(&mut parts, 0, 1, 600);
        store_rows(&mut parts, 1, 1, 600);

        let table = parts.build_table(2, Some(Incarnation(1)), Some(0));
        assert_eq!((table.rows.len(), table.complete, table.pending), (1000, false, false));
    }
}
