//! The functions that plans call by DataFusion's names, with DataFusion's results, in every build. The planner types them and
//! folds their constants with DataFusion's library, so both must agree: `expr/tests/standard.rs` compares them.
//!
//! A call in a form that the planner does not generate, such as `encode(x, 'base64')`, is left to the library.

mod digests;
mod numbers;
mod strings;

use super::{CompiledCall, LiteralArguments, maps};
use crate::error::{Error, Result};
use crate::expr::node::ExprNode;
use crate::expr::value::{Kernel, nulls};
use ef_proto::expr::Expr;
use ef_proto::schema::DataType;
use sha2::{Sha224, Sha256, Sha384, Sha512};

/// A scalar SQL function that plans call by its DataFusion name, but that the worker implements without DataFusion.
#[derive(Clone, Copy)]
pub(crate) enum StandardFunction {
    /// A function from strings to a string, with its minimum and maximum number of arguments.
    Text(usize, usize, strings::StringFn),
    Upper,
    Lower,
    Ascii,
    Position,
    Test(fn(&str, &str) -> bool),
    Md5,
    Digest(digests::DigestFn),
    Encode,
    Float(fn(f64) -> f64, fn(f32) -> f32),
    Atan2,
    Pi,
    Random,
    Uuid,
    Map,
    MapKeys,
    MapValues,
    MapEntries,
}

pub(crate) const FUNCTIONS: &[(&str, StandardFunction)] = &[
    ("upper", StandardFunction::Upper),
    ("lower", StandardFunction::Lower),
    ("btrim", StandardFunction::Text(1, 2, strings::trim::<true, true>)),
    ("ltrim", StandardFunction::Text(1, 2, strings::trim::<true, false>)),
    ("rtrim", StandardFunction::Text(1, 2, strings::trim::<false, true>)),
    ("initcap", StandardFunction::Text(1, 1, strings::capitalize)),
    ("replace", StandardFunction::Text(3, 3, strings::replace)),
    ("reverse", StandardFunction::Text(1, 1, strings::reverse)),
    ("translate", StandardFunction::Text(3, 3, strings::translate)),
    ("ascii", StandardFunction::Ascii),
    ("strpos", StandardFunction::Position),
    ("starts_with", StandardFunction::Test(|text, start| text.starts_with(start))),
    ("ends_with", StandardFunction::Test(|text, end| text.ends_with(end))),
    ("md5", StandardFunction::Md5),
    ("sha224", StandardFunction::Digest(digests::hash::<Sha224>)),
    ("sha256", StandardFunction::Digest(digests::hash::<Sha256>)),
    ("sha384", StandardFunction::Digest(digests::hash::<Sha384>)),
    ("sha512", StandardFunction::Digest(digests::hash::<Sha512>)),
    ("encode", StandardFunction::Encode),
    ("log10", StandardFunction::Float(f64::log10, f32::log10)),
    ("log2", StandardFunction::Float(f64::log2, f32::log2)),
    ("sin", StandardFunction::Float(f64::sin, f32::sin)),
    ("sinh", StandardFunction::Float(f64::sinh, f32::sinh)),
    ("cos", StandardFunction::Float(f64::cos, f32::cos)),
    ("cosh", StandardFunction::Float(f64::cosh, f32::cosh)),
    ("tan", StandardFunction::Float(f64::tan, f32::tan)),
    ("tanh", StandardFunction::Float(f64::tanh, f32::tanh)),
    ("cot", StandardFunction::Float(|x| x.tan().recip(), |x| x.tan().recip())),
    ("asin", StandardFunction::Float(f64::asin, f32::asin)),
    ("acos", StandardFunction::Float(f64::acos, f32::acos)),
    ("atan", StandardFunction::Float(f64::atan, f32::atan)),
    ("degrees", StandardFunction::Float(f64::to_degrees, f32::to_degrees)),
    ("radians", StandardFunction::Float(f64::to_radians, f32::to_radians)),
    ("atan2", StandardFunction::Atan2),
    ("pi", StandardFunction::Pi),
    ("random", StandardFunction::Random),
    ("uuid", StandardFunction::Uuid),
    ("map", StandardFunction::Map),
    ("map_keys", StandardFunction::MapKeys),
    ("map_values", StandardFunction::MapValues),
    ("map_entries", StandardFunction::MapEntries),
];

pub(super) fn by_name(name: &str) -> Option<StandardFunction> {
    FUNCTIONS.iter().find(|(known, _)| *known == name).map(|(_, function)| *function)
}

/// Compiles a call of `name`. Returns `None` if there is no built-in kernel for this name and these types.
pub(crate) fn compile(
    name: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<ExprNode>,
) -> Result<Option<CompiledCall>> {
    let Some(function) = by_name(name) else { return Ok(None) };
    let Some((kernel, places)) = kernel(function, args, ty) else { return Ok(None) };
    let mut nodes = Vec::with_capacity(args.len());
    for (arg, place) in args.iter().zip(&places) {
        nodes.push(match &arg.ty {
            DataType::Null => ExprNode::Constant(nulls(place, 1)),
            ty if ty == place => node(arg)?,
            _ => cast(name, arg, place, node)?,
        });
    }

    Ok(Some(CompiledCall::Kernel {
        kernel,
        args: nodes,
        pure: !matches!(function, StandardFunction::Random | StandardFunction::Uuid),
    }))
}

#[inline(never)]
fn cast(name: &str, arg: &Expr, to: &DataType, node: &mut dyn FnMut(&Expr) -> Result<ExprNode>) -> Result<ExprNode> {
    let kernel = crate::expr::cast::kernel(&arg.ty, to, false).map_err(|e| Error::invalid(format!("{name}: {e}")))?;
    Ok(ExprNode::Apply { kernel, args: vec![node(arg)?], text: arg.to_string(), pure: true })
}

/// Returns the function's vectorized implementation and its argument types. This is separate from the recursive
/// [`compile`], whose stack frame must stay small.
#[inline(never)]
fn kernel(function: StandardFunction, args: &[Expr], ty: &DataType) -> Option<(Kernel, Vec<DataType>)> {
    use DataType as T;
    let types: Vec<&DataType> = args.iter().map(|arg| &arg.ty).collect();
    let all = |place: &DataType| vec![place.clone(); types.len()];
    let are_texts = types.iter().all(|ty| matches!(ty, T::String | T::Null));
    let are_numbers = types.iter().all(|ty| ty.is_numeric() || **ty == T::Null);
    let array = |item: &DataType| T::Array(Box::new(item.clone()));
    let map = |key: &DataType, value: &DataType| vec![T::Map(Box::new(key.clone()), Box::new(value.clone()))];

    Some(match (function, types.as_slice(), ty) {
        (StandardFunction::Text(least, most, write), _, T::String)
            if are_texts && (least..=most).contains(&types.len()) =>
        {
            (strings::kernel(write), all(&T::String))
        }
        (StandardFunction::Upper, [_], T::String) if are_texts => {
            (strings::cased(<[u8]>::make_ascii_uppercase, strings::upper), all(&T::String))
        }
        (StandardFunction::Lower, [_], T::String) if are_texts => {
            (strings::cased(<[u8]>::make_ascii_lowercase, strings::lower), all(&T::String))
        }
        (StandardFunction::Ascii, [_], T::Int32) if are_texts => (strings::first_code(), all(&T::String)),
        (StandardFunction::Position, [_, _], T::Int32) if are_texts => (strings::position(), all(&T::String)),
        (StandardFunction::Test(passes), [_, _], T::Boolean) if are_texts => (strings::test(passes), all(&T::String)),
        (StandardFunction::Md5, [from @ (T::String | T::Bytes | T::Null)], T::String) => (digests::md5(), all(from)),
        (StandardFunction::Digest(hash), [from @ (T::String | T::Bytes | T::Null)], T::Bytes) => {
            (digests::kernel(hash), all(from))
        }
        (StandardFunction::Encode, [from @ (T::String | T::Bytes | T::Null), _], T::String)
            if LiteralArguments(args).text(1) == Some("hex") =>
        {
            (digests::hexadecimal(), vec![(*from).clone(), T::String])
        }
        (StandardFunction::Float(double, _), [_], T::Float64) if are_numbers => (numbers::doubles(double), all(ty)),
        (StandardFunction::Float(_, single), [_], T::Float32) if are_numbers => (numbers::singles(single), all(ty)),
        (StandardFunction::Atan2, [_, _], T::Float32 | T::Float64) if are_numbers => {
            (numbers::atan2(ty.clone()), all(ty))
        }
        (StandardFunction::Pi, [], T::Float64) => (numbers::pi(), vec![]),
        (StandardFunction::Random, [], T::Float64) => (numbers::random(), vec![]),
        (StandardFunction::Uuid, [], T::String) => (numbers::uuid(), vec![]),
        (StandardFunction::Map, [T::Array(_), T::Array(_)], T::Map(key, value)) => {
            (maps::literal(ty.clone()), vec![array(key), array(value)])
        }
        (StandardFunction::MapKeys, [T::Map(_, value)], T::Array(key)) => {
            (maps::listed(ty.clone(), |map, _| Ok(map.keys().clone())), map(key, value))
        }
        (StandardFunction::MapValues, [T::Map(key, _)], T::Array(value)) => {
            (maps::listed(ty.clone(), |map, _| Ok(map.values().clone())), map(key, value))
        }
        (StandardFunction::MapEntries, [T::Map(..)], T::Array(entry))
            if let T::Row(fields) = entry.as_ref()
                && let [key, value] = fields.as_slice() =>
        {
            (maps::listed(ty.clone(), maps::entries), map(&key.ty, &value.ty))
        }
        _ => return None,
    })
}
