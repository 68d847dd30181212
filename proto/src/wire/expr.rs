//! Converts expression trees to and from postorder lists of nodes. Decoding uses an explicit stack, so that no message
//! can overflow the thread's stack.

use super::enumeration::{WireEnum, enumeration, known};
use super::fault::{WireError, chosen, list, narrow, nested, required};
use super::generated::plan as wire;
use super::generated::plan::node::Kind;
use super::generated::plan::scalar::Value;
use crate::expr::{BinaryOp, DEPTH_MAX, Expr, ExprKind, LiteralValue, UnaryOp};
use crate::function::Builtin;

enumeration!(UnaryOp: Not, Negate, IsNull, IsNotNull, IsTrue, IsNotTrue, IsFalse, IsNotFalse);

enumeration!(BinaryOp:
    Add, Sub, Mul, Div, Mod, Eq, NotEq, Lt, LtEq, Gt, GtEq, And, Or, IsDistinctFrom, IsNotDistinctFrom, Concat,
    BitAnd, BitOr, BitXor, ShiftLeft, ShiftRight,
);

impl From<&Expr> for wire::Expr {
    fn from(expr: &Expr) -> wire::Expr {
        fn push(expr: &Expr, nodes: &mut Vec<wire::Node>) {
            for child in expr.children() {
                push(child, nodes);
            }
            nodes.push(wire::Node { r#type: Some((&expr.ty).into()), kind: Some((&expr.kind).into()) });
        }
        let mut nodes = Vec::new();
        push(expr, &mut nodes);
        wire::Expr { nodes }
    }
}

/// Converts one node without its operands, which are separate nodes in the order of [`Expr::children`].
impl From<&ExprKind> for Kind {
    fn from(kind: &ExprKind) -> Kind {
        match kind {
            ExprKind::Column(index) => Kind::Column(*index as u64),
            ExprKind::Literal(value) => Kind::Literal(value.into()),
            ExprKind::Cast { input: _, safe } => Kind::Cast(wire::Cast { safe: *safe }),
            ExprKind::Unary { op, input: _ } => Kind::Unary(op.number()),
            ExprKind::Binary { op, left: _, right: _ } => Kind::Binary(op.number()),
            ExprKind::Case { branches, otherwise } => {
                Kind::Case(wire::Case { branches: count(branches), otherwise: otherwise.is_some() })
            }
            ExprKind::InList { input: _, list, negated } => {
                Kind::InList(wire::InList { items: count(list), negated: *negated })
            }
            ExprKind::Like { input: _, pattern: _, escape, negated, case_insensitive } => Kind::Like(wire::Like {
                escape: escape.map(Into::into),
                negated: *negated,
                case_insensitive: *case_insensitive,
            }),
            ExprKind::Field { input: _, index } => Kind::Field(*index as u64),
            ExprKind::Call { function, args } => {
                Kind::Call(wire::Call { function: function.clone(), args: count(args) })
            }
        }
    }
}

fn count<T>(operands: &[T]) -> u32 {
    u32::try_from(operands.len()).expect("four billion operands are more than memory holds")
}

impl TryFrom<wire::Expr> for Expr {
    type Error = WireError;

    fn try_from(expr: wire::Expr) -> Result<Expr, WireError> {
        let mut made = Vec::new();
        for (i, node) in expr.nodes.into_iter().enumerate() {
            let tree = grow(node, &mut made).map_err(|fault| fault.within(format_args!("nodes[{i}]")))?;
            made.push(tree);
        }

        match made.pop() {
            Some(root) if made.is_empty() => Ok(root.expr),
            Some(_) => Err(WireError::new(
                "nodes",
                format!(
                    "the expression's last node leaves {} others unused: the nodes do not form one tree",
                    made.len()
                ),
            )),
            None => Err(WireError::new("nodes", "is missing")),
        }
    }
}

/// A decoded subexpression with its nesting depth.
struct Tree {
    expr: Expr,
    depth: usize,
}

/// Decodes one node of a postorder expression list, popping its operands from the stack `made` of decoded subtrees.
fn grow(node: wire::Node, made: &mut Vec<Tree>) -> Result<Tree, WireError> {
    let kinds = "column, literal, cast, unary, binary, case, in_list, like, field, call";
    let kind = chosen(node.kind, "kind", kinds)?;
    let ty = required(node.r#type, "type")?;
    let takes = operands(&kind);
    let Some(first) = (made.len() as u64).checked_sub(takes) else {
        return Err(WireError::new(
            "",
            format!("the expression node takes {takes} operands, and only {} are left before it", made.len()),
        ));
    };

    let operands = made.split_off(first as usize);
    let depth = 1 + operands.iter().map(|tree| tree.depth).max().unwrap_or(0);
    if depth > DEPTH_MAX {
        return Err(WireError::new("", format!("the expression nests deeper than {DEPTH_MAX}")));
    }

    let mut operands = operands.into_iter().map(|tree| tree.expr);
    let mut next = || operands.next().expect("as many as the node takes");
    let kind = match kind {
        Kind::Column(index) => ExprKind::Column(narrow(index, "column")?),
        Kind::Literal(value) => ExprKind::Literal(nested(value, "literal")?),
        Kind::Cast(cast) => ExprKind::Cast { input: next().into(), safe: cast.safe },
        Kind::Unary(op) => ExprKind::Unary { op: known(op, "unary")?, input: next().into() },
        Kind::Binary(op) => ExprKind::Binary { op: known(op, "binary")?, left: next().into(), right: next().into() },
        Kind::Case(case) => ExprKind::Case {
            branches: (0..case.branches).map(|_| (next(), next())).collect(),
            otherwise: case.otherwise.then(|| next().into()),
        },
        Kind::InList(list) => {
            ExprKind::InList { input: next().into(), list: operands.collect(), negated: list.negated }
        }
        Kind::Like(like) => ExprKind::Like {
            input: next().into(),
            pattern: next().into(),
            escape: like.escape.map(character).transpose()?,
            negated: like.negated,
            case_insensitive: like.case_insensitive,
        },
        Kind::Field(index) => ExprKind::Field { input: next().into(), index: narrow(index, "field")? },
        Kind::Call(call) => {
            if call.function.starts_with(Builtin::PREFIX) && Builtin::by_name(&call.function).is_none() {
                return Err(WireError::new("call.function", format!("`{}` is not known", call.function)));
            }
            ExprKind::Call { function: call.function, args: operands.collect() }
        }
    };
    Ok(Tree { expr: Expr { kind, ty }, depth })
}

fn operands(kind: &Kind) -> u64 {
    match kind {
        Kind::Column(_) | Kind::Literal(_) => 0,
        Kind::Cast(_) | Kind::Unary(_) | Kind::Field(_) => 1,
        Kind::Binary(_) | Kind::Like(_) => 2,
        Kind::Case(case) => 2 * u64::from(case.branches) + u64::from(case.otherwise),
        Kind::InList(list) => 1 + u64::from(list.items),
        Kind::Call(call) => call.args.into(),
    }
}

fn character(code: u32) -> Result<char, WireError> {
    char::from_u32(code).ok_or_else(|| WireError::new("like.escape", format!("{code} is not a Unicode code point")))
}

impl From<&LiteralValue> for wire::Scalar {
    fn from(scalar: &LiteralValue) -> wire::Scalar {
        let value = match scalar {
            LiteralValue::Null => Value::Null(wire::Nothing {}),
            LiteralValue::Boolean(value) => Value::Boolean(*value),
            LiteralValue::Int(value) => Value::Int(*value),
            LiteralValue::Float(value) => Value::Float(*value),
            LiteralValue::Decimal(value) => Value::Decimal(value.to_le_bytes().into()),
            LiteralValue::String(value) => Value::String(value.clone()),
            LiteralValue::Bytes(value) => Value::Bytes(value.clone()),
            LiteralValue::Interval { months, days, nanos } => {
                Value::Interval(wire::Interval { months: *months, days: *days, nanos: *nanos })
            }
            LiteralValue::List(items) => Value::List(wire::List { items: items.iter().map(Into::into).collect() }),
        };
        wire::Scalar { value: Some(value) }
    }
}

/// Recursion is safe here: prost has already rejected messages that nest too deeply.
impl TryFrom<wire::Scalar> for LiteralValue {
    type Error = WireError;

    fn try_from(scalar: wire::Scalar) -> Result<LiteralValue, WireError> {
        let values = "null, boolean, int, float, decimal, string, bytes, interval, list";
        Ok(match chosen(scalar.value, "value", values)? {
            Value::Null(_) => LiteralValue::Null,
            Value::Boolean(value) => LiteralValue::Boolean(value),
            Value::Int(value) => LiteralValue::Int(value),
            Value::Float(value) => LiteralValue::Float(value),
            Value::Decimal(bytes) => {
                let length = |_| WireError::new("decimal", format!("has {} bytes; 16 are expected", bytes.len()));
                LiteralValue::Decimal(i128::from_le_bytes(bytes.as_slice().try_into().map_err(length)?))
            }
            Value::String(value) => LiteralValue::String(value),
            Value::Bytes(value) => LiteralValue::Bytes(value),
            Value::Interval(wire::Interval { months, days, nanos }) => LiteralValue::Interval { months, days, nanos },
            Value::List(items) => LiteralValue::List(list(items.items, "list.items")?),
        })
    }
}
