//! Gives a job the simulated outside systems in place of its connectors.

use crate::disk_store::SimulatedDiskStore;
use crate::inputs::Inputs;
use crate::links::{LinkSink, LinkSource, Links, find_stream};
use crate::lookup::SimulatedLookup;
use crate::planning::Location;
use crate::protocol::ConnectorCalls;
use crate::sink::{RecordingSink, SinkChange};
use crate::source::open_topic;
use crate::table_copy::CopySource;
use arrow_array::{ArrayRef, RecordBatch};
use ef_proto::connector::{KafkaTopics, SourceConnector};
use ef_proto::plan::{self, OperatorKind};
use ef_proto::schema::Schema;
use ef_worker::agent::StandIns;
use ef_worker::connector::{PollResult, Sink, Source, SourceBatch, SubtaskContext};
use ef_worker::error::Result;
use ef_worker::lookup::LookupTable;
use ef_worker::state::{KeyedStateStore, StateStoreKind};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::sync::{Arc, Mutex};

#[derive(Clone)]
pub struct OutsideSystems {
    pub inputs: Arc<Mutex<Inputs>>,
    /// The uncommitted changes of all sinks, in the order of their arrival.
    pub pending: Arc<Mutex<Vec<SinkChange>>>,
    /// The committed changes of the sinks at all locations.
    pub committed: Arc<Mutex<Vec<SinkChange>>>,
    pub calls: Arc<Mutex<ConnectorCalls>>,
    pub seed: u64,
    pub spills: bool,
    pub stores_watermarks: bool,
    pub closes_idle_partitions: bool,
    pub prescans: bool,
    pub has_remote_connectors: bool,
    /// See [`SimulatedLookup::rejected_value`].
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

        open_topic(self, topic, source, subtask, positions)
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext, states: &[Vec<u8>]) -> Result<Box<dyn Sink>> {
        if let Some(stream) = find_stream(&OperatorKind::Sink(sink.clone())) {
            return Ok(Box::new(LinkSink {
                links: self.links.clone(),
                location: self.location,
                stream: stream.into(),
            }));
        }
        Ok(Box::new(RecordingSink::open(self, sink, subtask, states)?))
    }

    fn open_lookup(&self, join: &plan::LookupJoin) -> Result<Box<dyn LookupTable>> {
        Ok(Box::new(SimulatedLookup {
            plan: join.clone(),
            inputs: self.inputs.clone(),
            random: SmallRng::seed_from_u64(self.seed),
            rejected_value: self.rejected_value,
            responses: Vec::new(),
        }))
    }

    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>> {
        let needs_disk = self.spills && store.kind() == StateStoreKind::Memory;
        Ok(if needs_disk { Box::new(SimulatedDiskStore::load(store)?) } else { store })
    }
}

/// The rows that a source has read from one partition.
pub fn wrap_batch(lane: usize, schema: &Schema, columns: Vec<ArrayRef>) -> PollResult {
    let batch = RecordBatch::try_new(schema.to_arrow(), columns).expect("the table's columns");
    PollResult::Batch(SourceBatch { lane, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 })
}
