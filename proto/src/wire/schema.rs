//! Protobuf conversions of SQL types and schemas.

use super::enumeration::{WireEnum, enumeration, known};
use super::fault::{WireError, chosen, list, narrow, nested, required};
use super::generated::plan as wire;
use super::generated::plan::data_type::Kind;
use super::message::message;
use crate::schema::{DataType, Field, Schema, TimestampUnit};

enumeration!(TimestampUnit as Unit: Milli, Micro, Nano);

message!(Schema { fields: list });
message!(Field { name, ty: r#type, nullable } => Field { name, r#type: required, nullable });

/// The SQL types that have no parameters, each with its protobuf value.
const PRIMITIVES: [(DataType, wire::Primitive); 13] = [
    (DataType::Null, wire::Primitive::Null),
    (DataType::Boolean, wire::Primitive::Boolean),
    (DataType::Int8, wire::Primitive::Int8),
    (DataType::Int16, wire::Primitive::Int16),
    (DataType::Int32, wire::Primitive::Int32),
    (DataType::Int64, wire::Primitive::Int64),
    (DataType::Float32, wire::Primitive::Float32),
    (DataType::Float64, wire::Primitive::Float64),
    (DataType::String, wire::Primitive::String),
    (DataType::Bytes, wire::Primitive::Bytes),
    (DataType::Date, wire::Primitive::Date),
    (DataType::Time, wire::Primitive::Time),
    (DataType::Interval, wire::Primitive::Interval),
];

impl From<&DataType> for wire::DataType {
    fn from(ty: &DataType) -> wire::DataType {
        let primitive = PRIMITIVES.iter().find(|(known, _)| known == ty).map(|(_, primitive)| *primitive);
        let kind = match ty {
            DataType::Decimal { precision, scale } => {
                Kind::Decimal(wire::Decimal { precision: (*precision).into(), scale: (*scale).into() })
            }
            DataType::Timestamp(unit) => Kind::Timestamp(unit.number()),
            DataType::TimestampLtz(unit) => Kind::TimestampLtz(unit.number()),
            DataType::Row(fields) => Kind::Row(wire::Row { fields: fields.iter().map(Into::into).collect() }),
            DataType::Array(item) => Kind::Array(Box::new(item.as_ref().into())),
            DataType::Map(key, value) => Kind::Map(Box::new(wire::Map {
                key: Some(Box::new(key.as_ref().into())),
                value: Some(Box::new(value.as_ref().into())),
            })),
            _ => Kind::Primitive(primitive.expect("a type without parts is in the list").into()),
        };
        wire::DataType { kind: Some(kind) }
    }
}

/// Recursion is safe here: prost has already rejected messages that nest too deeply.
impl TryFrom<wire::DataType> for DataType {
    type Error = WireError;

    fn try_from(ty: wire::DataType) -> Result<DataType, WireError> {
        let kinds = "primitive, decimal, timestamp, timestamp_ltz, row, array, map";
        Ok(match chosen(ty.kind, "kind", kinds)? {
            Kind::Primitive(number) => primitive(number)?,
            Kind::Decimal(decimal) => decimal_type(decimal).map_err(|fault| fault.within("decimal"))?,
            Kind::Timestamp(unit) => DataType::Timestamp(known(unit, "timestamp")?),
            Kind::TimestampLtz(unit) => DataType::TimestampLtz(known(unit, "timestamp_ltz")?),
            Kind::Row(row) => DataType::Row(list(row.fields, "row.fields")?),
            Kind::Array(item) => DataType::Array(Box::new(nested(*item, "array")?)),
            Kind::Map(map) => DataType::Map(
                Box::new(required(map.key.map(|key| *key), "map.key")?),
                Box::new(required(map.value.map(|value| *value), "map.value")?),
            ),
        })
    }
}

fn primitive(number: i32) -> Result<DataType, WireError> {
    let found = PRIMITIVES.iter().find(|(_, primitive)| *primitive as i32 == number);
    let unknown = || WireError::new("primitive", format!("{number} is not known; this version knows 1 to 13"));
    found.map(|(ty, _)| ty.clone()).ok_or_else(unknown)
}

fn decimal_type(decimal: wire::Decimal) -> Result<DataType, WireError> {
    let precision = narrow(decimal.precision, "precision")?;
    let scale = narrow(decimal.scale, "scale")?;
    if !(1..=38).contains(&precision) {
        return Err(WireError::new("precision", format!("{precision} is not in 1..=38")));
    }
    if !(-38..=38).contains(&scale) {
        return Err(WireError::new("scale", format!("{scale} is not in -38..=38")));
    }
    Ok(DataType::Decimal { precision, scale })
}
