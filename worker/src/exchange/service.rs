//! The server side of the exchange: queues the frames of each channel in a task's input gate as they arrive. A gRPC call
//! carries all channels of a deployment.
//!
//! Reading never waits for a task, so HTTP/2 flow control never lets one channel block another on the same connection.
//! Only credit bounds the queues; a sender that exceeds it ends its channel and fails the task.

use super::inlet::{CreditFeedback, GatePushError};
use super::registry::{ClaimedChannel, GateRegistry};
use crate::codec::{EncodedBatch, decode};
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::frame::{CheckpointBarrier, StreamElement};
use ef_proto::ids::{Epoch, WorkerId};
use ef_proto::wire::generated::exchange as wire;
use ef_proto::wire::generated::exchange::channel_feedback::Body as Feedback;
use ef_proto::wire::generated::exchange::exchange_server;
use ef_proto::wire::generated::exchange::frame::Body;
use ef_tls::{MemberIdentity, MemberRole, PeerInfo, PeerTransport, ReloadableCredentials};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// The gRPC status code that reports a cancelled receiving task to its sender. No HTTP/2 library uses this code for a
/// broken connection, so the two cannot be confused.
pub(super) const TASK_LEFT: tonic::Code = tonic::Code::Aborted;

/// The channels of sixteen exchanges between two workers with 128 slots each.
const CALL_CHANNELS_MAX: usize = 1 << 18;
/// The frames of a channel that wait to be decoded, and the feedback of a call that waits for the network.
const QUEUED_MESSAGES_MAX: usize = 32;

/// Timeouts and keepalive intervals of connections between workers.
#[derive(Clone, Copy, Debug)]
pub struct ExchangeTimeouts {
    /// A ping is sent after this interval without traffic, and its response must arrive within the same time. The ping
    /// waits behind rows in the socket's buffer: up to 4 MB, which take half a minute at 1 Mbit/s.
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    /// Timeout for connecting to a worker, which may still be starting.
    pub connect: Duration,
    /// How long an incoming channel waits for its job to be deployed on this worker.
    pub deploy: Duration,
}

impl Default for ExchangeTimeouts {
    fn default() -> ExchangeTimeouts {
        ExchangeTimeouts {
            keepalive_interval: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(30),
            connect: Duration::from_secs(10),
            deploy: Duration::from_secs(30),
        }
    }
}

/// The gRPC service that receives channels from other workers.
pub(super) struct ExchangeService {
    pub registry: Arc<GateRegistry>,
    pub timing: ExchangeTimeouts,
    /// This worker's TLS credentials. None: connections are not encrypted, and `check_local_caller` decides who may call.
    pub own: Option<ReloadableCredentials>,
}

/// Returns the name of the calling cluster member, which must have this role. None without TLS.
pub(super) fn authenticate_caller(
    own: Option<&ReloadableCredentials>,
    role: MemberRole,
    peer: Option<&PeerInfo>,
) -> Result<Option<String>, Status> {
    let Some(own) = own else { return Ok(None) };
    let own = own.get().identity.as_ref().map(|own| own.cluster.clone());
    match peer.map(|peer| &peer.how) {
        Some(PeerTransport::Tls(Some(MemberIdentity { cluster, role: found, name })))
            if own.as_ref() == Some(cluster) && *found == role =>
        {
            peer.iter().for_each(|peer| peer.connection.keep());
            Ok(Some(name.clone()))
        }
        _ => Err(Status::permission_denied(format!(
            "only {}s of this cluster, with a certificate for that role, may call this service",
            role.name()
        ))),
    }
}

/// Without TLS, admits only processes of this worker's account and of root, unless `is_insecure`.
pub(super) fn check_local_caller(peer: Option<&PeerInfo>, is_insecure: bool) -> Result<(), Status> {
    match peer {
        Some(PeerInfo { how: PeerTransport::Tls(_), .. }) => Ok(()),
        Some(peer) if peer.is_own_account || is_insecure => {
            peer.connection.keep();
            Ok(())
        }
        _ => Err(Status::permission_denied(
            "without TLS, a worker accepts rows only from its own account and root; run all processes of the cluster \
             under one account, or start the coordinator with --tls",
        )),
    }
}

#[tonic::async_trait]
impl exchange_server::Exchange for ExchangeService {
    type ChannelsStream = ReceiverStream<Result<wire::ChannelFeedback, Status>>;

    async fn channels(
        &self,
        request: Request<Streaming<wire::ChannelFrame>>,
    ) -> Result<Response<Self::ChannelsStream>, Status> {
        let caller =
            authenticate_caller(self.own.as_ref(), MemberRole::Worker, request.extensions().get())?.map(WorkerId);
        let (feedback, responses) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let call =
            IncomingCall { registry: self.registry.clone(), caller, deploy_timeout: self.timing.deploy, feedback };
        tokio::spawn(Arc::new(call).route_frames(request.into_inner()));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

type FrameResult = Result<wire::Frame, Status>;

/// A call with many channels. Each is authorized, decoded and ended on its own.
struct IncomingCall {
    registry: Arc<GateRegistry>,
    caller: Option<WorkerId>,
    deploy_timeout: Duration,
    feedback: mpsc::Sender<Result<wire::ChannelFeedback, Status>>,
}

impl IncomingCall {
    /// Passes each frame to its channel. When the call ends, the channels that still expect frames fail their tasks.
    async fn route_frames(self: Arc<Self>, mut frames: Streaming<wire::ChannelFrame>) {
        let mut channels: Vec<mpsc::Sender<FrameResult>> = Vec::new();
        let status = loop {
            let (number, frame) = match frames.message().await {
                Ok(Some(message)) => (message.channel as usize, message.frame.unwrap_or_default()),
                Ok(None) => return,
                Err(status) => break status,
            };

            if let Some(channel) = channels.get(number) {
                // An error means that the channel has ended, which its sender is about to learn.
                let _ = channel.send(Ok(frame)).await;
            } else if number >= CALL_CHANNELS_MAX {
                break Status::resource_exhausted(format!("a call has at most {CALL_CHANNELS_MAX} channels"));
            } else if number == channels.len()
                && let Some(Body::Open(open)) = frame.body
            {
                let (channel, channel_frames) = mpsc::channel(QUEUED_MESSAGES_MAX);
                channels.push(channel);
                tokio::spawn(self.clone().serve_channel(number as u32, open, channel_frames));
            } else {
                break Status::invalid_argument(format!("received a frame for channel {number}, which is not open"));
            }
        };

        for channel in channels {
            let _ = channel.send(Err(status.clone())).await;
        }
        let _ = self.feedback.send(Err(status)).await;
    }

    async fn serve_channel(self: Arc<Self>, number: u32, open: wire::Open, frames: mpsc::Receiver<FrameResult>) {
        let status = match self.claim_and_return_credit(number, &open, frames).await {
            Ok(()) => wire::ChannelStatus::default(),
            Err(status) => wire::ChannelStatus { code: status.code().into(), message: status.message().into() },
        };
        self.send_feedback(number, Feedback::Ended(status)).await;
    }

    async fn claim_and_return_credit(
        &self,
        number: u32,
        open: &wire::Open,
        frames: mpsc::Receiver<FrameResult>,
    ) -> Result<(), Status> {
        let claimed = tokio::select! {
            claimed = self.registry.claim_channel(open, self.caller.as_ref(), self.deploy_timeout) => claimed?,
            () = self.feedback.closed() => return Err(Status::cancelled("the call has ended")),
        };
        let inlet = claimed.inlet.clone();
        let channel = claimed.channel;
        let credit_bytes = inlet.channel_credit_bytes() as u64;
        tokio::spawn(receive_frames(ReceiverStream::new(frames), RemoteChannelReader { claimed, over: false }));

        self.send_feedback(number, Feedback::GrantedBytes(credit_bytes)).await;
        loop {
            match poll_fn(|context| inlet.poll_feedback(channel, context)).await {
                CreditFeedback::Taken(taken_bytes) => {
                    self.send_feedback(number, Feedback::Credit(wire::Credit { taken_bytes })).await
                }
                CreditFeedback::Done => return Ok(()),
                CreditFeedback::Closed => return Err(Status::new(TASK_LEFT, "the receiving task has ended")),
                CreditFeedback::Broken(why) => return Err(Status::internal(why)),
            }
        }
    }

    /// An error is ignored: it means that the call has broken, which `route_frames` reports.
    async fn send_feedback(&self, channel: u32, feedback: Feedback) {
        let _ = self.feedback.send(Ok(wire::ChannelFeedback { channel, body: Some(feedback) })).await;
    }
}

/// The receiving end of a remote channel. If it is dropped before the channel ends, the task fails instead of waiting forever.
struct RemoteChannelReader {
    claimed: ClaimedChannel,
    over: bool,
}

enum FrameOutcome {
    Go,
    /// The last frame has arrived.
    Over,
    /// The receiving task has ended.
    Closed,
}

async fn receive_frames(mut frames: ReceiverStream<FrameResult>, mut channel: RemoteChannelReader) {
    loop {
        let next = match frames.try_next().await {
            Ok(Some(frame)) => channel.handle_frame(frame),
            // The gRPC call ended before the channel's last frame, which can happen when the connection was aborted.
            Ok(None) => Err("its connection ended".into()),
            Err(status) => Err(status.message().to_string()),
        };
        match next {
            Ok(FrameOutcome::Go) => {}
            Ok(FrameOutcome::Over) => return,
            Ok(FrameOutcome::Closed) => break,
            Err(reason) => return channel.fail(ErrorCode::Unavailable, &reason),
        }
    }

    // Keep reading until the sender has learned that the receiving task was cancelled and ends the gRPC call. If this
    // side ended the call first, the sender might see only a broken connection.
    while let Ok(Some(_)) = frames.try_next().await {}
}

impl RemoteChannelReader {
    /// Processes one frame. The error describes the sender's protocol violation.
    fn handle_frame(&mut self, frame: wire::Frame) -> Result<FrameOutcome, String> {
        let frame = match frame.body {
            Some(Body::Data(data)) => return self.handle_data(data),
            Some(Body::WatermarkMs(at)) if frame.settled => StreamElement::Settled(at),
            Some(Body::WatermarkMs(at)) => StreamElement::Watermark(at),
            Some(Body::Barrier(wire::Barrier { epoch, completed, generation })) => {
                StreamElement::Barrier(CheckpointBarrier {
                    epoch: Epoch(epoch),
                    completed: Epoch(completed),
                    generation,
                })
            }
            Some(Body::Idle(wire::Idle { silent_ms })) => StreamElement::Idle(silent_ms),
            Some(Body::End(_)) => {
                self.over = true;
                StreamElement::End
            }
            Some(Body::Left(_)) => {
                self.over = true;
                self.claimed.inlet.record_sender_cancelled(self.claimed.channel);
                return Ok(FrameOutcome::Over);
            }
            Some(Body::Open(_)) => {
                return Err("received a second Open frame in one gRPC call from another worker".into());
            }
            None => return Err("received a frame of an unknown kind from another worker".into()),
        };
        self.push_to_gate(frame, 0)
    }

    fn handle_data(&mut self, data: wire::Data) -> Result<FrameOutcome, String> {
        let wire::Data { metadata, body, credit_bytes } = data;
        if (body.len() as u64) > credit_bytes {
            return Err(format!(
                "received a batch of {} bytes that declares only {credit_bytes} bytes of flow-control \
                 credit; the credit must cover the batch's size",
                body.len()
            ));
        }
        let bytes = usize::try_from(credit_bytes)
            .map_err(|_| format!("a batch of {credit_bytes} bytes is too large for this machine"))?;
        let batch = decode(&self.claimed.incoming.schema, EncodedBatch { metadata, body })?;
        self.push_to_gate(StreamElement::Data(batch), bytes)
    }

    fn push_to_gate(&mut self, frame: StreamElement, bytes: usize) -> Result<FrameOutcome, String> {
        match self.claimed.inlet.push_frame(self.claimed.channel, frame, bytes) {
            Ok(()) if self.over => Ok(FrameOutcome::Over),
            Ok(()) => Ok(FrameOutcome::Go),
            Err(GatePushError::Closed) => {
                self.over = true;
                Ok(FrameOutcome::Closed)
            }
            Err(GatePushError::Overrun) => {
                Err("the sender has sent more than twice its credit (the flow-control limit)".into())
            }
        }
    }

    fn fail(&mut self, code: ErrorCode, reason: &str) {
        self.over = true;
        let message = format!("the channel from {} broke: {reason}", self.claimed.incoming.from);
        self.claimed
            .inlet
            .fail_channel(self.claimed.channel, Error::new(code, message).or_kind(ErrorKind::BrokenChannel));
    }
}

impl Drop for RemoteChannelReader {
    fn drop(&mut self) {
        if !self.over {
            self.fail(ErrorCode::Internal, "the async task that reads the channel was aborted");
        }
    }
}
