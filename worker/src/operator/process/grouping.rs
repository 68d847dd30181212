//! Groups the rows of a batch by key in linear time, so that each key's state is loaded and saved once per batch.

/// Row indexes grouped by the slots of their keys. A key's rows keep their order.
#[derive(Default)]
pub struct RowsBySlot {
    /// For each slot, first its row count and then its next position in `rows`. All are 0 between batches.
    cursors: Vec<u32>,
    used_slots: Vec<u32>,
    rows: Vec<u32>,
}

impl RowsBySlot {
    /// Returns each slot with those of its rows that are in `selected`. `slots` has the slot of every row of the batch.
    pub fn group_rows<'a>(&'a mut self, slots: &'a [u32], selected: &[u32]) -> impl Iterator<Item = (u32, &'a [u32])> {
        let slot_bound = slots.iter().max().map_or(0, |slot| *slot as usize + 1);
        self.cursors.resize(self.cursors.len().max(slot_bound), 0);
        for slot in selected.iter().map(|row| slots[*row as usize]) {
            if self.cursors[slot as usize] == 0 {
                self.used_slots.push(slot);
            }
            self.cursors[slot as usize] += 1;
        }

        let mut start = 0;
        for slot in &self.used_slots {
            start += std::mem::replace(&mut self.cursors[*slot as usize], start);
        }

        self.rows.resize(selected.len(), 0);
        for row in selected {
            let cursor = &mut self.cursors[slots[*row as usize] as usize];
            self.rows[*cursor as usize] = *row;
            *cursor += 1;
        }
        for slot in self.used_slots.drain(..) {
            self.cursors[slot as usize] = 0;
        }

        let groups = self.rows.chunk_by(move |row, next| slots[*row as usize] == slots[*next as usize]);
        groups.map(move |rows| (slots[rows[0] as usize], rows))
    }
}
