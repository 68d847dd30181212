//! The thread with which a site follows a broadcast table: it subscribes through its own coordinator, applies updates,
//! and reconnects. The source takes the newest copy from it.
//!
//! A subscription outlasts the run of the job that has started it. So a correction arrives even while a bad row makes
//! the job fail, and the copies of a new revision arrive while the previous one runs.

use super::SiteTableCopy;
use crate::bridge::bridges::ParentEndpoint;
use crate::bridge::{PAUSE_MAX, PAUSE_MIN};
use crate::error::{ErrorContext, Result, causes};
use crate::sync::lock;
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Up};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

const AWAITING_FIRST_COPY: &str = "the job waits for the site's first copy of the table";

/// A subscription ends when it has been unused for this many checks, which is longer than the pause between two starts
/// of a job.
const UNUSED_CHECKS_MAX: u32 = 36;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The list of subscriptions and the subscriber's thread each hold one reference to a [`SharedCopy`].
const REFERENCES_WHEN_UNUSED: usize = 2;

/// What a site has received of a broadcast table.
#[derive(Clone, Debug, Default)]
pub struct ReceivedCopy {
    pub copy: Option<Arc<SiteTableCopy>>,
    /// The publisher has confirmed this copy, and the connection has lasted since.
    pub is_current: bool,
    /// Why the site has no copy, or cannot have the newest.
    pub stall_reason: Option<String>,
    /// The number of periodic checks that have found no source using this subscription.
    unused_checks: u32,
}

impl ReceivedCopy {
    /// Records that a run of the job has ended. If no other will follow (`is_last`), the next check ends the
    /// subscription.
    pub fn record_run_end(&mut self, is_last: bool) {
        self.unused_checks = if is_last { UNUSED_CHECKS_MAX } else { 0 };
    }
}

type SharedCopy = Arc<Mutex<ReceivedCopy>>;

/// The subscriptions of this process, by the name of their stream.
#[derive(Clone, Debug, Default)]
pub struct ReceivedCopies(Arc<Mutex<Vec<(String, SharedCopy)>>>);

impl ReceivedCopies {
    /// Joins the subscription to a table, or starts it from the restored copy. Also returns whether it was started.
    pub fn subscribe(
        &self,
        subscriber: TableSubscriber,
        copy: Option<Arc<SiteTableCopy>>,
    ) -> Result<(SharedCopy, bool)> {
        let mut subscriptions = lock(&self.0);
        if let Some((_, received)) = subscriptions.iter().find(|(stream, _)| *stream == subscriber.stream) {
            return Ok((received.clone(), false));
        }

        let stream = subscriber.stream.clone();
        let stall_reason = copy.is_none().then(|| format!("{AWAITING_FIRST_COPY}: the parent has not sent it yet"));
        let received = Arc::new(Mutex::new(ReceivedCopy { copy, stall_reason, ..ReceivedCopy::default() }));
        subscriber.spawn_thread(received.clone(), self.clone())?;
        subscriptions.push((stream, received.clone()));
        Ok((received, true))
    }

    /// Waits until a subscription has been unused for long enough, and removes it.
    async fn remove_when_unused(&self, shared: &SharedCopy) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let mut subscriptions = lock(&self.0);

            let is_used_by_source = Arc::strong_count(shared) > REFERENCES_WHEN_UNUSED;
            if is_used_by_source {
                continue;
            }

            let mut received = lock(shared);
            received.unused_checks += 1;
            if received.unused_checks > UNUSED_CHECKS_MAX {
                return subscriptions.retain(|(_, other)| !Arc::ptr_eq(other, shared));
            }
        }
    }
}

/// Follows one broadcast table for a site.
pub struct TableSubscriber {
    pub table: String,
    pub stream: String,
    pub site: String,
    pub parent: ParentEndpoint,
}

impl TableSubscriber {
    fn spawn_thread(self, received: SharedCopy, subscriptions: ReceivedCopies) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unavailable(|| format!("table `{}`: cannot start an async runtime", self.table))?;

        let thread = std::thread::Builder::new().name("table-copy".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = self.run_reconnect_loop(&received) => {}
                    () = subscriptions.remove_when_unused(&received) => {}
                }
            });
            runtime.shutdown_background();
        });
        thread.map(drop).unavailable(|| "cannot start a thread".into())
    }

    async fn run_reconnect_loop(&self, received: &SharedCopy) {
        let mut pause = PAUSE_MIN;
        let mut logged_reason = String::new();
        let mut wants_whole = false;
        for attempt in 0..=usize::MAX {
            let urls = self.parent.urls.urls();
            let Err(status) = self.receive_updates(&urls[attempt % urls.len()], received, &mut wants_whole).await;
            let reason = std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), causes);

            let was_current = mark_copy_outdated(received, status.code(), &reason);
            if was_current || logged_reason != reason {
                tracing::warn!("table `{}` receives no changes: {reason}", self.table);
            }
            logged_reason = reason;

            pause = if was_current { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            tokio::time::sleep(pause).await;
        }
    }

    /// Runs one subscription until it fails. `wants_whole` is set when an update does not fit the site's copy, so that
    /// the next attempt requests the whole table.
    async fn receive_updates(
        &self,
        url: &str,
        received: &SharedCopy,
        wants_whole: &mut bool,
    ) -> std::result::Result<Infallible, Status> {
        let channel = self.parent.connect(url).await.map_err(Status::unavailable)?;
        let mut copy = if *wants_whole { Arc::default() } else { lock(received).copy.clone().unwrap_or_default() };

        // The call ends when its sender is dropped.
        let (request_sender, requests) = mpsc::channel(1);
        let subscribe = Up { body: Some(Body::Subscribe(copy.build_subscribe_request(&self.stream, &self.site))) };
        request_sender.try_send(subscribe).expect("the channel has capacity for one message");

        let mut client = BridgeClient::new(channel).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        let mut updates = client.link(ReceiverStream::new(requests)).await?.into_inner();
        loop {
            let Some(Down { answer: Some(Answer::Table(update)) }) = updates.message().await? else {
                return Err(Status::unavailable("the parent has ended the subscription"));
            };

            let updated = copy.with_update_applied(&update)?;
            *wants_whole = updated.is_none();
            let Some(updated) = updated else {
                return Err(Status::aborted("its changes do not fit the copy; fetching it whole"));
            };
            copy = Arc::new(updated);

            let mut received = lock(received);
            received.copy = Some(copy.clone());
            received.is_current = !update.is_stale;
            received.stall_reason = None;
        }
    }
}

/// Records why the copy receives no changes. Returns whether it was current until now.
fn mark_copy_outdated(received: &SharedCopy, code: Code, reason: &str) -> bool {
    let mut received = lock(received);
    if received.copy.is_none() {
        received.stall_reason = Some(format!("{AWAITING_FIRST_COPY}: {reason}"));
    } else if code == Code::FailedPrecondition {
        // The parent is reachable, but refuses to send the table, for example because it is too large.
        received.stall_reason = Some(format!("the site keeps its old copy: {reason}"));
    }
    std::mem::take(&mut received.is_current)
}
