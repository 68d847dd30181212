//! Hands a subtask's part of an updating result from its task to the heartbeat.
//!
//! The task publishes the part repeatedly while a user watches, and once when its input ends. A part is sent only once,
//! so the coordinator can take its arrival as proof that it is recent. Only the final part is repeated.

use crate::sync::lock;
use ef_proto::features::CLUSTER;
use ef_proto::rpc::{ResultPart, RowSample};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The exchange point for one subtask's part of a current result.
#[derive(Debug, Default)]
pub struct ResultTap {
    is_attached: AtomicBool,
    /// Number of heartbeats until the last request expires.
    heartbeats_left: AtomicU32,
    published: Mutex<Option<Box<ResultPart>>>,
}

impl ResultTap {
    /// Marks the subtask as one that can report a result.
    pub fn attach(&self) {
        self.is_attached.store(true, Ordering::Relaxed);
    }

    pub fn is_attached(&self) -> bool {
        self.is_attached.load(Ordering::Relaxed)
    }

    /// Requests the result for the next [`RowSample::HEARTBEATS`] heartbeats.
    pub fn start_watching(&self) {
        let mut published = lock(&self.published);
        if self.is_attached() && self.heartbeats_left.swap(RowSample::HEARTBEATS, Ordering::Relaxed) == 0 {
            // The task may have published a part just as the previous request expired.
            published.take_if(|part| !part.is_final);
        }
    }

    #[inline]
    pub fn is_watched(&self) -> bool {
        CLUSTER && self.heartbeats_left.load(Ordering::Relaxed) > 0
    }

    /// `sends_unasked` is for a final part, whose task may be gone when a user asks.
    pub fn publish_part(&self, part: ResultPart, sends_unasked: bool) {
        let mut published = lock(&self.published);
        self.heartbeats_left.fetch_max(sends_unasked.into(), Ordering::Relaxed);
        *published = Some(Box::new(part));
    }

    /// Must be called once for each heartbeat.
    pub fn take_part(&self, bytes_max: usize) -> Option<Box<ResultPart>> {
        if !self.is_watched() {
            return None;
        }

        let mut published = lock(&self.published);
        self.heartbeats_left.fetch_sub(1, Ordering::Relaxed);
        let mut part = published.take_if(|part| !part.is_final).or_else(|| published.clone())?;
        part.truncate(ResultPart::ROWS_MAX, bytes_max);
        Some(part)
    }
}
