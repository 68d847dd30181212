//! What the driver reports to the rules of a subscription, and what they have it do.

use crate::opcua::run::record::ReadingRecord;
use crate::opcua::run::response::{ChangeMessage, PublishedMessage};
use crate::opcua::run::stored::StoredSubscription;
use bytes::Bytes;
use opcua_types::StatusCode;

#[derive(Debug)]
pub enum Event {
    /// `server` identifies one run of the server.
    Connected {
        server: u64,
        is_same_session: bool,
    },
    Disconnected,
    /// The subscription is created and stored.
    Subscribed {
        subscription: StoredSubscription,
        server_ms: i64,
    },
    /// Has the available messages of each part. None: the server has refused.
    Transferred(Option<Vec<Vec<u32>>>),
    Published(Result<PublishedMessage, StatusCode>),
    Republished(Result<ChangeMessage, StatusCode>),
    Reread(RereadValues),
    /// The server has responded to a probe, and not to Publish before it.
    Probed,
    /// The driver is about to add nodes that were missing or refused, and has stored that.
    Extending,
    /// It has added those that the server accepts, and has stored the subscription.
    Extended {
        subscription: StoredSubscription,
        server_ms: i64,
    },
    Tick,
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct StepOutput {
    pub records: Vec<ReadingRecord>,
    pub requests: Vec<Action>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Subscribe,
    Transfer,
    /// Sends a request that acknowledges these messages, and does not wait for the response.
    Publish(Vec<MessageId>),
    Republish(MessageId),
    /// Reads the current values of the first or all of these nodes.
    Reread(Vec<usize>),
    Probe,
    /// Deletes a subscription of this session whose creation was interrupted.
    Delete(u32),
    /// Connects again, because the server no longer accepts the session.
    Reconnect(StatusCode),
    /// Closes the session, deletes its subscriptions, and connects again.
    ReplaceSession,
}

/// A message, by the id of its part and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId {
    pub subscription: u32,
    pub sequence: u32,
}

/// The current values of nodes.
#[derive(Debug)]
pub struct RereadValues {
    pub values: Vec<(usize, Bytes)>,
    pub server_ms: i64,
}
