//! Casts dates mixed with timestamps to timestamps of the same precision, which is Flink's least common type.
//! DataFusion would choose nanoseconds, which end in 2262 and differ from the types of sinks. Also casts decimals mixed
//! with doubles to doubles, where DataFusion would choose a decimal, which lacks their range.

use crate::contract::edition::{PlannerEdition, since};
use arrow_schema::{DataType as Arrow, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator, cast};

/// Casts CASE branches and the arguments of COALESCE, GREATEST and LEAST to Flink's common type, throughout a plan.
pub fn plan(plan: LogicalPlan) -> Result<LogicalPlan> {
    let aligned = plan.transform_up_with_subqueries(|plan| {
        let schema = merge_schema(&plan.inputs());
        let names = NamePreserver::new(&plan);
        let plan = plan.map_expressions(|found| {
            let name = names.save(&found);
            Ok(align(found, &schema)?.update_data(|aligned| name.restore(aligned)))
        })?;
        if plan.transformed { plan.map_data(|plan| plan.recompute_schema()) } else { Ok(plan) }
    })?;
    Ok(aligned.data)
}

/// Casts mixed operands in one expression (dates with timestamps, decimals with doubles) to Flink's common type.
pub fn expr(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(align(expr, schema)?.data)
}

fn align(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut expr| {
        let mut changed = as_doubles(compared(&mut expr), schema);
        let mut places: Vec<&mut Expr> = match &mut expr {
            Expr::Case(case) => {
                let then = case.when_then_expr.iter_mut().map(|(_, then)| then.as_mut());
                then.chain(case.else_expr.iter_mut().map(|other| other.as_mut())).collect()
            }
            Expr::ScalarFunction(call) if takes_one_type(call.func.name()) => call.args.iter_mut().collect(),
            _ => return Ok(Transformed::new_transformed(expr, changed)),
        };

        changed |= as_doubles(places.iter_mut().map(|place| &mut **place).collect(), schema);
        let types: Vec<Option<Arrow>> = places.iter().map(|place| place.get_type(schema).ok()).collect();
        let finest = types.iter().flatten().filter_map(timestamp_unit).max();
        let Some(unit) = finest else { return Ok(Transformed::new_transformed(expr, changed)) };
        for (place, ty) in places.iter_mut().zip(&types) {
            if *ty == Some(Arrow::Date32) {
                **place = cast(std::mem::take(*place), Arrow::Timestamp(unit, None));
                changed = true;
            }
        }
        Ok(Transformed::new_transformed(expr, changed))
    })
}

/// The operands of a BETWEEN, IN, CASE or IS DISTINCT FROM. For these comparisons, DataFusion's type coercion differs
/// from Flink's.
fn compared(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::Between(between) => vec![&mut between.expr, &mut between.low, &mut between.high],
        Expr::InList(list) => std::iter::once(list.expr.as_mut()).chain(&mut list.list).collect(),
        Expr::Case(case) => match &mut case.expr {
            Some(operand) => {
                let whens = case.when_then_expr.iter_mut().map(|(when, _)| when.as_mut());
                std::iter::once(operand.as_mut()).chain(whens).collect()
            }
            None => vec![],
        },
        Expr::BinaryExpr(both)
            if matches!(both.op, Operator::IsDistinctFrom | Operator::IsNotDistinctFrom)
                && since(PlannerEdition::Second) =>
        {
            vec![&mut both.left, &mut both.right]
        }
        _ => vec![],
    }
}

/// If the operands mix decimals and floating-point numbers, casts the decimals and FLOATs to DOUBLE.
fn as_doubles(places: Vec<&mut Expr>, schema: &DFSchema) -> bool {
    let types: Vec<Option<Arrow>> = places.iter().map(|place| place.get_type(schema).ok()).collect();
    let has = |wanted: fn(&Arrow) -> bool| types.iter().flatten().any(wanted);
    let is_decimal = |ty: &Arrow| matches!(ty, Arrow::Decimal128(..));
    if !(has(is_decimal) && has(Arrow::is_floating)) {
        return false;
    }
    for (place, ty) in places.into_iter().zip(&types) {
        if ty.as_ref().is_some_and(|ty| is_decimal(ty) || *ty == Arrow::Float32) {
            *place = cast(std::mem::take(place), Arrow::Float64);
        }
    }
    true
}

fn takes_one_type(function: &str) -> bool {
    match function {
        "coalesce" | "ef_greatest" | "ef_least" => true,
        "ef_make_array" | "ef_between_symmetric" => since(PlannerEdition::Second),
        _ => false,
    }
}

/// The unit of a timestamp without a time zone.
fn timestamp_unit(ty: &Arrow) -> Option<TimeUnit> {
    match ty {
        Arrow::Timestamp(unit, None) => Some(*unit),
        _ => None,
    }
}
