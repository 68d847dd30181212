//! Deletes expired state from a store that holds more than is in memory.

use crate::error::Result;
use crate::state::KeyedStateStore;

/// An incremental scan that deletes expired entries from the store, one step per second. A step takes about 20 ms, and
/// 100 million keys take 25 minutes. A scan starts a quarter of the TTL after the previous one. It may also delete the
/// entry of a key that is in memory: if that key was updated since, it is written again.
#[derive(Default)]
pub struct StoreSweep {
    /// The store key at which the scan resumes.
    cursor: Vec<u8>,
    next_step: i64,
    next_walk: i64,
}

/// The number of entries that one step reads.
const STEP_ENTRIES: usize = 1 << 16;

impl StoreSweep {
    /// Runs one step if it is due. `is_expired` gets an entry's key and value.
    pub fn step(
        &mut self,
        now: i64,
        ttl: u64,
        store: &mut dyn KeyedStateStore,
        is_expired: &dyn Fn(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        if now < self.next_step {
            return Ok(());
        }
        if self.cursor.is_empty() {
            self.next_walk = now.saturating_add_unsigned((ttl / 4).max(1000));
        }

        let mut seen = 0;
        let mut last = Vec::new();
        let mut expired = Vec::new();
        store.scan(&self.cursor, &[0xff; 32], &mut |key, value| {
            if is_expired(key, value)? {
                expired.push(key.to_vec());
            }
            seen += 1;
            if seen == STEP_ENTRIES {
                last = key.to_vec();
            }
            Ok(seen < STEP_ENTRIES)
        })?;

        expired.iter().try_for_each(|key| store.delete(key))?;
        self.cursor = last;
        if self.cursor.is_empty() {
            self.next_step = self.next_walk;
        } else {
            // Resume at the smallest key after the last one.
            self.cursor.push(0);
            self.next_step = now.saturating_add(1000);
        }
        Ok(())
    }
}
