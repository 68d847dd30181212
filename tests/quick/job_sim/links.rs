//! The links between tiers. A location's rows, watermarks and tables are sent once its checkpoint has completed.

use crate::connectors::wrap_batch;
use crate::planning::Location;
use arrow_array::RecordBatch;
use ef_proto::connector::SinkConnector;
use ef_proto::ids::Epoch;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PartitionTimes, PollResult, Sink, Source};
use ef_worker::error::Result;
use ef_worker::frame::END_OF_TIME;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

/// What one location has sent.
#[derive(Default)]
pub struct Link {
    streams: BTreeSet<String>,
    records: Vec<Record>,
    pub is_cut: bool,
}

pub type Links = Arc<Mutex<BTreeMap<Location, Link>>>;

struct Record {
    stream: String,
    element: Element,
    is_prepared: bool,
    is_committed: bool,
}

pub enum Element {
    Rows(RecordBatch),
    Watermark(i64),
    Idle,
}

/// The stream that a sink sends to another tier.
pub fn find_stream(kind: &OperatorKind) -> Option<&str> {
    match kind {
        OperatorKind::Sink(sink) if let SinkConnector::Bridge(bridge) = &sink.connector => Some(&bridge.stream),
        _ => kind.published_stream(),
    }
}

impl Link {
    /// Keeps only the streams that this plan sends.
    pub fn set_streams(&mut self, plan: &Plan) {
        self.streams =
            plan.operators.iter().filter_map(|operator| find_stream(&operator.kind)).map(String::from).collect();
        self.records.retain(|record| self.streams.contains(&record.stream));
    }

    pub fn commit(&mut self) {
        self.records.iter_mut().for_each(|record| record.is_committed = record.is_prepared);
    }

    pub fn roll_back(&mut self) {
        self.records.retain(|record| record.is_committed);
    }

    pub fn list_committed(&self, stream: &str) -> impl Iterator<Item = &Element> {
        self.records
            .iter()
            .filter(move |record| record.is_committed && record.stream == stream)
            .map(|record| &record.element)
    }
}

pub struct LinkSink {
    pub links: Links,
    pub location: Location,
    pub stream: String,
}

impl LinkSink {
    fn append(&self, element: Element) {
        let record = Record { stream: self.stream.clone(), element, is_prepared: false, is_committed: false };
        lock(&self.links).entry(self.location).or_default().records.push(record);
    }
}

impl Sink for LinkSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.append(Element::Rows(batch.clone()));
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64) {
        self.append(Element::Watermark(watermark));
    }

    fn on_idle(&mut self) {
        self.append(Element::Idle);
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        for record in &mut lock(&self.links).entry(self.location).or_default().records {
            record.is_prepared |= record.stream == self.stream;
        }
        Ok(Vec::new())
    }
}

/// Reads one stream of all locations that send it, each as a partition.
pub struct LinkSource {
    links: Links,
    stream: String,
    schema: Schema,
    /// The sender of each partition, until it has ended.
    senders: Vec<Option<Location>>,
    offsets: Vec<usize>,
    idle_lanes: BTreeSet<usize>,
    openings: VecDeque<PollResult>,
}

impl LinkSource {
    pub fn open(links: Links, stream: String, schema: Schema, positions: &[Vec<u8>]) -> LinkSource {
        let all = lock(&links);
        let sending = || all.iter().filter(|(_, link)| link.streams.contains(&stream));
        let senders: Vec<_> = sending().map(|(location, _)| Some(*location)).collect();
        let decode = |position: &Vec<u8>| serde_json::from_slice(position).expect("a position");
        let offsets: Vec<usize> = positions.first().map_or(vec![0; senders.len()], decode);

        // As in a bridge, the position includes each sender's event time.
        let mut openings: VecDeque<PollResult> = (0..senders.len()).map(PollResult::Opened).collect();
        let mut idle_lanes = BTreeSet::new();
        for (lane, (_, link)) in sending().enumerate() {
            let mut last_watermark = None;
            let mut is_idle = false;
            for element in link.list_committed(&stream).take(offsets[lane]) {
                is_idle = matches!(element, Element::Idle);
                if let Element::Watermark(watermark) = element {
                    last_watermark = Some(*watermark);
                }
            }
            openings.extend(last_watermark.map(|watermark| PollResult::Watermark(lane, watermark)));
            idle_lanes.extend(is_idle.then_some(lane));
        }
        openings.extend(idle_lanes.iter().copied().map(PollResult::Quiet));

        drop(all);
        LinkSource { links, stream, schema, senders, offsets, idle_lanes, openings }
    }
}

impl PartitionTimes for LinkSource {
    fn are_senders_idle(&self) -> bool {
        self.idle_lanes.len() == self.senders.len()
    }

    fn save_watermarks(&mut self, _watermarks: &[i64]) {}

    fn restored_watermark(&self, _lane: usize) -> Option<i64> {
        None
    }
}

impl Source for LinkSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        if let Some(opening) = self.openings.pop_front() {
            return Ok(opening);
        }

        let links = lock(&self.links);
        for (lane, sender) in self.senders.iter_mut().enumerate() {
            let Some(link) = sender.map(|location| &links[&location]).filter(|link| !link.is_cut) else { continue };
            let Some(element) = link.list_committed(&self.stream).nth(self.offsets[lane]) else { continue };

            let result = match element {
                Element::Watermark(END_OF_TIME) => {
                    *sender = None;
                    return Ok(PollResult::Closed(lane));
                }
                Element::Watermark(watermark) => PollResult::Watermark(lane, *watermark),
                Element::Idle => PollResult::Quiet(lane),
                Element::Rows(rows) => wrap_batch(lane, &self.schema, rows.columns().to_vec()),
            };
            self.offsets[lane] += 1;
            self.idle_lanes.remove(&lane);
            self.idle_lanes.extend(matches!(element, Element::Idle).then_some(lane));
            return Ok(result);
        }
        Ok(if self.senders.iter().all(Option::is_none) { PollResult::End } else { PollResult::Wait(10) })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.offsets).expect("plain data"))
    }

    fn is_bounded(&self) -> bool {
        false
    }
}
