//! Opens tables in PostgreSQL. Each subtask has one connection, on its own thread.
//!
//! `dial` opens connections (`tls`), `session` runs transactions on them, and `refusal` classifies the
//! server's errors. `catalog` describes a table, and `types` decides whether the declared columns fit it.
//!
//! Values are transferred as text in both directions, so that PostgreSQL's own types parse and print them: rows are
//! written with COPY (`row`, `batch`), and read as JSON (`values`).
//!
//! `sink` buffers rows, `uncommitted` stores those that wait for their checkpoint, and `writer` writes a batch with the
//! statements of `target` and `marks`, after `fence` has ended stale connections and `lineage` has checked the restored
//! checkpoint. `source` passes on what `scan` reads. `lookup` queries many keys at a time.

mod batch;
mod catalog;
mod dial;
mod fence;
mod lineage;
mod lookup;
mod marks;
mod refusal;
mod row;
mod scan;
mod session;
mod sink;
mod snapshot_source;
mod source;
mod target;
mod tls;
mod types;
mod uncommitted;
mod values;
mod writer;

pub use lookup::lookup;
pub use sink::PostgresSink;
pub use snapshot_source::SnapshotSource;
pub use source::PostgresSource;
