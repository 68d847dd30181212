//! A gateway's copy of a bounded table that the cloud publishes. Other sources wait until a checkpoint includes it.

use crate::connectors::wrap_batch;
use crate::links::{Element, Links};
use crate::planning::Location;
use ef_proto::ids::Epoch;
use ef_proto::rpc::CopyStatus;
use ef_proto::schema::Schema;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PollResult, Source};
use ef_worker::error::Result;
use ef_worker::frame::END_OF_TIME;
use ef_worker::metrics::OperatorMetrics;
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Unopened,
    /// This many elements have been read.
    Reading(usize),
    Emitted,
    InCheckpoint(Epoch),
    InUse,
}

pub struct CopySource {
    links: Links,
    location: Location,
    stream: String,
    schema: Schema,
    phase: Phase,
    /// The metrics of the gateway's other sources. This one ends after them.
    others: Vec<Arc<OperatorMetrics>>,
}

impl CopySource {
    pub fn new(links: Links, location: Location, stream: String, schema: Schema) -> CopySource {
        CopySource { links, location, stream, schema, phase: Phase::Unopened, others: Vec::new() }
    }

    fn read_table(&mut self, offset: usize) -> PollResult {
        let links = lock(&self.links);
        let elements: Vec<&Element> = links[&Location::Cloud].list_committed(&self.stream).collect();
        let is_complete = elements.iter().any(|element| matches!(element, Element::Watermark(END_OF_TIME)));
        if !is_complete || links[&self.location].is_cut {
            return PollResult::Wait(10);
        }

        for (index, element) in elements.iter().enumerate().skip(offset) {
            if let Element::Rows(rows) = element {
                self.phase = Phase::Reading(index + 1);
                return wrap_batch(0, &self.schema, rows.columns().to_vec());
            }
        }
        self.phase = Phase::Emitted;
        PollResult::Wait(10)
    }
}

impl Source for CopySource {
    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.others = others;
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        let has_ended = |other: &Arc<OperatorMetrics>| other.watermark_ms.load(Ordering::Relaxed) == END_OF_TIME;
        Ok(match self.phase {
            Phase::Unopened => {
                self.phase = Phase::Reading(0);
                PollResult::Opened(0)
            }
            Phase::Reading(offset) => self.read_table(offset),
            _ if self.others.iter().all(has_ended) => PollResult::End,
            _ => PollResult::Wait(10),
        })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        if self.phase == Phase::Emitted {
            self.phase = Phase::InCheckpoint(epoch);
        }
        self.position()
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        if matches!(self.phase, Phase::InCheckpoint(first) if first <= epoch) {
            self.phase = Phase::InUse;
        }
        Ok(())
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        let status = CopyStatus { rows: 0, checksum: 0, changed_ms: 0, current_until_ms: None };
        metrics.set_copy((self.phase == Phase::InUse).then_some(status));
    }
}
