//! Keeps the optimizer from pruning gap-filling aggregates that no outer query reads.
//!
//! A gap-filling aggregate, such as a time-weighted mean, has a result even for a window without rows. Removing it as
//! an unused column would also remove the results of these windows. If the optimizer has done so, it runs again with
//! each such aggregation pinned: wrapped in an [`AllColumns`] node, which is removed afterwards.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::time_series::as_time_series_call;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use std::fmt;
use std::sync::Arc;

/// Optimizes a plan with `optimize`, without losing any such aggregate.
pub fn optimize_keeping_time_series_aggregates(
    plan: LogicalPlan,
    optimize: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let calls = count_gap_filling_calls_in_plan(&plan)?;
    if calls == 0 {
        return optimize(plan);
    }

    let optimized = optimize(plan.clone())?;
    if count_gap_filling_calls_in_plan(&optimized)? >= calls || !is_edition_at_least(PlannerEdition::Fourth) {
        return Ok(optimized);
    }

    let pinned = plan.transform_up_with_subqueries(|node| {
        if count_gap_filling_calls(&node) == 0 {
            return Ok(Transformed::no(node));
        }
        Ok(Transformed::yes(LogicalPlan::Extension(Extension { node: Arc::new(AllColumns(Arc::new(node))) })))
    })?;
    let unpinned = optimize(pinned.data)?.transform_up_with_subqueries(|node| match &node {
        LogicalPlan::Extension(extension) if let Some(AllColumns(input)) = extension.node.as_any().downcast_ref() => {
            Ok(Transformed::yes(input.as_ref().clone()))
        }
        _ => Ok(Transformed::no(node)),
    })?;
    Ok(unpinned.data)
}

fn count_gap_filling_calls_in_plan(plan: &LogicalPlan) -> Result<usize> {
    let mut calls = 0;
    plan.apply_with_subqueries(|node| {
        calls += count_gap_filling_calls(node);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(calls)
}

/// The number of a node's aggregates that can give a window without rows a result.
fn count_gap_filling_calls(node: &LogicalPlan) -> usize {
    let LogicalPlan::Aggregate(aggregate) = node else { return 0 };
    let calls = aggregate.aggr_expr.iter().filter_map(as_time_series_call);
    // Gaps are filled by the functions that hold a value until the next reading, and by a counter's increase and rate.
    calls.filter(|(call, _)| call.measure.holds() || call.measure.is_counter()).count()
}

/// A plan node that needs all columns of its input. It exists only while the optimizer runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd)]
struct AllColumns(Arc<LogicalPlan>);

impl UserDefinedLogicalNodeCore for AllColumns {
    fn name(&self) -> &str {
        "AllColumns"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.0]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.0.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn prevent_predicate_push_down_columns(&self) -> std::collections::HashSet<String> {
        Default::default()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(UserDefinedLogicalNodeCore::name(self))
    }

    fn with_exprs_and_inputs(&self, _exprs: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<AllColumns> {
        let input = inputs.pop().ok_or_else(|| DataFusionError::Internal("a plan node has lost its input".into()))?;
        Ok(AllColumns(Arc::new(input)))
    }

    fn necessary_children_exprs(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![(0..self.0.schema().fields().len()).collect()])
    }
}
