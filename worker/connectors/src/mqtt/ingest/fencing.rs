//! Sends the [fences](crate::mqtt::fence) of a session that several jobs share.

use super::{Connection, FENCE_ID, MqttSubscription};
use crate::metrics::steady_ms;
use crate::mqtt::fence::{Action, IngestProgress};
use crate::mqtt::packet;
use crate::sync::lock;
use tokio::time::{Duration, Instant};

impl Connection {
    /// Returns when to call it again, unless something arrives first.
    pub(super) fn advance_fences(&self, out: &mut Vec<u8>) -> Option<Instant> {
        let fan_out = self.shared.fan_out.get()?;
        let is_acknowledged = self.inbox.owed() == 0;
        let progress = IngestProgress { received: self.inbox.next(), durable: self.durable, is_acknowledged };
        let actions = lock(&fan_out.fences).poll(progress, steady_ms() as u64);
        fan_out.fence_ended.notify_all();

        let MqttSubscription { filters, qos, .. } = &self.subscription;
        for action in actions {
            match action {
                Action::Subscribe { id, wants_retained } => {
                    let pkid = FENCE_ID + u16::from(wants_retained);
                    out.extend(packet::subscribe_with_retained(pkid, filters, *qos, Some(id), wants_retained));
                }
                Action::PollAfterMs(wait_ms) => return Some(Instant::now() + Duration::from_millis(wait_ms)),
            }
        }
        None
    }
}
