//! Recognizes the right side of a lookup join. It gets no operators: its filters and projections become expressions
//! over the table's physical columns.

use crate::logical::catalog::{CatalogTable, ColumnKind};
use crate::logical::lookup::LookupSource;
use crate::lower::graph::columns::reads_only_columns_before;
use crate::lower::relation::convert_fields;
use crate::lower::relation::expr::{self, cast_to};
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use datafusion_expr::{LogicalPlan, TableScan};
use ef_proto::expr::Expr;
use ef_proto::schema::{DataType, Field, Schema};
use std::sync::Arc;

/// The right side of a lookup join: the lookup table, with the filters and projection applied to it.
pub struct LookupSide {
    pub table: Arc<CatalogTable>,
    /// The output columns of the lookup join's right side, as expressions over the lookup table's physical columns.
    pub columns: Vec<Expr>,
    pub names: Vec<Field>,
    /// Filters on the lookup table, as expressions over its physical columns.
    pub filters: Vec<Expr>,
}

/// The right side of a join if it is a lookup table, including filters and projections that the optimizer has put on
/// top of it.
pub fn find_lookup_side(plan: &LogicalPlan) -> Result<Option<LookupSide>, PlannerError> {
    match plan {
        LogicalPlan::TableScan(scan) => match scan.source.downcast_ref::<LookupSource>() {
            Some(source) => LookupSide::from_scan(scan, &source.table).map(Some),
            None => Ok(None),
        },
        LogicalPlan::SubqueryAlias(alias) => find_lookup_side(&alias.input),
        LogicalPlan::Filter(filter) => {
            let Some(mut side) = find_lookup_side(&filter.input)? else { return Ok(None) };
            let predicate = expr::lower_expr(&filter.predicate, filter.input.schema())?;
            side.filters.push(cast_to(predicate, &DataType::Boolean).substitute(&side.columns));
            Ok(Some(side))
        }
        LogicalPlan::Projection(projection) => {
            let Some(mut side) = find_lookup_side(&projection.input)? else { return Ok(None) };
            side.columns = projection
                .expr
                .iter()
                .map(|expr| Ok(expr::lower_expr(expr, projection.input.schema())?.substitute(&side.columns)))
                .collect::<Result<_, PlannerError>>()?;
            side.names = convert_fields(&projection.schema);
            Ok(Some(side))
        }
        _ => Ok(None),
    }
}

fn unreadable_column_error(table: &CatalogTable, field: &Field, column_kind: &str) -> PlannerError {
    let message = format!("column `{}` of table `{}`, which is looked up, is {column_kind}", field.name, table.name);
    PlannerError::new(message, table.span)
        .hint("accepted: physical columns, and columns computed from physical columns")
}

impl LookupSide {
    fn from_scan(scan: &TableScan, table: &Arc<CatalogTable>) -> Result<LookupSide, PlannerError> {
        let physical = table.physical_schema();
        let metadata = table.metadata_columns().into_iter().map(|(field, _)| field);
        let readable = Schema::new(physical.fields.iter().cloned().chain(metadata).collect());
        let readable_schema = DFSchema::try_from(readable.to_arrow().as_ref().clone()).map_err(to_planner_error)?;
        let all_columns: Vec<usize> = (0..table.columns.len()).collect();
        let mut columns = Vec::new();
        let mut names = Vec::new();

        for column_index in scan.projection.as_ref().unwrap_or(&all_columns) {
            let column = &table.columns[*column_index];
            let field = &column.field;
            columns.push(match &column.kind {
                ColumnKind::Physical => {
                    let index = physical.index_of(&field.name).expect("declared by the same table");
                    Expr::column(index, field.ty.clone())
                }
                ColumnKind::Computed { expr, .. } => {
                    let computed = expr::lower_expr(expr, &readable_schema)
                        .map_err(|error| error.with_fallback_span(table.span))?;
                    if !reads_only_columns_before(&computed, physical.len()) {
                        return Err(unreadable_column_error(table, field, "computed from METADATA"));
                    }
                    cast_to(computed, &field.ty)
                }
                ColumnKind::Metadata { .. } => return Err(unreadable_column_error(table, field, "METADATA")),
                ColumnKind::Proctime => return Err(unreadable_column_error(table, field, "PROCTIME()")),
            });
            names.push(field.clone());
        }
        Ok(LookupSide { table: table.clone(), columns, names, filters: vec![] })
    }
}
