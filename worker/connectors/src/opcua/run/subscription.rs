//! The rules of one subscription, without I/O or a clock: every message is logged once and in order, or a gap is logged
//! in its place.
//!
//! The server keeps a message until it is acknowledged, which happens only after its record is durable. After a crash
//! or a lost connection, the subscription is transferred to the present session, and the messages from the logged
//! sequence number on are republished. If the server no longer has them or the subscription, there is a gap.
//!
//! Each part of the subscription numbers its own messages. The parts share the requests for messages, the gaps and their
//! end: if one is lost, all are replaced.
//!
//! The driver makes the records of a step durable, and then sends its requests. It waits for the response to at most
//! one of them, which is the next event unless the connection fails.

mod steps;

pub use steps::{Action, Event, MessageId, RereadValues, StepOutput};

use super::record::{GapCause, ResumePoint};
use super::response::{ChangeMessage, PublishedMessage};
use super::stored::StoredSubscription;
use super::timeline::NodeTimeline;
use opcua_types::StatusCode;

/// Several requests wait at the server, so that it can publish while a record is synced.
pub const PUBLISH_REQUESTS: usize = 3;
/// After this time without a connection, the last values no longer count as current.
pub const OUTAGE_MS: u64 = 30_000;
/// A probe is sent whenever this many keep-alives are missing.
const MISSED_KEEP_ALIVES: u64 = 2;
/// A server that responds to this many probes but not to Publish has a broken subscription.
const PROBES_MAX: u32 = 2;
/// A server may close the connection at every transfer, or at one message that it cannot encode.
const RECOVERIES_MAX: u32 = 10;
/// Parts take turns. One that has missed this many, for longer than an outage, has stopped publishing.
const MISSED_TURNS_MAX: u64 = 10;

/// The state that ends with a connection.
#[derive(Default)]
struct ConnectionState {
    is_same_session: bool,
    /// By part.
    parts: Vec<PartProgress>,
    /// The part whose messages are being fetched.
    part: usize,
    /// The number of messages on this connection.
    messages: u64,
    pending_requests: usize,
    /// By how many requests the server's limit is below `PUBLISH_REQUESTS`.
    excess_requests: usize,
    acknowledgements: Vec<MessageId>,
    /// A response that waits until the messages before it are republished.
    held: Option<PublishedMessage>,
    /// Values that wait until the subscription has caught up with them, because it may still have older changes.
    reread: Option<RereadValues>,
    quiet_since_ms: u64,
    probes: u32,
}

/// What one part has sent on a connection.
#[derive(Clone, Default)]
struct PartProgress {
    available: Vec<u32>,
    has_published: bool,
    /// The time of its last message, and the connection's number of messages then.
    last_turn: (u64, u64),
    /// It has delivered all changes from before the reread.
    has_passed_reread: bool,
}

/// Decides what a source requests from its server, and what it logs.
pub struct SubscriptionMachine {
    subscription: StoredSubscription,
    timeline: NodeTimeline,
    /// The fingerprint of the table's present options.
    options: u64,
    /// A gap that is logged when the nodes are known.
    initial_gap: Option<GapCause>,
    is_connected: bool,
    connection: ConnectionState,
    last_message_ms: u64,
    /// The connections since the last message.
    recoveries: u32,
    output: StepOutput,
}

impl SubscriptionMachine {
    /// Resumes after the last record of the log. Both arguments have their defaults at the first start. The times of
    /// [`SubscriptionMachine::step`] count from this call.
    pub fn new(subscription: StoredSubscription, mut resume: ResumePoint, options: u64) -> Self {
        let is_file_missing = resume.subscription_key != 0 && resume.subscription_key != subscription.key;
        if is_file_missing {
            resume.subscription_key = 0;
        }

        SubscriptionMachine {
            timeline: NodeTimeline::new(&subscription, resume),
            subscription,
            options,
            initial_gap: is_file_missing.then_some(GapCause::SubscriptionLost),
            is_connected: false,
            connection: ConnectionState::default(),
            last_message_ms: 0,
            recoveries: 0,
            output: StepOutput::default(),
        }
    }

    /// Records that another worker has read up to `newest_ms`. An older subscription of this one would repeat its rows.
    pub fn record_worker_change(&mut self, newest_ms: i64) {
        let resume = &mut self.timeline.resume;
        resume.subscription_key = 0;
        resume.newest_ms = resume.newest_ms.max(newest_ms);
        self.initial_gap = Some(GapCause::WorkerChanged);
    }

    /// The present subscription, or else the last one.
    pub fn subscription(&self) -> &StoredSubscription {
        &self.subscription
    }

    pub fn has_subscription(&self) -> bool {
        self.timeline.resume.subscription_key != 0
    }

    pub fn is_receiving(&self) -> bool {
        self.connection.messages > 0
    }

    pub fn step(&mut self, event: Event, now_ms: u64) -> StepOutput {
        if !matches!(event, Event::Tick | Event::Published(_)) {
            self.connection.quiet_since_ms = now_ms;
        }

        match event {
            Event::Connected { server, is_same_session } => self.on_connected(server, is_same_session),
            Event::Disconnected => self.forget_connection(),
            Event::Subscribed { subscription, server_ms } => self.on_subscribed(subscription, server_ms, now_ms),
            Event::Transferred(available) => self.on_transferred(available, now_ms),
            Event::Published(response) => self.on_publish_response(response, now_ms),
            Event::Republished(response) => self.on_republished(response),
            Event::Reread(values) => self.on_reread(values),
            Event::Probed => self.on_probed(),
            Event::Extending => self.subscription.is_being_extended = true,
            Event::Extended { subscription, server_ms } => self.on_extended(subscription, server_ms, now_ms),
            Event::Tick if self.is_connected => self.check_silence(now_ms),
            Event::Tick => self.check_outage(now_ms),
        }
        std::mem::take(&mut self.output)
    }

    fn on_connected(&mut self, server: u64, is_same_session: bool) {
        self.is_connected = true;
        self.connection.is_same_session = is_same_session;
        self.recoveries += 1;
        if self.has_subscription() && (self.subscription.server != server || self.recoveries > RECOVERIES_MAX) {
            self.forget_subscription(GapCause::SubscriptionLost);
        }

        // Even a reactivated session may lack the subscription, if its first connection ended before the transfer.
        self.output.requests.push(if self.has_subscription() { Action::Transfer } else { Action::Subscribe });
    }

    fn on_subscribed(&mut self, subscription: StoredSubscription, server_ms: i64, now_ms: u64) {
        let resume = ResumePoint {
            subscription_key: subscription.key,
            next_sequences: Vec::new(),
            needs_reread: false,
            ..self.timeline.resume
        };
        self.timeline = NodeTimeline::new(&subscription, resume);
        if let Some(cause) = self.initial_gap.take() {
            self.timeline.add_gap(cause);
        }
        self.timeline.begin_subscription(&subscription.nodes, server_ms);
        self.subscription = subscription;
        self.connection.parts.clear();
        self.track_parts(now_ms);
        self.recoveries = 0;
        self.last_message_ms = now_ms;

        self.log_record();
        self.request_messages();
    }

    fn on_extended(&mut self, subscription: StoredSubscription, server_ms: i64, now_ms: u64) {
        self.timeline.extend_subscription(&subscription, server_ms);
        self.subscription = subscription;
        self.track_parts(now_ms);
        if self.timeline.has_readings() {
            self.log_record();
        }
    }

    fn track_parts(&mut self, now_ms: u64) {
        let progress = PartProgress { last_turn: (now_ms, self.connection.messages), ..PartProgress::default() };
        self.connection.parts.resize(self.subscription.count_parts(), progress);
    }

    fn on_transferred(&mut self, available: Option<Vec<Vec<u32>>>, now_ms: u64) {
        // Adding nodes a second time would repeat each of their changes.
        if self.subscription.options != self.options || self.subscription.is_being_extended {
            return self.replace_subscription(GapCause::SelectionChanged);
        }
        if available.is_none() && !self.connection.is_same_session {
            self.forget_subscription(GapCause::SubscriptionLost);
            return self.output.requests.push(Action::Subscribe);
        }

        self.track_parts(now_ms);
        for (part, available) in self.connection.parts.iter_mut().zip(available.unwrap_or_default()) {
            part.available = available;
        }
        self.connection.part = 0;
        self.fetch_next_message();
    }

    fn on_reread(&mut self, values: RereadValues) {
        self.connection.reread = Some(values);
        self.connection.parts.iter_mut().for_each(|part| part.has_passed_reread = false);
    }

    fn on_publish_response(&mut self, response: Result<PublishedMessage, StatusCode>, now_ms: u64) {
        self.connection.pending_requests = self.connection.pending_requests.saturating_sub(1);
        match response {
            Ok(published) => match self.subscription.list_ids().iter().position(|id| *id == published.subscription) {
                Some(part) => self.on_published(part, published, now_ms),
                None => self.output.requests.push(Action::Delete(published.subscription)),
            },
            Err(StatusCode::BadNoSubscription) => self.replace_subscription(GapCause::SubscriptionLost),
            Err(StatusCode::BadTooManyPublishRequests) => {
                self.connection.excess_requests = (self.connection.excess_requests + 1).min(PUBLISH_REQUESTS - 1);
            }
            Err(status) if ends_session(status) => self.output.requests.push(Action::Reconnect(status)),
            // The next tick replaces the request. If the response had a message, the next sequence number shows that.
            Err(_) => {}
        }
    }

    fn on_published(&mut self, part: usize, mut published: PublishedMessage, now_ms: u64) {
        self.connection.part = part;
        let message = &mut published.message;
        // Some servers put the last used number into a keep-alive.
        if message.is_keep_alive && increment_sequence(message.sequence) == self.next_sequence() {
            message.sequence = self.next_sequence();
        }
        if self.measure_lead(message.sequence) < 0 {
            // A duplicate does not count against silence, so a server that restarts its numbers is noticed.
            if !message.is_keep_alive {
                self.acknowledge(message.sequence);
            }
            return self.request_messages();
        }

        if self.subscription.queue_size <= 1 && self.is_receiving() && self.is_overdue(self.last_message_ms, now_ms) {
            self.log_gap(GapCause::NoQueue);
        }
        if !self.connection.parts[part].has_published {
            // The acknowledgements of these messages were lost with the last connection.
            for sequence in &published.available {
                if self.measure_lead(*sequence) < 0 {
                    self.acknowledge(*sequence);
                }
            }
        }

        self.connection.messages += 1;
        let progress = &mut self.connection.parts[part];
        progress.available = std::mem::take(&mut published.available);
        progress.has_published = true;
        progress.last_turn = (now_ms, self.connection.messages);

        self.last_message_ms = now_ms;
        self.connection.quiet_since_ms = now_ms;
        self.connection.probes = 0;
        self.connection.held = Some(published);
        self.fetch_next_message();
    }

    fn on_republished(&mut self, response: Result<ChangeMessage, StatusCode>) {
        match response {
            Ok(message) if message.sequence == self.next_sequence() && !message.is_keep_alive => {
                if self.accept_message(message, false) {
                    self.fetch_next_message();
                }
            }
            Err(StatusCode::BadSubscriptionIdInvalid) => self.replace_subscription(GapCause::SubscriptionLost),
            Err(status) if ends_session(status) => self.output.requests.push(Action::Reconnect(status)),
            Ok(_) | Err(_) => self.skip_unavailable_messages(),
        }
    }

    fn skip_unavailable_messages(&mut self) {
        let held = self.connection.held.as_ref().map(|held| held.message.sequence);
        let known = self.connection.parts[self.connection.part].available.iter().copied().chain(held);
        let later = known.filter(|sequence| self.measure_lead(*sequence) > 0);

        if let Some(sequence) = later.min_by_key(|sequence| self.measure_lead(*sequence)) {
            self.acknowledge(self.next_sequence());
            self.timeline.resume.next_sequences[self.connection.part] = sequence;
            self.log_gap(GapCause::MessageUnavailable);
            return self.fetch_next_message();
        }

        if self.connection.part + 1 < self.connection.parts.len() {
            self.connection.part += 1;
            return self.fetch_next_message();
        }

        // The recovery after a transfer is complete. A queue of one value overflows without setting the flag.
        if self.subscription.queue_size <= 1 {
            self.log_gap(GapCause::NoQueue);
        }
        self.request_messages();
    }

    /// Accepts the held message if it is the next one, and otherwise has the next one republished.
    fn fetch_next_message(&mut self) {
        let next = self.next_sequence();
        let Some(published) = self.connection.held.take_if(|held| held.message.sequence == next) else {
            let message = self.identify_message(next);
            return self.output.requests.push(Action::Republish(message));
        };
        if !self.accept_message(published.message, !published.has_more) {
            return;
        }

        self.request_messages();
        if !published.has_more && self.connection.reread.is_none() {
            let stale = self.timeline.list_stale_nodes();
            self.output.requests.extend((!stale.is_empty()).then_some(Action::Reread(stale)));
        }
    }

    /// Logs the next message. Returns whether the subscription continues.
    fn accept_message(&mut self, message: ChangeMessage, is_complete: bool) -> bool {
        if message.is_final || !self.timeline.knows_handles(&message) {
            self.replace_subscription(GapCause::SubscriptionLost);
            return false;
        }

        let ChangeMessage { sequence, is_keep_alive, response_ms, .. } = message;
        self.recoveries = 0;
        let part = self.connection.part;
        self.timeline.add_message(part, message, is_complete);
        if !is_keep_alive {
            self.timeline.resume.next_sequences[part] = increment_sequence(sequence);
            self.acknowledge(sequence);
        }

        let ConnectionState { parts, reread, .. } = &mut self.connection;
        let is_after_reread =
            |reread: &RereadValues| response_ms.abs_diff(reread.server_ms) > self.subscription.latency_ms;
        parts[part].has_passed_reread |= is_complete && reread.as_ref().is_some_and(is_after_reread);
        if let Some(reread) = reread.take_if(|_| is_complete && parts.iter().all(|part| part.has_passed_reread)) {
            self.timeline.add_reread_values(reread.values, response_ms);
        }
        if !is_keep_alive || self.timeline.has_readings() {
            self.log_record();
        }
        true
    }

    fn acknowledge(&mut self, sequence: u32) {
        let message = self.identify_message(sequence);
        self.connection.acknowledgements.push(message);
    }

    fn identify_message(&self, sequence: u32) -> MessageId {
        MessageId { subscription: self.subscription.list_ids()[self.connection.part], sequence }
    }

    fn request_messages(&mut self) {
        while self.connection.pending_requests + self.connection.excess_requests < PUBLISH_REQUESTS {
            self.connection.pending_requests += 1;
            self.output.requests.push(Action::Publish(std::mem::take(&mut self.connection.acknowledgements)));
        }
    }

    /// A probe distinguishes a dead link, which the subscription survives, from a dead subscription.
    fn check_silence(&mut self, now_ms: u64) {
        let ConnectionState { parts, messages, .. } = &self.connection;
        let is_left_out = |part: &PartProgress| {
            let (time_ms, earlier_messages) = part.last_turn;
            messages - earlier_messages > MISSED_TURNS_MAX * parts.len() as u64
                && self.is_overdue(time_ms + OUTAGE_MS, now_ms)
        };
        if parts.iter().any(is_left_out) {
            return self.replace_subscription(GapCause::Silence);
        }

        self.request_messages();
        if self.is_overdue(self.connection.quiet_since_ms, now_ms) {
            self.output.requests.push(Action::Probe);
        }
    }

    fn on_probed(&mut self) {
        self.connection.probes += 1;
        if self.connection.probes >= PROBES_MAX {
            self.replace_subscription(GapCause::Silence);
        }
    }

    fn check_outage(&mut self, now_ms: u64) {
        if self.has_subscription() && now_ms >= self.last_message_ms + OUTAGE_MS {
            self.timeline.end_values(StatusCode::BadNoCommunication);
            if self.timeline.has_readings() {
                self.log_record();
            }
        }
    }

    fn replace_subscription(&mut self, cause: GapCause) {
        self.forget_subscription(cause);
        self.forget_connection();
        self.output.requests.push(Action::ReplaceSession);
    }

    fn forget_subscription(&mut self, cause: GapCause) {
        self.timeline.resume.subscription_key = 0;
        self.log_gap(cause);
    }

    fn forget_connection(&mut self) {
        self.is_connected = false;
        self.connection = ConnectionState::default();
    }

    fn log_gap(&mut self, cause: GapCause) {
        // The gap may hide changes after the reread.
        self.connection.reread = None;
        self.timeline.add_gap(cause);
        self.log_record();
    }

    fn log_record(&mut self) {
        self.output.records.push(self.timeline.take_record());
    }

    fn is_overdue(&self, since_ms: u64, now_ms: u64) -> bool {
        now_ms > since_ms + MISSED_KEEP_ALIVES * self.subscription.keep_alive_ms
    }

    fn next_sequence(&self) -> u32 {
        self.timeline.resume.next_sequences[self.connection.part]
    }

    /// How far a sequence number is ahead of the next one. Negative: it is logged already, or it is the unused 0.
    fn measure_lead(&self, sequence: u32) -> i32 {
        if sequence == 0 { -1 } else { sequence.wrapping_sub(self.next_sequence()) as i32 }
    }
}

/// Sequence numbers wrap to 1.
fn increment_sequence(sequence: u32) -> u32 {
    sequence.checked_add(1).unwrap_or(1)
}

fn ends_session(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::BadSessionIdInvalid
            | StatusCode::BadSessionClosed
            | StatusCode::BadSessionNotActivated
            | StatusCode::BadSecureChannelIdInvalid
            | StatusCode::BadServerHalted
            | StatusCode::BadShutdown
    )
}
