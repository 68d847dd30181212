//! Finds the position in a shared session's log before which it has every message that was published until now. No I/O and no
//! clock.
//!
//! A *fence* repeats the SUBSCRIBE with a new, even subscription identifier. The broker's queue is drained up to that
//! moment when a message with the identifier arrives, or when none arrives for a whole round trip although all are acknowledged.
//!
//! For jobs that join, a SUBSCRIBE with an odd identifier goes first, and requests the retained messages. The identifier is
//! stored with them, so the other jobs can skip them.

use super::log::record::IngestRecord;
use super::packet::{MqttProperties, MqttPropertyValue, property};
use std::sync::{Arc, OnceLock};

/// MQTT allows subscription identifiers from 1 to just below this.
const IDS_END: u32 = 1 << 28;

/// Where a fence lies in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PassedFence {
    /// The end of the log when the fence was sent.
    pub start: u64,
    /// The subscription identifier of the retained messages, if they were requested.
    pub retained_id: u32,
}

/// Set when the messages before the fence are durable, or to None if it has failed. Dropping it cancels the fence.
pub type FenceOutcome = Arc<OnceLock<Option<PassedFence>>>;

/// The progress of a connection.
#[derive(Clone, Copy)]
pub struct IngestProgress {
    pub received: u64,
    pub durable: u64,
    pub is_acknowledged: bool,
}

/// What the connection does for a fence.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Subscribe { id: u32, wants_retained: bool },
    PollAfterMs(u64),
}

#[derive(Debug, Default)]
struct FenceRequest {
    wants_retained: bool,
    silence_ms: u64,
    outcome: FenceOutcome,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Waits for the broker's silence, which has lasted since this time.
    Draining(Option<u64>),
    /// Waits for a round trip without messages.
    Confirming,
    /// Waits until the records before this number are durable.
    Syncing(u64),
}

/// Runs one fence at a time. All requests that arrive meanwhile share the next one.
#[derive(Debug)]
pub struct FenceTracker {
    id: u32,
    requested: Option<FenceRequest>,
    open: Option<(FenceRequest, PassedFence, Phase)>,
    awaited_responses: usize,
}

impl FenceTracker {
    /// `seed` keeps the identifiers apart from those of earlier processes, which the broker's queue may still have.
    pub fn new(seed: u32) -> FenceTracker {
        FenceTracker { id: (seed % IDS_END) & !1, requested: None, open: None, awaited_responses: 0 }
    }

    /// `silence_ms` allows for a broker that responds before it has looked at its queue.
    pub fn request_fence(&mut self, wants_retained: bool, silence_ms: u64) -> FenceOutcome {
        let request = self.requested.get_or_insert_default();
        request.wants_retained |= wants_retained;
        request.silence_ms = request.silence_ms.max(silence_ms);
        request.outcome.clone()
    }

    /// Records a message with QoS 1; others can overtake the broker's queue. `received`: the number of records before it.
    pub fn record_message(&mut self, properties: &[u8], received: u64) {
        let Some((.., phase @ (Phase::Draining(_) | Phase::Confirming))) = &mut self.open else { return };
        let is_after_fence = find_subscription_id(properties) == Some(self.id);
        *phase = if is_after_fence { Phase::Syncing(received) } else { Phase::Draining(None) };
    }

    pub fn record_response(&mut self, is_granted: bool) {
        self.awaited_responses = self.awaited_responses.saturating_sub(1);
        if !is_granted {
            self.end_fence(false);
        }
    }

    pub fn record_disconnect(&mut self) {
        self.awaited_responses = 0;
        self.end_fence(false);
    }

    pub fn poll(&mut self, progress: IngestProgress, now_ms: u64) -> Vec<Action> {
        while self.awaited_responses == 0 {
            let Some((request, _, phase)) = &mut self.open else { return self.open_fence(progress.received) };
            match *phase {
                _ if Arc::strong_count(&request.outcome) == 1 => self.end_fence(false),
                Phase::Syncing(end) if end <= progress.durable => self.end_fence(true),
                Phase::Syncing(_) => break,
                Phase::Confirming => *phase = Phase::Syncing(progress.received),
                Phase::Draining(_) if !progress.is_acknowledged => break,
                Phase::Draining(None) => *phase = Phase::Draining(Some(now_ms)),
                Phase::Draining(Some(since_ms)) if now_ms < since_ms + request.silence_ms => {
                    return vec![Action::PollAfterMs(since_ms + request.silence_ms - now_ms)];
                }
                Phase::Draining(Some(_)) => {
                    *phase = Phase::Confirming;
                    self.awaited_responses = 1;
                    return vec![Action::Subscribe { id: self.id, wants_retained: false }];
                }
            }
        }
        Vec::new()
    }

    fn open_fence(&mut self, start: u64) -> Vec<Action> {
        let Some(request) = self.requested.take() else { return Vec::new() };
        self.id = ((self.id + 2) % IDS_END).max(2);
        let retained_id = self.id - 1;

        let mut actions = Vec::new();
        if request.wants_retained {
            actions.push(Action::Subscribe { id: retained_id, wants_retained: true });
        }
        actions.push(Action::Subscribe { id: self.id, wants_retained: false });

        self.awaited_responses = actions.len();
        self.open = Some((request, PassedFence { start, retained_id }, Phase::Draining(None)));
        actions
    }

    fn end_fence(&mut self, has_passed: bool) {
        if let Some((request, fence, _)) = self.open.take() {
            let _ = request.outcome.set(has_passed.then_some(fence));
        }
    }
}

/// Whether the broker has sent this retained message because another job joined the session.
pub fn is_for_other_job(record: &IngestRecord, retained_id: u32) -> bool {
    record.retain && find_subscription_id(record.properties).is_some_and(|id| id % 2 == 1 && id != retained_id)
}

pub fn find_subscription_id(properties: &[u8]) -> Option<u32> {
    let mut properties = MqttProperties(properties);
    while let Ok(Some(found)) = properties.read() {
        if let (property::SUBSCRIPTION, MqttPropertyValue::Number(id)) = found {
            return Some(id);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};
    use std::collections::VecDeque;

    /// A subscription identifier: of a SUBSCRIBE, or of a message. None: an acknowledgement of the other side's packet.
    type Packet = Option<u8>;

    /// Runs a broker with a backlog and a small window, with random delays of the network and the disk.
    #[test]
    fn fence_passes_only_when_all_earlier_messages_are_durable() {
        for seed in 0..300 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let backlog = rng.random_range(0..20);
            let mut window = rng.random_range(1..5);
            let mut broker_id = 100;
            let mut queue = VecDeque::from(vec![broker_id; backlog]);
            let mut to_broker = VecDeque::<Packet>::new();
            let mut to_client = VecDeque::<Packet>::new();
            let mut progress = IngestProgress { received: 0, durable: 0, is_acknowledged: true };
            let mut tracker = FenceTracker::new(0);
            let outcome = tracker.request_fence(rng.random(), rng.random_range(0..3));

            for now_ms in (0..10_000).take_while(|_| outcome.get().is_none()) {
                while window > 0 && !queue.is_empty() {
                    window -= 1;
                    to_client.push_back(queue.pop_front());
                }

                match rng.random_range(0..4) {
                    0 => queue.extend((seed % 2 == 0).then_some(broker_id)),
                    1 => match to_broker.pop_front() {
                        Some(Some(id)) => {
                            broker_id = id;
                            to_client.push_back(None);
                        }
                        Some(None) => window += 1,
                        None => {}
                    },
                    2 => match to_client.pop_front() {
                        Some(Some(id)) => {
                            tracker.record_message(&[property::SUBSCRIPTION, id], progress.received);
                            progress.received += 1;
                        }
                        Some(None) => tracker.record_response(true),
                        None => {}
                    },
                    _ => {
                        to_broker.extend((progress.durable..progress.received).map(|_| None));
                        progress.durable = progress.received;
                    }
                }

                progress.is_acknowledged = progress.durable == progress.received;
                for action in tracker.poll(progress, now_ms) {
                    if let Action::Subscribe { id, .. } = action {
                        to_broker.push_back(Some(id as u8));
                    }
                }
            }
            assert!(matches!(outcome.get(), Some(Some(_))) && progress.durable >= backlog as u64, "seed {seed}");
        }
    }

    #[test]
    fn disconnect_fails_the_open_fence_but_not_the_next() {
        let progress = IngestProgress { received: 0, durable: 0, is_acknowledged: true };
        let mut tracker = FenceTracker::new(IDS_END - 1);
        let first = tracker.request_fence(false, 0);
        assert_eq!(tracker.poll(progress, 0), [Action::Subscribe { id: 2, wants_retained: false }]);

        let second = tracker.request_fence(true, 0);
        tracker.record_disconnect();
        assert_eq!((first.get(), second.get()), (Some(&None), None));
        assert_eq!(tracker.poll(progress, 0)[0], Action::Subscribe { id: 3, wants_retained: true });
    }
}
