//! The argument types of built-in functions.

use arrow_schema::DataType as Arrow;
use datafusion_common::DataFusionError;
use datafusion_expr::type_coercion::binary::type_union_resolution;
use datafusion_expr::{Signature, Volatility};
use ef_proto::function::marks::VOLATILE;
use ef_proto::function::{Builtin, decimal, kinds};
use ef_proto::schema::DataType;

/// A built-in function as a DataFusion scalar UDF.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct BuiltinUdf {
    pub builtin: Builtin,
    pub signature: Signature,
}

/// The common supertype of the arguments. For arrays and maps it is built from the supertypes of their elements.
fn common(kind: u32, args: &[DataType]) -> Option<DataType> {
    let union = |types: Vec<Arrow>| DataType::from_arrow(&type_union_resolution(&types)?).map(Box::new);
    let mut first = Vec::new();
    let mut second = Vec::new();
    for arg in args {
        match arg {
            DataType::Array(item) if kind & kinds::SAME_ARRAYS != 0 => first.push(item.to_arrow()),
            DataType::Map(key, value) if kind & kinds::SAME_MAPS != 0 => {
                first.push(key.to_arrow());
                second.push(value.to_arrow());
            }
            single if kind & kinds::SAME != 0 => first.push(single.to_arrow()),
            _ => return None,
        }
    }

    Some(match union(first)? {
        single if kind & kinds::SAME != 0 => *single,
        item if second.is_empty() => DataType::Array(item),
        key => DataType::Map(key, union(second)?),
    })
}

impl BuiltinUdf {
    pub fn new(builtin: Builtin) -> BuiltinUdf {
        let volatility = if builtin.is(VOLATILE) { Volatility::Volatile } else { Volatility::Immutable };
        let takes_none = builtin.kind(0) == 0;
        let signature = if takes_none { Signature::nullary(volatility) } else { Signature::user_defined(volatility) };
        BuiltinUdf { builtin, signature }
    }

    pub fn refuse(&self, accepted: &str, args: &[DataType]) -> DataFusionError {
        // The planner itself adds a first argument to these ML metric functions: the metric's name. The user did not
        // write it, so omit it from the error message.
        let is_metric = matches!(self.builtin, Builtin::MlLoss | Builtin::MlCell);
        let found: Vec<String> = args.iter().skip(is_metric.into()).map(DataType::to_string).collect();
        let name = if is_metric { "a metric of a model".into() } else { self.builtin.shown() };
        DataFusionError::Plan(format!("{name} takes {accepted}, found ({})", found.join(", ")))
    }

    /// The types to which the arguments of this built-in function are cast, given their actual types.
    pub fn accepted(&self, args: Vec<DataType>) -> Vec<DataType> {
        let is = |place: usize, kinds: u32| self.builtin.kind(place) & kinds != 0;
        let has_decimal = args.iter().any(|ty| matches!(ty, DataType::Decimal { .. }));
        let one = |(place, ty): (usize, &DataType)| match ty {
            ty if is(place, kinds::WORDS) && *ty != DataType::Null && !ty.is_nested() => DataType::String,
            ty if is(place, kinds::DIGITS) && ty.is_numeric() => DataType::String,
            DataType::Array(_) if is(place, kinds::TEXTS) => DataType::Array(Box::new(DataType::String)),
            DataType::Array(item) if is(place, kinds::SHARES) && item.is_numeric() => {
                DataType::Array(Box::new(DataType::Float64))
            }
            DataType::Array(item) if is(place, kinds::WAVEFORM) && item.is_numeric() && **item != DataType::Float32 => {
                DataType::Array(Box::new(DataType::Float64))
            }
            ty if is(place, kinds::SHARES | kinds::DOUBLE) && ty.is_numeric() => DataType::Float64,
            ty => match decimal::digits(ty) {
                Some((precision, scale)) if has_decimal && is(place, kinds::EXACT) => {
                    DataType::Decimal { precision, scale }
                }
                _ => ty.clone(),
            },
        };

        match args.as_slice() {
            _ if is(0, kinds::SAME_TYPE) => match common(self.builtin.kind(0), &args) {
                Some(common) => vec![common; args.len()],
                None => args,
            },
            [DataType::Array(item), found] if is(1, kinds::ITEM) && found.casts_implicitly(item) => {
                vec![args[0].clone(), (**item).clone()]
            }
            [DataType::Array(item), found] if is(1, kinds::ITEM) && item.casts_implicitly(found) => {
                vec![DataType::Array(Box::new(found.clone())), found.clone()]
            }
            [DataType::Map(key, _), found] if is(1, kinds::KEY) && found.casts_implicitly(key) => {
                vec![args[0].clone(), (**key).clone()]
            }
            _ => args.iter().enumerate().map(one).collect(),
        }
    }
}
