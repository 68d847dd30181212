//! One sending end of a channel, whether the receiving task is in this process or on another worker.

use super::local::Sender;
use super::outlet::Remote;
use crate::error::Error;
use crate::frame::StreamElement;
use ef_proto::features::CLUSTER;

/// Why a frame could not be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendError {
    /// The receiving task has ended, or this task was cancelled. Neither is a failure of this task.
    Closed,
    /// The connection broke, or the frame cannot be sent.
    Failed(Error),
}

pub enum Channel<C> {
    Local(Sender<C>),
    Remote(Remote),
}

impl<C> Channel<C> {
    /// Blocks until the receiver has credit.
    pub fn send(&self, frame: StreamElement) -> Result<(), SendError> {
        match self {
            Channel::Local(sender) => sender.send(frame).map_err(|_| SendError::Closed),
            Channel::Remote(_) if !CLUSTER => unreachable!("a standalone binary has one worker"),
            Channel::Remote(remote) => remote.send(frame),
        }
    }
}
