//! The first and last packets of a source's connection: what it subscribes to, and whether the session at the broker is kept.

use super::{Connection, FILTER_ID, GOODBYE, MqttSubscription, SUBSCRIBE_ID, UNSUBSCRIBE_ID};
use crate::mqtt::inbox::Event;
use crate::mqtt::link::{BrokerLink, read_some};
use crate::mqtt::packet::{self, ConnAck};
use bytes::BytesMut;
use ef_proto::connector::MqttVersion;
use ef_proto::features::CLUSTER;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// How long a job that is ending waits for the connection that deletes its session.
const SESSION_DELETION_TIMEOUT: Duration = Duration::from_secs(2);

impl Connection {
    /// Returns the SUBSCRIBE packets of a new connection, to be sent once any loss of the old broker session is recorded on disk.
    pub(super) fn greet(&mut self, ack: &ConnAck) -> Option<Vec<u8>> {
        let version = self.dialler.connection.version;
        let now_ms = self.now_ms();
        let seen = self.inbox.next();
        self.server.clear();
        if let Some(group) = self.group.as_mut().filter(|_| !ack.session_present) {
            group.forget_deliveries();
        }

        for action in self.inbox.step(Event::Connected { session: ack.session_present }) {
            self.record_change(&action, now_ms);
        }

        self.look_at(ack);
        if !ack.session_present && (self.welcome || seen > 0) {
            tracing::warn!(
                "{}: the broker has lost this client's session; messages that the broker received while the \
                 client was disconnected are lost",
                self.name
            );
        }

        tracing::info!("{}: connected, session {}", self.name, if ack.session_present { "resumed" } else { "new" });
        let MqttSubscription { filters, old_filters, qos, overlapping, .. } = &self.subscription;
        let identified = overlapping.is_some() && ack.subscription_ids;
        self.filter_ids = if identified { subscription_ids(filters) } else { Vec::new() };
        self.answered = 0;

        // A 3.1.1 broker sends retained messages after every SUBSCRIBE, so a session that has the filters does not
        // subscribe again. A restarted job cannot know that: the session may have changed since its checkpoint.
        let resumes_v311 = ack.session_present && version == MqttVersion::V311;
        self.session_has_filters &= ack.session_present;
        let known = resumes_v311 && self.session_has_filters;
        self.may_repeat_retained = resumes_v311 && !known;

        self.welcome |= filters.is_empty();
        self.sheds = !old_filters.is_empty() && ack.session_present;
        if !self.sheds {
            self.shared.unsubscribed.set(true);
        }
        if known || filters.is_empty() {
            return None;
        }
        // The first jobs of a shared session request their own retained messages.
        if CLUSTER && !self.welcome && self.shared.fan_out.get().is_some_and(|fan_out| fan_out.is_new) {
            return Some(packet::subscribe_with_retained(SUBSCRIBE_ID, filters, *qos, None, false));
        }
        if !identified {
            return Some(packet::subscribe(version, SUBSCRIBE_ID, filters, *qos, None));
        }

        // Each filter has its own SUBSCRIBE, because a packet can carry only one subscription identifier.
        let each = filters.iter().zip(&self.filter_ids).zip(FILTER_ID..).flat_map(|((filter, id), pkid)| {
            packet::subscribe(version, pkid, std::slice::from_ref(filter), *qos, Some(*id))
        });
        Some(each.collect())
    }

    /// Unsubscribes from the topic filters of the job's previous SQL, once the new filters are accepted, a checkpoint
    /// is complete, and the broker's queued messages for the old filters have had time to arrive.
    pub(super) fn shed_old_filters(&mut self, out: &mut Vec<u8>) {
        if self.sheds && self.welcome && self.shared.completed.get() {
            self.sheds = false;
            let version = self.dialler.connection.version;
            out.extend_from_slice(&packet::unsubscribe(version, UNSUBSCRIBE_ID, &self.subscription.old_filters));
        }
    }

    /// Logs a warning if the broker does not support what the table asks for.
    fn look_at(&mut self, ack: &ConnAck) {
        let name = &self.name;
        let asked = &self.dialler.connection;
        if ack.max_qos.is_some_and(|most| most < self.subscription.qos) {
            tracing::warn!("{name}: the broker offers QoS {} at most", ack.max_qos.unwrap_or(0));
        }

        let kept = ack.session_expiry.filter(|seconds| u64::from(*seconds) < asked.session_expiry_ms / 1_000);
        if let Some(seconds) = kept.filter(|_| self.logged_expiry != kept) {
            self.logged_expiry = kept;
            tracing::warn!(
                "{name}: the broker keeps the session for {seconds} s and not for {} s ('session.expiry'): \
                 messages are lost if this job is offline for longer",
                asked.session_expiry_ms / 1_000
            );
        }

        if self.subscription.overlapping.is_some() && !ack.subscription_ids && !self.welcome {
            tracing::warn!(
                "{name}: some topics are matched by several filters of 'topic', and the broker may send \
                 their messages once per filter; this connection has no subscription identifiers, which \
                 would identify the duplicates"
            );
        }
    }

    /// Closes the connection after the broker has read everything: closing a socket with unread input resets it, and
    /// the last packets are lost.
    pub(super) async fn say_goodbye(&self, mut link: BrokerLink) {
        let version = self.dialler.connection.version;
        let forget = self.shared.forgotten.get();
        let mut last = link.unsent().to_vec();
        let MqttSubscription { filters, new_filters, .. } = &self.subscription;

        let gone: &[String] = match (forget, version) {
            // If `delete_v311_session` fails, a session without subscriptions at least gets no messages.
            (true, MqttVersion::V311) => filters,
            // Unsubscribe from newly added filters: without a completed checkpoint, the job may be rolled back to SQL
            // that lacks them.
            (false, _) if !self.shared.completed.get() => new_filters,
            _ => &[],
        };

        if !gone.is_empty() {
            last.extend_from_slice(&packet::unsubscribe(version, UNSUBSCRIBE_ID, gone));
        }

        last.extend_from_slice(&packet::disconnect(version, forget));
        let goodbye = async {
            link.writing.write_all(&last).await?;
            link.writing.shutdown().await?;
            let mut unread = BytesMut::new();
            while read_some(&mut link.reading, &mut unread).await? > 0 {
                unread.clear();
            }
            std::io::Result::Ok(())
        };
        let _ = tokio::time::timeout(GOODBYE, goodbye).await;
    }

    /// Deletes a session that no job will resume. MQTT 3.1.1 can only do that by connecting with a clean session, and
    /// its sessions do not expire. `attempt` selects the broker.
    pub(super) async fn delete_v311_session(&self, attempt: usize) {
        if !self.shared.forgotten.get() || self.dialler.connection.version != MqttVersion::V311 {
            return;
        }

        match tokio::time::timeout(SESSION_DELETION_TIMEOUT, self.dialler.dial(attempt, true)).await {
            Ok(Ok(mut link)) => {
                let disconnect = async {
                    link.writing.write_all(&packet::disconnect(MqttVersion::V311, true)).await?;
                    link.writing.shutdown().await
                };
                let _ = tokio::time::timeout(GOODBYE, disconnect).await;
            }
            _ => tracing::warn!("{}: the session could not be deleted, and remains at the broker", self.name),
        }
    }
}

/// The MQTT subscription identifier of each topic filter. It is a hash that covers all filters, so that messages queued
/// for an earlier set of filters are not mistaken for duplicates.
fn subscription_ids(filters: &[String]) -> Vec<u32> {
    let all = crc32fast::hash(filters.join("\n").as_bytes());
    // Identifiers from 1 to 268435455 are allowed.
    let id = |filter: &String| (crc32fast::hash(format!("{all}\n{filter}").as_bytes()) >> 4).max(1);
    filters.iter().map(id).collect()
}
