//! Compiles a typed expression into a tree of kernels: checks types, folds constants, and picks each node's kernel.

use super::node::{CaseBranch, EvalInput, ExprNode};
use super::value::{ColumnOrConstant, Kernel, constant, masked, nulls};
use super::{arithmetic, cast, compare, functions, like, logic};
use crate::error::{Error, Result};
use arrow_array::{Array, StructArray};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeSet;

/// Compiles `expr` for rows with the schema `input` into a tree of vectorized functions.
pub(crate) fn program(expr: &Expr, input: &Schema) -> Result<ExprNode> {
    expr.validate(input).map_err(|e| Error::invalid(format!("{}: {e}", format_as_sql(expr))))?;
    let mut root = node(expr)?;
    root.name_columns(input);
    Ok(root)
}

fn node(expr: &Expr) -> Result<ExprNode> {
    let wrong = |e: String| Error::invalid(format!("{}: {e}", format_as_sql(expr)));
    match &expr.kind {
        ExprKind::Column(index) => Ok(ExprNode::Column(*index)),
        ExprKind::Literal(value) => Ok(ExprNode::Constant(constant(value, &expr.ty).map_err(wrong)?)),
        ExprKind::Cast { input, safe } => {
            if input.ty == expr.ty {
                return node(input);
            }
            let kernel = cast::kernel(&input.ty, &expr.ty, *safe).map_err(wrong)?;
            Ok(apply(expr, kernel, vec![node(input)?]))
        }
        ExprKind::Unary { op, input } => {
            let ty = if input.ty == DataType::Null { null_operand(*op, &expr.ty) } else { input.ty.clone() };
            let kernel =
                logic::unary(*op, &ty).ok_or_else(|| wrong(format!("the operator is not defined for {}", input.ty)))?;
            Ok(apply(expr, kernel, vec![operand(input, &ty)?]))
        }
        ExprKind::Binary { op, left, right } => binary(expr, *op, left, right),
        ExprKind::Case { branches, otherwise } => case(expr, branches, otherwise.as_deref()),
        ExprKind::InList { input, list, negated } => {
            let args = std::iter::once(input.as_ref())
                .chain(list)
                .map(|item| operand(item, &input.ty))
                .collect::<Result<Vec<_>>>()?;
            let constants: Option<Vec<ColumnOrConstant>> =
                args[1..].iter().map(|arg| arg.constant().cloned().map(ColumnOrConstant::Constant)).collect();
            let kernel = logic::in_list(&input.ty, constants.as_deref(), list.len(), *negated).map_err(wrong)?;
            Ok(apply(expr, kernel, args))
        }
        ExprKind::Like { input, pattern, escape, negated, case_insensitive } => {
            let args = vec![operand(input, &DataType::String)?, operand(pattern, &DataType::String)?];
            let fixed = args[1].constant().cloned().map(ColumnOrConstant::Constant);
            if fixed.as_ref().is_some_and(ColumnOrConstant::is_null_constant) {
                return Ok(ExprNode::Constant(nulls(&DataType::Boolean, 1)));
            }
            let fixed = fixed.as_ref().and_then(|p| p.texts().get(0));
            let kernel = like::kernel(fixed, *escape, *negated, *case_insensitive).map_err(wrong)?;
            Ok(apply(expr, kernel, args))
        }
        ExprKind::Field { input, index } => {
            let kernel = field(&input.ty, *index, &expr.ty)
                .ok_or_else(|| wrong(format!("field {index} of type {} is not in {}", expr.ty, input.ty)))?;
            Ok(apply(expr, kernel, vec![node(input)?]))
        }
        ExprKind::Call { function, args } => functions::compile(function, args, &expr.ty, &mut node)
            .map(|found| match found {
                functions::CompiledCall::Node(node) => node,
                functions::CompiledCall::Kernel { kernel, args, pure: true } => apply(expr, kernel, args),
                functions::CompiledCall::Kernel { kernel, args, pure } => {
                    ExprNode::Apply { kernel, args, text: format_as_sql(expr), pure }
                }
            })
            .map_err(|e| match e.message.strip_prefix(function.as_str()) {
                Some(cause) if Builtin::by_name(function).is_some() => wrong(cause.trim_start_matches(": ").into()),
                Some(_) => wrong(e.message),
                None => e,
            }),
    }
}

/// Formats an expression for error messages, with `CONVERT_TZ` in place of the internal name `ef_convert_tz`.
fn format_as_sql(expr: &Expr) -> String {
    let mut renamed = expr.clone();
    rename_builtins(&mut renamed);
    renamed.to_string()
}

fn rename_builtins(expr: &mut Expr) {
    if let ExprKind::Call { function, .. } = &mut expr.kind
        && let Some(builtin) = Builtin::by_name(function)
    {
        *function = builtin.shown();
    }
    expr.children_mut().into_iter().for_each(rename_builtins);
}

fn null_operand(op: UnaryOp, ty: &DataType) -> DataType {
    if op == UnaryOp::Negate { ty.clone() } else { DataType::Boolean }
}

/// Compiles an operand. An untyped NULL gets the type `wanted`.
pub(crate) fn operand(expr: &Expr, wanted: &DataType) -> Result<ExprNode> {
    if expr.ty == *wanted {
        return node(expr);
    }
    if expr.ty == DataType::Null {
        return Ok(ExprNode::Constant(nulls(wanted, 1)));
    }
    if let ExprKind::Literal(value) = &expr.kind
        && let Ok(array) = constant(value, wanted)
    {
        return Ok(ExprNode::Constant(array));
    }
    Err(Error::invalid(format!("{}: is {}, where {wanted} is expected", format_as_sql(expr), expr.ty)))
}

/// Builds a call node, or folds it to a constant if all arguments are constant. If folding fails, the call is left
/// unfolded and its error is deferred until a row needs the value, because the call may be in a branch that no row
/// takes.
fn apply(expr: &Expr, kernel: Kernel, args: Vec<ExprNode>) -> ExprNode {
    let fixed = !args.is_empty() && args.iter().all(|arg| arg.constant().is_some());
    let node = ExprNode::Apply { kernel, args, text: format_as_sql(expr), pure: true };
    if fixed
        && let Ok(ColumnOrConstant::Constant(array)) =
            node.evaluate(&EvalInput { columns: &[], len: 1, now_ms: 0, watermark_ms: None })
    {
        return ExprNode::Constant(array);
    }
    node
}

fn binary(expr: &Expr, op: BinaryOp, left: &Expr, right: &Expr) -> Result<ExprNode> {
    let wrong = |e: String| Error::invalid(format!("{}: {e}", format_as_sql(expr)));
    if matches!(op, BinaryOp::And | BinaryOp::Or) {
        let left = operand(left, &DataType::Boolean)?;
        let right_node = operand(right, &DataType::Boolean)?;
        return Ok(ExprNode::Logic {
            and: op == BinaryOp::And,
            left: Box::new(left),
            right: Box::new(right_node),
            columns: columns(right),
        });
    }

    let mut types = (left.ty.clone(), right.ty.clone());
    if types.0 == DataType::Null {
        types.0 = if types.1 == DataType::Null { DataType::Boolean } else { types.1.clone() };
    }
    if types.1 == DataType::Null {
        types.1 = types.0.clone();
    }

    // An integer combined with a decimal is cast to a decimal of scale 0.
    let whole = |ty: &DataType| match ty {
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            Some(DataType::Decimal { precision: 19, scale: 0 })
        }
        _ => None,
    };

    let mut left = left.clone();
    let mut right = right.clone();
    match (&types.0, &types.1) {
        (DataType::Decimal { .. }, other) => {
            if let Some(ty) = whole(other) {
                right = right.cast(ty.clone());
                types.1 = ty;
            }
        }
        (other, DataType::Decimal { .. }) => {
            if let Some(ty) = whole(other) {
                left = left.cast(ty.clone());
                types.0 = ty;
            }
        }
        _ => {}
    }

    let comparison = op.is_comparison() || matches!(op, BinaryOp::IsDistinctFrom | BinaryOp::IsNotDistinctFrom);
    let kernel = if comparison {
        compare::operator(op, &types.0, &types.1)
    } else if op == BinaryOp::Concat {
        (types.0 == DataType::String && types.1 == DataType::String).then(functions::text::concat_kernel)
    } else {
        arithmetic::binary(op, &types.0, &types.1, &expr.ty)
    };

    let kernel = kernel.ok_or_else(|| {
        wrong(format!("{} {} {} is not defined with result {}", types.0, op.symbol(), types.1, expr.ty))
    })?;
    Ok(apply(expr, kernel, vec![operand(&left, &types.0)?, operand(&right, &types.1)?]))
}

fn columns(expr: &Expr) -> Vec<usize> {
    let mut found = BTreeSet::new();
    expr.visit_columns(&mut |index| {
        found.insert(index);
    });
    found.into_iter().collect()
}

/// Whether the expression is cheap and cannot fail on any row: columns, fields, constants, and comparisons of them.
fn total(expr: &Expr) -> bool {
    use BinaryOp::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let able = match &expr.kind {
        ExprKind::Column(_) | ExprKind::Literal(_) | ExprKind::Field { .. } => true,
        ExprKind::Binary { op: Eq | NotEq | Lt | LtEq | Gt | GtEq, left, right } => left.ty == right.ty,
        ExprKind::Binary { op: And | Or, .. } => true,
        ExprKind::Unary { op, .. } => !matches!(op, UnaryOp::Negate),
        _ => false,
    };
    able && expr.children().into_iter().all(total)
}

fn case(expr: &Expr, branches: &[(Expr, Expr)], otherwise: Option<&Expr>) -> Result<ExprNode> {
    let yes = Expr::literal(LiteralValue::Boolean(true), DataType::Boolean);
    let no = Expr::literal(LiteralValue::Null, expr.ty.clone());
    let branch = |when: &Expr, then: &Expr| -> Result<CaseBranch> {
        Ok(CaseBranch {
            when: operand(when, &DataType::Boolean)?,
            then: operand(then, &expr.ty)?,
            when_columns: columns(when),
            then_columns: columns(then),
            when_total: total(when),
            then_total: total(then) && then.ty == expr.ty,
        })
    };

    Ok(ExprNode::Case {
        branches: branches.iter().map(|(when, then)| branch(when, then)).collect::<Result<_>>()?,
        otherwise: Box::new(branch(&yes, otherwise.unwrap_or(&no))?),
        ty: expr.ty.clone(),
    })
}

/// The kernel of a field access. The field is NULL wherever the ROW is NULL.
fn field(row: &DataType, index: usize, ty: &DataType) -> Option<Kernel> {
    let DataType::Row(fields) = row else { return None };
    if fields.get(index)?.ty != *ty {
        return None;
    }
    Some(Box::new(move |args, _| {
        let Some(row) = args[0].array().as_any().downcast_ref::<StructArray>() else {
            return Err("the input of a field access is not a ROW column".into());
        };
        masked(row.column(index), row.nulls())
    }))
}
