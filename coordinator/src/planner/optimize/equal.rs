//! Which conditions of a join become its keys: `=`, or else `IS NOT DISTINCT FROM`.
//!
//! DataFusion's rule for it also decides whether NULL is equal to NULL, once for all keys of a join. Other rules add keys later,
//! and join the inputs of several joins in another order, so that `=` would match NULLs, or `IS NOT DISTINCT FROM` would not. So
//! the second half of that rule comes last, when nothing moves any more.

use crate::planner::contract::edition::{Edition, since};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{NullEquality, Result};
use datafusion_expr::LogicalPlan;
use datafusion_optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion_optimizer::optimizer::ApplyOrder;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};

/// Makes keys of `=` alone.
#[derive(Debug, Default)]
pub struct ExtractEqual(ExtractEquijoinPredicate);

impl OptimizerRule for ExtractEqual {
    fn name(&self) -> &str {
        "extract_equal"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(join) = &plan else { return Ok(Transformed::no(plan)) };
        if join.filter.is_none() {
            return Ok(Transformed::no(plan));
        }
        let extracted = self.0.rewrite(plan.clone(), config)?;
        let matches_nulls = match &extracted.data {
            LogicalPlan::Join(join) => join.null_equality == NullEquality::NullEqualsNull,
            _ => false,
        };
        if extracted.transformed && matches_nulls && since(Edition::Second) {
            return Ok(Transformed::no(plan));
        }
        Ok(extracted)
    }
}

/// Makes keys of `IS NOT DISTINCT FROM` where a join has no others.
pub fn finish(plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    let finished = plan.transform_up_with_subqueries(|node| match &node {
        LogicalPlan::Join(join) if join.on.is_empty() => ExtractEquijoinPredicate::new().rewrite(node, config),
        _ => Ok(Transformed::no(node)),
    })?;
    Ok(finished.data)
}
