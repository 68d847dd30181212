//! Lowers calls of scalar functions: built-in ones, the user's, DataFusion's, and the placeholder calls that stand for
//! syntax such as CAST and LIKE.

use super::scope::{ExprLowering, LoweredExprResult};
use super::{alike, constant, digits, to_type, unsupported};
use crate::logical::opaque::{self, OpaqueOperation, OpaqueUdf};
use crate::logical::udf;
use crate::lower::graph::columns::as_string_literal;
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::expr as df;
use datafusion_expr::{Expr as DfExpr, Operator};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

impl ExprLowering<'_> {
    #[deprecated(note = "RENAME like lower_like")]
    fn like(&self, function: &OpaqueUdf, input: &DfExpr, pattern: &DfExpr) -> LoweredExprResult {
        let OpaqueOperation::Like { escape, case_insensitive } = function.form else { return Err(unsupported(input)) };
        let sides = [self.expr(input)?, self.expr(pattern)?];
        if sides.iter().any(|side| !matches!(side.ty, DataType::String | DataType::Null)) {
            let message = format!("LIKE takes (string, pattern), found ({}, {})", sides[0].ty, sides[1].ty);
            return Err(PlannerError::new(message, function.span).hint("accepted: CAST(… AS STRING) LIKE 'a%'"));
        }
        let [input, pattern] = sides.map(|side| Box::new(to_type(side, &DataType::String)));
        let kind = ExprKind::Like { input, pattern, escape, negated: false, case_insensitive };
        Ok(Expr { kind, ty: DataType::Boolean })
    }

    #[deprecated(note = "RENAME starts_with lower_starts_with")]
    fn starts_with(&self, input: &DfExpr, prefix: &DfExpr) -> LoweredExprResult {
        let args = [self.expr(input)?, self.expr(prefix)?];
        if let Some(other) = args.iter().find(|arg| !matches!(arg.ty, DataType::String | DataType::Null)) {
            let message = format!("STARTSWITH takes (string, prefix), found {}", other.ty);
            return Err(PlannerError::new(message, span_of(input)).hint("accepted: CAST(… AS STRING)"));
        }
        let args = args.into_iter().map(|arg| to_type(arg, &DataType::String)).collect();
        Ok(Expr::call("starts_with", args, DataType::Boolean))
    }

    /// Lowers NULLIF. `ty` is the type of `value` and of the result.
    #[deprecated(note = "RENAME null_if lower_null_if")]
    fn null_if(&self, value: &DfExpr, other: &DfExpr, ty: DataType) -> LoweredExprResult {
        null_if(self.expr(value)?, self.expr(other)?, ty).map_err(|error| PlannerError::new(error, SqlSpan::UNKNOWN))
    }

    #[deprecated(note = "RENAME call lower_function_call")]
    pub fn call(&self, expr: &DfExpr, call: &df::ScalarFunction) -> LoweredExprResult {
        if let Some(opaque) = opaque::of(&call.func) {
            return self.lower_placeholder_call(expr, call, opaque);
        }
        if let Some(function) = udf::of_scalar(&call.func) {
            let args = call.args.iter().zip(&function.arguments).map(|(arg, ty)| Ok(to_type(self.expr(arg)?, ty)));
            return Ok(Expr::call(
                &function.reference,
                args.collect::<Result<_, PlannerError>>()?,
                function.result.clone(),
            ));
        }

        let name = call.func.name();
        let span = span_of(expr);
        if name == "get_field" {
            return self.get_field(&call.args).map_err(|error| error.or_at(span));
        }

        let mut args = call.args.iter().map(|arg| self.expr(arg)).collect::<Result<Vec<_>, _>>()?;
        let ty = self.ty(expr)?;
        let builtin = match name {
            "make_array" => Some(Builtin::MakeArray),
            "array_element" => Some(Builtin::ElementAt),
            "struct" => Some(Builtin::MakeRow),
            // The arguments of `named_struct` alternate between field names and values. Only the values are needed,
            // because the ROW type has the names.
            "named_struct" => {
                args = args.into_iter().skip(1).step_by(2).collect();
                Some(Builtin::MakeRow)
            }
            name => Builtin::by_name(name),
        };

        match builtin {
            Some(builtin) => build_builtin_call(builtin, args, ty, span),
            None => build_datafusion_call(name, args, ty, span),
        }
    }

    /// Lowers a call that stands for syntax which the planner hides from DataFusion, such as CAST or LIKE.
    fn lower_placeholder_call(
        &self,
        expr: &DfExpr,
        call: &df::ScalarFunction,
        opaque: &OpaqueUdf,
    ) -> LoweredExprResult {
        let lowered = match (&opaque.form, call.args.as_slice()) {
            (OpaqueOperation::CastDigits { to: DataType::Time, safe, digits }, [input]) => {
                self.time_with_fraction(input, *digits, *safe, opaque.span)
            }
            (OpaqueOperation::Cast { to, safe } | OpaqueOperation::CastDigits { to, safe, .. }, [input]) => {
                return self.lower_explicit_cast(input, to, *safe, opaque.span);
            }
            (OpaqueOperation::Like { .. }, [input, pattern]) => self.like(opaque, input, pattern),
            (OpaqueOperation::StartsWith, [input, prefix]) => self.starts_with(input, prefix),
            (OpaqueOperation::Overlaps, [start, end, other_start, other_end]) => {
                self.overlaps([start, end, other_start, other_end])
            }
            (OpaqueOperation::NullIf, [value, other]) => self.null_if(value, other, self.ty(expr)?),
            _ => {
                let message = format!("{} with {} arguments is not supported", call.func.name(), call.args.len());
                return Err(PlannerError::new(message, span_of(expr)));
            }
        };

        lowered.map_err(|error| error.or_at(opaque.span))
    }

    fn lower_explicit_cast(&self, input: &DfExpr, to: &DataType, safe: bool, span: SqlSpan) -> LoweredExprResult {
        let cast = self.cast(input, to.clone(), safe, span).map_err(|error| error.or_at(span))?;
        let Some(digits) = self.digits(input) else { return Ok(cast) };

        Ok(match (self.ty(input)?, to) {
            (from, DataType::String) if from.is_timestamp() => digits::shown(cast, digits),
            (DataType::Time, DataType::Time) if digits > 0 => digits::whole_second(cast),
            _ => cast,
        })
    }

    /// Lowers a field access: `row.field`, `row.field.field` or `map['key']`.
    #[deprecated(note = "RENAME get_field lower_field_access")]
    fn get_field(&self, args: &[DfExpr]) -> LoweredExprResult {
        let Some((input, path)) = args.split_first() else {
            return Err(PlannerError::new("a field access has no ROW value to read the field from", SqlSpan::UNKNOWN));
        };

        let mut value = self.expr(input)?;
        for step in path {
            let key = self.expr(step)?;
            value = match (&value.ty, &key.kind) {
                (DataType::Row(fields), ExprKind::Literal(LiteralValue::String(name))) => {
                    let Some(index) = fields.iter().position(|field| field.name == *name) else {
                        let names: Vec<&str> = fields.iter().map(|field| field.name.as_str()).collect();
                        let message = format!("`{value}` has no field `{name}`, it has {}", names.join(", "));
                        return Err(PlannerError::new(message, span_of(input)));
                    };
                    let ty = fields[index].ty.clone();
                    Expr { kind: ExprKind::Field { input: Box::new(value), index }, ty }
                }
                (DataType::Map(key_ty, item), _) => {
                    let key = to_type(key, key_ty);
                    let ty = (**item).clone();
                    Expr::call(Builtin::ElementAt.name(), vec![value, key], ty)
                }
                (ty, _) => {
                    return Err(PlannerError::new(format!("{ty} has no field {key}"), span_of(input)));
                }
            };
        }
        Ok(value)
    }
}

fn build_builtin_call(builtin: Builtin, args: Vec<Expr>, ty: DataType, span: SqlSpan) -> LoweredExprResult {
    if let Some(op) = operator(builtin) {
        let [left, right] = two(args);
        return Ok(Expr::binary(op, left, right, ty));
    }

    let args = untyped_nulls(builtin, args, &ty);
    let arg_types: Vec<DataType> = args.iter().map(|arg| arg.ty.clone()).collect();
    if let Err(accepted) = builtin.result(&arg_types) {
        let found = arg_types.iter().map(DataType::to_string).collect::<Vec<_>>().join(", ");
        return Err(PlannerError::new(format!("{} takes {accepted}, not ({found})", builtin.shown()), span));
    }

    constant::check(builtin, &args, span)?;
    Ok(Expr::call(builtin.name(), args, ty))
}

/// Builds a call of one of DataFusion's functions, or the equivalent CASE.
fn build_datafusion_call(name: &str, mut args: Vec<Expr>, ty: DataType, span: SqlSpan) -> LoweredExprResult {
    match (name, args.len()) {
        ("coalesce" | "nvl" | "ifnull", 1..) => Ok(coalesce(args, &ty)),
        // Only jobs planned with the first version of the planner's rules reach DataFusion's `nullif`; later versions
        // translate NULLIF themselves.
        ("nullif", 2) => {
            let [value, other] = two(args);
            null_if(value, other, ty).map_err(|message| PlannerError::new(message, span))
        }
        ("nvl2", 3) => {
            let otherwise = to_type(args.remove(2), &ty);
            let [value, then] = two(args);
            Ok(Expr::case(vec![(is_not_null(value), to_type(then, &ty))], Some(otherwise), ty))
        }

        ("regexp_replace", 3 | 4) => {
            if let Some(pattern) = as_string_literal(&args[1]) {
                constant::regular(pattern, span)?;
            }
            Ok(Expr::call(name, args, ty))
        }
        _ => Ok(Expr::call(name, args, ty)),
    }
}

#[deprecated(note = "RENAME null_if build_null_if")]
fn null_if(value: Expr, other: Expr, ty: DataType) -> Result<Expr, String> {
    let (left, right) = alike(value.clone(), other, &Operator::Eq)?;
    let equal = Expr::binary(BinaryOp::Eq, left, right, DataType::Boolean);
    let null = Expr::literal(LiteralValue::Null, ty.clone());
    Ok(Expr::case(vec![(equal, null)], Some(to_type(value, &ty)), ty))
}

/// Maps a built-in function back to the arithmetic operator that it replaced. The planner substitutes these functions
/// only to get Flink's result types.
#[deprecated(note = "RENAME operator as_arithmetic_operator")]
fn operator(builtin: Builtin) -> Option<BinaryOp> {
    Some(match builtin {
        Builtin::Plus => BinaryOp::Add,
        Builtin::Minus => BinaryOp::Sub,
        Builtin::Times => BinaryOp::Mul,
        Builtin::Divide => BinaryOp::Div,
        Builtin::Modulo => BinaryOp::Mod,
        _ => return None,
    })
}

#[deprecated(note = "RENAME is_not_null build_is_not_null")]
fn is_not_null(input: Expr) -> Expr {
    Expr::unary(UnaryOp::IsNotNull, input, DataType::Boolean)
}

#[deprecated(note = "RENAME coalesce build_coalesce")]
fn coalesce(mut args: Vec<Expr>, ty: &DataType) -> Expr {
    let last = args.pop().map(|last| to_type(last, ty));
    if args.is_empty() {
        return last.unwrap_or_else(|| Expr::literal(LiteralValue::Null, ty.clone()));
    }
    let branches = args.into_iter().map(|arg| (is_not_null(arg.clone()), to_type(arg, ty))).collect();
    Expr::case(branches, last, ty.clone())
}

#[deprecated(note = "RENAME two expect_two_args")]
fn two(args: Vec<Expr>) -> [Expr; 2] {
    args.try_into().expect("the caller has counted the arguments")
}

/// Gives untyped NULL arguments the type `ty`, in functions whose arguments must all have the same type.
#[deprecated(note = "RENAME untyped_nulls unify_argument_types")]
fn untyped_nulls(builtin: Builtin, args: Vec<Expr>, ty: &DataType) -> Vec<Expr> {
    let item = match (builtin, ty) {
        (Builtin::Greatest | Builtin::Least, ty) => ty,
        (Builtin::MakeArray, DataType::Array(item)) => item,
        _ => return args,
    };
    args.into_iter().map(|arg| to_type(arg, item)).collect()
}
