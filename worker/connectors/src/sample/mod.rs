//! The request and the result of `efctl sample`, which the worker's crate or a connector carries out.

mod table;

pub use table::{SampledColumn, SampledTable, SuggestedWatermark};

use crate::SubtaskContext;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the time in Unix milliseconds.
pub type SampleClock = Arc<dyn Fn() -> i64 + Send + Sync>;

pub struct SampleRequest {
    /// The table's options as far as the user knows them, with `connector`.
    pub options: BTreeMap<String, String>,
    /// Has the table's name, the secrets and temporary directories. Its job id must be unique, because servers identify
    /// sessions by it.
    pub context: SubtaskContext,
    pub clock: SampleClock,
    /// The number of rows or messages to read; `u64::MAX` for all.
    pub limit: u64,
}

impl SampleRequest {
    pub fn find_option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }
}
