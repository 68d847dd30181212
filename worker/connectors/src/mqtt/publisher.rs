//! The sink's connection: sends the messages of the task, and reports which ones the broker has accepted. It reconnects
//! indefinitely; the task decides how long to wait. A message that the broker refuses for its content is rejected.

use super::executor::ConnectionExecutor;
use super::identity::SinkClientId;
use super::link::{BrokerLink, MqttConnectionError, MqttDialler, at};
use super::outbox::{Action, Event, PublishQueue};
use super::packet::{self, AckPacketType, FixedHeader, MqttPacket, PACKET_BYTES};
use super::publish_state::SharedPublishState;
use super::reason;
use crate::RejectedRows;
use crate::error::{Error, Result};
use crate::metrics::StallReporter;
use crate::net::backoff;
use crate::sync::lock;
use bytes::{Buf, BytesMut};
use ef_proto::connector::{MqttSinkOptions, TopicPiece};
use ef_proto::rpc::SubtaskStallKind;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// Timeout for the last packets of a connection.
const GOODBYE: Duration = Duration::from_millis(500);

/// Reason code of a DISCONNECT: another client has connected with the same id.
const TAKEN_OVER: u8 = 0x8e;

/// Approximate largest size of a write to the socket.
const OUT_BYTES: usize = 1 << 20;

pub fn start(
    name: &str,
    dialler: MqttDialler,
    identity: SinkClientId,
    options: &MqttSinkOptions,
    server: StallReporter,
    rejected: RejectedRows,
) -> Result<(Arc<SharedPublishState>, ConnectionExecutor)> {
    let outgoing = Arc::new(SharedPublishState::default());
    lock(&outgoing.state).link_error = Some("no answer".into());
    let pieces = MqttSinkOptions::pieces(&options.topic).unwrap_or_default();

    let publisher = Publisher {
        name: name.to_owned(),
        dialler,
        server,
        identity,
        qos: options.qos,
        retain: options.retain,
        row_names_topic: pieces.iter().any(|piece| matches!(piece, TopicPiece::Column(_))),
        outgoing: outgoing.clone(),
        outbox: PublishQueue::new(options.qos),
        rejected,
        packet_max: usize::MAX,
        refusals: 0,
        again_at: None,
        welcome: false,
    };

    let mut executor = ConnectionExecutor::choose()?;
    executor.start("mqtt-sink", Box::pin(publisher.run()))?;
    Ok((outgoing, executor))
}

/// The state of the thread that connects to an MQTT broker and sends a sink's messages.
struct Publisher {
    name: String,
    dialler: MqttDialler,
    server: StallReporter,
    identity: SinkClientId,
    qos: u8,
    retain: bool,
    /// The topic contains a column, so an invalid topic is the fault of a row.
    row_names_topic: bool,
    outgoing: Arc<SharedPublishState>,
    outbox: PublishQueue,
    rejected: RejectedRows,
    packet_max: usize,
    /// Number of refusals since the broker last accepted a message.
    refusals: u32,
    /// When the messages that the broker has temporarily refused are sent again.
    again_at: Option<Instant>,
    welcome: bool,
}

impl Publisher {
    async fn run(mut self) {
        // Seed randomly rather than by job name, because the devices of a fleet run jobs with the same name.
        let mut jitter = SmallRng::seed_from_u64(RandomState::new().hash_one(0));
        let mut attempt = 0;
        let mut failures = 0u32;
        let outgoing = self.outgoing.clone();

        while !outgoing.is_stopped() {
            self.dialler.client_id = self.identity.client_id();
            let dialled = tokio::select! {
                dialled = self.dialler.dial(attempt, self.identity.clean_start()) => dialled,
                () = stopped(&outgoing) => return,
            };

            let link_error = match dialled {
                Err(link_error) => {
                    self.identity.failed(matches!(link_error, MqttConnectionError::Lasting(_)));
                    if self.identity.client_id() == self.dialler.client_id {
                        link_error
                    } else {
                        // Treat the error as temporary, so that the sink's alternative client id is tried first.
                        MqttConnectionError::Passing(link_error.words().to_owned())
                    }
                }
                Ok(link) if !self.identity.connected(link.ack.session_present) => {
                    self.step_aside(link).await;
                    continue;
                }
                Ok(link) => {
                    let since = Instant::now();
                    let rejected = self.rejected.count();
                    let Err(link_error) = self.serve(link).await else { return };
                    // A connection that ended at a rejected message has made progress, so the next one need not wait longer.
                    if since.elapsed() > Duration::from_secs(10) || self.rejected.count() > rejected {
                        failures = 0;
                    }
                    link_error
                }
            };

            if let (MqttConnectionError::Lasting(words), false) = (&link_error, self.welcome) {
                outgoing.fail(Error::invalid(format!("{}: {words}", self.name)));
                return;
            }

            lock(&outgoing.state).link_error = Some(link_error.words().to_owned());
            self.server.report_stall(SubtaskStallKind::Server, self.dialler.describe_error(attempt, &link_error));
            failures = failures.saturating_add(1);
            let wait_ms = backoff::wait_ms(failures, jitter.random());

            // Logged more and more rarely, because an outage may last for days.
            if failures.is_power_of_two() {
                tracing::warn!("{}: {}; next attempt in {wait_ms} ms", self.name, link_error.words());
            }

            attempt += 1;
            tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
                () = stopped(&outgoing) => return,
            }
        }
    }

    /// Closes the connection without changing the broker session, which may belong to a source.
    async fn step_aside(&self, link: BrokerLink) {
        tracing::info!(
            "{}: the broker has a session of client id `{}`, which may be a source's; the sink connects as `{}`",
            self.name,
            self.dialler.client_id,
            self.identity.client_id()
        );
        let BrokerLink { mut writing, .. } = link;
        let goodbye = packet::disconnect(self.dialler.connection.version, false);
        // Ignore errors: a broken connection also leaves the session intact.
        let _ = tokio::time::timeout(GOODBYE, writing.write_all(&goodbye)).await;
        let _ = tokio::time::timeout(GOODBYE, writing.shutdown()).await;
    }

    /// Sends and receives until the connection fails. Ok: the sink was dropped.
    async fn serve(&mut self, mut link: BrokerLink) -> std::result::Result<(), MqttConnectionError> {
        let ack = &link.ack;
        if ack.max_qos.is_some_and(|most| most < self.qos) {
            let most = ack.max_qos.unwrap_or(0);
            return Err(MqttConnectionError::Lasting(format!(
                "the broker offers QoS {most} at most, but 'qos' is {}",
                self.qos
            )));
        }

        if self.retain && !ack.retain_available {
            return Err(MqttConnectionError::Lasting(
                "the broker retains no messages, but 'sink.retain' is 'true'".into(),
            ));
        }

        self.welcome = true;
        lock(&self.outgoing.state).link_error = None;
        self.server.clear();
        self.outgoing.changed.notify_all();
        self.packet_max = ack.max_packet.map_or(usize::MAX, |max| max as usize);

        let max = ack.receive_max.unwrap_or(u16::MAX).min(self.dialler.connection.inflight);
        tracing::info!("{}: connected", self.name);
        self.again_at = None;
        let connected = self.outbox.step(Event::Connected { session: ack.session_present, max });
        self.carry_out(connected, &mut link.out);
        self.update_counts();

        let outgoing = self.outgoing.clone();
        loop {
            self.parse(&mut link.input, &mut link.out)?;
            if link.unsent().len() < OUT_BYTES {
                self.take(&mut link.out);
            }

            tokio::select! {
                () = outgoing.wake.notified() => {
                    if outgoing.is_stopped() {
                        // Flush the buffered packets and disconnect. Messages that the broker has not accepted are not
                        // resent in this session.
                        let last = [link.unsent(), &packet::disconnect(self.dialler.connection.version, true)].concat();
                        let goodbye = async {
                            link.writing.write_all(&last).await?;
                            link.writing.shutdown().await
                        };
                        let _ = tokio::time::timeout(GOODBYE, goodbye).await;
                        return Ok(());
                    }
                }
                () = at(self.again_at) => {
                    self.again_at = None;
                    let actions = self.outbox.step(Event::Again);
                    self.carry_out(actions, &mut link.out);
                    self.update_counts();
                }
                exchanged = link.exchange(true) => exchanged.map_err(MqttConnectionError::Passing)?,
            }
        }
    }

    /// Moves the task's new messages to the send queue, and writes as many as the broker allows to `out`.
    fn take(&mut self, out: &mut Vec<u8>) {
        loop {
            let messages = {
                let mut state = lock(&self.outgoing.state);
                state.queued_bytes = 0;
                let messages = std::mem::take(&mut state.queue);
                state.outbox.0 += messages.len();
                state.outbox.1 += messages.iter().map(|message| message.len()).sum::<usize>();
                messages
            };

            if messages.is_empty() {
                return;
            }

            for message in messages {
                let actions = self.outbox.step(Event::Push(message));
                self.carry_out(actions, out);
            }
            self.update_counts();
        }
    }

    /// Shares the send queue's message counts with the task, which may be blocked waiting for them to change.
    fn update_counts(&self) {
        let mut state = lock(&self.outgoing.state);
        let now = (self.outbox.len(), self.outbox.bytes());
        if now != state.outbox {
            state.taken += 1;
            state.outbox = now;
            drop(state);
            self.outgoing.changed.notify_all();
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>, out: &mut Vec<u8>) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Release { pkid } => packet::ack(AckPacketType::Pubrel, pkid, out),
                Action::Send { message, pkid, dup } => {
                    if message.len() > self.packet_max {
                        let found = message.len();
                        let max = self.packet_max;
                        self.reject(
                            &message,
                            &format!("a message has {found} bytes, the broker accepts {max} bytes at most"),
                        );
                        actions.extend(self.outbox.step(Event::Taken { pkid }));
                        continue;
                    }

                    let at = out.len();
                    out.extend_from_slice(&message);
                    if dup {
                        out[at] |= 8;
                    }

                    // The packet id follows the fixed header and the topic.
                    if let (1.., Ok(Some(frame))) = (pkid, FixedHeader::of(&message)) {
                        let topic = usize::from(u16::from_be_bytes([message[frame.head], message[frame.head + 1]]));
                        let id = at + frame.head + 2 + topic;
                        out[id..id + 2].copy_from_slice(&pkid.to_be_bytes());
                    }
                }
            }
        }
    }

    fn parse(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> std::result::Result<(), MqttConnectionError> {
        let version = self.dialler.connection.version;
        let mut any = false;
        while let Some(frame) = FixedHeader::of(input)? {
            if frame.body > PACKET_BYTES {
                return Err(MqttConnectionError::Passing(format!("the broker sent a packet of {} bytes", frame.body)));
            }
            if input.len() < frame.bytes() {
                break;
            }

            let event = match packet::read(version, frame, &input[frame.head..frame.bytes()])? {
                MqttPacket::PubAck { pkid, reason } | MqttPacket::PubRec { pkid, reason } if reason >= 0x80 => {
                    Some(self.refused(pkid, reason))
                }
                MqttPacket::PubAck { pkid, .. } => {
                    self.accepted();
                    Some(Event::Taken { pkid })
                }
                MqttPacket::PubRec { pkid, .. } => Some(Event::Received { pkid }),
                MqttPacket::PubComp { pkid } => {
                    self.accepted();
                    Some(Event::Completed { pkid })
                }
                MqttPacket::PingResp => None,
                MqttPacket::Disconnect { reason, text } => {
                    let text = text.map(|text| format!(", `{text}`")).unwrap_or_default();
                    let meaning = reason::meaning(version, reason);
                    if reason == TAKEN_OVER {
                        self.identity.contested();
                    }
                    let why = format!("disconnected by the broker: {meaning}{text}");
                    if self.rejected.has_table() && reason::blames_row(reason, self.row_names_topic) {
                        self.blamed(&why);
                    }
                    self.update_counts();
                    return Err(MqttConnectionError::Passing(why));
                }
                MqttPacket::Publish(_) => {
                    self.identity.contested();
                    let id = &self.dialler.client_id;
                    return Err(MqttConnectionError::Passing(format!(
                        "the session of client id `{id}` delivers messages to this sink, so a source \
                         probably uses the same client id"
                    )));
                }
                other => {
                    return Err(MqttConnectionError::Passing(format!(
                        "the broker sent {other:?} to a client that only sends"
                    )));
                }
            };

            input.advance(frame.bytes());
            if let Some(event) = event {
                let actions = self.outbox.step(event);
                self.carry_out(actions, out);
                any = true;
            }
        }

        if any {
            self.update_counts();
        }
        Ok(())
    }

    /// Records that the broker has accepted a message.
    fn accepted(&mut self) {
        self.refusals = 0;
        self.server.clear();
    }

    /// Reports the row of a message as rejected, which may fail the job.
    #[cold]
    fn reject(&self, message: &[u8], why: &str) {
        let frame = FixedHeader::of(message).ok().flatten().expect("the sink has encoded the packet");
        let publish = packet::publish(self.dialler.connection.version, frame.first, &message[frame.head..]);
        let Ok(publish) = publish else { unreachable!("the sink has encoded the packet") };
        let topic = String::from_utf8_lossy(publish.topic);
        let why = format!("{}: {why} (topic {})", self.name, quoted(&topic));
        if let Err(error) = self.rejected.reject(publish.payload, &why) {
            self.outgoing.fail(error);
        }
        self.outgoing.wake_task();
    }

    /// Handles a DISCONNECT that blames a message: rejects it if it was alone in flight, and otherwise starts to look for it.
    fn blamed(&mut self, why: &str) {
        self.outbox.step(Event::Blamed);
        let Some(pkid) = self.outbox.only_unanswered() else { return };
        if let Some(message) = self.outbox.message(pkid) {
            self.reject(message, why);
        }
        self.outbox.forget(pkid);
    }

    /// Handles a refused message: it is published again later, it is rejected, or the job fails.
    fn refused(&mut self, pkid: u16, reason: u8) -> Event {
        let what =
            format!("the broker refused a message: {}", reason::meaning(self.dialler.connection.version, reason));
        if reason::blames_row(reason, self.row_names_topic) {
            if let Some(message) = self.outbox.message(pkid) {
                self.reject(message, &what);
            }
            return Event::Taken { pkid };
        }

        if !reason::may_be_taken_later(reason) {
            self.outgoing.fail(Error::invalid(format!("{}: {what}", self.name)));
            return Event::Taken { pkid };
        }

        if self.again_at.is_none() {
            self.refusals = self.refusals.saturating_add(1);
            let wait_ms = backoff::wait_ms(self.refusals, 1.0);
            self.again_at = Some(Instant::now() + Duration::from_millis(wait_ms));
            tracing::warn!("{}: {what}; it is published again in {wait_ms} ms", self.name);
            self.server.report_stall(SubtaskStallKind::Server, format!("MQTT: {what}"));
            lock(&self.outgoing.state).link_error = Some(what);
        }
        Event::Declined { pkid }
    }
}

/// The beginning of a topic or a part of one, quoted and escaped for a message.
pub fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 100;
    let rest = if text.chars().nth(CHARS_MAX).is_some() { "…" } else { "" };
    format!("'{}{rest}'", text.chars().take(CHARS_MAX).collect::<String>().escape_debug())
}

async fn stopped(outgoing: &SharedPublishState) {
    while !outgoing.is_stopped() {
        outgoing.wake.notified().await;
    }
}
