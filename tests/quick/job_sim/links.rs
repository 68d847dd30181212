//! The links from gateways to the cloud. A gateway's rows and watermark are sent once its checkpoint has completed.

use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PollResult, Sink, Source, SourceBatch};
use ef_worker::error::Result;
use ef_worker::frame::END_OF_TIME;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// The log of one gateway.
#[derive(Default)]
pub struct Uplink {
    records: Vec<Record>,
    pub is_cut: bool,
    /// The gateway has committed the end of its input.
    pub has_ended: bool,
}

pub type Uplinks = Arc<Mutex<Vec<Uplink>>>;

struct Record {
    stream: String,
    element: Element,
    is_prepared: bool,
    is_committed: bool,
}

enum Element {
    Rows(RecordBatch),
    Watermark(i64),
}

impl Uplink {
    pub fn commit(&mut self) {
        self.records.iter_mut().for_each(|record| record.is_committed = record.is_prepared);
    }

    pub fn roll_back(&mut self) {
        self.records.retain(|record| record.is_committed);
    }

    fn list_committed(&self, stream: &str) -> impl Iterator<Item = &Element> {
        self.records
            .iter()
            .filter(move |record| record.is_committed && record.stream == stream)
            .map(|record| &record.element)
    }
}

pub struct LinkSink {
    pub uplinks: Uplinks,
    pub site: usize,
    pub stream: String,
}

impl LinkSink {
    fn append(&self, element: Element) {
        lock(&self.uplinks)[self.site].records.push(Record {
            stream: self.stream.clone(),
            element,
            is_prepared: false,
            is_committed: false,
        });
    }
}

impl Sink for LinkSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.append(Element::Rows(batch.clone()));
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64) {
        if watermark < END_OF_TIME {
            self.append(Element::Watermark(watermark));
        }
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        for record in &mut lock(&self.uplinks)[self.site].records {
            record.is_prepared |= record.stream == self.stream;
        }
        Ok(Vec::new())
    }
}

/// Reads one stream of all gateways, each as a partition.
pub struct LinkSource {
    uplinks: Uplinks,
    stream: String,
    schema: Schema,
    offsets: Vec<usize>,
    openings: VecDeque<PollResult>,
}

impl LinkSource {
    pub fn open(uplinks: Uplinks, stream: String, schema: Schema, positions: &[Vec<u8>]) -> LinkSource {
        let sites = lock(&uplinks).len();
        let offsets =
            positions.first().map_or(vec![0; sites], |position| serde_json::from_slice(position).expect("a position"));
        LinkSource { uplinks, stream, schema, offsets, openings: (0..sites).map(PollResult::Opened).collect() }
    }
}

impl Source for LinkSource {
    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        if let Some(opening) = self.openings.pop_front() {
            return Ok(opening);
        }

        let uplinks = lock(&self.uplinks);
        for (lane, uplink) in uplinks.iter().enumerate().filter(|(_, uplink)| !uplink.is_cut) {
            let Some(element) = uplink.list_committed(&self.stream).nth(self.offsets[lane]) else { continue };
            self.offsets[lane] += 1;

            return Ok(match element {
                Element::Watermark(watermark) => PollResult::Watermark(lane, *watermark),
                Element::Rows(rows) => {
                    let batch = RecordBatch::try_new(self.schema.to_arrow(), rows.columns().to_vec())
                        .expect("the stream's columns");
                    PollResult::Batch(SourceBatch {
                        lane,
                        batch,
                        errors: None,
                        field_errors: 0,
                        field_error: None,
                        bytes: 0,
                    })
                }
            });
        }
        Ok(if uplinks.iter().all(|uplink| uplink.has_ended) { PollResult::End } else { PollResult::Wait(10) })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.offsets).expect("plain data"))
    }

    fn bounded(&self) -> bool {
        false
    }
}
