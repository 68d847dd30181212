//! Conversions of lookup joins: keys, connectors and cache options.

use super::enumeration::{enumeration, known};
use super::fault::{Fault, chosen, list, narrow, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::lookup_key;
use super::message::{frozen, message, oneof};
use super::newer;
use crate::connector::lookup::{HttpLookup, LookupCache, LookupConnector, LookupOptions, RedisLookup, RedisLookupMode};
use crate::plan::{LookupJoin, LookupKey, LookupValue};

enumeration!(RedisLookupMode: String, Hash);

message!(LookupJoin {
    table,
    connector: required,
    format: optional(nested),
    options: required,
    kind: known,
    keys: list,
    right: required,
    filter: optional(nested),
});

impl From<&LookupKey> for wire::LookupKey {
    fn from(key: &LookupKey) -> wire::LookupKey {
        use lookup_key::Value;
        let value = match &key.value {
            LookupValue::Column(index) => Value::Column(*index as u64),
            LookupValue::Constant(scalar) => Value::Constant(scalar.into()),
        };
        wire::LookupKey { field: Some((&key.field).into()), value: Some(value) }
    }
}

impl TryFrom<wire::LookupKey> for LookupKey {
    type Error = Fault;

    fn try_from(key: wire::LookupKey) -> Result<LookupKey, Fault> {
        use lookup_key::Value;
        let value = match chosen(key.value, "value", "column, constant")? {
            Value::Column(index) => LookupValue::Column(narrow(index, "column")?),
            Value::Constant(scalar) => LookupValue::Constant(nested(scalar, "constant")?),
        };
        Ok(LookupKey { field: required(key.field, "field")?, value })
    }
}

oneof!(LookupConnector in lookup_connector { redis: Redis, http: Http, described: Described });

impl From<&LookupConnector> for wire::LookupConnector {
    fn from(connector: &LookupConnector) -> wire::LookupConnector {
        let kind = Some(connector.into());
        let newer = newer::beside(connector, LookupConnector::try_from(kind.clone()));
        wire::LookupConnector { kind, newer }
    }
}

impl TryFrom<wire::LookupConnector> for LookupConnector {
    type Error = Fault;

    fn try_from(connector: wire::LookupConnector) -> Result<LookupConnector, Fault> {
        newer::with(LookupConnector::try_from(connector.kind)?, &connector.newer)
    }
}

frozen!(RedisLookup { server: required, mode: known, key_prefix, key_separator });
frozen!(HttpLookup { url: template, headers: list, connect_timeout_ms, request_timeout_ms, response_bytes_max });
message!(LookupOptions {
    cache: optional(nested),
    max_retries,
    capacity,
    timeout_ms,
    missing_retries,
    missing_delay_ms
});
message!(LookupCache { rows_max, bytes_max, expire_after_write_ms, expire_after_access_ms, missing_keys });
