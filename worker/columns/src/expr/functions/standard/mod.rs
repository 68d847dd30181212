//! The functions that plans call by DataFusion's names, with DataFusion's results, in every build. The planner types them and
//! folds their constants with DataFusion's library, so both must agree: `expr/tests/standard.rs` compares them.
//!
//! A call in a form that the planner does not generate, such as `encode(x, 'base64')`, is left to the library.

mod digests;
mod numbers;
mod texts;

use super::{Compiled, Literals, maps};
use crate::error::{Error, Result};
use crate::expr::node::Node;
use crate::expr::value::{Kernel, nulls};
use ef_proto::expr::Expr;
use ef_proto::schema::DataType;
use sha2::{Sha224, Sha256, Sha384, Sha512};

#[derive(Clone, Copy)]
pub(crate) enum Function {
    /// A function from strings to a string, with its minimum and maximum number of arguments.
    Text(usize, usize, texts::Write),
    Upper,
    Lower,
    Ascii,
    Position,
    Test(fn(&str, &str) -> bool),
    Md5,
    Digest(digests::Hash),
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

pub(crate) const FUNCTIONS: &[(&str, Function)] = &[
    ("upper", Function::Upper),
    ("lower", Function::Lower),
    ("btrim", Function::Text(1, 2, texts::trim::<true, true>)),
    ("ltrim", Function::Text(1, 2, texts::trim::<true, false>)),
    ("rtrim", Function::Text(1, 2, texts::trim::<false, true>)),
    ("initcap", Function::Text(1, 1, texts::capitalize)),
    ("replace", Function::Text(3, 3, texts::replace)),
    ("reverse", Function::Text(1, 1, texts::reverse)),
    ("translate", Function::Text(3, 3, texts::translate)),
    ("ascii", Function::Ascii),
    ("strpos", Function::Position),
    ("starts_with", Function::Test(|text, start| text.starts_with(start))),
    ("ends_with", Function::Test(|text, end| text.ends_with(end))),
    ("md5", Function::Md5),
    ("sha224", Function::Digest(digests::hash::<Sha224>)),
    ("sha256", Function::Digest(digests::hash::<Sha256>)),
    ("sha384", Function::Digest(digests::hash::<Sha384>)),
    ("sha512", Function::Digest(digests::hash::<Sha512>)),
    ("encode", Function::Encode),
    ("log10", Function::Float(f64::log10, f32::log10)),
    ("log2", Function::Float(f64::log2, f32::log2)),
    ("sin", Function::Float(f64::sin, f32::sin)),
    ("sinh", Function::Float(f64::sinh, f32::sinh)),
    ("cos", Function::Float(f64::cos, f32::cos)),
    ("cosh", Function::Float(f64::cosh, f32::cosh)),
    ("tan", Function::Float(f64::tan, f32::tan)),
    ("tanh", Function::Float(f64::tanh, f32::tanh)),
    ("cot", Function::Float(|x| x.tan().recip(), |x| x.tan().recip())),
    ("asin", Function::Float(f64::asin, f32::asin)),
    ("acos", Function::Float(f64::acos, f32::acos)),
    ("atan", Function::Float(f64::atan, f32::atan)),
    ("degrees", Function::Float(f64::to_degrees, f32::to_degrees)),
    ("radians", Function::Float(f64::to_radians, f32::to_radians)),
    ("atan2", Function::Atan2),
    ("pi", Function::Pi),
    ("random", Function::Random),
    ("uuid", Function::Uuid),
    ("map", Function::Map),
    ("map_keys", Function::MapKeys),
    ("map_values", Function::MapValues),
    ("map_entries", Function::MapEntries),
];

pub(super) fn by_name(name: &str) -> Option<Function> {
    FUNCTIONS.iter().find(|(known, _)| *known == name).map(|(_, function)| *function)
}

/// Compiles a call of `name`. Returns `None` if there is no kernel here for this name and these types.
pub(crate) fn compile(
    name: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<Node>,
) -> Result<Option<Compiled>> {
    let Some(function) = by_name(name) else { return Ok(None) };
    let Some((kernel, places)) = kernel(function, args, ty) else { return Ok(None) };
    let mut nodes = Vec::with_capacity(args.len());
    for (arg, place) in args.iter().zip(&places) {
        nodes.push(match &arg.ty {
            DataType::Null => Node::Constant(nulls(place, 1)),
            ty if ty == place => node(arg)?,
            _ => cast(name, arg, place, node)?,
        });
    }
    Ok(Some(Compiled::Kernel { kernel, args: nodes, pure: !matches!(function, Function::Random | Function::Uuid) }))
}

#[inline(never)]
fn cast(name: &str, arg: &Expr, to: &DataType, node: &mut dyn FnMut(&Expr) -> Result<Node>) -> Result<Node> {
    let kernel = crate::expr::cast::kernel(&arg.ty, to, false).map_err(|e| Error::invalid(format!("{name}: {e}")))?;
    Ok(Node::Apply { kernel, args: vec![node(arg)?], text: arg.to_string(), pure: true })
}

/// Returns the kernel and its argument types. Separate from [`compile`], whose stack frame must stay small.
#[inline(never)]
fn kernel(function: Function, args: &[Expr], ty: &DataType) -> Option<(Kernel, Vec<DataType>)> {
    use DataType as T;
    let types: Vec<&DataType> = args.iter().map(|arg| &arg.ty).collect();
    let all = |place: &DataType| vec![place.clone(); types.len()];
    let are_texts = types.iter().all(|ty| matches!(ty, T::String | T::Null));
    let are_numbers = types.iter().all(|ty| ty.is_numeric() || **ty == T::Null);
    let array = |item: &DataType| T::Array(Box::new(item.clone()));
    let map = |key: &DataType, value: &DataType| vec![T::Map(Box::new(key.clone()), Box::new(value.clone()))];
    Some(match (function, types.as_slice(), ty) {
        (Function::Text(least, most, write), _, T::String) if are_texts && (least..=most).contains(&types.len()) => {
            (texts::kernel(write), all(&T::String))
        }
        (Function::Upper, [_], T::String) if are_texts => {
            (texts::cased(<[u8]>::make_ascii_uppercase, texts::upper), all(&T::String))
        }
        (Function::Lower, [_], T::String) if are_texts => {
            (texts::cased(<[u8]>::make_ascii_lowercase, texts::lower), all(&T::String))
        }
        (Function::Ascii, [_], T::Int32) if are_texts => (texts::first_code(), all(&T::String)),
        (Function::Position, [_, _], T::Int32) if are_texts => (texts::position(), all(&T::String)),
        (Function::Test(passes), [_, _], T::Boolean) if are_texts => (texts::test(passes), all(&T::String)),
        (Function::Md5, [from @ (T::String | T::Bytes | T::Null)], T::String) => (digests::md5(), all(from)),
        (Function::Digest(hash), [from @ (T::String | T::Bytes | T::Null)], T::Bytes) => {
            (digests::kernel(hash), all(from))
        }
        (Function::Encode, [from @ (T::String | T::Bytes | T::Null), _], T::String)
            if Literals(args).text(1) == Some("hex") =>
        {
            (digests::hexadecimal(), vec![(*from).clone(), T::String])
        }
        (Function::Float(double, _), [_], T::Float64) if are_numbers => (numbers::doubles(double), all(ty)),
        (Function::Float(_, single), [_], T::Float32) if are_numbers => (numbers::singles(single), all(ty)),
        (Function::Atan2, [_, _], T::Float32 | T::Float64) if are_numbers => (numbers::atan2(ty.clone()), all(ty)),
        (Function::Pi, [], T::Float64) => (numbers::pi(), vec![]),
        (Function::Random, [], T::Float64) => (numbers::random(), vec![]),
        (Function::Uuid, [], T::String) => (numbers::uuid(), vec![]),
        (Function::Map, [T::Array(_), T::Array(_)], T::Map(key, value)) => {
            (maps::literal(ty.clone()), vec![array(key), array(value)])
        }
        (Function::MapKeys, [T::Map(_, value)], T::Array(key)) => {
            (maps::listed(ty.clone(), |map, _| Ok(map.keys().clone())), map(key, value))
        }
        (Function::MapValues, [T::Map(key, _)], T::Array(value)) => {
            (maps::listed(ty.clone(), |map, _| Ok(map.values().clone())), map(key, value))
        }
        (Function::MapEntries, [T::Map(..)], T::Array(entry))
            if let T::Row(fields) = entry.as_ref()
                && let [key, value] = fields.as_slice() =>
        {
            (maps::listed(ty.clone(), maps::entries), map(&key.ty, &value.ty))
        }
        _ => return None,
    })
}
