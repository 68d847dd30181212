//! Maps a table's columns to the fields of a protobuf message, by compiling a descriptor set against the schema.
//!
//! The planner compiles it to check that the columns fit; a worker compiles it again to read or write. The plan carries
//! the descriptor, reduced to the message and its dependencies ([`prune`]).

use descriptor::{DescriptorFieldType, DescriptorIndex, DescriptorLabel, FieldDescriptor, ProtobufSyntax};
use ef_proto::schema::{DataType, Schema};
use std::collections::HashMap;

mod default;
mod descriptor;
mod message;

pub use descriptor::{prune, prune_text};
pub use message::{FieldTarget, ProtobufMessage};

/// Maximum size of a pruned descriptor. The coordinator stores plans, which have their own size limit.
pub const DESCRIPTOR_BYTES_MAX: usize = 128 << 10;

/// Maximum size of a descriptor file written by protoc.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// The messages of the package `google.protobuf` that hold one optional scalar.
const WRAPPERS: [&str; 9] = [
    "DoubleValue",
    "FloatValue",
    "Int64Value",
    "UInt64Value",
    "Int32Value",
    "UInt32Value",
    "BoolValue",
    "StringValue",
    "BytesValue",
];

/// The protobuf message field that a column maps to.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageField {
    pub name: String,
    pub number: u32,
    pub shape: ProtobufFieldShape,
    /// The oneof that the field belongs to. The field of a oneof that was written last wins.
    pub oneof: Option<u32>,
}

/// Whether a protobuf field is a single value, a repeated field or a map, with its types.
#[derive(Clone, Debug, PartialEq)]
pub enum ProtobufFieldShape {
    /// A field that is not repeated. If `presence` is true, a field set to its default is distinguishable from an unset field.
    Single {
        kind: ProtobufType,
        presence: bool,
        default: ProtobufDefault,
    },
    Repeated {
        kind: ProtobufType,
        packed: bool,
    },
    Map {
        key: ProtobufType,
        value: ProtobufType,
    },
}

/// The protobuf type of a value, which determines its wire encoding.
#[derive(Clone, Debug, PartialEq)]
pub enum ProtobufType {
    Double,
    Float,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Sint32,
    Sint64,
    Fixed32,
    Fixed64,
    Sfixed32,
    Sfixed64,
    Bool,
    String,
    Bytes,
    Enum(ProtobufEnum),
    Message(ProtobufMessage),
    /// `google.protobuf.Timestamp` in a TIMESTAMP or TIMESTAMP_LTZ column.
    Timestamp,
    /// A wrapper such as `google.protobuf.UInt64Value` in a column of its value's type.
    Wrapper(Box<ProtobufType>),
}

/// The values of a protobuf enum: their numbers and names.
#[derive(Clone, Debug, PartialEq)]
pub struct ProtobufEnum {
    pub declared: Vec<(i32, String)>,
    /// The distinct numbers in order, each with its first declared name, which is used for decoding.
    pub by_number: Vec<(i32, String)>,
}

impl ProtobufEnum {
    fn new(declared: Vec<(i32, String)>) -> ProtobufEnum {
        let mut by_number = declared.clone();
        // Several enum names may share a number. The sort is stable, so the first declared name is kept.
        by_number.sort_by_key(|(number, _)| *number);
        by_number.dedup_by_key(|(number, _)| *number);
        ProtobufEnum { declared, by_number }
    }
}

/// The default value of an unset protobuf field.
#[derive(Clone, Debug, PartialEq)]
pub enum ProtobufDefault {
    /// The type's implicit default: zero, false, empty, or the first value of an enum.
    Zero,
    Int(i64),
    Uint(u64),
    Float(f64),
    Bytes(Vec<u8>),
}

impl ProtobufType {
    /// Whether the type is numeric, so that a repeated field may be packed.
    pub const fn is_numeric(&self) -> bool {
        !self.is_message() && !matches!(self, ProtobufType::String | ProtobufType::Bytes)
    }

    /// Whether the value is a nested message on the wire.
    pub const fn is_message(&self) -> bool {
        matches!(self, ProtobufType::Message(_) | ProtobufType::Timestamp | ProtobufType::Wrapper(_))
    }
}

/// Maps the schema's columns to the fields of the protobuf type `message`. `descriptor` comes from [`prune_text`]. The
/// error names the column that does not fit.
pub fn compile(descriptor: &str, message: &str, schema: &Schema) -> Result<ProtobufMessage, String> {
    let pool = DescriptorIndex::parse(&descriptor::from_text(descriptor)?)?;
    compile_message(&pool, message, schema).map_err(|Mismatch { path, reason }| {
        if path.is_empty() { reason } else { format!("column `{}`: {reason}", path.join(".")) }
    })
}

/// Why a protobuf message type does not fit a table's schema.
struct Mismatch {
    /// The path to the mismatching column and its nested field, outermost first. Empty if the protobuf message type as
    /// a whole is at fault.
    path: Vec<String>,
    reason: String,
}

impl<T: Into<String>> From<T> for Mismatch {
    fn from(reason: T) -> Mismatch {
        Mismatch { path: Vec::new(), reason: reason.into() }
    }
}

fn compile_message(pool: &DescriptorIndex, name: &str, schema: &Schema) -> Result<ProtobufMessage, Mismatch> {
    let (message, syntax) = pool.message(name)?;
    let by_name: HashMap<&str, &FieldDescriptor> = message.field.iter().map(|field| (field.name(), field)).collect();
    let mut fields = Vec::with_capacity(schema.len());
    let mut oneofs = Vec::new();

    for column in &schema.fields {
        let field = *by_name.get(column.name.as_str()).ok_or_else(|| {
            let names: Vec<&str> = message.field.iter().map(FieldDescriptor::name).collect();
            let reason = format!("there is no such field in the protobuf message, expected {}", names.join(", "));
            Mismatch { path: vec![column.name.clone()], reason }
        })?;
        let within = |mut mismatch: Mismatch| {
            mismatch.path.insert(0, column.name.clone());
            mismatch
        };
        let oneof = field.oneof_index.filter(|_| !field.proto3_optional()).map(|index| index as u32);
        oneofs.extend(oneof);

        let shape = shape(pool, field, syntax, &column.ty).map_err(within)?;
        fields.push(MessageField { name: column.name.clone(), number: field.number() as u32, shape, oneof });
    }

    let rivals = message.field.iter().filter_map(|field| {
        let oneof = field.oneof_index.filter(|_| !field.proto3_optional())? as u32;
        let has_column = fields.iter().any(|found| found.number == field.number() as u32);
        (oneofs.contains(&oneof) && !has_column).then_some((field.number() as u32, oneof))
    });
    let rivals = rivals.collect();
    Ok(ProtobufMessage::new(fields, rivals))
}

fn shape(
    pool: &DescriptorIndex,
    field: &FieldDescriptor,
    syntax: ProtobufSyntax,
    ty: &DataType,
) -> Result<ProtobufFieldShape, Mismatch> {
    let number = field.number();
    if !(1..=(1 << 29) - 1).contains(&number) {
        return Err(format!("{number} is not a valid field number").into());
    }

    if field.label() == DescriptorLabel::Repeated {
        if let Some((key, value)) = pool.map_entry(field) {
            let DataType::Map(key_ty, value_ty) = ty else { return Err(mismatch("a map", ty, "MAP")) };
            return Ok(ProtobufFieldShape::Map { key: kind(pool, key, key_ty)?, value: kind(pool, value, value_ty)? });
        }
        let DataType::Array(item) = ty else { return Err(mismatch("repeated", ty, "ARRAY")) };
        let kind = kind(pool, field, item)?;
        let packed = kind.is_numeric() && field.packed().unwrap_or(syntax.packs());
        return Ok(ProtobufFieldShape::Repeated { kind, packed });
    }

    let kind = kind(pool, field, ty)?;
    let presence =
        syntax.tracks_presence() || kind.is_message() || field.oneof_index.is_some() || field.proto3_optional();
    let default = match field.default_value.as_deref() {
        Some(text) => default::parse(&kind, text)
            .ok_or_else(|| format!("the protobuf field's default '{text}' cannot be read"))?,
        None => match &kind {
            ProtobufType::Enum(values) => {
                ProtobufDefault::Int(values.declared.first().map_or(0, |(number, _)| i64::from(*number)))
            }
            _ => ProtobufDefault::Zero,
        },
    };
    Ok(ProtobufFieldShape::Single { kind, presence, default })
}

fn mismatch(what: &str, found: &DataType, expected: &str) -> Mismatch {
    format!("the field is {what} and the column is {found}, expected {expected}").into()
}

fn kind(pool: &DescriptorIndex, field: &FieldDescriptor, ty: &DataType) -> Result<ProtobufType, Mismatch> {
    use DataType as T;
    const INTEGER: &str = "TINYINT, SMALLINT, INT, BIGINT or DECIMAL(p, 0)";
    let integer = matches!(ty, T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Decimal { scale: 0, .. });
    let float = matches!(ty, T::Float32 | T::Float64);
    let name = field.type_name().trim_start_matches('.');

    let (kind, fits, what, expected) = match field.ty()? {
        DescriptorFieldType::Double => (ProtobufType::Double, *ty == T::Float64, "a double", "DOUBLE"),
        DescriptorFieldType::Float => (ProtobufType::Float, float, "a float", "FLOAT or DOUBLE"),
        DescriptorFieldType::Int32 => (ProtobufType::Int32, integer, "an int32", INTEGER),
        DescriptorFieldType::Int64 => (ProtobufType::Int64, integer, "an int64", INTEGER),
        DescriptorFieldType::Uint32 => (ProtobufType::Uint32, integer, "a uint32", INTEGER),
        DescriptorFieldType::Uint64 => (ProtobufType::Uint64, integer, "a uint64", INTEGER),
        DescriptorFieldType::Sint32 => (ProtobufType::Sint32, integer, "a sint32", INTEGER),
        DescriptorFieldType::Sint64 => (ProtobufType::Sint64, integer, "a sint64", INTEGER),
        DescriptorFieldType::Fixed32 => (ProtobufType::Fixed32, integer, "a fixed32", INTEGER),
        DescriptorFieldType::Fixed64 => (ProtobufType::Fixed64, integer, "a fixed64", INTEGER),
        DescriptorFieldType::Sfixed32 => (ProtobufType::Sfixed32, integer, "an sfixed32", INTEGER),
        DescriptorFieldType::Sfixed64 => (ProtobufType::Sfixed64, integer, "an sfixed64", INTEGER),
        DescriptorFieldType::Bool => (ProtobufType::Bool, *ty == T::Boolean, "a bool", "BOOLEAN"),
        DescriptorFieldType::String => (ProtobufType::String, *ty == T::String, "a string", "STRING"),
        DescriptorFieldType::Bytes => (ProtobufType::Bytes, *ty == T::Bytes, "bytes", "BYTES"),
        DescriptorFieldType::Enum => (
            ProtobufType::Enum(ProtobufEnum::new(pool.enumeration(name)?)),
            *ty == T::String || integer,
            "an enum",
            "STRING or INT",
        ),
        DescriptorFieldType::Group => {
            return Err("the field is a group, which is not supported (a deprecated protobuf feature)".into());
        }
        DescriptorFieldType::Message if name == "google.protobuf.Timestamp" && ty.is_timestamp() => {
            (ProtobufType::Timestamp, true, "", "")
        }
        DescriptorFieldType::Message => match ty {
            T::Row(fields) => {
                return compile_message(pool, name, &Schema::new(fields.clone())).map(ProtobufType::Message);
            }
            _ if name.strip_prefix("google.protobuf.").is_some_and(|name| WRAPPERS.contains(&name)) => {
                let fields = &pool.message(name)?.0.field;
                let is_value = |field: &&FieldDescriptor| field.number() == 1 && field.type_name().is_empty();
                let value = fields
                    .iter()
                    .find(is_value)
                    .ok_or_else(|| format!("the protobuf message {name} has no scalar field 1"))?;
                return Ok(ProtobufType::Wrapper(Box::new(kind(pool, value, ty)?)));
            }
            _ if name == "google.protobuf.Timestamp" => {
                return Err(mismatch("a google.protobuf.Timestamp", ty, "TIMESTAMP_LTZ, TIMESTAMP or ROW"));
            }
            _ => return Err(mismatch(&format!("a message {name}"), ty, "ROW")),
        },
    };
    if fits { Ok(kind) } else { Err(mismatch(what, ty, expected)) }
}

#[cfg(test)]
mod tests;
