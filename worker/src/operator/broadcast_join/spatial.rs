//! Speeds up a broadcast join on `ST_CONTAINS(area of the table, position of the stream)` with an index of the areas.

use crate::error::{Error, Result};
use crate::expr::functions::geo::AreaIndex;
use crate::expr::{CompiledExpr, EvalContext};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch};
use ef_proto::expr::{BinaryOp, Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, Schema};
use std::ops::Range;

/// The ST_CONTAINS of a join condition.
pub struct SpatialCondition {
    area: CompiledExpr,
    position: CompiledExpr,
    index: Option<AreaIndex>,
}

fn collect_conjuncts(condition: Expr, conjuncts: &mut Vec<Expr>) {
    match condition.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            collect_conjuncts(*left, conjuncts);
            collect_conjuncts(*right, conjuncts);
        }
        _ => conjuncts.push(condition),
    }
}

/// Whether an expression is a geometry that reads only these columns.
fn is_geometry_from(expr: &Expr, columns: Range<usize>) -> bool {
    expr.ty == DataType::Bytes && expr.columns().iter().all(|column| columns.contains(column))
}

impl SpatialCondition {
    /// Removes the first ST_CONTAINS that an index can answer from `filter`, which refers to the columns of both sides.
    pub fn extract_from_filter(
        filter: &mut Option<Expr>,
        left: &Schema,
        right: &Schema,
    ) -> Result<Option<SpatialCondition>> {
        let mut conjuncts = Vec::new();
        if let Some(filter) = filter {
            collect_conjuncts(filter.clone(), &mut conjuncts);
        }

        for (index, conjunct) in conjuncts.iter().enumerate() {
            if let ExprKind::Call { function, args } = &conjunct.kind
                && let [area, position] = args.as_slice()
                && function == Builtin::StContains.name()
                && is_geometry_from(area, left.len()..usize::MAX)
                && is_geometry_from(position, 0..left.len())
            {
                // The area is evaluated on the table alone, whose columns follow the stream's in the filter.
                let area = CompiledExpr::compile(&area.clone().map_columns(&|column| column - left.len()), right)?;
                let position = CompiledExpr::compile(position, left)?;
                conjuncts.remove(index);
                *filter = conjuncts.into_iter().reduce(Expr::and);
                return Ok(Some(SpatialCondition { area, position, index: None }));
            }
        }
        Ok(None)
    }

    /// Indexes the areas in the table.
    pub fn build_index(&mut self, table: &[ArrayRef], row_count: usize, now_ms: i64) -> Result<()> {
        let areas = self.area.evaluate_columns(table, row_count, &EvalContext::at(now_ms))?;
        self.index = Some(AreaIndex::new(areas.as_binary()).map_err(Error::invalid)?);
        Ok(())
    }

    /// The position of each row of the stream.
    pub fn evaluate_positions(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<ArrayRef> {
        self.position.evaluate(batch, &EvalContext::at(now_ms))
    }

    /// Sets `table_rows` to the rows of the table that contain a row's position.
    pub fn find_containing_areas(&self, positions: &ArrayRef, row: usize, table_rows: &mut Vec<u32>) -> Result<()> {
        table_rows.clear();
        match &self.index {
            Some(index) if positions.is_valid(row) => {
                index.containing(positions.as_binary::<i32>().value(row), table_rows).map_err(Error::invalid)
            }
            _ => Ok(()),
        }
    }
}
