//! Flink's rules for binary operators, field access and constructors, where DataFusion's differ.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::{LIBRARY, call_builtin};
use crate::logical::precision;
use crate::rewrite::call::{ADD_MILLIS, ADD_TIME};
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan, suggest_similar_name};
use crate::text::types::from_arrow_type;
use arrow_schema::{DataType as Arrow, Field, Fields, TimeUnit};
use datafusion_common::{Column, DFSchema, Result, ScalarValue, TableReference, plan_err};
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr, RawBinaryExpr, RawFieldAccessExpr};
use datafusion_expr::{Cast, Expr, ExprSchemable, GetFieldAccess};
use datafusion_sql::sqlparser::ast::BinaryOperator;
use ef_proto::function::Builtin;

/// Plans operators and field access by Flink's rules where DataFusion's differ.
#[derive(Debug)]
pub(super) struct FlinkExpressions;

impl ExprPlanner for FlinkExpressions {
    /// Decimals get Flink's precision and scale, and a string compared with a number is cast to a number. Incompatible
    /// operands are an error at the column's position.
    fn plan_binary_op(&self, mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        // TIMESTAMPADD with hours or smaller units arrives as a custom operator, because its result type may differ
        // from that of `+`.
        let adds_millis = is_custom_operator(&expr.op, ADD_MILLIS);
        let adds_time = adds_millis || is_custom_operator(&expr.op, ADD_TIME);
        if adds_millis {
            expr.right = precision::mark_millisecond_interval(expr.right);
        }
        if adds_time {
            expr.op = BinaryOperator::Plus;
        }

        let (Ok(left_type), Ok(right_type)) = (expr.left.get_type(schema), expr.right.get_type(schema)) else {
            return Ok(PlannerResult::Original(expr));
        };
        if let Some(hint) = hint_for_incompatible_operands(&expr.op, &left_type, &right_type) {
            return Err(incompatible_operands_error(&expr, &left_type, &right_type).hint(hint).into());
        }

        Ok(match arithmetic_builtin(&expr.op) {
            Some(operator) => plan_arithmetic(expr, operator, &left_type, &right_type, adds_time),
            None if is_comparison(&expr.op) => {
                PlannerResult::Original(cast_comparison_operands(expr, &left_type, &right_type))
            }
            None => PlannerResult::Original(expr),
        })
    }

    /// Plans an access to a nested value: `row.field`, `array[position]` or `map[key]`.
    fn plan_field_access(
        &self,
        expr: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let RawFieldAccessExpr { field_access, expr } = expr;

        let planned = match field_access {
            GetFieldAccess::NamedStructField { name } => match expr.get_type(schema)? {
                Arrow::Struct(fields) => {
                    if let ScalarValue::Utf8(Some(name)) = &name {
                        find_field(&expr.schema_name().to_string(), &fields, name)?;
                    }
                    build_field_access(expr, name)
                }
                _ => call_builtin(Builtin::ElementAt, vec![expr, Expr::Literal(name, None)]),
            },
            GetFieldAccess::ListIndex { key } => call_builtin(Builtin::ElementAt, vec![expr, *key]),
            GetFieldAccess::ListRange { .. } => return plan_err!("a slice of an array is not supported"),
        };
        Ok(PlannerResult::Planned(planned))
    }

    fn plan_compound_identifier(
        &self,
        root: &Field,
        qualifier: Option<&TableReference>,
        nested: &[String],
    ) -> Result<PlannerResult<Vec<Expr>>> {
        let mut expr = Expr::Column(Column::from((qualifier, root)));
        let mut parent = root;
        for name in nested {
            if let Arrow::Struct(fields) = parent.data_type() {
                parent = find_field(parent.name(), fields, name)?;
            }
            expr = build_field_access(expr, ScalarValue::from(name.as_str()));
        }
        Ok(PlannerResult::Planned(expr))
    }

    fn plan_array_literal(&self, exprs: Vec<Expr>, _schema: &DFSchema) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(build_array(exprs)))
    }

    fn plan_make_map(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        for (index, arg) in args.into_iter().enumerate() {
            if index % 2 == 0 { keys.push(arg) } else { values.push(arg) }
        }
        match LIBRARY.scalars.get("map") {
            Some(map) => Ok(PlannerResult::Planned(map.call(vec![build_array(keys), build_array(values)]))),
            None => plan_err!("MAP[…] is not supported"),
        }
    }

    fn plan_struct_literal(&self, args: Vec<Expr>, _named: bool) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(call_builtin(Builtin::MakeRow, args)))
    }

    /// COUNT(*) and COUNT() count the constant 1, as DataFusion's rules expect.
    #[expect(deprecated)]
    fn plan_aggregate(&self, mut expr: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        let counts_all_rows = expr.args.is_empty() || matches!(expr.args.as_slice(), [Expr::Wildcard { .. }]);
        if expr.func.name() != "count" || !counts_all_rows {
            return Ok(PlannerResult::Original(expr));
        }

        expr.args = vec![Expr::Literal(ScalarValue::Int64(Some(1)), None)];
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = expr;
        Ok(PlannerResult::Planned(Expr::AggregateFunction(AggregateFunction::new_udf(
            func,
            args,
            distinct,
            filter,
            order_by,
            null_treatment,
        ))))
    }
}

fn is_comparison(op: &BinaryOperator) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq)
}

fn is_custom_operator(op: &BinaryOperator, name: &str) -> bool {
    matches!(op, BinaryOperator::Custom(custom) if custom == name)
}

/// If Flink rejects the operator for these types, returns a hint on what it accepts.
fn hint_for_incompatible_operands(op: &BinaryOperator, left: &Arrow, right: &Arrow) -> Option<&'static str> {
    let families = [type_family(left), type_family(right)];
    if *op == BinaryOperator::StringConcat {
        let lacks_string =
            families.iter().all(|family| matches!(family, TypeFamily::Number | TypeFamily::Boolean | TypeFamily::Time));
        return lacks_string.then_some("accepted: strings, as in CAST(x AS STRING) || 'a'");
    }

    if is_comparison(op) {
        let is_mixed = families[0] != families[1] && !families.contains(&TypeFamily::Any);
        return is_mixed.then_some("accepted: values of one kind, such as two numbers; CAST one of them");
    }

    // The remaining rules are for arithmetic.
    arithmetic_builtin(op)?;
    match (left, right) {
        (Arrow::Timestamp(..), Arrow::Timestamp(..)) => Some("accepted: TIMESTAMPDIFF(SECOND, earlier, later)"),
        (Arrow::Utf8 | Arrow::Boolean, _) | (_, Arrow::Utf8 | Arrow::Boolean) => {
            Some("accepted: numbers, or a time and an INTERVAL; CAST a string, join strings with `||`")
        }
        (Arrow::Timestamp(..) | Arrow::Date32, number) | (number, Arrow::Timestamp(..) | Arrow::Date32)
            if number.is_numeric() =>
        {
            Some("accepted: a time and an INTERVAL, as in ts + INTERVAL '5' SECOND")
        }
        _ => None,
    }
}

fn incompatible_operands_error(expr: &RawBinaryExpr, left_type: &Arrow, right_type: &Arrow) -> PlannerError {
    let first_span = [&expr.left, &expr.right].map(first_column_span).into_iter().filter(SqlSpan::is_known).min();
    let message = format!(
        "`{}` between {} and {} is not supported",
        expr.op,
        sql_type_name(left_type),
        sql_type_name(right_type)
    );
    PlannerError::new(message, first_span.unwrap_or(SqlSpan::UNKNOWN))
}

fn sql_type_name(arrow: &Arrow) -> String {
    from_arrow_type(arrow).map_or(arrow.to_string(), |ty| ty.to_string())
}

fn cast_comparison_operands(expr: RawBinaryExpr, left_type: &Arrow, right_type: &Arrow) -> RawBinaryExpr {
    let RawBinaryExpr { op, mut left, mut right } = expr;
    match (left_type, right_type) {
        (Arrow::Decimal128(..), number) if number.is_integer() => right = cast_integer_to_decimal(right, number),
        (number, Arrow::Decimal128(..)) if number.is_integer() => left = cast_integer_to_decimal(left, number),
        // The common type is DOUBLE, because no decimal covers the range of a double.
        (Arrow::Decimal128(..), float) | (float, Arrow::Decimal128(..)) if float.is_floating() => {
            left = cast_to(left, &Arrow::Float64);
            right = cast_to(right, &Arrow::Float64);
        }
        (Arrow::Date32, Arrow::Timestamp(_, None)) => left = cast_to(left, right_type),
        (Arrow::Timestamp(_, None), Arrow::Date32) => right = cast_to(right, left_type),
        (Arrow::Utf8, number) if number.is_numeric() => left = cast_to(left, number),
        (number, Arrow::Utf8) if number.is_numeric() => right = cast_to(right, number),
        _ => {}
    }
    RawBinaryExpr { op, left, right }
}

/// Plans arithmetic as a call of the built-in `operator`, or leaves it to DataFusion, with casts where needed.
/// `adds_time` means that the expression comes from a TIMESTAMPADD with hours or smaller units.
fn plan_arithmetic(
    expr: RawBinaryExpr,
    operator: Builtin,
    left_type: &Arrow,
    right_type: &Arrow,
    adds_time: bool,
) -> PlannerResult<RawBinaryExpr> {
    let RawBinaryExpr { op, mut left, mut right } = expr;
    let as_builtin = |left, right| PlannerResult::Planned(call_builtin(operator, vec![left, right]));
    let is_plus_or_minus = matches!(operator, Builtin::Plus | Builtin::Minus);

    match (left_type, right_type) {
        // Both operands are exact and at least one is a decimal: use Flink's precision and scale for the result.
        (Arrow::Decimal128(..), other) | (other, Arrow::Decimal128(..))
            if matches!(other, Arrow::Decimal128(..)) || other.is_integer() =>
        {
            return as_builtin(count_leading_zero_in_precision(left), count_leading_zero_in_precision(right));
        }
        (Arrow::Decimal128(..), Arrow::Float32) | (Arrow::Float32, Arrow::Decimal128(..)) => {
            left = cast_to(left, &Arrow::Float64);
            right = cast_to(right, &Arrow::Float64);
        }
        (Arrow::Interval(_), factor) | (factor, Arrow::Interval(_))
            if operator == Builtin::Times && factor.is_integer() =>
        {
            return as_builtin(left, right);
        }
        // In Flink a date plus an interval is a date, moved by whole days; but TIMESTAMPADD(HOUR, …) gives a timestamp.
        (Arrow::Date32, Arrow::Interval(_)) if is_plus_or_minus => {
            let returns_timestamp =
                if is_edition_at_least(PlannerEdition::Second) { adds_time } else { !is_whole_days(&right) };
            if !returns_timestamp {
                return as_builtin(left, right);
            }
            left = cast_to(left, &Arrow::Timestamp(TimeUnit::Millisecond, None));
        }
        (Arrow::Interval(_), Arrow::Date32) if operator == Builtin::Plus => {
            if is_edition_at_least(PlannerEdition::Second) || is_whole_days(&left) {
                return as_builtin(left, right);
            }
            right = cast_to(right, &Arrow::Timestamp(TimeUnit::Millisecond, None));
        }
        (Arrow::Time32(_), Arrow::Interval(_)) if is_plus_or_minus => return as_builtin(left, right),
        (Arrow::Interval(_), Arrow::Time32(_)) if operator == Builtin::Plus => return as_builtin(left, right),
        _ => {}
    }
    PlannerResult::Original(RawBinaryExpr { op, left, right })
}

/// Finds a field of a ROW. The error message has a form from which `NameSpans` can derive the position.
fn find_field<'a>(row: &str, fields: &'a Fields, name: &str) -> Result<&'a Field> {
    fields.iter().find(|field| field.name() == name).map(AsRef::as_ref).ok_or_else(|| {
        let error = PlannerError::new(format!("`{row}` has no field `{name}`"), SqlSpan::UNKNOWN);
        error.hint(suggest_similar_name(name, fields.iter().map(|field| field.name().as_str()))).into()
    })
}

fn build_field_access(expr: Expr, name: ScalarValue) -> Expr {
    datafusion_functions::core::get_field().call(vec![expr, Expr::Literal(name, None)])
}

fn build_array(items: Vec<Expr>) -> Expr {
    call_builtin(Builtin::MakeArray, items)
}

/// The built-in function that replaces an arithmetic operator where DataFusion's result type differs from Flink's. None
/// for other operators.
fn arithmetic_builtin(op: &BinaryOperator) -> Option<Builtin> {
    Some(match op {
        BinaryOperator::Plus => Builtin::Plus,
        BinaryOperator::Minus => Builtin::Minus,
        BinaryOperator::Multiply => Builtin::Times,
        BinaryOperator::Divide => Builtin::Divide,
        BinaryOperator::Modulo => Builtin::Modulo,
        _ => return None,
    })
}

/// Gives a decimal literal the precision it was written with: DataFusion does not count the zero before the point.
fn count_leading_zero_in_precision(expr: Expr) -> Expr {
    match expr {
        Expr::Literal(ScalarValue::Decimal128(value, precision, scale), metadata)
            if scale > 0 && precision == scale as u8 && precision < 38 =>
        {
            Expr::Literal(ScalarValue::Decimal128(value, precision + 1, scale), metadata)
        }
        other => other,
    }
}

/// Whether an interval consists of whole days or months. The literal's unit is no longer known, so 24 hours count as a
/// day.
fn is_whole_days(interval: &Expr) -> bool {
    const NANOS_PER_DAY: i64 = 86_400_000_000_000;
    match interval {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(length)), _) => length.nanoseconds % NANOS_PER_DAY == 0,
        Expr::ScalarFunction(call) => call.args.iter().any(is_whole_days),
        Expr::Negative(inner) => is_whole_days(inner),
        Expr::Cast(cast) => is_whole_days(&cast.expr),
        Expr::BinaryExpr(binary) => is_whole_days(&binary.left) && is_whole_days(&binary.right),
        _ => false,
    }
}

fn cast_to(expr: Expr, to: &Arrow) -> Expr {
    Expr::Cast(Cast::new(Box::new(expr), to.clone()))
}

/// Casts an integer to the DECIMAL with its type's precision (Flink's rule), so that results get no extra digits.
fn cast_integer_to_decimal(expr: Expr, ty: &Arrow) -> Expr {
    let digits = match ty {
        Arrow::Int8 | Arrow::UInt8 => 3,
        Arrow::Int16 | Arrow::UInt16 => 5,
        Arrow::Int32 | Arrow::UInt32 => 10,
        Arrow::UInt64 => 20,
        _ => 19,
    };
    cast_to(expr, &Arrow::Decimal128(digits, 0))
}

/// A family of SQL types whose values can be compared with each other.
#[derive(PartialEq)]
enum TypeFamily {
    Number,
    Boolean,
    Bytes,
    Time,
    Nested,
    /// Comparable with any family: NULLs, strings (which are cast to the other operand's type), and types that
    /// DataFusion checks itself.
    Any,
}

fn type_family(ty: &Arrow) -> TypeFamily {
    match ty {
        ty if ty.is_numeric() => TypeFamily::Number,
        Arrow::Boolean => TypeFamily::Boolean,
        Arrow::Binary => TypeFamily::Bytes,
        Arrow::Timestamp(..) | Arrow::Date32 => TypeFamily::Time,
        Arrow::Struct(_) | Arrow::List(_) | Arrow::Map(..) => TypeFamily::Nested,
        _ => TypeFamily::Any,
    }
}
