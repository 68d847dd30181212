//! Reads the values that FIRST and LAST select from the rows of partial `MATCH_RECOGNIZE` matches (runs).
//!
//! An item is one input of a condition, such as `LAST(a.price, 1)`. A run's path records which of its key's numbered
//! rows belong to which pattern variable, and so determines the row that an item reads.
//!
//! For a few runs, only the rows that they read are decoded. For many, all retained rows are decoded once and cached.

use super::{CANNOT_READ_VALUES, MANY_MATCHES, PatternExpressions, input_column_read_by, items_read_per_run};
use crate::error::{ErrorContext, Result};
use crate::operator::keyed::put_bytes;
use crate::operator::pattern::individual_runs::PartialMatch;
use crate::operator::pattern::rows::{DecodedPatternColumns, MatchPath, PatternRowBuffer};
use arrow_array::{ArrayRef, UInt32Array, new_null_array};
use arrow_row::{RowConverter, SortField};
use arrow_select::concat::concat;
use arrow_select::interleave::interleave;
use ef_columns::select::take;
use ef_proto::plan::{PatternItem, PatternItemKind};
use std::collections::BTreeSet;
use std::ops::Range;

/// Newly decoded rows are collected separately, and appended to the older decoded columns once there are this many.
const RECENT_ROWS_MAX: u64 = if cfg!(test) { 8 } else { 1024 };

/// The index of the pattern variable that the current row is tentatively assigned to while a condition is evaluated.
/// None if there is no current row.
type NextRowVariable = Option<usize>;

/// The values that a FIRST or LAST item reads for several matches.
struct ItemRead {
    item: usize,
    column: usize,
    /// For each match, the row to read; None if it has no such row.
    row_numbers: Vec<Option<u64>>,
}

impl PatternExpressions {
    /// Returns a column for each item. A `wanted` FIRST or LAST gets one value per path; the others get a single NULL.
    /// If `next_row_variable` is set, the current row counts as a row of that variable in each path.
    pub(super) fn read_navigation_values(
        &self,
        wanted: &BTreeSet<usize>,
        rows: &mut PatternRowBuffer,
        paths: &[&MatchPath],
        next_row_variable: NextRowVariable,
    ) -> Result<Vec<ArrayRef>> {
        let mut reads = Vec::new();
        for &item in wanted {
            if let Some(column) = input_column_read_by(&self.items[item]) {
                let row_numbers =
                    paths.iter().map(|path| path.find_item_row(&self.items[item], next_row_variable)).collect();
                reads.push(ItemRead { item, column, row_numbers });
            }
        }

        if next_row_variable.is_some() && paths.len() >= MANY_MATCHES {
            self.read_from_column_cache(&reads, rows)
        } else {
            self.read_from_encoded_rows(&reads, rows)
        }
    }

    fn read_from_column_cache(&self, reads: &[ItemRead], rows: &mut PatternRowBuffer) -> Result<Vec<ArrayRef>> {
        // The indexes into `arrays` below.
        const NULL: usize = 0;
        const OLDER: usize = 1;
        const RECENT: usize = 2;

        let cache = self.update_column_cache(rows)?;

        let mut values = self.nulls.clone();
        for ItemRead { item, column, row_numbers } in reads {
            let arrays = [&*self.nulls[*item], &*cache.older[*column], &*cache.recent[*column]];
            // For each value, which of these arrays has it, and where.
            let sources: Vec<(usize, usize)> = row_numbers
                .iter()
                .map(|row| match *row {
                    None => (NULL, 0),
                    Some(row) if row < cache.recent_start => (OLDER, (row - cache.start) as usize),
                    Some(row) => (RECENT, (row - cache.recent_start) as usize),
                })
                .collect();
            values[*item] = interleave(&arrays, &sources).internal(|| CANNOT_READ_VALUES.into())?;
        }
        Ok(values)
    }

    fn read_from_encoded_rows(&self, reads: &[ItemRead], rows: &PatternRowBuffer) -> Result<Vec<ArrayRef>> {
        let mut needed_rows: Vec<u64> = reads.iter().flat_map(|read| &read.row_numbers).flatten().copied().collect();
        needed_rows.sort_unstable();
        needed_rows.dedup();
        let columns = self.decode_rows(needed_rows.iter().map(|row| rows.get(*row)))?;
        let decoded_index = |row: u64| needed_rows.partition_point(|needed| *needed < row);

        let mut values = self.nulls.clone();
        for ItemRead { item, column, row_numbers } in reads {
            values[*item] = match row_numbers.as_slice() {
                // Fast path: there is usually one match, and its values need no copy.
                [None] => continue,
                [Some(row)] => columns[*column].slice(decoded_index(*row), 1),
                _ if row_numbers.iter().all(Option::is_none) => {
                    new_null_array(values[*item].data_type(), row_numbers.len())
                }
                _ => {
                    let indexes: UInt32Array =
                        row_numbers.iter().map(|row| row.map(|row| decoded_index(row) as u32)).collect();
                    take(&columns[*column], &indexes).internal(|| CANNOT_READ_VALUES.into())?
                }
            };
        }
        Ok(values)
    }

    /// Returns the cached columns that conditions read, for all retained rows. Only new rows are decoded. Appending
    /// copies an array, so they go into the short `recent` columns, which are only rarely appended to the `older` ones.
    fn update_column_cache<'a>(&self, rows: &'a mut PatternRowBuffer) -> Result<&'a DecodedPatternColumns> {
        let first = rows.first_row_number;
        let end = rows.next_row_number();
        // Discard a cache that ends before the first retained row.
        let cache = rows.decoded_columns.take().filter(|cache| cache.end >= first);

        let first_new_row = cache.as_ref().map_or(first, |cache| cache.end);
        let new_columns = self.decode_navigated_columns(rows, first_new_row..end)?;

        let Some(mut cache) = cache else {
            let recent = empty_columns_like(&new_columns);
            let cache = DecodedPatternColumns { start: first, recent_start: end, end, older: new_columns, recent };
            return Ok(rows.decoded_columns.insert(cache));
        };
        cache.recent = concat_columns(&cache.recent, &new_columns)?;
        cache.end = end;

        if end - cache.recent_start > RECENT_ROWS_MAX {
            compact_column_cache(&mut cache, first)?;
        }
        Ok(rows.decoded_columns.insert(cache))
    }

    fn decode_navigated_columns(&self, rows: &PatternRowBuffer, row_numbers: Range<u64>) -> Result<Vec<ArrayRef>> {
        let mut columns = self.decode_rows(row_numbers.map(|row| rows.get(row)))?;
        // Columns that no condition reads stay empty.
        for (index, column) in columns.iter_mut().enumerate() {
            if !self.navigated_columns.contains(&index) {
                *column = column.slice(0, 0);
            }
        }
        Ok(columns)
    }

    /// Encodes everything that conditions can read from each partial match. Partial matches with equal encodings behave
    /// identically.
    pub(super) fn encode_condition_inputs(
        &self,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<Vec<u8>>> {
        let read_items = items_read_per_run(&self.conditions);
        let paths: Vec<&MatchPath> = runs.iter().map(|run| &run.path).collect();
        let next_row_variable = None;
        let values = self.read_navigation_values(&read_items, rows, &paths, next_row_variable)?;
        let mut encodings = vec![Vec::new(); runs.len()];
        for (run, out) in runs.iter().zip(&mut encodings) {
            run.aggregate_states.iter().for_each(|state| put_bytes(state, out));
        }

        for item in read_items {
            let PatternItem { variable, kind } = &self.items[item];
            let (offset, is_first) = match kind {
                PatternItemKind::First(navigation) => (navigation.offset, true),
                PatternItemKind::Last(navigation) => (navigation.offset, false),
                PatternItemKind::Aggregate(_) => continue,
            };
            let encoded = RowConverter::new(vec![SortField::new(values[item].data_type().clone())])
                .and_then(|converter| converter.convert_columns(&values[item..=item]))
                .internal(|| CANNOT_READ_VALUES.into())?;

            for (run_index, (path, out)) in paths.iter().zip(&mut encodings).enumerate() {
                let variable_rows = path.variable_row_range(*variable, next_row_variable);
                let count = variable_rows.end - variable_rows.start;
                let last_variable = path.last_variable().map(usize::from);
                let is_past_variable = variable.is_some_and(|variable| last_variable > Some(variable));

                // The value is final if the match has moved past this pattern variable, or if it is a FIRST value whose
                // row has arrived. Otherwise it comes from the newest rows, which all partial matches share, so only
                // their row counts differ.
                let is_final = is_past_variable || (is_first && count > offset);
                out.push(u8::from(is_final));
                if is_final {
                    put_bytes(encoded.row(run_index).as_ref(), out)
                } else {
                    // The item needs `offset + 1` rows to have a value. More rows make no difference.
                    out.extend_from_slice(&count.min(offset + 1).to_le_bytes())
                }
            }
        }
        Ok(encodings)
    }
}

fn concat_columns(front: &[ArrayRef], back: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
    front
        .iter()
        .zip(back)
        .map(|(front, back)| {
            concat(&[&**front, &**back]).internal(|| "cannot read the rows of a MATCH_RECOGNIZE pattern".into())
        })
        .collect()
}

/// Moves the recent values to the older ones, and drops those before the first retained row.
fn compact_column_cache(cache: &mut DecodedPatternColumns, first_retained_row: u64) -> Result<()> {
    cache.older = concat_columns(&cache.older, &cache.recent)?;
    for column in &mut cache.older {
        let dropped = ((first_retained_row - cache.start) as usize).min(column.len());
        *column = column.slice(dropped, column.len() - dropped);
    }
    cache.recent = empty_columns_like(&cache.recent);
    cache.start = first_retained_row;
    cache.recent_start = cache.end;
    Ok(())
}

fn empty_columns_like(columns: &[ArrayRef]) -> Vec<ArrayRef> {
    columns.iter().map(|column| column.slice(0, 0)).collect()
}
