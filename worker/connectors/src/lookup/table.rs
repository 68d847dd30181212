//! The interface between the lookup join operator and the connector of an external table.

use crate::error::Result;
use arrow_array::RecordBatch;
use std::time::Duration;

/// Maximum number of open requests. Each covers one batch; at the limit the operator holds back the next.
pub const REQUESTS_MAX: usize = 16;

/// An external table whose rows are looked up by key. Its I/O runs on another thread: neither call waits for the
/// network longer than its timeout.
pub trait LookupTable: Send {
    /// Requests the rows for these keys, which are distinct and not NULL, with one column per key column in the plan's
    /// order. At most [`REQUESTS_MAX`] requests are open at a time.
    fn request(&mut self, id: u64, keys: RecordBatch) -> Result<()>;

    /// The next response, in any order; None: none has arrived within `wait`. Err: a key could not be looked up after
    /// all retries.
    fn poll(&mut self, wait: Duration) -> Result<Option<LookupResponse>>;
}

/// The rows that an external table has returned for one request of a lookup join.
#[derive(Debug)]
pub struct LookupResponse {
    pub id: u64,
    /// The concatenated rows of all keys, with the table columns that the lookup join needs.
    pub rows: RecordBatch,
    /// The number of rows for each key of the request, in order.
    pub counts: Vec<u32>,
}
