//! The simulated outside systems: replayable partitions, which the real formats decode, and transactional sinks.

use crate::disk_store::SimulatedDiskStore;
use crate::inputs::{Inputs, list_file_rows};
use crate::links::{LinkSink, LinkSource, Links, find_stream};
use crate::planning::Location;
use crate::query::Row;
use crate::table_copy::CopySource;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int8Type, Int32Type, Int64Type, TimestampMillisecondType};
use arrow_array::{ArrayRef, ArrowPrimitiveType, Int8Array, Int64Array, RecordBatch};
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::connector::{KafkaTopics, SourceConnector};
use ef_proto::ids::Epoch;
use ef_proto::plan::{self, OperatorKind};
use ef_proto::schema::{RowKind, Schema};
use ef_worker::agent::StandIns;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PartitionTimes, PollResult, Sink, Source, SourceBatch, SubtaskContext};
use ef_worker::error::{Error, Result};
use ef_worker::format::{self, RowDecoder};
use ef_worker::lookup::{LookupResponse, LookupTable};
use ef_worker::state::{KeyedStateStore, StateStoreKind};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
    /// The committed changes of the sinks at all locations.
    pub committed: Arc<Mutex<Vec<SinkChange>>>,
    pub seed: u64,
    pub spills: bool,
    pub stores_watermarks: bool,
    /// What a lookup finds for a key that the file lacks. The join's condition rejects it.
    pub rejected_value: Option<i64>,
    pub links: Links,
    pub location: Location,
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
            SourceConnector::Bridge(bridge) => {
                return Ok(Box::new(LinkSource::open(
                    self.links.clone(),
                    bridge.stream.clone(),
                    source.physical.clone(),
                    positions,
                )));
            }
            SourceConnector::Described(copy) => {
                let stream = copy.connector.identity.clone();
                return Ok(Box::new(CopySource::new(
                    self.links.clone(),
                    self.location,
                    stream,
                    source.physical.clone(),
                )));
            }
            _ => return ef_worker::connector::source(source, subtask, positions, Box::new(|| 0)),
        };

        let decode =
            |position: &Vec<u8>| serde_json::from_slice::<Vec<PartitionPosition>>(position).expect("a position");
        let restored: Vec<PartitionPosition> = positions.iter().flat_map(decode).collect();
        let resume = |partition| {
            restored.iter().copied().find(|position| position.partition == partition).unwrap_or(PartitionPosition {
                partition,
                offset: 0,
                watermark: None,
            })
        };
        let partitions = match self.location {
            Location::Gateway(number) => number..number + 1,
            _ => 0..lock(&self.inputs).messages[&topic].len(),
        };

        Ok(Box::new(ScriptedSource {
            positions: partitions
                .skip(subtask.index as usize)
                .step_by(subtask.parallelism as usize)
                .map(resume)
                .collect(),
            stores_watermarks: self.stores_watermarks,
            decoder: format::decoder(source.format.as_ref().expect("a format"), &source.decoded_and_metadata().0)?,
            plan: source.clone(),
            inputs: self.inputs.clone(),
            random: SmallRng::seed_from_u64(self.seed + subtask.incarnation),
            polls: 0,
            topic,
        }))
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext) -> Result<Box<dyn Sink>> {
        if let Some(stream) = find_stream(&OperatorKind::Sink(sink.clone())) {
            return Ok(Box::new(LinkSink {
                links: self.links.clone(),
                location: self.location,
                stream: stream.into(),
            }));
        }
        Ok(Box::new(RecordingSink {
            plan: sink.clone(),
            inputs: self.inputs.clone(),
            subtask: subtask.index,
            pending: self.pending.clone(),
        }))
    }

    fn open_lookup(&self, join: &plan::LookupJoin) -> Result<Box<dyn LookupTable>> {
        Ok(Box::new(FileLookup { plan: join.clone(), rejected_value: self.rejected_value, responses: Vec::new() }))
    }

    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>> {
        let needs_disk = self.spills && store.kind() == StateStoreKind::Memory;
        Ok(if needs_disk { Box::new(SimulatedDiskStore::load(store)?) } else { store })
    }
}

struct FileLookup {
    plan: plan::LookupJoin,
    rejected_value: Option<i64>,
    responses: Vec<LookupResponse>,
}

impl LookupTable for FileLookup {
    fn request(&mut self, id: u64, keys: RecordBatch) -> Result<()> {
        let find_value = |key: Option<i32>| {
            list_file_rows(0).iter().find(|row| row.k == key.map(i64::from)).map_or(self.rejected_value, |row| row.v)
        };
        let found: Vec<Option<i64>> = keys.column(0).as_primitive::<Int32Type>().iter().map(find_value).collect();
        let counts = found.iter().map(|value| value.is_some().into()).collect();

        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(found.into_iter().flatten()));
        let rows =
            RecordBatch::try_from_iter([("v", values)]).and_then(|rows| rows.project(&[0][..self.plan.values().len()]));
        self.responses.push(LookupResponse { id, rows: rows.expect("one column"), counts });
        Ok(())
    }

    fn poll(&mut self, _wait: Duration) -> Result<Option<LookupResponse>> {
        Ok(self.responses.pop())
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct PartitionPosition {
    partition: usize,
    offset: usize,
    watermark: Option<i64>,
}

struct ScriptedSource {
    plan: plan::Source,
    topic: String,
    inputs: Arc<Mutex<Inputs>>,
    positions: Vec<PartitionPosition>,
    stores_watermarks: bool,
    decoder: Box<dyn RowDecoder>,
    random: SmallRng,
    polls: usize,
}

impl PartitionTimes for ScriptedSource {
    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.positions
            .iter_mut()
            .zip(watermarks)
            .for_each(|(position, watermark)| position.watermark = Some(*watermark));
    }

    fn restored_watermark(&self, lane: usize) -> Option<i64> {
        self.positions[lane].watermark
    }
}

impl Source for ScriptedSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        if self.stores_watermarks { Some(self) } else { None }
    }

    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        self.polls += 1;
        if self.polls <= self.positions.len() {
            return Ok(PollResult::Opened(self.polls - 1));
        }
        if self.polls == 1 && !self.bounded() {
            return Ok(PollResult::Idle);
        }

        let inputs = lock(&self.inputs);
        let partitions = &inputs.messages[&self.topic];
        let has_messages =
            |lane: &usize| self.positions[*lane].offset < partitions[self.positions[*lane].partition].len();
        let ready: Vec<usize> = (0..self.positions.len()).filter(has_messages).collect();
        if ready.is_empty() {
            let is_file = matches!(self.plan.connector, SourceConnector::Filesystem(_));
            let has_ended = is_file || inputs.is_closed || self.bounded() && self.positions.is_empty();
            return Ok(if has_ended { PollResult::End } else { PollResult::Wait(10) });
        }

        let lane = ready[self.random.random_range(0..ready.len())];
        let PartitionPosition { partition, offset, .. } = &mut self.positions[lane];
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
        Ok(wrap_batch(lane, &self.plan.physical, columns))
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.positions).expect("plain data"))
    }

    fn bounded(&self) -> bool {
        self.plan.connector.is_bounded()
    }
}

struct RecordingSink {
    plan: plan::Sink,
    inputs: Arc<Mutex<Inputs>>,
    subtask: u32,
    pending: Arc<Mutex<Vec<SinkChange>>>,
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

/// The rows that a source has read from one partition.
pub fn wrap_batch(lane: usize, schema: &Schema, columns: Vec<ArrayRef>) -> PollResult {
    let batch = RecordBatch::try_new(schema.to_arrow(), columns).expect("the table's columns");
    PollResult::Batch(SourceBatch { lane, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 })
}

fn read_value<T: ArrowPrimitiveType>(column: Option<&ArrayRef>, index: usize) -> Option<T::Native> {
    column.filter(|column| column.is_valid(index)).map(|column| column.as_primitive::<T>().value(index))
}
