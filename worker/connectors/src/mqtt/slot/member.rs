//! What a slot does differently while its job is a member of a [shared session](crate::mqtt::sharing).

use super::MqttSessionSlot;
use crate::error::Result;
use crate::journal::JournalReader;
use crate::mqtt::ingest::{IngestAckMode, MqttIngest};
use crate::mqtt::log::record::IngestRecord;
use crate::mqtt::position::SlotPosition;
use crate::mqtt::retained;
use crate::mqtt::shared::SharedSlotState;
use crate::mqtt::sharing::{MemberHandle, accept_gap};
use crate::sync::lock;
use ef_proto::connector::MqttSourceOptions;
use ef_proto::features::CLUSTER;
use std::collections::VecDeque;

/// A slot's membership. As a trait object, its code is absent from binaries that never share a session.
pub trait SharedReading: Send {
    fn handle(&self) -> &MemberHandle;
}

impl SharedReading for MemberHandle {
    fn handle(&self) -> &MemberHandle {
        self
    }
}

impl MqttSessionSlot {
    pub(super) fn open_shared(handle: MemberHandle, partition: usize, options: &MqttSourceOptions) -> MqttSessionSlot {
        MqttSessionSlot {
            number: 0,
            name: handle.session.name.clone(),
            lane: partition,
            log: Some(handle.id),
            directory: Some(handle.directory.clone()),
            generations: handle.session.generations.clone(),
            ingest: MqttIngest::without_connection(handle.member.state.clone()),
            _orphan: None,
            reader: Some(JournalReader::new(handle.session.directory.path.clone())),
            damage_warning: None,
            broker_gap: None,
            lost: 0,
            next: handle.position,
            emit_from: handle.position,
            keep: handle.position,
            chunk: None,
            dedup: None,
            spans: VecDeque::new(),
            spans_bytes: 0,
            spans_most: 0,
            on_gap: options.on_gap,
            outstanding: Default::default(),
            recent: Default::default(),
            client: None,
            acks: IngestAckMode::Log,
            snapshots: VecDeque::new(),
            floors: VecDeque::new(),
            member: Some(Box::new(handle)),
        }
    }

    #[inline]
    fn member_handle(&self) -> Option<&MemberHandle> {
        self.member.as_ref().map(|member| member.handle())
    }

    #[inline]
    pub fn is_for_other_job(&self, record: &IngestRecord) -> bool {
        CLUSTER
            && record.retain
            && self.member_handle().is_some_and(|handle| retained::is_for_other_job(record, handle.id))
    }

    /// Applies `'ingest.log.on-gap'` if the shared log no longer has the next record. True: records were skipped.
    pub(super) fn skip_dropped_records(&mut self) -> Result<bool> {
        let Some(handle) = self.member_handle() else { return Ok(false) };
        let lost_count = handle.find_oldest_record()?.saturating_sub(self.next);
        if lost_count == 0 {
            return Ok(false);
        }

        let cause = format!(
            "{lost_count} messages are lost, because its position is older than the log retains \
             ('ingest.log.max-size', 'session.expiry', free disk space)"
        );
        accept_gap(self.on_gap, &handle.member.job, &cause)?;
        self.lost += lost_count;
        self.next += lost_count;
        Ok(true)
    }

    /// The state of the connection that delivers the job's messages.
    pub fn session_state(&self) -> &SharedSlotState {
        match self.member_handle() {
            Some(handle) if CLUSTER => handle.session.state(),
            _ => &self.ingest.shared,
        }
    }

    /// Lets further messages wait at the broker or in the shared log, because the job is being stopped.
    pub fn stop_receiving(&self) {
        self.ingest.shared.pause();
        if CLUSTER && let Some(handle) = self.member_handle() {
            handle.session.stop_delivery(&handle.member);
            self.ingest.shared.settled.set(true);
        }
    }

    pub fn describe_position(&self, is_stopping: bool) -> SlotPosition {
        SlotPosition {
            slot: self.number,
            log: self.log,
            next: self.position(),
            keep: self.floor(),
            outstanding: self.outstanding.keys().copied().collect(),
            fingerprints: self.outstanding.values().copied().collect(),
            deliveries: self.recent.encode(),
            subscribed: lock(&self.ingest.shared.status).filters.clone(),
            client: self.client.clone(),
            unread: is_stopping.then(|| self.unread()),
            shared: CLUSTER && self.member.is_some(),
            generation: self.generations.find_generation(self.position()),
        }
    }
}
