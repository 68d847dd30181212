//! The way of received messages to their acknowledgement: the connection hands each chunk to the log writer, and acknowledges
//! what that reports as durable. After a failed write, it forgets the chunk and reconnects, so that the broker sends it again.

use super::{CHUNK_BYTES, Connection, IngestAckMode};
use crate::error::{Error, ErrorCode};
use crate::journal::CHUNK_HEAD;
use crate::mqtt::inbox::{Action, Event};
use crate::mqtt::link::MqttConnectionError;
use crate::mqtt::log::record::IngestChunk;
use crate::mqtt::packet;
use crate::mqtt::shared::BufferedChunk;
use crate::mqtt::writer::{LogWriterReport, LogWriterRequest};
use crate::sync::lock;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::TrySendError;

impl Connection {
    /// The position before which all records may be acknowledged.
    pub(super) fn safe(&self) -> u64 {
        match self.acks {
            IngestAckMode::Log => self.durable,
            IngestAckMode::Checkpoint => self.shared.covered(),
            IngestAckMode::Receipt => self.chunk.first(),
        }
    }

    /// Whether all received messages are in the log.
    pub(super) fn is_written(&self) -> bool {
        self.chunk.is_empty() && !self.writing
    }

    /// Hands the collected messages to the log writer if that is idle, or without a log to the source's task. True:
    /// they were handed over.
    pub(super) fn hand_over(&mut self) -> bool {
        if self.shared.paused.get() && self.is_written() {
            self.shared.settled.set(true);
        }
        if self.find_group_wait().is_some() {
            self.publish_unwritten();
            return false;
        }
        if self.chunk.is_empty() || self.writing {
            return false;
        }

        let end = self.chunk.end();
        let full = std::mem::replace(&mut self.chunk, IngestChunk::new(end, 0));
        // Allocate a little more for the next chunk than this one needed, so that the buffer shrinks again after a burst.
        let like_it = (full.len() + full.len() / 4).next_multiple_of(4 << 10).min(CHUNK_BYTES + (16 << 10));
        self.capacity = like_it.max(self.capacity / 2);

        let first = full.first();
        let sealed = full.seal();
        match &self.work {
            None => self.shared.publish(BufferedChunk { first, end, bytes: Arc::new(sealed) }, false),
            Some(work) => match work.try_send(LogWriterRequest::Chunk(sealed, self.inbox.outstanding().clone())) {
                Ok(()) => {
                    self.writing = true;
                    self.published = (end, CHUNK_HEAD);
                    if let Some(group) = &mut self.group {
                        group.close(self.inbox.owed(), lock(&self.clock)());
                    }
                    self.writing_qos0 = std::mem::take(&mut self.qos0);
                }
                // Keep the messages and retry later: the log writer's queue can only be full of deletion requests,
                // which finish soon.
                Err(TrySendError::Full(LogWriterRequest::Chunk(sealed, _))) => self.chunk = IngestChunk::unseal(sealed),
                Err(_) => self.shared.fail(Error::new(
                    ErrorCode::Internal,
                    "the thread that writes MQTT messages to the ingest log has ended",
                )),
            },
        }
        self.chunk.is_empty()
    }

    pub(super) fn acknowledge(&mut self, end: u64, out: &mut Vec<u8>) {
        for action in self.inbox.step(Event::Durable(end)) {
            if let Action::Send(ack, pkid) = action {
                packet::ack(ack, pkid, out);
                if let Some(group) = &mut self.group {
                    group.record_acknowledgement(lock(&self.clock)());
                }
            }
        }
    }

    pub(super) fn on_report(&mut self, report: LogWriterReport) -> std::result::Result<(), MqttConnectionError> {
        self.writing = false;
        match report {
            LogWriterReport::Durable(end) => {
                self.writing_qos0 = 0;
                self.durable = end;
                Ok(())
            }
            LogWriterReport::Lost { next, outstanding } => {
                // The broker resends unacknowledged messages, but not those of QoS 0.
                let lost = std::mem::take(&mut self.qos0) + std::mem::take(&mut self.writing_qos0);
                if lost > 0 {
                    tracing::error!(
                        "{}: {lost} messages are lost, because they could not be written to the \
                         ingest log",
                        self.name
                    );
                }

                self.shared.dropped.fetch_add(lost, Ordering::Relaxed);
                self.chunk = IngestChunk::new(next, 0);
                self.published = (next, CHUNK_HEAD);

                if self.shared.end() > next {
                    // The task has rows that the log has lost, and their numbers would be used again.
                    self.shared.fail(Error::new(
                        ErrorCode::Unavailable,
                        format!("{}: the ingest log cannot be written", self.name),
                    ));
                    self.shared.stop(false);
                }

                self.inbox.step(Event::Rewound { next, outstanding });
                Err(MqttConnectionError::Passing("the ingest log cannot be written".into()))
            }
        }
    }
}
