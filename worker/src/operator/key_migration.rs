//! Rewrites an aggregate's store keys when a job's SQL changes from, for example, `GROUP BY a, b` to `GROUP BY b, a`.
//!
//! A store key is a key group, then bytes that depend on the operator, then the encoded grouping key. The grouping key
//! is decoded, reordered and encoded again. That changes its hash, and so its key group.

use super::state::KeySlots;
use super::state::children::{ChildKey, parse_child_key};
use super::{session, window_aggregate};
use crate::error::{Error, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::state::HAS_DISK_STORES;
use arrow_array::ArrayRef;
use ef_proto::plan::{OperatorKind, PlanOperator, WindowKind};
use ef_proto::schema::DataType;

const KEY_GROUP_BYTES: usize = 2;

/// The kind of operator whose store keys are migrated. The operators' modules describe the bytes.
#[derive(Clone, Copy, PartialEq)]
enum KeyLayout {
    /// A GROUP BY without windows.
    Groups,
    /// A window aggregate, which stores each key once per slice of time.
    Slices,
    Sessions,
}

/// Rewrites store keys.
pub struct KeyMigration {
    layout: KeyLayout,
    /// For each grouping key, its position in the stored keys.
    old_positions: Vec<usize>,
    /// Key tables for the old and the new column order, used only as codecs: a key is added to get a slot (its index in
    /// the table), and is read back from that slot in another form.
    old_keys: KeySlots,
    new_keys: KeySlots,
    /// The old grouping key of the last child entry, and the new start of its store key.
    last_parent: Option<(Vec<u8>, Vec<u8>)>,
}

impl KeyMigration {
    pub fn new(operator: &PlanOperator, old_positions: &[usize], max_parallelism: u16) -> Result<KeyMigration> {
        let layout = match &operator.kind {
            OperatorKind::WindowAggregate(window) if matches!(window.window, WindowKind::Session { .. }) => {
                KeyLayout::Sessions
            }
            OperatorKind::WindowAggregate(_) => KeyLayout::Slices,
            _ => KeyLayout::Groups,
        };

        // The grouping keys are the first columns of the operator's output.
        let new_types: Vec<DataType> =
            operator.schema.fields[..old_positions.len()].iter().map(|key| key.ty.clone()).collect();
        let mut old_types = new_types.clone();
        for (ty, old_position) in new_types.iter().zip(old_positions) {
            old_types[*old_position] = ty.clone();
        }

        Ok(KeyMigration {
            layout,
            old_positions: old_positions.to_vec(),
            old_keys: KeySlots::new(old_types, &[], max_parallelism)?,
            new_keys: KeySlots::new(new_types, &[], max_parallelism)?,
            last_parent: None,
        })
    }

    /// Writes the new store key to the empty `out`. It stays empty for a session timer, which the operator sets again.
    pub fn migrate_key(&mut self, key: &[u8], out: &mut Vec<u8>) -> Result<()> {
        if HAS_DISK_STORES
            && self.layout == KeyLayout::Groups
            && let Some(child) = parse_child_key(key)?
        {
            return self.migrate_child_key(&child, out);
        }

        let grouping_key = match self.layout {
            KeyLayout::Groups => key.get(KEY_GROUP_BYTES..).ok_or_else(|| Error::corrupt("a key is cut short"))?,
            KeyLayout::Slices => {
                let (_, grouping_key) = window_aggregate::parse_store_key(key)?;
                grouping_key
            }
            KeyLayout::Sessions => match session::extract_grouping_key(key)? {
                Some(grouping_key) => grouping_key,
                None => return Ok(()),
            },
        };

        let new_slot = self.reorder_grouping_key(grouping_key)?;
        let operator_bytes = &key[KEY_GROUP_BYTES..key.len() - grouping_key.len()];
        self.write_key_group(new_slot, out);
        out.extend_from_slice(operator_bytes);
        self.new_keys.encode_key(new_slot, out);
        Ok(())
    }

    /// The children of a key follow each other, so that key is reordered only once.
    fn migrate_child_key(&mut self, child: &ChildKey<'_>, out: &mut Vec<u8>) -> Result<()> {
        match &self.last_parent {
            Some((parent, new_prefix)) if parent == child.parent => out.extend_from_slice(new_prefix),
            _ => {
                let new_slot = self.reorder_grouping_key(child.parent)?;
                self.new_keys.encode_child_key_prefix(new_slot, out);
                self.last_parent = Some((child.parent.to_vec(), out.clone()));
            }
        }

        out.extend_from_slice(child.suffix);
        Ok(())
    }

    /// Decodes an old grouping key, reorders its columns, and returns its slot in `new_keys`.
    fn reorder_grouping_key(&mut self, grouping_key: &[u8]) -> Result<u32> {
        // The key tables only decode and encode keys here, so they need not grow.
        if self.old_keys.len() >= BATCH_ROWS {
            self.old_keys.clear()?;
            self.new_keys.clear()?;
        }

        let old_slots = self.old_keys.assign_slots_to_encoded(&[grouping_key])?;
        let old_columns = self.old_keys.export_key_columns(&old_slots)?;
        let new_columns: Vec<ArrayRef> =
            self.old_positions.iter().map(|position| old_columns[*position].clone()).collect();
        // Reuse the allocation.
        let mut new_slots = old_slots;
        new_slots.clear();
        self.new_keys.assign_slots(&new_columns, RowSelection::All(1), &mut new_slots)?;
        Ok(new_slots[0])
    }

    /// Writes the key group to the empty `out`, by encoding a whole store key and keeping only its start.
    fn write_key_group(&self, new_slot: u32, out: &mut Vec<u8>) {
        self.new_keys.encode_store_key(new_slot, out);
        out.truncate(KEY_GROUP_BYTES);
    }
}
