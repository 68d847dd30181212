//! What a slot does differently while its job is a member of a [shared session](crate::mqtt::sharing).

use super::MqttSessionSlot;
use crate::SubtaskContext;
use crate::error::Result;
use crate::journal::JournalReader;
use crate::mqtt::fence;
use crate::mqtt::ingest::{IngestAckMode, MqttIngest, MqttSubscription, SharedClock};
use crate::mqtt::log::record::IngestRecord;
use crate::mqtt::position::{RestoredMqttState, SlotPosition};
use crate::mqtt::sharing::MemberHandle;
use crate::sync::lock;
use ef_proto::connector::MqttSourceOptions;
use ef_proto::features::CLUSTER;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// A slot's membership. As a trait object, its code is absent from binaries that never share a session.
pub trait SharedReading: Send {
    fn handle(&self) -> &MemberHandle;
    fn take_own_session(&self, position: u64) -> Result<MqttSessionSlot>;
}

struct SlotMember {
    handle: Box<MemberHandle>,
    own: Arc<OwnSession>,
}

impl SharedReading for SlotMember {
    fn handle(&self) -> &MemberHandle {
        &self.handle
    }

    fn take_own_session(&self, position: u64) -> Result<MqttSessionSlot> {
        let opened = lock(&self.own.opened).take();
        let mut slot = opened.unwrap_or_else(|| self.own.open_slot(position))?;
        slot.next = position;
        slot.emit_from = position;
        slot.keep = position;
        Ok(slot)
    }
}

/// The session of a member that has left. It connects without the task, which may be blocked while the broker's queue fills.
struct OwnSession {
    log: u64,
    partition: usize,
    options: MqttSourceOptions,
    context: SubtaskContext,
    subscription: MqttSubscription,
    clock: SharedClock,
    opened: Mutex<Option<Result<MqttSessionSlot>>>,
}

impl OwnSession {
    fn open_slot(&self, next: u64) -> Result<MqttSessionSlot> {
        let mut restored = RestoredMqttState::default();
        let position = SlotPosition { log: Some(self.log), next, keep: next, shared: true, ..SlotPosition::default() };
        restored.slots.insert(0, position);

        let OwnSession { partition, options, context, subscription, clock, .. } = self;
        MqttSessionSlot::open(0, *partition, options, context, &restored, subscription.clone(), clock)
    }
}

impl Drop for OwnSession {
    fn drop(&mut self) {
        if let Some(Ok(slot)) = &*lock(&self.opened) {
            slot.ingest.shared.stop(self.context.is_last());
        }
    }
}

impl MqttSessionSlot {
    pub(super) fn open_shared(
        handle: Box<MemberHandle>,
        partition: usize,
        options: &MqttSourceOptions,
        context: &SubtaskContext,
        subscription: MqttSubscription,
        clock: &SharedClock,
    ) -> MqttSessionSlot {
        let own = Arc::new(OwnSession {
            log: handle.membership.log,
            partition,
            options: options.clone(),
            context: context.clone(),
            subscription,
            clock: clock.clone(),
            opened: Mutex::new(None),
        });
        let weak = Arc::downgrade(&own);
        let _ = handle.member.connect_own_session.set(Box::new(move |end| {
            if let Some(own) = weak.upgrade() {
                *lock(&own.opened) = Some(own.open_slot(end));
            }
        }));

        MqttSessionSlot {
            number: 0,
            name: handle.session.name.clone(),
            lane: partition,
            log: Some(handle.membership.log),
            directory: Some(handle.directory.clone()),
            ingest: MqttIngest::without_connection(handle.member.state.clone()),
            _orphan: None,
            reader: Some(JournalReader::new(handle.session.directory.path.clone())),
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
            client: Some(handle.membership.client.clone()),
            acks: IngestAckMode::Log,
            snapshots: VecDeque::new(),
            floors: VecDeque::new(),
            member: Some(Box::new(SlotMember { handle, own })),
            _registration: None,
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
            && self.member_handle().is_some_and(|handle| fence::is_for_other_job(record, handle.membership.retained_id))
    }

    #[inline]
    pub(super) fn has_left_shared_session(&self) -> bool {
        CLUSTER && self.member_handle().is_some_and(|handle| handle.member.has_left.get())
    }

    /// Continues in the job's copy of the log, whose records have the same numbers.
    pub(super) fn switch_to_own_session(&mut self) -> Result<()> {
        let Some(member) = &self.member else { return Ok(()) };
        let mut own = member.take_own_session(self.position())?;
        own.snapshots = std::mem::take(&mut self.snapshots);
        own.floors = std::mem::take(&mut self.floors);
        if let Some(waker) = self.ingest.shared.task.get() {
            let _ = own.ingest.shared.task.set(waker.clone());
        }
        if self.ingest.shared.paused.get() {
            own.stop_receiving();
        }

        *self = own;
        Ok(())
    }

    /// Publishes a request of the format on the connection that delivers the job's messages.
    pub fn queue_request(&self, request: (String, Vec<u8>)) {
        match self.member_handle() {
            Some(handle) if CLUSTER => handle.session.state().queue_request(request),
            _ => self.ingest.shared.queue_request(request),
        }
    }

    /// Lets further messages wait at the broker, because the job is being stopped.
    pub fn stop_receiving(&self) {
        self.ingest.shared.pause();
        if CLUSTER && let Some(handle) = self.member_handle() {
            handle.prepare_stop();
        }
    }

    pub fn describe_position(&self, is_stopping: bool) -> SlotPosition {
        let is_drained = is_stopping && self.unread() == 0;
        let shared = CLUSTER && self.member_handle().is_some_and(|handle| !(is_drained && handle.has_standby()));
        SlotPosition {
            slot: self.number,
            log: self.log,
            next: self.position(),
            keep: self.floor(),
            outstanding: self.outstanding.keys().copied().collect(),
            fingerprints: self.outstanding.values().copied().collect(),
            client: self.client.clone(),
            unread: (is_stopping && !shared).then(|| self.unread()),
            shared,
        }
    }
}
