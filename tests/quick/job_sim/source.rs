//! The simulated source: replayable partitions, whose messages the real formats decode.

use crate::connectors::OutsideSystems;
use crate::inputs::{BAD_MESSAGE, Inputs};
use crate::planning::Location;
use crate::protocol::{ConnectorCalls, ConnectorId, SourceCalls};
use crate::scenario::WATERMARK_DELAY_MS;
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, StringArray};
use ef_job_test::harness::wrap_batch;
use ef_proto::connector::SourceConnector;
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::RowKind;
use ef_worker::connector::sync::lock;
use ef_worker::connector::{EventTimeExtractor, PartitionTimes, PollResult, Source, SubtaskContext};
use ef_worker::error::{Error, Result};
use ef_worker::format::{self, RowDecoder};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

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
    closes_idle_partitions: bool,
    closed_partitions: usize,
    prescans: bool,
    has_scanned: bool,
    decoder: Box<dyn RowDecoder>,
    random: SmallRng,
    polls: usize,
    id: ConnectorId,
    calls: Arc<Mutex<ConnectorCalls>>,
    /// Whether the source acknowledges messages on receipt, so that a stop must wait for them.
    acknowledges: bool,
    wants_checkpoint: bool,
}

pub fn open_topic(
    outside: &OutsideSystems,
    topic: String,
    source: &plan::Source,
    subtask: &SubtaskContext,
    positions: &[Vec<u8>],
) -> Result<Box<dyn Source>> {
    let decode = |position: &Vec<u8>| serde_json::from_slice::<Vec<PartitionPosition>>(position).expect("a position");
    let restored: Vec<PartitionPosition> = positions.iter().flat_map(decode).collect();
    let resume = |partition| {
        restored.iter().copied().find(|position| position.partition == partition).unwrap_or(PartitionPosition {
            partition,
            offset: 0,
            watermark: None,
        })
    };
    let partitions = match outside.location {
        Location::Gateway(number) => number..number + 1,
        _ => 0..lock(&outside.inputs).messages[&topic].len(),
    };

    let id = (source.table.clone(), subtask.index);
    lock(&outside.calls).sources.insert(id.clone(), SourceCalls::default());

    Ok(Box::new(ScriptedSource {
        id,
        calls: outside.calls.clone(),
        // A gateway's sources may have to wait for the copy of a table.
        acknowledges: outside.has_remote_connectors
            && outside.location == Location::Cloud
            && !source.connector.is_bounded(),
        wants_checkpoint: outside.has_remote_connectors,
        positions: partitions.skip(subtask.index as usize).step_by(subtask.parallelism as usize).map(resume).collect(),
        stores_watermarks: outside.stores_watermarks,
        decoder: format::decoder(source.format.as_ref().expect("a format"), &source.decoded_and_metadata().0)?,
        plan: source.clone(),
        inputs: outside.inputs.clone(),
        random: SmallRng::seed_from_u64(outside.seed + subtask.incarnation),
        polls: 0,
        closes_idle_partitions: outside.closes_idle_partitions && !source.connector.is_bounded(),
        closed_partitions: 0,
        prescans: outside.prescans,
        has_scanned: false,
        topic,
    }))
}

impl ScriptedSource {
    fn record<T>(&self, change: impl FnOnce(&mut SourceCalls) -> T) -> T {
        change(lock(&self.calls).sources.get_mut(&self.id).expect("an open source"))
    }

    /// Returns whether acknowledged messages are unread.
    fn record_unread_messages(&self) -> bool {
        let is_behind =
            |read: &PartitionPosition| read.offset < lock(&self.inputs).messages[&self.topic][read.partition].len();
        let has_unread_messages = self.acknowledges && self.positions.iter().any(is_behind);

        self.record(|calls| calls.has_unread_messages = has_unread_messages);
        has_unread_messages
    }
}

/// The rows for the error table.
fn describe_errors(messages: Vec<&str>) -> RecordBatch {
    let lines: ArrayRef = Arc::new(Int64Array::new_null(messages.len()));
    let texts: ArrayRef = Arc::new(StringArray::from(messages));

    let columns = vec![texts.clone(), texts.clone(), lines, texts.clone(), texts];
    RecordBatch::try_new(plan::error_schema().to_arrow(), columns).expect("the columns of errors")
}

impl PartitionTimes for ScriptedSource {
    fn continue_prescan(&mut self, times: &mut dyn EventTimeExtractor) -> Result<bool> {
        for sample in [r#"{"ts":"1970-01-01 00:00:07Z","ms":7000}"#, "{}"] {
            self.decoder.decode_record(sample.as_bytes(), &mut Default::default()).expect("a row");
        }
        assert_eq!(times.extract_event_times(&self.decoder.take()?)?, [Some(7_000), None]);
        assert_eq!(times.delay_ms(), WATERMARK_DELAY_MS);

        self.has_scanned = self.random.random();
        Ok(self.has_scanned)
    }

    fn prescans_whole_input(&self) -> bool {
        self.prescans
    }

    fn oldest_unread_time_ms(&self, _lane: usize) -> Option<i64> {
        (self.prescans && self.has_scanned).then_some(0)
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.positions
            .iter_mut()
            .zip(watermarks)
            .for_each(|(position, watermark)| position.watermark = Some(*watermark));
    }

    fn closes_idle_partitions(&self) -> bool {
        self.closes_idle_partitions
    }

    fn restored_watermark(&self, lane: usize) -> Option<i64> {
        self.positions[lane].watermark
    }
}

impl Source for ScriptedSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        if self.stores_watermarks || self.closes_idle_partitions { Some(self) } else { None }
    }

    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        true
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        self.polls += 1;
        if self.polls <= self.positions.len() {
            return Ok(PollResult::Opened(self.polls - 1));
        }
        if self.polls == 1 && !self.is_bounded() {
            return Ok(PollResult::Idle);
        }

        let inputs = lock(&self.inputs);
        let partitions = &inputs.messages[&self.topic];
        let is_file = matches!(self.plan.connector, SourceConnector::Filesystem(_));
        let withheld = usize::from(is_file && inputs.is_file_slow);
        let has_messages =
            |lane: &usize| self.positions[*lane].offset + withheld < partitions[self.positions[*lane].partition].len();
        let ready: Vec<usize> = (0..self.positions.len()).filter(has_messages).collect();
        if ready.is_empty() {
            let has_ended =
                is_file && withheld == 0 || inputs.is_closed || self.is_bounded() && self.positions.is_empty();
            let closes = has_ended && self.is_bounded() || self.closes_idle_partitions;
            if closes && self.closed_partitions < self.positions.len() {
                self.closed_partitions += 1;
                return Ok(PollResult::Closed(self.closed_partitions - 1));
            }
            return Ok(if has_ended { PollResult::End } else { PollResult::Wait(10) });
        }
        if std::mem::take(&mut self.closed_partitions) > 0 {
            return Ok(PollResult::Opened(0));
        }

        let lane = ready[self.random.random_range(0..ready.len())];
        let PartitionPosition { partition, offset, .. } = &mut self.positions[lane];
        let unread = &partitions[*partition][*offset..];
        let mut offsets = Vec::new();
        let mut kinds = Vec::new();
        let mut bad_messages = Vec::new();
        for message in &unread[..self.random.random_range(1..=unread.len() - withheld)] {
            if message.json.starts_with(BAD_MESSAGE) {
                bad_messages.push(message.json.as_str());
                *offset += 1;
                continue;
            }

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

        let mut batch = wrap_batch(lane, &self.plan.physical, columns, offsets.len())?;
        batch.errors = (!bad_messages.is_empty()).then(|| describe_errors(bad_messages));
        Ok(PollResult::Batch(batch))
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        self.record(|calls| calls.completed.insert(epoch));
        Ok(())
    }

    fn stop(&mut self) {
        self.acknowledges &= self.polls > 0;
        self.record_unread_messages();
    }

    fn is_drained(&self) -> bool {
        !self.record_unread_messages()
    }

    fn wants_checkpoint(&mut self) -> bool {
        lock(&self.calls).requests += usize::from(self.wants_checkpoint);
        std::mem::take(&mut self.wants_checkpoint)
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.positions).expect("plain data"))
    }

    fn is_bounded(&self) -> bool {
        self.plan.connector.is_bounded()
    }
}
