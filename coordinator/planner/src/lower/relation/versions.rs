//! Classifies the plan nodes between a versioned table and its temporal join.
//!
//! If there are only filters and projections, the join can apply the table's changes by key itself, and the changelog
//! need not be normalized. Expressions over STRING or BYTES are an exception: Debezium may omit such values, and only
//! normalizing restores them.

use datafusion_expr::{Filter, LogicalPlan, Projection};
use ef_proto::schema::DataType;

/// Whether the node passes changes of its input rows through as changes of its output rows.
pub fn passes_row_versions_through(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan};
    matches!(plan, Filter(_) | Projection(_) | SubqueryAlias(_) | TableScan(_))
}

/// Whether a filter or projection has an expression over a STRING or BYTES column.
pub fn computes_from_string_or_bytes(plan: &LogicalPlan) -> bool {
    let (LogicalPlan::Filter(Filter { input, .. }) | LogicalPlan::Projection(Projection { input, .. })) = plan else {
        return false;
    };

    let computed_exprs: Vec<_> =
        plan.expressions().into_iter().map(|expr| expr.unalias()).filter(|expr| expr.try_as_col().is_none()).collect();

    computed_exprs
        .iter()
        .flat_map(|expr| expr.column_refs())
        .filter_map(|column| input.schema().maybe_index_of_column(column))
        .filter_map(|index| DataType::from_arrow(input.schema().field(index).data_type()))
        .any(|ty| matches!(ty, DataType::String | DataType::Bytes))
}
