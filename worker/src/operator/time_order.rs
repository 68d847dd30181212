//! Keeps the buffered rows of a key in time order. Most rows arrive nearly in order and are inserted at once. Inserting
//! the others one by one would move the same newer rows again and again, so they are merged once for each batch.

use super::search_from_end::first_not;
use std::collections::VecDeque;

/// The most newer rows that an insertion may move. Lower in tests.
const MOVED_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Inserts a row after those with the same or an earlier time. Gives it back if that would move too many.
#[inline]
pub fn insert_near_end<T>(rows: &mut VecDeque<T>, row: T, time_of: impl Fn(&T) -> i64) -> Option<T> {
    let time = time_of(&row);
    reserve_first(rows);
    match first_not(rows.len(), |at| time_of(&rows[at]) <= time) {
        at if at == rows.len() => rows.push_back(row),
        at if at + MOVED_MAX >= rows.len() => rows.insert(at, row),
        _ => return Some(row),
    }
    None
}

/// Many keys never have a second row, but a queue would begin with capacity for four.
#[inline]
#[deprecated(note = "RENAME reserve_first reserve_first_row")]
pub fn reserve_first<T>(rows: &mut VecDeque<T>) {
    if rows.capacity() == 0 {
        rows.reserve_exact(1);
    }
}

/// Groups rows by key, each group in time order. Rows with equal times keep their order.
#[deprecated(note = "RENAME by_key_and_time group_by_key_in_time_order")]
pub fn by_key_and_time<T>(rows: Vec<(u32, T)>, time_of: impl Fn(&T) -> i64) -> Vec<(u32, Vec<T>)> {
    let mut order: Vec<(u32, i64, usize)> =
        rows.iter().enumerate().map(|(index, (key, row))| (*key, time_of(row), index)).collect();
    order.sort_unstable();

    let mut remaining_rows: Vec<Option<T>> = rows.into_iter().map(|(_, row)| Some(row)).collect();
    let mut groups = Vec::new();
    for run in order.chunk_by(|(key, ..), (next_key, ..)| key == next_key) {
        let (key, ..) = run[0];
        let key_rows = run.iter().filter_map(|(.., index)| remaining_rows[*index].take()).collect();
        groups.push((key, key_rows));
    }
    groups
}

/// Merges rows in time order into the buffered ones, after those with equal times.
#[deprecated(note = "RENAME merge merge_by_time")]
pub fn merge<T>(rows: &mut VecDeque<T>, older: Vec<T>, time_of: impl Fn(&T) -> i64) {
    let Some(first) = older.first().map(&time_of) else { return };
    let mut newer = rows.split_off(first_not(rows.len(), |at| time_of(&rows[at]) <= first));
    for row in older {
        rows.extend(std::iter::from_fn(|| newer.pop_front_if(|known| time_of(known) <= time_of(&row))));
        rows.push_back(row);
    }
    rows.append(&mut newer);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    #[test]
    fn rows_end_up_as_a_stable_sort_orders_them() {
        let mut rng = SmallRng::seed_from_u64(1);
        let (mut keys, mut expected) = (vec![VecDeque::new(); 3], vec![Vec::new(); 3]);
        let time_of = |row: &(i64, i64)| row.0;
        for batch in 0..40 {
            let mut far = Vec::new();
            for number in 0..rng.random_range(0..50) {
                let (key, row) = (rng.random_range(0..3), (batch + rng.random_range(0..8), batch * 100 + number));
                expected[key].push(row);
                far.extend(insert_near_end(&mut keys[key], row, time_of).map(|row| (key as u32, row)));
            }
            by_key_and_time(far, time_of)
                .into_iter()
                .for_each(|(key, rows)| merge(&mut keys[key as usize], rows, time_of));
            expected.iter_mut().for_each(|rows| rows.sort_by_key(time_of));
            assert_eq!(keys, expected, "batch {batch}");
        }
    }
}
