//! Keys in columns: their hashes (exactly those of `ef_proto::keys`, since state is laid out by them), their key
//! groups, and [`KeyTable`], which gives every distinct key a small dense number (its group) that accumulators are
//! indexed by. Equality is SQL's: NULL equals NULL, -0.0 equals 0.0, NaN equals NaN.
//!
//! Hashing and interning are a few nanoseconds a row: one loop per type, no allocation per row, prefetches when a
//! table is larger than the cache.

use crate::error::{Error, ErrorContext, Result};
use arrow_array::{Array, ArrayRef};
use arrow_row::{RowConverter, Rows, SortField};
use ef_proto::keys::{HASH_NULL, hash_bytes, hash_u64};
use ef_proto::schema::DataType;
use std::sync::Arc;

mod arena;
mod columns;
mod hash;
mod index;
use arena::{KeyArena, same_bytes};
pub use columns::{as_i64, build_column_from_i64, normalize_floats};
use columns::{bytes_array, bytes_of};
pub use hash::hash_rows;
pub use index::KeyHashIndex;

/// The group number (a key's dense index) that stands for a key that is not in the `KeyTable`.
pub const NO_GROUP: u32 = u32::MAX;

/// A hash table that interns grouping keys: it maps each distinct key to a dense index from 0, its group number. The
/// numbers of removed keys are reused.
pub struct KeyTable {
    types: Vec<DataType>,
    index: KeyHashIndex,
    keys: KeyStorage,
    /// The group numbers (dense key indices) of removed keys, available for reuse.
    free: Vec<u32>,
    /// The exclusive upper bound of all group numbers (dense key indices) assigned so far.
    bound: u32,
    /// The keys that were new in the last interned batch, as (the key's dense index, row in the batch).
    fresh: Vec<(u32, u32)>,
}

/// The storage for the key values of a key-interning hash table, indexed by each key's dense index (group number).
enum KeyStorage {
    /// There are no key columns, so all rows belong to one group.
    None,
    /// Keys of a single column whose type fits an i64. `null` is the dense index of the NULL key.
    Int { values: Vec<i64>, null: u32, wide: Vec<i64> },
    /// Keys of a single STRING or BYTES column. `null` is the dense index of the NULL key.
    Bytes { arena: KeyArena, null: u32 },
    /// Keys of several columns, or of one column that is neither integer-like nor a string, in Arrow's row format.
    Rows { arena: KeyArena, converter: Arc<RowConverter>, rows: Rows, hashes: Vec<u64> },
}

fn fits_i64(ty: &DataType) -> bool {
    matches!(
        ty,
        DataType::Int8
            | DataType::Int16
            | DataType::Int32
            | DataType::Int64
            | DataType::Date
            | DataType::Time
            | DataType::Timestamp(_)
            | DataType::TimestampLtz(_)
    )
}

impl KeyTable {
    /// A table for keys of these column types.
    pub fn new(types: &[DataType]) -> Result<KeyTable> {
        let keys = match types {
            [] => KeyStorage::None,
            [ty] if fits_i64(ty) => KeyStorage::Int { values: Vec::new(), null: NO_GROUP, wide: Vec::new() },
            [DataType::String | DataType::Bytes] => KeyStorage::Bytes { arena: KeyArena::default(), null: NO_GROUP },
            _ => {
                let fields = types.iter().map(|ty| SortField::new(ty.to_arrow())).collect();
                let converter = RowConverter::new(fields)
                    .invalid(|| "these columns cannot be a key for grouping or joining".into())?;
                let rows = converter.empty_rows(0, 0);
                KeyStorage::Rows {
                    arena: KeyArena::default(),
                    converter: Arc::new(converter),
                    rows,
                    hashes: Vec::new(),
                }
            }
        };

        Ok(KeyTable {
            types: types.to_vec(),
            index: KeyHashIndex::default(),
            keys,
            free: Vec::new(),
            bound: 0,
            fresh: Vec::new(),
        })
    }

    /// The number of keys in the table.
    pub fn len(&self) -> usize {
        self.bound as usize - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The exclusive upper bound of all group numbers (dense key indices). Accumulator arrays are resized to it.
    pub fn group_index_bound(&self) -> usize {
        self.bound as usize
    }

    /// The keys that were new in the last call of [`KeyTable::intern`], as (the key's dense index, row in the batch).
    pub fn newly_added_keys(&self) -> &[(u32, u32)] {
        &self.fresh
    }

    /// Looks up the dense index of each selected row's key, adding new keys, and writes the indexes to `groups`.
    /// `hashes` covers all rows of the columns.
    pub fn intern(
        &mut self,
        columns: &[ArrayRef],
        hashes: &[u64],
        rows: RowSelection<'_>,
        groups: &mut Vec<u32>,
    ) -> Result<()> {
        groups.clear();
        self.fresh.clear();
        let KeyTable { index, keys, free, bound, fresh, .. } = self;
        let vacant = *bound == 0 || !free.is_empty();

        let mut allot = |row: usize| {
            let group = free.pop().unwrap_or_else(|| {
                *bound += 1;
                *bound - 1
            });
            fresh.push((group, row as u32));
            group
        };

        match keys {
            KeyStorage::None => {
                // Without key columns, all rows share one key with index 0, which the first row creates.
                if vacant && !rows.is_empty() {
                    allot(0);
                }
                groups.resize(rows.len(), 0);
            }
            KeyStorage::Int { values, null, wide } => {
                let column = &columns[0];
                let input = as_i64(column, wide);
                let nulls = column.nulls().filter(|nulls| nulls.null_count() > 0);
                let big = index.big();
                let n = rows.len();

                rows.each(|i, row| {
                    if big && i + AHEAD < n {
                        index.prefetch(hashes[rows.row_at(i + AHEAD)]);
                        if let Some(group) = index.peek(hashes[rows.row_at(i + AHEAD / 2)]) {
                            prefetch(values.as_ptr().wrapping_add(group as usize));
                        }
                    }

                    if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                        if *null == NO_GROUP {
                            *null = allot(row);
                            if values.len() <= *null as usize {
                                values.resize(*null as usize + 1, 0);
                            }
                        }
                        groups.push(*null);
                        return Ok(());
                    }

                    let value = input[row];
                    let not_null = *null;
                    let group =
                        match index.find(hashes[row], |group| values[group as usize] == value && group != not_null) {
                            Some(group) => group,
                            None => {
                                let group = allot(row);
                                if values.len() <= group as usize {
                                    values.push(value);
                                } else {
                                    values[group as usize] = value;
                                }
                                index.insert(hashes[row], group);
                                group
                            }
                        };

                    groups.push(group);
                    Ok(())
                })?;
            }
            KeyStorage::Bytes { arena, null } => {
                let column = &columns[0];
                let (offsets, data) = bytes_of(column)?;
                let nulls = column.nulls().filter(|nulls| nulls.null_count() > 0);
                let big = index.big();
                let n = rows.len();

                rows.each(|i, row| {
                    // Reading a batch evicts even a small table from the cache.
                    if i + AHEAD < n {
                        index.prefetch(hashes[rows.row_at(i + AHEAD)]);
                    }

                    if big && i + AHEAD < n {
                        let likely = |ahead: usize| index.find(hashes[rows.row_at(i + ahead)], |_| true);
                        likely(AHEAD / 2).into_iter().for_each(|group| arena.prefetch_span(group));
                        likely(AHEAD / 4).into_iter().for_each(|group| arena.prefetch_bytes(group));
                    }

                    if nulls.is_some_and(|nulls| nulls.is_null(row)) {
                        if *null == NO_GROUP {
                            *null = allot(row);
                            arena.set(*null, &[])?;
                        }
                        groups.push(*null);
                        return Ok(());
                    }

                    let value = &data[offsets[row] as usize..offsets[row + 1] as usize];
                    let group = match index.find(hashes[row], |group| same_bytes(arena.get(group), value)) {
                        Some(group) => group,
                        None => {
                            let group = allot(row);
                            arena.set(group, value)?;
                            index.insert(hashes[row], group);
                            group
                        }
                    };

                    groups.push(group);
                    Ok(())
                })?;
            }
            KeyStorage::Rows { arena, converter, rows: encoded, hashes: stored } => {
                encoded.clear();
                let columns: Vec<ArrayRef> = columns.iter().map(normalize_floats).collect();
                converter
                    .append(encoded, &columns)
                    .invalid(|| "these columns cannot be a key for grouping or joining".into())?;

                let big = index.big();
                let n = rows.len();
                rows.each(|i, row| {
                    if big && i + AHEAD < n {
                        index.prefetch(hashes[rows.row_at(i + AHEAD)]);
                    }

                    let value = encoded.row(row);
                    let value: &[u8] = value.as_ref();
                    let group = match index.find(hashes[row], |group| same_bytes(arena.get(group), value)) {
                        Some(group) => group,
                        None => {
                            let group = allot(row);
                            arena.set(group, value)?;
                            if stored.len() <= group as usize {
                                stored.resize(group as usize + 1, 0);
                            }
                            stored[group as usize] = hashes[row];
                            index.insert(hashes[row], group);
                            group
                        }
                    };

                    groups.push(group);
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// The hash of a group's key.
    pub fn key_hash(&self, group: u32) -> u64 {
        match &self.keys {
            KeyStorage::None => 0,
            KeyStorage::Int { null, .. } | KeyStorage::Bytes { null, .. } if *null == group => HASH_NULL,
            KeyStorage::Int { values, .. } => hash_u64(values[group as usize] as u64),
            KeyStorage::Bytes { arena, .. } => hash_bytes(arena.get(group)),
            KeyStorage::Rows { hashes, .. } => hashes[group as usize],
        }
    }

    /// Removes the key with the dense index `group`. That index will be reused for another key.
    pub fn remove(&mut self, group: u32) {
        let hash = self.key_hash(group);
        match &mut self.keys {
            KeyStorage::None => {}
            KeyStorage::Int { null, .. } if *null == group => *null = NO_GROUP,
            KeyStorage::Bytes { null, arena } if *null == group => {
                *null = NO_GROUP;
                arena.remove(group);
            }
            KeyStorage::Int { .. } => self.index.remove(hash, group),
            KeyStorage::Bytes { arena, .. } | KeyStorage::Rows { arena, .. } => {
                self.index.remove(hash, group);
                arena.remove(group);
            }
        }
        self.free.push(group);
    }

    /// Forgets all keys; keeps the memory for the next ones.
    pub fn clear(&mut self) {
        self.index.clear();
        self.free.clear();
        self.fresh.clear();
        self.bound = 0;

        match &mut self.keys {
            KeyStorage::None => {}
            KeyStorage::Int { values, null, .. } => {
                values.clear();
                *null = NO_GROUP;
            }
            KeyStorage::Bytes { arena, null } => {
                arena.clear();
                *null = NO_GROUP;
            }
            KeyStorage::Rows { arena, hashes, .. } => {
                arena.clear();
                hashes.clear();
            }
        }
    }

    /// Returns the keys with the dense indexes `groups` as columns, in the same order.
    pub fn build_key_columns(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        match &self.keys {
            KeyStorage::None => Ok(Vec::new()),
            KeyStorage::Int { values, null, .. } => {
                let values = groups.iter().map(|group| values[*group as usize]).collect();
                let nulls =
                    groups.contains(null).then(|| groups.iter().map(|group| group != null).collect::<Vec<bool>>());
                Ok(vec![build_column_from_i64(&self.types[0], values, nulls)?])
            }
            KeyStorage::Bytes { arena, null } => {
                let bytes = |group: &u32| (group != null).then(|| arena.get(*group));
                Ok(vec![bytes_array(&self.types[0], groups.iter().map(bytes))?])
            }
            KeyStorage::Rows { arena, converter, .. } => {
                let parser = converter.parser();
                converter
                    .convert_rows(groups.iter().map(|group| parser.parse(arena.get(*group))))
                    .internal(|| "a grouping key cannot be decoded from Arrow's row format".into())
            }
        }
    }

    /// Appends the key with the dense index `group` as bytes for the state backend. Distinct keys have distinct bytes.
    pub fn encode(&self, group: u32, out: &mut Vec<u8>) {
        match &self.keys {
            KeyStorage::None => {}
            KeyStorage::Int { null, .. } | KeyStorage::Bytes { null, .. } if *null == group => out.push(0),
            KeyStorage::Int { values, .. } => {
                out.push(1);
                out.extend_from_slice(&((values[group as usize] as u64) ^ (1 << 63)).to_be_bytes());
            }
            KeyStorage::Bytes { arena, .. } => {
                out.push(1);
                out.extend_from_slice(arena.get(group));
            }
            KeyStorage::Rows { arena, .. } => out.extend_from_slice(arena.get(group)),
        }
    }

    /// Looks up the dense index (group number) of each key serialized by [`KeyTable::encode`], adding new keys.
    /// `hashes` is overwritten.
    pub fn intern_encoded(&mut self, keys: &[&[u8]], hashes: &mut Vec<u64>) -> Result<Vec<u32>> {
        let columns = self.decode(keys)?;
        hash_rows(&columns, hashes)?;
        let mut groups = Vec::new();
        self.intern(&columns, hashes, RowSelection::All(keys.len()), &mut groups)?;
        Ok(groups)
    }

    /// Decodes keys written by [`KeyTable::encode`] into columns.
    pub fn decode(&self, keys: &[&[u8]]) -> Result<Vec<ArrayRef>> {
        let broken = || Error::corrupt("a key in the state cannot be decoded");
        match &self.keys {
            KeyStorage::None => Ok(Vec::new()),
            KeyStorage::Int { .. } => {
                let mut values = Vec::with_capacity(keys.len());
                let mut valid = Vec::with_capacity(keys.len());
                for key in keys {
                    match key {
                        [0] => values.push(0),
                        [1, rest @ ..] => {
                            let bytes: [u8; 8] = (*rest).try_into().map_err(|_| broken())?;
                            values.push((u64::from_be_bytes(bytes) ^ (1 << 63)) as i64);
                        }
                        _ => return Err(broken()),
                    }
                    valid.push(key[0] == 1);
                }
                Ok(vec![build_column_from_i64(&self.types[0], values, Some(valid))?])
            }
            KeyStorage::Bytes { .. } => {
                if keys.iter().any(|key| !matches!(key, [0] | [1, ..])) {
                    return Err(broken());
                }
                if self.types[0] == DataType::String && keys.iter().any(|key| std::str::from_utf8(&key[1..]).is_err()) {
                    return Err(broken());
                }
                Ok(vec![bytes_array(&self.types[0], keys.iter().map(|key| (key[0] == 1).then(|| &key[1..])))?])
            }
            KeyStorage::Rows { converter, .. } => {
                let parser = converter.parser();
                converter
                    .convert_rows(keys.iter().map(|key| parser.parse(key)))
                    .corrupt(|| "a key in the state cannot be decoded".into())
            }
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let keys = match &self.keys {
            KeyStorage::None => 0,
            KeyStorage::Int { values, wide, .. } => (values.capacity() + wide.capacity()) * 8,
            KeyStorage::Bytes { arena, .. } => arena.memory_bytes(),
            KeyStorage::Rows { arena, rows, hashes, .. } => arena.memory_bytes() + rows.size() + hashes.capacity() * 8,
        };
        keys + self.index.memory_bytes() + (self.free.capacity() + self.fresh.capacity() * 2) * 4
    }
}

/// A selection of a batch's rows: all of them, or some in a given order.
#[derive(Clone, Copy)]
pub enum RowSelection<'a> {
    All(usize),
    Some(&'a [u32]),
}

impl RowSelection<'_> {
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            RowSelection::All(n) => *n,
            RowSelection::Some(rows) => rows.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline(always)]
    pub fn row_at(&self, i: usize) -> usize {
        match self {
            RowSelection::All(_) => i,
            RowSelection::Some(rows) => rows[i] as usize,
        }
    }

    #[inline(always)]
    fn each(&self, mut visit: impl FnMut(usize, usize) -> Result<()>) -> Result<()> {
        // With a single call, `visit` is inlined.
        for i in 0..self.len() {
            visit(i, self.row_at(i))?;
        }
        Ok(())
    }
}

/// How many rows ahead the hash table entries of keys are prefetched into the CPU cache.
const AHEAD: usize = 24;

/// Prefetches the cache line at `pointer`, which may be any address.
#[inline(always)]
pub fn prefetch<T>(pointer: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint and never faults.
    unsafe {
        core::arch::x86_64::_mm_prefetch::<{ core::arch::x86_64::_MM_HINT_T0 }>(pointer.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = pointer;
}

#[cfg(test)]
mod tests;
