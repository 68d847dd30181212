//! The hash index of a [`super::KeyTable`]: open addressing with linear probing and backward-shift deletion. Each slot
//! is one u64 (the hash's low 32 bits, and the group plus one). Keys are needed only for comparison, not for growing.

/// From this many hash table slots on, the index no longer fits in the CPU cache, and prefetching pays off.
const BIG: usize = 1 << 15;

/// An open-addressing hash table that maps a key's hash to the key's dense index (group number).
#[derive(Default)]
pub struct KeyHashIndex {
    /// The hash table slots. Each holds the hash's low 32 bits and the key's dense index plus one; 0 marks an empty slot.
    slots: Vec<u64>,
    len: usize,
}

impl KeyHashIndex {
    #[inline(always)]
    fn mask(&self) -> usize {
        self.slots.len().wrapping_sub(1)
    }

    pub fn big(&self) -> bool {
        self.slots.len() >= BIG
    }

    #[inline(always)]
    pub fn prefetch(&self, hash: u64) {
        super::prefetch(self.slots.as_ptr().wrapping_add(hash as u32 as usize & self.mask()));
    }

    /// The dense key index in the first hash table slot that is probed for `hash`, without comparing keys.
    #[inline(always)]
    pub fn peek(&self, hash: u64) -> Option<u32> {
        let slot = *self.slots.get(hash as u32 as usize & self.mask())?;
        (slot != 0).then(|| (slot as u32).wrapping_sub(1))
    }

    /// Finds the dense index of the key with this hash for which `same` returns true.
    #[inline(always)]
    pub fn find(&self, hash: u64, same: impl Fn(u32) -> bool) -> Option<u32> {
        if self.slots.is_empty() {
            return None;
        }

        let mask = self.mask();
        let tag = hash as u32;
        let mut at = tag as usize & mask;
        loop {
            let slot = self.slots[at];
            if slot == 0 {
                return None;
            }
            if (slot >> 32) as u32 == tag && same(slot as u32 - 1) {
                return Some(slot as u32 - 1);
            }
            at = (at + 1) & mask;
        }
    }

    /// Adds a key that is not yet in the hash table, by its hash and its dense index `group`.
    #[inline]
    pub fn insert(&mut self, hash: u64, group: u32) {
        // A large table is at most 5/8 full, so that ten million keys fit into 2^24 slots. A small one is emptier: in the
        // cache, the mispredicted branch of a collision costs more than all the rest of a lookup.
        let eighths = if self.big() { 5 } else { 2 };
        if (self.len + 1) * 8 > self.slots.len() * eighths {
            self.grow();
        }
        self.place(u64::from(hash as u32) << 32 | u64::from(group + 1));
        self.len += 1;
    }

    #[inline(always)]
    fn place(&mut self, entry: u64) {
        let mask = self.mask();
        let mut at = (entry >> 32) as usize & mask;
        while self.slots[at] != 0 {
            at = (at + 1) & mask;
        }
        self.slots[at] = entry;
    }

    #[cold]
    fn grow(&mut self) {
        let size = (self.slots.len() * 2).max(64);
        for entry in std::mem::replace(&mut self.slots, vec![0; size]) {
            if entry != 0 {
                self.place(entry);
            }
        }
    }

    pub fn remove(&mut self, hash: u64, group: u32) {
        let mask = self.mask();
        let entry = u64::from(hash as u32) << 32 | u64::from(group + 1);
        let mut hole = hash as u32 as usize & mask;
        while self.slots[hole] != entry {
            assert!(self.slots[hole] != 0, "key number {group} is not in the hash index");
            hole = (hole + 1) & mask;
        }

        // Backward-shift deletion: fill the emptied hash table slot with following entries whose probe sequence includes it.
        let mut at = hole;
        loop {
            at = (at + 1) & mask;
            let slot = self.slots[at];
            if slot == 0 {
                break;
            }
            let home = (slot >> 32) as usize & mask;
            if (at.wrapping_sub(home) & mask) >= (at.wrapping_sub(hole) & mask) {
                self.slots[hole] = slot;
                hole = at;
            }
        }

        self.slots[hole] = 0;
        self.len -= 1;
    }

    /// Empties the index. A large, nearly unused table is freed, so that clearing stays as cheap as filling was.
    pub fn clear(&mut self) {
        if self.slots.len() > 1024 && self.len * 16 < self.slots.len() {
            self.slots = Vec::new();
        } else {
            self.slots.fill(0);
        }
        self.len = 0;
    }

    pub fn memory_bytes(&self) -> usize {
        self.slots.capacity() * 8
    }
}
