//! One sending end of a channel, whether the receiving task is in this process or on another worker.

use super::local::GateSender;
use super::outlet::RemoteSender;
use crate::error::Error;
use crate::frame::StreamElement;
use ef_proto::features::CLUSTER;

/// Why a frame (a batch of rows, a watermark or a barrier) could not be sent to another task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The receiving task has ended, or this task was cancelled. Neither is a failure of this task.
    Closed,
    /// The connection broke, or the frame cannot be sent.
    Failed(Error),
}

/// The sending end of a channel to another task, in this process or on another worker.
pub enum OutputChannel<C> {
    Local(GateSender<C>),
    Remote(RemoteSender),
}

impl<C> OutputChannel<C> {
    /// Sends a frame, blocking until the channel has flow-control credit for it.
    pub fn send(&self, frame: StreamElement) -> Result<(), SendError> {
        match self {
            OutputChannel::Local(sender) => sender.send(frame).map_err(|_| SendError::Closed),
            OutputChannel::Remote(_) if !CLUSTER => {
                unreachable!("a standalone binary has only one worker, so it has no remote channels")
            }
            OutputChannel::Remote(remote) => remote.send(frame),
        }
    }
}
