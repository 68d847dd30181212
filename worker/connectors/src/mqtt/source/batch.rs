//! Builds a batch from the records of one session's log: decodes the messages, counts the gaps, and drops duplicates.

use super::{DedupKeySource, MqttSourceReader};
use crate::error::{Error, ErrorContext, Result};
use crate::format::{DecodeError, MessageDecoder, NulledFieldErrors};
use crate::frame::BATCH_BYTES;
use crate::journal::ChunkHeader;
use crate::mqtt::dedup::MqttDeduplicator;
use crate::mqtt::dedup_key::{user_property, with_key};
use crate::mqtt::log::record::{self, IngestRecord, IngestRecordKind};
use crate::mqtt::metadata::MqttMetadataColumns;
use crate::mqtt::packet::PACKET_BYTES;
use crate::mqtt::undecodable::MessageOrigin;
use crate::sync::lock;
use arrow_array::{BooleanArray, RecordBatch, RecordBatchOptions};
use ef_proto::clock::is_ahead;
use ef_proto::connector::MqttAckMode;
use ef_proto::features::Feature;

/// The current batch is emitted early after this many undecodable rows were skipped.
const ERRORS_MAX: usize = 1024;

impl MqttSourceReader {
    /// Reads records from the log of one broker session into the open batch. True: there were some.
    pub(super) fn read(&mut self, at: usize, bytes: &mut u64) -> Result<bool> {
        let slot = &mut self.slots[at];
        let mut any = false;
        let mut ends_batch = false;
        let is_full = |rows: usize, bytes: u64, errors: usize, decoder: &MessageDecoder| {
            rows >= self.rows_max || bytes >= BATCH_BYTES as u64 || errors >= ERRORS_MAX || decoder.is_full()
        };

        while !ends_batch && !is_full(self.rows.len(), *bytes, self.odd.rows.len(), &self.decoder) {
            let Some((chunk, mut from)) = slot.take_chunk()? else { break };
            any = true;
            let now_ms = lock(&self.clock)();
            while let Some((mut record, behind)) = record::record(&chunk, from) {
                // The clock has been corrected since the message arrived.
                if is_ahead(record.received_ms, now_ms) {
                    record.received_ms = now_ms;
                }
                if ends_batch || is_full(self.rows.len(), *bytes, self.odd.rows.len(), &self.decoder) {
                    break;
                }

                let is_first_part = !self.decoder.has_rest();
                if self.ack == MqttAckMode::Checkpoint && is_first_part {
                    record.apply(&mut slot.outstanding);
                    slot.recent.replay_record(slot.next, &record);
                }

                let number = slot.next;
                let emit = slot.next >= slot.emit_from;
                if emit && let IngestRecordKind::Gap(gap) = record.kind {
                    slot.count_gap(1);
                    slot.broker_gap = Some((gap, record.received_ms));
                } else if record.kind == IngestRecordKind::Message && !slot.is_for_other_job(&record) {
                    if record.qos < self.required_qos {
                        self.low_qos = Some((record.qos, record.received_ms));
                    }

                    let known = match (&self.key, &mut slot.dedup) {
                        (DedupKeySource::Property(name), Some(dedup)) if is_first_part => user_property(&record, name)
                            .is_some_and(|key| !dedup.is_new(key, number, record.received_ms)),
                        _ => false,
                    };

                    if known {
                        self.duplicates += u64::from(emit);
                    } else if emit || matches!(self.key, DedupKeySource::Column(_)) {
                        if is_first_part {
                            *bytes += record.payload.len() as u64;
                        }

                        let decoded = decode(
                            &mut self.decoder,
                            &mut self.metadata,
                            &mut self.nulled,
                            &mut self.rows,
                            &record,
                            number,
                        );

                        let origin = MessageOrigin { table: &self.table, slot: (at, &slot.name), number };
                        match decoded {
                            Ok(0) if emit && record.payload.is_empty() => self.odd.take_empty(&origin, &record),
                            Ok(_) => {}
                            Err(_) if !emit => {}
                            Err(error) if error.fatal => {
                                let topic = String::from_utf8_lossy(record.topic);
                                let what = format!("message {number} of `{}` on topic `{topic}`: {error}", slot.name);
                                self.failed = Some(Error::invalid(what));
                                // The error is not caused by the message, so a restart reads the message again.
                                slot.chunk = None;
                                return Ok(true);
                            }
                            Err(error) => self.odd.take(&origin, &record, &error, self.decoder.format.on_error()),
                        }

                        if Feature::Joins.is_built()
                            && let Some(keys) = &mut self.topic_keys
                        {
                            keys.record_message(
                                number,
                                record.topic,
                                emit && record.payload.is_empty(),
                                self.rows.len(),
                            );
                            ends_batch = keys.must_finish_batch();
                        }
                        if self.decoder.has_rest() {
                            continue;
                        }
                        if self.odd.refused.is_some() {
                            (slot.next, slot.chunk) = (number + 1, None);
                            return Ok(true);
                        }
                    }
                }

                slot.next += 1;
                from = behind;
            }
            slot.chunk = ChunkHeader::read(&chunk).filter(|head| head.end() > slot.next).map(|_| (chunk, from));
        }
        Ok(any)
    }

    /// Takes the decoded batch, adds its METADATA columns, and removes duplicates and rows that were replayed only to
    /// restore the deduplication state.
    pub(super) fn take_batch(&mut self, at: usize) -> Result<RecordBatch> {
        let batch = self.decoder.take()?;
        let mut columns = batch.columns().to_vec();
        for (position, column) in self.metadata.finish()? {
            columns.insert(position, column);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options);
        let mut batch = batch.internal(|| "metadata columns".into())?;
        let rows = std::mem::take(&mut self.rows);
        let slot = &mut self.slots[at];
        let mut kept = Vec::with_capacity(rows.len());

        if let DedupKeySource::Column(column) = &self.key
            && let Some(dedup) = &mut slot.dedup
        {
            let column = batch.column(*column);
            for (row, (number, received_ms)) in rows.iter().enumerate() {
                let emit = *number >= slot.emit_from;
                let new =
                    with_key(column.as_ref(), row, |key| dedup.is_new(key, *number, *received_ms)).unwrap_or(true);
                self.duplicates += u64::from(emit && !new);
                kept.push(emit && new);
            }
        }

        let evicted = slot.dedup.as_mut().map_or(0, MqttDeduplicator::take_evicted);
        if evicted > 0 {
            tracing::warn!(
                "{}: {evicted} keys were evicted from 'mqtt.dedup.window' early; the window's keys do not \
                 fit into 'mqtt.dedup.max-size', or their messages do not fit into half of \
                 'ingest.log.max-size'",
                slot.name
            );
        }

        self.rows = rows;
        self.rows.clear();
        if kept.contains(&false) {
            let new_rows = arrow_select::filter::filter_record_batch(&batch, &BooleanArray::from(kept.clone()));
            batch = new_rows.internal(|| "new rows".into())?;
        }

        match &mut self.topic_keys {
            Some(keys) if Feature::Joins.is_built() => keys.finish_batch(batch, &kept),
            _ => Ok(batch),
        }
    }
}

/// Decodes a message, and returns its number of rows: one in most formats.
fn decode(
    decoder: &mut MessageDecoder,
    metadata: &mut MqttMetadataColumns,
    nulled: &mut NulledFieldErrors,
    rows: &mut Vec<(u64, i64)>,
    record: &IngestRecord,
    number: u64,
) -> std::result::Result<usize, Box<DecodeError>> {
    if record.cut {
        let reason = format!("the message is longer than {} MiB", PACKET_BYTES >> 20);
        return Err(Box::new(decoder.reject_message(record.payload, reason)));
    }
    decoder.format.announce(record.topic, record.received_ms);
    let made = decoder.decode_part(record.payload, nulled)?;
    for _ in 0..made {
        metadata.push(record);
        rows.push((number, record.received_ms));
    }
    Ok(made)
}
