//! Opens the connectors between a job's sites, and leaves those of its tables to the caller.

use super::link_source::LinkSource;
use super::links::{LinkSink, Links, find_read_stream, find_sent_stream};
use super::table_copy::CopySource;
use ef_proto::connector::SourceConnector;
use ef_proto::plan;
use ef_worker::agent::StandIns;
use ef_worker::connector::{Sink, Source, SubtaskContext};
use ef_worker::error::Result;
use ef_worker::lookup::LookupTable;
use ef_worker::state::KeyedStateStore;

pub struct LinkedStandIns {
    pub tables: Box<dyn StandIns>,
    pub links: Links,
    pub site: String,
}

impl StandIns for LinkedStandIns {
    fn open_source(
        &self,
        source: &plan::Source,
        subtask: &SubtaskContext,
        positions: &[Vec<u8>],
    ) -> Result<Box<dyn Source>> {
        let is_linked = find_read_stream(source).is_some();
        let schema = &source.physical;

        match &source.connector {
            SourceConnector::Bridge(bridge) if is_linked => {
                Ok(Box::new(LinkSource::open(&self.links, &self.site, bridge, schema, positions)?))
            }
            SourceConnector::Described(copy) if is_linked => {
                Ok(Box::new(CopySource::open(&self.links, &self.site, &copy.connector, schema, positions)?))
            }
            _ => self.tables.open_source(source, subtask, positions),
        }
    }

    fn open_sink(&self, sink: &plan::Sink, subtask: &SubtaskContext, states: &[Vec<u8>]) -> Result<Box<dyn Sink>> {
        let Some(stream) = find_sent_stream(sink) else { return self.tables.open_sink(sink, subtask, states) };
        Ok(Box::new(LinkSink { links: self.links.clone(), site: self.site.clone(), stream: stream.into() }))
    }

    fn open_lookup(&self, join: &plan::LookupJoin) -> Result<Box<dyn LookupTable>> {
        self.tables.open_lookup(join)
    }

    fn wrap_store(&self, store: Box<dyn KeyedStateStore>) -> Result<Box<dyn KeyedStateStore>> {
        self.tables.wrap_store(store)
    }
}
