//! Pushes filters down only while they stay small.
//!
//! Below a projection, a condition repeats the expression of each column that it reads. Over views that each use a
//! computed column twice, it would double with every view.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::process::ProcessNode;
use datafusion_common::Result;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use datafusion_optimizer::optimizer::ApplyOrder;
use datafusion_optimizer::push_down_filter::PushDownFilter;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};

/// Maximum number of expression nodes by which a condition may grow in one step, apart from one copy of each column.
const REPEATED_PARTS_MAX: usize = 200;

/// DataFusion's rule that pushes filters down, except where a condition would repeat large expressions.
#[derive(Debug, Default)]
pub struct PushDownSmallFilter(PushDownFilter);

impl OptimizerRule for PushDownSmallFilter {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if count_nodes_repeated_by_pushdown(&plan) > REPEATED_PARTS_MAX && is_edition_at_least(PlannerEdition::Third) {
            return Ok(Transformed::no(plan));
        }
        if is_filter_of_process_function(&plan) {
            return Ok(Transformed::no(plan));
        }
        self.0.rewrite(plan, config)
    }
}

/// DataFusion pushes a condition without columns, such as `RAND() < 0.1`, below any node.
fn is_filter_of_process_function(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Filter(filter) = plan else { return false };
    match filter.input.as_ref() {
        LogicalPlan::Extension(extension) => extension.node.as_any().is::<ProcessNode>(),
        input => is_filter_of_process_function(input),
    }
}

/// The number of nodes that the filters at the top of `plan` would repeat below the next operator.
fn count_nodes_repeated_by_pushdown(mut plan: &LogicalPlan) -> usize {
    let mut conditions = Vec::new();
    while let LogicalPlan::Filter(filter) = plan {
        conditions.push(&filter.predicate);
        plan = &filter.input;
    }

    let outputs = match plan {
        LogicalPlan::Projection(projection) => &projection.expr,
        LogicalPlan::Aggregate(aggregate) => &aggregate.group_expr,
        _ => return 0,
    };
    let mut uses = vec![0usize; plan.schema().fields().len()];
    for (column, count) in conditions.iter().flat_map(|condition| condition.column_refs_counts()) {
        if let Some(index) = plan.schema().maybe_index_of_column(column) {
            uses[index] += count;
        }
    }

    let repeated = outputs.iter().zip(uses).filter(|(_, uses)| *uses > 1);
    repeated.map(|(output, uses)| (uses - 1) * count_nodes_added_by_inlining(output)).sum()
}

/// The number of nodes by which an expression is larger than a column.
fn count_nodes_added_by_inlining(expr: &Expr) -> usize {
    let mut node_count = 0;
    let _ = expr.apply(|node| {
        node_count += usize::from(!matches!(node, Expr::Alias(_)));
        Ok(TreeNodeRecursion::Continue)
    });
    node_count - 1
}
