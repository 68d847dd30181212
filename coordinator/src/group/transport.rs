//! Carries Raft messages to the peers. Each peer has a bounded queue and one call in flight, which takes everything that is
//! queued. A message that cannot be delivered is reported to Raft, which sends it again.

use super::GroupMember;
use super::peers::CALL;
use crate::raft::RaftPacket;
use ef_proto::wire::generated::peers::RaftMessages;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Capacity of a peer's queue. Raft sends at most 64 messages with entries before it waits for an answer.
const QUEUE: usize = 256;

/// The slowest link that a large message is given time for, in bytes per second.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

pub async fn run(member: Arc<GroupMember>, mut packets: mpsc::Receiver<RaftPacket>) {
    let mut queues = BTreeMap::<u64, mpsc::Sender<RaftPacket>>::new();
    let mut senders = JoinSet::new();
    while let Some(packet) = packets.recv().await {
        if !queues.contains_key(&packet.to) {
            queues.retain(|node, _| !member.parts.replica.borrow().group.retired.contains(node));
            while senders.try_join_next().is_some() {}
        }
        let queue = queues.entry(packet.to).or_insert_with(|| {
            let (queue, queued) = mpsc::channel(QUEUE);
            senders.spawn(deliver(member.clone(), packet.to, queued));
            queue
        });
        if let Err(refused) = queue.try_send(packet) {
            member.parts.raft.sent(&refused.into_inner(), false);
        }
    }
}

async fn deliver(member: Arc<GroupMember>, node: u64, mut queued: mpsc::Receiver<RaftPacket>) {
    let mut batch = Vec::new();
    while queued.recv_many(&mut batch, QUEUE).await > 0 {
        let messages: Vec<Vec<u8>> = batch.iter().map(|packet| packet.bytes.to_vec()).collect();
        let bytes: usize = messages.iter().map(Vec::len).sum();
        let limit = CALL + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        let request = RaftMessages { envelope: member.envelope(node), messages };
        let arrived = member.call(node, limit, async |mut peer| peer.deliver(request).await).await.is_ok();
        batch.drain(..).for_each(|packet| member.parts.raft.sent(&packet, arrived));
    }
}
