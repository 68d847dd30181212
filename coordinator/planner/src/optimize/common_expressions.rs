//! Computes repeated expressions once.

use datafusion_common::Result;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};
use datafusion_optimizer::common_subexpr_eliminate::CommonSubexprEliminate;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};

/// DataFusion's rule, except where two OVER calls have become equal by simplification. It would move those into a
/// projection, which cannot compute them.
#[derive(Debug, Default)]
pub struct ShareCommonExpressions(CommonSubexprEliminate);

impl OptimizerRule for ShareCommonExpressions {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if !plan.exists(|node| Ok(matches!(node, LogicalPlan::Window(_))))? {
            return self.0.rewrite(plan, config);
        }

        // Try the rule on a copy, and discard the result if it has moved an OVER call out of its window node.
        let shared = self.0.rewrite(plan.clone(), config)?;
        let has_moved_call = shared.data.exists(|node| {
            Ok(matches!(node, LogicalPlan::Window(window) if !window.window_expr.iter().all(is_over_call)))
        })?;
        Ok(if has_moved_call { Transformed::no(plan) } else { shared })
    }
}

fn is_over_call(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_over_call(&alias.expr),
        _ => matches!(expr, Expr::WindowFunction(_)),
    }
}
