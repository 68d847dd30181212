//! The network side of a source that receives rows from child sites: passes their gRPC messages to the receiver state
//! machine and the source's task, and listens on a port if the table sets one.
//!
//! A session is one gRPC call of a site. On it, the site sends a Hello and then chunks of rows (`Up`), and receives
//! answers such as acknowledgements (`Down`). The sessions and the task share one [`ReceiverHub`] behind a lock.

use super::held_rows::HeldRows;
use super::receiver::{Action, BridgeReceiver, Event, ReceivedChunk};
use super::token::BridgeToken;
use super::{KEEPALIVE_RECEIVER, KEEPALIVE_TIMEOUT, WINDOW_BYTES};
use crate::error::{Error, ErrorCode, ErrorContext as _, Result, causes};
use crate::journal;
use crate::sync::lock;
use ef_proto::connector::{BRIDGE_MESSAGE_BYTES_MAX, BridgeGapPolicy, BridgeSourceOptions, HeldRowsChoice};
use ef_proto::rpc::InputWarning;
use ef_proto::wire::generated::bridge::bridge_server::{self, BridgeServer};
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Hello, Up};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_stream::Stream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// Timeout for binding the port, which the previous run of the job may still hold.
const BIND_TIMEOUT: Duration = Duration::from_secs(10);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a source that receives rows from child sites, shared by its task and the sites' gRPC calls.
#[derive(Debug)]
pub struct ReceiverHub {
    pub receiver: BridgeReceiver,
    /// A permanent error that fails the job.
    pub failure: Option<Error>,
    /// Deleted sites. Their descendant sites count as deleted as well.
    pub deleted_sites: Arc<BTreeSet<String>>,
    /// Whether any child site is connected to this site's coordinator, even one that feeds another source.
    pub is_any_site_connected: bool,
    /// What users have chosen for held rows, of any stream.
    pub choices: Arc<Vec<HeldRowsChoice>>,
    /// The sites whose streams are refused until the user has chosen.
    held_rows: BTreeMap<String, HeldRows>,
    /// Sites that do not, or no longer, belong to the job.
    excluded_sites: BTreeSet<String>,
    on_gap: BridgeGapPolicy,
    stream: String,
    sessions: BTreeMap<u64, Session>,
    last_session_id: u64,
    /// Set when the source has ended: the reason with which it rejects the gRPC calls of child sites.
    shutdown_reason: Option<&'static str>,
}

/// One connection of a site, with the messages that wait to be sent on it.
#[derive(Debug, Default)]
struct Session {
    /// Messages that wait to be sent to the site; at most one of each kind, because a new one replaces the old one.
    answers: VecDeque<Answer>,
    close_status: Option<Status>,
    waker: Option<Waker>,
}

impl Session {
    fn queue_answer(&mut self, answer: Answer) {
        let kind = std::mem::discriminant(&answer);
        self.answers.retain(|queued| std::mem::discriminant(queued) != kind);
        self.answers.push_back(answer);
        self.wake_answer_stream();
    }

    fn wake_answer_stream(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl ReceiverHub {
    pub fn new(receiver: BridgeReceiver, options: &BridgeSourceOptions) -> ReceiverHub {
        ReceiverHub {
            receiver,
            failure: None,
            deleted_sites: Arc::default(),
            is_any_site_connected: false,
            choices: Arc::default(),
            held_rows: BTreeMap::new(),
            excluded_sites: options.excluded.iter().cloned().collect(),
            on_gap: options.on_gap,
            stream: options.stream.clone(),
            sessions: BTreeMap::new(),
            last_session_id: 0,
            shutdown_reason: None,
        }
    }

    pub fn step(&mut self, event: Event) {
        let actions = self.receiver.step(event);
        self.execute_actions(actions);
    }

    pub fn execute_actions(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            match action {
                Action::Reply { session, answer } => {
                    if let Some(session) = self.sessions.get_mut(&session) {
                        session.queue_answer(answer);
                    }
                }
                Action::Close { session, why } => self.close_session(session, Status::aborted(why)),
                Action::ReportLostRows { site, from, to, .. } => self.report_lost_rows(&site, from, to),
            }
        }
    }

    /// Logs the loss or fails the job, depending on `'on-gap'`.
    fn report_lost_rows(&mut self, site: &str, from: u64, to: u64) {
        let loss = format!("site '{site}' no longer has rows {from} to {}, which were not read", to - 1);
        match self.on_gap {
            BridgeGapPolicy::Continue => tracing::warn!("stream '{}': {loss}", self.stream),
            BridgeGapPolicy::Fail => {
                let message =
                    format!("{loss}; with 'on-gap' = 'continue' the job counts the missing rows and continues");
                self.failure.get_or_insert(Error::new(ErrorCode::Corrupt, message));
            }
        }
    }

    /// Whether the child site will not return: it is disconnected, and it or one of its ancestors was deleted or does
    /// not belong to the job. A site that has left the job returns for its held rows.
    pub fn is_site_removed(&self, site: &str) -> bool {
        let has_left = !self.held_rows.contains_key(site) && self.is_offline_and_listed(site, &self.excluded_sites);
        has_left || self.is_site_deleted(site)
    }

    pub fn is_site_deleted(&self, site: &str) -> bool {
        self.is_offline_and_listed(site, &self.deleted_sites)
    }

    fn is_offline_and_listed(&self, site: &str, names: &BTreeSet<String>) -> bool {
        // Site names are paths: `plant-a` is the parent of `plant-a/line-3`.
        let ancestors = site.match_indices('/').map(|(end, _)| &site[..end]);
        !self.receiver.is_connected(site) && ancestors.chain([site]).any(|name| names.contains(name))
    }

    /// Returns the id of a new session. If the source has ended, the session is closed at once.
    fn open_session(&mut self) -> u64 {
        self.last_session_id += 1;
        let session = self.last_session_id;
        self.sessions.insert(session, Session::default());

        if let Some(reason) = self.shutdown_reason {
            self.close_session(session, Status::unavailable(reason));
        }
        session
    }

    fn close_session(&mut self, session: u64, status: Status) {
        if let Some(session) = self.sessions.get_mut(&session) {
            session.close_status.get_or_insert(status);
            session.wake_answer_stream();
        }
    }

    /// Rejects the site's last chunk of rows, which the source table cannot read. The rows stay at the site, which
    /// retries periodically.
    pub fn reject_last_chunk(&mut self, site: &str, reason: &str) {
        if let Some(session) = self.receiver.roll_back_last_chunk(site) {
            self.close_session(session, Status::failed_precondition(reason));
        }
    }

    /// Puts back the site's last chunk, and refuses its stream until the user has chosen.
    pub fn hold_last_chunk(&mut self, site: &str, mut held: HeldRows) {
        held.code.end = held.code.end.max(self.receiver.find_log_end(site).unwrap_or(0));
        self.reject_last_chunk(site, &held.explain_refusal(site));
        self.held_rows.insert(site.to_owned(), held);
    }

    pub fn list_held_rows(&self) -> impl Iterator<Item = InputWarning> {
        let waiting =
            self.held_rows.iter().filter(|(site, held)| !held.is_decided(&self.choices) && !self.is_site_deleted(site));
        waiting.map(|(site, held)| held.to_warning(site))
    }

    /// A site whose rows are held is refused before it sends any, so that its retries cost little traffic.
    fn handle_hello(&mut self, session: u64, hello: Hello) {
        let (site, log_end) = (hello.site.clone(), hello.end);
        let mut actions = self.receiver.step(Event::Hello { session, hello });

        let is_resume = |action: &Action| matches!(action, Action::Reply { answer: Answer::Resume(_), .. });
        if actions.iter().any(is_resume)
            && let Some(mut held) = self.held_rows.remove(&site)
            && let Some(cursor) = self.receiver.find_cursor(&site)
            && held.applies_at(cursor)
            && !held.is_decided(&self.choices)
        {
            held.code.end = log_end.max(held.chunk_end);
            actions.retain(|action| !is_resume(action));
            self.close_session(session, Status::failed_precondition(held.explain_refusal(&site)));
            self.step(Event::Disconnected { session });
            self.held_rows.insert(site, held);
        }
        self.execute_actions(actions);
    }

    /// Ends the current gRPC calls of all sites, and rejects future ones, with this reason.
    pub fn shut_down(&mut self, reason: &'static str) {
        self.shutdown_reason = Some(reason);
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.close_session(session, Status::unavailable(reason));
        }
    }

    /// Handles a message from a site. Err: how the message violates the protocol.
    fn handle_message(&mut self, session: u64, message: Up) -> std::result::Result<(), String> {
        let event = match message.body {
            Some(Body::Hello(hello)) if hello.stream != self.stream => {
                return Err(format!(
                    "this source reads stream '{}', but the site sends stream '{}'",
                    self.stream, hello.stream
                ));
            }
            Some(Body::Hello(hello)) if hello.forbids_rewind && self.receiver.is_rewound(&hello) => {
                let reason = "the job has gone back to an older state, and rows that have arrived since would be sent \
                              again: start it from a newer checkpoint, or set 'sink.allow-output-rewind' to 'true'";
                self.close_session(session, Status::failed_precondition(reason));
                return Ok(());
            }
            Some(Body::Hello(hello)) => {
                self.handle_hello(session, hello);
                return Ok(());
            }
            Some(Body::Chunk(bytes)) => {
                let (first, count, _) =
                    journal::parse_chunk(&bytes).ok_or("the site has sent a chunk that is damaged")?;
                Event::Chunk { session, chunk: ReceivedChunk { first, end: first.saturating_add(count.into()), bytes } }
            }
            Some(Body::Subscribe(_)) | None => return Err("the site has sent a message of an unknown kind".into()),
        };

        self.step(event);
        Ok(())
    }
}

/// A shared, lockable handle on the state of a source that receives rows from child sites over gRPC.
pub type SharedReceiverHub = Arc<Mutex<ReceiverHub>>;

/// The thread that accepts gRPC connections from child sites on a source's own port. Dropping it closes all connections
/// and the port.
pub struct BridgeListener {
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl BridgeListener {
    pub fn start(address: &str, token: BridgeToken, hub: SharedReceiverHub) -> Result<BridgeListener> {
        let socket_address: SocketAddr = address.parse().invalid(|| format!("address `{address}`"))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unavailable(|| "cannot start the async runtime that receives rows from child sites".into())?;
        let stop = Arc::new(Notify::new());
        let stopped = stop.clone();

        let thread = std::thread::Builder::new().name("bridge-down".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    Err(error) = serve(socket_address, token, hub.clone()) => lock(&hub).failure = Some(error),
                    () = stopped.notified() => {}
                }
            });

            // Dropping the Tokio runtime closes the connections of all sites.
            drop(runtime);
        });
        Ok(BridgeListener { stop, thread: Some(thread.internal(|| "thread bridge-down".into())?) })
    }
}

impl Drop for BridgeListener {
    fn drop(&mut self) {
        self.stop.notify_one();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that accepts connections from child sites has panicked");
        }
    }
}

async fn serve(address: SocketAddr, token: BridgeToken, hub: SharedReceiverHub) -> Result<()> {
    let bind_with_retries = async {
        loop {
            match TcpIncoming::bind(address) {
                Ok(incoming) => return incoming,
                Err(_) => tokio::time::sleep(BIND_RETRY_INTERVAL).await,
            }
        }
    };

    let Ok(incoming) = tokio::time::timeout(BIND_TIMEOUT, bind_with_retries).await else {
        return Err(Error::new(
            ErrorCode::Unavailable,
            format!("cannot listen on {address}: the port is in use by another process"),
        ));
    };

    let service = BridgeServer::new(Service { token, hub }).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
    let server = Server::builder()
        // Use a large HTTP/2 window: the receiver's own flow control already limits the unread data.
        .initial_stream_window_size(2 * WINDOW_BYTES as u32)
        .initial_connection_window_size(2 * WINDOW_BYTES as u32)
        .http2_keepalive_interval(Some(KEEPALIVE_RECEIVER))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .add_service(service)
        .serve_with_incoming(ef_tls::accept(incoming, None));
    server
        .await
        .map_err(|error| Error::new(ErrorCode::Unavailable, format!("listening on {address}: {}", causes(&error))))
}

/// The gRPC service on a source's own port, which receives rows from child sites.
struct Service {
    token: BridgeToken,
    hub: SharedReceiverHub,
}

#[tonic::async_trait]
impl bridge_server::Bridge for Service {
    type LinkStream = BridgeAnswerStream;

    async fn link(&self, request: Request<Streaming<Up>>) -> std::result::Result<Response<BridgeAnswerStream>, Status> {
        self.token.admit(&request)?;
        Ok(Response::new(spawn_site_session(self.hub.clone(), None, request.into_inner())))
    }
}

/// Passes the messages of a site's gRPC call to the source: `first`, which was already read, and all that follow.
pub fn spawn_site_session(
    hub: SharedReceiverHub,
    mut first: Option<Up>,
    mut messages: Streaming<Up>,
) -> BridgeAnswerStream {
    let session = lock(&hub).open_session();
    let answers = BridgeAnswerStream { hub: hub.clone(), session };

    tokio::spawn(async move {
        loop {
            let message = if first.is_some() { first.take() } else { messages.message().await.ok().flatten() };
            let Some(message) = message else { break };

            let mut hub = lock(&hub);
            if let Err(violation) = hub.handle_message(session, message) {
                hub.close_session(session, Status::aborted(violation));
            }
        }

        let mut hub = lock(&hub);
        hub.step(Event::Disconnected { session });
        hub.close_session(session, Status::aborted("the site has closed the connection"));
    });
    answers
}

/// The gRPC response stream on which the parent site sends acknowledgements and other replies to a child site.
pub struct BridgeAnswerStream {
    hub: SharedReceiverHub,
    session: u64,
}

impl Stream for BridgeAnswerStream {
    type Item = std::result::Result<Down, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut hub = lock(&self.hub);
        let Some(session) = hub.sessions.get_mut(&self.session) else { return Poll::Ready(None) };
        if let Some(answer) = session.answers.pop_front() {
            return Poll::Ready(Some(Ok(Down { answer: Some(answer) })));
        }
        if let Some(status) = session.close_status.take() {
            hub.sessions.remove(&self.session);
            return Poll::Ready(Some(Err(status)));
        }
        session.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Drop for BridgeAnswerStream {
    fn drop(&mut self) {
        let mut hub = lock(&self.hub);
        hub.sessions.remove(&self.session);
        hub.step(Event::Disconnected { session: self.session });
    }
}
