//! One worker's control stream: after the Hello, reports go to the leader's mailbox and commands to the worker, until
//! either side ends it.
//!
//! Guarantees to the leader: `Connected` comes first, then the reports in order, then `Disconnected` exactly once,
//! however the session ended. A reconnecting worker may be connected before its old session is disconnected; the
//! session id distinguishes the two.
//!
//! The leader must send commands with `try_send` and never block. A full queue means that the worker is not reading;
//! the leader then drops the sender, which ends the session, and the worker reconnects and is sent its deployments
//! again. Dropping the sender after a `Refused` ends the stream after that message: queued commands are still sent,
//! unless the worker does not read them.

use super::{closed, hello};
use crate::leader::{LeaderHandle, LeaderMessage, SessionId};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::rpc::{CoordinatorMessage, CoordinatorMessageBody, WorkerHello, WorkerMessage};
use ef_proto::wire::WireError;
use ef_proto::wire::generated::agent as wire;
use ef_tls::{Fingerprint, ReceivedBytes};
use std::error::Error as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tonic::{Status, Streaming};

/// Timeout for a worker's first message, the Hello.
const GREETING: Duration = Duration::from_secs(5);

/// How long a worker has to read each remaining command once its control stream is being closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Capacity of a worker's command queue, which grows with its slots: a reconnected worker gets several commands at once
/// for each failover region. A worker with more pending is not reading.
pub(super) const ORDERS: usize = 1024;
const ORDERS_PER_SLOT: usize = 8;
const ORDERS_MAX: usize = 1 << 17;

/// The coordinator's end of one worker's control stream.
pub(super) struct WorkerStreamSession {
    pub id: SessionId,
    /// The worker's network address.
    pub from: String,
    /// The worker name in the peer's certificate, if it has one.
    pub name: Option<String>,
    pub handle: LeaderHandle,
    pub closing: watch::Receiver<bool>,
    pub signs: watch::Receiver<Option<Fingerprint>>,
    /// Tracks incoming traffic on the worker's connection. None if it is not tracked.
    pub heard: Option<ReceivedBytes>,
    pub silence: Duration,
    /// The outgoing stream to the worker.
    pub out: mpsc::Sender<Result<wire::Order, Status>>,
}

/// Why a worker's control stream to the coordinator ended.
enum SessionEnd {
    /// The worker ended the stream, or the connection broke.
    Gone(String),
    /// The worker sent something invalid.
    Refused(Error),
    /// The leader closed the session.
    Dismissed,
    /// The coordinator is shutting down.
    Closing,
    /// The signing root certificate was replaced.
    Replaced,
}

impl WorkerStreamSession {
    pub async fn run(mut self, mut reports: Streaming<wire::Report>) {
        let hello = tokio::select! {
            hello = greeting(&mut reports) => hello,
            () = closed(self.closing.clone()) => Err(SessionEnd::Closing),
        };
        let hello = match hello {
            Ok(hello) => hello,
            Err(end) => return self.farewell(end, "a worker without a name", 0).await,
        };
        let worker = hello.worker.clone();
        let term = AtomicU64::new(hello.term);
        let own = self.name.as_ref().is_none_or(|name| *name == worker.0);
        let mismatch =
            || Error::new(ErrorCode::Denied, format!("the worker's certificate was not issued for worker `{worker}`"));
        if let Err(error) = hello::check(&hello).and_then(|()| if own { Ok(()) } else { Err(mismatch()) }) {
            return self.farewell(SessionEnd::Refused(error), &format!("{:?}", worker.0), hello.term).await;
        }

        let capacity = (hello.slots as usize).saturating_mul(ORDERS_PER_SLOT).clamp(ORDERS, ORDERS_MAX);
        let (orders, queue) = mpsc::channel(capacity);
        if self.handle.send(LeaderMessage::Connected { session: self.id, hello, orders }).await.is_err() {
            return self.farewell(SessionEnd::Closing, &worker.0, term.into_inner()).await;
        }

        tracing::info!(%worker, session = self.id.0, from = self.from, "worker connected");
        let forward =
            |report| self.handle.send(LeaderMessage::Report { worker: worker.clone(), session: self.id, report });
        let end = tokio::select! {
            end = inbound(&mut reports, forward) => end,
            end = outbound(queue, &self.out, &term) => end,
            () = self.out.closed() => SessionEnd::Gone("the command stream to the worker is closed".into()),
            () = closed(self.closing.clone()) => SessionEnd::Closing,
            Ok(()) = self.signs.changed() => SessionEnd::Replaced,
            () = silent(self.heard.as_ref(), self.silence) => {
                SessionEnd::Gone(format!("the worker has sent nothing for {} s", self.silence.as_secs()))
            }
        };

        // Notify the leader that the worker has disconnected; no other code does. Sending only fails if the leader has stopped.
        let _ = self.handle.send(LeaderMessage::Disconnected { worker: worker.clone(), session: self.id }).await;
        self.farewell(end, &worker.0, term.into_inner()).await;
    }

    async fn farewell(self, end: SessionEnd, worker: &str, term: u64) {
        let session = self.id.0;
        let from = &self.from;
        let last = match end {
            SessionEnd::Gone(why) => {
                tracing::info!(worker, session, from, why, "worker disconnected");
                return;
            }
            SessionEnd::Dismissed => {
                tracing::info!(worker, session, from, "worker dismissed");
                return;
            }
            SessionEnd::Replaced => {
                Err(Error::new(ErrorCode::Unavailable, "the coordinator has a new root certificate; reconnect").into())
            }
            SessionEnd::Closing => Err(Error::new(ErrorCode::Unavailable, "the coordinator is shutting down").into()),
            SessionEnd::Refused(error) => {
                tracing::warn!(worker, session, from, %error, "worker refused");
                Ok(wire::Order::from(&CoordinatorMessage { term, body: CoordinatorMessageBody::Refused(error) }))
            }
        };

        // Sending the final error is best effort: a worker that does not read it in time just sees the stream end.
        let _ = timeout(CLOSE_TIMEOUT, self.out.send(last)).await;
    }
}

/// Waits until a worker has been silent for too long, because it is frozen or its connection is half open.
async fn silent(heard: Option<&ReceivedBytes>, silence: Duration) {
    match heard {
        Some(heard) => heard.silent_for(silence).await,
        None => std::future::pending().await,
    }
}

async fn greeting(reports: &mut Streaming<wire::Report>) -> Result<WorkerHello, SessionEnd> {
    let refused = |what: &str| SessionEnd::Refused(Error::invalid(format!("the first report must be a Hello, {what}")));
    let late = |_| refused(&format!("and none came within {} s", GREETING.as_secs()));
    match timeout(GREETING, next(reports)).await.map_err(late)?? {
        WorkerMessage::Hello(hello) => Ok(hello),
        WorkerMessage::Heartbeat(_) => Err(refused("not a heartbeat")),
        WorkerMessage::Event { .. } => Err(refused("not an event")),
        WorkerMessage::Log { .. } => Err(refused("not log lines")),
        WorkerMessage::ShuttingDown { .. } | WorkerMessage::Prefetched { .. } => Err(refused("not a report")),
    }
}

async fn next(reports: &mut Streaming<wire::Report>) -> Result<WorkerMessage, SessionEnd> {
    let report = reports.message().await.map_err(|status| match status.source() {
        Some(_) => SessionEnd::Gone(Error::from_status(&status).message),
        // A gRPC status without an underlying error means that the worker's message could not be decoded, not that the
        // transport failed.
        None => SessionEnd::Refused(Error::invalid(format!(
            "a report from the worker cannot be decoded: {}",
            status.message()
        ))),
    })?;
    let report = report.ok_or_else(|| SessionEnd::Gone("the worker ended the stream".into()))?;
    report.try_into().map_err(|fault: WireError| SessionEnd::Refused(Error::invalid(format!("report.{fault}"))))
}

/// Forwards reports to the leader. While the mailbox is full it waits, which backpressures only this worker's stream.
async fn inbound<F: Future<Output = Result<(), Error>>>(
    reports: &mut Streaming<wire::Report>,
    forward: impl Fn(WorkerMessage) -> F,
) -> SessionEnd {
    loop {
        let report = match next(reports).await {
            Ok(WorkerMessage::Hello(_)) => {
                return SessionEnd::Refused(Error::invalid("the worker sent a second Hello on one stream"));
            }
            Ok(report) => report,
            Err(end) => return end,
        };
        if forward(report).await.is_err() {
            return SessionEnd::Closing;
        }
    }
}

/// Forwards the leader's commands to the worker until the leader closes the queue and it is drained. Remembers the
/// highest leader term sent, because the worker ignores messages with a lower one.
async fn outbound(
    mut queue: mpsc::Receiver<CoordinatorMessage>,
    out: &mpsc::Sender<Result<wire::Order, Status>>,
    term: &AtomicU64,
) -> SessionEnd {
    while let Some(order) = queue.recv().await {
        term.fetch_max(order.term, Ordering::Relaxed);
        let mut sent = std::pin::pin!(out.send(Ok((&order).into())));
        loop {
            match timeout(CLOSE_TIMEOUT, &mut sent).await {
                Ok(Ok(())) => break,
                Ok(Err(_)) => return SessionEnd::Gone("the command stream to the worker is closed".into()),
                // A slow link may take longer, but do not wait for a worker whose session the leader has closed.
                Err(_) if queue.sender_strong_count() == 0 => return SessionEnd::Dismissed,
                Err(_) => {}
            }
        }
    }
    SessionEnd::Dismissed
}
