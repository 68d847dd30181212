//! Chooses which conditions of a join become its keys: `=`, or else `IS NOT DISTINCT FROM`.
//!
//! DataFusion's rule for this also decides, once for all keys of a join, whether NULL equals NULL. Other rules later
//! add keys and reorder joins, so that `=` would match NULLs, or `IS NOT DISTINCT FROM` would not. Therefore `IS NOT
//! DISTINCT FROM` keys are extracted last, after all other rules have run.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{NullEquality, Result};
use datafusion_expr::LogicalPlan;
use datafusion_optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion_optimizer::optimizer::ApplyOrder;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};

/// An optimizer rule that extracts join keys only from `=` conditions.
#[derive(Debug, Default)]
pub struct ExtractEqualityKeys(ExtractEquijoinPredicate);

impl OptimizerRule for ExtractEqualityKeys {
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
        // The rule has chosen `IS NOT DISTINCT FROM` keys. Leave those to `extract_null_safe_join_keys`.
        if extracted.transformed && matches_nulls && is_edition_at_least(PlannerEdition::Second) {
            return Ok(Transformed::no(plan));
        }
        Ok(extracted)
    }
}

/// Extracts `IS NOT DISTINCT FROM` keys for joins that have no other keys.
pub fn extract_null_safe_join_keys(plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<LogicalPlan> {
    let finished = plan.transform_up_with_subqueries(|node| match &node {
        LogicalPlan::Join(join) if join.on.is_empty() => ExtractEquijoinPredicate::new().rewrite(node, config),
        _ => Ok(Transformed::no(node)),
    })?;
    Ok(finished.data)
}
