//! Conversions of the options of message formats.

use super::enumeration::known;
use super::fault::{WireError, required, template};
use super::generated::plan as wire;
use super::message::message;
use crate::connector::{
    AvroConfluentOptions, AvroOptions, CanalJsonOptions, DebeziumAvroOptions, DebeziumJsonOptions, ProtobufOptions,
    RawOptions, SchemaRegistryAuth,
};

message!(RawOptions as Raw { on_error: known, big_endian, text, charset: or_default(known) });
message!(DebeziumJsonOptions as DebeziumJson { json: required, schema_include, is_keyed });
message!(DebeziumAvroOptions as DebeziumAvro { confluent: required, is_keyed });
message!(CanalJsonOptions as CanalJson { json: required, database_pattern, table_pattern });
message!(ProtobufOptions as Protobuf { on_error: known, message, descriptor, read_defaults, null_string });
message!(AvroOptions as Avro { on_error: known, legacy_timestamps });

impl From<&AvroConfluentOptions> for wire::AvroConfluent {
    fn from(confluent: &AvroConfluentOptions) -> wire::AvroConfluent {
        let AvroConfluentOptions { avro, url, subject, auth, schema } = confluent;
        let (basic, bearer) = match auth {
            SchemaRegistryAuth::None => (None, None),
            SchemaRegistryAuth::Basic(user) => (Some(user.as_str().to_owned()), None),
            SchemaRegistryAuth::Bearer(token) => (None, Some(token.as_str().to_owned())),
        };

        wire::AvroConfluent {
            avro: Some(avro.into()),
            url: url.clone(),
            subject: subject.clone(),
            basic,
            bearer,
            schema: schema.clone(),
        }
    }
}

impl TryFrom<wire::AvroConfluent> for AvroConfluentOptions {
    type Error = WireError;

    fn try_from(confluent: wire::AvroConfluent) -> Result<AvroConfluentOptions, WireError> {
        let auth = match (confluent.basic, confluent.bearer) {
            (None, None) => SchemaRegistryAuth::None,
            (Some(user), None) => SchemaRegistryAuth::Basic(template(user, "basic")?),
            (None, Some(token)) => SchemaRegistryAuth::Bearer(template(token, "bearer")?),
            (Some(_), Some(_)) => {
                return Err(WireError::new(
                    "bearer",
                    "is set together with basic authentication, but only one kind of authentication is allowed",
                ));
            }
        };

        let avro = required(confluent.avro, "avro")?;
        Ok(AvroConfluentOptions {
            avro,
            url: confluent.url,
            subject: confluent.subject,
            auth,
            schema: confluent.schema,
        })
    }
}
