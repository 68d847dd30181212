//! Ensures that each scalar subquery has at most one row, which DataFusion requires to turn it into a join.
//!
//! If that is not certain, `(SELECT v FROM t)` becomes `(SELECT only_row(v) FROM t)`. This internal aggregate runs as
//! an operator that fails on a second row.

use arrow_schema::DataType as Arrow;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DataFusionError, Result};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::logical_plan::Subquery;
use datafusion_expr::{
    Accumulator, Aggregate, AggregateUDF, AggregateUDFImpl, Expr, LogicalPlan, LogicalPlanBuilder, Signature,
    Volatility,
};
use std::sync::{Arc, LazyLock};

static ONLY_ROW: LazyLock<Arc<AggregateUDF>> = LazyLock::new(|| {
    let signature = Signature::any(1, Volatility::Immutable);
    Arc::new(AggregateUDF::from(OnlyRowUdaf { signature }))
});

/// Ensures that each scalar subquery returns at most one row.
pub fn enforce_single_row_subqueries(plan: LogicalPlan) -> Result<LogicalPlan> {
    let enforced = plan.transform_up_with_subqueries(|node| {
        let resolved = node.map_expressions(|expr| {
            expr.transform_up(|expr| match expr {
                Expr::ScalarSubquery(subquery) if !has_at_most_one_row(&subquery.subquery) => {
                    Ok(Transformed::yes(Expr::ScalarSubquery(wrap_in_only_row_aggregate(subquery)?)))
                }
                other => Ok(Transformed::no(other)),
            })
        })?;
        if resolved.transformed { resolved.map_data(LogicalPlan::recompute_schema) } else { Ok(resolved) }
    })?;
    Ok(enforced.data)
}

/// Whether the plan returns at most one row for any input.
pub fn has_at_most_one_row(plan: &LogicalPlan) -> bool {
    plan.max_rows().is_some_and(|rows| rows <= 1)
}

fn wrap_in_only_row_aggregate(subquery: Subquery) -> Result<Subquery> {
    let (qualifier, field) = match subquery.subquery.schema().fields().len() {
        1 => subquery.subquery.schema().qualified_field(0),
        // Leave an invalid subquery unchanged: DataFusion reports the error.
        _ => return Ok(subquery),
    };
    let name = field.name().clone();
    let value = Expr::Column(Column::from((qualifier, field)));
    let call = ONLY_ROW.call(vec![value]);
    let plan = LogicalPlanBuilder::from(subquery.subquery.clone()).aggregate(Vec::<Expr>::new(), vec![call])?;
    let value = Expr::Column(Column::from(plan.schema().qualified_field(0)));
    let plan = plan.project(vec![value.alias(name)])?.build()?;
    Ok(Subquery { subquery: Arc::new(plan), ..subquery })
}

/// If this is the internal aggregate that limits a scalar subquery to one row, returns the subquery's selected
/// expression.
pub fn only_row_aggregate_argument(aggregate: &Aggregate) -> Option<&Expr> {
    fn only_row_call_argument(expr: &Expr) -> Option<&Expr> {
        match expr {
            Expr::Alias(alias) => only_row_call_argument(&alias.expr),
            Expr::AggregateFunction(call) if call.func.inner().is::<OnlyRowUdaf>() => call.params.args.first(),
            _ => None,
        }
    }
    match aggregate.aggr_expr.as_slice() {
        [call] => only_row_call_argument(call),
        _ => None,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OnlyRowUdaf {
    signature: Signature,
}

impl AggregateUDFImpl for OnlyRowUdaf {
    fn name(&self) -> &str {
        "the only row of"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[Arrow]) -> Result<Arrow> {
        args.first()
            .cloned()
            .ok_or_else(|| DataFusionError::Internal("the scalar subquery's aggregate has no argument".into()))
    }

    fn accumulator(&self, _args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Err(DataFusionError::NotImplemented("a scalar subquery is evaluated by the workers".into()))
    }
}
