//! Finds the stored row of a join that a retraction removes, in constant time.
//!
//! A list can have many equal rows, such as after a projection that drops the unique key. They would all collide in a
//! hash table, so it has only the first of them, and a circular linked list has the rest in the order of their insertion.

use super::side::{JoinRowPosition, StoredJoinRow};
use foldhash::fast::RandomState;
use hashbrown::hash_table::Entry;
use hashbrown::{HashMap, HashTable};
use std::hash::BuildHasher;

/// The indexes of a row's neighbours among the equal rows of its list.
#[derive(Clone, Copy)]
struct EqualRowLinks {
    previous: u32,
    next: u32,
}

/// A hash index of the rows of one join input, by key and contents. Its methods take that input's lists, by slot.
#[derive(Default)]
pub struct RowContentIndex {
    first_positions: HashTable<JoinRowPosition>,
    /// Has no entry for a row that is unique.
    links: HashMap<JoinRowPosition, EqualRowLinks, RandomState>,
    hasher: RandomState,
}

impl RowContentIndex {
    /// Adds a row that is already in its list.
    pub fn insert_row(&mut self, lists: &[Vec<StoredJoinRow>], position: JoinRowPosition) {
        let content = read_content(lists, position);
        let entry = self.first_positions.entry(
            self.hasher.hash_one(content),
            |other| other.0 == position.0 && read_content(lists, *other) == content,
            |other| self.hasher.hash_one(read_content(lists, *other)),
        );

        match entry {
            Entry::Vacant(entry) => {
                entry.insert(position);
            }
            Entry::Occupied(entry) => {
                let (slot, first) = *entry.get();
                let alone = EqualRowLinks { previous: first, next: first };
                let last = self.links.entry((slot, first)).or_insert(alone).previous;
                self.link_row(position, EqualRowLinks { previous: last, next: first });
            }
        }
    }

    /// Removes the first row with these contents, and returns its index in its list.
    pub fn remove_first_equal_row(&mut self, lists: &[Vec<StoredJoinRow>], slot: u32, bytes: &[u8]) -> Option<u32> {
        let hash = self.hasher.hash_one((slot, bytes));
        let is_equal = |other: &JoinRowPosition| other.0 == slot && read_content(lists, *other).1 == bytes;
        let (position, _) = self.first_positions.find_entry(hash, is_equal).ok()?.remove();

        if let Some(next) = self.unlink_row(position) {
            self.insert_first_position(lists, hash, (slot, next));
        }
        Some(position.1)
    }

    /// Removes a row that is still in its list.
    pub fn remove_row(&mut self, lists: &[Vec<StoredJoinRow>], position: JoinRowPosition) {
        let next = self.unlink_row(position);
        let hash = self.hasher.hash_one(read_content(lists, position));
        let Ok(mut entry) = self.first_positions.find_entry(hash, |first| *first == position) else { return };

        match next {
            Some(next) => entry.get_mut().1 = next,
            None => {
                entry.remove();
            }
        }
    }

    /// Records that a row is about to move to the index of a removed one.
    pub fn move_row(&mut self, lists: &[Vec<StoredJoinRow>], position: JoinRowPosition, new_index: u32) {
        let hash = self.hasher.hash_one(read_content(lists, position));
        if let Some(first) = self.first_positions.find_mut(hash, |first| *first == position) {
            first.1 = new_index;
        }

        if let Some(links) = self.take_links(position) {
            self.link_row((position.0, new_index), links);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.first_positions.allocation_size() + self.links.allocation_size()
    }

    fn insert_first_position(&mut self, lists: &[Vec<StoredJoinRow>], hash: u64, position: JoinRowPosition) {
        self.first_positions.insert_unique(hash, position, |other| self.hasher.hash_one(read_content(lists, *other)));
    }

    /// Puts a row between two equal ones.
    fn link_row(&mut self, (slot, index): JoinRowPosition, links: EqualRowLinks) {
        self.links.insert((slot, index), links);
        self.connect_rows(slot, links.previous, index);
        self.connect_rows(slot, index, links.next);
    }

    /// Takes a row out of its linked list, and returns the index of the next equal row.
    fn unlink_row(&mut self, position: JoinRowPosition) -> Option<u32> {
        let EqualRowLinks { previous, next } = self.take_links(position)?;
        if previous == next {
            self.links.remove(&(position.0, next));
        } else {
            self.connect_rows(position.0, previous, next);
        }
        Some(next)
    }

    fn take_links(&mut self, position: JoinRowPosition) -> Option<EqualRowLinks> {
        // Most inputs have no equal rows, and need not hash the position.
        if self.links.is_empty() { None } else { self.links.remove(&position) }
    }

    fn connect_rows(&mut self, slot: u32, previous: u32, next: u32) {
        self.links.entry((slot, previous)).and_modify(|links| links.next = next);
        self.links.entry((slot, next)).and_modify(|links| links.previous = previous);
    }
}

fn read_content(lists: &[Vec<StoredJoinRow>], (slot, index): JoinRowPosition) -> (u32, &[u8]) {
    (slot, &lists[slot as usize][index as usize].bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn retraction_finds_the_oldest_equal_row_after_any_removals() {
        for seed in 0..200 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut index = RowContentIndex::default();
            let mut lists: Vec<Vec<StoredJoinRow>> = vec![Vec::new(), Vec::new()];
            let value_count = rng.random_range(1..12);

            for arrival_s in 0..300 {
                let slot = rng.random_range(0..2u32);
                let bytes = [rng.random_range(0..value_count)];
                let rows = &lists[slot as usize];
                let row_count = rows.len() as u32;

                let removed = match rng.random_range(0..5) {
                    0 if row_count > 0 => {
                        let expired = rng.random_range(0..row_count);
                        index.remove_row(&lists, (slot, expired));
                        Some(expired)
                    }
                    1 | 2 => {
                        let equal = (0..row_count).filter(|at| *rows[*at as usize].bytes == bytes);
                        let oldest = equal.min_by_key(|at| rows[*at as usize].arrival_s);
                        assert_eq!(index.remove_first_equal_row(&lists, slot, &bytes), oldest, "seed {seed}");
                        oldest
                    }
                    _ => {
                        lists[slot as usize].push(StoredJoinRow { bytes: bytes.into(), match_count: 0, arrival_s });
                        index.insert_row(&lists, (slot, row_count));
                        None
                    }
                };

                if let Some(removed) = removed {
                    if removed != row_count - 1 {
                        index.move_row(&lists, (slot, row_count - 1), removed);
                    }
                    lists[slot as usize].swap_remove(removed as usize);
                }
                assert!(index.first_positions.len() <= 2 * usize::from(value_count), "seed {seed}");
            }

            for (rows, slot) in lists.iter().zip(0..) {
                (0..rows.len() as u32).for_each(|at| index.remove_row(&lists, (slot, at)));
            }
            assert!(index.first_positions.is_empty() && index.links.is_empty(), "seed {seed}");
        }
    }
}
