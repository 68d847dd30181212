//! Deletes expired state from a store that holds more than is in memory.

use crate::error::Result;
use crate::state::KeyedStateStore;

/// An incremental scan that deletes expired entries from the store, one step per second. A step takes about 20 ms, and
/// 100 million keys take 25 minutes. A scan starts a quarter of the TTL after the previous one. It may also delete the
/// entry of a key that is in memory: if that key was updated since, it is written again.
#[derive(Default)]
pub struct StoreSweep {
    /// The store key at which the scan resumes. None between scans.
    cursor: Option<Vec<u8>>,
    next_step_ms: i64,
    next_scan_ms: i64,
}

/// The number of entries that one step reads.
const STEP_ENTRIES: usize = 1 << 16;

/// An upper bound for a scan that sorts after every store key.
const AFTER_ALL_KEYS: [u8; 32] = [0xff; 32];

impl StoreSweep {
    /// Runs one step if it is due. `is_expired` gets an entry's key and value.
    pub fn delete_next_expired_entries(
        &mut self,
        now_ms: i64,
        ttl_ms: u64,
        store: &mut dyn KeyedStateStore,
        is_expired: &dyn Fn(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        if now_ms < self.next_step_ms {
            return Ok(());
        }
        let starts_new_scan = self.cursor.is_none();
        if starts_new_scan {
            self.next_scan_ms = now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }

        self.cursor = self.sweep_from_cursor(store, is_expired)?;
        if let Some(last_key) = &mut self.cursor {
            // Resume at the smallest key after the last one.
            last_key.push(0);
            self.next_step_ms = now_ms.saturating_add(1000);
        } else {
            self.next_step_ms = self.next_scan_ms;
        }
        Ok(())
    }

    /// Deletes the expired ones among the next [`STEP_ENTRIES`] entries. Returns the last key that it read, or None
    /// at the end of the store.
    fn sweep_from_cursor(
        &self,
        store: &mut dyn KeyedStateStore,
        is_expired: &dyn Fn(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<Option<Vec<u8>>> {
        let mut entries_read = 0;
        let mut last_key = None;
        let mut expired_keys = Vec::new();
        let start_key = self.cursor.as_deref().unwrap_or_default();
        store.scan(start_key, &AFTER_ALL_KEYS, &mut |key, value| {
            if is_expired(key, value)? {
                expired_keys.push(key.to_vec());
            }
            entries_read += 1;
            if entries_read == STEP_ENTRIES {
                last_key = Some(key.to_vec());
            }
            let should_continue = entries_read < STEP_ENTRIES;
            Ok(should_continue)
        })?;

        for key in &expired_keys {
            store.delete(key)?;
        }
        Ok(last_key)
    }
}
