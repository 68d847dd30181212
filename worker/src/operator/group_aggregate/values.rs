//! The keyed state of a GROUP BY without a window.
//!
//! A key's value in the store: input row count (i64), last update (i64), the accumulators.

use crate::error::{Error, Result};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::state::{KeySlots, KeyedValues};
use ef_proto::plan::AggregateCall;

/// The in-memory state of a GROUP BY without a window: the accumulators and row count of each key.
pub struct GroupAggregateValues {
    pub aggregates: Vec<AggregateCall>,
    pub retracting: bool,
    pub accumulators: GroupAccumulators,
    /// The row count of each key; maintained only if rows can be retracted.
    pub rows: Vec<i64>,
    /// The number of rows received so far, over all keys.
    pub arrived: u64,
}

impl KeyedValues for GroupAggregateValues {
    const OWNER: &'static str = "a group aggregate";
    const DATED: bool = false;

    fn resize(&mut self, slots: usize) {
        self.accumulators.resize(slots);
        if self.retracting {
            self.rows.resize(slots, 0);
        }
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.rows.get(slot as usize).copied().unwrap_or(1).to_le_bytes());
        out.extend_from_slice(&changed_ms.to_le_bytes());
        self.accumulators.put(slot, out);
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let rows = number_at(value, 0)?;
        let mut rest = &value[HEAD..];
        if self.retracting {
            self.rows[slot as usize] = rows;
        }
        self.arrived = self.arrived.max(1 + self.accumulators.merge_bytes(slot, &mut rest)?);
        Ok(())
    }

    fn changed_ms(value: &[u8]) -> Result<i64> {
        number_at(value, 8)
    }

    fn reset(&mut self, slot: u32) {
        self.accumulators.reset(slot);
        if let Some(rows) = self.rows.get_mut(slot as usize) {
            *rows = 0;
        }
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.accumulators = GroupAccumulators::new(&self.aggregates, self.retracting)?;
        self.rows = Vec::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.accumulators.memory_bytes() + self.rows.capacity() * 8
    }
}

/// The size of a stored value's header, which is two `i64`s before the accumulators.
const HEAD: usize = 16;

/// Reads the `i64` at offset `at` of a stored value's header.
fn number_at(value: &[u8], at: usize) -> Result<i64> {
    let number = value.get(..HEAD).and_then(|head| head[at..].first_chunk());
    let number = number.ok_or_else(|| Error::corrupt("a value of a group aggregate's state is cut short"))?;
    Ok(i64::from_le_bytes(*number))
}
