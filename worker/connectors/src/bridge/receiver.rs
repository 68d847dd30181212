//! The state machine with which a parent site receives the logs of rows that its child sites send. No I/O. It decides
//! which copy of a site's log is accepted, from which record it is read, and what the site may delete.
//!
//! For each site a [`SiteCursor`] records what the job has read. It is part of every checkpoint, so a restored job requests
//! the rows again. Rows are acknowledged to a site when all retained checkpoints cover them, never merely because they
//! were received. Of two connected logs of a site, the one with the lower generation (a fencing token that the
//! receiver assigns) is fenced, and so is a log that a new disk has replaced. A generation is
//! sent to a site only when a completed checkpoint holds it, so that no restart loses it.

mod cursor;

pub use cursor::{LogRewrite, SiteCursor};

use super::history::{LogReadPosition, follows};
use super::{CHUNK_BYTES_MAX, WINDOW_BYTES};
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Acked, Hello, Span};
use std::collections::{BTreeMap, VecDeque};

/// Read positions are retained for at least this many completed checkpoints, because the newest checkpoint may turn out
/// to be unreadable.
const RETAINED: usize = 2;

/// A chunk of rows, records `first..end` of a child site's log, that has arrived at the parent site and waits to be read.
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
    Lost {
        session: u64,
    },
    /// The checkpoint of this epoch stores the current read positions of all sites.
    Snapshot(Epoch),
    Completed(Epoch),
}

/// An I/O action requested by the state machine that receives rows from child sites.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Say {
        session: u64,
        answer: Answer,
    },
    /// Closes the connection for this reason.
    Close {
        session: u64,
        why: &'static str,
    },
    /// The child site has deleted these log records before the parent site read them.
    Lost {
        site: String,
        from: u64,
        to: u64,
        /// The number of lost rows. It may be lower than the number of records, because some records hold only a watermark.
        rows: u64,
    },
}

/// The parent site's state for one child site: its read position and its connection.
#[derive(Debug)]
struct Site {
    cursor: SiteCursor,
    /// The read position before the site's last chunk of rows was taken, restored if that chunk cannot be decoded.
    before: Option<SiteCursor>,
    /// The highest fencing token assigned to the site's log that is stored in a completed checkpoint.
    durable_generation: u64,
    session: Option<Session>,
    snapshots: VecDeque<(Epoch, AckPosition)>,
    kept: VecDeque<AckPosition>,
}

/// A checkpointed position in a child site's log, to be sent to that site as an acknowledgement.
#[derive(Clone, Copy, Debug)]
struct AckPosition {
    generation: u64,
    start: u64,
    next: u64,
}

/// One connection of a child site, with the chunks of rows that have arrived on it.
#[derive(Debug)]
struct Session {
    id: u64,
    /// The end position of the child site's log of rows when the site connected.
    end: u64,
    /// The number after the last record received on this connection. None: the site has not received its resume position yet.
    received: Option<u64>,
    queue: VecDeque<ReceivedChunk>,
    queued_bytes: u64,
    taken_bytes: u64,
    /// The last acknowledgement sent to the child site. It is not repeated at each checkpoint: on a metered link with
    /// few rows, that would be most of the traffic.
    acked: Option<Acked>,
}

/// The state machine that receives rows from child sites: tracks each site's connection, read position and acknowledgements.
#[derive(Debug)]
pub struct BridgeReceiver {
    sites: BTreeMap<String, Site>,
    on_gap: BridgeGapPolicy,
    /// The fencing tokens that this run of the job assigns to the logs of child sites are all higher than this number.
    generations: u64,
    /// The positions of this many completed checkpoints are retained: a job may start from any of them.
    retained: usize,
}

impl BridgeReceiver {
    /// `incarnation` grows with each start of the job, and the fencing tokens for the sites' logs are derived from it.
    /// So no token is assigned twice, even if the job restores a checkpoint from before it assigned one.
    pub fn new(cursors: BTreeMap<String, SiteCursor>, on_gap: BridgeGapPolicy, incarnation: u64) -> BridgeReceiver {
        let sites = cursors.into_iter().map(|(name, cursor)| (name, Site::new(cursor))).collect();
        BridgeReceiver { sites, on_gap, generations: incarnation << 16, retained: RETAINED }
    }

    /// Sets the number of checkpoints that the job retains.
    pub fn retaining(self, checkpoints: usize) -> BridgeReceiver {
        BridgeReceiver { retained: checkpoints.max(RETAINED), ..self }
    }

    pub fn cursors(&self) -> impl Iterator<Item = (&String, &SiteCursor)> {
        self.sites.iter().map(|(name, site)| (name, &site.cursor))
    }

    /// Returns the sites that have rewritten records which were already read, once for each time. Must be called before
    /// [`BridgeReceiver::take`], because the next chunk may repeat rows.
    pub fn take_rewrites(&mut self) -> impl Iterator<Item = (&String, LogRewrite)> {
        self.sites.iter_mut().filter_map(|(name, site)| Some((name, site.cursor.rewrite.take()?)))
    }

    /// Number of rows that child sites deleted before this source could read them.
    pub fn lost(&self) -> u64 {
        self.sites.values().map(|site| site.cursor.lost).sum()
    }

    pub fn is_connected(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|site| site.session.is_some())
    }

    /// Whether some rows that the site has sent, or had when it connected, were not read yet.
    pub fn has_backlog(&self, site: &str) -> bool {
        let waits = |session: &Session, next| next < session.end || !session.queue.is_empty();
        let of = |site: &Site| site.session.as_ref().is_some_and(|session| waits(session, site.cursor.read.next));
        self.sites.get(site).is_some_and(of)
    }

    /// Whether a site cannot send until a checkpoint has stored the generation (fencing token) newly assigned to its log.
    pub fn wants_checkpoint(&self) -> bool {
        self.sites.values().any(|site| site.is_waiting())
    }

    /// Sites with rows that can be read now.
    pub fn ready(&self) -> impl Iterator<Item = &String> {
        let has_rows = |site: &Site| site.session.as_ref().is_some_and(|session| !session.queue.is_empty());
        self.sites.iter().filter(move |(_, site)| has_rows(site)).map(|(name, _)| name)
    }

    /// Takes the next chunk of rows received from the site. Its records below the returned number are duplicates that
    /// the job has already read.
    pub fn take(&mut self, site: &str) -> Option<(ReceivedChunk, u64, Action)> {
        let Site { cursor, before, session, .. } = self.sites.get_mut(site)?;
        let session = session.as_mut()?;
        let chunk = session.queue.pop_front()?;
        *before = Some(cursor.clone());
        let from = std::mem::replace(&mut cursor.read.next, chunk.end);
        session.queued_bytes -= chunk.bytes.len() as u64;
        session.taken_bytes += chunk.bytes.len() as u64;
        let answer = Answer::TakenBytes(session.taken_bytes);
        Some((chunk, from, Action::Say { session: session.id, answer }))
    }

    /// Puts back a chunk that could not be read, so that it is requested again. Returns the connection to close.
    pub fn give_back(&mut self, site: &str) -> Option<u64> {
        let Site { cursor, before, session, .. } = self.sites.get_mut(site)?;
        // Roll the read position back to before the unreadable chunk. This may also undo a later handshake (Hello),
        // which the site repeats on its next connection.
        if let Some(before) = before.take() {
            *cursor = SiteCursor { generation: cursor.generation, ..before };
        }
        session.take().map(|session| session.id)
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Hello { session, hello } => self.hello(session, hello),
            Event::Chunk { session, chunk } => self.chunk(session, chunk).into_iter().collect(),
            Event::Lost { session } => {
                for site in self.sites.values_mut() {
                    site.session.take_if(|of| of.id == session);
                }
                Vec::new()
            }
            Event::Snapshot(epoch) => {
                for site in self.sites.values_mut() {
                    let SiteCursor { generation, read, .. } = &site.cursor;
                    let start = read.starts.last().map_or(0, |start| start.id);
                    site.snapshots.push_back((epoch, AckPosition { generation: *generation, start, next: read.next }));
                }
                Vec::new()
            }
            Event::Completed(epoch) => {
                let retained = self.retained;
                self.sites.values_mut().flat_map(|site| site.completed(epoch, retained)).collect()
            }
        }
    }

    fn hello(&mut self, session: u64, hello: Hello) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(last) = hello.starts.last().copied() else {
            return vec![Action::Close {
                session,
                why: "the site's Hello message is invalid: its history of job starts is empty",
            }];
        };

        let site = self.sites.entry(hello.site.clone()).or_insert_with(|| {
            // A site seen for the first time is read from the start of its log, or from its oldest remaining record if
            // the log has sent rows elsewhere before.
            let next = if hello.generation == 0 { hello.starts[0].from } else { hello.first };
            let read = LogReadPosition { starts: vec![last], next };
            Site::new(SiteCursor { generation: 0, read, given_up: Vec::new(), lost: 0, rewrite: None })
        });

        let say = |answer| Action::Say { session, answer };
        let known = &mut site.cursor;
        let generation = hello.generation;
        let is_ours = follows(&hello.starts, &known.read.starts);

        // A lower generation (fencing token) means that an outdated copy of the site's log has connected. Only one copy may send.
        let is_old = generation > 0 && generation < known.generation && !is_ours;
        let other = site.session.as_ref().is_some_and(|other| other.id != session);
        if is_old && (other || !known.is_copy(&hello.starts)) {
            return vec![say(Answer::Fenced(known.generation))];
        }
        if let Some(old) = site.session.take().filter(|old| old.id != session) {
            actions.push(Action::Close { session: old.id, why: "the site has connected again" });
        }

        let next = known.next_of(&hello.starts);
        // Detects a site whose disk has silently lost rows that were already read here, or an outdated copy of the log.
        let is_behind = generation == known.generation && (!is_ours || hello.end < next);
        let renews = match generation {
            // The site's log has no generation (fencing token) yet, possibly because the message that assigned one was lost.
            0 => known.generation == 0 || !is_ours,
            _ => is_behind || is_old,
        };
        let waits = renews || generation < known.generation;
        known.generation =
            if renews { known.generation.max(self.generations) + 1 } else { known.generation.max(generation) };
        known.turn_to(hello.starts, if renews { hello.end } else { u64::MAX });

        let read = &mut known.read;
        let first = hello.first;
        let mut received = None;
        if waits {
            if site.durable_generation >= known.generation {
                actions.push(say(Answer::Renew(known.generation)));
            }
        } else {
            if first > read.next {
                let from = read.next;
                let to = first;
                let within = |span: &Span| span.to.min(to).saturating_sub(span.from.max(from));
                let rows = (to - from).saturating_sub(hello.silent.iter().map(within).sum());
                actions.push(Action::Lost { site: hello.site, from, to, rows });
                if self.on_gap == BridgeGapPolicy::Continue {
                    (read.next, known.lost) = (first, known.lost + rows);
                }
            }

            let resumes = first <= read.next;
            actions.push(say(if resumes { Answer::Resume(read.next) } else { Answer::Gap(read.next) }));
            received = resumes.then_some(read.next);
        }

        site.session = Some(Session {
            id: session,
            end: hello.end,
            received,
            queue: VecDeque::new(),
            queued_bytes: 0,
            taken_bytes: 0,
            acked: None,
        });
        actions
    }

    fn chunk(&mut self, session: u64, chunk: ReceivedChunk) -> Option<Action> {
        let of = self.sites.values_mut().filter_map(|site| site.session.as_mut()).find(|of| of.id == session);
        let close = |why| Some(Action::Close { session, why });
        let Some(Session { received: Some(received), queue, queued_bytes, taken_bytes, .. }) = of else {
            return close("the site has sent rows before it received its resume position");
        };

        if chunk.first > *received {
            return close("rows are missing between two chunks that the site has sent");
        }

        let bytes = chunk.bytes.len() as u64;
        if chunk.end > *received {
            *received = chunk.end;
            *queued_bytes += bytes;
            queue.push_back(chunk);
        } else {
            *taken_bytes += bytes;
        }

        if *queued_bytes > WINDOW_BYTES + CHUNK_BYTES_MAX {
            close("the site has sent more than its flow-control window allows")
        } else {
            None
        }
    }
}

impl Site {
    fn new(cursor: SiteCursor) -> Site {
        let snapshots = VecDeque::new();
        let kept = VecDeque::new();
        Site { durable_generation: cursor.generation, cursor, before: None, session: None, snapshots, kept }
    }

    fn is_waiting(&self) -> bool {
        self.session.is_some() && self.cursor.generation > self.durable_generation
    }

    fn completed(&mut self, epoch: Epoch, retained: usize) -> Vec<Action> {
        let was_waiting = self.is_waiting();
        while let Some((_, mark)) = self.snapshots.pop_front_if(|(of, _)| *of <= epoch) {
            // Keep only the newest read position up to the completed checkpoint: older pending checkpoints were
            // aborted.
            if self.snapshots.front().is_none_or(|(of, _)| *of > epoch) {
                self.durable_generation = self.durable_generation.max(mark.generation);
                self.kept.push_back(mark);
            }
        }

        while self.kept.len() > retained {
            self.kept.pop_front();
        }

        let Some(Session { id, received, acked, .. }) = &mut self.session else { return Vec::new() };
        let session = *id;
        let mut actions = Vec::new();
        if was_waiting && self.cursor.generation <= self.durable_generation && received.is_none() {
            actions.push(Action::Say { session, answer: Answer::Renew(self.cursor.generation) });
        }

        if self.kept.len() == retained
            && let Some(AckPosition { start, next, .. }) = self.kept.front().copied()
        {
            let now = Acked { start, next };
            if acked.replace(now) != Some(now) {
                actions.push(Action::Say { session, answer: Answer::Acked(now) });
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests;
