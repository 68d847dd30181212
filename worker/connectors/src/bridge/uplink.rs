//! Drives the sender state machine: a thread that connects to the parent site, sends committed chunks, and learns which
//! records can be deleted.

use super::bridges::{ParentEndpoint, RateLimitShare};
use super::identity::StreamIdentity;
use super::progress::SharedProgress;
use super::sender::{Action, BridgeSender, Event};
use super::{PAUSE_MAX, PAUSE_MIN};
use crate::error::{Error, ErrorCode, ErrorContext, Result, causes};
use crate::journal::{ChunkHeader, JournalReader};
use crate::metrics::StallReporter;
use crate::sync::lock;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Hello, Up};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Maximum number of distinct connection errors that are remembered so that each is logged only once.
const REASONS: usize = 16;

/// The thread that connects to the parent site, and sends it the checkpointed rows from a sink's on-disk log.
pub struct BridgeUplink {
    /// The table's name, used in error and log messages.
    pub name: String,
    pub above: ParentEndpoint,
    pub share: RateLimitShare,
    pub progress: Arc<SharedProgress>,
    /// Reports whether the parent site is reachable. The job keeps running without it, and rows wait on the disk.
    pub server: StallReporter,
    pub sender: BridgeSender,
    pub reader: JournalReader,
    /// The directory of the file that identifies the log to the parent site.
    pub directory: PathBuf,
}

/// Why a connection to the parent site has ended.
enum DisconnectReason {
    /// The next attempt may succeed.
    ForNow(String),
    /// The parent site's job rejects the rows, and will do so until that job is changed.
    Refused(String),
    /// A permanent error that the user must fix.
    Forever(Error),
}

impl From<Error> for DisconnectReason {
    fn from(error: Error) -> DisconnectReason {
        // Retrying does not help with damaged files.
        if error.code == ErrorCode::Corrupt {
            return DisconnectReason::Forever(error);
        }
        DisconnectReason::ForNow(error.message)
    }
}

impl BridgeUplink {
    pub fn start(mut self) -> Result<JoinHandle<()>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.unavailable(|| format!("{}: a runtime", self.name))?;
        let run = move || {
            let progress = self.progress.clone();
            runtime.block_on(async {
                tokio::select! {
                    () = self.run() => {}
                    () = progress.stopped.notified() => {}
                }
            });
            runtime.shutdown_background();
        };
        std::thread::Builder::new().name("bridge-up".into()).spawn(run).internal(|| "thread bridge-up".into())
    }

    async fn run(&mut self) {
        let mut pause = PAUSE_MIN;
        let mut logged = BTreeSet::new();
        for attempt in 0.. {
            let urls = self.above.urls.urls();
            let url = urls[attempt % urls.len()].clone();
            let mut resumed = false;
            let Err(ended) = self.talk(&url, &mut resumed).await;
            self.sender.step(Event::Lost);
            self.share.rest();

            let why = match &ended {
                DisconnectReason::ForNow(why) | DisconnectReason::Refused(why) => why,
                DisconnectReason::Forever(error) => return self.progress.fail(error.clone()),
            };
            let is_refused = matches!(ended, DisconnectReason::Refused(_));
            if is_refused {
                self.server.meets(SubtaskStallKind::Server, format!("the parent site refuses this sink's rows: {why}"));
            }

            // Each connection error is logged only once; forget the logged ones when the connection has worked again.
            if (resumed && !is_refused) || logged.len() == REASONS {
                logged.clear();
            }

            let what = if is_refused { "refused by" } else { "not connected with" };
            if logged.insert(format!("{url}: {why}")) {
                tracing::warn!("{}: {what} {url}: {why}; the sink's rows wait on the disk", self.name);
            }

            pause = match resumed {
                _ if is_refused => PAUSE_MAX,
                true => PAUSE_MIN,
                // Double the pause between connection attempts after each round over all URLs of the parent site.
                false if (attempt + 1) % urls.len() == 0 => (pause * 2).min(PAUSE_MAX),
                false => pause,
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn hello(&self, hello: Hello) -> Up {
        Up { body: Some(Body::Hello(Hello { silent: lock(&self.progress.state).silent.clone(), ..hello })) }
    }

    /// Runs one connection to the parent site until it ends. `resumed` is set once rows could be sent on it.
    async fn talk(&mut self, url: &str, resumed: &mut bool) -> std::result::Result<Infallible, DisconnectReason> {
        let connection = self.above.connect(url).await.map_err(DisconnectReason::ForNow)?;
        let refused = |status: tonic::Status| match std::error::Error::source(&status) {
            Some(source) => DisconnectReason::ForNow(causes(source)),
            None if status.code() == tonic::Code::FailedPrecondition => {
                DisconnectReason::Refused(status.message().to_owned())
            }
            None => DisconnectReason::ForNow(status.message().to_owned()),
        };

        // The sender state machine limits the data in flight, so a channel of two messages is enough to keep the connection busy.
        let (up, messages) = mpsc::channel(2);
        let (mut first, mut committed) = self.progress.holds();

        // Update the committed position first, so that the handshake (Hello) reports the current backlog.
        let mut actions = VecDeque::from(self.sender.step(Event::Committed(committed)));
        actions.extend(self.sender.step(Event::Connected { first }));

        // Queue the Hello message first: the parent site uses it to route the gRPC call to the right source.
        if let Some(Action::Say(hello)) = actions.pop_front_if(|action| matches!(action, Action::Say(_))) {
            up.try_send(self.hello(hello)).internal(|| "a new call".into())?;
        }

        let call = BridgeClient::new(connection).link(ReceiverStream::new(messages)).await;
        let mut answers = call.map_err(refused)?.into_inner();
        // A chunk that waits for the rate limit, and its end position.
        let mut waits: Option<(u64, Vec<u8>)> = None;

        loop {
            while let Some(action) = actions.pop_front() {
                match action {
                    Action::Say(hello) => {
                        waits = None;
                        // If sending fails, the gRPC call has ended, and its response has the reason.
                        if up.send(self.hello(hello)).await.is_err() {
                            break;
                        }
                    }
                    Action::Send(next) => {
                        if !std::mem::replace(resumed, true) {
                            tracing::info!("{}: connected with {url}, sending from row {next} on", self.name);
                        }
                        match self.reader.chunk(next) {
                            Ok(chunk) => {
                                waits = Some((ChunkHeader::read(&chunk).map_or(next, |head| head.end()), chunk))
                            }
                            // The record was deleted to free space. The sender state machine is notified of that in the
                            // next step.
                            Err(_) if lock(&self.progress.state).first > next => {}
                            Err(error) => return Err(error.into()),
                        }
                    }
                    Action::Keep { generation, starts } => {
                        self.server.clear();
                        let identity = StreamIdentity { generation, starts, ..self.progress.identity() };
                        match identity.write(&self.directory) {
                            // Saving can wait if the disk is full: the fencing token is unchanged, and only old job
                            // starts were removed from the log's identity file.
                            Err(error) if self.progress.identity().generation == generation => {
                                tracing::warn!(
                                    "{}: the identity file of the sink's log cannot be saved now, and will \
                                     be saved later: {error}",
                                    self.name
                                );
                            }
                            written => written.map_err(DisconnectReason::Forever)?,
                        }
                        lock(&self.progress.state).identity = identity;
                    }
                    Action::Release(next) => {
                        self.server.clear();
                        let mut state = lock(&self.progress.state);
                        state.released = state.released.max(next);
                        drop(state);
                        self.progress.released.notify_all();
                    }
                    Action::Gap(next) => {
                        let what = format!(
                            "the parent site requests row {next}, which is no longer in the log; see 'on-gap' at \
                         the parent site"
                        );
                        return Err(DisconnectReason::ForNow(what));
                    }
                    Action::Fenced(_) => {
                        let what = "another job now sends rows under this site name; they are accepted again when that one is stopped";
                        return Err(DisconnectReason::Refused(what.into()));
                    }
                }
            }

            let now = self.progress.holds();
            if (first, committed) != now {
                (first, committed) = now;
                actions.extend(self.sender.step(Event::Begins(first)));
                actions.extend(self.sender.step(Event::Committed(committed)));
                continue;
            }

            let bytes = waits.as_ref().map_or(0, |(_, chunk)| chunk.len() as u64);
            tokio::select! {
                () = self.share.turn(bytes), if waits.is_some() => {
                    let Some((end, chunk)) = waits.take() else { continue };
                    actions.extend(self.sender.step(Event::Sent { end, bytes }));
                    let _ = up.send(Up { body: Some(Body::Chunk(chunk.into())) }).await;
                }
                answer = answers.message() => match answer.map_err(refused)? {
                    Some(Down { answer: Some(answer) }) => actions.extend(self.sender.step(Event::Answered(answer))),
                    Some(Down { answer: None }) => return Err(DisconnectReason::ForNow("the parent site has sent an answer that this version does not know".into())),
                    None => return Err(DisconnectReason::ForNow("the parent site has ended the connection".into())),
                },
                () = self.progress.changed.notified() => {}
            }
        }
    }
}
