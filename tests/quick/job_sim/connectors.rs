//! The simulated outside systems: replayable partitions, which the real formats decode, and transactional sinks.

use crate::disk_store::SimulatedDiskStore;
use crate::inputs::Inputs;
use crate::query::Row;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int8Type, Int64Type, TimestampMillisecondType};
use arrow_array::{ArrayRef, ArrowPrimitiveType, Int8Array, Int64Array, RecordBatch};
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::connector::{KafkaTopics, SourceConnector};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::RowKind;
use ef_worker::agent::StandIns;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PollResult, Sink, Source, SourceBatch, SubtaskContext};
use ef_worker::error::{Error, Result};
use ef_worker::format::{self, RowDecoder};
use ef_worker::state::{KeyedStateStore, StateStoreKind};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A change that a sink has received.
#[derive(Clone, Debug)]
pub struct SinkChange {
    pub table: String,
    subtask: u32,
    /// The first checkpoint that covers the change.
    pub epoch: Option<Epoch>,
    pub retracts: bool,
    pub row: Row,
}

#[derive(Clone)]
pub struct OutsideSystems {
    pub inputs: Arc<Mutex<Inputs>>,
    /// The uncommitted changes of all sinks, in the order of their arrival.
    pub pending: Arc<Mutex<Vec<SinkChange>>>,
    pub seed: u64,
    pub spills: bool,
}

impl StandIns for OutsideSystems {
    fn open_source(
        &self,
        source: &plan::Source,
        subtask: &SubtaskContext,
        positions: &[Vec<u8>],
    ) -> Result<Box<dyn Source>> {
        let topic = match &source.connector {
            SourceConnector::Filesystem(files) => files.path.clone(),
            SourceConnector::Kafka(kafka) if let KafkaTopics::Names(names) = &kafka.topics => names[0].clone(),
            _ => return ef_worker::connector::source(source, subtask, positions, Box::new(|| 0)),
        };

        let decode = |position: &Vec<u8>| serde_json::from_slice::<Vec<(usize, usize)>>(position).expect("a position");
        let restored: BTreeMap<usize, usize> = positions.iter().flat_map(decode).collect();
        let partitions =
            (subtask.index as usize..lock(&self.inputs).messages[&topic].len()).step_by(subtask.parallelism as usize);

        Ok(Box::new(ScriptedSource {
            offsets: partitions.map(|partition| (partition, restored.get(&partition).copied().unwrap_or(0))).collect(),
            decoder: format::decoder(source.format.as_ref().expect("a format"), &source.decoded_and_metadata().0)?,
            plan: source.clone(),
            inputs: self.inputs.clone(),
            random: SmallRng::seed_from_u64(self.seed + subtask.incarnation),
            polls: 0,
            topic,
        }))
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext) -> Result<Box<dyn Sink>> {
        Ok(Box::new(RecordingSink { plan: sink.clone(), subtask: subtask.index, pending: self.pending.clone() }))
    }

    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>> {
        let needs_disk = self.spills && store.kind() == StateStoreKind::Memory;
        Ok(if needs_disk { Box::new(SimulatedDiskStore::load(store)?) } else { store })
    }
}

struct ScriptedSource {
    plan: plan::Source,
    topic: String,
    inputs: Arc<Mutex<Inputs>>,
    /// Each partition of this subtask, with its next offset.
    offsets: Vec<(usize, usize)>,
    decoder: Box<dyn RowDecoder>,
    random: SmallRng,
    polls: usize,
}

impl Source for ScriptedSource {
    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        self.polls += 1;
        if self.polls <= self.offsets.len() {
            return Ok(PollResult::Opened(self.polls - 1));
        }
        if self.polls == 1 && !self.bounded() {
            return Ok(PollResult::Idle);
        }

        let inputs = lock(&self.inputs);
        let partitions = &inputs.messages[&self.topic];
        let has_messages = |lane: &usize| self.offsets[*lane].1 < partitions[self.offsets[*lane].0].len();
        let ready: Vec<usize> = (0..self.offsets.len()).filter(has_messages).collect();
        if ready.is_empty() {
            return Ok(if self.bounded() || inputs.is_closed { PollResult::End } else { PollResult::Wait(10) });
        }

        let lane = ready[self.random.random_range(0..ready.len())];
        let (partition, offset) = &mut self.offsets[lane];
        let unread = &partitions[*partition][*offset..];
        let mut offsets = Vec::new();
        let mut kinds = Vec::new();
        for message in &unread[..self.random.random_range(1..=unread.len())] {
            let decoded = self.decoder.decode_record(message.json.as_bytes(), &mut Default::default());
            for _ in 0..decoded.map_err(|error| Error::invalid(error.to_string()))? {
                offsets.push(*offset as i64);
                kinds.push(if message.is_tombstone { RowKind::Delete } else { RowKind::Insert } as i8);
            }
            *offset += 1;
        }

        let mut columns = self.decoder.take()?.columns().to_vec();
        for (position, key) in &self.plan.metadata {
            match key.as_str() {
                ROW_KIND => columns.insert(*position, Arc::new(Int8Array::from(kinds.clone()))),
                _ => columns.insert(*position, Arc::new(Int64Array::from(offsets.clone()))),
            }
        }
        let batch = RecordBatch::try_new(self.plan.physical.to_arrow(), columns).expect("the table's columns");
        Ok(PollResult::Batch(SourceBatch { lane, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 }))
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.offsets).expect("plain data"))
    }

    fn bounded(&self) -> bool {
        self.plan.connector.is_bounded()
    }
}

struct RecordingSink {
    plan: plan::Sink,
    subtask: u32,
    pending: Arc<Mutex<Vec<SinkChange>>>,
}

impl Sink for RecordingSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch.columns();
        for index in 0..batch.num_rows() {
            let row = Row {
                id: columns[0].as_string::<i32>().value(index).into(),
                k: read_value::<Int64Type>(&columns[1], index),
                v: read_value::<Int64Type>(&columns[2], index),
                x: read_value::<Float64Type>(&columns[3], index),
                ts: read_value::<TimestampMillisecondType>(&columns[4], index),
            };
            let kind = columns.get(6).and_then(|kinds| RowKind::from_i8(read_value::<Int8Type>(kinds, index)?));
            let retracts = matches!(kind, Some(RowKind::UpdateBefore | RowKind::Delete));
            lock(&self.pending).push(SinkChange {
                table: self.plan.table.clone(),
                subtask: self.subtask,
                epoch: None,
                retracts,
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
            change.epoch.get_or_insert(epoch);
        }
        Ok(Vec::new())
    }
}

fn read_value<T: ArrowPrimitiveType>(column: &ArrayRef, index: usize) -> Option<T::Native> {
    column.is_valid(index).then(|| column.as_primitive::<T>().value(index))
}
