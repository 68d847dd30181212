//! Resolves a writer's schema against the columns: how each value is read is decided once.
//!
//! Fields are found by name. Fields without a column are skipped, and columns without a field are NULL. Numbers are
//! widened as Avro allows. What cannot be resolved is an error before any row is read; in a union it is an error only
//! when that branch occurs. A declared schema adds aliases and default values.

use super::declared::DeclaredType;
use crate::avro_schema::schema::{AvroLogicalType, AvroNamedType, AvroType, ParsedAvroSchema};
use ef_proto::schema::{DataType, Field, TimestampUnit};

/// How an Avro value is converted to the type of its table column.
pub enum AvroValueReader {
    Null,
    Boolean,
    /// An int or long, read into an integer column.
    Whole,
    /// An int or long, read into a FLOAT or DOUBLE column.
    WholeToFloat,
    Float,
    Double,
    /// A string or bytes, read into a STRING column.
    Text,
    /// A string in ISO 8601, read into a timestamp column.
    TimestampString,
    Bytes,
    Fixed(usize),
    /// A 16-byte fixed with the logical type `uuid`, read into a STRING column.
    Uuid,
    /// An enum with these symbols, read into a STRING column.
    Enum(Vec<String>),
    Date,
    /// An Avro time of day, read into a TIME column. It is divided by the given number to get milliseconds.
    Time(i64),
    /// A timestamp. The Avro value is multiplied by the first number and divided by the second to get the column's unit.
    Ticks(i64, i64),
    /// A decimal, stored as Avro `bytes` or as a `fixed` of the given length. The unscaled value is multiplied by the
    /// second number to get the column's scale.
    Decimal(Option<usize>, i128),
    Array(Box<AvroValueReader>),
    Map(Box<AvroValueReader>),
    Union(Vec<Result<AvroValueReader, String>>),
    Record(ResolvedAvroRecord),
}

/// How the fields of an Avro writer's record are read into the table's columns.
pub struct ResolvedAvroRecord {
    /// The fields in the writer's order, then the columns without a field: name, and how their values are read.
    pub steps: Vec<(String, AvroFieldAction)>,
}

/// Whether a field of an Avro record is read into a column, or skipped.
pub enum AvroFieldAction {
    Column(usize, AvroValueReader),
    /// Reads the column from this datum, because the writer has no such field.
    Default(usize, AvroValueReader, Vec<u8>),
    Skip(AvroType),
}

/// Resolves the writer's schema of a message against the table's columns.
pub fn rows(
    schema: &ParsedAvroSchema,
    columns: &[Field],
    declared: Option<DeclaredType>,
) -> Result<ResolvedAvroRecord, String> {
    resolve_record(schema, find_root_fields(schema)?, columns, declared)
}

/// Returns the fields of the top-level record, which may be nullable.
pub fn find_root_fields(schema: &ParsedAvroSchema) -> Result<&[(String, AvroType)], String> {
    schema
        .find_fields(schema.root.split_nullable().1)
        .ok_or_else(|| format!("the schema's top-level type is {}, expected a record", schema.name_of(&schema.root)))
}

pub fn resolve_record(
    schema: &ParsedAvroSchema,
    fields: &[(String, AvroType)],
    columns: &[Field],
    declared: Option<DeclaredType>,
) -> Result<ResolvedAvroRecord, String> {
    let declared: Vec<Option<DeclaredType>> = columns.iter().map(|column| declared?.find_field(&column.name)).collect();
    let mut missing: Vec<usize> =
        (0..columns.len()).filter(|index| fields.iter().all(|(name, _)| *name != columns[*index].name)).collect();

    let mut steps = Vec::with_capacity(fields.len());
    for (name, ty) in fields {
        let index = columns.iter().position(|column| column.name == *name).or_else(|| {
            let renamed =
                missing.iter().position(|index| declared[*index].is_some_and(|field| field.has_alias(name)))?;
            Some(missing.remove(renamed))
        });

        let step = match index {
            Some(index) => {
                let column = &columns[index];
                let node = node(schema, ty, &column.ty, column.nullable, declared[index]);
                AvroFieldAction::Column(index, node.map_err(|what| format!("field '{name}': {what}"))?)
            }
            None => AvroFieldAction::Skip(ty.clone()),
        };
        steps.push((name.clone(), step));
    }

    for index in missing {
        steps.push((columns[index].name.clone(), resolve_missing_field(index, &columns[index], declared[index])?));
    }
    Ok(ResolvedAvroRecord { steps })
}

fn resolve_missing_field(
    index: usize,
    column: &Field,
    declared: Option<DeclaredType>,
) -> Result<AvroFieldAction, String> {
    if let Some(field) = declared
        && let Some(datum) = field.encode_default().map_err(|what| format!("field '{}': {what}", column.name))?
    {
        let reader = node(field.schema, field.ty, &column.ty, column.nullable, None)?;
        return Ok(AvroFieldAction::Default(index, reader, datum));
    }

    if !column.nullable {
        return Err(format!("column `{}` is NOT NULL, and the writer's schema has no such field", column.name));
    }
    Ok(AvroFieldAction::Column(index, AvroValueReader::Null))
}

fn node(
    schema: &ParsedAvroSchema,
    ty: &AvroType,
    column: &DataType,
    nullable: bool,
    declared: Option<DeclaredType>,
) -> Result<AvroValueReader, String> {
    use DataType as T;
    let refused = || Err(format!("a {} cannot be read into a column of {column}", schema.name_of(ty)));
    let whole = matches!(column, T::Int8 | T::Int16 | T::Int32 | T::Int64);
    let float = matches!(column, T::Float32 | T::Float64);

    Ok(match (ty, column) {
        (AvroType::Union(branches), _) => {
            let nodes: Vec<_> =
                branches.iter().map(|branch| node(schema, branch, column, nullable, declared)).collect();
            if nodes.iter().all(Result::is_err) {
                return Err(nodes.into_iter().find_map(Result::err).unwrap_or_default());
            }
            let values = branches.iter().zip(&nodes).filter(|(branch, _)| **branch != AvroType::Null);
            if let Some((_, Err(what))) =
                values.clone().next().filter(|_| values.clone().all(|(_, node)| node.is_err()))
            {
                return Err(what.clone());
            }
            AvroValueReader::Union(nodes)
        }
        (AvroType::Null, _) if nullable => AvroValueReader::Null,
        (AvroType::Null, _) => return Err("the value is null, and the column is NOT NULL".into()),
        (AvroType::Boolean, T::Boolean) => AvroValueReader::Boolean,
        (AvroType::Int(AvroLogicalType::None), _) if whole => AvroValueReader::Whole,
        (AvroType::Long(AvroLogicalType::None), T::Int64) => AvroValueReader::Whole,
        (AvroType::Int(AvroLogicalType::None) | AvroType::Long(AvroLogicalType::None), _) if float => {
            AvroValueReader::WholeToFloat
        }
        (AvroType::Float, _) if float => AvroValueReader::Float,
        (AvroType::Double, T::Float64) => AvroValueReader::Double,
        (AvroType::String | AvroType::Bytes(AvroLogicalType::None), T::String) => AvroValueReader::Text,
        (AvroType::String | AvroType::Bytes(_), T::Bytes) => AvroValueReader::Bytes,
        (AvroType::Int(AvroLogicalType::None | AvroLogicalType::Date), T::Date) => AvroValueReader::Date,
        (AvroType::Int(AvroLogicalType::None | AvroLogicalType::TimeMillis), T::Time) => AvroValueReader::Time(1),
        (AvroType::Long(AvroLogicalType::TimeMicros), T::Time) => AvroValueReader::Time(1_000),
        (AvroType::Long(AvroLogicalType::TimeNanos), T::Time) => AvroValueReader::Time(1_000_000),
        (AvroType::TimestampString, T::String) => AvroValueReader::Text,
        (AvroType::TimestampString, T::Timestamp(_) | T::TimestampLtz(_)) => AvroValueReader::TimestampString,
        // A number without a logical type has the column's own unit, as in Flink.
        (AvroType::Long(AvroLogicalType::None), T::Timestamp(_) | T::TimestampLtz(_)) => AvroValueReader::Ticks(1, 1),
        (AvroType::Long(AvroLogicalType::Timestamp(from)), T::Timestamp(to) | T::TimestampLtz(to)) => ticks(*from, *to),
        // An Avro number can be read into an integer column whatever its logical type.
        (AvroType::Int(_), T::Int32 | T::Int64) | (AvroType::Long(_), T::Int64) => AvroValueReader::Whole,
        (AvroType::Bytes(AvroLogicalType::Decimal { scale: from, .. }), T::Decimal { scale, .. }) => {
            AvroValueReader::Decimal(None, rescale(*from, *scale)?)
        }
        (AvroType::Array(item), T::Array(to)) => AvroValueReader::Array(node(schema, item, to, true, declared)?.into()),
        (AvroType::Map(value), T::Map(key, to)) if **key == T::String => {
            AvroValueReader::Map(node(schema, value, to, true, declared)?.into())
        }
        (AvroType::Named(at), _) => match (&schema.named[*at], column) {
            (AvroNamedType::Record(fields), T::Row(columns)) => {
                AvroValueReader::Record(resolve_record(schema, fields, columns, declared)?)
            }
            (AvroNamedType::Enum(symbols), T::String) => AvroValueReader::Enum(symbols.clone()),
            (AvroNamedType::Fixed(size, AvroLogicalType::Decimal { scale: from, .. }), T::Decimal { scale, .. }) => {
                AvroValueReader::Decimal(Some(*size), rescale(*from, *scale)?)
            }
            (AvroNamedType::Fixed(_, AvroLogicalType::Uuid), T::String) => AvroValueReader::Uuid,
            (AvroNamedType::Fixed(size, _), T::Bytes) => AvroValueReader::Fixed(*size),
            _ => return refused(),
        },
        _ => return refused(),
    })
}

fn ticks(from: TimestampUnit, to: TimestampUnit) -> AvroValueReader {
    let from = from.per_milli();
    let to = to.per_milli();
    if to >= from { AvroValueReader::Ticks(to / from, 1) } else { AvroValueReader::Ticks(1, from / to) }
}

fn rescale(from: u32, to: i8) -> Result<i128, String> {
    let up = u32::try_from(to).ok().and_then(|to| to.checked_sub(from));
    let factor = up.and_then(|up| 10i128.checked_pow(up));
    factor.ok_or_else(|| {
        format!(
            "an Avro decimal with {from} digits after its point does not fit a column with {to} digits after its point"
        )
    })
}
