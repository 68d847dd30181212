//! Conversions of the options of message formats.

use super::enumeration::known;
use super::fault::{Fault, required, template};
use super::generated::plan as wire;
use super::message::message;
use crate::connector::{Avro, AvroConfluent, DebeziumJson, Protobuf, Raw, RegistryAuth};

message!(Raw { on_error: known, big_endian, text });
message!(DebeziumJson { json: required, schema_include });
message!(Protobuf { on_error: known, message, descriptor, read_defaults, null_string });
message!(Avro { on_error: known, legacy_timestamps });

impl From<&AvroConfluent> for wire::AvroConfluent {
    fn from(confluent: &AvroConfluent) -> wire::AvroConfluent {
        let AvroConfluent { avro, url, subject, auth } = confluent;
        let (basic, bearer) = match auth {
            RegistryAuth::None => (None, None),
            RegistryAuth::Basic(user) => (Some(user.as_str().to_owned()), None),
            RegistryAuth::Bearer(token) => (None, Some(token.as_str().to_owned())),
        };
        wire::AvroConfluent { avro: Some(avro.into()), url: url.clone(), subject: subject.clone(), basic, bearer }
    }
}

impl TryFrom<wire::AvroConfluent> for AvroConfluent {
    type Error = Fault;

    fn try_from(confluent: wire::AvroConfluent) -> Result<AvroConfluent, Fault> {
        let auth = match (confluent.basic, confluent.bearer) {
            (None, None) => RegistryAuth::None,
            (Some(user), None) => RegistryAuth::Basic(template(user, "basic")?),
            (None, Some(token)) => RegistryAuth::Bearer(template(token, "bearer")?),
            (Some(_), Some(_)) => return Err(Fault::new("bearer", "is set beside basic")),
        };
        let avro = required(confluent.avro, "avro")?;
        Ok(AvroConfluent { avro, url: confluent.url, subject: confluent.subject, auth })
    }
}
