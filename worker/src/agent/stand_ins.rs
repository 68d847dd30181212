//! Test doubles ("stand-ins") for the external systems of a job, which the deterministic simulation tests supply.

use crate::connector::{Sink, Source, SubtaskContext};
use crate::error::Result;
use crate::lookup::LookupTable;
use crate::state::KeyedStateStore;
use ef_proto::plan;

/// Replaces the connectors of a job, and optionally its state stores. None of them may block.
pub trait StandIns: Send + Sync {
    /// `positions` are those of all subtasks in the restored checkpoint.
    fn open_source(
        &self,
        source: &plan::Source,
        subtask: &SubtaskContext,
        positions: &[Vec<u8>],
    ) -> Result<Box<dyn Source>>;

    /// `states` are those of all subtasks in the restored checkpoint.
    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext, states: &[Vec<u8>]) -> Result<Box<dyn Sink>>;

    fn open_lookup(&self, join: &plan::LookupJoin) -> Result<Box<dyn LookupTable>>;

    /// Returns the store that an operator uses in place of its restored one.
    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>>;
}
