//! A bridge stores and forwards rows between two jobs: a transactional sink at a site, and a replayable source at its
//! parent.
//!
//! The sink writes rows to a log on the site's disk, and sends those that a completed checkpoint of the site covers.
//! The source's cursors are part of the parent's checkpoints, and the site deletes only rows that all retained
//! checkpoints of the parent cover. So rows count exactly once, whichever end is killed, and an offline site keeps
//! running.
//!
//! At the site:
//! - `sink` writes the log, in the encoding of `rows` and `columns`.
//! - [`sender`] decides what to send, without I/O, and `uplink` drives it. [`bucket`] decides which sink sends next.
//! - [`shortage`] decides what a log does without free space, and [`dropped`] counts the rows deleted to free some.
//!
//! At the parent:
//! - [`receiver`] decides what to accept and acknowledge, without I/O. `listener` and `source` drive it.
//! - [`site_watermarks`] and [`absence`] decide which sites event time waits for, and how long. [`slow_clock`]
//!   recognises a site whose clock is far in the past.
//! - `replay_rows` drops the rows that a restored site sends again. [`replay`] recognises them by their event time, and
//!   [`source_positions`] by their offsets in files and Kafka. [`held_rows`] are those that neither decides.
//!
//! [`history`] lets both ends detect a rewritten log, and [`BridgeRegistry`] connects ends that have no address of
//! their own. [`broadcast`] carries tables the other way, over the same service.

mod absence;
mod bridges;
mod broadcast;
mod bucket;
mod columns;
mod connector;
mod dropped;
mod held_rows;
mod history;
mod identity;
mod listener;
mod open_log;
mod options;
mod progress;
mod rate;
mod read_order;
mod receiver;
mod replay;
mod replay_rows;
mod rows;
mod sender;
mod shortage;
#[cfg(test)]
mod simulation;
mod sink;
mod site_watermarks;
mod slow_clock;
mod source;
mod source_positions;
#[cfg(test)]
mod tests;
mod token;
mod uplink;
mod waiting;

/// The state machines that send and receive rows between sites, exported for the fleet simulation, which drives them
/// itself.
pub mod rules {
    /// The receiving end, at the parent site.
    pub mod above {
        pub use super::super::read_order::choose_next_site;
        pub use super::super::receiver::{Action, BridgeReceiver, Event, LogRewrite, ReceivedChunk, SiteCursor};
        pub use super::super::replay::{ReplayFilter, RowVerdict};
        pub use super::super::site_watermarks::{SiteLinkStatus, SiteTimeSnapshot, SiteWatermarks};
        pub use super::super::slow_clock::limit_clock_watermark;
    }
    /// Both ends of a broadcast table.
    pub mod tables {
        pub use super::super::broadcast::{CopyVersions, PublishedTable, SiteTableCopy};
    }
    /// The sending end, at a child site.
    pub mod below {
        pub use super::super::history::append_job_start;
        pub use super::super::rows::SiteEventTime;
        pub use super::super::sender::{Action, BridgeSender, Event};
        pub use super::super::shortage::{ExhaustedSpace, LogShortage, ShortageRemedy};
    }
}

pub use bridges::BridgeRegistry;
pub use broadcast::{BroadcastSink, TableCopySource};
pub use connector::{BridgeConnector, BroadcastConnector, DROPPING};
pub use sink::BridgeSink;
pub use source::BridgeSource;

use std::time::Duration;

/// The flow-control window: maximum bytes that a child site has sent and its parent has not read. Enough for 10 Mbit/s
/// with a round trip of a second, and still acceptable when a thousand sites have a backlog.
const WINDOW_BYTES: u64 = 1 << 20;

/// Largest size of a chunk of rows sent to the parent site. A larger row cannot be sent.
const CHUNK_BYTES_MAX: u64 = 64 << 20;

/// Buffered rows are written to the log as one chunk when they use about this much memory, or at a checkpoint.
const CHUNK_BYTES: usize = 1 << 20;

/// Shortest and longest pause between two attempts to connect.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// After this time without traffic a ping is sent, and its response must arrive within [`KEEPALIVE_TIMEOUT`].
const KEEPALIVE: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Keepalive intervals for a direct connection between a sending and a receiving job. They are long because the link
/// may be metered. The receiving end pings first.
const KEEPALIVE_RECEIVER: Duration = Duration::from_secs(45);
const KEEPALIVE_SENDER: Duration = Duration::from_secs(120);
