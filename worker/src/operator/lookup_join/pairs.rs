//! Joins a batch with its lookup results, in batch order: builds the pairs, applies the residual condition, and adds
//! the unmatched rows for a LEFT join.

use super::cache::LookupResultRows;
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use arrow_array::{ArrayRef, BooleanArray, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::{ArrowError, Schema as ArrowSchema, SchemaRef};
use ef_columns::select::take;
use ef_proto::plan::LookupJoin;
use ef_proto::schema::Schema;
use std::sync::Arc;

use super::NO_KEY;

/// Where a lookup join gets an output column of the external table: from the lookup key or from the response.
#[derive(Clone, Copy)]
enum LookupColumnSource {
    /// The n-th column of the lookup key, which the table's response need not repeat.
    Key(usize),
    /// The n-th column of the table's response to the lookup.
    Value(usize),
}

/// Builds a lookup join's output rows from an input batch and its lookup results.
pub struct LookupOutputBuilder {
    /// Where the table's columns begin: after those of the input, and before its row kind.
    left_width: usize,
    is_outer: bool,
    table_column_sources: Vec<LookupColumnSource>,
    /// Encodes the non-key columns. None if the table has only key columns, so that a response only shows whether a row
    /// exists.
    value_converter: Option<RowConverter>,
    filter: Option<CompiledExpr>,
    schema: SchemaRef,
    /// The output schema with all columns nullable, for the filter.
    pair_schema: SchemaRef,
}

/// The input and lookup result columns from which a lookup join builds its output rows.
struct LookupJoinColumns<'a> {
    batch: &'a RecordBatch,
    keys: &'a [ArrayRef],
    /// The non-key columns of all rows found.
    values: &'a [ArrayRef],
}

/// An output row of a lookup join.
#[derive(Clone, Copy)]
struct RowPair {
    input_row: u32,
    /// The index among all rows found, or None for NULL padding.
    table_row: Option<u32>,
}

impl LookupOutputBuilder {
    pub fn new(spec: &LookupJoin, input: &Schema, output: &Schema, is_outer: bool) -> Result<LookupOutputBuilder> {
        let value_schema = spec.values();
        let table_column_sources = spec
            .right
            .fields
            .iter()
            .map(|field| match spec.keys.iter().position(|key| key.field.name == field.name) {
                Some(key) => LookupColumnSource::Key(key),
                None => LookupColumnSource::Value(value_schema.index_of(&field.name).unwrap_or(0)),
            })
            .collect();

        let sort_fields: Vec<SortField> =
            value_schema.to_arrow().fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
        let value_converter = if sort_fields.is_empty() {
            None
        } else {
            Some(RowConverter::new(sort_fields).internal(|| "cannot prepare the result columns of a lookup".into())?)
        };

        let left = spec.left_schema(input);
        let filter_schema = Schema::new(left.fields.iter().chain(&spec.right.fields).cloned().collect());
        let filter = spec.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &filter_schema)).transpose()?;
        let schema = output.to_arrow();
        let nullable_fields: Vec<_> =
            schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();

        Ok(LookupOutputBuilder {
            left_width: left.len(),
            is_outer,
            table_column_sources,
            value_converter,
            filter,
            schema,
            pair_schema: Arc::new(ArrowSchema::new(nullable_fields)),
        })
    }

    /// Encodes the rows of a response in the form in which they are cached.
    pub fn encode_response_rows(&self, rows: &RecordBatch) -> Result<Vec<Box<[u8]>>> {
        let Some(converter) = &self.value_converter else { return Ok(vec![Box::default(); rows.num_rows()]) };
        let encoded =
            converter.convert_columns(rows.columns()).internal(|| "cannot encode the results of a lookup".into())?;
        Ok(encoded.iter().map(|row| row.data().into()).collect())
    }

    /// Emits the join result of a batch. `keys` are its key columns, `key_index_of_row` maps each row to its distinct
    /// key, and `results` holds the result for each distinct key.
    pub fn join_and_emit(
        &mut self,
        batch: &RecordBatch,
        keys: &[ArrayRef],
        key_index_of_row: &[u32],
        results: &[LookupResultRows],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        // Concatenate the results of all keys to decode them at once, and note where each key's rows begin.
        let mut first_row_of_key = Vec::with_capacity(results.len());
        let mut table_rows: Vec<&[u8]> = Vec::new();
        for rows in results {
            first_row_of_key.push(table_rows.len() as u32);
            table_rows.extend(rows.iter().map(AsRef::as_ref));
        }

        let values = self.decode_table_rows(&table_rows)?;
        let sources = LookupJoinColumns { batch, keys, values: &values };
        let mut pairs: Vec<RowPair> = Vec::with_capacity(key_index_of_row.len().min(BATCH_ROWS));
        for (row, key) in key_index_of_row.iter().enumerate() {
            let match_count = if *key == NO_KEY { 0 } else { results[*key as usize].len() as u32 };
            if match_count == 0 && self.is_outer {
                pairs.push(RowPair { input_row: row as u32, table_row: None });
            }
            pairs.extend((0..match_count).map(|offset| RowPair {
                input_row: row as u32,
                table_row: Some(first_row_of_key[*key as usize] + offset),
            }));
            // Flush only after all pairs of a row, because only then is it known whether the row has a match.
            if pairs.len() >= BATCH_ROWS {
                self.flush_pairs(&sources, &mut pairs, context)?;
            }
        }
        self.flush_pairs(&sources, &mut pairs, context)
    }

    /// Returns the non-key columns of these rows.
    fn decode_table_rows(&self, table_rows: &[&[u8]]) -> Result<Vec<ArrayRef>> {
        let Some(converter) = &self.value_converter else { return Ok(Vec::new()) };
        let parser = converter.parser();
        let rows = table_rows.iter().map(|row| parser.parse(row));
        converter.convert_rows(rows).internal(|| "cannot decode the results of a lookup".into())
    }

    fn flush_pairs(
        &mut self,
        sources: &LookupJoinColumns<'_>,
        pairs: &mut Vec<RowPair>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.apply_filter(sources, pairs, context.now_ms)?;
        for chunk in pairs.chunks(BATCH_ROWS) {
            let columns = self.build_output_columns(sources, chunk)?;
            context.emit(&self.schema, columns, "cannot build the output of a lookup join")?;
        }
        pairs.clear();
        Ok(())
    }

    /// Removes the pairs that fail the residual condition. A row with no pair left counts as unmatched.
    fn apply_filter(&mut self, sources: &LookupJoinColumns<'_>, pairs: &mut Vec<RowPair>, now_ms: i64) -> Result<()> {
        if self.filter.is_none() {
            return Ok(());
        }

        let candidates: Vec<RowPair> = pairs.iter().copied().filter(|pair| pair.table_row.is_some()).collect();
        if candidates.is_empty() {
            return Ok(());
        }

        let columns = self.build_output_columns(sources, &candidates)?;
        let batch = RecordBatch::try_new(self.pair_schema.clone(), columns)
            .internal(|| "cannot build the row pairs for a lookup join's condition".into())?;
        let Some(filter) = &mut self.filter else { return Ok(()) };
        let passes = filter.passes(&batch, &EvalContext::at(now_ms))?;
        self.retain_passing_pairs(pairs, &passes);
        Ok(())
    }

    /// Keeps the pairs that pass. In an outer join, an input row with none left gets NULL padding.
    fn retain_passing_pairs(&self, pairs: &mut Vec<RowPair>, passes: &BooleanArray) {
        let mut passes = passes.values().iter();
        let unfiltered = std::mem::take(pairs);

        // `passes` has a value only for the pairs with a table row, so it advances only for those.
        for row_pairs in unfiltered.chunk_by(|a, b| a.input_row == b.input_row) {
            let previous_len = pairs.len();
            for pair in row_pairs {
                if pair.table_row.is_some() && passes.next() == Some(true) {
                    pairs.push(*pair);
                }
            }
            if self.is_outer && pairs.len() == previous_len {
                pairs.push(RowPair { input_row: row_pairs[0].input_row, table_row: None });
            }
        }
    }

    fn build_output_columns(&self, sources: &LookupJoinColumns<'_>, pairs: &[RowPair]) -> Result<Vec<ArrayRef>> {
        // Usually each input row yields one output row. The input columns are then reused without a copy.
        let has_each_row_once = pairs.len() == sources.batch.num_rows()
            && pairs.iter().enumerate().all(|(index, pair)| pair.input_row as usize == index);
        let input_rows = UInt32Array::from_iter_values(pairs.iter().map(|pair| pair.input_row));
        let take_input_rows =
            |column: &ArrayRef| if has_each_row_once { Ok(column.clone()) } else { take(column, &input_rows) };

        // The table's key columns are copied from the input row's lookup key, and are NULL if it has no match.
        let matched_input_rows: UInt32Array =
            pairs.iter().map(|pair| pair.table_row.and(Some(pair.input_row))).collect();
        let table_rows: UInt32Array = pairs.iter().map(|pair| pair.table_row).collect();
        let table_columns = self.table_column_sources.iter().map(|source| match source {
            LookupColumnSource::Key(key) => take(&sources.keys[*key], &matched_input_rows),
            LookupColumnSource::Value(value) => take(&sources.values[*value], &table_rows),
        });

        let (input_columns, row_kind) = sources.batch.columns().split_at(self.left_width);
        input_columns
            .iter()
            .map(take_input_rows)
            .chain(table_columns)
            .chain(row_kind.iter().map(take_input_rows))
            .collect::<std::result::Result<Vec<ArrayRef>, ArrowError>>()
            .internal(|| "cannot combine input rows with their lookup results".into())
    }
}
