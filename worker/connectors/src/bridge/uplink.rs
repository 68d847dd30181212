//! Drives the sender state machine: a thread that connects to the parent site, sends committed chunks, and learns which
//! records can be deleted.
//!
//! The sink writes rows to an on-disk log as numbered records, in chunks. A chunk is committed once a checkpoint covers
//! it. [`BridgeSender`] makes all decisions: this file passes it [`Event`]s and performs its [`Action`]s.

use super::bridges::{ParentEndpoint, RateLimitShare};
use super::identity::StreamIdentity;
use super::progress::SharedProgress;
use super::rows::{END_OF_INPUT, LOST_RECORDS};
use super::sender::{Action, BridgeSender, Event};
use super::token::BridgeToken;
use super::{PAUSE_MAX, PAUSE_MIN};
use crate::error::{Error, ErrorCode, ErrorContext, Result, causes};
use crate::journal::{ChunkHeader, JournalReader, seal};
use crate::metrics::StallReporter;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Hello, Start, Up};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of distinct connection errors that are remembered so that each is logged only once.
const LOGGED_ERRORS_MAX: usize = 16;

/// The thread that connects to the parent site, and sends it the checkpointed rows from a sink's on-disk log.
pub struct BridgeUplink {
    /// The table's name, used in error and log messages.
    pub name: String,
    pub parent: ParentEndpoint,
    pub token: BridgeToken,
    pub rate_limit: RateLimitShare,
    pub progress: Arc<SharedProgress>,
    /// Reports whether the parent site is reachable. The job keeps running without it, and rows wait on the disk.
    pub stall_reporter: StallReporter,
    pub sender: BridgeSender,
    /// The parent must refuse a log that would repeat rows.
    pub forbids_rewind: bool,
    pub reader: JournalReader,
    /// The directory of the file that identifies the log to the parent site.
    pub directory: PathBuf,
}

/// Why a connection to the parent site has ended.
enum DisconnectReason {
    /// The next attempt may succeed.
    Transient(String),
    /// The parent site's job rejects the rows, and will do so until that job is changed.
    Refused(String),
    /// A permanent error that the user must fix.
    Fatal(Error),
}

impl From<Error> for DisconnectReason {
    fn from(error: Error) -> DisconnectReason {
        DisconnectReason::Transient(error.message)
    }
}

impl From<tonic::Status> for DisconnectReason {
    fn from(status: tonic::Status) -> DisconnectReason {
        match std::error::Error::source(&status) {
            Some(source) => DisconnectReason::Transient(causes(source)),
            None if status.code() == tonic::Code::FailedPrecondition => {
                DisconnectReason::Refused(status.message().to_owned())
            }
            None => DisconnectReason::Transient(status.message().to_owned()),
        }
    }
}

/// A chunk that was read from the log, and waits for the rate limit.
struct PendingChunk {
    /// The number after the chunk's last record.
    end: u64,
    bytes: Vec<u8>,
}

impl BridgeUplink {
    /// Starts the sending thread, which runs until it is stopped or meets a permanent error.
    pub fn start(mut self) -> Result<JoinHandle<()>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unavailable(|| format!("{}: a runtime", self.name))?;

        let thread = std::thread::Builder::new().name("bridge-up".into()).spawn(move || {
            let progress = self.progress.clone();
            runtime.block_on(async {
                tokio::select! {
                    () = self.run_reconnect_loop() => {}
                    () = progress.stopped.notified() => {}
                }
            });
            runtime.shutdown_background();
        });
        thread.internal(|| "thread bridge-up".into())
    }

    async fn run_reconnect_loop(&mut self) {
        let mut pause = PAUSE_MIN;
        let mut logged_errors = BTreeSet::new();

        for attempt in 0.. {
            let urls = self.parent.urls.urls();
            let url = urls[attempt % urls.len()].clone();
            let mut has_resumed = false;
            let Err(disconnect) = self.run_connection(&url, &mut has_resumed).await;
            self.sender.step(Event::Disconnected);
            self.rate_limit.mark_idle();

            let reason = match &disconnect {
                DisconnectReason::Transient(reason) | DisconnectReason::Refused(reason) => reason,
                DisconnectReason::Fatal(error) => return self.progress.record_failure(error.clone()),
            };
            let is_refused = matches!(disconnect, DisconnectReason::Refused(_));
            if has_resumed && !is_refused {
                // The connection has worked again, so log earlier errors once more if they recur.
                logged_errors.clear();
            }
            if has_resumed && is_refused {
                self.stall_reporter.forget();
            }
            self.report_disconnect(&url, reason, is_refused, &mut logged_errors);

            let has_tried_all_urls = (attempt + 1) % urls.len() == 0;
            if is_refused {
                pause = PAUSE_MAX;
            } else if has_resumed {
                pause = PAUSE_MIN;
            } else if has_tried_all_urls {
                pause = (pause * 2).min(PAUSE_MAX);
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn report_disconnect(&mut self, url: &str, reason: &str, is_refused: bool, logged_errors: &mut BTreeSet<String>) {
        if is_refused {
            self.stall_reporter
                .report_stall(SubtaskStallKind::Server, format!("the parent site refuses this sink's rows: {reason}"));
        }

        // Each connection error is logged only once, even if it quotes a growing number.
        if logged_errors.len() == LOGGED_ERRORS_MAX {
            logged_errors.clear();
        }
        if logged_errors.insert(format!("{url}: {}", reason.replace(|c: char| c.is_ascii_digit(), ""))) {
            let outcome = if is_refused { "refused by" } else { "not connected with" };
            tracing::warn!("{}: {outcome} {url}: {reason}; the sink's rows wait on the disk", self.name);
        }
    }

    /// Runs one connection to the parent site until it ends. `has_resumed` is set once rows could be sent on it.
    async fn run_connection(
        &mut self,
        url: &str,
        has_resumed: &mut bool,
    ) -> std::result::Result<Infallible, DisconnectReason> {
        let connection = self.parent.connect(url).await.map_err(DisconnectReason::Transient)?;

        // The sender state machine limits the data in flight, so a channel of two messages is enough to keep the
        // connection busy.
        let (to_parent, messages) = mpsc::channel(2);
        let mut sendable = self.progress.sendable_records();

        let mut actions = self.queue_first_hello(sendable.start, sendable.end, &to_parent)?;
        let request = self.token.attach(ReceiverStream::new(messages));
        let mut answers = BridgeClient::new(connection).link(request).await?.into_inner();
        let mut pending: Option<PendingChunk> = None;

        loop {
            self.perform_actions(&mut actions, &to_parent, &mut pending, url, has_resumed).await?;

            // The sink may have committed or deleted records meanwhile.
            let latest = self.progress.sendable_records();
            if sendable != latest {
                sendable = latest;
                actions.extend(self.sender.step(Event::Truncated(sendable.start)));
                actions.extend(self.sender.step(Event::Committed(sendable.end)));
                continue;
            }

            let pending_bytes = pending.as_ref().map_or(0, |chunk| chunk.bytes.len() as u64);
            tokio::select! {
                () = self.rate_limit.wait_until_allowed(pending_bytes), if pending.is_some() => {
                    let Some(chunk) = pending.take() else { continue };
                    actions.extend(self.sender.step(Event::Sent { end: chunk.end, bytes: pending_bytes }));

                    // If the call has ended, the stream of answers reports why.
                    let _ = to_parent.send(Up { body: Some(Body::Chunk(chunk.bytes.into())) }).await;
                }
                message = answers.message() => {
                    let answer = extract_answer(message?)?;
                    actions.extend(self.sender.step(Event::Answered(answer)));
                }
                () = self.progress.changed.notified() => {}
            }
        }
    }

    /// Performs the queued actions. A chunk to send is left in `pending`, where it waits for the rate limit.
    async fn perform_actions(
        &mut self,
        actions: &mut VecDeque<Action>,
        to_parent: &mpsc::Sender<Up>,
        pending: &mut Option<PendingChunk>,
        url: &str,
        has_resumed: &mut bool,
    ) -> std::result::Result<(), DisconnectReason> {
        while let Some(action) = actions.pop_front() {
            match action {
                Action::SendHello(hello) => {
                    // The parent answers a new handshake with a new position, so the waiting chunk is obsolete.
                    *pending = None;

                    // If sending fails, the gRPC call has ended, and its response has the reason.
                    if to_parent.send(self.build_hello_message(hello)).await.is_err() {
                        break;
                    }
                }
                Action::Send(next) => {
                    if !*has_resumed {
                        *has_resumed = true;
                        tracing::info!("{}: connected with {url}, sending from row {next} on", self.name);
                    }
                    if let Some(chunk) = self.read_chunk_from_log(next)? {
                        *pending = Some(chunk);
                    }
                }
                Action::PersistIdentity { generation, starts } => {
                    self.stall_reporter.clear();
                    self.persist_identity(generation, starts).map_err(DisconnectReason::Fatal)?;
                }
                Action::Release(end) => {
                    self.stall_reporter.clear();
                    self.progress.release_records_before(end);
                }
                Action::Gap(next) => {
                    return Err(DisconnectReason::Transient(format!(
                        "the parent site requests row {next}, which is no longer in the log; see 'on-gap' at \
                             the parent site"
                    )));
                }
                Action::Fenced(_) => {
                    let reason = "another job now sends rows under this site name; if it uses a copy of this state \
                                  directory, stop it; if it uses a new one, this job's rows are no longer accepted";
                    return Err(DisconnectReason::Refused(reason.into()));
                }
            }
        }
        Ok(())
    }

    /// Starts the handshake for the committed records `first..end`. Returns the actions that remain to be performed.
    fn queue_first_hello(&mut self, first: u64, end: u64, to_parent: &mpsc::Sender<Up>) -> Result<VecDeque<Action>> {
        // Update the committed position first, so that the handshake (Hello) reports the current backlog.
        let mut actions = VecDeque::from(self.sender.step(Event::Committed(end)));
        actions.extend(self.sender.step(Event::Connected { first }));

        // Queue the Hello message first: the parent site uses it to route the gRPC call to the right source.
        if let Some(Action::SendHello(hello)) = actions.pop_front_if(|action| matches!(action, Action::SendHello(_))) {
            to_parent.try_send(self.build_hello_message(hello)).internal(|| "a new call".into())?;
        }
        Ok(actions)
    }

    fn build_hello_message(&self, hello: Hello) -> Up {
        let hello = Hello { silent: self.progress.rowless_spans(), forbids_rewind: self.forbids_rewind, ..hello };
        Up { body: Some(Body::Hello(hello)) }
    }

    /// Returns None if the record was deleted to free space. The sender state machine learns that in its next step.
    fn read_chunk_from_log(&mut self, record: u64) -> Result<Option<PendingChunk>> {
        match self.reader.read_chunk(record) {
            Ok(bytes) => {
                let end = ChunkHeader::read(&bytes).map_or(record, |header| header.end());
                Ok(Some(PendingChunk { end, bytes }))
            }
            Err(_) if self.progress.sendable_records().start > record => Ok(None),
            Err(error) if error.code == ErrorCode::Corrupt => self.replace_damaged_records(record).map(Some),
            Err(error) => Err(error),
        }
    }

    /// Returns a chunk without rows that has the numbers of the damaged records, so that the parent counts them.
    fn replace_damaged_records(&mut self, first: u64) -> Result<PendingChunk> {
        // The parent waits for the end of the input, and that record has no content to lose.
        let input_end = self.progress.input_end().unwrap_or(u64::MAX);
        if first == input_end {
            return Ok(PendingChunk { end: first + 1, bytes: seal(first, 1, END_OF_INPUT) });
        }

        let end = self.progress.committed_end().min(input_end).min(first + u64::from(u32::MAX));
        let damage = self.reader.skip_damage(first, end)?;
        let chunk = PendingChunk { end: damage.to, bytes: seal(first, damage.count_records() as u32, LOST_RECORDS) };

        if self.progress.record_damage(&damage) {
            let warning = damage.to_warning("the sink's log");
            tracing::warn!("{}: {}, {}. {}", self.name, warning.subject, warning.detail, warning.remedy);
        }
        Ok(chunk)
    }

    fn persist_identity(&self, generation: u64, starts: Vec<Start>) -> Result<()> {
        let identity = StreamIdentity { generation, starts, ..self.progress.identity() };
        if let Err(error) = identity.write(&self.directory) {
            if self.progress.identity().generation != generation {
                return Err(error);
            }

            // Saving can wait if the disk is full: the fencing token is unchanged, and only old job starts were removed
            // from the log's identity file.
            tracing::warn!(
                "{}: the identity file of the sink's log cannot be saved now, and will be saved later: {error}",
                self.name
            );
        }

        self.progress.set_identity(identity);
        Ok(())
    }
}

fn extract_answer(message: Option<Down>) -> std::result::Result<Answer, DisconnectReason> {
    let reason = match message {
        Some(Down { answer: Some(answer) }) => return Ok(answer),
        Some(Down { answer: None }) => "the parent site has sent an answer that this version does not know",
        None => "the parent site has ended the connection",
    };
    Err(DisconnectReason::Transient(reason.into()))
}
