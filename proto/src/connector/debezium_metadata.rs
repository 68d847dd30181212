//! The METADATA columns that `debezium-json` adds to a Kafka table, with Flink's keys.

use crate::schema::DataType;

/// A property of a Debezium change event that a METADATA column can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DebeziumMetadata {
    /// The key in `METADATA FROM '…'`.
    pub key: &'static str,
    /// The name of the JSON field.
    pub field: &'static str,
    /// Whether the field belongs to the event's `source` object rather than to the event itself.
    pub is_in_source: bool,
}

impl DebeziumMetadata {
    pub const ALL: &[DebeziumMetadata] = &[
        DebeziumMetadata { key: "value.ingestion-timestamp", field: "ts_ms", is_in_source: false },
        DebeziumMetadata { key: "value.source.timestamp", field: "ts_ms", is_in_source: true },
        DebeziumMetadata { key: "value.source.database", field: "db", is_in_source: true },
        DebeziumMetadata { key: "value.source.schema", field: "schema", is_in_source: true },
        DebeziumMetadata { key: "value.source.table", field: "table", is_in_source: true },
    ];

    pub fn from_key(key: &str) -> Option<DebeziumMetadata> {
        DebeziumMetadata::ALL.iter().copied().find(|metadata| metadata.key == key)
    }

    /// Checks the type of the METADATA column. The error lists the accepted types.
    pub fn check_type(&self, ty: &DataType) -> Result<(), &'static str> {
        match self.field {
            "ts_ms" if ty.is_timestamp() || *ty == DataType::Int64 => Ok(()),
            "ts_ms" => Err("TIMESTAMP_LTZ(3), TIMESTAMP(3) or BIGINT (milliseconds)"),
            _ if *ty == DataType::String => Ok(()),
            _ => Err("STRING"),
        }
    }
}
