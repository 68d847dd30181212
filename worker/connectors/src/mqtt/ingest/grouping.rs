//! Passes messages to the task before they are written, so that many can share one write without delaying any row.
//!
//! Until the write, the broker has the only durable copy. So a message is not acknowledged before, a checkpoint waits for the
//! write, and the task fails if the write does.

use super::{CHUNK_BYTES, Connection};
use crate::mqtt::shared::BufferedChunk;
use std::sync::Arc;
use std::time::Duration;

impl Connection {
    /// How much longer the open chunk may wait for its write. None: it is due, or empty.
    pub(super) fn find_group_wait(&self) -> Option<Duration> {
        let group = self.group.as_ref()?;
        let shared = &self.shared;
        let is_ending = shared.paused.get() || shared.stopped.get() || !shared.subscribed.get();
        let is_wanted = shared.wanted_sync() > self.chunk.first() || self.inbox.hold();
        if is_ending || is_wanted || !shared.has_headroom.get() || self.chunk.len() >= CHUNK_BYTES {
            return None;
        }
        group.find_wait_ms(self.inbox.owed(), self.now_ms()).map(Duration::from_millis)
    }

    /// Passes the open chunk's new records to the task, once it has all earlier ones.
    pub(super) fn publish_unwritten(&mut self) {
        let (first, offset) = self.published;
        let end = self.chunk.end();
        if first < end && self.shared.end() == first {
            let bytes = Arc::new(self.chunk.seal_tail(first, offset));
            self.shared.publish(BufferedChunk { first, end, bytes }, false);
            self.published = (end, self.chunk.len());
        }
    }
}
