//! Request ids and statistics on refused calls, shared by all listeners.

use super::{lock, now_ms};
use crate::insight::cluster::RefusedCalls;
use ef_tls::PeerInfo;
use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The response header that carries the request id. The log and the audit log use the same id.
pub const ID_HEADER: &str = "x-request-id";

/// Maximum length of a stored refusal reason, which may quote the caller's input.
const REASON_CHARS_MAX: usize = 200;

/// Assigns request ids to API calls, and counts the calls that were refused for invalid credentials.
pub struct CallTracker {
    /// The next request id. Starts at a random number, so that ids differ across restarts.
    next: AtomicU64,
    refused: Mutex<RefusedCalls>,
}

impl Default for CallTracker {
    fn default() -> CallTracker {
        CallTracker { next: AtomicU64::new(RandomState::new().hash_one(0) >> 17), refused: Mutex::default() }
    }
}

impl CallTracker {
    pub fn next_id(&self) -> String {
        format!("{:012x}", self.next.fetch_add(1, Ordering::Relaxed))
    }

    /// Records a call that was refused for an invalid token or certificate.
    pub fn refuse(&self, peer: Option<&PeerInfo>, reason: &str) {
        let from = peer.and_then(|peer| peer.address).map(|address| address.ip().to_string()).unwrap_or_default();
        let mut refused = lock(&self.refused);
        let reason = reason.chars().take(REASON_CHARS_MAX).collect();
        *refused = RefusedCalls { calls: refused.calls + 1, at_ms: now_ms(), from, reason };
    }

    pub fn refused(&self) -> RefusedCalls {
        lock(&self.refused).clone()
    }
}
