//! The thread with which a site follows a broadcast table: it subscribes through its own coordinator, applies updates, and
//! reconnects. The source takes the newest copy from it.

use super::SiteTableCopy;
use crate::bridge::bridges::ParentEndpoint;
use crate::bridge::{PAUSE_MAX, PAUSE_MIN};
use crate::error::{ErrorContext, Result, causes};
use crate::metrics::StallReporter;
use crate::sync::lock;
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::wire::generated::bridge::bridge_client::BridgeClient;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Up};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

const WAITS: &str = "the job waits for the site's first copy of the table";

/// What a site has received of a broadcast table.
#[derive(Clone, Default)]
pub struct ReceivedCopy {
    pub copy: Option<Arc<SiteTableCopy>>,
    /// The publisher has confirmed this copy, and the connection has lasted since.
    pub is_current: bool,
}

/// Follows one broadcast table for a site.
pub struct TableSubscriber {
    pub table: String,
    pub stream: String,
    pub site: String,
    pub parent: ParentEndpoint,
    pub received: Arc<Mutex<ReceivedCopy>>,
    pub stall: StallReporter,
}

impl TableSubscriber {
    /// Starts the thread. It ends when the returned sender is dropped.
    pub fn start(self) -> Result<oneshot::Sender<Infallible>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.unavailable(|| format!("table `{}`: cannot start an async runtime", self.table))?;
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = self.run() => {}
                    _ = stopped => {}
                }
            });
            runtime.shutdown_background();
        };
        std::thread::Builder::new()
            .name("table-copy".into())
            .spawn(run)
            .unavailable(|| "cannot start a thread".into())?;
        Ok(stop)
    }

    async fn run(&self) {
        let (mut pause, mut logged, mut wants_whole) = (PAUSE_MIN, String::new(), false);
        if lock(&self.received).copy.is_none() {
            self.stall.meets(SubtaskStallKind::Server, format!("{WAITS}: the parent has not sent it yet"));
        }
        for attempt in 0.. {
            let urls = self.parent.urls.urls();
            let Err(status) = self.follow(&urls[attempt % urls.len()], &mut wants_whole).await;
            let why = std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), causes);
            let (has_copy, was_current) = {
                let mut received = lock(&self.received);
                (received.copy.is_some(), std::mem::take(&mut received.is_current))
            };
            match status.code() {
                _ if !has_copy => self.stall.meets(SubtaskStallKind::Server, format!("{WAITS}: {why}")),
                Code::FailedPrecondition => {
                    self.stall.meets(SubtaskStallKind::Server, format!("the site keeps its old copy: {why}"));
                }
                _ => {}
            }
            if was_current || logged != why {
                tracing::warn!("table `{}` receives no changes: {why}", self.table);
            }
            logged = why;
            pause = if was_current { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            tokio::time::sleep(pause).await;
        }
    }

    /// Runs one subscription until it fails. `wants_whole`: the site's copy is no base for the publisher's changes.
    async fn follow(&self, url: &str, wants_whole: &mut bool) -> std::result::Result<Infallible, Status> {
        let channel = self.parent.connect(url).await.map_err(Status::unavailable)?;
        let mut copy = lock(&self.received).copy.clone().filter(|_| !*wants_whole).unwrap_or_default();
        // The call ends when its sender is dropped.
        let (open, requests) = mpsc::channel(1);
        let subscribe = Up { body: Some(Body::Subscribe(copy.subscribe(&self.stream, &self.site))) };
        open.try_send(subscribe).expect("the channel has capacity for one message");
        let mut client = BridgeClient::new(channel).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        let mut updates = client.link(ReceiverStream::new(requests)).await?.into_inner();
        loop {
            let Some(Down { answer: Some(Answer::Table(update)) }) = updates.message().await? else {
                return Err(Status::unavailable("the parent has ended the subscription"));
            };
            let next = copy.updated(&update)?;
            *wants_whole = next.is_none();
            copy = Arc::new(next.ok_or_else(|| Status::aborted("its changes do not fit the copy; fetching it whole"))?);
            *lock(&self.received) = ReceivedCopy { copy: Some(copy.clone()), is_current: true };
            self.stall.clear();
        }
    }
}
