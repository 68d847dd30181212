//! The transport to the other nodes of the group. There are none yet.
//!
//! With more voters this becomes a bounded queue and a connection per peer. It must never block (messages may be lost;
//! raft resends them), must send only what `driver` has handed over, in that order, and must report send failures
//! (`report_unreachable`) and the outcome of snapshots (`report_snapshot`, or raft waits forever). Messages from peers
//! will arrive through the inbox, as a third kind of work alongside proposals and compactions.

use raft::prelude::Message;

/// A placeholder for the transport to other Raft nodes. There is only one node so far, so it sends nothing.
#[derive(Debug, Default)]
pub struct RaftPeerTransport;

impl RaftPeerTransport {
    pub fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let (to, kind) = (message.to, message.get_msg_type());
            tracing::warn!(
                to,
                ?kind,
                "cannot send a message to another node of the replicated log: no network transport between \
                 coordinators is configured"
            );
        }
    }
}
