//! The sending side of the gRPC call that carries all channels of one deployment to another worker.
//!
//! A frame enters the call only after its channel has credit for it, and the receiver never waits for a task. So a
//! blocked channel does not block the others. The call ends when its last channel has dropped it.

use super::outlet::RemoteSendQueue;
use crate::connector::sync::lock;
use ef_proto::wire::generated::exchange::channel_feedback::Body as Feedback;
use ef_proto::wire::generated::exchange::exchange_client::ExchangeClient;
use ef_proto::wire::generated::exchange::frame::Body;
use ef_proto::wire::generated::exchange::{ChannelFeedback, ChannelFrame, Frame, Open};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// Enough for many small frames to share one write. Credit bounds their bytes.
const QUEUED_FRAMES_MAX: usize = 64;

/// The channels of a call by number, None once they have ended; or the status with which the whole call has ended.
type CallState = Result<Vec<Option<OpenChannel>>, Status>;

struct OpenChannel {
    outlet: Arc<RemoteSendQueue>,
    ended: oneshot::Sender<Status>,
}

pub(super) struct SharedCall {
    frames: mpsc::Sender<ChannelFrame>,
    state: Arc<Mutex<CallState>>,
}

impl SharedCall {
    pub async fn open(connection: tonic::transport::Channel) -> Result<SharedCall, Status> {
        let (frames, queued_frames) = mpsc::channel(QUEUED_FRAMES_MAX);
        let response = ExchangeClient::new(connection).channels(ReceiverStream::new(queued_frames)).await?;

        let state = Arc::new(Mutex::new(Ok(Vec::new())));
        tokio::spawn(read_feedback(response.into_inner(), state.clone()));
        Ok(SharedCall { frames, state })
    }

    /// Sends the frames of one channel until the receiver ends it or the call breaks.
    pub async fn run_channel(&self, outlet: &Arc<RemoteSendQueue>, open: Open) -> Result<(), Status> {
        let (ended, mut status) = oneshot::channel();
        let channel = self.add_channel(OpenChannel { outlet: outlet.clone(), ended }, open).await?;

        let status = tokio::select! {
            status = &mut status => status,
            () = self.send_frames(channel, outlet) => status.await,
        };
        match status {
            Ok(status) if status.code() == Code::Ok => Ok(()),
            Ok(status) => Err(status),
            Err(_) => Err(lock(&self.state).as_ref().err().cloned().unwrap_or_else(early_end_status)),
        }
    }

    async fn add_channel(&self, new_channel: OpenChannel, open: Open) -> Result<u32, Status> {
        // The frame is queued under the lock, so that channels open in the order of their numbers.
        let permit = self.frames.reserve().await;
        let mut state = lock(&self.state);
        let channels = state.as_mut().map_err(|status| status.clone())?;
        let channel = channels.len() as u32;
        channels.push(Some(new_channel));

        // Without a permit the call has broken, and its response reports why.
        if let Ok(permit) = permit {
            permit.send(ChannelFrame { channel, frame: Some(Frame { body: Some(Body::Open(open)), settled: false }) });
        }
        Ok(channel)
    }

    async fn send_frames(&self, channel: u32, outlet: &RemoteSendQueue) {
        while let Some(frame) = poll_fn(|context| outlet.poll_frame(context)).await {
            if self.frames.send(ChannelFrame { channel, frame: Some(frame) }).await.is_err() {
                return;
            }
        }
    }
}

async fn read_feedback(mut responses: Streaming<ChannelFeedback>, state: Arc<Mutex<CallState>>) {
    let status = loop {
        match responses.message().await {
            Ok(Some(feedback)) => apply_feedback(&mut lock(&state), feedback),
            Ok(None) => break early_end_status(),
            Err(status) => break status,
        }
    };
    // Dropping the open channels wakes them.
    *lock(&state) = Err(status);
}

fn apply_feedback(state: &mut CallState, feedback: ChannelFeedback) {
    let Some(entry) = state.as_mut().ok().and_then(|channels| channels.get_mut(feedback.channel as usize)) else {
        return;
    };
    let Some(channel) = entry.take() else { return };

    match feedback.body {
        Some(Feedback::GrantedBytes(bytes)) => {
            channel.outlet.set_credit(bytes);
            channel.outlet.mark_accepted();
        }
        Some(Feedback::Credit(credit)) => channel.outlet.record_consumed_bytes(credit.taken_bytes),
        Some(Feedback::Ended(status)) => {
            let _ = channel.ended.send(Status::new(Code::from(status.code), status.message));
            return;
        }
        // A later release may send other feedback.
        None => {}
    }
    *entry = Some(channel);
}

fn early_end_status() -> Status {
    Status::unavailable("the receiving worker ended the gRPC call early")
}
