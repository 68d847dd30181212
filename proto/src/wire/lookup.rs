//! Conversions of lookup joins: keys, connectors and cache options.

use super::enumeration::{enumeration, known};
use super::fault::{WireError, chosen, columns, list, narrow, nested, required, template};
use super::generated::plan as wire;
use super::generated::plan::lookup_key;
use super::message::{frozen, message, oneof};
use super::newer_options;
use crate::connector::lookup::{
    HttpLookupOptions, LookupCacheOptions, LookupConnector, LookupOptions, RedisLookupMode, RedisLookupOptions,
};
use crate::plan::{LookupJoin, LookupKey, LookupKeyValue};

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
    row_key: columns,
    ttl_ms,
});

impl From<&LookupKey> for wire::LookupKey {
    fn from(key: &LookupKey) -> wire::LookupKey {
        use lookup_key::Value;
        let value = match &key.value {
            LookupKeyValue::Column(index) => Value::Column(*index as u64),
            LookupKeyValue::Constant(scalar) => Value::Constant(scalar.into()),
        };
        wire::LookupKey { field: Some((&key.field).into()), value: Some(value) }
    }
}

impl TryFrom<wire::LookupKey> for LookupKey {
    type Error = WireError;

    fn try_from(key: wire::LookupKey) -> Result<LookupKey, WireError> {
        use lookup_key::Value;
        let value = match chosen(key.value, "value", "column, constant")? {
            Value::Column(index) => LookupKeyValue::Column(narrow(index, "column")?),
            Value::Constant(scalar) => LookupKeyValue::Constant(nested(scalar, "constant")?),
        };
        Ok(LookupKey { field: required(key.field, "field")?, value })
    }
}

oneof!(LookupConnector in lookup_connector { redis: Redis, http: Http, described: Described });

impl From<&LookupConnector> for wire::LookupConnector {
    fn from(connector: &LookupConnector) -> wire::LookupConnector {
        let kind = Some(connector.into());
        let newer = newer_options::beside(connector, LookupConnector::try_from(kind.clone()));
        wire::LookupConnector { kind, newer }
    }
}

impl TryFrom<wire::LookupConnector> for LookupConnector {
    type Error = WireError;

    fn try_from(connector: wire::LookupConnector) -> Result<LookupConnector, WireError> {
        newer_options::with(LookupConnector::try_from(connector.kind)?, &connector.newer)
    }
}

frozen!(RedisLookupOptions as RedisLookup { server: required, mode: known, key_prefix, key_separator });
frozen!(HttpLookupOptions as HttpLookup { url: template, headers: list, connect_timeout_ms, request_timeout_ms, response_bytes_max });
message!(LookupOptions {
    cache: optional(nested),
    max_retries,
    capacity,
    timeout_ms,
    missing_retries,
    missing_delay_ms
});
message!(LookupCacheOptions as LookupCache { rows_max, bytes_max, expire_after_write_ms, expire_after_access_ms, missing_keys });
