//! The state machine that sends a site's log of rows to the parent site. No I/O. It decides what the site sends, and
//! which part of its log may be deleted.
//!
//! The handshake (Hello) identifies the log by its generation, a fencing token that the parent assigns with
//! [`Answer::Renew`], and by its history: the job starts that wrote it, each with its first record.
//!
//! Only committed records are sent: [`Event::Committed`] arrives when a checkpoint of the site is complete. Records are
//! released only by [`Answer::Acked`], which means that no retained checkpoint of the parent needs them. Mere receipt
//! only frees the flow-control window. The driver must not pass in answers from an earlier connection.

use super::WINDOW_BYTES;
use super::history::find_divergence_point;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Acked, Hello, Start};

/// An input of the state machine that sends rows to the parent site: a change of the connection or the log, or a reply
/// of the parent.
#[derive(Clone, Debug)]
pub enum Event {
    /// The site is connected. `first`: the oldest record of the log.
    Connected {
        first: u64,
    },
    Disconnected,
    /// The log of outgoing rows now begins at this record. Older records were deleted, perhaps before they were sent.
    Truncated(u64),
    /// A completed checkpoint covers all log records below this number, so they may be sent.
    Committed(u64),
    Answered(Answer),
    /// The requested chunk of log records was sent to the parent site.
    Sent {
        end: u64,
        bytes: u64,
    },
}

/// An I/O action requested by the state machine that sends rows to the parent site.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    SendHello(Hello),
    /// Persist the log's generation (fencing token) and its history of job starts. They must be durable before the
    /// following actions run.
    PersistIdentity {
        generation: u64,
        starts: Vec<Start>,
    },
    /// Send the chunk of the log that begins with this record number, then report [`Event::Sent`].
    Send(u64),
    /// Log records below this number can be deleted.
    Release(u64),
    /// The parent site needs this log record, which was already deleted. Connect again later.
    Gap(u64),
    /// The parent site now accepts rows under this site's name from another log, and has fenced this one. Connect again
    /// later.
    Fenced(u64),
}

/// The state of the connection on which rows are sent to the parent site.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Offline,
    /// The site has sent its Hello message, and waits for the record at which to resume.
    Handshaking,
    /// `sent_bytes - taken_bytes` are in flight: sent on this connection, and not yet read by the parent site.
    Sending {
        next: u64,
        sent_bytes: u64,
        taken_bytes: u64,
        /// An [`Action::Send`] waits for its [`Event::Sent`].
        is_sending: bool,
    },
}

/// The state machine that sends a site's log of rows to the parent site: decides which records are sent, and which may
/// be deleted.
#[derive(Debug)]
pub struct BridgeSender {
    stream: String,
    site: String,
    generation: u64,
    starts: Vec<Start>,
    /// The number of the log's oldest record.
    first: u64,
    /// The records before this number are covered by a completed checkpoint.
    committed_end: u64,
    /// The end of the committed records, as reported to the parent site in the last Hello message.
    announced_end: u64,
    /// The records before this number may be deleted.
    released: u64,
    phase: Phase,
}

impl BridgeSender {
    /// `starts`: the log's history, one entry per start of the job, including the current one.
    pub fn new(stream: &str, site: &str, generation: u64, starts: Vec<Start>, committed_end: u64) -> BridgeSender {
        assert!(!starts.is_empty(), "a log's history has at least one job start");

        BridgeSender {
            stream: stream.to_owned(),
            site: site.to_owned(),
            generation,
            starts,
            first: 0,
            committed_end,
            announced_end: committed_end,
            released: 0,
            phase: Phase::Offline,
        }
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        match (event, &mut self.phase) {
            (Event::Committed(end), _) => self.committed_end = end,
            (Event::Connected { first }, _) => {
                self.first = first;
                actions.push(self.start_handshake());
            }
            (Event::Disconnected, phase) => *phase = Phase::Offline,
            (Event::Truncated(first), phase) => {
                self.first = first;

                // Records were deleted before they were sent. Repeat the handshake (Hello), so that the parent site
                // answers where to continue.
                if matches!(phase, Phase::Sending { next, .. } if *next < first) {
                    actions.push(self.start_handshake());
                }
            }
            (Event::Sent { end, bytes }, Phase::Sending { next, sent_bytes, is_sending, .. }) => {
                *next = end;
                *is_sending = false;
                *sent_bytes += bytes;
            }
            (Event::Answered(answer), _) => self.handle_answer(answer, &mut actions),
            // Ignore the completion of a send that began on a connection which has since been lost.
            (Event::Sent { .. }, Phase::Offline | Phase::Handshaking) => {}
        }

        self.send_next_chunk_if_window_allows(&mut actions);
        actions
    }

    fn send_next_chunk_if_window_allows(&mut self, actions: &mut Vec<Action>) {
        let Phase::Sending { next, sent_bytes, taken_bytes, is_sending } = &mut self.phase else { return };
        if *is_sending {
            return;
        }

        let is_committed = *next < self.committed_end;
        let bytes_in_flight = sent_bytes.saturating_sub(*taken_bytes);
        if is_committed && bytes_in_flight < WINDOW_BYTES {
            *is_sending = true;
            actions.push(Action::Send(*next));
        }
    }

    fn handle_answer(&mut self, answer: Answer, actions: &mut Vec<Action>) {
        match (answer, &mut self.phase) {
            // The record that the parent site requests was deleted after the handshake (Hello) had announced it.
            (Answer::Resume(next), Phase::Handshaking) if next < self.first => actions.push(self.start_handshake()),
            (Answer::Resume(next), phase @ Phase::Handshaking) => {
                *phase = Phase::Sending { next, sent_bytes: 0, taken_bytes: 0, is_sending: false };
            }
            (Answer::Renew(generation), Phase::Handshaking) if generation > self.generation => {
                // Mark the log as rewritten from the end that the handshake (Hello) reported: if the disk had lost
                // later records, their numbers would be reused for other rows.
                let last_id = self.starts.last().map_or(0, |start| start.id);
                self.starts.push(Start { id: last_id.wrapping_add(1), from: self.announced_end });
                self.generation = generation;
                actions.extend([self.build_persist_action(), self.start_handshake()]);
            }
            (Answer::Gap(next), Phase::Handshaking) => actions.push(Action::Gap(next)),
            (Answer::Fenced(generation), phase @ Phase::Handshaking) if generation > self.generation => {
                *phase = Phase::Offline;
                actions.push(Action::Fenced(generation));
            }
            (Answer::TakenBytes(bytes), Phase::Sending { taken_bytes, .. }) => *taken_bytes = bytes.max(*taken_bytes),
            (Answer::Acked(ack), _) => self.release_acknowledged_records(ack, actions),
            // Ignore a repeated or late answer of the parent site.
            (Answer::Resume(_) | Answer::Renew(_) | Answer::Gap(_) | Answer::Fenced(_) | Answer::TakenBytes(_), _) => {}
            // Only a subscriber of a broadcast table gets these.
            (Answer::Table(_), _) => {}
        }
    }

    fn release_acknowledged_records(&mut self, ack: Acked, actions: &mut Vec<Action>) {
        // An acknowledgement for an unknown job start refers to another version of the log.
        let Some(start_index) = self.starts.iter().position(|start| start.id == ack.start) else { return };

        // Drop the older job starts from the log's history: no checkpoint of the parent site needs them any more.
        self.starts.drain(..start_index);

        // The acknowledgement does not cover records that a later job start has rewritten.
        let acknowledged_history = &self.starts[..1];
        let released = find_divergence_point(&self.starts, acknowledged_history, ack.next).min(self.committed_end);
        if released > self.released {
            self.released = released;
            actions.push(Action::Release(released));
        }

        // Persist the shortened history only after old records are released, which frees the disk space for writing it.
        if start_index > 0 {
            actions.push(self.build_persist_action());
        }
    }

    fn build_persist_action(&self) -> Action {
        Action::PersistIdentity { generation: self.generation, starts: self.starts.clone() }
    }

    fn start_handshake(&mut self) -> Action {
        self.phase = Phase::Handshaking;
        self.announced_end = self.committed_end;

        Action::SendHello(Hello {
            stream: self.stream.clone(),
            site: self.site.clone(),
            generation: self.generation,
            starts: self.starts.clone(),
            first: self.first,
            end: self.committed_end,
            // The thread that sends this message fills in the other fields.
            silent: Vec::new(),
            forbids_rewind: false,
        })
    }
}
