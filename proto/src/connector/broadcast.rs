//! The sink and the source that the planner inserts to copy a table from a higher tier to its sites. Users cannot declare
//! either.

use super::ConnectorSpec;
use crate::schema::Schema;
use serde::{Deserialize, Serialize};

/// The connector's name in plans.
pub const BROADCAST: &str = "broadcast";

/// The size limit of the table that a broadcast join holds in each subtask. A row counts its encoded size and 64 bytes.
pub const COPY_BYTES_MAX: usize = 8 << 20;

/// The options of both ends of a broadcast table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastOptions {
    /// The name of the site that receives the table. Empty in the sink.
    pub site: String,
    /// The column that names the site which a row belongs to. `None`: every site gets all rows.
    pub site_column: Option<usize>,
    pub completion: TableCompletion,
}

/// How the sink recognises that it has read the table's existing rows. Until then, sites get no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableCompletion {
    /// The table is computed from the rows of sites, which may be waiting for it.
    AtOnce,
    /// The input ends.
    End,
    /// The source sends its first watermark.
    Watermark,
    /// No row has arrived for a while.
    Silence,
}

impl BroadcastOptions {
    const KEY: &str = "broadcast";

    /// `stream` is the name by which the two ends find each other.
    pub fn to_spec(&self, stream: String) -> ConnectorSpec {
        let options = [(Self::KEY.to_owned(), serde_json::to_string(self).expect("names and numbers"))].into();
        let name = BROADCAST.to_owned();
        let text = format!("{BROADCAST} '{stream}'");
        ConnectorSpec { name, options, columns: Schema::default(), primary_key: Vec::new(), identity: stream, text }
    }

    pub fn of_spec(spec: &ConnectorSpec) -> Option<BroadcastOptions> {
        serde_json::from_str(spec.options.get(Self::KEY)?).ok()
    }
}
