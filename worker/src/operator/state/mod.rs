//! Keyed state of an operator: a value for each key, in memory and in a store that may hold more.
//!
//! Over a store in memory all values are here, and each checkpoint writes them all. Over one on disk the values in memory are a
//! write-back cache: a checkpoint writes those that have changed, a spill moves all to the store, and the values of keys that are
//! new to memory are read from there.
//!
//! An operator finds the slots of a batch's keys, changes their values, and settles. Where a value has several entries in the
//! store, as in joins, the operator keeps its values itself and uses [`Keys`] alone.

mod keys;
mod sweep;
#[cfg(test)]
mod tests;

pub use keys::{Keys, Pieces};

use super::store_keys::StoreKeys;
use crate::error::{Error, Result};
use crate::keys::Selection;
use crate::state::Store;
use arrow_array::ArrayRef;
use ef_proto::checkpoint::Contents;
use ef_proto::schema::DataType;

/// What an operator keeps of its keys, by their slots.
pub trait Values {
    /// The operator, for messages: `a Top-N`.
    const OWNER: &'static str;

    /// What stands before the key in the store.
    const PREFIX: &'static [u8] = &[];

    /// The store always has the time of the last change. Else only if keys expire, and 0 if not.
    const DATED: bool = true;

    /// Some keys of a store on disk have to be known from the start: see [`Values::is_needed`].
    const NEEDED: bool = false;

    /// Makes room for this many slots.
    fn resize(&mut self, slots: usize);

    /// Appends the value of a slot as the store keeps it. `changed_ms`: when it was last changed.
    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>);

    /// Takes in a value of the store. The slot has none yet.
    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()>;

    /// When a value of the store was last changed.
    fn changed_ms(value: &[u8]) -> Result<i64> {
        let time = value.first_chunk().ok_or_else(|| Error::corrupt("a value of an operator's state is cut short"))?;
        Ok(i64::from_le_bytes(*time))
    }

    /// Whether a value of the store stays only there.
    fn is_unwanted(&self, _value: &[u8]) -> Result<bool> {
        Ok(false)
    }

    /// Whether a value of the store is of a key that has expired.
    fn is_over(&self, value: &[u8], lifetime: &Lifetime) -> Result<bool> {
        Ok(lifetime.is_over(Self::changed_ms(value)?))
    }

    /// Whether the key may expire: nothing of it waits for event time.
    fn may_expire(&self, _slot: u32) -> bool {
        true
    }

    /// Whether to read this value when the job goes on with a store on disk.
    fn is_needed(&mut self, _key: &[u8], _value: &[u8]) -> Result<bool> {
        Ok(false)
    }

    /// All keys that have a value are in memory, whatever the store has.
    fn is_complete(&self) -> bool {
        false
    }

    /// There is nothing left that is worth keeping.
    fn is_empty(&self, _slot: u32) -> bool {
        false
    }

    /// Forgets the value of a slot, which another key may get.
    fn reset(&mut self, slot: u32);

    /// Forgets all values and frees their memory: the store has them. `keys`: which key each slot had.
    fn clear(&mut self, keys: &Keys) -> Result<()>;

    /// Rows in memory, for people.
    fn rows(&self) -> usize {
        0
    }

    fn memory_bytes(&self) -> usize;
}

/// A [`KeyedState`] without the type of its values: what clock, checkpoints and the memory limit need of it.
pub trait AnyState {
    /// Forgets the keys that have expired.
    fn on_clock(&mut self, now_ms: i64, store: &mut dyn Store) -> Result<()>;

    /// Whether [`AnyState::on_clock`] has anything to do.
    fn clocked(&self) -> bool;

    /// Puts what the store lacks into it.
    fn write(&mut self, store: &mut dyn Store) -> Result<()>;

    /// Before the first row. `fresh`: the job has no state yet.
    fn restore(&mut self, store: &mut dyn Store, fresh: bool) -> Result<()>;

    /// Moves all values to the store.
    fn spill(&mut self, store: &mut dyn Store) -> Result<()>;

    fn contents(&self) -> Contents;

    fn memory_bytes(&self) -> usize;

    /// The error for a blob that the operator cannot read.
    fn unknown_form(&self) -> Error;
}

/// When keys expire: a time after their last change, by the processing clock.
#[derive(Clone, Copy)]
pub struct Lifetime {
    ttl_ms: Option<u64>,
    /// The first time of this run.
    began_ms: i64,
    now_ms: i64,
}

impl Lifetime {
    /// A key that was kept for ever has no time of its last change (0): its time to live begins with the run.
    pub fn is_over(&self, changed_ms: i64) -> bool {
        let since_ms = if changed_ms == 0 { self.began_ms } else { changed_ms };
        self.ttl_ms.is_some_and(|ttl_ms| since_ms.saturating_add_unsigned(ttl_ms) <= self.now_ms)
    }
}

/// The slot has a key.
const USED: u8 = 1;
/// The key has a value.
const LIVE: u8 = 2;
/// The store lacks the value as it is now.
const DIRTY: u8 = 4;
/// The store has an entry of the key.
const STORED: u8 = 8;

pub struct KeyedState<V> {
    pub values: V,
    keys: Keys,
    /// By slot.
    flags: Vec<u8>,
    /// By slot: when the value was last changed. Empty if nothing needs it.
    changed_ms: Vec<i64>,
    /// Slots whose keys are new, or whose values may have become empty.
    touched: Vec<u32>,
    lifetime: Lifetime,
    next_expiry_ms: i64,
}

impl<V: Values + Default> KeyedState<V> {
    pub fn new(key_types: Vec<DataType>, max_parallelism: u16, ttl_ms: Option<u64>) -> Result<KeyedState<V>> {
        KeyedState::of(V::default(), key_types, max_parallelism, ttl_ms)
    }
}

impl<V: Values> KeyedState<V> {
    pub fn of(values: V, key_types: Vec<DataType>, max_parallelism: u16, ttl_ms: Option<u64>) -> Result<KeyedState<V>> {
        Ok(KeyedState {
            values,
            keys: Keys::new(key_types, V::PREFIX, max_parallelism)?,
            flags: Vec::new(),
            changed_ms: Vec::new(),
            touched: Vec::new(),
            lifetime: Lifetime { ttl_ms, began_ms: 0, now_ms: 0 },
            next_expiry_ms: 0,
        })
    }

    /// The slots of the keys of these rows. Keys that are new to memory get one, and their values from the store.
    pub fn find(&mut self, keys: &[ArrayRef], rows: Selection<'_>, store: &mut dyn Store) -> Result<Vec<u32>> {
        let mut slots = Vec::new();
        self.find_into(keys, rows, &mut slots, store)?;
        Ok(slots)
    }

    /// As [`KeyedState::find`], into a buffer.
    pub fn find_into(
        &mut self,
        keys: &[ArrayRef],
        rows: Selection<'_>,
        slots: &mut Vec<u32>,
        store: &mut dyn Store,
    ) -> Result<()> {
        self.keys.find(keys, rows, slots)?;
        self.look_up(store)
    }

    /// As [`KeyedState::find`], for keys as [`Keys::encode`] writes them.
    pub fn find_stored(&mut self, keys: &[&[u8]], store: &mut dyn Store) -> Result<Vec<u32>> {
        let slots = self.keys.find_encoded(keys)?;
        self.look_up(store)?;
        Ok(slots)
    }

    /// Reads the values of the keys that the last search has brought.
    fn look_up(&mut self, store: &mut dyn Store) -> Result<()> {
        self.make_room();
        if self.values.is_complete() || !self.keys.must_look_up(store)? {
            return Ok(());
        }
        let mut sorted = StoreKeys::default();
        self.keys.fresh().for_each(|slot| sorted.push(slot, |out| self.keys.store_key(slot, out)));
        sorted.sort();
        let (keys, slots): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();
        store.get_many(&keys, &mut |i, value| value.map_or(Ok(()), |value| self.load(slots[i], value)))
    }

    /// For the keys that the last search has brought.
    fn make_room(&mut self) {
        let bound = self.keys.slots();
        if self.flags.len() < bound {
            self.values.resize(bound);
            self.flags.resize(bound, 0);
            if V::DATED || self.lifetime.ttl_ms.is_some() {
                self.changed_ms.resize(bound, 0);
            }
        }
        for slot in self.keys.fresh() {
            self.flags[slot as usize] = USED;
            self.touched.push(slot);
        }
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let at = slot as usize;
        if self.values.is_unwanted(value)? {
            return Ok(());
        }
        self.flags[at] |= if self.keys.is_on_disk() { STORED } else { 0 };
        if self.values.is_over(value, &self.lifetime)? {
            return Ok(());
        }
        self.flags[at] |= LIVE;
        if let Some(changed_ms) = self.changed_ms.get_mut(at) {
            *changed_ms = V::changed_ms(value)?;
        }
        self.values.load(slot, value)
    }

    /// The value of a slot has changed, or is new.
    #[inline]
    pub fn changed(&mut self, slot: u32) {
        self.flags[slot as usize] |= LIVE | DIRTY;
        if let Some(changed_ms) = self.changed_ms.get_mut(slot as usize) {
            *changed_ms = self.lifetime.now_ms;
        }
    }

    /// The value of a slot may have become empty.
    pub fn touch(&mut self, slot: u32) {
        self.touched.push(slot);
    }

    /// Forgets a key.
    pub fn remove(&mut self, slot: u32) {
        if std::mem::take(&mut self.flags[slot as usize]) & STORED != 0 {
            let mut key = Vec::new();
            self.keys.store_key(slot, &mut key);
            self.keys.delete_later(key);
        }
        self.values.reset(slot);
        self.keys.remove(slot);
    }

    /// Call this behind each batch and watermark: keys go that have got no value, or whose value has become empty.
    pub fn settle(&mut self) {
        while let Some(slot) = self.touched.pop() {
            let flags = self.flags[slot as usize];
            if flags & LIVE == 0 && flags & USED != 0 || flags & LIVE != 0 && self.values.is_empty(slot) {
                self.remove(slot);
            }
        }
    }

    /// Call this before rows are looked at: what has expired by then is not there.
    pub fn tick(&mut self, now_ms: i64) {
        self.lifetime.now_ms = self.lifetime.now_ms.max(now_ms);
        if self.lifetime.began_ms == 0 {
            self.lifetime.began_ms = self.lifetime.now_ms;
        }
    }

    /// A step of the walk over keys that only the store has: those go that are over.
    pub fn sweep(&mut self, ttl_ms: u64, store: &mut dyn Store) -> Result<()> {
        let (values, lifetime) = (&self.values, &self.lifetime);
        self.keys.sweep(lifetime.now_ms, ttl_ms, store, &|_, value| values.is_over(value, lifetime))
    }

    #[inline]
    pub fn is_live(&self, slot: u32) -> bool {
        self.flags[slot as usize] & LIVE != 0
    }

    fn put(&self, slot: u32, out: &mut Vec<u8>) {
        self.values.put(slot, self.changed_ms.get(slot as usize).copied().unwrap_or(0), out);
    }

    fn take_in(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
        let keys = entries.iter().filter_map(|(key, _)| self.keys.of_store_key(key).transpose());
        let slots = self.keys.find_encoded(&keys.collect::<Result<Vec<_>>>()?)?;
        self.make_room();
        slots.iter().zip(entries).try_for_each(|(slot, (_, value))| self.load(*slot, value))?;
        self.settle();
        Ok(())
    }

    /// Moves all values to the store, but keeps these in memory, too.
    pub fn spill_but(&mut self, slots: impl IntoIterator<Item = u32>, store: &mut dyn Store) -> Result<()> {
        let entry = |slot| {
            let (mut key, mut value) = (Vec::new(), Vec::new());
            self.keys.store_key(slot, &mut key);
            self.put(slot, &mut value);
            (key, value)
        };
        let kept: Vec<_> = slots.into_iter().map(entry).collect();
        self.spill(store)?;
        self.take_in(&kept)
    }

    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    pub fn now_ms(&self) -> i64 {
        self.lifetime.now_ms
    }
}

impl<V: Values> AnyState for KeyedState<V> {
    fn on_clock(&mut self, now_ms: i64, store: &mut dyn Store) -> Result<()> {
        self.tick(now_ms);
        let Lifetime { ttl_ms: Some(ttl_ms), now_ms, .. } = self.lifetime else { return Ok(()) };
        if now_ms >= self.next_expiry_ms {
            for slot in 0..self.flags.len() as u32 {
                let is_over = self.is_live(slot) && self.lifetime.is_over(self.changed_ms[slot as usize]);
                if is_over && self.values.may_expire(slot) {
                    self.remove(slot);
                }
            }
            self.next_expiry_ms = now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }
        self.sweep(ttl_ms, store)
    }

    fn clocked(&self) -> bool {
        self.lifetime.ttl_ms.is_some()
    }

    fn write(&mut self, store: &mut dyn Store) -> Result<()> {
        self.keys.delete(store)?;
        let slots = 0..self.flags.len() as u32;
        let mut value = Vec::new();
        if !self.keys.is_on_disk() {
            let mut key = Vec::new();
            for slot in slots.filter(|slot| self.is_live(*slot)) {
                key.clear();
                value.clear();
                self.keys.store_key(slot, &mut key);
                self.put(slot, &mut value);
                store.put(&key, &value)?;
            }
            return Ok(());
        }
        let mut sorted = StoreKeys::default();
        for slot in slots.filter(|slot| self.flags[*slot as usize] & (LIVE | DIRTY) == LIVE | DIRTY) {
            sorted.push(slot, |out| self.keys.store_key(slot, out));
        }
        sorted.sort();
        for (key, slot) in sorted.iter() {
            value.clear();
            self.put(slot, &mut value);
            store.put(key, &value)?;
            self.flags[slot as usize] = USED | LIVE | STORED;
        }
        Ok(())
    }

    fn restore(&mut self, store: &mut dyn Store, fresh: bool) -> Result<()> {
        self.keys.restore(store, fresh);
        let (is_on_disk, mut pieces) = (self.keys.is_on_disk(), Pieces::all());
        if is_on_disk && (fresh || !V::NEEDED) {
            return Ok(());
        }
        while let Some(entries) = pieces.next(store, |key, value| {
            let key = self.keys.of_store_key(key)?;
            key.map_or(Ok(false), |key| Ok(!is_on_disk || self.values.is_needed(key, value)?))
        })? {
            self.take_in(&entries)?;
        }
        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn Store) -> Result<()> {
        self.write(store)?;
        self.values.clear(&self.keys)?;
        self.keys.clear()?;
        (self.flags, self.changed_ms, self.touched) = Default::default();
        Ok(())
    }

    fn contents(&self) -> Contents {
        let (keys, rows) = (self.keys.len() as u64, self.values.rows() as u64);
        Contents { windows: 0, keys, rows, at_least: self.keys.is_cold() }
    }

    fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + self.values.memory_bytes() + self.flags.capacity() + self.changed_ms.capacity() * 8
    }

    fn unknown_form(&self) -> Error {
        Error::corrupt(format!("the state of {} has an unknown form", V::OWNER))
    }
}
