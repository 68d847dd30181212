//! `'connector' = 'redis'`: writes rows as strings, hashes, stream entries or messages.
//!
//! Each subtask has one connection and sends batches of commands on it, each answered before the next is sent. Strings
//! and hashes are upserts: the planner routes all rows of a key to one subtask, only the last row of a key in a batch
//! is sent, and sending a batch twice is idempotent. So after a failure each key of the query's result ends up with the
//! value that it would have had without the failure; with the default `'exactly-once'` (`epochs`) this also holds for keys that
//! appeared only in intermediate results. Streams and channels receive the rows since the last checkpoint again.
//!
//! `row` turns rows into commands, `key` names their keys, `pending` merges them into a batch, `server` is the connection to
//! the server, and `fencing` stops stale connections from writing after the current one.

#[cfg(feature = "redis")]
mod command;
mod connector;
#[cfg(feature = "redis")]
mod epochs;
#[cfg(feature = "redis")]
mod fencing;
#[cfg(feature = "redis")]
mod key;
#[cfg(feature = "redis")]
mod lookup;
mod lookup_options;
mod options;
#[cfg(feature = "redis")]
mod pending;
#[cfg(feature = "redis")]
mod row;
#[cfg(feature = "redis")]
mod server;
#[cfg(feature = "redis")]
mod sink;
mod sink_options;

pub(crate) use connector::RedisConnector;
