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
pub fn shown(text: Expr, digits: u8) -> Expr {
    let number = |n: i64| Expr::literal(LiteralValue::Int(n), DataType::Int32);
    let length = if digits == 0 { 19 } else { 20 + i64::from(digits) };
    Expr::call(Builtin::Substring.name(), vec![text, number(1), number(length)], DataType::String)
}

/// Truncates a time to whole seconds.
pub fn whole_second(time: Expr) -> Expr {
    cut(time, "SECOND")
}

fn cut(time: Expr, unit: &str) -> Expr {
    let ty = time.ty.clone();
    Expr::call(Builtin::FloorTime.name(), vec![text(unit), time], ty)
}

impl ExprLowering<'_> {
    /// The number of fractional-second digits of a time expression, if it differs from the default of its [`DataType`],
    /// as for TIMESTAMP(0).
    pub fn digits(&self, expr: &DfExpr) -> Option<u8> {
        let was = self.declared_digits(expr);
        let is = self.typed_digits(expr);
        if was == is || since(PlannerEdition::Second) { is } else { was }
    }

    /// `Some(0)` if the expression is marked as a TIMESTAMP(0) column.
    fn declared_digits(&self, expr: &DfExpr) -> Option<u8> {
        let (_, field) = expr.to_field(self.schema).ok()?;
        (field.metadata().contains_key(WHOLE_SECONDS) && field.data_type().is_temporal()).then_some(0)
    }

    fn typed_digits(&self, expr: &DfExpr) -> Option<u8> {
        // The highest number of fractional digits among the operands, if it is known for all of them.
        let all = |places: Vec<&DfExpr>| {
            let is_null = |place: &DfExpr| matches!(place, DfExpr::Literal(value, _) if value.is_null());
            let typed = places.into_iter().filter(|place| !is_null(place));
            let digits: Option<Vec<u8>> = typed.map(|place| self.typed_digits(place)).collect();
            digits.map(|digits| digits.into_iter().max().unwrap_or(0))
        };

        match expr {
            DfExpr::Alias(alias) => self.typed_digits(&alias.expr),
            DfExpr::Column(_) => self.declared_digits(expr),
            DfExpr::BinaryExpr(moved) if matches!(moved.op, Operator::Plus | Operator::Minus) => {
                self.typed_digits(&moved.left).or_else(|| self.typed_digits(&moved.right))
            }
            DfExpr::Case(case) => {
                let then = case.when_then_expr.iter().map(|(_, then)| then.as_ref());
                all(then.chain(case.else_expr.as_deref()).collect())
            }
            DfExpr::ScalarFunction(call) => match (opaque::of(&call.func), Builtin::by_name(call.func.name())) {
                (Some(OpaqueUdf { form: OpaqueOperation::CastDigits { digits, .. }, .. }), _) => Some(*digits),
                (Some(OpaqueUdf { form: OpaqueOperation::NullIf, .. }), _) => self.typed_digits(&call.args[0]),
                (_, Some(Builtin::FloorTime | Builtin::CeilTime)) => self.typed_digits(&call.args[1]),
                (_, Some(Builtin::Greatest | Builtin::Least)) => all(call.args.iter().collect()),
                _ if call.func.name() == "coalesce" => all(call.args.iter().collect()),
                _ => None,
            },
            _ => None,
        }
    }

    /// Lowers a CAST to TIME(3). A cast to TIME drops the fraction of a second, like TIME(0) in Flink, so the fraction
    /// is added back afterwards.
    pub fn time_with_fraction(&self, input: &DfExpr, digits: u8, safe: bool, at: SqlSpan) -> LoweredExprResult {
        let mut moment = self.expr(input)?;
        if moment.ty == DataType::String {
            moment = Expr::binary(BinaryOp::Concat, text("1970-01-01 "), moment, DataType::String);
            let ty = DataType::Timestamp(TimestampUnit::Milli);
            moment = Expr { kind: ExprKind::Cast { input: Box::new(moment), safe }, ty };
        }

        if !moment.ty.is_timestamp() {
            return self.cast(input, DataType::Time, safe, at);
        }
        if digits < 3 {
            moment = cut(moment, &format!("SECOND({digits})"));
        }

        let second = whole_second(moment.clone());
        let fraction = Expr::binary(BinaryOp::Sub, moment.clone(), second, DataType::Interval);
        let time = Expr { kind: ExprKind::Cast { input: Box::new(moment), safe }, ty: DataType::Time };
        Ok(Expr::binary(BinaryOp::Add, time, fraction, DataType::Time))
    }
}
