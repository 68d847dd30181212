//! Migrates state when a job's SQL is changed: rewrites the stored keys and values into the new operator's format.
//!
//! Three changes are handled: reordered grouping keys, added or removed aggregates, and removed or reordered columns of
//! stored rows. The planner describes them in a [`StateOrigin`].

use super::accumulate::AccumulatorMigration;
use super::key_migration::KeyMigration;
use super::row_migration::RowMigration;
use super::session;
use super::state::children::parse_child_key;
use super::window_aggregate::{ROW_COUNT_CALL, split_block};
use crate::error::{Error, Result};
use crate::state::{EntrySplitter, HAS_DISK_STORES};
use ef_proto::plan::{OperatorKind, PlanOperator, StateInheritance, WindowKind};
use ef_proto::state_transfer::StateOrigin;

/// Rewrites an operator's state into the format that it needs after the job's SQL was changed.
pub struct StateMigration {
    /// Must be applied to each stored entry before it is migrated.
    pub split_entry: EntrySplitter,
    keys: Option<KeyMigration>,
    aggregates: Option<AggregateMigration>,
    rows: Option<RowMigration>,
}

impl StateMigration {
    /// Returns None if the state needs no migration.
    pub fn new(operator: &PlanOperator, origin: &StateOrigin, max_parallelism: u16) -> Result<Option<StateMigration>> {
        let StateOrigin { inheritance, projections, key_order } = origin;
        let keys =
            if key_order.is_empty() { None } else { Some(KeyMigration::new(operator, key_order, max_parallelism)?) };
        let rows = if projections.is_empty() { None } else { Some(RowMigration::new(&operator.kind, projections)?) };
        let aggregates = AggregateMigration::new(&operator.kind, inheritance)?;

        let split_entry: EntrySplitter = match &operator.kind {
            OperatorKind::WindowAggregate(window)
                if HAS_DISK_STORES && !matches!(window.window, WindowKind::Session { .. }) =>
            {
                split_block
            }
            _ => |key, value, consume| consume(key, value),
        };

        let is_needed = keys.is_some() || rows.is_some() || aggregates.is_some();
        Ok(is_needed.then_some(StateMigration { split_entry, keys, aggregates, rows }))
    }

    /// Writes the migrated key and value of an entry into two empty buffers. The key stays empty if the entry is
    /// dropped.
    pub fn migrate_entry(
        &mut self,
        key: &[u8],
        value: &[u8],
        new_key: &mut Vec<u8>,
        new_value: &mut Vec<u8>,
    ) -> Result<()> {
        match &mut self.keys {
            Some(keys) => keys.migrate_key(key, new_key)?,
            None => new_key.extend_from_slice(key),
        }

        // An operator stores either aggregates or rows, never both.
        match (&mut self.aggregates, &self.rows) {
            (Some(aggregates), _) => aggregates.migrate_entry(key, value, new_key, new_value)?,
            (None, Some(rows)) => rows.migrate_value(key, value, new_value)?,
            (None, None) => new_value.extend_from_slice(value),
        }
        Ok(())
    }
}

/// Adds and removes the accumulators of aggregates.
pub struct AggregateMigration {
    layout: StoredValueLayout,
    accumulators: AccumulatorMigration,
}

/// The layout of an aggregate operator's value in the state store: the kind of header that precedes the accumulator
/// state.
enum StoredValueLayout {
    /// A header, then one group's state. Large sets of values are child entries.
    Group,
    /// One group's state in one window slice.
    Slice,
    /// The number of sessions, their times, and then each session's state.
    Sessions,
}

/// The header size of a group aggregate's value: the row count and the time of the last update.
const GROUP_HEADER_BYTES: usize = 16;

impl AggregateMigration {
    /// Returns None if the state needs no migration.
    pub fn new(kind: &OperatorKind, inheritance: &StateInheritance) -> Result<Option<AggregateMigration>> {
        let Some(aggregates) = kind.aggregates() else { return Ok(None) };
        if !inheritance.rewrites() {
            return Ok(None);
        }

        let mut old_aggregates = inheritance.written.clone();
        let mut new_aggregates = aggregates.to_vec();
        // For each new aggregate, its position among the old ones, counted from 1. An added aggregate has 0.
        let mut old_positions = inheritance.from.clone();

        let (layout, retracting) = match kind {
            OperatorKind::GroupAggregate(group) => (StoredValueLayout::Group, group.retracting),
            OperatorKind::WindowAggregate(window) if matches!(window.window, WindowKind::Session { .. }) => {
                (StoredValueLayout::Sessions, false)
            }
            OperatorKind::WindowAggregate(window) => {
                if window.phase.keeps_slices() {
                    // At an edge site, each time slice of a window also stores its row count, as a hidden last
                    // aggregate.
                    old_aggregates.push(ROW_COUNT_CALL);
                    new_aggregates.push(ROW_COUNT_CALL);
                    old_positions.push(old_aggregates.len());
                }
                (StoredValueLayout::Slice, false)
            }
            _ => return Ok(None),
        };
        Ok(Some(AggregateMigration {
            layout,
            accumulators: AccumulatorMigration::new(&old_aggregates, &new_aggregates, &old_positions, retracting)?,
        }))
    }

    /// `new_key` already has the new grouping key. It is emptied if the entry belongs to a removed aggregate.
    fn migrate_entry(
        &mut self,
        key: &[u8],
        value: &[u8],
        new_key: &mut Vec<u8>,
        new_value: &mut Vec<u8>,
    ) -> Result<()> {
        if HAS_DISK_STORES
            && matches!(self.layout, StoredValueLayout::Group)
            && let Some(child) = parse_child_key(key)?
        {
            let suffix_start = new_key.len() - child.suffix.len();
            if self.accumulators.renumber_set_entry(&mut new_key[suffix_start..])? {
                new_value.extend_from_slice(value);
            } else {
                new_key.clear();
            }
            return Ok(());
        }

        self.migrate_value(key, value, new_value)
    }

    /// Appends the migrated value of a key to `out`.
    pub fn migrate_value(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let (header_bytes, group_count) = match self.layout {
            StoredValueLayout::Group => (GROUP_HEADER_BYTES, 1),
            StoredValueLayout::Slice => (0, 1),
            StoredValueLayout::Sessions => session::measure_header_and_count_sessions(key, value)?,
        };
        let Some((header, mut group_states)) = value.split_at_checked(header_bytes) else {
            return Err(Error::corrupt("a value in the state from before the job's SQL was changed is cut short"));
        };

        out.extend_from_slice(header);
        for _ in 0..group_count {
            self.accumulators.migrate_group_state(&mut group_states, out)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
