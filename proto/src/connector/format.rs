//! The properties of a table's format on which plans depend.

use super::records::DEBEZIUM_AVRO;
use super::{OnError, TableFormat};

impl TableFormat {
    pub const fn name(&self) -> &'static str {
        match self {
            TableFormat::Json(_) => "json",
            TableFormat::Csv(_) => "csv",
            TableFormat::ChangelogJson(_) => "changelog-json",
            TableFormat::Raw(_) => "raw",
            TableFormat::DebeziumJson(_) => "debezium-json",
            TableFormat::CanalJson(_) => "canal-json",
            TableFormat::Protobuf(_) => "protobuf",
            TableFormat::Avro(_) => "avro",
            TableFormat::AvroConfluent(_) => "avro-confluent",
            TableFormat::DebeziumAvro(_) => DEBEZIUM_AVRO,
            TableFormat::Telemetry(telemetry) => telemetry.format.name(),
        }
    }

    /// Whether a source table in this format is a changelog, whose last physical column is `_op`.
    pub const fn reads_changelog(&self) -> bool {
        matches!(self, TableFormat::DebeziumJson(_) | TableFormat::DebeziumAvro(_) | TableFormat::CanalJson(_))
    }

    /// Whether the format accepts an update without the old row, because changes are applied by PRIMARY KEY.
    pub const fn is_keyed(&self) -> bool {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed,
            TableFormat::DebeziumAvro(debezium) => debezium.is_keyed,
            _ => false,
        }
    }

    /// Sets [`TableFormat::is_keyed`] in Debezium's formats.
    pub fn set_keyed(&mut self, is_keyed: bool) {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed = is_keyed,
            TableFormat::DebeziumAvro(debezium) => debezium.is_keyed = is_keyed,
            _ => {}
        }
    }

    /// Whether changes are applied in the order of their arrival, so that files must be read one after the other.
    pub const fn is_ordered(&self) -> bool {
        match self {
            TableFormat::DebeziumJson(debezium) => debezium.is_keyed,
            other => other.reads_changelog(),
        }
    }

    /// Whether the format writes each row's change kind (insert, update, delete). If so, its input has the row kind
    /// column `_op` even if the query is insert-only.
    pub const fn writes_changelog(&self) -> bool {
        matches!(self, TableFormat::ChangelogJson(_)) || self.reads_changelog()
    }

    /// Whether fields are identified by position, so that none can be omitted, rather than by name.
    pub const fn is_positional(&self) -> bool {
        matches!(self, TableFormat::Csv(_) | TableFormat::Raw(_) | TableFormat::Avro(_))
    }

    /// Makes the format skip a row with a bad field instead of setting the field to NULL. Used if a table for bad rows
    /// (`'error.table'`) receives the whole row.
    pub fn skip_errors(&mut self) {
        *self.on_error_mut() = OnError::Skip;
    }

    pub fn on_error_mut(&mut self) -> &mut OnError {
        match self {
            TableFormat::Json(json) | TableFormat::ChangelogJson(json) => &mut json.on_error,
            TableFormat::Csv(csv) => &mut csv.on_error,
            TableFormat::Raw(raw) => &mut raw.on_error,
            TableFormat::DebeziumJson(debezium) => &mut debezium.json.on_error,
            TableFormat::CanalJson(canal) => &mut canal.json.on_error,
            TableFormat::Protobuf(protobuf) => &mut protobuf.on_error,
            TableFormat::Avro(avro) => &mut avro.on_error,
            TableFormat::AvroConfluent(confluent) => &mut confluent.avro.on_error,
            TableFormat::DebeziumAvro(debezium) => &mut debezium.confluent.avro.on_error,
            TableFormat::Telemetry(telemetry) => &mut telemetry.on_error,
        }
    }
}
