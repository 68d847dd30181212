//! The beginning and the end of a source's connection: whether the broker has kept the session, and whether it is to keep it.

use super::{Connection, GOODBYE, IngestAckMode, MqttSubscription, UNSUBSCRIBE_ID};
use crate::mqtt::backlog::SessionBacklog;
use crate::mqtt::inbox::Event;
use crate::mqtt::link::{BrokerLink, MqttConnectionError, read_some};
use crate::mqtt::log::record::BrokerGap;
use crate::mqtt::packet::{self, ConnAck};
use crate::sync::lock;
use bytes::BytesMut;
use ef_proto::connector::MqttVersion;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// How long a job that is ending waits for the connection that deletes its session.
const SESSION_DELETION_TIMEOUT: Duration = Duration::from_secs(2);

impl Connection {
    pub(super) fn greet(&mut self, ack: &ConnAck) -> Result<(), MqttConnectionError> {
        let now_ms = self.now_ms();
        tracing::info!("{}: connected, session {}", self.name, if ack.session_present { "resumed" } else { "new" });

        for action in self.inbox.step(Event::Connected { session: ack.session_present }) {
            self.record_change(&action, now_ms);
        }
        let declares_qos_2 = self.dialler.connection.version == MqttVersion::V5 && ack.max_qos.is_none();
        let next = self.inbox.next();
        self.inbox.recent.begin_connection(next, declares_qos_2);
        self.backlog = SessionBacklog::new(ack.session_present);
        self.ping_responses = 0;
        self.is_probing = false;

        if !ack.session_present {
            self.forget_filters();
            if std::mem::take(&mut self.had_session) && !self.subscription.filters.is_empty() {
                self.report_gap(BrokerGap::SessionLost, now_ms);
            }
        }

        self.check_capabilities(ack)?;
        self.server.clear();
        self.report_limits(ack);
        self.plan_subscriptions(ack);

        self.sheds = !self.subscription.old_filters.is_empty() && ack.session_present;
        if !self.sheds {
            self.shared.unsubscribed.set(true);
        }
        Ok(())
    }

    /// Reports where the broker offers less than the table asks for, but enough to continue.
    fn report_limits(&self, ack: &ConnAck) {
        let asked_s = self.dialler.connection.session_expiry_ms / 1_000;
        let is_resumable = self.acks != IngestAckMode::Receipt;
        lock(&self.shared.status).shortened_expiry_s =
            ack.session_expiry.filter(|seconds| is_resumable && u64::from(*seconds) < asked_s);

        if self.subscription.overlapping.is_some() && !ack.subscription_ids && !self.welcome {
            tracing::warn!(
                "{}: some topics are matched by several filters of 'topic', and the broker may send \
                 their messages once per filter; this connection has no subscription identifiers, which \
                 would identify the duplicates",
                self.name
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

        packet::write_unsubscribe(version, UNSUBSCRIBE_ID, gone, &mut last);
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
