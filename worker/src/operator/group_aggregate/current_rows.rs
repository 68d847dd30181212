//! Reads the results of a GROUP BY from its state, for users to view. It changes no value, and its work is bounded.

use super::GroupAggregateOperator;
use crate::error::{ErrorContext, Result};
use crate::operator::state::children::is_child_key;
use crate::state::KeyedStateStore;
use arrow_array::{Int8Array, RecordBatch};
use ef_proto::schema::RowKind;
use std::sync::Arc;

/// More groups are read than shown, because a HAVING may drop most of them.
const GROUPS_MAX: usize = 4096;
/// Results are built in small batches, because those of LISTAGG or ARRAY_AGG may be large.
const BATCH_GROUPS: usize = 32;
const SCANNED_BYTES_MAX: usize = 1 << 20;

impl GroupAggregateOperator {
    /// Returns whether `visit` has received all groups.
    pub(super) fn visit_groups(
        &mut self,
        store: &mut dyn KeyedStateStore,
        visit: &mut dyn FnMut(RecordBatch) -> bool,
    ) -> Result<bool> {
        let are_all_in_memory = !self.state.keys().may_have_keys_only_on_disk()
            || (self.state.keys().len() <= GROUPS_MAX && self.load_stored_groups(store)?);

        let groups: Vec<u32> = self.state.iter_slots_with_values().take(GROUPS_MAX + 1).collect();
        for batch_groups in groups.chunks(BATCH_GROUPS) {
            if !self.build_result_rows(batch_groups).is_ok_and(&mut *visit) {
                return Ok(false);
            }
        }
        Ok(are_all_in_memory && groups.len() <= GROUPS_MAX)
    }

    /// Loads the first groups of a disk store, and returns whether it has no others.
    fn load_stored_groups(&mut self, store: &mut dyn KeyedStateStore) -> Result<bool> {
        let mut keys = Vec::new();
        let mut scanned_bytes = 0;
        let mut is_within_limits = true;
        let after_all_keys = [0xff; 32];
        store.scan(&[], &after_all_keys, &mut |store_key, value| {
            scanned_bytes += store_key.len() + value.len();
            is_within_limits = keys.len() < GROUPS_MAX && scanned_bytes <= SCANNED_BYTES_MAX;
            if is_within_limits && !is_child_key(store_key) {
                keys.extend(self.state.keys().strip_store_key_prefix(store_key)?.map(<[u8]>::to_vec));
            }
            Ok(is_within_limits)
        })?;

        if !keys.is_empty() {
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            self.state.find_or_load_encoded_keys(&keys, store)?;
            self.state.remove_empty_keys();
        }
        Ok(is_within_limits)
    }

    fn build_result_rows(&self, groups: &[u32]) -> Result<RecordBatch> {
        let mut columns = self.state.keys().export_key_columns(groups)?;
        columns.extend(self.state.values.accumulators.build_results_for_percentiles(groups, &self.fractions)?);
        columns.push(Arc::new(Int8Array::from(vec![RowKind::Insert as i8; groups.len()])));
        RecordBatch::try_new(self.schema.clone(), columns).internal(|| "group aggregate's current rows".into())
    }
}
