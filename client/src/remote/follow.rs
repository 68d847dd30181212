//! Streams of events and log lines that survive a lost connection or a change of coordinator: they are reopened, and
//! items that were already returned are skipped. No item is duplicated, and none that the coordinator has retained is
//! lost.

use super::fault::{CallFailure, fault};
use super::peer::Connection;
use super::seen::ReplayFilter;
use super::{CallKind, Client, PAUSE_MIN, access, control, longer, wait};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::{AuditLine, AuditRequest};
use ef_proto::wire::generated::control::{JobEvent, LogLine, LogsRequest, WatchEventsRequest};
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status, Streaming};

/// An item, such as a job event or log line, of a response stream that can be reopened after a lost connection.
pub trait Item: Sized + Send + 'static {
    type Request: Clone + Send + Sync;

    fn open(
        connection: Connection,
        request: Self::Request,
    ) -> impl Future<Output = Result<Response<Streaming<Self>>, Status>> + Send;

    /// A hash that identifies this event or log line when the coordinator sends it again on a reopened stream.
    fn identity(&self) -> u64;

    /// Changes the request so that a reopened stream starts after this item, if the coordinator supports that.
    fn skip(&self, _request: &mut Self::Request) {}
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Item for JobEvent {
    type Request = WatchEventsRequest;

    async fn open(
        connection: Connection,
        request: WatchEventsRequest,
    ) -> Result<Response<Streaming<JobEvent>>, Status> {
        control(connection).watch_events(request).await
    }

    fn identity(&self) -> u64 {
        hash((self.sequence, self.at_ms, &self.kind, &self.message))
    }
}

impl Item for LogLine {
    type Request = LogsRequest;

    async fn open(connection: Connection, request: LogsRequest) -> Result<Response<Streaming<LogLine>>, Status> {
        control(connection).logs(request).await
    }

    fn identity(&self) -> u64 {
        hash((self.at_ms, &self.worker, &self.level, &self.message))
    }
}

/// A stream of events or log lines from the coordinator that reconnects automatically.
pub struct Follow<T: Item> {
    client: Client,
    request: T::Request,
    stream: Option<Streaming<T>>,
    seen: ReplayFilter,
    /// Whether the stream was ever open. If so, an unreachable coordinator is retried; if not, it is reported at once.
    opened: bool,
}

impl Item for AuditLine {
    type Request = AuditRequest;

    async fn open(connection: Connection, request: AuditRequest) -> Result<Response<Streaming<AuditLine>>, Status> {
        access(connection).audit(request).await
    }

    fn identity(&self) -> u64 {
        hash(&self.text)
    }

    fn skip(&self, request: &mut AuditRequest) {
        request.after += 1;
    }
}

impl Client {
    /// The audit log, skipping its first `after` lines.
    pub fn audit(&self, after: u64) -> Follow<AuditLine> {
        self.follow(AuditRequest { after })
    }

    /// A job's events, oldest first; with `follow` until the job has ended.
    pub fn watch_events(&self, job: &str, follow: bool) -> Follow<JobEvent> {
        self.follow(WatchEventsRequest { job: job.into(), follow })
    }

    /// A job's log lines. An empty `worker` selects all workers.
    pub fn logs(&self, job: &str, worker: &str, follow: bool) -> Follow<LogLine> {
        self.follow(LogsRequest { job: job.into(), worker: worker.into(), follow })
    }

    fn follow<T: Item>(&self, request: T::Request) -> Follow<T> {
        Follow { client: self.clone(), request, stream: None, seen: ReplayFilter::default(), opened: false }
    }
}

impl<T: Item> Follow<T> {
    /// Continues this stream of events or log lines with a new request, without repeating those already returned.
    pub fn go_on_with(mut self, request: T::Request) -> Follow<T> {
        self.stream = None;
        self.request = request;
        self
    }

    /// The next item, or None at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        loop {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => {
                    let stream = self.open().await?;
                    self.seen.restart();
                    self.stream.insert(stream)
                }
            };

            match stream.message().await {
                Ok(Some(item)) => {
                    if self.seen.is_new(item.identity()) {
                        item.skip(&mut self.request);
                        return Ok(Some(item));
                    }
                }
                Ok(None) => return Ok(None),
                Err(status) => {
                    self.stream = None;
                    match fault(&status) {
                        CallFailure::Answer(error) if error.code != ErrorCode::Unavailable => return Err(error),
                        // Pause, to avoid a busy loop if the coordinator breaks every stream immediately.
                        _ => sleep(PAUSE_MIN).await,
                    }
                }
            }
        }
    }

    /// Opens the stream. If it was open before, retries while the coordinator is unreachable.
    async fn open(&mut self) -> Result<Streaming<T>, Error> {
        let deadline = Instant::now() + wait::PATIENCE;
        let mut pause = PAUSE_MIN;
        loop {
            let request = &self.request;
            match self.client.call(CallKind::Read, |connection| T::open(connection, request.clone())).await {
                Ok(stream) => {
                    self.opened = true;
                    return Ok(stream);
                }
                Err(error) if self.opened && wait::is_transient(&error) && Instant::now() < deadline => {
                    sleep(pause).await;
                    pause = longer(pause);
                }
                Err(error) => return Err(error),
            }
        }
    }
}
