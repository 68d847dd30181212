//! Tracks the messages that the broker has not accepted yet, and what is resent after a reconnect. No I/O.
//!
//! The broker limits the number of unacknowledged messages. A message is accepted by its PUBACK (QoS 1) or PUBCOMP (QoS
//! 2): after the PUBREC alone a broker may still lose it, if it forwards messages only when they are released and loses
//! the session before. After a reconnect all unaccepted messages are resent in order, marked as duplicates if the
//! broker has the session; for those that it has received, only the release is resent. If the broker declines a message
//! because of a limit, it is published again as a new message, and nothing else is sent until then. If the broker
//! disconnects because of a message without naming it, the unaccepted messages are resent one at a time to find it.

use super::packet::{clear_retain_flag, find_retained_topic};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// An encoded MQTT PUBLISH packet, with space for its packet id.
pub type PublishPacket = Arc<Vec<u8>>;

/// An input of an MQTT sink's queue of outgoing messages: a change of the connection, or a response of the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The client has connected. `max`: how many unacknowledged messages the broker allows.
    Connected {
        session: bool,
        max: u16,
    },
    Push(PublishPacket),
    /// The broker has sent a PUBACK, or the message is rejected.
    Taken {
        pkid: u16,
    },
    /// The broker has sent a PUBACK or PUBREC with a temporary refusal.
    Declined {
        pkid: u16,
    },
    /// The broker has disconnected because of one of the messages in flight.
    Blamed,
    /// Messages that the broker has temporarily refused may be sent again now.
    Again,
    /// The broker has sent a PUBREC.
    Received {
        pkid: u16,
    },
    /// The broker has sent a PUBCOMP.
    Completed {
        pkid: u16,
    },
}

/// A packet that an MQTT sink must send next: a PUBLISH or a PUBREL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Send { message: PublishPacket, pkid: u16, dup: bool },
    Release { pkid: u16 },
}

/// The messages of an MQTT sink that the broker has not accepted yet, and the order in which they are sent.
#[derive(Debug, Default)]
pub struct PublishQueue {
    qos: u8,
    waiting: VecDeque<PublishPacket>,
    /// Messages that the broker has temporarily refused, in order of first sending. While there are any, nothing else is sent.
    declined: BTreeMap<u64, PublishPacket>,
    /// Messages that were sent and not accepted, in order of first sending.
    sent: BTreeMap<u64, Sent>,
    /// For each packet id in use, the sequence number under which its message is stored among the sent ones.
    by_id: BTreeMap<u16, u64>,
    /// Messages of a lost connection that are to be sent again.
    again: VecDeque<u64>,
    /// Resent messages get the DUP flag, because the broker may already have them.
    dup: bool,
    /// Messages with a lower sequence number are sent one at a time, because the broker has disconnected for one of them.
    suspects_end: u64,
    order: u64,
    last_id: u16,
    max: u16,
    bytes: usize,
}

/// An MQTT message that was sent, and that the broker has not accepted yet.
#[derive(Debug)]
struct Sent {
    pkid: u16,
    message: PublishPacket,
    /// QoS 2: the broker has sent its PUBREC in a session that still exists, so only the PUBREL is resent.
    received: bool,
}

impl PublishQueue {
    pub fn new(qos: u8) -> PublishQueue {
        PublishQueue { qos, ..PublishQueue::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of messages that the broker has not accepted.
    pub fn len(&self) -> usize {
        self.waiting.len() + self.declined.len() + self.sent.len()
    }

    /// The unaccepted message with this packet id.
    pub fn message(&self, pkid: u16) -> Option<&PublishPacket> {
        self.sent.get(self.by_id.get(&pkid)?).map(|sent| &sent.message)
    }

    /// The packet id of the only message that the current connection has sent and the broker has not answered.
    pub fn only_unanswered(&self) -> Option<u16> {
        let unsent = self.again.front().copied().unwrap_or(u64::MAX);
        let mut unanswered = self.sent.range(..unsent).filter(|(_, sent)| !sent.received);
        unanswered.next().filter(|_| unanswered.next().is_none()).map(|(_, sent)| sent.pkid)
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Connected { session, max } => {
                (self.max, self.dup) = (max.max(1), session);
                self.requeue();
                self.again.clear();
                let mut actions = Vec::new();

                for (order, sent) in &mut self.sent {
                    sent.received &= session;
                    if sent.received {
                        actions.push(Action::Release { pkid: sent.pkid });
                    } else {
                        self.again.push_back(*order);
                    }
                }

                actions.extend(self.send());
                actions
            }
            Event::Push(message) => {
                self.bytes += message.len();
                self.waiting.push_back(message);
                self.send()
            }
            Event::Taken { pkid } | Event::Completed { pkid } => {
                self.forget(pkid);
                self.send()
            }
            Event::Declined { pkid } => {
                self.record_declined(pkid);
                vec![]
            }
            Event::Blamed => {
                self.suspects_end = self.order;
                vec![]
            }
            Event::Again => {
                self.requeue();
                self.send()
            }
            Event::Received { pkid } => {
                // If the id is unknown, the message was accepted on an earlier connection.
                let order = self.by_id.get(&pkid);
                if let Some(sent) = order.and_then(|order| self.sent.get_mut(order)) {
                    sent.received = true;
                }
                vec![Action::Release { pkid }]
            }
        }
    }

    /// Sets a message aside until it may be sent again. It then arrives after those that are in flight now, so it must
    /// not replace one of them as the retained message of its topic. Brokers answer messages in order.
    fn record_declined(&mut self, pkid: u16) {
        let Some(order) = self.by_id.remove(&pkid) else { return };
        let Some(Sent { mut message, .. }) = self.sent.remove(&order) else { return };

        let is_superseded = find_retained_topic(&message).is_some_and(|topic| {
            self.sent.range(order..).any(|(_, later)| find_retained_topic(&later.message) == Some(topic))
        });
        if is_superseded {
            clear_retain_flag(Arc::make_mut(&mut message).as_mut_slice());
        }

        self.declined.insert(order, message);
    }

    /// Moves the messages that the broker has temporarily refused to the front of the queue.
    fn requeue(&mut self) {
        for (_, message) in std::mem::take(&mut self.declined).into_iter().rev() {
            self.waiting.push_front(message);
        }
    }

    /// Removes a message that was sent, and sends nothing in its place.
    pub fn forget(&mut self, pkid: u16) {
        let Some(order) = self.by_id.remove(&pkid) else { return };
        if let Some(sent) = self.sent.remove(&order) {
            self.bytes -= sent.message.len();
        }
    }

    /// Sends as many messages as the broker allows.
    fn send(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        let has_suspects = self.sent.first_key_value().is_some_and(|(order, _)| *order < self.suspects_end);
        let max = if has_suspects { 1 } else { usize::from(self.max) };

        // The new connection may have a lower limit than the last one.
        while self.sent.len() < max + self.again.len() {
            let Some(order) = self.again.pop_front() else { break };
            if let Some(Sent { pkid, message, .. }) = self.sent.get(&order) {
                actions.push(Action::Send { message: message.clone(), pkid: *pkid, dup: self.dup });
            }
        }

        while self.qos == 0 || self.sent.len() < max {
            if self.max == 0 || !self.declined.is_empty() {
                break;
            }

            let Some(message) = self.waiting.pop_front() else { break };
            if self.qos == 0 {
                self.bytes -= message.len();
                actions.push(Action::Send { message, pkid: 0, dup: false });
                continue;
            }

            let pkid = self.free_id();
            self.by_id.insert(pkid, self.order);
            self.sent.insert(self.order, Sent { pkid, message: message.clone(), received: false });
            self.order += 1;
            actions.push(Action::Send { message, pkid, dup: false });
        }
        actions
    }

    /// A free packet id. There always is one, because the limit is lower than the number of ids.
    fn free_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if !self.by_id.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::packet::{MqttPublish, write_publish};
    use ef_proto::connector::MqttVersion;

    fn message(n: u8) -> PublishPacket {
        Arc::new(vec![n; 10])
    }

    fn ids(actions: &[Action]) -> Vec<(u8, u16, bool)> {
        let sent = |action: &Action| match action {
            Action::Send { message, pkid, dup } => (message[0], *pkid, *dup),
            Action::Release { pkid } => (255, *pkid, false),
        };
        actions.iter().map(sent).collect()
    }

    #[test]
    fn no_more_are_in_flight_than_the_broker_allows() {
        let mut outbox = PublishQueue::new(1);
        assert_eq!(outbox.step(Event::Push(message(1))), [], "there is no connection");
        assert_eq!(ids(&outbox.step(Event::Connected { session: false, max: 2 })), [(1, 1, false)]);
        assert_eq!(ids(&outbox.step(Event::Push(message(2)))), [(2, 2, false)]);
        assert_eq!(outbox.step(Event::Push(message(3))), []);
        assert_eq!(ids(&outbox.step(Event::Taken { pkid: 2 })), [(3, 3, false)]);
        assert_eq!((outbox.len(), outbox.bytes()), (2, 20));
        outbox.step(Event::Taken { pkid: 1 });
        outbox.step(Event::Taken { pkid: 3 });
        assert_eq!((outbox.len(), outbox.bytes()), (0, 0));
    }

    #[test]
    fn declined_messages_are_published_again_in_order_and_hold_up_the_rest() {
        let mut outbox = PublishQueue::new(1);
        outbox.step(Event::Connected { session: false, max: 3 });
        (1..=4).for_each(|n| drop(outbox.step(Event::Push(message(n)))));
        assert_eq!(outbox.step(Event::Declined { pkid: 2 }), []);
        assert_eq!(outbox.step(Event::Taken { pkid: 1 }), []);
        assert_eq!(outbox.step(Event::Declined { pkid: 3 }), []);
        assert_eq!((outbox.len(), outbox.bytes()), (3, 30));
        assert_eq!(ids(&outbox.step(Event::Again)), [(2, 4, false), (3, 5, false), (4, 6, false)]);
        (4..=6).for_each(|pkid| drop(outbox.step(Event::Taken { pkid })));
        assert_eq!((outbox.len(), outbox.bytes()), (0, 0));
    }

    fn encode_retained(topic: u8, value: u8) -> PublishPacket {
        let publish = MqttPublish {
            dup: false,
            qos: 1,
            retain: true,
            pkid: 0,
            topic: &[topic],
            properties: &[],
            payload: &[value],
        };
        let mut packet = Vec::new();
        write_publish(MqttVersion::V5, &publish, &mut packet);
        Arc::new(packet)
    }

    #[test]
    fn broker_retains_the_newest_message_of_each_topic_whichever_it_declines() {
        let topics = *b"aabab";

        // Each set bit makes the broker decline one attempt to publish.
        for mut refusals in 0..1 << 10 {
            let mut outbox = PublishQueue::new(1);
            let mut in_flight = VecDeque::from(outbox.step(Event::Connected { session: false, max: 3 }));
            for (value, topic) in (0..).zip(topics) {
                in_flight.extend(outbox.step(Event::Push(encode_retained(topic, value))));
            }

            let mut accepted = Vec::new();
            let mut retained = BTreeMap::new();
            while outbox.len() > 0 {
                let event = match in_flight.pop_front() {
                    Some(Action::Send { pkid, .. }) if refusals & 1 == 1 => Event::Declined { pkid },
                    Some(Action::Send { message, pkid, .. }) => {
                        let value = *message.last().expect("a payload");
                        accepted.push(value);
                        retained.extend(find_retained_topic(&message).map(|topic| (topic[0], value)));
                        Event::Taken { pkid }
                    }
                    _ => Event::Again,
                };
                refusals >>= 1;
                in_flight.extend(outbox.step(event));
            }

            accepted.sort_unstable();
            assert_eq!(accepted, [0, 1, 2, 3, 4]);
            assert_eq!(retained, BTreeMap::from([(b'a', 3), (b'b', 4)]));
        }
    }

    #[test]
    fn unaccepted_messages_are_resent_in_order() {
        let mut outbox = PublishQueue::new(1);
        outbox.step(Event::Connected { session: false, max: 10 });
        (1..=3).for_each(|n| drop(outbox.step(Event::Push(message(n)))));
        outbox.step(Event::Taken { pkid: 2 });
        let again = outbox.step(Event::Connected { session: true, max: 10 });
        assert_eq!(ids(&again), [(1, 1, true), (3, 3, true)]);
    }

    #[test]
    fn broker_that_allows_less_than_the_last_one_gets_it_bit_by_bit() {
        let mut outbox = PublishQueue::new(1);
        outbox.step(Event::Connected { session: false, max: 10 });
        (1..=5).for_each(|n| drop(outbox.step(Event::Push(message(n)))));
        assert_eq!(ids(&outbox.step(Event::Connected { session: false, max: 2 })), [(1, 1, false), (2, 2, false)]);
        outbox.step(Event::Push(message(6)));
        let next: Vec<_> = (1..=4).flat_map(|pkid| ids(&outbox.step(Event::Taken { pkid }))).collect();
        assert_eq!(next, [(3, 3, false), (4, 4, false), (5, 5, false), (6, 6, false)]);
    }

    #[test]
    fn messages_are_sent_one_at_a_time_until_the_blamed_ones_are_settled() {
        let mut outbox = PublishQueue::new(1);
        outbox.step(Event::Connected { session: false, max: 3 });
        (1..=5).for_each(|n| drop(outbox.step(Event::Push(message(n)))));
        assert_eq!(outbox.only_unanswered(), None);
        outbox.step(Event::Blamed);
        assert_eq!(ids(&outbox.step(Event::Connected { session: true, max: 3 })), [(1, 1, true)]);
        assert_eq!(ids(&outbox.step(Event::Taken { pkid: 1 })), [(2, 2, true)]);
        assert_eq!((outbox.only_unanswered(), outbox.message(2)), (Some(2), Some(&message(2))));
        assert_eq!(ids(&outbox.step(Event::Taken { pkid: 2 })), [(3, 3, true)]);
        assert_eq!(ids(&outbox.step(Event::Taken { pkid: 3 })), [(4, 4, false), (5, 5, false)]);
    }

    #[test]
    fn received_message_of_qos_2_is_only_released_again_while_the_broker_knows_our_session() {
        let mut outbox = PublishQueue::new(2);
        outbox.step(Event::Connected { session: false, max: 10 });
        outbox.step(Event::Push(message(1)));
        outbox.step(Event::Push(message(2)));
        assert_eq!(ids(&outbox.step(Event::Received { pkid: 1 })), [(255, 1, false)]);
        let again = outbox.step(Event::Connected { session: true, max: 10 });
        assert_eq!(ids(&again), [(255, 1, false), (2, 2, true)]);
        outbox.step(Event::Completed { pkid: 1 });
        outbox.step(Event::Received { pkid: 2 });
        assert_eq!(outbox.len(), 1, "it is not complete");
        // After the broker has lost the session, even messages that had got a PUBREC are published again.
        assert_eq!(ids(&outbox.step(Event::Connected { session: false, max: 10 })), [(2, 2, false)]);
        outbox.step(Event::Received { pkid: 2 });
        outbox.step(Event::Completed { pkid: 2 });
        assert_eq!((outbox.len(), outbox.bytes()), (0, 0));
    }
}
