//! Fractional-second precisions that [`DataType`] cannot express: TIMESTAMP(0), which is formatted without a fraction,
//! TIMESTAMP(2), and TIME(3), which has a fraction.

use super::scope::{ExprLowering, LoweredExprResult};
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::catalog::WHOLE_SECONDS;
use crate::logical::opaque::{self, OpaqueOperation, OpaqueUdf};
use crate::lower::graph::columns::text;
use crate::text::error::SqlSpan;
use datafusion_expr::{Expr as DfExpr, ExprSchemable, Operator};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};

/// Truncates a formatted timestamp to `digits` fractional digits. With 0, `2026-03-14 06:59:00.000` becomes `2026-03-14
/// 06:59:00`.
#[deprecated(note = "RENAME shown truncate_formatted_timestamp")]
pub fn shown(formatted: Expr, digits: u8) -> Expr {
    let char_count = if digits == 0 { 19 } else { 20 + i64::from(digits) };
    let start = Expr::literal(LiteralValue::Int(1), DataType::Int32);
    let length = Expr::literal(LiteralValue::Int(char_count), DataType::Int32);
    Expr::call(Builtin::Substring.name(), vec![formatted, start, length], DataType::String)
}

/// Truncates a time to whole seconds.
#[deprecated(note = "RENAME whole_second floor_to_second")]
pub fn whole_second(time: Expr) -> Expr {
    cut(time, "SECOND")
}

#[deprecated(note = "RENAME cut floor_time")]
fn cut(time: Expr, unit: &str) -> Expr {
    let ty = time.ty.clone();
    Expr::call(Builtin::FloorTime.name(), vec![text(unit), time], ty)
}

impl ExprLowering<'_> {
    /// The number of fractional-second digits of a time expression, if it differs from the default of its [`DataType`],
    /// as for TIMESTAMP(0).
    #[deprecated(note = "RENAME digits fraction_digits")]
    pub fn digits(&self, expr: &DfExpr) -> Option<u8> {
        let declared = self.declared_digits(expr);
        let inferred = self.typed_digits(expr);
        if declared == inferred || since(PlannerEdition::Second) { inferred } else { declared }
    }

    /// `Some(0)` if the expression is marked as a TIMESTAMP(0) column.
    #[deprecated(note = "RENAME declared_digits declared_fraction_digits")]
    fn declared_digits(&self, expr: &DfExpr) -> Option<u8> {
        let (_, field) = expr.to_field(self.schema).ok()?;
        (field.metadata().contains_key(WHOLE_SECONDS) && field.data_type().is_temporal()).then_some(0)
    }

    #[deprecated(note = "RENAME typed_digits infer_fraction_digits")]
    fn typed_digits(&self, expr: &DfExpr) -> Option<u8> {
        match expr {
            DfExpr::Alias(alias) => self.typed_digits(&alias.expr),
            DfExpr::Column(_) => self.declared_digits(expr),
            DfExpr::BinaryExpr(binary) if matches!(binary.op, Operator::Plus | Operator::Minus) => {
                self.typed_digits(&binary.left).or_else(|| self.typed_digits(&binary.right))
            }
            DfExpr::Case(case) => {
                let then = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
                self.max_fraction_digits(then.chain(case.else_expr.as_deref()).collect())
            }
            DfExpr::ScalarFunction(call) => match (opaque::of(&call.func), Builtin::by_name(call.func.name())) {
                (Some(OpaqueUdf { form: OpaqueOperation::CastDigits { digits, .. }, .. }), _) => Some(*digits),
                (Some(OpaqueUdf { form: OpaqueOperation::NullIf, .. }), _) => self.typed_digits(&call.args[0]),
                (_, Some(Builtin::FloorTime | Builtin::CeilTime)) => self.typed_digits(&call.args[1]),
                (_, Some(Builtin::Greatest | Builtin::Least)) => self.max_fraction_digits(call.args.iter().collect()),
                _ if call.func.name() == "coalesce" => self.max_fraction_digits(call.args.iter().collect()),
                _ => None,
            },
            _ => None,
        }
    }

    /// The highest number of fractional digits among the operands, if it is known for all that are not NULL.
    fn max_fraction_digits(&self, operands: Vec<&DfExpr>) -> Option<u8> {
        let mut max = 0;
        for operand in operands {
            if !matches!(operand, DfExpr::Literal(value, _) if value.is_null()) {
                max = max.max(self.typed_digits(operand)?);
            }
        }
        Some(max)
    }

    /// Lowers a CAST to TIME(3). A cast to TIME drops the fraction of a second, like TIME(0) in Flink, so the fraction
    /// is added back afterwards.
    #[deprecated(note = "RENAME time_with_fraction lower_cast_to_fractional_time")]
    pub fn time_with_fraction(&self, input: &DfExpr, digits: u8, safe: bool, span: SqlSpan) -> LoweredExprResult {
        let mut timestamp = self.expr(input)?;
        if timestamp.ty == DataType::String {
            timestamp = Expr::binary(BinaryOp::Concat, text("1970-01-01 "), timestamp, DataType::String);
            let ty = DataType::Timestamp(TimestampUnit::Milli);
            timestamp = Expr { kind: ExprKind::Cast { input: Box::new(timestamp), safe }, ty };
        }

        if !timestamp.ty.is_timestamp() {
            return self.cast(input, DataType::Time, safe, span);
        }
        if digits < 3 {
            timestamp = cut(timestamp, &format!("SECOND({digits})"));
        }

        let second = whole_second(timestamp.clone());
        let fraction = Expr::binary(BinaryOp::Sub, timestamp.clone(), second, DataType::Interval);
        let time = Expr { kind: ExprKind::Cast { input: Box::new(timestamp), safe }, ty: DataType::Time };
        Ok(Expr::binary(BinaryOp::Add, time, fraction, DataType::Time))
    }
}
