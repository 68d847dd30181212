//! Pings by which a source's connection learns that the broker has handled its acknowledgements, and has sent its backlog.

use super::Connection;
use crate::mqtt::link::{BrokerLink, MqttConnectionError};
use crate::mqtt::log::record::{BrokerGap, IngestRecord, IngestRecordKind};
use crate::mqtt::warnings::describe_gap;

impl Connection {
    /// Waits until all earlier pings are answered, because responses have no id.
    pub(super) fn send_probe(&mut self, link: &mut BrokerLink) {
        let owed = self.inbox.owed();
        if self.ping_responses >= link.ping_count && (self.backlog.wants_ping(owed) || self.inbox.recent.wants_ping()) {
            self.backlog.record_ping(owed);
            self.inbox.recent.record_ping();
            self.is_probing = true;
            link.send_ping();
        }
    }

    pub(super) fn handle_ping_response(&mut self, now_ms: i64) -> Result<(), MqttConnectionError> {
        self.ping_responses += 1;
        if !std::mem::take(&mut self.is_probing) {
            return self.check_subscription_timeout(now_ms);
        }

        self.inbox.recent.record_ping_response();
        let progress = self.backlog.record_ping_response();
        if progress.has_filled_queue {
            self.report_gap(BrokerGap::QueueFull, now_ms);
        }
        if progress.is_caught_up {
            self.verify_filters();
        }
        Ok(())
    }

    /// The task counts the gap when it reads the record.
    pub(super) fn report_gap(&mut self, gap: BrokerGap, now_ms: i64) {
        let warning = describe_gap(gap);
        tracing::warn!("{}: {}, {}", self.name, warning.subject, warning.detail);

        self.inbox.reserve_record();
        self.append(&IngestRecord::change(IngestRecordKind::Gap(gap), 0, now_ms));
        self.qos0 += 1;
    }
}
