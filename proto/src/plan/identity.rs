//! The canonical strings of types, expressions and calls, from which operator ids are hashed.
//!
//! State is looked up by operator id, so these strings must never change. They use the names that types and fields had
//! in the first release, and stay the same when one is renamed or a field is added. Variants without fields are printed
//! under their current names, which the test `names_in_ids_of_operators_never_change` pins.

use super::{AggregateCall, LookupKeyValue, OverCall, OverFrame, SortColumn};
use crate::expr::{Expr, ExprKind, LiteralValue};
use crate::schema::{DataType, Field};

pub fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    format!("[{}]", items.iter().map(text).collect::<Vec<_>>().join(", "))
}

pub fn option<T>(value: Option<T>, text: impl Fn(T) -> String) -> String {
    value.map_or_else(|| "None".into(), |value| format!("Some({})", text(value)))
}

fn data_type(ty: &DataType) -> String {
    match ty {
        DataType::Decimal { precision, scale } => format!("Decimal {{ precision: {precision}, scale: {scale} }}"),
        DataType::Timestamp(unit) => format!("Timestamp({unit:?})"),
        DataType::TimestampLtz(unit) => format!("TimestampLtz({unit:?})"),
        DataType::Row(fields) => format!("Row({})", list(fields, field)),
        DataType::Array(item) => format!("Array({})", data_type(item)),
        DataType::Map(key, value) => format!("Map({}, {})", data_type(key), data_type(value)),
        plain => format!("{plain:?}"),
    }
}

fn field(Field { name, ty, nullable }: &Field) -> String {
    format!("Field {{ name: {name:?}, ty: {}, nullable: {nullable} }}", data_type(ty))
}

fn scalar(value: &LiteralValue) -> String {
    match value {
        LiteralValue::Null => "Null".into(),
        LiteralValue::Boolean(value) => format!("Boolean({value})"),
        LiteralValue::Int(value) => format!("Int({value})"),
        LiteralValue::Float(value) => format!("Float({value:?})"),
        LiteralValue::Decimal(value) => format!("Decimal({value})"),
        LiteralValue::String(value) => format!("String({value:?})"),
        LiteralValue::Bytes(value) => format!("Bytes({value:?})"),
        LiteralValue::Interval { months, days, nanos } => {
            format!("Interval {{ months: {months}, days: {days}, nanos: {nanos} }}")
        }
        LiteralValue::List(items) => format!("List({})", list(items, scalar)),
    }
}

pub fn expression(Expr { kind, ty }: &Expr) -> String {
    let kind = match kind {
        ExprKind::Column(index) => format!("Column({index})"),
        ExprKind::Literal(value) => format!("Literal({})", scalar(value)),
        ExprKind::Cast { input, safe } => format!("Cast {{ input: {}, safe: {safe} }}", expression(input)),
        ExprKind::Unary { op, input } => format!("Unary {{ op: {op:?}, input: {} }}", expression(input)),
        ExprKind::Binary { op, left, right } => {
            format!("Binary {{ op: {op:?}, left: {}, right: {} }}", expression(left), expression(right))
        }
        ExprKind::Case { branches, otherwise } => {
            let branches = list(branches, |(when, then)| format!("({}, {})", expression(when), expression(then)));
            let otherwise = option(otherwise.as_deref(), expression);
            format!("Case {{ branches: {branches}, otherwise: {otherwise} }}")
        }
        ExprKind::InList { input, list: items, negated } => {
            format!("InList {{ input: {}, list: {}, negated: {negated} }}", expression(input), list(items, expression))
        }
        ExprKind::Like { input, pattern, escape, negated, case_insensitive } => {
            let input = expression(input);
            let pattern = expression(pattern);
            format!(
                "Like {{ input: {input}, pattern: {pattern}, escape: {escape:?}, negated: {negated}, \
                 case_insensitive: {case_insensitive} }}"
            )
        }
        ExprKind::Field { input, index } => format!("Field {{ input: {}, index: {index} }}", expression(input)),
        ExprKind::Call { function, args } => {
            format!("Call {{ function: {function:?}, args: {} }}", list(args, expression))
        }
    };
    format!("Expr {{ kind: {kind}, ty: {} }}", data_type(ty))
}

pub fn aggregate(call: &AggregateCall) -> String {
    let AggregateCall { function, own, arg, arg_ty, filter, distinct, ty } = call;
    let arg_ty = data_type(arg_ty);
    let ty = data_type(ty);
    let own = own.as_ref().map_or_else(String::new, |_| format!(" own: {:?},", call.sql()));
    format!(
        "Aggregate {{ function: {function:?},{own} arg: {arg:?}, arg_ty: {arg_ty}, filter: {filter:?}, distinct: {distinct}, \
         ty: {ty} }}"
    )
}

/// The canonical string of the aggregate calls of a GROUP BY or window, which goes into the operator's id. It uses the
/// functions' SQL names.
pub fn calls(calls: &[AggregateCall]) -> String {
    let one = |call: &AggregateCall| {
        let distinct = if call.distinct { " distinct" } else { "" };
        format!("{}{distinct} {:?} {:?} {}", call.sql(), call.arg, call.filter, call.ty)
    };
    format!("[{}]", calls.iter().map(one).collect::<Vec<_>>().join("; "))
}

pub fn over(calls: &[OverCall]) -> String {
    list(calls, |call| match call {
        OverCall::Framed(call) => {
            let (call, OverFrame { unit, preceding }) = (aggregate(&call.aggregate), &call.frame);
            format!(
                "Framed(Framed {{ aggregate: {call}, frame: Frame {{ unit: {unit:?}, preceding: {preceding:?} }} }})"
            )
        }
        OverCall::Lag(lag) => {
            let column = lag.column;
            let offset = lag.offset;
            let default = lag.default;
            format!("Lag(Lag {{ column: {column}, offset: {offset}, default: {default:?} }})")
        }
    })
}

pub fn order(by: &[SortColumn]) -> String {
    list(by, |SortColumn { column, descending, nulls_first }| {
        format!("Order {{ column: {column}, descending: {descending}, nulls_first: {nulls_first} }}")
    })
}

pub fn lookup(value: &LookupKeyValue) -> String {
    match value {
        LookupKeyValue::Column(column) => format!("Column({column})"),
        LookupKeyValue::Constant(value) => format!("Constant({})", scalar(value)),
    }
}
