//! Speeds up a broadcast join on `ST_CONTAINS(area of the table, place of the stream)` with an index of the areas.

use crate::error::{Error, Result};
use crate::expr::functions::geo::AreaIndex;
use crate::expr::{CompiledExpr, EvalContext};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch};
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, Schema};

/// The ST_CONTAINS of a join condition.
pub struct SpatialCondition {
    area: CompiledExpr,
    place: CompiledExpr,
    index: Option<AreaIndex>,
}

fn conjuncts(condition: Expr, all: &mut Vec<Expr>) {
    match condition.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            [left, right].into_iter().for_each(|side| conjuncts(*side, all))
        }
        _ => all.push(condition),
    }
}

impl SpatialCondition {
    /// Removes the first ST_CONTAINS that an index can answer from `filter`, which refers to the columns of both sides.
    pub fn extract(filter: &mut Option<Expr>, left: &Schema, right: &Schema) -> Result<Option<SpatialCondition>> {
        let mut all = Vec::new();
        filter.iter().for_each(|filter| conjuncts(filter.clone(), &mut all));
        let is_of = |arg: &Expr, is_left: bool| {
            arg.ty == DataType::Bytes && arg.columns().iter().all(|column| (*column < left.len()) == is_left)
        };

        for (at, conjunct) in all.iter().enumerate() {
            if let ExprKind::Call { function, args } = &conjunct.kind
                && let [area, place] = args.as_slice()
                && function == Builtin::StContains.name()
                && is_of(area, false)
                && is_of(place, true)
            {
                let area = CompiledExpr::compile(&area.clone().map_columns(&|column| column - left.len()), right)?;
                let place = CompiledExpr::compile(place, left)?;
                all.remove(at);
                *filter = all.into_iter().reduce(Expr::and);
                return Ok(Some(SpatialCondition { area, place, index: None }));
            }
        }
        Ok(None)
    }

    /// Indexes the `rows` rows of the table.
    pub fn index(&mut self, table: &[ArrayRef], rows: usize, now_ms: i64) -> Result<()> {
        let areas = self.area.evaluate_columns(table, rows, &EvalContext::at(now_ms))?;
        self.index = Some(AreaIndex::new(areas.as_binary()).map_err(Error::invalid)?);
        Ok(())
    }

    /// The place of each row of the stream.
    pub fn places(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<ArrayRef> {
        self.place.evaluate(batch, &EvalContext::at(now_ms))
    }

    /// Sets `found` to the rows of the table that contain a row's place.
    pub fn find(&self, places: &ArrayRef, row: usize, found: &mut Vec<u32>) -> Result<()> {
        found.clear();
        match &self.index {
            Some(index) if places.is_valid(row) => {
                index.containing(places.as_binary::<i32>().value(row), found).map_err(Error::invalid)
            }
            _ => Ok(()),
        }
    }
}
