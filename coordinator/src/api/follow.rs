//! Server-side streams of events and log lines, implemented by polling the leader for new items. The leader keeps no
//! list of subscribers, so a slow client costs it nothing.
//!
//! A stream ends when everything is sent and either the client did not ask to follow or the job has ended. It ends with
//! an error if the leader returns one, and silently if the client disconnects.

use crate::leader::{JobFeedPage, PendingResponse};
use crate::workers::closed;
use ef_proto::error::{Error, ErrorCode};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// How often a stream of job events or log lines polls the leader for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Number of job events or log lines buffered for one streaming client. Polling pauses while the buffer is full.
const BUFFERED_ITEMS_MAX: usize = 64;

/// Streams the items of successive pages. `read_page` asks the leader for those after a sequence number.
pub(super) fn stream_pages<T: Send + 'static>(
    follow: bool,
    closing: watch::Receiver<bool>,
    read_page: impl Fn(u64) -> PendingResponse<JobFeedPage<T>> + Send + Sync + 'static,
) -> ReceiverStream<Result<T, Status>> {
    let (client, items) = mpsc::channel(BUFFERED_ITEMS_MAX);
    tokio::spawn(async move {
        let end = tokio::select! {
            end = forward_items(&client, follow, read_page) => end,
            () = client.closed() => Ok(()),
            () = closed(closing) => Err(Error::new(ErrorCode::Unavailable, "the coordinator is shutting down")),
        };
        if let Err(error) = end {
            // If the client has disconnected, the error is dropped.
            let _ = client.send(Err(error.into())).await;
        }
    });
    ReceiverStream::new(items)
}

async fn forward_items<T>(
    client: &mpsc::Sender<Result<T, Status>>,
    follow: bool,
    read_page: impl Fn(u64) -> PendingResponse<JobFeedPage<T>>,
) -> Result<(), Error> {
    let mut after = 0;
    loop {
        let page = read_page(after).await?;
        after = after.max(page.last_sequence);
        for item in page.items {
            if client.send(Ok(item)).await.is_err() {
                return Ok(());
            }
        }
        if page.has_job_ended || !follow {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
