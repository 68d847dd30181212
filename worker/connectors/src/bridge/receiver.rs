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

pub use cursor::{LogRewrite, SiteCursor};

use super::history::{LogReadPosition, continues_history};
use super::{CHUNK_BYTES_MAX, WINDOW_BYTES};
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Acked, Hello, Span};
use std::collections::{BTreeMap, VecDeque};

/// Read positions are retained for at least this many completed checkpoints, because the newest checkpoint may turn out
/// to be unreadable.
const RETAINED_CHECKPOINTS_MIN: usize = 2;

/// The generation of a log to which none has been assigned yet.
const NO_GENERATION: u64 = 0;

/// A chunk of rows, records `first..end` of a child site's log, that has arrived at the parent site and waits to be
/// read.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceivedChunk {
    pub first: u64,
    pub end: u64,
    pub bytes: Bytes,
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
        }
    }

    /// Sets the number of checkpoints that the job retains.
    pub fn with_retained_checkpoints(self, checkpoints: usize) -> BridgeReceiver {
        BridgeReceiver { retained_checkpoints: checkpoints.max(RETAINED_CHECKPOINTS_MIN), ..self }
    }

    pub fn cursors(&self) -> impl Iterator<Item = (&String, &SiteCursor)> {
        self.sites.iter().map(|(name, site)| (name, &site.cursor))
    }

    /// Returns the sites that have rewritten records which were already read, once for each time. Must be called before
    /// [`BridgeReceiver::take_chunk`], because the next chunk may repeat rows.
    pub fn take_rewrites(&mut self) -> impl Iterator<Item = (&String, LogRewrite)> {
        self.sites.iter_mut().filter_map(|(name, site)| Some((name, site.cursor.rewrite.take()?)))
    }

    /// Number of rows that child sites deleted before this source could read them.
    pub fn count_lost_rows(&self) -> u64 {
        self.sites.values().map(|site| site.cursor.lost).sum()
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
                    let SiteCursor { generation, read, .. } = &site.cursor;
                    let start = read.starts.last().map_or(0, |start| start.id);
                    site.pending_positions
                        .push_back((epoch, AckPosition { generation: *generation, start, next: read.next }));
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

    /// Answers a handshake: fences an outdated log, assigns a new generation (`Renew`), or names the record to continue
    /// from (`Resume`, or `Gap` if the site has deleted it).
    fn handle_hello(&mut self, session: u64, hello: Hello) -> Vec<Action> {
        let Some(last_start) = hello.starts.last().copied() else {
            return vec![Action::Close {
                session,
                why: "the site's Hello message is invalid: its history of job starts is empty",
            }];
        };

        let site = self.sites.entry(hello.site.clone()).or_insert_with(|| {
            // A site seen for the first time is read from the start of its log, or from its oldest remaining record if
            // the log has sent rows elsewhere before.
            let next = if hello.generation == NO_GENERATION { hello.starts[0].from } else { hello.first };
            let read = LogReadPosition { starts: vec![last_start], next };
            Site::new(SiteCursor { generation: NO_GENERATION, read, given_up: Vec::new(), lost: 0, rewrite: None })
        });
        let cursor = &mut site.cursor;
        let is_continuation = continues_history(&hello.starts, &cursor.read.starts);

        // A lower generation (fencing token) means that an outdated copy of the site's log has connected. Only one copy
        // may send.
        let is_outdated = hello.generation > NO_GENERATION && hello.generation < cursor.generation && !is_continuation;
        let has_other_session = site.session.as_ref().is_some_and(|other| other.id != session);
        if is_outdated && (has_other_session || !cursor.is_copy_of_same_log(&hello.starts)) {
            return vec![Action::Reply { session, answer: Answer::Fenced(cursor.generation) }];
        }

        let mut actions = Vec::new();
        if let Some(previous) = site.session.take()
            && previous.id != session
        {
            actions.push(Action::Close { session: previous.id, why: "the site has connected again" });
        }

        let needs_new_generation = if hello.generation == NO_GENERATION {
            // The site's log has no generation yet, possibly because the message that assigned one was lost.
            cursor.generation == NO_GENERATION || !is_continuation
        } else {
            // Detects a site whose disk has silently lost rows that were already read here, or an outdated copy of the
            // log.
            let lacks_read_rows = !is_continuation || hello.end < cursor.first_unread_record(&hello.starts);
            is_outdated || (hello.generation == cursor.generation && lacks_read_rows)
        };
        let awaits_generation = needs_new_generation || hello.generation < cursor.generation;
        if needs_new_generation {
            cursor.generation = cursor.generation.max(self.generation_base) + 1;

            // With its new generation, the site marks its log as rewritten from `hello.end` on.
            cursor.switch_to_history(hello.starts, hello.end);
        } else {
            cursor.generation = cursor.generation.max(hello.generation);
            cursor.switch_to_history(hello.starts, u64::MAX);
        }

        // The site must store its generation and repeat the handshake before it sends rows. If no checkpoint holds the
        // generation yet, `handle_completed_checkpoint` sends it later.
        if awaits_generation {
            if site.durable_generation >= cursor.generation {
                actions.push(Action::Reply { session, answer: Answer::Renew(cursor.generation) });
            }
            site.session = Some(Session::new(session, hello.end, None));
            return actions;
        }

        // The site may have deleted records that were not read yet.
        if hello.first > cursor.read.next {
            let rows = count_rows_in_gap(cursor.read.next, hello.first, &hello.silent);
            actions.push(Action::ReportLostRows { site: hello.site, from: cursor.read.next, to: hello.first, rows });
            if self.on_gap == BridgeGapPolicy::Continue {
                cursor.read.next = hello.first;
                cursor.lost += rows;
            }
        }

        let next = cursor.read.next;
        let can_resume = hello.first <= next;
        let answer = if can_resume { Answer::Resume(next) } else { Answer::Gap(next) };
        actions.push(Action::Reply { session, answer });
        site.session = Some(Session::new(session, hello.end, can_resume.then_some(next)));
        actions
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
        if chunk.end > *received_end {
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

/// The number of log records in `from..to` that were rows.
fn count_rows_in_gap(from: u64, to: u64, rowless_spans: &[Span]) -> u64 {
    let rowless_records = rowless_spans.iter().map(|span| span.to.min(to).saturating_sub(span.from.max(from))).sum();
    (to - from).saturating_sub(rowless_records)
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

    fn handle_completed_checkpoint(&mut self, epoch: Epoch, retained_checkpoints: usize) -> Vec<Action> {
        let was_waiting = self.is_waiting_for_checkpoint();
        while let Some((_, position)) =
            self.pending_positions.pop_front_if(|(pending_epoch, _)| *pending_epoch <= epoch)
        {
            // Keep only the newest read position up to the completed checkpoint: older pending checkpoints were
            // aborted.
            if self.pending_positions.front().is_none_or(|(pending_epoch, _)| *pending_epoch > epoch) {
                self.durable_generation = self.durable_generation.max(position.generation);
                self.retained_positions.push_back(position);
            }
        }

        while self.retained_positions.len() > retained_checkpoints {
            self.retained_positions.pop_front();
        }

        let Some(Session { id, received_end, last_ack, .. }) = &mut self.session else { return Vec::new() };
        let session = *id;
        let mut actions = Vec::new();
        if was_waiting && self.cursor.generation <= self.durable_generation && received_end.is_none() {
            actions.push(Action::Reply { session, answer: Answer::Renew(self.cursor.generation) });
        }

        // Acknowledge the position of the oldest retained checkpoint. Until the list is full, that may be a checkpoint
        // of an earlier run, whose position is unknown.
        if self.retained_positions.len() == retained_checkpoints
            && let Some(AckPosition { start, next, .. }) = self.retained_positions.front().copied()
        {
            let ack = Acked { start, next };
            if last_ack.replace(ack) != Some(ack) {
                actions.push(Action::Reply { session, answer: Answer::Acked(ack) });
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests;
