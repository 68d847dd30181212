//! The sending side of a channel to another worker: runs it on its deployment's shared gRPC call, and reports how it
//! ends.

use super::outlet::RemoteSendQueue;
use super::peers::{LazyCall, WorkerConnection};
use super::service::TASK_LEFT;
use super::shared_call::SharedCall;
use crate::error::{Error, ErrorCode, ErrorKind, causes};
use ef_proto::wire::generated::exchange::Open;
use std::sync::Arc;
use tonic::Status;

/// Runs one channel to another worker until both sides are done with it. `what` names the channel in error messages.
pub(super) async fn run_channel(
    outlet: Arc<RemoteSendQueue>,
    peer: Arc<WorkerConnection>,
    call: Arc<LazyCall>,
    open: Open,
    what: String,
) {
    let mut guard = OutletGuard { outlet: outlet.clone(), peer: peer.clone(), what: Some(what) };
    let connection = tokio::select! {
        connection = peer.get_or_connect() => connection,
        // Before the gRPC call is open, the other worker does not know this channel, so on cancellation it is enough to
        // return. Afterwards that worker may wait for the channel and must be notified.
        () = outlet.wait_for_cancellation() => return guard.disarm(),
    };

    let ended = match connection {
        Ok(connection) => match call.get_or_init(|| SharedCall::open(connection.clone())).await {
            Ok(call) => call.run_channel(&outlet, open).await.map_err(ChannelCallError::Refused),
            Err(status) => Err(ChannelCallError::Refused(status.clone())),
        },
        Err(error) => Err(ChannelCallError::Unconnected(error)),
    };

    match ended {
        Ok(()) if outlet.is_finished() => guard.disarm(),
        Ok(()) => guard.fail("the receiving worker ended the gRPC call early"),
        Err(ChannelCallError::Refused(status)) if status.code() == TASK_LEFT => {
            outlet.close();
            guard.disarm();
        }
        // A gRPC status with a source error comes from the local connection; one without was sent by the other worker.
        Err(ChannelCallError::Refused(status)) => match std::error::Error::source(&status) {
            Some(source) => guard.discard_connection_and_fail(&causes(source)),
            None => guard.fail(status.message()),
        },
        Err(ChannelCallError::Unconnected(error)) => guard.discard_connection_and_fail(&error.message),
    }
}

enum ChannelCallError {
    Unconnected(Error),
    Refused(Status),
}

/// A guard that fails a channel to another worker if the future that sends its frames is dropped or panics. Otherwise
/// the sending task would wait for flow-control credit forever.
struct OutletGuard {
    outlet: Arc<RemoteSendQueue>,
    peer: Arc<WorkerConnection>,
    /// The channel's name for error messages. None once the channel has ended normally.
    what: Option<String>,
}

impl OutletGuard {
    fn disarm(&mut self) {
        self.what = None;
    }

    fn fail(&mut self, reason: &str) {
        if let Some(what) = self.what.take() {
            let message = format!("{what} at {} broke: {reason}", self.peer.address());
            self.outlet.fail(Error::new(ErrorCode::Unavailable, message).or_kind(ErrorKind::BrokenChannel));
        }
    }

    /// Discards the unusable connection, then reports the error. The order matters: a task that gets the error may reconnect.
    fn discard_connection_and_fail(&mut self, reason: &str) {
        self.peer.mark_broken();
        self.fail(reason);
    }
}

impl Drop for OutletGuard {
    fn drop(&mut self) {
        if self.what.is_some() {
            self.discard_connection_and_fail("the connection to the receiving worker was aborted");
        }
    }
}
