//! Emits the differences between the top N of keys before and after a batch, as a changelog.

use super::TopNOperator;
use super::ranked_row::RankedRow;
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use arrow_array::{Int8Array, Int64Array};
use ef_proto::schema::RowKind;
use std::sync::Arc;

/// The position given for a change if the output has no rank column.
const UNUSED_POSITION: usize = 0;

/// A row of the output changelog.
struct TopNOutputChange {
    kind: RowKind,
    row: RankedRow,
    rank: i64,
}

impl TopNOutputChange {
    #[inline]
    fn new(kind: RowKind, row: &RankedRow, position: usize) -> TopNOutputChange {
        TopNOutputChange { kind, row: row.clone(), rank: position as i64 + 1 }
    }

    #[inline]
    fn update_pair(old: &RankedRow, new: &RankedRow, position: usize) -> [TopNOutputChange; 2] {
        [Self::new(RowKind::UpdateBefore, old, position), Self::new(RowKind::UpdateAfter, new, position)]
    }
}

impl TopNOperator {
    /// Emits how the top N of these keys differ from their previous ones.
    pub(super) fn emit_top_differences(
        &mut self,
        previous_tops: &[(u32, Vec<RankedRow>)],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let rows = &self.state.values.rows;
        if self.fails_on_extra_rows && previous_tops.iter().any(|(slot, _)| rows[*slot as usize].len() > self.limit) {
            return Err(self.too_many_rows_error());
        }

        let mut changes = Vec::new();
        for (slot, old_top) in previous_tops {
            let new_top = self.top_rows(*slot);
            if self.emits_rank {
                self.diff_by_rank(old_top, &new_top, &mut changes);
            } else {
                self.diff_by_membership(old_top, &new_top, &mut changes);
            }
        }
        self.emit_changes(&changes, context)
    }

    /// Appends a change for each rank whose row differs. Used if the output includes the rank.
    fn diff_by_rank(&self, old_top: &[RankedRow], new_top: &[RankedRow], changes: &mut Vec<TopNOutputChange>) {
        for position in 0..old_top.len().max(new_top.len()) {
            match (old_top.get(position), new_top.get(position)) {
                (Some(old), Some(new)) if old.row_data() == new.row_data() && !self.repeats_results => {}
                (Some(old), Some(new)) => changes.extend(TopNOutputChange::update_pair(old, new, position)),
                (Some(old), None) => changes.push(TopNOutputChange::new(RowKind::Delete, old, position)),
                (None, Some(new)) => changes.push(TopNOutputChange::new(RowKind::Insert, new, position)),
                (None, None) => {}
            }
        }
    }

    /// Appends changes for the rows that have entered or left the top N. Used if the output does not include the rank.
    fn diff_by_membership(&self, old_top: &[RankedRow], new_top: &[RankedRow], changes: &mut Vec<TopNOutputChange>) {
        if self.repeats_results {
            for unchanged in old_top.iter().filter(|old| self.contains_row(new_top, old)) {
                changes.extend(TopNOutputChange::update_pair(unchanged, unchanged, UNUSED_POSITION));
            }
        }

        // An update to an equal row is suppressed, unless there is a TTL: then it must refresh downstream state.
        let suppresses_duplicates = self.plan.ttl_ms.is_none() && !self.repeats_results;

        // Pair each row that has entered with one that has left, as an update. The rest are inserts or deletes.
        let mut removed = old_top.iter().filter(|old| !self.contains_row(new_top, old));
        for new in new_top.iter().filter(|new| !self.contains_row(old_top, new)) {
            match removed.next() {
                Some(old) if suppresses_duplicates && old.row_data() == new.row_data() => {}
                Some(old) => changes.extend(TopNOutputChange::update_pair(old, new, UNUSED_POSITION)),
                None => changes.push(TopNOutputChange::new(RowKind::Insert, new, UNUSED_POSITION)),
            }
        }
        for old in removed {
            changes.push(TopNOutputChange::new(RowKind::Delete, old, UNUSED_POSITION));
        }
    }

    #[inline]
    fn contains_row(&self, sorted_rows: &[RankedRow], row: &RankedRow) -> bool {
        sorted_rows.binary_search_by(|other| self.state.values.order.compare(other, row)).is_ok()
    }

    fn emit_changes(&self, changes: &[TopNOutputChange], context: &mut OperatorContext<'_>) -> Result<()> {
        for chunk in changes.chunks(BATCH_ROWS) {
            let mut columns = self
                .row_format
                .decode(chunk.iter().map(|change| change.row.row_data()), "cannot read the rows of a Top-N")?;
            if self.emits_rank {
                columns.push(Arc::new(Int64Array::from_iter_values(chunk.iter().map(|change| change.rank))));
            }
            columns.push(Arc::new(Int8Array::from_iter_values(chunk.iter().map(|change| change.kind as i8))));
            context.emit(&self.output, columns, "cannot build the output of a Top-N")?;
        }
        Ok(())
    }
}
