//! Matches a declared Avro schema with a table's columns, and describes how each value is written.
//!
//! The planner and the sink run the same matching, so a schema that is accepted can be written. Fields and columns are
//! paired by name, and each must have a partner.

use super::schema::{self, AvroLogicalType, AvroNamedType, AvroType, ParsedAvroSchema};
use ef_proto::schema::{DataType, Field, Schema};

/// How a value that may be nullable is written.
#[derive(Debug)]
pub struct AvroLayout {
    /// The value's branch, 0 or 1, in a union whose other branch is null. `None`: the type is not a union.
    pub branch: Option<usize>,
    pub encoding: AvroEncoding,
}

/// How a value that is not NULL is written.
#[derive(Debug)]
pub enum AvroEncoding {
    /// The encoding of this scalar type in a derived schema.
    Derived(DataType),
    /// A time or timestamp, multiplied by this factor.
    Scaled(i64),
    Enum(Vec<String>),
    /// Bytes or a decimal of this size.
    Fixed(usize),
    Array(Box<AvroLayout>),
    Map(Box<AvroLayout>),
    Record(Vec<AvroFieldLayout>),
}

/// A field of a record, and the index of its column.
#[derive(Debug)]
pub struct AvroFieldLayout {
    pub name: String,
    pub column: usize,
    pub layout: AvroLayout,
}

impl AvroLayout {
    /// Returns the fields of a record in the schema's order. Other types have none.
    pub fn list_fields(&self) -> &[AvroFieldLayout] {
        match &self.encoding {
            AvroEncoding::Record(fields) => fields,
            _ => &[],
        }
    }

    /// Checks that the fields of nullable columns accept null. Nested values are checked when they are written.
    pub fn check_nullability(&self, columns: &Schema) -> Result<(), String> {
        for field in self.list_fields() {
            if field.layout.branch.is_none() && columns.fields[field.column].nullable {
                return Err(format!(
                    "field '{}': found a type without null, expected a union with null, or a NOT NULL column",
                    field.name
                ));
            }
        }
        Ok(())
    }
}

/// Matches the schema of `avro-confluent`, given as JSON.
pub fn match_rows(json: &str, columns: &Schema) -> Result<AvroLayout, String> {
    let avro = ParsedAvroSchema::parse(json)?;
    match_type(&avro, &avro.root, &DataType::Row(columns.fields.clone()))
}

/// Matches the schema of `debezium-avro-confluent`, given as JSON.
pub fn match_envelope(json: &str, columns: &Schema) -> Result<AvroLayout, String> {
    let avro = ParsedAvroSchema::parse_debezium(json)?;
    let envelope = match_type(&avro, &avro.root, &DataType::Row(schema::build_envelope(columns).fields))?;

    if let Some(row) = envelope.list_fields().iter().find(|field| field.name != "op" && field.layout.branch.is_none()) {
        return Err(format!("field '{}': found record, expected a union of null and a record", row.name));
    }
    Ok(envelope)
}

fn match_type(avro: &ParsedAvroSchema, ty: &AvroType, column: &DataType) -> Result<AvroLayout, String> {
    let (branch, ty) = ty.split_nullable();
    let encoding = match (ty, column) {
        (_, DataType::Row(columns)) => {
            let fields =
                avro.find_fields(ty).ok_or_else(|| format!("found {}, expected a record", avro.name_of(ty)))?;
            AvroEncoding::Record(match_fields(avro, fields, columns)?)
        }
        (AvroType::Array(item), DataType::Array(to)) => AvroEncoding::Array(Box::new(match_type(avro, item, to)?)),
        (AvroType::Map(value), DataType::Map(_, to)) => AvroEncoding::Map(Box::new(match_type(avro, value, to)?)),
        _ => match_scalar(avro, ty, column).ok_or_else(|| {
            format!("found {}, expected {} for {column}", avro.name_of(ty), schema::ty(column, "row", true))
        })?,
    };
    Ok(AvroLayout { branch, encoding })
}

fn match_fields(
    avro: &ParsedAvroSchema,
    fields: &[(String, AvroType)],
    columns: &[Field],
) -> Result<Vec<AvroFieldLayout>, String> {
    let mut layouts = Vec::with_capacity(fields.len());
    for (name, ty) in fields {
        let Some(column) = columns.iter().position(|column| column.name == *name) else {
            let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
            return Err(format!("found the field '{name}', expected only '{}'", names.join("', '")));
        };
        let layout = match_type(avro, ty, &columns[column].ty).map_err(|error| format!("field '{name}': {error}"))?;
        layouts.push(AvroFieldLayout { name: name.clone(), column, layout });
    }

    match columns.iter().find(|column| fields.iter().all(|(name, _)| *name != column.name)) {
        Some(column) => Err(format!("found no field '{}', expected one for {}", column.name, column.ty)),
        None => Ok(layouts),
    }
}

fn match_scalar(avro: &ParsedAvroSchema, ty: &AvroType, column: &DataType) -> Option<AvroEncoding> {
    use AvroLogicalType as Logical;

    Some(match (ty, column) {
        (AvroType::Boolean, DataType::Boolean)
        | (AvroType::Int(Logical::None), DataType::Int8 | DataType::Int16)
        | (AvroType::Int(_), DataType::Int32)
        | (AvroType::Long(_), DataType::Int64)
        | (AvroType::Float, DataType::Float32)
        | (AvroType::Double, DataType::Float64)
        | (AvroType::String | AvroType::TimestampString, DataType::String)
        | (AvroType::Bytes(Logical::None), DataType::Bytes)
        | (AvroType::Int(Logical::Date), DataType::Date)
        | (AvroType::Int(Logical::TimeMillis), DataType::Time) => AvroEncoding::Derived(column.clone()),
        (AvroType::Bytes(logical), _) if is_same_decimal(*logical, column) => AvroEncoding::Derived(column.clone()),
        (AvroType::Long(Logical::TimeMicros), DataType::Time) => AvroEncoding::Scaled(1_000),
        (AvroType::Long(Logical::TimeNanos), DataType::Time) => AvroEncoding::Scaled(1_000_000),
        (AvroType::Long(Logical::Timestamp(to)), DataType::Timestamp(from) | DataType::TimestampLtz(from))
            if to.per_milli() >= from.per_milli() =>
        {
            AvroEncoding::Scaled(to.per_milli() / from.per_milli())
        }
        (AvroType::Named(index), _) => match (&avro.named[*index], column) {
            (AvroNamedType::Enum(symbols), DataType::String) => AvroEncoding::Enum(symbols.clone()),
            (AvroNamedType::Fixed(size, Logical::None | Logical::Uuid), DataType::Bytes) => AvroEncoding::Fixed(*size),
            // The upper bound limits the padding of each value.
            (AvroNamedType::Fixed(size @ 1..=64, logical), _) if is_same_decimal(*logical, column) => {
                AvroEncoding::Fixed(*size)
            }
            _ => return None,
        },
        _ => return None,
    })
}

fn is_same_decimal(logical: AvroLogicalType, column: &DataType) -> bool {
    let DataType::Decimal { precision, scale } = column else { return false };
    u32::try_from(*scale)
        .is_ok_and(|scale| logical == AvroLogicalType::Decimal { precision: u32::from(*precision), scale })
}
