//! The links between sites. A site's rows, watermarks and tables are sent once its checkpoint has completed.

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use ef_proto::connector::{BROADCAST, SinkConnector, SourceConnector};
use ef_proto::ids::Epoch;
use ef_proto::placement::is_within;
use ef_proto::plan::{self, OperatorKind, Plan};
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{Sink, SourceBatch};
use ef_worker::error::{ErrorContext, Result};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The name of the site that the job is submitted to.
pub const TOP_SITE: &str = "";

/// The link of each site, by its name.
pub type Links = Arc<Mutex<BTreeMap<String, Link>>>;

/// What one site has sent, and whether it reaches its parent.
#[derive(Default)]
pub struct Link {
    pub(super) streams: BTreeMap<String, SentStream>,
    /// How long the link has been cut. None while it works.
    pub offline_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct SentStream {
    pub schema: Arc<Schema>,
    /// The key columns of a published table.
    pub keys: Vec<usize>,
    elements: Vec<LinkElement>,
    prepared: usize,
    committed: usize,
}

pub(super) enum LinkElement {
    /// Rows, with the columns of the revision that has sent them.
    Rows(RecordBatch, Arc<Schema>),
    Watermark(i64),
    Idle,
}

impl Link {
    pub fn count_elements(&self) -> usize {
        self.streams.values().map(|stream| stream.elements.len()).sum()
    }

    pub fn has_uncommitted_elements(&self) -> bool {
        self.streams.values().any(|stream| stream.committed < stream.elements.len())
    }

    /// Keeps only the streams that this plan sends.
    pub(super) fn set_streams(&mut self, plan: &Plan) {
        let mut old_streams = std::mem::take(&mut self.streams);

        for operator in &plan.operators {
            if let OperatorKind::Sink(sink) = &operator.kind
                && let Some(name) = find_sent_stream(sink)
            {
                let old = old_streams.remove(name).unwrap_or_default();
                let stream = SentStream { schema: Arc::new(operator.schema.clone()), keys: sink.keys.clone(), ..old };
                self.streams.insert(name.into(), stream);
            }
        }
    }

    pub(super) fn commit(&mut self) {
        self.streams.values_mut().for_each(|stream| stream.committed = stream.prepared);
    }

    pub(super) fn roll_back(&mut self) {
        for stream in self.streams.values_mut() {
            stream.elements.truncate(stream.committed);
            stream.prepared = stream.committed;
        }
    }
}

impl SentStream {
    pub fn list_committed(&self) -> &[LinkElement] {
        &self.elements[..self.committed]
    }
}

/// The stream that a sink sends to another tier of its job. A bridge with an address is a table that the user declared.
pub fn find_sent_stream(sink: &plan::Sink) -> Option<&str> {
    match &sink.connector {
        SinkConnector::Bridge(bridge) if bridge.address.is_empty() => Some(&bridge.stream),
        SinkConnector::Described(table) if table.connector.name == BROADCAST => Some(&table.connector.identity),
        _ => None,
    }
}

/// The stream that a source receives from another tier of its job.
pub fn find_read_stream(source: &plan::Source) -> Option<&str> {
    match &source.connector {
        SourceConnector::Bridge(bridge) if bridge.listen.is_empty() => Some(&bridge.stream),
        SourceConnector::Described(copy) if copy.connector.name == BROADCAST => Some(&copy.connector.identity),
        _ => None,
    }
}

/// Whether `site` is a descendant of `ancestor`.
pub fn is_below(site: &str, ancestor: &str) -> bool {
    site != ancestor && (ancestor == TOP_SITE || is_within(site, ancestor))
}

/// How long a site has been cut off from one of its ancestors. None if all links between them work.
pub(super) fn find_offline_ms(links: &BTreeMap<String, Link>, site: &str, ancestor: &str) -> Option<u64> {
    let path = links.iter().filter(|(name, _)| is_within(site, name) && is_below(name, ancestor));
    path.filter_map(|(_, link)| link.offline_ms).max()
}

/// The rows that a source has read from one partition.
pub fn wrap_batch(partition: usize, schema: &Schema, columns: Vec<ArrayRef>, rows: usize) -> Result<SourceBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let batch = RecordBatch::try_new_with_options(schema.to_arrow(), columns, &options)
        .invalid(|| "the rows do not fit their table".into())?;
    Ok(SourceBatch { lane: partition, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 })
}

pub(super) struct LinkSink {
    pub links: Links,
    pub site: String,
    pub stream: String,
}

impl LinkSink {
    fn change_stream(&self, change: impl FnOnce(&mut SentStream)) {
        let mut links = lock(&self.links);
        change(
            links.get_mut(&self.site).and_then(|link| link.streams.get_mut(&self.stream)).expect("a planned stream"),
        );
    }
}

impl Sink for LinkSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.change_stream(|stream| stream.elements.push(LinkElement::Rows(batch.clone(), stream.schema.clone())));
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64) {
        self.change_stream(|stream| stream.elements.push(LinkElement::Watermark(watermark)));
    }

    fn on_idle(&mut self) {
        self.change_stream(|stream| stream.elements.push(LinkElement::Idle));
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        self.change_stream(|stream| stream.prepared = stream.elements.len());
        Ok(Vec::new())
    }
}
