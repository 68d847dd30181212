//! Keeps the buffered rows of a key in time order. Most rows arrive nearly in order and are inserted at once. Inserting
//! the others one by one would move the same newer rows again and again, so they are merged once for each batch.

use super::search_from_end::partition_point_from_end;
use std::collections::VecDeque;

/// The most newer rows that an insertion may move. Lower in tests.
const MOVED_MAX: usize = if cfg!(test) { 2 } else { 32 };

/// Inserts a row after those with the same or an earlier time. Gives it back if that would move too many.
#[inline]
pub fn insert_near_end<T>(rows: &mut VecDeque<T>, row: T, time_of: impl Fn(&T) -> i64) -> Option<T> {
    reserve_first_row(rows);
    match find_insert_index_near_end(rows, 0, time_of(&row), time_of) {
        Some(index) if index == rows.len() => rows.push_back(row),
        Some(index) => rows.insert(index, row),
        None => return Some(row),
    }
    None
}

/// Like [`find_index_after_time`], but None if an insertion there would move too many rows.
#[inline]
pub fn find_insert_index_near_end<T>(
    rows: &VecDeque<T>,
    start: usize,
    time: i64,
    time_of: impl Fn(&T) -> i64,
) -> Option<usize> {
    let index = find_index_after_time(rows, start, time, time_of);
    if index + MOVED_MAX >= rows.len() { Some(index) } else { None }
}

/// The index after the last row with the same or an earlier time. Only the rows from index `start` on are searched.
#[inline]
pub fn find_index_after_time<T>(rows: &VecDeque<T>, start: usize, time: i64, time_of: impl Fn(&T) -> i64) -> usize {
    start + partition_point_from_end(rows.len() - start, |offset| time_of(&rows[start + offset]) <= time)
}

/// Many keys never have a second row, but a queue would begin with capacity for four.
#[inline]
pub fn reserve_first_row<T>(rows: &mut VecDeque<T>) {
    if rows.capacity() == 0 {
        rows.reserve_exact(1);
    }
}

/// Groups rows by key, each group in time order. Rows with equal times keep their order.
pub fn group_by_key_in_time_order<T>(rows: Vec<(u32, T)>, time_of: impl Fn(&T) -> i64) -> Vec<(u32, Vec<T>)> {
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
pub fn merge_by_time<T>(rows: &mut VecDeque<T>, incoming: Vec<T>, time_of: impl Fn(&T) -> i64) {
    merge_by_time_from_index(rows, 0, incoming, time_of);
}

/// Like [`merge_by_time`], but the rows before index `start` stay where they are.
pub fn merge_by_time_from_index<T>(
    rows: &mut VecDeque<T>,
    start: usize,
    incoming: Vec<T>,
    time_of: impl Fn(&T) -> i64,
) {
    let Some(oldest_time) = incoming.first().map(&time_of) else { return };
    let mut displaced = rows.split_off(find_index_after_time(rows, start, oldest_time, &time_of));

    for row in incoming {
        while let Some(earlier) = displaced.pop_front_if(|buffered| time_of(buffered) <= time_of(&row)) {
            rows.push_back(earlier);
        }
        rows.push_back(row);
    }
    rows.append(&mut displaced);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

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
            group_by_key_in_time_order(far, time_of)
                .into_iter()
                .for_each(|(key, rows)| merge_by_time(&mut keys[key as usize], rows, time_of));
            expected.iter_mut().for_each(|rows| rows.sort_by_key(time_of));
            assert_eq!(keys, expected, "batch {batch}");
        }
    }
}
