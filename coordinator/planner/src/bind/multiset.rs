//! Plans `EXCEPT ALL` and `INTERSECT ALL`: counts each row on both sides, and emits it as many times as the difference
//! or the minimum of the counts.

use crate::functions::{LIBRARY, core};
use crate::logical::unnest;
use crate::rewrite::sets::EXCEPT_ALL;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{Column, Result};
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};
use ef_proto::function::Builtin;

const SIDES: [&str; 2] = ["__ef_left", "__ef_right"];

pub fn plan(function: &str, left: LogicalPlan, right: LogicalPlan, span: SqlSpan) -> Result<LogicalPlan> {
    let wanted = left.schema().fields().len();
    let found = right.schema().fields().len();
    if wanted != found {
        let message = format!(
            "{function} of a query with {wanted} columns and one with {found}: both need the same number of columns"
        );
        return Err(PlannerError::new(message, span).into());
    }

    let names: Vec<String> = left.schema().fields().iter().map(|field| field.name().clone()).collect();
    let counted = |plan: LogicalPlan, side: usize| {
        let columns =
            plan.schema().columns().into_iter().zip(&names).map(|(column, name)| Expr::Column(column).alias(name));
        let counts = SIDES.iter().enumerate().map(|(number, name)| lit(i64::from(number == side)).alias(*name));
        let exprs: Vec<Expr> = columns.chain(counts).collect();
        LogicalPlanBuilder::from(plan).project(exprs)?.build()
    };

    let both = LogicalPlanBuilder::from(counted(left, 0)?).union(counted(right, 1)?)?.build()?;
    let columns: Vec<Column> = both.schema().columns();
    let keys: Vec<Expr> = columns[..wanted].iter().cloned().map(Expr::Column).collect();
    let sum = |(column, name): (&Column, &&str)| {
        LIBRARY.aggregates["sum"].call(vec![Expr::Column(column.clone())]).alias(*name)
    };
    let sums: Vec<Expr> = columns[wanted..].iter().zip(&SIDES).map(sum).collect();
    let grouped = LogicalPlanBuilder::from(both).aggregate(keys, sums)?.build()?;
    let columns = grouped.schema().columns();
    let [left, right] = [0, 1].map(|side| Expr::Column(columns[wanted + side].clone()));
    let times = match function {
        EXCEPT_ALL => left - right,
        _ => core(Builtin::Least, vec![left, right]),
    };
    let columns = columns.into_iter().take(wanted).zip(&names).map(|(column, name)| Expr::Column(column).alias(name));
    unnest::repeated(grouped, columns.collect(), times, span)
}
