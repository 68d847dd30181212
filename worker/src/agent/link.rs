//! The worker's connection to the coordinator. It tries the coordinator's addresses in turn, indefinitely, and keeps
//! one stream open at a time. The worker's main loop (`host`) decides what is sent. A coordinator in the same process
//! is reached through channels instead. When the worker's certificate is replaced, it reconnects with the new one.
//!
//! A connection whose peer stops responding is closed within seconds (HTTP/2 keepalive), and sooner if another
//! coordinator answers. The backoff between attempts grows each round, from 50 ms to 2 s, until a coordinator has
//! accepted the worker.

use crate::error::causes;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::rpc::{CoordinatorMessage, CoordinatorMessageBody, WorkerMessage};
use ef_proto::wire::generated::agent as wire;
use ef_proto::wire::generated::agent::agents_client::AgentsClient;
use ef_tls::member::{CoordinatorList, MemberHandle};
use ef_tls::{ActiveTlsConfig, ClientTransport, ROOT_KEY};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The keepalive interval. On a network link saturated with rows, the response may take seconds. Interval plus timeout
/// are just below the coordinator's default heartbeat timeout, after which the worker counts as lost anyway.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(7);

/// After this long without a byte from its coordinator, which is one unanswered keepalive, the worker tries the others.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the worker waits for the coordinator's first response after sending its `Hello`. This is longer than a
/// coordinator needs to find out that it is not the leader.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(10);

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Capacity of the queue of reports to the coordinator. Reports that do not fit wait in the worker's protocol state
/// machine.
const REPORT_QUEUE_CAPACITY: usize = 32;

/// Capacity of the queue of coordinator commands for the worker's main loop.
const COMMAND_QUEUE_CAPACITY: usize = 32;

/// Capacity of the command queue from a coordinator in the same process. The coordinator never waits for free space in
/// it, so it is larger than one worker's jobs ever need.
const IN_PROCESS_COMMAND_CAPACITY: usize = 1 << 17;

/// The size limit of a command from the coordinator. It is large because a deploy command contains a plan and a
/// checkpoint manifest.
const COMMAND_BYTES_MAX: usize = 256 << 20;

/// How the worker reaches the coordinator.
pub enum CoordinatorEndpoint {
    /// The coordinator is at these validated URLs, and is reached without TLS.
    At(CoordinatorList),
    /// The coordinator is at these URLs, and is reached over TLS with this cluster member's credentials.
    Known(CoordinatorList, MemberHandle),
    /// The coordinator is in this process; each new session is sent to it on this channel.
    Here(mpsc::Sender<InProcessSession>),
}

/// The coordinator's end of a session with a worker in the same process. Dropping `orders` ends the session.
pub struct InProcessSession {
    /// The worker's reports, starting with a `Hello`.
    pub reports: mpsc::Receiver<WorkerMessage>,
    pub orders: mpsc::Sender<CoordinatorMessage>,
}

/// An event on the connection to the coordinator, delivered to the worker's main loop.
pub(super) enum CoordinatorLinkEvent {
    /// A stream to the coordinator was opened. The first report on it must be a `Hello`.
    Open(ReportStream),
    Message(CoordinatorMessage),
    /// The worker closed its stream to the coordinator to reopen it with a new certificate.
    Renewed,
    /// The stream to the coordinator has ended or could not be opened.
    Down {
        url: String,
        reason: String,
    },
}

/// The worker's end of the stream on which it sends reports to the coordinator. Dropping it closes the stream.
pub(super) struct ReportStream {
    pub reports: mpsc::Sender<WorkerMessage>,
    /// Set once the coordinator has accepted this worker. The reconnect backoff is then reset.
    pub welcomed: Arc<AtomicBool>,
    /// Never sent on: dropping it ends the connection.
    pub hangup: oneshot::Sender<()>,
}

/// Connects and reconnects to the coordinator in the background, until the returned receiver is dropped.
pub(super) fn spawn_connection_loop(
    coordinator: CoordinatorEndpoint,
    seed: u64,
) -> mpsc::Receiver<CoordinatorLinkEvent> {
    let (events, receiver) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
    match coordinator {
        CoordinatorEndpoint::At(_) | CoordinatorEndpoint::Known(..) if !CLUSTER => {
            unreachable!("a standalone binary has its own coordinator and never connects to a remote one")
        }
        CoordinatorEndpoint::At(urls) => {
            drop(tokio::spawn(run_reconnect_loop(urls, None, SmallRng::seed_from_u64(seed), events)))
        }
        CoordinatorEndpoint::Known(urls, member) => {
            drop(tokio::spawn(run_reconnect_loop(urls, Some(member), SmallRng::seed_from_u64(seed), events)));
        }
        CoordinatorEndpoint::Here(connections) => drop(tokio::spawn(run_in_process_sessions(connections, events))),
    }
    receiver
}

/// Runs sessions with the in-process coordinator until the worker or the coordinator stops.
async fn run_in_process_sessions(sessions: mpsc::Sender<InProcessSession>, events: mpsc::Sender<CoordinatorLinkEvent>) {
    loop {
        let (reports, reports_rx) = mpsc::channel(REPORT_QUEUE_CAPACITY);
        let (commands, mut commands_rx) = mpsc::channel(IN_PROCESS_COMMAND_CAPACITY);
        let (hangup, mut hung_up) = oneshot::channel();
        if sessions.send(InProcessSession { reports: reports_rx, orders: commands }).await.is_err() {
            return;
        }

        let stream = ReportStream { reports, welcomed: Arc::default(), hangup };
        if events.send(CoordinatorLinkEvent::Open(stream)).await.is_err() {
            return;
        }

        let mut is_open = true;
        while is_open {
            let command = tokio::select! {
                command = commands_rx.recv() => command,
                _ = &mut hung_up => None,
            };
            is_open = command.is_some();

            let event = match command {
                Some(command) => CoordinatorLinkEvent::Message(command),
                None => CoordinatorLinkEvent::Down {
                    url: "in this process".into(),
                    reason: "the session with the coordinator was closed".into(),
                },
            };
            if events.send(event).await.is_err() {
                return;
            }
        }

        tokio::time::sleep(BACKOFF_MIN).await;
    }
}

async fn run_reconnect_loop(
    coordinators: CoordinatorList,
    member: Option<MemberHandle>,
    mut rng: SmallRng,
    events: mpsc::Sender<CoordinatorLinkEvent>,
) {
    let mut backoff = Backoff::default();
    let Some(mut url) = coordinators.urls().into_iter().next() else { return };
    loop {
        let mut responding_url = None;
        let welcomed = Arc::new(AtomicBool::new(false));
        let reason = loop {
            match run_remote_session(&url, &coordinators, member.as_ref(), &events, &welcomed).await {
                Ok(()) => break "the stream was closed".to_string(),
                Err(StreamEndReason::Broken(reason)) => break reason,
                Err(StreamEndReason::Silent { other }) => {
                    let reason = format!("the coordinator is silent, but {} answers", other.as_str());
                    responding_url = Some(other);
                    break reason;
                }
                // With a new certificate, reconnect to the same address at once.
                Err(StreamEndReason::Renewed) if events.send(CoordinatorLinkEvent::Renewed).await.is_ok() => {}
                Err(StreamEndReason::Renewed | StreamEndReason::HostGone) => return,
            }
        };

        if events.send(CoordinatorLinkEvent::Down { url: url.clone(), reason }).await.is_err() {
            return;
        }
        if welcomed.load(Ordering::Relaxed) {
            backoff = Backoff::default();
        }

        // Try the coordinator that is known to respond, or else the next one in the list, which may have changed.
        let urls = coordinators.urls();
        let next_index = urls.iter().position(|other| *other == url).map_or(0, |index| (index + 1) % urls.len());
        url = responding_url.unwrap_or_else(|| urls[next_index].clone());
        let delay = backoff.next_delay(urls.len());

        // Add jitter: many workers lose their coordinator at once and should not all reconnect at once.
        tokio::time::sleep(delay.mul_f64(rng.random_range(0.5..=1.0))).await;
    }
}

/// Why a stream to the coordinator has ended.
enum StreamEndReason {
    /// The worker's main loop has stopped.
    HostGone,
    /// The worker has a new certificate.
    Renewed,
    /// The coordinator is silent, and the one at the URL `other` is not.
    Silent {
        other: String,
    },
    Broken(String),
}

impl From<Status> for StreamEndReason {
    fn from(status: Status) -> StreamEndReason {
        let message = status.message();
        StreamEndReason::Broken(if message.is_empty() {
            status.code().description().to_string()
        } else {
            message.to_string()
        })
    }
}

async fn run_remote_session(
    url: &str,
    coordinators: &CoordinatorList,
    member: Option<&MemberHandle>,
    events: &mpsc::Sender<CoordinatorLinkEvent>,
    welcomed: &Arc<AtomicBool>,
) -> Result<(), StreamEndReason> {
    let broken = |e: tonic::transport::Error| StreamEndReason::Broken(causes(&e));
    // Subscribe to certificate changes before reading the certificate, so that no replacement is missed.
    let mut changes = member.map(|member| member.current().changes());
    let endpoint = ef_tls::create_endpoint(url, CONNECT_TIMEOUT).map_err(broken)?;
    let endpoint = ef_tls::enable_keepalive(endpoint, KEEPALIVE_EVERY, KEEPALIVE_TIMEOUT);
    let transport = member.map_or(ClientTransport::Plain, MemberHandle::way);
    let (channel, received_bytes) =
        transport.connect_heard(&endpoint, KEEPALIVE_EVERY + KEEPALIVE_TIMEOUT).await.map_err(broken)?;
    let mut client = AgentsClient::new(channel).max_decoding_message_size(COMMAND_BYTES_MAX);

    let (reports, reports_rx) = mpsc::channel(REPORT_QUEUE_CAPACITY);
    let (hangup, mut hung_up) = oneshot::channel();
    let stream = ReportStream { reports, welcomed: welcomed.clone(), hangup };
    events.send(CoordinatorLinkEvent::Open(stream)).await.map_err(|_| StreamEndReason::HostGone)?;

    tokio::select! {
        _ = &mut hung_up => Ok(()),
        () = wait_for_new_certificate(&mut changes) => Err(StreamEndReason::Renewed),
        // Resolves when no bytes have arrived for the timeout and another coordinator responds.
        other = coordinators.alternative(url, &transport, &received_bytes, SILENCE_TIMEOUT) => {
            Err(StreamEndReason::Silent { other })
        }
        result = exchange_messages(&mut client, reports_rx, coordinators, member, events) => result,
    }
}

/// Opens the stream that carries `reports`, and passes the coordinator's commands to `events` until it ends.
async fn exchange_messages(
    client: &mut AgentsClient<tonic::transport::Channel>,
    reports: mpsc::Receiver<WorkerMessage>,
    coordinators: &CoordinatorList,
    member: Option<&MemberHandle>,
    events: &mpsc::Sender<CoordinatorLinkEvent>,
) -> Result<(), StreamEndReason> {
    let encoded_reports = ReceiverStream::new(reports).map(|report| wire::Report::from(&report));
    let response =
        timeout(WELCOME_TIMEOUT, client.session(encoded_reports)).await.map_err(|_| welcome_timeout_error())?;
    if let Some(member) = member {
        record_certificate_outcome(member, &response);
    }

    let mut commands = match response {
        Ok(response) => {
            // The response lists the current addresses of the coordinators.
            coordinators.learn(response.metadata());
            response.into_inner()
        }
        Err(status) => {
            let error = Error::from_status(&status);
            if error.code == ErrorCode::Denied {
                // Present this connection error as a refusal message from the coordinator, so that the worker
                // handles both in the same way. The election term of a refusal is ignored.
                let refusal = CoordinatorMessage { term: 0, body: CoordinatorMessageBody::Refused(error) };
                events.send(CoordinatorLinkEvent::Message(refusal)).await.map_err(|_| StreamEndReason::HostGone)?;
            }
            return Err(StreamEndReason::from(status));
        }
    };

    let mut next_message =
        timeout(WELCOME_TIMEOUT, commands.message()).await.map_err(|_| welcome_timeout_error())??;
    while let Some(message) = next_message {
        let command = CoordinatorMessage::try_from(message).map_err(|fault| {
            let reason = format!("the coordinator sent a message that this worker does not understand: {fault}");
            StreamEndReason::Broken(reason)
        })?;
        events.send(CoordinatorLinkEvent::Message(command)).await.map_err(|_| StreamEndReason::HostGone)?;
        next_message = commands.message().await?;
    }
    Ok(())
}

/// Records whether the coordinator has accepted this worker's certificate.
fn record_certificate_outcome<T>(member: &MemberHandle, response: &Result<Response<T>, Status>) {
    match response {
        // The response names the root certificate with which the cluster currently signs.
        Ok(response) => member.was_answered(response.metadata().get(ROOT_KEY).and_then(|root| root.to_str().ok())),
        // A gRPC status with a source error was created locally, not sent by the peer: the connection broke
        // after the peer had seen this worker's certificate.
        Err(status) if std::error::Error::source(status).is_some() => member.was_refused(),
        Err(_) => {}
    }
}

fn welcome_timeout_error() -> StreamEndReason {
    StreamEndReason::Broken(format!("the coordinator did not respond for {} s", WELCOME_TIMEOUT.as_secs()))
}

async fn wait_for_new_certificate(changes: &mut Option<watch::Receiver<Arc<ActiveTlsConfig>>>) {
    let changed = match changes {
        Some(changes) => changes.changed().await.is_ok(),
        None => false,
    };
    if !changed {
        std::future::pending().await
    }
}

/// The delay before the next connection attempt, which grows with every round over all coordinator addresses.
#[derive(Default)]
struct Backoff {
    attempts: usize,
}

impl Backoff {
    fn next_delay(&mut self, address_count: usize) -> Duration {
        let rounds = (self.attempts / address_count.max(1)).min(16);
        self.attempts += 1;
        BACKOFF_MAX.min(BACKOFF_MIN * (1 << rounds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_over_the_addresses_waits_longer_up_to_two_seconds() {
        let mut backoff = Backoff::default();
        let waits: Vec<u128> = (0..6).map(|_| backoff.next_delay(2).as_millis()).collect();
        assert_eq!(waits, [50, 50, 100, 100, 200, 200]);
        for _ in 0..1000 {
            backoff.next_delay(2);
        }
        assert_eq!(backoff.next_delay(2), BACKOFF_MAX);
    }
}
