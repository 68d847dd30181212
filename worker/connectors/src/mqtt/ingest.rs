//! Receives the messages of one MQTT session, with a connection and a writer of the on-disk log that run concurrently.
//!
//! The connection parses packets in place, appends them to the open chunk, hands the chunk over as soon as the
//! writer is idle (so messages that arrive during one fsync share the next), and sends the acknowledgements that a sync
//! has made safe. It stops reading when chunk and writer are full, so TCP applies back-pressure to the broker. It
//! reconnects indefinitely. While messages arrive fast, it pauses after each chunk ([`read_pause`]).

mod grouping;
mod handshake;
mod pooled;
mod probe;
mod read_pause;
mod receive;
mod storage;
mod subscribe;

use super::backlog::SessionBacklog;
use super::executor::ConnectionExecutor;
use super::inbox::{AckTracker, Event};
use super::link::{BrokerLink, MqttConnectionError, MqttDialler, at};
use super::log::IngestLog;
use super::log::record::IngestChunk;
use super::packet;
use super::shared::{SessionFanOut, SharedSlotState};
use super::sync_group::SyncGroup;
use super::writer::{IngestLogWriter, LogWriterReport, LogWriterRequest};
use super::writer_queue::LogWriterQueue;
use crate::ProcessingClock;
use crate::disk_budget::DiskBudget;
use crate::error::{Error, Result};
use crate::journal::{CHUNK_HEAD, JournalDirectory};
use crate::metrics::{StallReasons, StallReporter};
use crate::net::backoff;
use crate::sync::lock;
use ef_proto::connector::{MqttSourceOptions, MqttVersion};
use ef_proto::features::CLUSTER;
use ef_proto::rpc::SubtaskStallKind;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use read_pause::ReadPauseTimer;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use subscribe::PendingSubscription;
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::Instant;

/// A chunk is closed when it reaches this size. A single message may be longer.
const CHUNK_BYTES: usize = 128 << 10;

/// MQTT 3.1.1 has no way to agree on the number of unacknowledged messages. This is Mosquitto's default.
const V311_WINDOW: u16 = 20;
/// A connection that lasted this long counts as successful.
const GOOD_MS: i64 = 10_000;

/// Number of payload bytes that are kept of a message that exceeds the size limit.
const CUT_BYTES: usize = 4_096;

/// Packet id of the first UNSUBSCRIBE. Those of the SUBSCRIBE packets begin at 1.
const UNSUBSCRIBE_ID: u16 = 1 << 15;
/// Packet id of the SUBSCRIBE for a job that joins a shared session.
const RETAINED_ID: u16 = u16::MAX;

/// How long a closing connection waits for the log, and then for the broker to close it.
const LEAVE: Duration = Duration::from_millis(500);
const GOODBYE: Duration = Duration::from_millis(500);

/// A function that returns the current processing time, shared by the threads of an MQTT source.
pub type SharedClock = Arc<Mutex<ProcessingClock>>;

/// The topic filters and QoS that a connection subscribes to.
#[derive(Clone, Debug)]
pub struct MqttSubscription {
    /// The topic filters, with the prefix `$share/…` if the subtasks share the messages.
    pub filters: Vec<String>,
    /// Topic filters from the job's previous SQL that the broker session still has. They stay until a checkpoint has
    /// completed, because the job may be rolled back to that SQL.
    pub old_filters: Vec<String>,
    /// The topic filters that were added by the last change of the job's SQL.
    pub new_filters: Vec<String>,
    /// The topic filters that the session had at the restored checkpoint.
    pub known_filters: Vec<String>,
    /// The QoS that the broker must grant.
    pub qos: u8,
    pub prefers_qos_2: bool,
    /// The longest pause between two reads of the connection.
    pub pause_max: Duration,
    /// `'ingest.log.sync-interval'`.
    pub sync_interval_ms: Option<u64>,
    /// The table's options, if several of its filters can match the same topic.
    pub overlapping: Option<Arc<MqttSourceOptions>>,
    /// Whether another session of this table reads the retained messages. Unlike the MQTT specification, Mosquitto
    /// sends them to each member of a shared subscription.
    pub skips_retained: bool,
    /// Set if several jobs share the session.
    pub fan_out: Option<Arc<SessionFanOut>>,
}

/// When an MQTT source acknowledges a message to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngestAckMode {
    /// When the message is durable in the log on this worker's disk.
    Log,
    /// When a checkpoint with the message is complete.
    Checkpoint,
    /// At once: the session cannot be resumed, so the broker need not keep the message.
    Receipt,
}

/// The connection and the log writer of one MQTT session. Dropping it ends both, and waits for them.
pub struct MqttIngest {
    pub shared: Arc<SharedSlotState>,
    work: Option<LogWriterQueue>,
    writer_thread: Option<JoinHandle<()>>,
    executor: Option<ConnectionExecutor>,
}

impl MqttIngest {
    /// `log`: the on-disk message log and its disk budget, if messages are acknowledged once they are stored there.
    /// `inbox` has the number of the next record and the session's packet ids, from the log or else from the checkpoint.
    pub fn start(
        name: &str,
        dialler: MqttDialler,
        mut subscription: MqttSubscription,
        (acks, log): (IngestAckMode, Option<(IngestLog<JournalDirectory>, DiskBudget)>),
        inbox: AckTracker,
        clock: SharedClock,
        stall_reasons: &StallReasons,
    ) -> Result<MqttIngest> {
        let next = inbox.next();
        let had_session = next > 0 || !subscription.known_filters.is_empty();
        let shared = SharedSlotState::new(next);
        lock(&shared.status).filters = std::mem::take(&mut subscription.known_filters);
        if CLUSTER && let Some(fan_out) = &subscription.fan_out {
            let _ = shared.fan_out.set(fan_out.clone());
        }

        let (sender, reports) = channel(4);
        let mut executor = ConnectionExecutor::choose()?;
        let mut ingest = MqttIngest { shared: shared.clone(), work: None, writer_thread: None, executor: None };

        if let Some(log) = log {
            let writer = IngestLogWriter::new(name, log, sender, shared.clone(), stall_reasons.reporter());
            let (work, thread) = LogWriterQueue::start(writer, &executor)?;
            ingest.work = Some(work);
            ingest.writer_thread = thread;
        }

        let inflight = dialler.connection.inflight;
        let window = if dialler.connection.version == MqttVersion::V311 { inflight.min(V311_WINDOW) } else { inflight };
        let interval_ms = subscription.sync_interval_ms.filter(|_| ingest.work.is_some());

        let connection = Connection {
            name: name.to_owned(),
            dialler,
            server: stall_reasons.reporter(),
            subscription,
            shared,
            acks,
            work: ingest.work.clone(),
            reports,
            writing: false,
            durable: next,
            inbox,
            chunk: IngestChunk::new(next, 0),
            group: interval_ms.map(|interval_ms| SyncGroup::new(interval_ms, window.into())),
            published: (next, CHUNK_HEAD),
            capacity: 0,
            qos0: 0,
            writing_qos0: 0,
            skip: 0,
            awaits_retained_suback: false,
            clock,
            filter_ids: Vec::new(),
            pending: PendingSubscription::default(),
            unanswered_subscriptions: 0,
            backlog: SessionBacklog::default(),
            ping_responses: 0,
            is_probing: false,
            had_session,
            welcome: false,
            session_has_filters: false,
            sheds: false,
            shares_thread: executor.shared_runtime().is_some(),
        };

        executor.start("mqtt-source", Box::pin(connection.run()))?;
        ingest.executor = Some(executor);
        Ok(ingest)
    }

    /// For a job that gets its messages from the connection and the log of a shared session.
    pub fn without_connection(shared: Arc<SharedSlotState>) -> MqttIngest {
        MqttIngest { shared, work: None, writer_thread: None, executor: None }
    }

    /// Allows the records before `floor` to be deleted.
    pub fn trim(&self, floor: u64) {
        if floor <= self.shared.floor() {
            return;
        }

        self.shared.raise_floor(floor);
        if let Some(work) = &self.work {
            // If the queue is full, the log writer deletes old files when it handles its next request anyway.
            let _ = work.try_send(LogWriterRequest::Trim);
        }
    }
}

impl Drop for MqttIngest {
    fn drop(&mut self) {
        // Stop the threads, keeping any earlier request that the broker delete the session.
        self.shared.stop(self.shared.forgotten.get());
        self.executor = None;
        if let Some(work) = self.work.take() {
            work.close();
        }
        if let Some(thread) = self.writer_thread.take() {
            let _ = thread.join();
        }
    }
}

/// The state of the thread that connects to an MQTT broker and receives a source's messages.
struct Connection {
    name: String,
    dialler: MqttDialler,
    server: StallReporter,
    subscription: MqttSubscription,
    shared: Arc<SharedSlotState>,
    acks: IngestAckMode,
    /// The queue to the log writer. None: there is no log.
    work: Option<LogWriterQueue>,
    reports: Receiver<LogWriterReport>,
    /// The log writer thread is busy with a chunk of messages.
    writing: bool,
    /// All records below this number are durable.
    durable: u64,
    inbox: AckTracker,
    chunk: IngestChunk,
    /// Set if several messages share a write.
    group: Option<SyncGroup>,
    /// The number and the offset of the chunk's first record that the task does not have.
    published: (u64, usize),
    /// Bytes to allocate for the next chunk of messages, based on the size of the last.
    capacity: usize,
    /// Number of QoS 0 messages and gaps, which the broker does not repeat, that are not yet handed to the log writer.
    qos0: u64,
    /// Number of those that the log writer is writing.
    writing_qos0: u64,
    /// Remaining bytes of an oversized message, which are discarded as they arrive.
    skip: usize,
    /// Whether the SUBSCRIBE of a joining job is unanswered, even if that join has timed out.
    awaits_retained_suback: bool,
    clock: SharedClock,
    /// The subscription identifier of each filter; empty if none are used.
    filter_ids: Vec<u32>,
    pending: PendingSubscription,
    /// Number of consecutive connections whose SUBSCRIBE was not answered.
    unanswered_subscriptions: u8,
    backlog: SessionBacklog,
    /// Number of answered pings on this connection.
    ping_responses: u64,
    /// The next response to a ping shows that the broker has handled all packets before it.
    is_probing: bool,
    /// The broker should have a session with this client's subscriptions.
    had_session: bool,
    /// The broker has accepted the client and its filters at least once.
    welcome: bool,
    /// The broker's current session is known to have all filters.
    session_has_filters: bool,
    /// The topic filters from the job's previous SQL are still to be unsubscribed on this connection.
    sheds: bool,
    /// Other connections run on the same thread, so this one must not block or occupy it.
    shares_thread: bool,
}

impl Connection {
    fn now_ms(&self) -> i64 {
        lock(&self.clock)()
    }

    async fn run(mut self) {
        if !self.shares_thread {
            self.shared.connection.get_or_init(std::thread::current);
        }

        // Seed randomly rather than by job name, because the devices of a fleet run jobs with the same name.
        let mut jitter = SmallRng::seed_from_u64(RandomState::new().hash_one(0));
        let mut attempt = 0;
        let mut failures = 0u32;

        while !self.shared.stopped.get() {
            if CLUSTER {
                self.prepare_shared_dial(attempt);
            }

            let shared = self.shared.clone();
            let mut is_connect_unanswered = false;
            let dialled = tokio::select! {
                dialled = self.dialler.dial_and_track_connect(attempt, false, &mut is_connect_unanswered) => dialled,
                () = stopped(&shared) => return,
            };

            // The lost CONNACK may have announced a new session, which the next one would report as resumed.
            if is_connect_unanswered {
                self.forget_filters();
            }

            let link_error = match dialled {
                Err(link_error) => link_error,
                Ok(link) => {
                    let since = self.now_ms();
                    let end = self.serve(link).await;
                    self.inbox.step(Event::Disconnected);
                    if CLUSTER {
                        self.reset_retained_request();
                    }
                    self.shared.subscribed.set(false);
                    self.shared.wake_task();
                    if self.now_ms() - since >= GOOD_MS {
                        failures = 0;
                    }
                    let Err(link_error) = end else { return self.delete_v311_session(attempt).await };
                    link_error
                }
            };

            self.shared.link_errors.fetch_add(1, Ordering::Relaxed);
            // A shared session exists only if the broker has once accepted its credentials and filters.
            let was_accepted = self.welcome || (CLUSTER && self.subscription.fan_out.is_some());
            if !was_accepted && let MqttConnectionError::Lasting(reason) = &link_error {
                self.shared.fail(Error::invalid(format!("{}: {reason}", self.name)));
                return;
            }

            self.server.report_stall(SubtaskStallKind::Server, self.dialler.describe_error(attempt, &link_error));
            failures = failures.saturating_add(1);
            let wait_ms = backoff::wait_ms(failures, jitter.random());
            let next = u64::from(failures) + 1;

            // Logged more and more rarely, because an outage may last for days.
            if failures.is_power_of_two() {
                tracing::warn!("{}: {}; connection attempt {next} in {wait_ms} ms", self.name, link_error.words());
            }

            attempt += 1;
            if self.pause(Duration::from_millis(wait_ms)).await {
                return;
            }
        }
    }

    /// Waits, and writes received messages to the log meanwhile. True: the source has stopped this session.
    async fn pause(&mut self, pause: Duration) -> bool {
        let shared = self.shared.clone();
        let until = tokio::time::sleep(pause);
        tokio::pin!(until);
        loop {
            self.hand_over();
            if self.shared.stopped.get() && self.is_written() {
                return true;
            }
            tokio::select! {
                () = &mut until => return self.shared.stopped.get(),
                () = shared.wake.notified() => {}
                Some(report) = self.reports.recv() => drop(self.on_report(report)),
            }
        }
    }

    /// Receives until the connection fails. Ok: the source has stopped this session.
    async fn serve(&mut self, mut link: BrokerLink) -> std::result::Result<(), MqttConnectionError> {
        self.skip = 0;
        self.greet(&link.ack)?;
        let mut leave_by = None;

        // Pausing between reads is disabled if messages stay unacknowledged until a checkpoint or a PUBREL: they fill
        // the broker's in-flight window, so a pause could throttle it unnoticed.
        let pauses = self.acks != IngestAckMode::Checkpoint;
        let mut rest = ReadPauseTimer::new(link.round_trip, pauses.then_some(self.subscription.pause_max));

        loop {
            let before = self.inbox.next();
            self.parse(&mut link.input)?;
            // Read everything that has arrived in one round: TLS and the read buffer return it in pieces.
            while self.is_open() && !rest.is_on() && link.read_ready().await.map_err(|why| self.lost(&why))? {
                self.parse(&mut link.input)?;
            }

            if !self.inbox.outstanding().is_empty() {
                rest.disable();
            }

            self.shared.subscribed.set(self.welcome);
            let owed = self.inbox.owed();
            let bytes = self.chunk.len();
            if self.hand_over() {
                rest.after_round(owed, bytes);
            } else if self.inbox.next() > before {
                rest.after_read();
            }

            // Acknowledge even if no new record was stored: an acknowledgement that was lost may have to be resent.
            self.acknowledge(self.safe(), &mut link.out);
            let may_subscribe = !self.inbox.hold();
            if may_subscribe {
                self.send_subscriptions(&mut link.out);
            } else if self.acks == IngestAckMode::Checkpoint {
                self.request_checkpoint();
            }
            self.store_filters();
            self.send_probe(&mut link);

            if CLUSTER && may_subscribe {
                self.send_retained_request(&mut link.out);
            }
            self.shed_old_filters(&mut link.out);
            if ef_proto::features::Feature::Telemetry.is_built() && may_subscribe {
                self.send_requests(&mut link.out);
            }

            if self.shared.stopped.get() {
                // Received messages are written and acknowledged first: otherwise the broker would send them again.
                let by = *leave_by.get_or_insert_with(|| Instant::now() + LEAVE);
                if self.is_written() || Instant::now() >= by {
                    self.say_goodbye(link).await;
                    return Ok(());
                }
            }

            if CLUSTER && self.shares_thread {
                tokio::task::coop::consume_budget().await;
            } else if link.is_sent() && rest.park() {
                if let Ok(report) = self.reports.try_recv() {
                    rest.after_sync();
                    self.on_report(report)?;
                }
                continue;
            }

            let open = self.is_open() && !rest.is_on();
            let wake = self.shared.clone();
            let is_collecting = self.group.is_some() && !self.chunk.is_empty() && !self.writing;
            let write_by = is_collecting.then(|| Instant::now() + self.find_group_wait().unwrap_or_default());

            tokio::select! {
                // Poll in order, so that the last branch's timer is not even set when the acknowledgements can be sent at once.
                biased;
                () = wake.wake.notified() => {}
                () = at(leave_by) => {}
                () = at(write_by) => {}
                Some(report) = self.reports.recv() => {
                    rest.after_sync();
                    self.on_report(report)?;
                }
                exchanged = link.exchange(open) => exchanged.map_err(|why| self.lost(&why))?,
                () = at(rest.until()) => rest.end(),
                // Parsing stopped at a full chunk, so the input may hold complete packets although the socket is silent.
                () = std::future::ready(()), if open && bytes >= CHUNK_BYTES => {}
            }
        }
    }

    fn request_checkpoint(&self) {
        self.shared.needs_checkpoint.set(true);
        self.shared.wake_task();
    }

    fn send_requests(&self, out: &mut Vec<u8>) {
        for (topic, payload) in lock(&self.shared.requests).drain(..) {
            let message = packet::MqttPublish {
                dup: false,
                qos: 0,
                retain: false,
                pkid: 0,
                topic: topic.as_bytes(),
                properties: &[],
                payload: &payload,
            };
            packet::write_publish(self.dialler.connection.version, &message, out);
        }
    }

    fn lost(&self, why: &str) -> MqttConnectionError {
        MqttConnectionError::Passing(format!("{}: {why}", self.place()))
    }

    fn place(&self) -> String {
        let broker = self.dialler.broker(0);
        match &self.dialler.connection.brokers[..] {
            [_] => format!("broker {}:{}", broker.host, broker.port),
            _ => "broker".into(),
        }
    }

    /// Whether more messages can be received.
    fn is_open(&self) -> bool {
        let ends = self.shared.paused.get() || self.shared.stopped.get();
        !ends && self.chunk.len() < CHUNK_BYTES && (self.work.is_some() || !self.shared.ring_is_full())
    }
}

/// Returns when the source stops this session. Other wake-ups are handled once there is a connection.
async fn stopped(shared: &SharedSlotState) {
    while !shared.stopped.get() {
        shared.wake.notified().await;
    }
}
