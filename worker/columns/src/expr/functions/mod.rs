//! Compiles function calls by name: the built-in functions (`ef_proto::function::Builtin`), with one file per family,
//! and those that the planner calls by DataFusion's names (`standard`). Any other name, which may occur in a plan of an
//! older release, is looked up in DataFusion's library if the worker is built with the feature `functions`.

mod arrays;
pub mod bitmaps;
mod bits;
mod codec;
mod epoch_unit;
#[cfg(feature = "geo")]
pub mod geo;
mod hashing;
#[cfg(feature = "vision")]
mod images;
mod json;
#[cfg(feature = "functions")]
mod library;
mod maps;
mod math;
pub mod metrics;
mod nested;
mod objects;
mod percentile;
mod printf;
mod random;
#[cfg(feature = "regex")]
mod regex;
#[cfg(feature = "spectra")]
mod spectra;
mod split;
pub(crate) mod standard;
mod substrings;
pub(crate) mod text;
mod time;
mod time_strings;
mod url;
mod user_defined;
mod waveforms;

pub use percentile::percentile_place;

use super::arithmetic;
use super::node::ExprNode;
use super::value::Kernel;
use crate::error::{Error, Result};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::features::Feature;
use ef_proto::function::marks::{JSON_TEXT, VOLATILE};
use ef_proto::function::module::of_reference;
use ef_proto::function::{Builtin, Family};
use ef_proto::schema::DataType;
#[cfg(feature = "functions")]
use library::compile as library_call;

/// The result of compiling a SQL function call: either a finished expression node, or a vectorized function (kernel)
/// with its compiled arguments.
pub(crate) enum CompiledCall {
    Node(ExprNode),
    Kernel { kernel: Kernel, args: Vec<ExprNode>, pure: bool },
}

/// A view of a SQL function call's literal arguments by position, so that the function can prepare them once, for
/// example compile a pattern.
pub(crate) struct LiteralArguments<'a>(&'a [Expr]);

impl LiteralArguments<'_> {
    pub fn text(&self, i: usize) -> Option<&str> {
        match &self.0.get(i)?.kind {
            ExprKind::Literal(LiteralValue::String(text)) => Some(text),
            _ => None,
        }
    }

    pub fn int(&self, i: usize) -> Option<i64> {
        match &self.0.get(i)?.kind {
            ExprKind::Literal(LiteralValue::Int(value)) => Some(*value),
            _ => None,
        }
    }

    /// Whether the argument is a call of a function that returns JSON.
    pub fn is_json_text(&self, i: usize) -> bool {
        match self.0.get(i).map(|arg| &arg.kind) {
            Some(ExprKind::Call { function, .. }) => {
                Builtin::by_name(function).is_some_and(|function| function.is(JSON_TEXT))
            }
            _ => false,
        }
    }
}

/// A cache for the parsed form of a SQL function's argument, such as a JSON path. A constant is parsed once, and a
/// column value whenever it differs from the previous row's.
struct ParsedArgumentCache<'a, T> {
    fixed: Option<&'a T>,
    last: Option<(String, T)>,
    make: fn(&str) -> std::result::Result<T, String>,
}

impl<'a, T> ParsedArgumentCache<'a, T> {
    fn new(fixed: Option<&'a T>, make: fn(&str) -> std::result::Result<T, String>) -> ParsedArgumentCache<'a, T> {
        ParsedArgumentCache { fixed, last: None, make }
    }

    /// Returns the parsed form of the current row's value `text`.
    fn of(&mut self, text: &str) -> std::result::Result<&T, String> {
        if let Some(fixed) = self.fixed {
            return Ok(fixed);
        }
        if self.last.as_ref().is_none_or(|(known, _)| known != text) {
            self.last = Some((text.to_string(), (self.make)(text)?));
        }
        Ok(&self.last.as_ref().expect("it was just set").1)
    }
}

/// The cargo feature of this crate that a call of the function needs. `None` if every build has it.
///
/// The answer is conservative in two cases that the name alone does not distinguish: STR_TO_MAP runs without `regex` if
/// its separators are plain strings, and a user-defined function runs without `wasm` if its module is native.
pub fn feature_of(function_name: &str) -> Option<&'static str> {
    if of_reference(function_name).is_some() {
        return Some("wasm");
    }

    match Builtin::by_name(function_name) {
        Some(Builtin::Split) => None,
        Some(builtin) => match builtin.family() {
            Family::Metrics | Family::Hashing => Some(Feature::Learning.name()),
            Family::Bits | Family::Waveforms => Some(Feature::Readings.name()),
            Family::Regex => Some("regex"),
            Family::Spectra => Some("spectra"),
            Family::Geo => Some("geo"),
            Family::Images => Some("vision"),
            _ => None,
        },
        None => standard::by_name(function_name).is_none().then_some("functions"),
    }
}

/// Compiles a call of the function `name`. `node` compiles an argument.
pub(crate) fn compile(
    name: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<ExprNode>,
) -> Result<CompiledCall> {
    if of_reference(name).is_some() {
        return user_defined::compile(name, args, ty, node);
    }

    let Some(builtin) = Builtin::by_name(name) else {
        return by_library_name(name, args, ty, node);
    };

    let wrong = |e: String| Error::invalid(format!("{name}: {e}"));
    let types: Vec<DataType> = args.iter().map(|a| a.ty.clone()).collect();
    builtin.result(&types).map_err(|e| wrong(format!("expects {e}")))?;
    match builtin {
        Builtin::CurrentTimestamp => return Ok(CompiledCall::Node(ExprNode::Now)),
        Builtin::CurrentWatermark => {
            let zone = matches!(ty, DataType::TimestampLtz(_)).then(|| "UTC".into());
            return Ok(CompiledCall::Node(ExprNode::Watermark(zone)));
        }
        // A function such as ABS returns an untyped NULL if its argument is an untyped NULL.
        _ if *ty == DataType::Null && types[0] == *ty => {
            return Ok(CompiledCall::Node(ExprNode::Constant(super::value::nulls(ty, 1))));
        }
        _ => {}
    }

    // Give each untyped NULL argument the type that the function expects at its position.
    let places: Vec<DataType> = (0..args.len())
        .map(|i| if types[i] == DataType::Null { builtin.null_type(i, &types, ty) } else { types[i].clone() })
        .collect();

    let nodes = args
        .iter()
        .zip(&places)
        .map(|(arg, place)| match arg.ty {
            DataType::Null => Ok(ExprNode::Constant(super::value::nulls(place, 1))),
            _ => node(arg),
        })
        .collect::<Result<Vec<_>>>()?;

    let kernel = kernel(builtin, &places, ty, &LiteralArguments(args));
    Ok(CompiledCall::Kernel { kernel: kernel.map_err(wrong)?, args: nodes, pure: !builtin.is(VOLATILE) })
}

#[inline(never)]
fn by_library_name(
    name: &str,
    args: &[Expr],
    ty: &DataType,
    node: &mut dyn FnMut(&Expr) -> Result<ExprNode>,
) -> Result<CompiledCall> {
    match standard::compile(name, args, ty, node)? {
        Some(compiled) => Ok(compiled),
        None => library_call(name, args, ty, node),
    }
}

/// Picks the vectorized implementation of a SQL function. This is separate from [`compile`], which is recursive and
/// must keep its stack frame small.
#[inline(never)]
fn kernel(
    builtin: Builtin,
    types: &[DataType],
    ty: &DataType,
    literals: &LiteralArguments,
) -> std::result::Result<Kernel, String> {
    match builtin.family() {
        Family::Text => text::kernel(builtin, types),
        Family::Pieces => substrings::kernel(builtin, types),
        Family::Codec => codec::kernel(builtin, types),
        Family::Bits | Family::Waveforms if !Feature::Readings.is_built() => Err(Feature::Readings.missing().message),
        Family::Bits => bits::kernel(builtin, types, literals),
        Family::Url => url::kernel(builtin),
        Family::Printf => printf::kernel(types),
        Family::Regex => regex_kernel(builtin, types, literals),
        Family::Json => json::kernel(builtin, types, literals),
        Family::Math => math::kernel(builtin, types, ty),
        Family::Operators => operator(builtin, types, ty),
        Family::Random => Ok(random::kernel(builtin, types)),
        Family::Nested => nested::kernel(builtin, types, ty),
        Family::Arrays => arrays::kernel(builtin, types, ty),
        Family::Waveforms => waveforms::kernel(builtin, literals),
        #[cfg(feature = "spectra")]
        Family::Spectra => Ok(spectra::kernel(builtin)),
        #[cfg(not(feature = "spectra"))]
        Family::Spectra => Err(Error::not_built("the FFT library (cargo feature `spectra`)").message),
        #[cfg(feature = "geo")]
        Family::Geo => Ok(geo::kernel(builtin)),
        #[cfg(not(feature = "geo"))]
        Family::Geo => Err(Error::not_built("the geometry library (cargo feature `geo`)").message),
        #[cfg(feature = "vision")]
        Family::Images => images::kernel(builtin, ty, literals),
        #[cfg(not(feature = "vision"))]
        Family::Images => Err(Error::not_built("the image library (cargo feature `vision`)").message),
        Family::Maps => maps::kernel(builtin, ty),
        Family::Objects => objects::kernel(builtin, ty, literals, types.len()),
        Family::Percentile => percentile::kernel(builtin, types),
        Family::Bitmaps => bitmaps::kernel(builtin, types),
        Family::Metrics | Family::Hashing if !Feature::Learning.is_built() => Err(Feature::Learning.missing().message),
        Family::Metrics => metrics::kernel(builtin, types, literals),
        Family::Hashing => hashing::kernel(types, literals),
        Family::Time => time::kernel(builtin, types, ty, literals),
    }
}

/// The kernel of an arithmetic operator whose result type follows Flink's rules rather than DataFusion's.
fn operator(builtin: Builtin, types: &[DataType], ty: &DataType) -> std::result::Result<Kernel, String> {
    let op = match builtin {
        Builtin::Plus => BinaryOp::Add,
        Builtin::Minus => BinaryOp::Sub,
        Builtin::Times => BinaryOp::Mul,
        Builtin::Divide => BinaryOp::Div,
        _ => BinaryOp::Mod,
    };
    let kernel = arithmetic::binary(op, &types[0], &types[1], ty);
    kernel.ok_or_else(|| format!("{} {} {} is not defined with result {ty}", types[0], op.symbol(), types[1]))
}

fn regex_kernel(
    builtin: Builtin,
    types: &[DataType],
    literals: &LiteralArguments,
) -> std::result::Result<Kernel, String> {
    match builtin {
        Builtin::Split => Ok(split::split()),
        Builtin::StrToMap => split::to_map(types.len(), literals),
        #[cfg(feature = "regex")]
        _ => regex::kernel(builtin, types, literals),
        #[cfg(not(feature = "regex"))]
        _ => Err(without_regex()),
    }
}

#[cfg(not(feature = "regex"))]
fn without_regex() -> String {
    Error::not_built("the regular expression library (cargo feature `regex`)").message
}

#[cfg(not(feature = "functions"))]
fn library_call(
    name: &str,
    _: &[Expr],
    _: &DataType,
    _: &mut dyn FnMut(&Expr) -> Result<ExprNode>,
) -> Result<CompiledCall> {
    Err(Error::not_built(&format!(
        "{name}: DataFusion's library with the function `{name}` (cargo feature `functions`)"
    )))
}
