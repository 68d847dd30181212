//! Gives a job the simulated outside systems in place of its connectors.

use crate::disk_store::SimulatedDiskStore;
use crate::inputs::Inputs;
use crate::lookup::SimulatedLookup;
use crate::planning::Location;
use crate::protocol::ConnectorCalls;
use crate::scenario::{Feature, Scenario};
use crate::sink::{RecordingSink, SinkChange};
use crate::source::open_topic;
use ef_job_test::harness::Links;
use ef_proto::connector::{KafkaTopics, SourceConnector};
use ef_proto::plan;
use ef_worker::agent::StandIns;
use ef_worker::connector::{Sink, Source, SubtaskContext};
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

impl OutsideSystems {
    /// The systems around the cloud.
    pub fn new(scenario: &Scenario) -> OutsideSystems {
        OutsideSystems {
            inputs: Arc::new(Mutex::new(Inputs::new(scenario))),
            pending: Arc::default(),
            committed: Arc::default(),
            calls: Arc::default(),
            has_remote_connectors: scenario.has(Feature::RemoteConnectors),
            seed: scenario.schedule,
            spills: scenario.has(Feature::Spilling),
            stores_watermarks: scenario.has(Feature::StoredWatermarks),
            closes_idle_partitions: scenario.has(Feature::MonitoredFile) && scenario.partitions == 1,
            prescans: scenario.has(Feature::Prescan),
            rejected_value: scenario.has(Feature::OtherNotation).then_some(0),
            links: Arc::default(),
            location: Location::Cloud,
        }
    }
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

        open_topic(self, topic, source, subtask, positions)
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext, states: &[Vec<u8>]) -> Result<Box<dyn Sink>> {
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
