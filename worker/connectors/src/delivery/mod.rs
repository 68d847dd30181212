//! Delivery from a sink's subtask to a server that may be slow or unreachable. Payloads of rows wait in a queue that is
//! bounded in bytes and time, and a dedicated thread sends them one by one, retrying each until it is delivered.
//!
//! Order is preserved: one payload is in flight at a time. While the server is unreachable the queue fills, then the
//! task blocks (back-pressure), and so does a checkpoint; the checkpoint's timeout decides how long that may last. A
//! cancelled task stops waiting at once.
//!
//! A request that the server refuses is halved until the rows at fault are found (`halving`). Only those are handed to
//! [`RejectedRows`](crate::RejectedRows); a failed login or a missing target is never a row's fault.
//!
//! A sink is a [`BatchSink`], which decides when rows are sent. A sink for a web service supplies three things: a row
//! encoder ([`RequestRowEncoder`]), the body of a request, and the interpretation of the response
//! ([`WebService`](web::WebService)). The table options that such sinks share are in `options`, which the planner uses too.

#[cfg(any(feature = "redis", feature = "http"))]
mod batch;
#[cfg(any(feature = "redis", feature = "http"))]
pub(super) mod composite_key;
#[cfg(feature = "http")]
mod halving;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) mod held_rows;
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "without this feature, options are only validated by the planner")
)]
pub(super) mod names;
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "without this feature, options are only validated by the planner")
)]
pub(super) mod options;
#[cfg(any(feature = "redis", feature = "http"))]
mod outbox;
#[cfg(feature = "http")]
pub(super) mod response;
#[cfg(feature = "http")]
mod rows;
#[cfg(all(test, feature = "http"))]
pub(super) mod testing;
#[cfg(feature = "http")]
pub(super) mod web;

#[cfg(any(feature = "redis", feature = "http"))]
pub(super) use batch::{BatchSink, PayloadBuilder};
#[cfg(feature = "http")]
pub(super) use halving::Halving;
#[cfg(any(feature = "redis", feature = "http"))]
pub(super) use outbox::{DeliveryQueue, start};
#[cfg(feature = "http")]
pub(super) use rows::{EncodedRows, RequestRowEncoder};

#[cfg(any(feature = "redis", feature = "http"))]
use crate::error::Error;

/// Rows that are delivered as a unit. The default payload is empty, and only establishes the connection.
#[cfg(any(feature = "redis", feature = "http"))]
pub(super) trait DeliveryPayload: Default + Send + 'static {
    /// Memory use in bytes.
    fn bytes(&self) -> usize;
    fn rows(&self) -> u64;
}

/// The client that sends payloads to the server, owned by the delivery thread.
#[cfg(any(feature = "redis", feature = "http"))]
pub(super) trait DeliveryClient: Send + 'static {
    type Parcel: DeliveryPayload;

    /// Makes one delivery attempt. Returns in bounded time, whatever the server does. It is called with the same payload
    /// until that is delivered, and may remember which of its rows are done, so that a retry sends only the others.
    fn carry(&mut self, parcel: &mut Self::Parcel) -> DeliveryOutcome;
}

/// The result of one attempt to deliver rows to a sink's server. Its messages contain no secrets.
#[cfg(any(feature = "redis", feature = "http"))]
#[derive(Debug)]
pub(super) enum DeliveryOutcome {
    /// Every row was accepted by the server, or reported as rejected.
    Delivered,
    /// A temporary failure: retry the same payload later. `after_ms`: the minimum delay that the server has requested.
    Retry { why: String, after_ms: Option<u64> },
    /// The server has answered for a part of the payload. The next attempt follows at once.
    #[cfg_attr(
        not(feature = "http"),
        allow(dead_code, reason = "the Redis sink gets one result for a whole batch, not one per row")
    )]
    Partial,
    /// A permanent error that fails the job.
    Failed(Error),
}
