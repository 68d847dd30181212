//! DataFusion's expressions → typed expressions over column positions. All casts become explicit: both sides of a
//! comparison have the same type, and workers derive no types.
//!
//! Functions keep their names; the worker knows whether its build has one. Evaluation order matters only in CASE, whose
//! other branches are not evaluated, so COALESCE, NULLIF and similar functions become CASE.

mod call;
pub mod constant;
pub mod digits;
pub mod period;
pub mod scalar;
pub mod scope;

use crate::contract::edition::{PlannerEdition, since};
use crate::logical::size;
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits;
use arrow_schema::DataType as Arrow;
use datafusion_common::{Column, DFSchema, ScalarValue};
use datafusion_expr::expr::{self as df, Alias};
use datafusion_expr::type_coercion::binary::BinaryTypeCoercer;
use datafusion_expr::{Expr as DfExpr, ExprSchemable, Operator};
use ef_proto::expr::{BinaryOp, DEPTH_MAX, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use scope::{ExprLowering, LoweredExprResult};

/// Lowers `expr` over a plan node's output `schema`; columns become positions in it.
#[deprecated(note = "RENAME lower lower_expr")]
pub fn lower(expr: &DfExpr, schema: &DFSchema) -> LoweredExprResult {
    // Lowering is recursive, so do not start on an expression that is far too deep.
    if size::depth(expr, 4 * DEPTH_MAX) > 4 * DEPTH_MAX {
        return Err(limits::too_deep(SqlSpan::UNKNOWN));
    }

    let lowered = ExprLowering { schema }.expr(expr)?;
    let depth = lowered.depth();
    if depth > DEPTH_MAX {
        let message = format!("the expression is nested {depth} levels deep, expected at most {DEPTH_MAX}");
        return Err(PlannerError::new(message, span_of(expr))
            .hint("split a long chain of operators into groups with parentheses"));
    }
    Ok(lowered)
}

/// Casts an expression. A NULL literal just changes its type.
#[deprecated(note = "RENAME to_type cast_to")]
pub fn to_type(expr: Expr, ty: &DataType) -> Expr {
    match expr.kind {
        ExprKind::Literal(LiteralValue::Null) => Expr::literal(LiteralValue::Null, ty.clone()),
        _ => expr.cast(ty.clone()),
    }
}

/// The value of an unsigned integer literal, perhaps inside a cast.
#[deprecated(note = "RENAME literal as_unsigned_literal")]
pub fn literal(expr: &DfExpr) -> Option<u64> {
    match expr {
        DfExpr::Cast(cast) => literal(&cast.expr),
        DfExpr::Literal(value, _) => value.to_string().parse().ok(),
        _ => None,
    }
}

#[deprecated(note = "RENAME is_cheap is_cheap_to_evaluate")]
pub fn is_cheap(expr: &Expr) -> bool {
    match &expr.kind {
        ExprKind::Column(_) | ExprKind::Literal(_) => true,
        ExprKind::Field { input, .. } => is_cheap(input),
        _ => false,
    }
}

impl ExprLowering<'_> {
    #[deprecated(note = "RENAME expr lower_expr")]
    fn expr(&self, expr: &DfExpr) -> LoweredExprResult {
        match expr {
            DfExpr::Alias(Alias { expr, .. }) => self.expr(expr),
            DfExpr::Column(column) => self.column(column),
            DfExpr::Literal(value, _) => {
                scalar::literal(value).map_err(|error| PlannerError::new(error, SqlSpan::UNKNOWN))
            }
            DfExpr::BinaryExpr(binary) => self.binary(expr, binary),
            DfExpr::Not(input) => {
                let mut input = to_type(self.expr(input)?, &DataType::Boolean);
                if let ExprKind::Like { negated: negated @ false, .. } = &mut input.kind {
                    *negated = true;
                    return Ok(input);
                }
                Ok(not(input))
            }
            DfExpr::IsNull(input) | DfExpr::IsUnknown(input) => self.unary(UnaryOp::IsNull, input),
            DfExpr::IsNotNull(input) | DfExpr::IsNotUnknown(input) => self.unary(UnaryOp::IsNotNull, input),
            DfExpr::IsTrue(input) => self.unary(UnaryOp::IsTrue, input),
            DfExpr::IsNotTrue(input) => self.unary(UnaryOp::IsNotTrue, input),
            DfExpr::IsFalse(input) => self.unary(UnaryOp::IsFalse, input),
            DfExpr::IsNotFalse(input) => self.unary(UnaryOp::IsNotFalse, input),
            DfExpr::Negative(input) => {
                let input = self.expr(input)?;
                let ty = input.ty.clone();
                Ok(Expr::unary(UnaryOp::Negate, input, ty))
            }
            DfExpr::Between(between) => self.between(between),
            DfExpr::Case(case) => self.case(expr, case),
            DfExpr::Cast(cast) => self.coerced(&cast.expr, cast.field.data_type(), false),
            DfExpr::TryCast(cast) => self.coerced(&cast.expr, cast.field.data_type(), true),
            DfExpr::InList(list) => self.in_list(list),
            DfExpr::ScalarFunction(call) => self.call(expr, call),
            other => Err(unsupported(other)),
        }
    }

    #[deprecated(note = "RENAME column lower_column")]
    fn column(&self, column: &Column) -> LoweredExprResult {
        let index = self.schema.index_of_column(column).map_err(|_| {
            PlannerError::new(format!("column `{}` does not exist", column.flat_name()), SqlSpan::UNKNOWN)
        })?;
        let arrow = self.schema.field(index).data_type();
        Ok(Expr::column(index, closed(arrow, &column.name, SqlSpan::UNKNOWN)?))
    }

    /// The expression's type from DataFusion as a [`DataType`].
    #[deprecated(note = "RENAME ty infer_type")]
    fn ty(&self, expr: &DfExpr) -> Result<DataType, PlannerError> {
        let arrow = expr
            .get_type(self.schema)
            .map_err(|error| PlannerError::new(format!("`{expr}`: {}", error.strip_backtrace()), span_of(expr)))?;
        closed(&arrow, &expr.to_string(), span_of(expr))
    }

    #[deprecated(note = "RENAME unary lower_unary")]
    fn unary(&self, op: UnaryOp, input: &DfExpr) -> LoweredExprResult {
        let input = self.expr(input)?;
        let takes_boolean = !matches!(op, UnaryOp::IsNull | UnaryOp::IsNotNull);
        let input = if takes_boolean { to_type(input, &DataType::Boolean) } else { input };
        Ok(Expr::unary(op, input, DataType::Boolean))
    }

    #[deprecated(note = "RENAME coerced lower_implicit_cast")]
    fn coerced(&self, input: &DfExpr, arrow: &Arrow, safe: bool) -> LoweredExprResult {
        let ty = closed(arrow, &input.to_string(), span_of(input))?;
        self.cast(input, ty, safe, span_of(input))
    }

    #[deprecated(note = "RENAME cast lower_cast")]
    fn cast(&self, input: &DfExpr, ty: DataType, safe: bool, span: SqlSpan) -> LoweredExprResult {
        let input = self.expr(input)?;
        if input.ty == ty || is_null_literal(&input) {
            return Ok(to_type(input, &ty));
        }
        if !input.ty.casts_to(&ty) {
            return Err(PlannerError::new(format!("there is no cast from {} to {ty}", input.ty), span));
        }
        Ok(Expr { kind: ExprKind::Cast { input: Box::new(input), safe }, ty })
    }

    #[deprecated(note = "RENAME binary lower_binary")]
    fn binary(&self, expr: &DfExpr, binary: &df::BinaryExpr) -> LoweredExprResult {
        let left = self.expr(&binary.left)?;
        let right = self.expr(&binary.right)?;
        let op = match binary.op {
            Operator::Eq => BinaryOp::Eq,
            Operator::NotEq => BinaryOp::NotEq,
            Operator::Lt => BinaryOp::Lt,
            Operator::LtEq => BinaryOp::LtEq,
            Operator::Gt => BinaryOp::Gt,
            Operator::GtEq => BinaryOp::GtEq,
            Operator::Plus => BinaryOp::Add,
            Operator::Minus => BinaryOp::Sub,
            Operator::Multiply => BinaryOp::Mul,
            Operator::Divide => BinaryOp::Div,
            Operator::Modulo => BinaryOp::Mod,
            Operator::And => BinaryOp::And,
            Operator::Or => BinaryOp::Or,
            Operator::IsDistinctFrom => BinaryOp::IsDistinctFrom,
            Operator::IsNotDistinctFrom => BinaryOp::IsNotDistinctFrom,
            Operator::BitwiseAnd => BinaryOp::BitAnd,
            Operator::BitwiseOr => BinaryOp::BitOr,
            Operator::BitwiseXor => BinaryOp::BitXor,
            Operator::BitwiseShiftLeft => BinaryOp::ShiftLeft,
            Operator::BitwiseShiftRight => BinaryOp::ShiftRight,
            Operator::StringConcat => BinaryOp::Concat,
            Operator::RegexMatch | Operator::RegexNotMatch => {
                let args = vec![to_type(left, &DataType::String), to_type(right, &DataType::String)];
                let matches = Expr::call(Builtin::Regexp.name(), args, DataType::Boolean);
                return Ok(if binary.op == Operator::RegexMatch { matches } else { not(matches) });
            }
            other => {
                return Err(PlannerError::new(format!("operator `{other}` is not supported"), span_of(expr)));
            }
        };

        let (left, right, ty) = match op {
            BinaryOp::And | BinaryOp::Or => {
                (to_type(left, &DataType::Boolean), to_type(right, &DataType::Boolean), DataType::Boolean)
            }
            BinaryOp::Concat => (to_type(left, &DataType::String), to_type(right, &DataType::String), DataType::String),
            op if op.is_comparison() || matches!(op, BinaryOp::IsDistinctFrom | BinaryOp::IsNotDistinctFrom) => {
                let (left, right) =
                    alike(left, right, &binary.op).map_err(|error| PlannerError::new(error, span_of(expr)))?;
                (left, right, DataType::Boolean)
            }
            _ => {
                let ty = self.ty(expr)?;
                let (left, right) = operands(left, right, &ty);
                (left, right, ty)
            }
        };
        Ok(Expr::binary(op, left, right, ty))
    }

    #[deprecated(note = "RENAME between lower_between")]
    fn between(&self, between: &df::Between) -> LoweredExprResult {
        let low = self.lower_comparison(&between.expr, &between.low, BinaryOp::GtEq, Operator::GtEq)?;
        let high = self.lower_comparison(&between.expr, &between.high, BinaryOp::LtEq, Operator::LtEq)?;

        let inside = low.and(high);
        Ok(if between.negated { not(inside) } else { inside })
    }

    fn lower_comparison(&self, value: &DfExpr, bound: &DfExpr, op: BinaryOp, df_op: Operator) -> LoweredExprResult {
        let (left, right) = alike(self.expr(value)?, self.expr(bound)?, &df_op)
            .map_err(|error| PlannerError::new(error, span_of(bound)))?;
        Ok(Expr::binary(op, left, right, DataType::Boolean))
    }

    #[deprecated(note = "RENAME case lower_case")]
    fn case(&self, expr: &DfExpr, case: &df::Case) -> LoweredExprResult {
        let ty = self.ty(expr)?;
        let operand = case.expr.as_ref().map(|operand| self.expr(operand)).transpose()?;
        let mut branches = Vec::with_capacity(case.when_then_expr.len());
        for (when, then) in &case.when_then_expr {
            let value = self.expr(when)?;
            let condition = match &operand {
                Some(operand) => {
                    let (left, right) = alike(operand.clone(), value, &Operator::Eq)
                        .map_err(|error| PlannerError::new(error, span_of(when)))?;
                    Expr::binary(BinaryOp::Eq, left, right, DataType::Boolean)
                }
                None => to_type(value, &DataType::Boolean),
            };
            branches.push((condition, to_type(self.expr(then)?, &ty)));
        }

        let otherwise = match &case.else_expr {
            Some(value) => Some(to_type(self.expr(value)?, &ty)),
            None => None,
        };
        Ok(Expr::case(branches, otherwise, ty))
    }

    #[deprecated(note = "RENAME in_list lower_in_list")]
    fn in_list(&self, list: &df::InList) -> LoweredExprResult {
        let input = self.expr(&list.expr)?;
        let mut items = Vec::with_capacity(list.list.len());
        for item in &list.list {
            items.push(to_type(self.expr(item)?, &input.ty));
        }
        let kind = ExprKind::InList { input: Box::new(input), list: items, negated: list.negated };
        Ok(Expr { kind, ty: DataType::Boolean })
    }
}

#[deprecated(note = "RENAME closed convert_arrow_type")]
fn closed(arrow: &Arrow, expr_name: &str, span: SqlSpan) -> Result<DataType, PlannerError> {
    DataType::from_arrow(arrow)
        .ok_or_else(|| PlannerError::new(format!("`{expr_name}` has type {arrow}, which is not supported"), span))
}

#[deprecated(note = "RENAME unsupported unsupported_expr_error")]
fn unsupported(expr: &DfExpr) -> PlannerError {
    if let DfExpr::ScalarSubquery(_) | DfExpr::OuterReferenceColumn(..) = expr {
        let hint = "accepted: (SELECT MAX(v) FROM u WHERE u.k = t.k) in SELECT, WHERE and HAVING; inside ORDER BY, \
         LIMIT, OVER and window functions a subquery cannot read columns of the outer query";
        return PlannerError::new("this subquery is not supported", span_of(expr)).hint(hint);
    }

    let feature = match expr {
        DfExpr::SimilarTo(_) => "SIMILAR TO",
        DfExpr::AggregateFunction(_) => "an aggregate function outside of SELECT, HAVING and ORDER BY of a GROUP BY",
        DfExpr::WindowFunction(_) => "an OVER window",
        DfExpr::Exists(_) => "EXISTS in this place",
        DfExpr::InSubquery(_) => "IN (SELECT …) in this place",
        DfExpr::SetComparison(_) => "a comparison with a subquery",
        DfExpr::GroupingSet(_) => "GROUPING SETS, CUBE and ROLLUP",
        DfExpr::Unnest(_) => "UNNEST",
        DfExpr::Placeholder(_) | DfExpr::ScalarVariable(..) => "a placeholder",
        DfExpr::HigherOrderFunction(_) | DfExpr::Lambda(_) | DfExpr::LambdaVariable(_) => "a lambda function",
        other => return PlannerError::new(format!("`{other}` is not supported"), span_of(other)),
    };
    PlannerError::new(format!("{feature} is not supported"), span_of(expr))
}

/// Casts both sides to a common type.
#[deprecated(note = "RENAME alike cast_to_common_type")]
fn alike(left: Expr, right: Expr, op: &Operator) -> Result<(Expr, Expr), String> {
    if left.ty == right.ty {
        return Ok((left, right));
    }

    if is_null_literal(&left) {
        return Ok((to_type(left, &right.ty), right));
    }
    if is_null_literal(&right) {
        let right = to_type(right, &left.ty);
        return Ok((left, right));
    }

    // Compared as doubles, because no decimal has the range of a double.
    if let (DataType::Decimal { .. }, DataType::Float32 | DataType::Float64)
    | (DataType::Float32 | DataType::Float64, DataType::Decimal { .. }) = (&left.ty, &right.ty)
        && since(PlannerEdition::Second)
    {
        return Ok((to_type(left, &DataType::Float64), to_type(right, &DataType::Float64)));
    }

    match find_common_type(&left.ty, op, &right.ty) {
        Some(common) => Ok((to_type(left, &common), to_type(right, &common))),
        None => Err(format!("{} and {} cannot be compared (`{left} {op} {right}`)", left.ty, right.ty)),
    }
}

fn find_common_type(left: &DataType, op: &Operator, right: &DataType) -> Option<DataType> {
    let (coerced_left, coerced_right) =
        BinaryTypeCoercer::new(&left.to_arrow(), op, &right.to_arrow()).get_input_types().ok()?;

    let common = DataType::from_arrow(&coerced_left)?;
    (DataType::from_arrow(&coerced_right)? == common).then_some(common)
}

fn is_null_literal(expr: &Expr) -> bool {
    matches!(expr.kind, ExprKind::Literal(LiteralValue::Null))
}

/// Casts the operands of arithmetic to the result type. Decimals keep their own scales, and times keep their types.
#[deprecated(note = "RENAME operands cast_arithmetic_operands")]
fn operands(left: Expr, right: Expr, result_type: &DataType) -> (Expr, Expr) {
    if matches!(result_type, DataType::Decimal { .. }) {
        (cast_if_untyped(left, result_type), cast_if_untyped(right, result_type))
    } else if result_type.is_numeric() && left.ty != DataType::Date {
        (to_type(left, result_type), to_type(right, result_type))
    } else {
        (left, right)
    }
}

fn cast_if_untyped(expr: Expr, ty: &DataType) -> Expr {
    if expr.ty == DataType::Null { to_type(expr, ty) } else { expr }
}

#[deprecated(note = "RENAME not build_not")]
fn not(input: Expr) -> Expr {
    Expr::unary(UnaryOp::Not, input, DataType::Boolean)
}

/// Whether the expression is a non-NULL literal, for which COUNT counts every row.
pub fn is_non_null_literal(expr: &DfExpr) -> bool {
    match expr {
        DfExpr::Alias(alias) => is_non_null_literal(&alias.expr),
        DfExpr::Literal(value, _) => !ScalarValue::is_null(value),
        _ => false,
    }
}
