//! The simulated sink: it records all changes, which become visible with their checkpoint.

use crate::connectors::OutsideSystems;
use crate::inputs::Inputs;
use crate::protocol::{ConnectorCalls, SinkCalls};
use crate::query::Row;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int8Type, Int64Type, TimestampMillisecondType};
use arrow_array::{ArrayRef, ArrowPrimitiveType, RecordBatch};
use ef_proto::checkpoint::KeyedStateLayout;
use ef_proto::connector::OnClientError;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::RowKind;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{CommitPermit, PublishProgress, RejectedRows, Sink, SubtaskContext};
use ef_worker::error::Result;
use ef_worker::state::StagedSnapshot;
use std::sync::{Arc, Mutex};

/// A change that a sink has received.
#[derive(Clone, Debug)]
pub struct SinkChange {
    pub table: String,
    subtask: u32,
    /// The first checkpoint that covers the change.
    pub epoch: Option<Epoch>,
    pub retracts: bool,
    /// Whether the input has had deletes of unknown rows. They reach a sink, whose table may be older than the job.
    pub follows_unknown_delete: bool,
    pub row: Row,
}

impl SinkChange {
    /// Whether a sink with an error table reports this change as rejected. It records the change all the same.
    pub fn is_rejected(&self) -> bool {
        self.row.v.is_none_or(|v| v % 2 == 1)
    }
}

pub struct RecordingSink {
    plan: plan::Sink,
    inputs: Arc<Mutex<Inputs>>,
    subtask: u32,
    pending: Arc<Mutex<Vec<SinkChange>>>,
    rejected: RejectedRows,
    /// The ids of the rows to reject when their epoch is committed.
    to_reject: Vec<(u64, String)>,
    calls: Arc<Mutex<ConnectorCalls>>,
    /// Whether the sink publishes a checkpoint some time after its commit.
    is_remote: bool,
    polls_until_published: u32,
    wants_checkpoint: bool,
}

impl RecordingSink {
    pub fn open(
        outside: &OutsideSystems,
        plan: &plan::Sink,
        subtask: &SubtaskContext,
        states: &[Vec<u8>],
    ) -> Result<RecordingSink> {
        let own_states = states.iter().filter(|state| subtask.index == 0 && !state.is_empty());
        let mut sink = RecordingSink {
            plan: plan.clone(),
            inputs: outside.inputs.clone(),
            subtask: subtask.index,
            pending: outside.pending.clone(),
            calls: outside.calls.clone(),
            is_remote: outside.has_remote_connectors,
            polls_until_published: 0,
            wants_checkpoint: outside.has_remote_connectors,
            rejected: RejectedRows::new(OnClientError::Fail, subtask),
            to_reject: own_states.flat_map(|state| serde_json::from_slice::<Vec<_>>(state).expect("a list")).collect(),
        };

        sink.record(|_| ());
        sink.reject_rows(Epoch(u64::MAX))?;
        Ok(sink)
    }

    fn record<T>(&self, change: impl FnOnce(&mut SinkCalls) -> T) -> T {
        change(lock(&self.calls).sinks.entry((self.plan.table.clone(), self.subtask)).or_default())
    }

    fn reject_rows(&mut self, published: Epoch) -> Result<()> {
        let mut due = self.to_reject.extract_if(.., |(epoch, _)| *epoch <= published.0);
        due.try_for_each(|(_, id)| self.rejected.reject(id.as_bytes(), "the value is not even"))
    }
}

impl Sink for RecordingSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch.columns();
        for index in 0..batch.num_rows() {
            let row = Row {
                id: columns[0].as_string::<i32>().value(index).into(),
                k: read_value::<Int64Type>(columns.get(1), index),
                v: read_value::<Int64Type>(columns.get(2), index),
                x: read_value::<Float64Type>(columns.get(3), index),
                ts: read_value::<TimestampMillisecondType>(columns.get(4), index),
                extra: read_value::<Int64Type>(columns.get(5), index),
                watermark: None,
                arrival: lock(&self.inputs).writes,
            };
            let kind = read_value::<Int8Type>(columns.get(6), index).and_then(RowKind::from_i8);
            let retracts = matches!(kind, Some(RowKind::UpdateBefore | RowKind::Delete));
            lock(&self.pending).push(SinkChange {
                table: self.plan.table.clone(),
                subtask: self.subtask,
                epoch: None,
                retracts,
                follows_unknown_delete: lock(&self.inputs).has_unknown_deletes,
                row,
            });
        }
        Ok(())
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        let mut pending = lock(&self.pending);
        for change in
            pending.iter_mut().filter(|change| change.table == self.plan.table && change.subtask == self.subtask)
        {
            if change.epoch.is_none() && change.is_rejected() && self.rejected.has_table() {
                self.to_reject.push((epoch.0, change.row.id.clone()));
            }
            change.epoch.get_or_insert(epoch);
        }
        Ok(if self.to_reject.is_empty() {
            Vec::new()
        } else {
            serde_json::to_vec(&self.to_reject).expect("plain data")
        })
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        let staged = StagedSnapshot {
            sequence: epoch.0,
            db_uid: String::new(),
            layout: KeyedStateLayout::Entries,
            key_groups: 0..0,
            files: Vec::new(),
            directory: None,
            synced: Default::default(),
        };
        Ok((self.prepare(epoch)?, Some(staged)))
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        self.record(|calls| calls.confirmed.insert(Epoch(sequence)));
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        self.record(|calls| calls.committed.insert(permit.epoch()));
        self.polls_until_published = if self.is_remote { 2 } else { 0 };
        Ok(())
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        let Some(committed) = self.record(|calls| calls.committed.last().copied()) else {
            return Ok(PublishProgress::All);
        };

        if self.polls_until_published == 0 {
            self.reject_rows(committed)?;
            self.record(|calls| calls.published = committed);
        }
        self.polls_until_published = self.polls_until_published.saturating_sub(1);
        Ok(if self.is_remote {
            PublishProgress::UpTo(self.record(|calls| calls.published))
        } else {
            PublishProgress::All
        })
    }

    fn on_input_end(&mut self) -> Result<()> {
        self.record(|calls| calls.end = Some(true));
        Ok(())
    }

    fn on_job_stop(&mut self) {
        self.record(|calls| calls.end = Some(false));
    }

    fn wants_checkpoint(&mut self) -> bool {
        lock(&self.calls).requests += usize::from(self.wants_checkpoint);
        std::mem::take(&mut self.wants_checkpoint)
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }
}

fn read_value<T: ArrowPrimitiveType>(column: Option<&ArrayRef>, index: usize) -> Option<T::Native> {
    column.filter(|column| column.is_valid(index)).map(|column| column.as_primitive::<T>().value(index))
}
