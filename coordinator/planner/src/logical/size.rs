//! Limits for the size of a plan: views, WITH, and expressions that repeat their arguments multiply it.

use super::opaque::{self, OpaqueOperation};
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits::{PARTS_MAX, too_large};
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use ef_proto::schema::DataType;

const PLAN_DEPTH_MAX: usize = 1_000;

const PLAN_NODES_MAX: usize = 20_000;

/// Rejects an expression that expands to many more nodes than its `written` form has.
pub fn expression(expr: &Expr, written: &Expr) -> Result<(), PlannerError> {
    let ((written, _), (_, made)) = (size(written), size(expr));
    if made > PARTS_MAX.max(written.saturating_mul(16)) { Err(too_large(span_of(expr))) } else { Ok(()) }
}

/// The number of nodes of an expression as written, and after lowering has duplicated arguments (as for COALESCE or BETWEEN).
fn size(expr: &Expr) -> (usize, usize) {
    let (mut written, mut made, mut at) = (1, 1, 0);
    let _ = expr.apply_children(|child| {
        let (of_text, of_all) = size(child);
        written += of_text;
        made = of_all.saturating_mul(copies(expr, at)).saturating_add(made);
        at += 1;
        Ok(TreeNodeRecursion::Continue)
    });
    (written, made)
}

/// How many times the argument at this position is repeated when the expression is expanded.
fn copies(expr: &Expr, at: usize) -> usize {
    match expr {
        Expr::Between(_) if at == 0 => 2,
        Expr::Case(case) if case.expr.is_some() && at == 0 => case.when_then_expr.len(),
        Expr::ScalarFunction(call) => match opaque::of(&call.func).map(|opaque| &opaque.form) {
            Some(OpaqueOperation::NullIf) if at == 0 => 2,
            Some(OpaqueOperation::Overlaps) => 8,
            Some(OpaqueOperation::CastDigits { to: DataType::Time, .. }) => 3,
            None if call.func.name() == "coalesce" && at + 1 < call.args.len() => 2,
            None if call.func.name() == "nullif" && at == 0 => 2,
            _ => 1,
        },
        _ => 1,
    }
}

/// Rejects a plan that is too deep or too large after views and WITH are inlined. Each reference copies the view's
/// plan, so the size can grow exponentially.
pub fn plan(plan: &LogicalPlan, statement: SqlSpan) -> Result<(), PlannerError> {
    fn fits(plan: &LogicalPlan, depth: usize, nodes: &mut usize) -> bool {
        *nodes += 1;
        let mut fit = depth < PLAN_DEPTH_MAX
            && *nodes < PLAN_NODES_MAX
            && plan.inputs().into_iter().all(|input| fits(input, depth + 1, nodes));
        let _ = plan.apply_subqueries(|subquery| {
            fit = fit && fits(subquery, depth + 1, nodes);
            Ok(if fit { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
        });
        fit
    }
    if fits(plan, 0, &mut 0) {
        let mut checked = Ok(());
        let _ = plan.apply_with_subqueries(|node| {
            node.apply_expressions(|expr| {
                checked = expression(expr, expr);
                Ok(if checked.is_ok() { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
            })
        });
        return checked.map_err(|error| error.or_at(statement));
    }
    let message = format!(
        "a query of more than {PLAN_NODES_MAX} operators, or more than {PLAN_DEPTH_MAX} levels of them, is not \
     supported"
    );
    Err(PlannerError::new(message, statement)
        .hint("each use of a view or WITH query counts with all its operators; split the query into several jobs"))
}
