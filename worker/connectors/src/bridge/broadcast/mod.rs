//! Broadcast tables: a table that a higher tier reads or computes, with a copy at each site that joins it.
//!
//! The order is: the publisher's checkpoint completes → sites receive that version → a checkpoint of the site stores
//! it, and the join uses it from that barrier on. So a site only ever uses a whole version. If the publisher's
//! checkpoints are overdue, as when another sink's server is down, it offers a version that has been unchanged for a
//! moment.
//!
//! Every update carries the checksum of the rows that it must result in. If a copy does not match, as after the
//! publisher was restored from an old savepoint, the site asks for the whole table. No other history is needed.
//!
//! [`table`] and [`copy`] hold the rows of the two ends, without I/O. `sink` and `serve` drive the publishing end,
//! `source` and `subscriber` the site's.

mod copy;
mod serve;
mod sink;
mod source;
mod stored;
mod subscriber;
mod table;
#[cfg(test)]
mod tests;
mod versions;

pub use copy::SiteTableCopy;
pub use serve::{TableInputs, TablePublication, stream_table_updates};
pub use sink::BroadcastSink;
pub use source::TableCopySource;
pub use subscriber::ReceivedCopies;
pub use table::PublishedTable;
pub use versions::CopyVersions;
