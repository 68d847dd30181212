//! Server-side streams of events and log lines, implemented by polling the leader for new items. The leader keeps no
//! list of subscribers, so a slow client costs it nothing.
//!
//! A stream ends when everything is sent and either the client did not ask to follow or the job has ended. It ends with
//! an error if the leader returns one, and silently if the client disconnects.

use super::ask::ask;
use crate::leader::{LeaderHandle, LeaderRequest, LeaderResponse};
use crate::workers::closed;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{JobEvent, LogLine};
use std::future::Future;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// How often a stream of job events or log lines polls the leader for new entries.
const POLL: Duration = Duration::from_millis(200);

/// Number of job events or log lines buffered for one streaming client. Polling pauses while the buffer is full.
const AHEAD: usize = 64;

type Items<T> = ReceiverStream<Result<T, Status>>;

/// One poll's result: the events or log lines that the leader has after a given sequence number.
struct ItemPage<T> {
    items: Vec<T>,
    /// The sequence number of the last event or log line read; the next poll starts after it.
    upto: u64,
    ended: bool,
}

pub(super) fn events(
    handle: LeaderHandle,
    job: String,
    follow: bool,
    closing: watch::Receiver<bool>,
) -> Items<JobEvent> {
    stream(follow, closing, move |after| {
        let handle = handle.clone();
        let job = job.clone();
        async move {
            ask!(handle, LeaderRequest::Events { job, after }, LeaderResponse::Events { events, ended } => {
                let upto = events.iter().map(|event| event.sequence).max().unwrap_or(after).max(after);
                ItemPage { items: events, upto, ended }
            })
        }
    })
}

pub(super) fn logs(
    handle: LeaderHandle,
    job: String,
    worker: String,
    follow: bool,
    closing: watch::Receiver<bool>,
) -> Items<LogLine> {
    stream(follow, closing, move |after| {
        let handle = handle.clone();
        let job = job.clone();
        let worker = worker.clone();
        async move {
            ask!(handle, LeaderRequest::Logs { job, worker, after }, LeaderResponse::Logs { lines, upto, ended } => {
                ItemPage { items: lines, upto: upto.max(after), ended }
            })
        }
    })
}

fn stream<T, F, A>(follow: bool, closing: watch::Receiver<bool>, ask: F) -> Items<T>
where
    T: Send + 'static,
    F: Fn(u64) -> A + Send + Sync + 'static,
    A: Future<Output = Result<ItemPage<T>, Error>> + Send,
{
    let (listener, items) = mpsc::channel(AHEAD);
    tokio::spawn(async move {
        let end = tokio::select! {
            end = forward_items(&listener, follow, ask) => end,
            () = listener.closed() => Ok(()),
            () = closed(closing) => Err(Error::new(ErrorCode::Unavailable, "the coordinator is shutting down")),
        };
        if let Err(error) = end {
            // If the client has disconnected, the error is dropped.
            let _ = listener.send(Err(error.into())).await;
        }
    });
    ReceiverStream::new(items)
}

async fn forward_items<T, A: Future<Output = Result<ItemPage<T>, Error>>>(
    listener: &mpsc::Sender<Result<T, Status>>,
    follow: bool,
    ask: impl Fn(u64) -> A,
) -> Result<(), Error> {
    let mut after = 0;
    loop {
        let ItemPage { items, upto, ended } = ask(after).await?;
        after = upto;
        for item in items {
            if listener.send(Ok(item)).await.is_err() {
                return Ok(());
            }
        }
        if ended || !follow {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}
