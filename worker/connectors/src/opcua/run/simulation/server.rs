//! A model of a server with the subscriptions of one table (OPC UA part 4, section 5.13). Each node is a counter.

use crate::opcua::run::response::{ChangeMessage, PublishedMessage, ValueChange};
use crate::opcua::run::stored::{MonitoredNode, StoredSubscription};
use crate::opcua::run::subscription::MessageId;
use bytes::Bytes;
use opcua_types::StatusCode;
use std::collections::VecDeque;

pub const NODES: usize = 3;
const KEEP_ALIVE_MS: u64 = 1_000;
const CHANGES_PER_MESSAGE: usize = 20;

pub struct ModelSubscription {
    key: u32,
    id: u32,
    pub next_sequence: u32,
    pub is_silent: bool,
    pub unacknowledged: Vec<ChangeMessage>,
    queues: [VecDeque<ValueChange>; NODES],
    published_ms: i64,
}

#[derive(Default)]
pub struct ModelServer {
    pub run: u64,
    pub now_ms: i64,
    pub queue_size: usize,
    pub counters: [u32; NODES],
    /// The number of subscriptions over which the nodes are spread.
    pub parts: usize,
    pub subscriptions: Vec<ModelSubscription>,
    pub turn: usize,
    pub waiting_requests: usize,
    pub created: u32,
}

pub fn encode_counter(counter: u32) -> Bytes {
    [&[0x01, 7][..], &counter.to_le_bytes()].concat().into()
}

impl ModelServer {
    pub fn subscribe(&mut self) -> StoredSubscription {
        self.created += 1;
        let key = self.created * 1_000;
        let ids = self.created * 10..self.created * 10 + self.parts as u32;
        let create_part = |id| ModelSubscription {
            key,
            id,
            next_sequence: 1,
            is_silent: false,
            unacknowledged: Vec::new(),
            queues: Default::default(),
            published_ms: self.now_ms,
        };
        self.subscriptions = ids.clone().map(create_part).collect();
        // Initial values have the time of their last change, long ago.
        (0..NODES).for_each(|node| self.enqueue_value(node, 1));

        StoredSubscription {
            key,
            id: self.created * 10,
            other_ids: ids.skip(1).collect(),
            server: self.run,
            keep_alive_ms: KEEP_ALIVE_MS,
            latency_ms: 300,
            queue_size: self.queue_size as u32,
            nodes: vec![MonitoredNode::default(); NODES],
            ..StoredSubscription::default()
        }
    }

    pub fn increment_counter(&mut self, node: usize) {
        self.counters[node] += 1;
        self.enqueue_value(node, self.now_ms);
    }

    fn enqueue_value(&mut self, node: usize, server_ms: i64) {
        let Some(subscription) = self.subscriptions.get_mut(node % self.parts) else { return };
        let handle = subscription.key + node as u32;
        let queue = &mut subscription.queues[node];
        queue.push_back(ValueChange {
            handle,
            server_ms,
            follows_overflow: false,
            value: encode_counter(self.counters[node]),
        });

        if queue.len() > self.queue_size {
            queue.pop_front();
            queue[0].follows_overflow = true;
        }
    }

    pub fn list_available(&self) -> Option<Vec<Vec<u32>>> {
        (!self.subscriptions.is_empty())
            .then(|| self.subscriptions.iter().map(ModelSubscription::list_available).collect())
    }

    pub fn accept_request(&mut self, acknowledged: &[MessageId]) {
        self.waiting_requests += 1;
        for ModelSubscription { id, unacknowledged, .. } in &mut self.subscriptions {
            unacknowledged
                .retain(|message| !acknowledged.contains(&MessageId { subscription: *id, sequence: message.sequence }));
        }
    }

    pub fn republish(&self, wanted: MessageId) -> Result<ChangeMessage, StatusCode> {
        let subscription = self.subscriptions.iter().find(|subscription| subscription.id == wanted.subscription);
        let subscription = subscription.ok_or(StatusCode::BadSubscriptionIdInvalid)?;
        let found = subscription.unacknowledged.iter().find(|message| message.sequence == wanted.sequence);
        Ok(ChangeMessage { response_ms: self.now_ms, ..found.ok_or(StatusCode::BadMessageNotAvailable)?.clone() })
    }

    /// Responds to one waiting request, if there is a reason. The subscriptions take turns.
    pub fn publish(&mut self) -> Option<Result<PublishedMessage, StatusCode>> {
        let remaining_requests = self.waiting_requests.checked_sub(1)?;
        let response = if self.subscriptions.is_empty() {
            Err(StatusCode::BadNoSubscription)
        } else {
            Ok((0..self.parts).find_map(|_| {
                self.turn += 1;
                let subscription = &mut self.subscriptions[self.turn % self.parts];
                let available = subscription.list_available();
                Some(PublishedMessage {
                    message: subscription.create_message(self.now_ms)?,
                    subscription: subscription.id,
                    available,
                    has_more: subscription.queues.iter().any(|queue| !queue.is_empty()),
                })
            })?)
        };

        self.waiting_requests = remaining_requests;
        Some(response)
    }
}

impl ModelSubscription {
    fn list_available(&self) -> Vec<u32> {
        self.unacknowledged.iter().map(|message| message.sequence).collect()
    }

    fn create_message(&mut self, now_ms: i64) -> Option<ChangeMessage> {
        let is_keep_alive = self.queues.iter().all(VecDeque::is_empty);
        if self.is_silent || is_keep_alive && now_ms.abs_diff(self.published_ms) < KEEP_ALIVE_MS {
            return None;
        }

        let queued = self.queues.iter_mut().flat_map(|queue| std::iter::from_fn(|| queue.pop_front()));
        let changes = queued.take(CHANGES_PER_MESSAGE).collect();
        let message = ChangeMessage {
            sequence: self.next_sequence,
            is_keep_alive,
            is_final: false,
            response_ms: now_ms,
            changes,
        };

        self.published_ms = now_ms;
        if !is_keep_alive {
            self.next_sequence = self.next_sequence % u32::MAX + 1;
            self.unacknowledged.push(message.clone());
        }
        Some(message)
    }
}
