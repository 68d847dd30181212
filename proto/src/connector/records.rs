//! Options of the message formats `raw`, `debezium-json`, `protobuf` and the Avro formats, with Flink's names.

use super::charset::TextCharset;
use super::{JsonOptions, OnError};
use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

/// Options of the `raw` format, in which one column is the whole message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RawOptions {
    pub on_error: OnError,
    /// `'raw.endianness'` of binary numbers, default big.
    pub big_endian: bool,
    /// `'raw.encoding'` of BOOLEAN and numbers: text (`ON`, `21.5`) or binary. `None`: not set, which means binary, as in Flink.
    pub text: Option<bool>,
    /// `'raw.charset'`. The default, UTF-8, is `Auto`.
    #[serde(default)]
    pub charset: TextCharset,
}

/// Options of `debezium-json`, whose change events look like `{"before":…,"after":…,"op":"u"}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DebeziumJsonOptions {
    pub json: JsonOptions,
    /// `'debezium-json.schema-include'`: each message is an object with the fields `schema` and `payload`, and
    /// `payload` holds the change event.
    pub schema_include: bool,
    /// Set by the planner if the changes are applied by PRIMARY KEY, so that an update needs no old row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_keyed: bool,
}

/// The options of a table in the `protobuf` format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProtobufOptions {
    pub on_error: OnError,
    /// `'protobuf.message-class-name'`: full name of the message, `package.Message`.
    pub message: String,
    /// The protobuf descriptor of the message type and its dependencies. It is embedded so that
    /// workers need no descriptor file.
    pub descriptor: String,
    /// `'protobuf.read-default-values'`: an unset field has its default value instead of NULL.
    pub read_defaults: bool,
    /// `'protobuf.write-null-string-literal'`: text for NULL in arrays and maps of strings.
    pub null_string: String,
}

/// Options of `avro`: bare binary datums, whose schema is derived from the table's columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AvroOptions {
    pub on_error: OnError,
    /// `'avro.timestamp_mapping.legacy'`, default true: TIMESTAMP is written as the Avro logical type `timestamp-*`, not as
    /// `local-timestamp-*`.
    pub legacy_timestamps: bool,
}

/// Options of `avro-confluent`: datums prefixed with their schema's id in a schema registry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AvroConfluentOptions {
    pub avro: AvroOptions,
    /// The registry's URL, without a trailing `/`.
    pub url: String,
    /// The subject under which a sink registers its schema.
    pub subject: Option<String>,
    pub auth: SchemaRegistryAuth,
    /// The declared Avro schema, as JSON. `None`: it is derived from the columns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
}

pub const DEBEZIUM_AVRO: &str = "debezium-avro-confluent";

/// Options of `debezium-avro-confluent`: Debezium's change events, encoded as in `avro-confluent`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DebeziumAvroOptions {
    pub confluent: AvroConfluentOptions,
    /// See [`DebeziumJsonOptions::is_keyed`].
    pub is_keyed: bool,
}

/// The credentials for a Confluent schema registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaRegistryAuth {
    None,
    /// HTTP basic authentication, with a secret of the form `user:password`.
    Basic(SecretTemplate),
    Bearer(SecretTemplate),
}
