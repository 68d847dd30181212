//! The state machine with which a parent site receives the logs of rows that its child sites send. No I/O. It decides
//! which copy of a site's log is accepted, from which record it is read, and what the site may delete.
//!
//! A site opens each connection with a Hello. It names the log's range of records and its history: the job starts that
//! wrote it, by which a restored or copied log is recognised.
//!
//! For each site a [`SiteCursor`] records what the job has read. It is part of every checkpoint, so a restored job
//! requests the rows again. Rows are acknowledged to a site when all retained checkpoints cover them, never merely
//! because they were received. Of two connected logs of a site, the one with the lower generation (a fencing token that
//! the receiver assigns) is fenced, and so is a log that a new disk has replaced. A generation is sent to a site only
//! when a completed checkpoint holds it, so that no restart loses it.

mod cursor;
mod handshake;

pub use cursor::{LogRewrite, SiteCursor};

use super::rows::LOST_RECORDS;
use super::{CHUNK_BYTES_MAX, WINDOW_BYTES};
use crate::journal::CHUNK_HEAD;
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Acked, Hello};
use std::collections::{BTreeMap, VecDeque};

/// Read positions are retained for at least this many completed checkpoints, because the newest checkpoint may turn out
/// to be unreadable.
const RETAINED_CHECKPOINTS_MIN: usize = 2;

/// A chunk of rows, records `first..end` of a child site's log, that has arrived at the parent site and waits to be
/// read.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceivedChunk {
    pub first: u64,
    pub end: u64,
    pub bytes: Bytes,
}

impl ReceivedChunk {
    /// Whether it stands for records that are damaged on the site's disk.
    pub fn is_lost(&self) -> bool {
        self.bytes.get(CHUNK_HEAD..) == Some(LOST_RECORDS)
    }
}

/// An input of the state machine that receives rows from child sites. `session`: a number that identifies the
/// connection and is never reused.
#[derive(Clone, Debug)]
pub enum Event {
    Hello {
        session: u64,
        hello: Hello,
    },
    Chunk {
        session: u64,
        chunk: ReceivedChunk,
    },
    Disconnected {
        session: u64,
    },
    /// The checkpoint of this epoch stores the current read positions of all sites.
    Snapshot(Epoch),
    Completed(Epoch),
}

/// An I/O action requested by the state machine that receives rows from child sites.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Reply {
        session: u64,
        answer: Answer,
    },
    /// Closes the connection for this reason.
    Close {
        session: u64,
        why: &'static str,
    },
    /// The child site has deleted these log records before the parent site read them.
    ReportLostRows {
        site: String,
        from: u64,
        to: u64,
        /// The number of lost rows. It may be lower than the number of records, because some records hold only a
        /// watermark.
        rows: u64,
    },
}

/// The parent site's state for one child site: its read position and its connection.
#[derive(Debug)]
struct Site {
    cursor: SiteCursor,
    /// The read position before the site's last chunk of rows was taken, restored if that chunk cannot be decoded.
    previous_cursor: Option<SiteCursor>,
    /// The highest fencing token assigned to the site's log that is stored in a completed checkpoint.
    durable_generation: u64,
    session: Option<Session>,
    /// The site's position in each checkpoint that has not completed yet.
    pending_positions: VecDeque<(Epoch, AckPosition)>,
    /// The site's position in each retained checkpoint, oldest first.
    retained_positions: VecDeque<AckPosition>,
}

/// A checkpointed position in a child site's log, to be sent to that site as an acknowledgement.
#[derive(Clone, Copy, Debug)]
struct AckPosition {
    generation: u64,
    /// The id of the newest job start in the log's history. It identifies the version of the log.
    start: u64,
    /// The first record that the checkpoint has not read.
    next: u64,
}

/// One connection of a child site, with the chunks of rows that have arrived on it.
#[derive(Debug)]
struct Session {
    id: u64,
    /// The end position of the child site's log of rows when the site connected.
    end: u64,
    /// The number after the last record received on this connection. None: the site has not received its resume
    /// position yet.
    received_end: Option<u64>,
    queue: VecDeque<ReceivedChunk>,
    queued_bytes: u64,
    /// Bytes that were read or discarded as duplicates. Reporting them frees the site's flow-control window.
    taken_bytes: u64,
    /// The last acknowledgement sent to the child site. It is not repeated at each checkpoint: on a metered link with
    /// few rows, that would be most of the traffic.
    last_ack: Option<Acked>,
}

/// The state machine that receives rows from child sites: tracks each site's connection, read position and
/// acknowledgements.
#[derive(Debug)]
pub struct BridgeReceiver {
    sites: BTreeMap<String, Site>,
    on_gap: BridgeGapPolicy,
    /// The fencing tokens that this run of the job assigns to the logs of child sites are all higher than this number.
    generation_base: u64,
    /// The positions of this many completed checkpoints are retained: a job may start from any of them.
    retained_checkpoints: usize,
    /// The job has resumed from a checkpoint, which may be older than a site's first connection.
    is_restored: bool,
}

impl BridgeReceiver {
    /// `incarnation` grows with each start of the job, and the fencing tokens for the sites' logs are derived from it.
    /// So no token is assigned twice, even if the job restores a checkpoint from before it assigned one.
    pub fn new(cursors: BTreeMap<String, SiteCursor>, on_gap: BridgeGapPolicy, incarnation: u64) -> BridgeReceiver {
        let sites = cursors.into_iter().map(|(name, cursor)| (name, Site::new(cursor))).collect();
        BridgeReceiver {
            sites,
            on_gap,
            // Each run of the job has 2^16 generations of its own.
            generation_base: incarnation << 16,
            retained_checkpoints: RETAINED_CHECKPOINTS_MIN,
            is_restored: false,
        }
    }

    /// Sets the number of checkpoints that the job retains.
    pub fn with_retained_checkpoints(self, checkpoints: usize) -> BridgeReceiver {
        BridgeReceiver { retained_checkpoints: checkpoints.max(RETAINED_CHECKPOINTS_MIN), ..self }
    }

    /// Sets whether the job has resumed from a checkpoint, even one without sites.
    pub fn with_restored_state(self, is_restored: bool) -> BridgeReceiver {
        BridgeReceiver { is_restored, ..self }
    }

    pub fn cursors(&self) -> impl Iterator<Item = (&String, &SiteCursor)> {
        self.sites.iter().map(|(name, site)| (name, &site.cursor))
    }

    pub fn find_cursor(&self, site: &str) -> Option<&SiteCursor> {
        self.sites.get(site).map(|site| &site.cursor)
    }

    /// The end of the records that a connected site is known to have.
    pub fn find_log_end(&self, site: &str) -> Option<u64> {
        let session = self.sites.get(site)?.session.as_ref()?;
        Some(session.end.max(session.received_end.unwrap_or(0)))
    }

    /// Returns the sites that have rewritten records which were already read, once for each time. Must be called before
    /// [`BridgeReceiver::take_chunk`], because the next chunk may repeat rows.
    pub fn take_rewrites(&mut self) -> impl Iterator<Item = (&String, LogRewrite)> {
        self.sites.iter_mut().filter_map(|(name, site)| Some((name, site.cursor.rewrite.take()?)))
    }

    /// Number of rows that child sites deleted, or lost to damage, before this source could read them.
    pub fn count_lost_rows(&self) -> u64 {
        self.sites.values().map(|site| site.cursor.lost).sum()
    }

    /// Whether the site's log has gone back to before records that were read.
    pub fn is_rewound(&self, hello: &Hello) -> bool {
        let rewrite = self.sites.get(&hello.site).and_then(|site| site.cursor.find_rewrite(&hello.starts, hello.end));
        rewrite == Some(LogRewrite::Restored)
    }

    pub fn is_connected(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|site| site.session.is_some())
    }

    /// Whether some rows that the site has sent, or had when it connected, were not read yet.
    pub fn has_backlog(&self, site: &str) -> bool {
        let Some(Site { cursor, session: Some(session), .. }) = self.sites.get(site) else { return false };
        cursor.read.next < session.end || !session.queue.is_empty()
    }

    /// Whether a site cannot send until a checkpoint has stored the generation (fencing token) newly assigned to its
    /// log.
    pub fn wants_checkpoint(&self) -> bool {
        self.sites.values().any(|site| site.is_waiting_for_checkpoint())
    }

    /// Sites with rows that can be read now.
    pub fn sites_with_queued_chunks(&self) -> impl Iterator<Item = &String> {
        self.sites.iter().filter(|(_, site)| site.has_queued_chunks()).map(|(name, _)| name)
    }

    /// Takes the next chunk received from the site. Also returns the first unread record, before which the chunk has
    /// duplicates, and the reply that frees the site's flow-control window.
    pub fn take_chunk(&mut self, site: &str) -> Option<(ReceivedChunk, u64, Action)> {
        let Site { cursor, previous_cursor, session, .. } = self.sites.get_mut(site)?;
        let session = session.as_mut()?;
        let chunk = session.queue.pop_front()?;

        *previous_cursor = Some(cursor.clone());
        let first_unread = std::mem::replace(&mut cursor.read.next, chunk.end);
        if chunk.is_lost() {
            cursor.lost += chunk.end.saturating_sub(first_unread);
        }

        session.queued_bytes -= chunk.bytes.len() as u64;
        session.taken_bytes += chunk.bytes.len() as u64;
        let answer = Answer::TakenBytes(session.taken_bytes);
        Some((chunk, first_unread, Action::Reply { session: session.id, answer }))
    }

    /// Puts back a chunk that could not be read, so that it is requested again. Returns the connection to close.
    pub fn roll_back_last_chunk(&mut self, site: &str) -> Option<u64> {
        let Site { cursor, previous_cursor, session, .. } = self.sites.get_mut(site)?;

        // Roll the read position back to before the unreadable chunk. This may also undo a later handshake (Hello),
        // which the site repeats on its next connection.
        if let Some(previous_cursor) = previous_cursor.take() {
            *cursor = SiteCursor { generation: cursor.generation, ..previous_cursor };
        }
        session.take().map(|session| session.id)
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Hello { session, hello } => self.handle_hello(session, hello),
            Event::Chunk { session, chunk } => match self.queue_chunk(session, chunk) {
                Ok(()) => Vec::new(),
                Err(why) => vec![Action::Close { session, why }],
            },
            Event::Disconnected { session } => {
                for site in self.sites.values_mut() {
                    site.session.take_if(|current| current.id == session);
                }
                Vec::new()
            }
            Event::Snapshot(epoch) => {
                for site in self.sites.values_mut() {
                    site.record_position_in_checkpoint(epoch);
                }
                Vec::new()
            }
            Event::Completed(epoch) => {
                let retained_checkpoints = self.retained_checkpoints;
                self.sites
                    .values_mut()
                    .flat_map(|site| site.handle_completed_checkpoint(epoch, retained_checkpoints))
                    .collect()
            }
        }
    }

    /// Queues a chunk until the source reads it, unless it is a duplicate. Err: how the site violates the protocol.
    fn queue_chunk(&mut self, session_id: u64, chunk: ReceivedChunk) -> Result<(), &'static str> {
        let session =
            self.sites.values_mut().filter_map(|site| site.session.as_mut()).find(|session| session.id == session_id);
        let Some(Session { received_end: Some(received_end), queue, queued_bytes, taken_bytes, .. }) = session else {
            return Err("the site has sent rows before it received its resume position");
        };
        if chunk.first > *received_end {
            return Err("rows are missing between two chunks that the site has sent");
        }

        let bytes = chunk.bytes.len() as u64;
        let has_new_records = chunk.end > *received_end;
        if has_new_records {
            *received_end = chunk.end;
            *queued_bytes += bytes;
            queue.push_back(chunk);
        } else {
            *taken_bytes += bytes;
        }

        if *queued_bytes > WINDOW_BYTES + CHUNK_BYTES_MAX {
            return Err("the site has sent more than its flow-control window allows");
        }
        Ok(())
    }
}

impl Session {
    fn new(id: u64, end: u64, received_end: Option<u64>) -> Session {
        Session { id, end, received_end, queue: VecDeque::new(), queued_bytes: 0, taken_bytes: 0, last_ack: None }
    }
}

impl Site {
    fn new(cursor: SiteCursor) -> Site {
        Site {
            durable_generation: cursor.generation,
            cursor,
            previous_cursor: None,
            session: None,
            pending_positions: VecDeque::new(),
            retained_positions: VecDeque::new(),
        }
    }

    fn has_queued_chunks(&self) -> bool {
        self.session.as_ref().is_some_and(|session| !session.queue.is_empty())
    }

    fn is_waiting_for_checkpoint(&self) -> bool {
        self.session.is_some() && self.cursor.generation > self.durable_generation
    }

    fn record_position_in_checkpoint(&mut self, epoch: Epoch) {
        let SiteCursor { generation, read, .. } = &self.cursor;
        let start = read.starts.last().map_or(0, |start| start.id);
        self.pending_positions.push_back((epoch, AckPosition { generation: *generation, start, next: read.next }));
    }

    fn handle_completed_checkpoint(&mut self, epoch: Epoch, retained_checkpoints: usize) -> Vec<Action> {
        let was_waiting = self.is_waiting_for_checkpoint();
        self.retain_checkpointed_position(epoch, retained_checkpoints);

        let Some(Session { id, received_end, last_ack, .. }) = &mut self.session else { return Vec::new() };
        let session = *id;
        let mut actions = Vec::new();
        // The handshake has held back the site's new generation until a checkpoint stored it.
        let has_generation_become_durable = was_waiting && self.cursor.generation <= self.durable_generation;
        let is_still_in_handshake = received_end.is_none();
        if has_generation_become_durable && is_still_in_handshake {
            actions.push(Action::Reply { session, answer: Answer::Renew(self.cursor.generation) });
        }

        // Acknowledge the position of the oldest retained checkpoint. Until the list is full, that may be a checkpoint
        // of an earlier run, whose position is unknown.
        if self.retained_positions.len() == retained_checkpoints
            && let Some(AckPosition { start, next, .. }) = self.retained_positions.front().copied()
        {
            let ack = Acked { start, next };
            if *last_ack != Some(ack) {
                *last_ack = Some(ack);
                actions.push(Action::Reply { session, answer: Answer::Acked(ack) });
            }
        }
        actions
    }

    fn retain_checkpointed_position(&mut self, epoch: Epoch, retained_checkpoints: usize) {
        // Only the newest position up to the completed checkpoint counts: older pending checkpoints were aborted.
        let mut newest = None;
        while let Some((_, position)) =
            self.pending_positions.pop_front_if(|(pending_epoch, _)| *pending_epoch <= epoch)
        {
            newest = Some(position);
        }
        if let Some(position) = newest {
            self.durable_generation = self.durable_generation.max(position.generation);
            self.retained_positions.push_back(position);
        }

        while self.retained_positions.len() > retained_checkpoints {
            self.retained_positions.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
