//! Shared code of connectors that connect to servers: `guard` decides which addresses are allowed, `http` and `redis`
//! open the connections, `trust` verifies TLS servers, `backoff` and `retry` decide when to retry, and `mask` keeps secrets out
//! of messages.

#[cfg(any(
    feature = "redis",
    feature = "http",
    feature = "modbus",
    feature = "mqtt",
    feature = "opcua",
    feature = "schema-registry"
))]
pub(super) mod backoff;
#[cfg(any(
    feature = "redis",
    feature = "http",
    feature = "modbus",
    feature = "opcua",
    feature = "parquet",
    feature = "schema-registry",
    feature = "vision"
))]
pub(super) mod guard;
#[cfg(any(feature = "http", feature = "schema-registry"))]
pub(super) mod http;
#[cfg(any(feature = "redis", feature = "http"))]
pub(super) mod mask;
#[cfg(feature = "redis")]
pub(super) mod redis;
#[cfg(feature = "http")]
pub(super) mod request;
#[cfg(any(feature = "redis", feature = "http", feature = "schema-registry"))]
pub(super) mod retry;
#[cfg(any(feature = "http", feature = "mqtt", feature = "redis", feature = "schema-registry", feature = "vision"))]
pub(super) mod trust;
