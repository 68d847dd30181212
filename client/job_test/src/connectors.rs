//! The tables of one site in a test. They outlive restarts, and replace every connector of the job.

use crate::input::TableInput;
use crate::lookup::TestLookup;
use crate::planning::{SitePlan, list_sinks, list_sources, name_sink, name_table};
use crate::sink::{TableOutput, TestSink};
use crate::source::TestSource;
use ef_proto::connector::SinkConnector;
use ef_proto::plan;
use ef_worker::agent::StandIns;
use ef_worker::connector::{Sink, SinkRequirements, Source, SubtaskContext};
use ef_worker::error::Result;
use ef_worker::lookup::LookupTable;
use ef_worker::state::KeyedStateStore;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

#[derive(Clone, Default)]
pub struct SiteTables {
    pub inputs: BTreeMap<String, Arc<Mutex<TableInput>>>,
    pub outputs: BTreeMap<String, Arc<Mutex<TableOutput>>>,
}

impl SiteTables {
    /// Adds the tables of a plan, and returns its connectors.
    pub fn connect_plan(&mut self, part: &SitePlan) -> Box<dyn StandIns> {
        for source in list_sources(&part.plan) {
            self.inputs.entry(source.table.clone()).or_default();
        }
        for (name, _) in list_sinks(&part.plan) {
            self.outputs.entry(name.into()).or_default();
        }
        Box::new(TestConnectors { tables: self.clone(), part: part.clone() })
    }
}

struct TestConnectors {
    tables: SiteTables,
    part: SitePlan,
}

impl StandIns for TestConnectors {
    fn open_source(
        &self,
        source: &plan::Source,
        subtask: &SubtaskContext,
        positions: &[Vec<u8>],
    ) -> Result<Box<dyn Source>> {
        if self.part.generated_sources.contains(&source.table) {
            let now_ms = subtask.now_ms;
            return ef_worker::connector::source(source, subtask, positions, Box::new(move || now_ms));
        }
        Ok(Box::new(TestSource::open(self.tables.inputs[&source.table].clone(), source, subtask, positions)?))
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext, _states: &[Vec<u8>]) -> Result<Box<dyn Sink>> {
        let plan = &self.part.plan;
        let mut schema = plan.operator(subtask.operator).expect("a planned sink").schema.clone();
        if sink.changelog {
            schema.fields.pop();
        }

        let opened = Box::new(TestSink::open(self.tables.outputs[name_sink(sink)].clone(), sink, &schema, subtask)?);
        if sink.connector == SinkConnector::Stdout {
            return Ok(opened);
        }
        Ok(SinkRequirements::of(&plan.config).enforce_not_null(opened, &sink.table, &schema))
    }

    fn open_lookup(&self, join: &plan::LookupJoin) -> Result<Box<dyn LookupTable>> {
        Ok(Box::new(TestLookup::open(join, &self.part.lookups[name_table(&join.table)])?))
    }

    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>> {
        Ok(store)
    }
}
