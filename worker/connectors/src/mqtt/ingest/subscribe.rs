//! Decides which filters a source's connection subscribes to, and with which QoS, and checks what the broker grants.
//!
//! An MQTT 3.1.1 broker sends its retained messages after every SUBSCRIBE. So checkpoints store the session's filters, and
//! a resumed session subscribes only to new ones. It may have lost filters since that checkpoint, and would then stay silent
//! forever. So once its backlog is read, it subscribes to the known filters again, and skips the retained messages that follow.

use super::{Connection, IngestAckMode, MqttSubscription, UNSUBSCRIBE_ID};
use crate::mqtt::link::MqttConnectionError;
use crate::mqtt::packet::{self, ConnAck, FILTERS_MAX};
use crate::mqtt::reason;
use crate::sync::lock;
use ef_proto::connector::MqttVersion;
use ef_proto::features::CLUSTER;

/// How long a broker that answers pings may take to answer a SUBSCRIBE.
const SUBACK_TIMEOUT_MS: i64 = 10_000;

/// MQTT 3.1.1 cannot announce a QoS limit, and AWS IoT Core does not answer a SUBSCRIBE with QoS 2. After this many
/// unanswered ones, only the required QoS is requested.
const UNANSWERED_MAX: u8 = 2;

/// The subscriptions of one connection.
#[derive(Default)]
pub struct PendingSubscription {
    filters: Vec<String>,
    qos: u8,
    /// None: they are not sent yet.
    sent_ms: Option<i64>,
    /// Number of filters that the broker has accepted.
    granted: usize,
    /// The session is assumed to have all filters, because the restored checkpoint lists them.
    is_assumed: bool,
    /// The retained messages that arrive from now on were read before.
    pub repeats_retained: bool,
    /// The next checkpoint stores the filters.
    is_stored: bool,
}

impl Connection {
    /// Fails if the broker has declared that it lacks something that the table needs.
    pub(super) fn check_capabilities(&self, ack: &ConnAck) -> Result<(), MqttConnectionError> {
        let place = self.place();
        for filter in &self.subscription.filters {
            let lack = if ack.denies_shared_subscriptions && filter.starts_with("$share/") {
                "shared subscriptions; remove 'shared.group'"
            } else if ack.denies_wildcards && filter.contains(['+', '#']) {
                "wildcards; list the topics in 'topic'"
            } else {
                self.check_granted_qos(filter, ack.max_qos.unwrap_or(2))?;
                continue;
            };
            return Err(MqttConnectionError::Lasting(format!("{place}: the broker does not support {lack}")));
        }
        Ok(())
    }

    fn check_granted_qos(&self, filter: &str, granted: u8) -> Result<(), MqttConnectionError> {
        let required = self.subscription.qos;
        if granted >= required {
            return Ok(());
        }

        let place = self.place();
        Err(MqttConnectionError::Lasting(format!(
            "{place}: the broker grants only QoS {granted} for `{filter}`, and the table's guarantee needs QoS {required}; \
             set 'qos' = '{granted}' to accept the weaker guarantee"
        )))
    }

    pub(super) fn forget_filters(&mut self) {
        self.session_has_filters = false;
        self.pending.is_stored = false;
        lock(&self.shared.status).filters.clear();
    }

    /// Chooses the subscriptions of a new connection.
    pub(super) fn plan_subscriptions(&mut self, ack: &ConnAck) {
        let MqttSubscription { filters, qos, prefers_qos_2, overlapping, .. } = &self.subscription;
        let is_v311 = self.dialler.connection.version == MqttVersion::V311;
        let is_identified = overlapping.is_some() && ack.subscription_ids;
        self.filter_ids = if is_identified { derive_subscription_ids(filters) } else { Vec::new() };

        if is_v311 && self.pending.is_unanswered() {
            self.unanswered_subscriptions = self.unanswered_subscriptions.saturating_add(1);
        }
        let tries_qos_2 = *prefers_qos_2 && self.unanswered_subscriptions < UNANSWERED_MAX;
        let qos = if tries_qos_2 { ack.max_qos.unwrap_or(2).min(2) } else { *qos };

        let mut missing = filters.clone();
        if is_v311 {
            let known = &lock(&self.shared.status).filters;
            missing.retain(|filter| !self.session_has_filters && !known.contains(filter));
        }

        self.welcome |= missing.is_empty();
        let is_assumed = missing.is_empty() && !self.session_has_filters;
        self.pending = PendingSubscription { filters: missing, qos, is_assumed, ..PendingSubscription::default() };
    }

    /// Subscribes again to the filters that the session is only assumed to have. Called when its backlog is read.
    pub(super) fn verify_filters(&mut self) {
        if std::mem::take(&mut self.pending.is_assumed) {
            self.pending.filters = self.subscription.filters.clone();
            self.pending.repeats_retained = true;
        }
    }

    /// A packet can carry only one subscription identifier.
    fn count_filters_per_packet(&self) -> usize {
        if self.filter_ids.is_empty() { FILTERS_MAX } else { 1 }
    }

    pub(super) fn send_subscriptions(&mut self, out: &mut Vec<u8>) {
        if self.pending.sent_ms.is_some() || self.pending.filters.is_empty() {
            return;
        }
        self.pending.sent_ms = Some(self.now_ms());

        // The first jobs of a shared session request their own retained messages.
        let is_new_pool = CLUSTER && !self.welcome && self.shared.fan_out.get().is_some_and(|fan_out| fan_out.is_new);
        let PendingSubscription { filters, qos, .. } = &self.pending;
        for (index, filters) in filters.chunks(self.count_filters_per_packet()).enumerate() {
            let pkid = index as u16 + 1;
            out.extend_from_slice(&if is_new_pool {
                packet::subscribe_with_retained(pkid, filters, *qos, None, false)
            } else {
                packet::subscribe(
                    self.dialler.connection.version,
                    pkid,
                    filters,
                    *qos,
                    self.filter_ids.get(index).copied(),
                )
            });
        }
    }

    /// A refused filter is an error, because its messages would be missing.
    pub(super) fn handle_suback(&mut self, pkid: u16, codes: &[u8]) -> Result<(), MqttConnectionError> {
        let asked = self.pending.filters.chunks(self.count_filters_per_packet()).nth(usize::from(pkid) - 1);
        let asked = asked.unwrap_or_default();
        let is_complete = codes.len() == asked.len();

        for (filter, code) in asked.iter().zip(codes) {
            if *code >= 0x80 {
                let meaning = reason::meaning(self.dialler.connection.version, *code);
                let place = self.place();
                return Err(MqttConnectionError::Lasting(format!(
                    "{place}: the broker refused to subscribe to `{filter}`: {meaning}"
                )));
            }
            self.check_granted_qos(filter, *code)?;
        }

        if !is_complete {
            return Err(MqttConnectionError::Passing(
                "the broker's SUBACK has a different number of topic filters than the SUBSCRIBE".into(),
            ));
        }

        if self.unanswered_subscriptions < UNANSWERED_MAX {
            self.unanswered_subscriptions = 0;
        }
        self.pending.granted += codes.len();
        self.session_has_filters = !self.pending.is_unanswered();
        self.welcome |= self.session_has_filters;
        self.had_session = true;
        Ok(())
    }

    pub(super) fn check_subscription_timeout(&self, now_ms: i64) -> Result<(), MqttConnectionError> {
        if self.pending.is_unanswered() && self.pending.sent_ms.is_some_and(|ms| now_ms - ms > SUBACK_TIMEOUT_MS) {
            return Err(self.lost("the broker does not answer the SUBSCRIBE"));
        }
        Ok(())
    }

    /// Passes the session's filters to the next checkpoint. Until one has completed, newly added ones may be unsubscribed again.
    pub(super) fn store_filters(&mut self) {
        let MqttSubscription { filters, new_filters, .. } = &self.subscription;
        if self.pending.is_stored
            || !self.session_has_filters
            || !(new_filters.is_empty() || self.shared.completed.get())
        {
            return;
        }

        self.pending.is_stored = true;
        let has_changed = std::mem::replace(&mut lock(&self.shared.status).filters, filters.clone()) != *filters;
        if has_changed && self.dialler.connection.version == MqttVersion::V311 && self.acks != IngestAckMode::Receipt {
            self.request_checkpoint();
        }
    }

    /// Unsubscribes from the topic filters of the job's previous SQL, once the new filters are accepted, a checkpoint
    /// is complete, and the broker's queued messages for the old filters have had time to arrive.
    pub(super) fn shed_old_filters(&mut self, out: &mut Vec<u8>) {
        if self.sheds && self.welcome && self.shared.completed.get() {
            self.sheds = false;
            let old_filters = &self.subscription.old_filters;
            lock(&self.shared.status).filters.retain(|filter| !old_filters.contains(filter));
            packet::write_unsubscribe(self.dialler.connection.version, UNSUBSCRIBE_ID, old_filters, out);
        }
    }
}

impl PendingSubscription {
    fn is_unanswered(&self) -> bool {
        self.sent_ms.is_some() && self.granted < self.filters.len()
    }
}

/// The MQTT subscription identifier of each topic filter. It is a hash that covers all filters, so that messages queued
/// for an earlier set of filters are not mistaken for duplicates.
fn derive_subscription_ids(filters: &[String]) -> Vec<u32> {
    let all = crc32fast::hash(filters.join("\n").as_bytes());
    // Identifiers from 1 to 268435455 are allowed.
    let id = |filter: &String| (crc32fast::hash(format!("{all}\n{filter}").as_bytes()) >> 4).max(1);
    filters.iter().map(id).collect()
}
