//! The columns that an `opcua` table may declare.

use ef_formats::options::telemetry::position_of;
use ef_proto::schema::{DataType, Field, Schema};

/// The METADATA key of the time at which the worker has received a value.
pub const RECEIVED_TIME: &str = "received-time";

/// What a column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadingColumn {
    NodeId,
    Path,
    Value,
    Datatype,
    Status,
    Timestamp,
    SourceTimestamp,
    ReceivedTime,
}

const COLUMNS: [(&str, ReadingColumn); 7] = [
    ("node_id", ReadingColumn::NodeId),
    ("path", ReadingColumn::Path),
    ("value", ReadingColumn::Value),
    ("datatype", ReadingColumn::Datatype),
    ("status", ReadingColumn::Status),
    ("timestamp", ReadingColumn::Timestamp),
    ("source_timestamp", ReadingColumn::SourceTimestamp),
];

pub fn check_columns(columns: &Schema) -> Result<(), String> {
    columns.fields.iter().try_for_each(|field| identify_column(field).map(drop))
}

/// Finds a column by its name, and checks its type.
pub fn identify_column(field: &Field) -> Result<ReadingColumn, String> {
    use ReadingColumn::*;

    let name = &field.name;
    let names = COLUMNS.map(|(name, _)| name);
    let Some(position) = position_of(name, &names) else {
        return Err(format!(
            "connector 'opcua' has no column `{name}`; each row is one change of one node, with the columns {}",
            names.join(", ")
        ));
    };

    let (_, column) = COLUMNS[position];
    let expected = match column {
        NodeId | Path | Datatype | Status => (field.ty != DataType::String).then_some("STRING"),
        Timestamp | SourceTimestamp | ReceivedTime => (!field.ty.is_timestamp()).then_some("TIMESTAMP_LTZ(3)"),
        Value => (!is_value_type(&field.ty)).then_some("a number, BOOLEAN, STRING, BYTES, a timestamp or an ARRAY"),
    };
    if let Some(expected) = expected {
        return Err(format!("column `{name}` has the type {}, expected {expected}", field.ty));
    }
    if !field.nullable && matches!(column, Path | Value | Datatype | SourceTimestamp) {
        return Err(format!("column `{name}` can be NULL, so it cannot be NOT NULL or in a PRIMARY KEY"));
    }
    Ok(column)
}

fn is_value_type(ty: &DataType) -> bool {
    ty.is_numeric()
        || ty.is_timestamp()
        || matches!(ty, DataType::Boolean | DataType::String | DataType::Bytes | DataType::Array(_))
}
