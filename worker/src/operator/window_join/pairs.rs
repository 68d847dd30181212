//! Joins the two row sets of one window, emitting matching pairs and unmatched rows.
//!
//! It builds a hash table over the right side and probes it with the left. Rows with a NULL key match nothing; a pair
//! matches only if the residual filter is TRUE for it.

use super::{LEFT, RIGHT};
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::normalize_floats;
use crate::operator::OutputCollector;
use crate::operator::batches::{combine_null_masks, gather_rows};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{DataType as Arrow, Schema as ArrowSchema, SchemaRef};
use arrow_select::filter::{filter_record_batch, prep_null_mask_filter};
use ef_proto::plan::JoinKind;
use foldhash::fast::RandomState;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

/// The join condition beyond equal keys. Given row pairs and the processing time, it returns TRUE, FALSE or NULL for
/// each.
pub type WindowJoinFilter = Box<dyn FnMut(&RecordBatch, i64) -> Result<BooleanArray> + Send>;

/// The hash join of one window's left and right rows.
pub struct WindowHashJoin {
    pub kind: JoinKind,
    /// Key columns of the left and of the right side.
    pub key_columns: [Vec<usize>; 2],
    pub filter: Option<WindowJoinFilter>,
    pub left_schema: SchemaRef,
    pub right_schema: SchemaRef,
    /// The left and right columns, all nullable: the filter's input and, except for semi and anti joins, the output.
    pub pair_schema: SchemaRef,
    /// Encodes the join key, unless it is a single BIGINT.
    key_converter: Option<RowConverter>,
}

/// The row indexes of pairs with equal join keys, to which the filter has not been applied yet.
struct CandidatePairs {
    left_rows: Vec<u32>,
    right_rows: Vec<u32>,
}

/// Marks the end of a linked list of right rows with equal join keys.
const END_OF_CHAIN: u32 = u32::MAX;

impl WindowHashJoin {
    pub fn new(
        kind: JoinKind,
        key_columns: [Vec<usize>; 2],
        filter: Option<WindowJoinFilter>,
        left_schema: SchemaRef,
        right_schema: SchemaRef,
    ) -> Result<WindowHashJoin> {
        let fields = left_schema.fields().iter().chain(right_schema.fields().iter());
        let pair_schema = Arc::new(ArrowSchema::new(
            fields.map(|field| field.as_ref().clone().with_nullable(true)).collect::<Vec<_>>(),
        ));

        let types: Vec<_> =
            key_columns[LEFT].iter().map(|column| left_schema.field(*column).data_type().clone()).collect();
        let key_converter = if types.is_empty() || types == [Arrow::Int64] {
            None
        } else {
            let fields = types.into_iter().map(SortField::new).collect();
            Some(RowConverter::new(fields).internal(|| "cannot prepare the keys of a window join".into())?)
        };
        Ok(WindowHashJoin { kind, key_columns, filter, left_schema, right_schema, pair_schema, key_converter })
    }

    /// Emits the join of the two sets, in batches of [`BATCH_ROWS`] at most.
    pub fn join_and_emit(
        &mut self,
        left: &RecordBatch,
        right: &RecordBatch,
        now_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        let mut has_matched = [vec![false; left.num_rows()], vec![false; right.num_rows()]];
        self.emit_pairs(left, right, &mut has_matched, now_ms, out)?;
        self.emit_unpaired_rows(LEFT, left, &has_matched[LEFT], out)?;
        self.emit_unpaired_rows(RIGHT, right, &has_matched[RIGHT], out)
    }

    /// Marks the rows that have a match, and emits the pairs unless this is a semi or anti join.
    pub fn emit_pairs(
        &mut self,
        left: &RecordBatch,
        right: &RecordBatch,
        has_matched: &mut [Vec<bool>; 2],
        now_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        let [left_columns, right_columns] = &self.key_columns;

        if left_columns.is_empty() {
            // Without a join key, all rows have the same one.
            let left_keys = vec![Some(()); left.num_rows()];
            let right_keys = vec![Some(()); right.num_rows()];
            self.join_on_keys(left, right, [&left_keys[..], &right_keys[..]], has_matched, now_ms, out)
        } else if let Some(converter) = &self.key_converter {
            let left_keys = encode_join_keys(converter, left, left_columns)?;
            let right_keys = encode_join_keys(converter, right, right_columns)?;
            self.join_on_keys(left, right, [&left_keys[..], &right_keys[..]], has_matched, now_ms, out)
        } else {
            // A single BIGINT key needs no encoding.
            let left_keys: Vec<_> = left.column(left_columns[0]).as_primitive::<Int64Type>().iter().collect();
            let right_keys: Vec<_> = right.column(right_columns[0]).as_primitive::<Int64Type>().iter().collect();
            self.join_on_keys(left, right, [&left_keys[..], &right_keys[..]], has_matched, now_ms, out)
        }
    }

    fn join_on_keys<K: Hash + Eq>(
        &mut self,
        left: &RecordBatch,
        right: &RecordBatch,
        [left_keys, right_keys]: [&[Option<K>]; 2],
        has_matched: &mut [Vec<bool>; 2],
        now_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        // Build the hash chains in reverse, so that each lists its right rows in order.
        let mut chain_heads: HashMap<&K, u32, RandomState> =
            HashMap::with_capacity_and_hasher(right_keys.len(), RandomState::default());
        let mut next_in_chain = vec![END_OF_CHAIN; right_keys.len()];
        for (row, key) in right_keys.iter().enumerate().rev() {
            if let Some(key) = key {
                next_in_chain[row] = chain_heads.insert(key, row as u32).unwrap_or(END_OF_CHAIN);
            }
        }

        // For a semi or anti join without a filter, one match is enough.
        let needs_only_first_match = self.filter.is_none() && matches!(self.kind, JoinKind::Semi | JoinKind::Anti);
        let mut candidates =
            CandidatePairs { left_rows: Vec::with_capacity(BATCH_ROWS), right_rows: Vec::with_capacity(BATCH_ROWS) };

        for (row, key) in left_keys.iter().enumerate() {
            let mut right_row = key.as_ref().and_then(|key| chain_heads.get(key)).copied().unwrap_or(END_OF_CHAIN);
            if needs_only_first_match {
                has_matched[LEFT][row] |= right_row != END_OF_CHAIN;
                continue;
            }

            while right_row != END_OF_CHAIN {
                candidates.left_rows.push(row as u32);
                candidates.right_rows.push(right_row);
                right_row = next_in_chain[right_row as usize];
                if candidates.left_rows.len() == BATCH_ROWS {
                    self.flush_candidates(left, right, &mut candidates, has_matched, now_ms, out)?;
                }
            }
        }

        self.flush_candidates(left, right, &mut candidates, has_matched, now_ms, out)
    }

    /// Filters the candidate pairs, marks the matched rows and emits the pairs.
    fn flush_candidates(
        &mut self,
        left: &RecordBatch,
        right: &RecordBatch,
        candidates: &mut CandidatePairs,
        has_matched: &mut [Vec<bool>; 2],
        now_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        if candidates.left_rows.is_empty() {
            return Ok(());
        }

        let left_rows = UInt32Array::from(std::mem::take(&mut candidates.left_rows));
        let right_rows = UInt32Array::from(std::mem::take(&mut candidates.right_rows));
        let mut columns = gather_rows(left.columns(), &left_rows, "cannot select the rows of a join")?;
        columns.extend(gather_rows(right.columns(), &right_rows, "cannot select the rows of a join")?);

        let mut pairs = RecordBatch::try_new(self.pair_schema.clone(), columns)
            .internal(|| "cannot build the row pairs of a join".into())?;
        let mut mark_matched = |index: usize| {
            has_matched[LEFT][left_rows.value(index) as usize] = true;
            has_matched[RIGHT][right_rows.value(index) as usize] = true;
        };

        match &mut self.filter {
            None => (0..pairs.num_rows()).for_each(mark_matched),
            Some(filter) => {
                let passes = filter(&pairs, now_ms)?;
                let passes = if passes.null_count() > 0 { prep_null_mask_filter(&passes) } else { passes };
                passes.values().set_indices().for_each(&mut mark_matched);
                pairs = filter_record_batch(&pairs, &passes).internal(|| "filtering pairs".into())?;
            }
        }

        // The buffers were moved into the index arrays, so allocate new ones of the same size.
        candidates.left_rows.reserve(BATCH_ROWS.min(left_rows.len()));
        candidates.right_rows.reserve(BATCH_ROWS.min(right_rows.len()));
        if matches!(self.kind, JoinKind::Semi | JoinKind::Anti) || pairs.num_rows() == 0 {
            return Ok(());
        }
        out.emit(pairs)
    }

    /// Emits the results that are not pairs: an outer join's unmatched rows, or a semi or anti join's left rows.
    pub fn emit_unpaired_rows(
        &self,
        side: usize,
        rows: &RecordBatch,
        has_matched: &[bool],
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        match (self.kind, side) {
            (JoinKind::Left, LEFT) | (JoinKind::Right, RIGHT) | (JoinKind::Full, _) => {
                self.emit_unmatched_rows(rows, has_matched, side, out)
            }
            (JoinKind::Semi | JoinKind::Anti, LEFT) => {
                let wants_matched = self.kind == JoinKind::Semi;
                emit_rows_by_match_status(rows, has_matched, wants_matched, out)
            }
            _ => Ok(()),
        }
    }

    /// Emits the unmatched rows of one side, padded with NULLs for the other.
    fn emit_unmatched_rows(
        &self,
        batch: &RecordBatch,
        has_matched: &[bool],
        side: usize,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        let wants_matched = false;
        for_each_selected_chunk(has_matched, wants_matched, |rows| {
            let other_schema = if side == LEFT { &self.right_schema } else { &self.left_schema };
            let nulls = other_schema.fields().iter().map(|field| new_null_array(field.data_type(), rows.len()));
            let side_columns = gather_rows(batch.columns(), &rows, "cannot select the rows of a join")?;
            let columns: Vec<ArrayRef> = if side == LEFT {
                side_columns.into_iter().chain(nulls).collect()
            } else {
                nulls.chain(side_columns).collect()
            };

            out.emit(
                RecordBatch::try_new(self.pair_schema.clone(), columns)
                    .internal(|| "cannot build the unmatched rows of a window join".into())?,
            )
        })
    }
}

/// Encodes each row's join key; None if it contains a NULL.
fn encode_join_keys(
    converter: &RowConverter,
    batch: &RecordBatch,
    key_columns: &[usize],
) -> Result<Vec<Option<Box<[u8]>>>> {
    let nulls = combine_null_masks(key_columns.iter().map(|column| batch.column(*column)));
    let columns: Vec<_> = key_columns.iter().map(|column| normalize_floats(batch.column(*column))).collect();
    let encoded = converter.convert_columns(&columns).internal(|| "encoding join keys".into())?;

    let keys = (0..encoded.num_rows()).map(|row| {
        let has_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        if has_null { None } else { Some(encoded.row(row).data().into()) }
    });
    Ok(keys.collect())
}

/// Emits the matched rows for a semi join, or the unmatched ones for an anti join.
fn emit_rows_by_match_status(
    batch: &RecordBatch,
    has_matched: &[bool],
    wants_matched: bool,
    out: &mut dyn OutputCollector,
) -> Result<()> {
    for_each_selected_chunk(has_matched, wants_matched, |rows| {
        let columns = gather_rows(batch.columns(), &rows, "cannot select the rows of a join")?;
        out.emit(
            RecordBatch::try_new(batch.schema(), columns)
                .internal(|| "cannot build the output rows of a semi join".into())?,
        )
    })
}

/// Calls back with the positions at which `has_matched` equals `wants_matched`, [`BATCH_ROWS`] at a time.
fn for_each_selected_chunk(
    has_matched: &[bool],
    wants_matched: bool,
    mut visit: impl FnMut(UInt32Array) -> Result<()>,
) -> Result<()> {
    let mut rows = (0..has_matched.len() as u32).filter(|row| has_matched[*row as usize] == wants_matched).peekable();
    while rows.peek().is_some() {
        visit(UInt32Array::from_iter_values(rows.by_ref().take(BATCH_ROWS)))?;
    }
    Ok(())
}
