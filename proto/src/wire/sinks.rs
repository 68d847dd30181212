//! Conversions of the options of the Redis, HTTP and bridge connectors.

use super::enumeration::{enumeration, known};
use super::fault::{list, narrow, required, template};
use super::generated::plan as wire;
use super::message::{frozen, message};
use crate::connector::{
    BridgeGapPolicy, BridgeSinkOptions, BridgeSourceOptions, HttpBody, HttpMethod, HttpSinkOptions, OnClientError,
    RedisMode, RedisServerOptions, RedisSinkOptions,
};
use crate::secret::SecretTemplate;

enumeration!(RedisMode: String, Hash, Stream, Pubsub);
enumeration!(HttpMethod: Post, Put);
enumeration!(HttpBody: Array, Lines, Row);
enumeration!(OnClientError: Fail, Drop);
enumeration!(BridgeGapPolicy as BridgeGap: Fail, Continue);

frozen!(RedisServerOptions as RedisServer {
    host,
    port: narrow,
    database,
    tls,
    username: optional(template),
    password: optional(template),
    connect_timeout_ms,
    command_timeout_ms,
});
frozen!(RedisSinkOptions as RedisSink {
    server: required,
    mode: known,
    key,
    key_prefix,
    key_separator,
    ttl_ms,
    stream_maxlen,
    flush_rows,
    flush_interval_ms,
    max_retries,
    exactly_once,
});
frozen!(HttpSinkOptions as HttpSink {
    url: template,
    method: known,
    body: known,
    headers: list,
    batch_rows,
    batch_bytes,
    batch_interval_ms,
    max_retries,
    on_client_error: known,
    idempotency_header,
    connect_timeout_ms,
    request_timeout_ms,
});
message!((name, value): (String, SecretTemplate) => HttpHeader { name, value: template });
frozen!(BridgeSinkOptions as BridgeSink { stream, site, address, log_bytes, drops_oldest, rate_limit, urgent });
frozen!(BridgeSourceOptions as BridgeSource { stream, listen, on_gap: known, max_hold_ms, sites, excluded });
