//! Classifies the nodes between a versioned table and its temporal join.

use datafusion_common::Column;
use datafusion_expr::{Filter, LogicalPlan, Projection};
use ef_proto::schema::DataType;

/// Whether the node passes changes of its input rows through as changes of its output rows.
pub fn keeps_versions(plan: &LogicalPlan) -> bool {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan};
    matches!(plan, Filter(_) | Projection(_) | SubqueryAlias(_) | TableScan(_))
}

/// Whether a filter or projection has an expression over a STRING or BYTES column.
pub fn computes_from_text(plan: &LogicalPlan) -> bool {
    let (LogicalPlan::Filter(Filter { input, .. }) | LogicalPlan::Projection(Projection { input, .. })) = plan else {
        return false;
    };
    let columns = super::fields(input.schema());
    let is_text = |column: &&Column| {
        let index = input.schema().maybe_index_of_column(column);
        index.is_some_and(|index| matches!(columns[index].ty, DataType::String | DataType::Bytes))
    };

    let mut expressions = plan.expressions().into_iter().map(|expr| expr.unalias());
    expressions.any(|expr| expr.try_as_col().is_none() && expr.column_refs().iter().any(is_text))
}
