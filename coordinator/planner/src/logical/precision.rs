//! Makes `CAST(timestamp AS STRING)` print as many fractional digits as in Flink. For example,
//! `TIMESTAMP '2025-12-31 00:00:00'` is a TIMESTAMP(0) and prints without `.000`, even after passing through a view.
//!
//! Our timestamp types store 3, 6 or 9 digits. So the SQL precision is traced from the cast back to a literal, cast or
//! declared column, before the optimizer folds literals. The string is then shortened with SUBSTRING.
//!
//! Lowering, the later translation of the plan to operators, also infers a precision, but only within one expression. A
//! cast is corrected here only if that inference would be wrong.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use super::catalog::{ColumnKind, WHOLE_SECONDS, scanned_table};
use super::opaque::{self, OpaqueOperation};
use super::pattern::MatchNode;
use super::process::ProcessNode;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::call_builtin;
use crate::text::types::{LengthConstraint, from_arrow_type};
use arrow_schema::{DataType as Arrow, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, Result, ScalarValue};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Cast, Expr, ExprSchemable, LogicalPlan, Operator, Union, lit};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

/// Maximum number of expressions that are examined for one cast. Views can repeat a column exponentially often.
const STEPS_MAX: usize = 10_000;

/// The number of fractional digits of a timestamp.
#[derive(Clone, Copy)]
struct Precision {
    digits: usize,
    /// Whether lowering finds the same number by itself.
    is_known_to_lowering: bool,
    /// Whether added milliseconds or a UNION have increased the number, so that lowering might print too few digits.
    may_lose_digits: bool,
}

impl Precision {
    const fn from_digits(digits: usize) -> Precision {
        Precision { digits, is_known_to_lowering: false, may_lose_digits: false }
    }
}

/// Marks the interval of `TIMESTAMPADD(MILLISECOND, …)`, whose result has at least three fractional digits, while
/// `+ INTERVAL '0.5' SECOND` keeps the timestamp's precision. The mark is a cast without effect, which the optimizer
/// folds.
pub fn mark_millisecond_interval(interval: Expr) -> Expr {
    match &interval {
        Expr::Literal(value, _) => {
            let ty = value.data_type();
            Expr::Cast(Cast::new(Box::new(interval), ty))
        }
        _ => interval,
    }
}

/// Whether an interval may come from `TIMESTAMPADD(MILLISECOND, …)`. Constant folding removes the
/// cast of [`mark_millisecond_interval`], so after it any literal with a fraction of a second counts.
fn is_millisecond_interval(interval: &Expr, are_constants_folded: bool) -> bool {
    match interval {
        Expr::Cast(marked) => interval_literal_nanos(&marked.expr).is_some(),
        // An amount that is not a literal is multiplied by one millisecond.
        Expr::ScalarFunction(product) => product.args.first().and_then(interval_literal_nanos) == Some(1_000_000),
        _ => are_constants_folded && interval_literal_nanos(interval).is_some_and(|nanos| nanos % 1_000_000_000 != 0),
    }
}

fn interval_literal_nanos(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) => Some(interval.nanoseconds),
        _ => None,
    }
}

/// Cuts the result of each cast from a timestamp to a string to the timestamp's precision.
pub fn truncate_timestamp_strings_to_precision(plan: LogicalPlan) -> Result<LogicalPlan> {
    Ok(plan.transform_up_with_subqueries(apply_precision_to_string_casts)?.data)
}

fn apply_precision_to_string_casts(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut has_cast = false;
    node.apply_expressions(|expr| {
        has_cast |= expr.exists(|expr| Ok(string_cast_operand(expr).is_some()))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !has_cast {
        return Ok(Transformed::no(node));
    }

    let original = node.clone();
    let schema = merge_schema(&node.inputs());
    let names = NamePreserver::new(&node);
    node.map_expressions(|root| {
        let name = names.save(&root);
        let corrected = root.transform_up(|expr| match CastCorrection::find_for_cast(&expr, &original, &schema) {
            Some(correction) => correction.apply_to_cast(expr).map(Transformed::yes),
            None => Ok(Transformed::no(expr)),
        })?;
        Ok(if corrected.transformed { corrected.update_data(|expr| name.restore(expr)) } else { corrected })
    })
}

/// What a cast from a timestamp to a string needs, to get the right number of fractional digits.
struct CastCorrection {
    precision: Precision,
    needs_truncation: bool,
    timestamp_type: Arrow,
}

impl CastCorrection {
    /// None if `expr` is not such a cast, or if lowering gets it right by itself.
    fn find_for_cast(expr: &Expr, node: &LogicalPlan, input_schema: &DFSchema) -> Option<CastCorrection> {
        let timestamp = string_cast_operand(expr)?;
        let timestamp_type = timestamp.get_type(input_schema).ok()?;
        let stored_digits = match timestamp_type {
            Arrow::Timestamp(TimeUnit::Millisecond, _) => 3,
            Arrow::Timestamp(TimeUnit::Microsecond, _) => 6,
            Arrow::Timestamp(TimeUnit::Nanosecond, _) => 9,
            _ => return None,
        };

        let precision = PrecisionTracer { steps: 0, are_constants_folded: false }.expr_precision(timestamp, node)?;
        let needs_truncation = precision.digits < stored_digits && !precision.is_known_to_lowering;
        let is_needed = (needs_truncation || precision.may_lose_digits) && is_edition_at_least(PlannerEdition::Third);
        is_needed.then_some(CastCorrection { precision, needs_truncation, timestamp_type })
    }

    fn apply_to_cast(&self, mut cast: Expr) -> Result<Expr> {
        if self.precision.may_lose_digits
            && let Expr::ScalarFunction(call) = &mut cast
        {
            // Wrap the timestamp in a cast to its own type. Lowering does not look inside it, and so prints all digits.
            let timestamp = &mut call.args[0];
            let is_try_cast = false;
            *timestamp =
                opaque::build_opaque_cast(timestamp.clone(), from_arrow_type(&self.timestamp_type)?, is_try_cast)?;
        }
        if !self.needs_truncation {
            return Ok(cast);
        }

        let fraction_length = if self.precision.digits == 0 { 0 } else { ".".len() + self.precision.digits };
        let length = ("2025-12-31 00:00:00".len() + fraction_length) as i32;
        Ok(call_builtin(Builtin::Substring, vec![cast, lit(1), lit(length)]))
    }
}

/// The operand, if the expression is an explicit cast to STRING.
fn string_cast_operand(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let is_cast =
        matches!(opaque::as_opaque_udf(&call.func)?.operation, OpaqueOperation::Cast { to: DataType::String, .. });
    if is_cast { call.args.first() } else { None }
}

/// Traces a timestamp to its origins. `None` means that it has all the digits of its unit.
struct PrecisionTracer {
    steps: usize,
    /// Whether the traced expression belongs to a computed column, whose constants have been folded.
    are_constants_folded: bool,
}

impl PrecisionTracer {
    /// The precision of an expression of the plan node `node`.
    fn expr_precision(&mut self, expr: &Expr, node: &LogicalPlan) -> Option<Precision> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return None;
        }

        match expr {
            Expr::Alias(alias) => self.expr_precision(&alias.expr, node),
            Expr::Column(column) => self.input_column_precision(column, node),
            Expr::Cast(cast) if !matches!(cast.field.data_type(), Arrow::Timestamp(..)) => None,
            Expr::Cast(cast) => match cast.expr.as_ref() {
                // A TIMESTAMP literal is planned as a cast of its string.
                Expr::Literal(ScalarValue::Utf8(Some(text)), _) => {
                    let fraction = text.rsplit_once('.').map_or("", |(_, fraction)| fraction);
                    Some(Precision::from_digits(fraction.bytes().take_while(u8::is_ascii_digit).count()))
                }
                widened => self.expr_precision(widened, node).map(mark_unknown_to_lowering),
            },
            Expr::BinaryExpr(arithmetic) if matches!(arithmetic.op, Operator::Plus | Operator::Minus) => {
                let time = self
                    .expr_precision(&arithmetic.left, node)
                    .or_else(|| self.expr_precision(&arithmetic.right, node))?;
                let may_lose_digits =
                    time.digits < 3 && is_millisecond_interval(&arithmetic.right, self.are_constants_folded);
                Some(if may_lose_digits { Precision { may_lose_digits, ..Precision::from_digits(3) } } else { time })
            }
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
                self.greatest_value_precision(results.chain(case.else_expr.as_deref()), node)
            }
            Expr::ScalarSubquery(subquery) => {
                self.output_column_precision(&subquery.subquery, 0).map(mark_unknown_to_lowering)
            }
            Expr::AggregateFunction(call)
                if ["min", "max", "first_value", "last_value"].contains(&call.func.name()) =>
            {
                self.expr_precision(call.params.args.first()?, node).map(mark_unknown_to_lowering)
            }
            Expr::ScalarFunction(call) => {
                match (opaque::as_opaque_udf(&call.func).map(|udf| &udf.operation), Builtin::by_name(call.func.name()))
                {
                    (Some(OpaqueOperation::CastDigits { digits, .. }), _) => {
                        Some(Precision { is_known_to_lowering: true, ..Precision::from_digits((*digits).into()) })
                    }
                    (Some(OpaqueOperation::NullIf), _) => self.expr_precision(call.args.first()?, node),
                    (_, Some(Builtin::FloorTime | Builtin::CeilTime)) => self.expr_precision(call.args.get(1)?, node),
                    (_, Some(Builtin::Greatest | Builtin::Least)) => self.greatest_value_precision(&call.args, node),
                    _ if call.func.name() == "coalesce" => self.greatest_value_precision(&call.args, node),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// The greatest precision among alternative values, other than NULL.
    fn greatest_value_precision<'a>(
        &mut self,
        values: impl IntoIterator<Item = &'a Expr>,
        node: &LogicalPlan,
    ) -> Option<Precision> {
        let non_null = values.into_iter().filter(|value| !matches!(value, Expr::Literal(value, _) if value.is_null()));
        greatest_precision(non_null.map(|value| self.expr_precision(value, node)))
    }

    /// The precision of a column that `node` takes from one of its inputs.
    fn input_column_precision(&mut self, column: &Column, node: &LogicalPlan) -> Option<Precision> {
        let (input, index) =
            node.inputs().into_iter().find_map(|input| Some((input, input.schema().maybe_index_of_column(column)?)))?;
        let is_whole_seconds = is_whole_seconds_column(input, index);
        self.output_column_precision(input, index)
            .map(|precision| Precision { is_known_to_lowering: is_whole_seconds && precision.digits == 0, ..precision })
    }

    /// The precision of the output column `index` of a plan.
    fn output_column_precision(&mut self, plan: &LogicalPlan, index: usize) -> Option<Precision> {
        let column = Column::from(plan.schema().iter().nth(index)?);
        match plan {
            LogicalPlan::Projection(projection) => self.expr_precision(projection.expr.get(index)?, plan),
            LogicalPlan::Aggregate(aggregate) => {
                self.expr_precision(aggregate.group_expr.iter().chain(&aggregate.aggr_expr).nth(index)?, plan)
            }
            LogicalPlan::Values(values) => {
                self.greatest_value_precision(values.values.iter().filter_map(|row| row.get(index)), plan)
            }
            LogicalPlan::SubqueryAlias(alias) => self.output_column_precision(&alias.input, index),
            LogicalPlan::Union(union) => self.union_column_precision(union, index),
            LogicalPlan::TableScan(_) => {
                let declared = scanned_table(plan)?.find_column(&column.name)?;
                match (declared.length_constraint, &declared.kind) {
                    (LengthConstraint::Digits(digits), _) => Some(Precision::from_digits(digits.into())),
                    (_, ColumnKind::Computed { expr, .. }) => {
                        let was_folded = std::mem::replace(&mut self.are_constants_folded, true);
                        let precision = self.expr_precision(expr, plan);
                        self.are_constants_folded = was_folded;
                        precision
                    }
                    _ => None,
                }
            }
            // A measure may have the name of an input column with another precision.
            LogicalPlan::Extension(extension) if extension.node.as_any().is::<MatchNode>() => None,
            LogicalPlan::Extension(extension)
                if let Some(process) = extension.node.as_any().downcast_ref::<ProcessNode>()
                    && process.keys.iter().all(|key| key.name != column.name) =>
            {
                None
            }
            LogicalPlan::Extension(_) => self.input_column_precision(&Column::new_unqualified(column.name), plan),
            _ => self.input_column_precision(&column, plan),
        }
    }

    fn union_column_precision(&mut self, union: &Union, index: usize) -> Option<Precision> {
        const ALL_DIGITS: Precision = Precision::from_digits(9);
        let greatest = greatest_precision(union.inputs.iter().map(|input| self.output_column_precision(input, index)));

        // If any input is a TIMESTAMP(0), lowering prints no fraction for the other inputs either.
        let whole_second_inputs = union.inputs.iter().filter(|input| is_whole_seconds_column(input, index)).count();
        let has_mixed_inputs = whole_second_inputs > 0 && whole_second_inputs < union.inputs.len();
        let needed = greatest.unwrap_or(ALL_DIGITS);
        if has_mixed_inputs && needed.digits > 0 {
            return Some(Precision { may_lose_digits: true, ..needed });
        }
        greatest
    }
}

/// Whether the output column `index` of a plan is marked as a TIMESTAMP(0).
fn is_whole_seconds_column(plan: &LogicalPlan, index: usize) -> bool {
    plan.schema().field(index).metadata().contains_key(WHOLE_SECONDS)
}

fn mark_unknown_to_lowering(precision: Precision) -> Precision {
    Precision { is_known_to_lowering: false, ..precision }
}

/// The greatest of the precisions. None, which means all stored digits, is greater than any other.
fn greatest_precision(mut precisions: impl Iterator<Item = Option<Precision>>) -> Option<Precision> {
    let first = precisions.next()??;
    precisions.try_fold(first, |greatest, other| {
        let other = other?;
        Some(Precision {
            digits: greatest.digits.max(other.digits),
            is_known_to_lowering: greatest.is_known_to_lowering && other.is_known_to_lowering,
            may_lose_digits: greatest.may_lose_digits || other.may_lose_digits,
        })
    })
}
