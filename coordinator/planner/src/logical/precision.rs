//! Casts a timestamp to a string with as many fractional digits as Flink's type for it has: `TIMESTAMP '2025-12-31
//! 00:00:00'` is a TIMESTAMP(0), also after it has passed through a view.
//!
//! Our types have only three precisions, so the precision is traced from the cast back to a literal, cast or declared
//! column. This must happen before the optimizer folds literals. Lowering handles the cases that it can see in one expression.

use super::catalog::{ColumnKind, WHOLE_SECONDS, scanned};
use super::opaque::{self, OpaqueOperation};
use super::pattern::MatchNode;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::core;
use crate::text::types::{LengthConstraint, closed};
use arrow_schema::{DataType as Arrow, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Cast, Expr, ExprSchemable, LogicalPlan, Operator, lit};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

/// Maximum number of expressions that are examined for one cast. Views can repeat a column exponentially often.
const STEPS_MAX: usize = 10_000;

/// The number of fractional digits of a timestamp.
#[derive(Clone, Copy)]
struct Precision {
    digits: usize,
    /// Whether lowering finds the same number by itself.
    is_lowered: bool,
    /// Whether added milliseconds or a UNION have raised the number, which lowering cannot see.
    is_raised: bool,
}

impl Precision {
    const fn of(digits: usize) -> Precision {
        Precision { digits, is_lowered: false, is_raised: false }
    }
}

/// Marks the interval of `TIMESTAMPADD(MILLISECOND, …)`, whose result has at least three fractional digits, while
/// `+ INTERVAL '0.5' SECOND` keeps the timestamp's precision. The mark is a cast without effect, which the optimizer folds.
pub fn mark_millis(interval: Expr) -> Expr {
    match &interval {
        Expr::Literal(value, _) => {
            let ty = value.data_type();
            Expr::Cast(Cast::new(Box::new(interval), ty))
        }
        _ => interval,
    }
}

/// Whether an interval may come from `TIMESTAMPADD(MILLISECOND, …)`. If `is_folded`, [`mark_millis`] has left no trace.
fn is_millis(interval: &Expr, is_folded: bool) -> bool {
    let nanos = |expr: &Expr| match expr {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(by)), _) => Some(by.nanoseconds),
        _ => None,
    };
    match interval {
        Expr::Cast(marked) => nanos(&marked.expr).is_some(),
        // An amount that is not a literal is multiplied by one millisecond.
        Expr::ScalarFunction(product) => product.args.first().and_then(nanos) == Some(1_000_000),
        _ => is_folded && nanos(interval).is_some_and(|nanos| nanos % 1_000_000_000 != 0),
    }
}

/// Cuts the result of each cast from a timestamp to a string to the timestamp's precision.
pub fn resolve(plan: LogicalPlan) -> Result<LogicalPlan> {
    let of_node = |node: LogicalPlan| {
        let mut has_cast = false;
        node.apply_expressions(|expr| {
            has_cast |= expr.exists(|expr| Ok(cast_to_string(expr).is_some()))?;
            Ok(TreeNodeRecursion::Continue)
        })?;

        if !has_cast {
            return Ok(Transformed::no(node));
        }

        let reader = node.clone();
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let traced = |expr: &Expr| {
            let time = cast_to_string(expr)?;
            let ty = time.get_type(&schema).ok()?;
            let stored = match ty {
                Arrow::Timestamp(TimeUnit::Millisecond, _) => 3,
                Arrow::Timestamp(TimeUnit::Microsecond, _) => 6,
                Arrow::Timestamp(TimeUnit::Nanosecond, _) => 9,
                _ => return None,
            };
            let precision = Tracer { steps: 0, is_folded: false }.expr(time, &reader)?;
            let is_cut = precision.digits < stored && !precision.is_lowered;
            ((is_cut || precision.is_raised) && since(PlannerEdition::Third)).then_some((precision, is_cut, ty))
        };

        node.map_expressions(|found| {
            let name = names.save(&found);
            let cut = found.transform_up(|mut expr| {
                let Some((Precision { digits, is_raised, .. }, is_cut, ty)) = traced(&expr) else {
                    return Ok(Transformed::no(expr));
                };

                if is_raised && let Expr::ScalarFunction(call) = &mut expr {
                    // Lowering does not look behind a cast, so it keeps all digits.
                    call.args[0] = opaque::cast(call.args[0].clone(), closed(&ty)?, false)?;
                }

                let length = if digits == 0 { 19 } else { 20 + digits as i32 };
                Ok(Transformed::yes(if is_cut {
                    core(Builtin::Substring, vec![expr, lit(1), lit(length)])
                } else {
                    expr
                }))
            })?;
            Ok(if cut.transformed { cut.update_data(|cut| name.restore(cut)) } else { cut })
        })
    };
    Ok(plan.transform_up_with_subqueries(of_node)?.data)
}

/// The operand, if the expression is an explicit cast to STRING.
fn cast_to_string(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let is_cast = matches!(opaque::of(&call.func)?.form, OpaqueOperation::Cast { to: DataType::String, .. });
    call.args.first().filter(|_| is_cast)
}

/// Traces a timestamp to its origins. `None` means that it has all the digits of its unit.
struct Tracer {
    steps: usize,
    /// Whether the traced expression belongs to a computed column, whose constants have been folded.
    is_folded: bool,
}

impl Tracer {
    /// The precision of an expression of the plan node `reader`.
    fn expr(&mut self, expr: &Expr, reader: &LogicalPlan) -> Option<Precision> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return None;
        }

        match expr {
            Expr::Alias(alias) => self.expr(&alias.expr, reader),
            Expr::Column(column) => self.read(column, reader),
            Expr::Cast(cast) if !matches!(cast.field.data_type(), Arrow::Timestamp(..)) => None,
            Expr::Cast(cast) => match cast.expr.as_ref() {
                Expr::Literal(ScalarValue::Utf8(Some(text)), _) => {
                    let fraction = text.rsplit_once('.').map_or("", |(_, fraction)| fraction);
                    Some(Precision::of(fraction.bytes().take_while(u8::is_ascii_digit).count()))
                }
                widened => self.expr(widened, reader).map(hidden),
            },
            Expr::BinaryExpr(moved) if matches!(moved.op, Operator::Plus | Operator::Minus) => {
                let time = self.expr(&moved.left, reader).or_else(|| self.expr(&moved.right, reader))?;
                let is_raised = time.digits < 3 && is_millis(&moved.right, self.is_folded);
                Some(if is_raised { Precision { is_raised, ..Precision::of(3) } } else { time })
            }
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
                self.greatest(results.chain(case.else_expr.as_deref()), reader)
            }
            Expr::ScalarSubquery(subquery) => self.output(&subquery.subquery, 0).map(hidden),
            Expr::AggregateFunction(call)
                if ["min", "max", "first_value", "last_value"].contains(&call.func.name()) =>
            {
                self.expr(call.params.args.first()?, reader).map(hidden)
            }
            Expr::ScalarFunction(call) => {
                match (opaque::of(&call.func).map(|it| &it.form), Builtin::by_name(call.func.name())) {
                    (Some(OpaqueOperation::CastDigits { digits, .. }), _) => {
                        Some(Precision { is_lowered: true, ..Precision::of((*digits).into()) })
                    }
                    (Some(OpaqueOperation::NullIf), _) => self.expr(call.args.first()?, reader),
                    (_, Some(Builtin::FloorTime | Builtin::CeilTime)) => self.expr(call.args.get(1)?, reader),
                    (_, Some(Builtin::Greatest | Builtin::Least)) => self.greatest(&call.args, reader),
                    _ if call.func.name() == "coalesce" => self.greatest(&call.args, reader),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// The greatest precision among alternative values, other than NULL.
    fn greatest<'a>(&mut self, values: impl IntoIterator<Item = &'a Expr>, reader: &LogicalPlan) -> Option<Precision> {
        let typed = values.into_iter().filter(|value| !matches!(value, Expr::Literal(value, _) if value.is_null()));
        greatest(typed.map(|value| self.expr(value, reader)))
    }

    /// The precision of a column that `reader` takes from one of its inputs.
    fn read(&mut self, column: &Column, reader: &LogicalPlan) -> Option<Precision> {
        let found = |input: &LogicalPlan| input.schema().maybe_index_of_column(column);
        let (input, at) = reader.inputs().into_iter().find_map(|input| Some((input, found(input)?)))?;
        let is_marked = is_whole_seconds(input, at);
        self.output(input, at).map(|found| Precision { is_lowered: is_marked && found.digits == 0, ..found })
    }

    /// The precision of the output column `at` of a plan.
    fn output(&mut self, plan: &LogicalPlan, at: usize) -> Option<Precision> {
        let column = Column::from(plan.schema().iter().nth(at)?);
        match plan {
            LogicalPlan::Projection(projection) => self.expr(projection.expr.get(at)?, plan),
            LogicalPlan::Aggregate(of) => self.expr(of.group_expr.iter().chain(&of.aggr_expr).nth(at)?, plan),
            LogicalPlan::Values(values) => self.greatest(values.values.iter().filter_map(|row| row.get(at)), plan),
            LogicalPlan::SubqueryAlias(alias) => self.output(&alias.input, at),
            LogicalPlan::Union(union) => {
                let found = greatest(union.inputs.iter().map(|input| self.output(input, at)));
                // Lowering takes the column for a TIMESTAMP(0) as soon as one input is.
                let marked = union.inputs.iter().filter(|input| is_whole_seconds(input, at)).count();
                if (1..union.inputs.len()).contains(&marked) && found.is_none_or(|found| found.digits > 0) {
                    return Some(Precision { is_raised: true, ..found.unwrap_or(Precision::of(9)) });
                }
                found
            }
            LogicalPlan::TableScan(_) => {
                let declared = scanned(plan)?.column(&column.name)?;
                match (declared.fit, &declared.kind) {
                    (LengthConstraint::Digits(digits), _) => Some(Precision::of(digits.into())),
                    (_, ColumnKind::Computed { expr, .. }) => {
                        let around = std::mem::replace(&mut self.is_folded, true);
                        let precision = self.expr(expr, plan);
                        self.is_folded = around;
                        precision
                    }
                    _ => None,
                }
            }
            // A measure may have the name of an input column with another precision.
            LogicalPlan::Extension(extension) if extension.node.as_any().is::<MatchNode>() => None,
            LogicalPlan::Extension(_) => self.read(&Column::new_unqualified(column.name), plan),
            _ => self.read(&column, plan),
        }
    }
}

/// Whether the output column `at` of a plan is marked as a TIMESTAMP(0).
fn is_whole_seconds(plan: &LogicalPlan, at: usize) -> bool {
    plan.schema().field(at).metadata().contains_key(WHOLE_SECONDS)
}

fn hidden(precision: Precision) -> Precision {
    Precision { is_lowered: false, ..precision }
}

fn greatest(mut all: impl Iterator<Item = Option<Precision>>) -> Option<Precision> {
    let first = all.next()??;
    all.try_fold(first, |most, other| {
        let other = other?;
        Some(Precision {
            digits: most.digits.max(other.digits),
            is_lowered: most.is_lowered && other.is_lowered,
            is_raised: most.is_raised || other.is_raised,
        })
    })
}
