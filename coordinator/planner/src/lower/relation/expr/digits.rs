//! Fractional-second precisions that [`DataType`] cannot express: TIMESTAMP(0), which is formatted without a fraction,
//! TIMESTAMP(2), and TIME(3), which has a fraction.

use super::scope::{ExprLowering, LoweredExprResult};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::catalog::WHOLE_SECONDS;
use crate::logical::opaque::{self, OpaqueOperation, OpaqueUdf};
use crate::lower::graph::columns::string_literal;
use crate::text::error::SqlSpan;
use datafusion_expr::{Expr as DfExpr, ExprSchemable, Operator};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};

/// Truncates a formatted timestamp to `digits` fractional digits. With 0, `2026-03-14 06:59:00.000` becomes `2026-03-14
/// 06:59:00`.
pub fn truncate_formatted_timestamp(formatted: Expr, digits: u8) -> Expr {
    // The length of `2026-03-14 06:59:00`. A fraction adds a dot and its digits.
    const WHOLE_SECONDS_CHARS: i64 = 19;

    let char_count = if digits == 0 { WHOLE_SECONDS_CHARS } else { WHOLE_SECONDS_CHARS + 1 + i64::from(digits) };
    let start = Expr::literal(LiteralValue::Int(1), DataType::Int32);
    let length = Expr::literal(LiteralValue::Int(char_count), DataType::Int32);
    Expr::call(Builtin::Substring.name(), vec![formatted, start, length], DataType::String)
}

/// Truncates a time to whole seconds.
pub fn floor_to_second(time: Expr) -> Expr {
    floor_time(time, "SECOND")
}

fn floor_time(time: Expr, unit: &str) -> Expr {
    let ty = time.ty.clone();
    Expr::call(Builtin::FloorTime.name(), vec![string_literal(unit), time], ty)
}

impl ExprLowering<'_> {
    /// The number of fractional-second digits of a time expression, if it differs from the default of its [`DataType`],
    /// as for TIMESTAMP(0).
    pub fn fraction_digits(&self, expr: &DfExpr) -> Option<u8> {
        let declared = self.declared_fraction_digits(expr);
        let inferred = self.infer_fraction_digits(expr);
        // Jobs with state from the planner's first edition ignore inferred precisions. Checking the edition marks the
        // plan as dependent on it, so that is done only if the results differ.
        if declared == inferred || is_edition_at_least(PlannerEdition::Second) { inferred } else { declared }
    }

    /// `Some(0)` if the expression is marked as a TIMESTAMP(0) column.
    fn declared_fraction_digits(&self, expr: &DfExpr) -> Option<u8> {
        let (_, field) = expr.to_field(self.schema).ok()?;
        (field.metadata().contains_key(WHOLE_SECONDS) && field.data_type().is_temporal()).then_some(0)
    }

    fn infer_fraction_digits(&self, expr: &DfExpr) -> Option<u8> {
        match expr {
            DfExpr::Alias(alias) => self.infer_fraction_digits(&alias.expr),
            DfExpr::Column(_) => self.declared_fraction_digits(expr),
            DfExpr::BinaryExpr(binary) if matches!(binary.op, Operator::Plus | Operator::Minus) => {
                self.infer_fraction_digits(&binary.left).or_else(|| self.infer_fraction_digits(&binary.right))
            }
            DfExpr::Case(case) => {
                let then = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
                self.max_fraction_digits(then.chain(case.else_expr.as_deref()).collect())
            }
            DfExpr::ScalarFunction(call) => {
                match (opaque::as_opaque_udf(&call.func), Builtin::by_name(call.func.name())) {
                    (Some(OpaqueUdf { operation: OpaqueOperation::CastDigits { digits, .. }, .. }), _) => Some(*digits),
                    (Some(OpaqueUdf { operation: OpaqueOperation::NullIf, .. }), _) => {
                        self.infer_fraction_digits(&call.args[0])
                    }
                    (_, Some(Builtin::FloorTime | Builtin::CeilTime)) => self.infer_fraction_digits(&call.args[1]),
                    (_, Some(Builtin::Greatest | Builtin::Least)) => {
                        self.max_fraction_digits(call.args.iter().collect())
                    }
                    _ if call.func.name() == "coalesce" => self.max_fraction_digits(call.args.iter().collect()),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// The highest number of fractional digits among the operands, if it is known for all that are not NULL.
    fn max_fraction_digits(&self, operands: Vec<&DfExpr>) -> Option<u8> {
        let mut max = 0;
        for operand in operands {
            if !matches!(operand, DfExpr::Literal(value, _) if value.is_null()) {
                max = max.max(self.infer_fraction_digits(operand)?);
            }
        }
        Some(max)
    }

    /// Lowers a CAST to TIME(3). A cast to TIME drops the fraction of a second, like TIME(0) in Flink, so the fraction
    /// is added back afterwards.
    pub fn lower_cast_to_fractional_time(
        &self,
        input: &DfExpr,
        digits: u8,
        safe: bool,
        span: SqlSpan,
    ) -> LoweredExprResult {
        let mut timestamp = self.lower_expr(input)?;
        // Parse a string as a timestamp on an arbitrary day, which keeps its fraction.
        if timestamp.ty == DataType::String {
            timestamp = Expr::binary(BinaryOp::Concat, string_literal("1970-01-01 "), timestamp, DataType::String);
            let ty = DataType::Timestamp(TimestampUnit::Milli);
            timestamp = Expr { kind: ExprKind::Cast { input: Box::new(timestamp), safe }, ty };
        }

        if !timestamp.ty.is_timestamp() {
            return self.lower_cast(input, DataType::Time, safe, span);
        }
        if digits < 3 {
            timestamp = floor_time(timestamp, &format!("SECOND({digits})"));
        }

        let second = floor_to_second(timestamp.clone());
        let fraction = Expr::binary(BinaryOp::Sub, timestamp.clone(), second, DataType::Interval);
        let time = Expr { kind: ExprKind::Cast { input: Box::new(timestamp), safe }, ty: DataType::Time };
        Ok(Expr::binary(BinaryOp::Add, time, fraction, DataType::Time))
    }
}
