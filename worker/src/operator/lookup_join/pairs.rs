//! Joins a batch with its lookup results, in batch order: builds the pairs, applies the residual condition, and adds
//! the unmatched rows for a LEFT join.

use super::cache::LookupResultRows;
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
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
    outer: bool,
    right: Vec<LookupColumnSource>,
    /// Encodes the non-key columns. None if the table has only key columns, so that a response only shows whether a row exists.
    values: Option<RowConverter>,
    filter: Option<CompiledExpr>,
    schema: SchemaRef,
    /// The output schema with all columns nullable, for the filter.
    pair: SchemaRef,
}

/// The input and lookup result columns from which a lookup join builds its output rows.
struct LookupJoinColumns<'a> {
    batch: &'a RecordBatch,
    keys: &'a [ArrayRef],
    /// The non-key columns of all rows found.
    values: &'a [ArrayRef],
}

/// An output row of a lookup join: the index of an input row, and that of its matching table row or None for NULL padding.
type Pair = (u32, Option<u32>);

impl LookupOutputBuilder {
    pub fn new(spec: &LookupJoin, input: &Schema, output: &Schema, outer: bool) -> Result<LookupOutputBuilder> {
        let values = spec.values();
        let origin = |name: &str| match spec.keys.iter().position(|key| key.field.name == name) {
            Some(key) => LookupColumnSource::Key(key),
            None => LookupColumnSource::Value(values.index_of(name).unwrap_or(0)),
        };
        let right = spec.right.fields.iter().map(|field| origin(&field.name)).collect();
        let sorts: Vec<SortField> =
            values.to_arrow().fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
        let converter = if sorts.is_empty() {
            None
        } else {
            Some(RowConverter::new(sorts).internal(|| "cannot prepare the result columns of a lookup".into())?)
        };
        let left = spec.left_schema(input);
        let both = Schema::new(left.fields.iter().chain(&spec.right.fields).cloned().collect());
        let filter = spec.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &both)).transpose()?;
        let schema = output.to_arrow();
        let fields: Vec<_> = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();

        Ok(LookupOutputBuilder {
            left_width: left.len(),
            outer,
            right,
            values: converter,
            filter,
            schema,
            pair: Arc::new(ArrowSchema::new(fields)),
        })
    }

    /// Encodes the rows of a response in the form in which they are cached.
    pub fn encode(&self, rows: &RecordBatch) -> Result<Vec<Box<[u8]>>> {
        let Some(converter) = &self.values else { return Ok(vec![Box::default(); rows.num_rows()]) };
        let encoded =
            converter.convert_columns(rows.columns()).internal(|| "cannot encode the results of a lookup".into())?;
        Ok(encoded.iter().map(|row| row.data().into()).collect())
    }

    /// Emits the join result of a batch. `keys` are its key columns, `key_of` maps each row to its distinct key, and
    /// `answers` holds the result for each distinct key.
    pub fn join(
        &mut self,
        batch: &RecordBatch,
        keys: &[ArrayRef],
        key_of: &[u32],
        answers: &[LookupResultRows],
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let mut first = Vec::with_capacity(answers.len());
        let mut found: Vec<&[u8]> = Vec::new();
        for rows in answers {
            first.push(found.len() as u32);
            found.extend(rows.iter().map(AsRef::as_ref));
        }

        let values = match &self.values {
            None => vec![],
            Some(converter) => {
                let parser = converter.parser();
                let rows = found.iter().map(|row| parser.parse(row));
                converter.convert_rows(rows).internal(|| "cannot decode the results of a lookup".into())?
            }
        };

        let sides = LookupJoinColumns { batch, keys, values: &values };
        let mut pairs: Vec<Pair> = Vec::with_capacity(key_of.len().min(BATCH_ROWS));
        for (row, key) in key_of.iter().enumerate() {
            let matches = if *key == NO_KEY { 0 } else { answers[*key as usize].len() as u32 };
            if matches == 0 && self.outer {
                pairs.push((row as u32, None));
            }
            pairs.extend((0..matches).map(|n| (row as u32, Some(first[*key as usize] + n))));
            // Flush only after all pairs of a row, because only then is it known whether the row has a match.
            if pairs.len() >= BATCH_ROWS {
                self.emit(&sides, &mut pairs, scope)?;
            }
        }
        self.emit(&sides, &mut pairs, scope)
    }

    fn emit(
        &mut self,
        sides: &LookupJoinColumns<'_>,
        pairs: &mut Vec<Pair>,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        self.restrict(sides, pairs, scope.now_ms)?;
        for part in pairs.chunks(BATCH_ROWS) {
            let columns = self.columns(sides, part)?;
            scope.emit(&self.schema, columns, "cannot build the output of a lookup join")?;
        }
        pairs.clear();
        Ok(())
    }

    /// Removes the pairs that fail the residual condition. A row with no pair left counts as unmatched.
    fn restrict(&mut self, sides: &LookupJoinColumns<'_>, pairs: &mut Vec<Pair>, now_ms: i64) -> Result<()> {
        if self.filter.is_none() {
            return Ok(());
        }

        let candidates: Vec<Pair> = pairs.iter().copied().filter(|pair| pair.1.is_some()).collect();
        if candidates.is_empty() {
            return Ok(());
        }

        let columns = self.columns(sides, &candidates)?;
        let batch = RecordBatch::try_new(self.pair.clone(), columns)
            .internal(|| "cannot build the row pairs for a lookup join's condition".into())?;
        let Some(filter) = &mut self.filter else { return Ok(()) };
        let passes = filter.passes(&batch, &EvalContext::at(now_ms))?;
        let mut passes = passes.values().iter();
        let all = std::mem::take(pairs);

        for of_row in all.chunk_by(|a, b| a.0 == b.0) {
            let before = pairs.len();
            for pair in of_row {
                if pair.1.is_some() && passes.next() == Some(true) {
                    pairs.push(*pair);
                }
            }
            if self.outer && pairs.len() == before {
                pairs.push((of_row[0].0, None));
            }
        }
        Ok(())
    }

    fn columns(&self, sides: &LookupJoinColumns<'_>, pairs: &[Pair]) -> Result<Vec<ArrayRef>> {
        let all = pairs.len() == sides.batch.num_rows() && pairs.iter().enumerate().all(|(i, p)| p.0 as usize == i);
        let left = UInt32Array::from_iter_values(pairs.iter().map(|pair| pair.0));
        let matched: UInt32Array = pairs.iter().map(|pair| pair.1.map(|_| pair.0)).collect();
        let found: UInt32Array = pairs.iter().map(|pair| pair.1).collect();
        let (lefts, row_kind) = sides.batch.columns().split_at(self.left_width);
        let select = |column: &ArrayRef| if all { Ok(column.clone()) } else { take(column, &left) };
        let rights = self.right.iter().map(|origin| match origin {
            LookupColumnSource::Key(key) => take(&sides.keys[*key], &matched),
            LookupColumnSource::Value(value) => take(&sides.values[*value], &found),
        });
        let columns: std::result::Result<Vec<ArrayRef>, ArrowError> =
            lefts.iter().map(select).chain(rights).chain(row_kind.iter().map(select)).collect();
        columns.internal(|| "cannot combine input rows with their lookup results".into())
    }
}
