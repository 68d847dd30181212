//! Builds request bodies from rows, and the idempotency key by which a service recognises a repeated request.
//!
//! A retried request has the same key, so a service that honours the key stores the rows once, however often a response
//! is lost. After a restore the rows since the checkpoint are sent again. They get the same keys as before if they fall
//! into the same batches: a key consists of the barrier after which the batch begins, the batch's number since that
//! barrier, and its content. Batches are cut at every barrier, so only time-based flushes and a different row order
//! change the keys. Rows then arrive again under a new key: at least once, never lost.
//!
//! A part of a refused request is a request of its own: its key is that of the whole, followed by the range of its rows.
//!
//! A job never reuses a barrier number, so two rows with the same key are the same row. A job that starts without a
//! checkpoint has no barrier at first, and uses the number of its run instead: the rows of a job that was
//! started from scratch are meant to be stored again.

use crate::SubtaskContext;
use crate::delivery::DeliveryPayload;
use bytes::Bytes;
use ef_proto::connector::HttpBody;
use ef_proto::ids::Epoch;
use ef_proto::keys::hash_bytes;
use std::ops::Range;

/// The body and idempotency key of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpPayload {
    pub body: Bytes,
    pub key: String,
    /// The rows may have been sent before the job was restored; the service may still be busy with them.
    pub repeated: bool,
    /// The position of each row in `body`.
    rows: Vec<Range<usize>>,
}

impl HttpPayload {
    pub fn row(&self, row: usize) -> &[u8] {
        &self.body[self.rows[row].clone()]
    }

    /// The body and the idempotency key of a request with the rows from `first` to `last`.
    pub fn part(&self, first: usize, last: usize) -> (Bytes, String) {
        if last - first + 1 == self.rows.len() {
            return (self.body.clone(), self.key.clone());
        }
        // The part is framed like the whole: by brackets, or by a final newline.
        let opening = ..self.rows[0].start;
        let closing = self.rows[self.rows.len() - 1].end..;
        let rows = self.rows[first].start..self.rows[last].end;
        let body = [&self.body[opening], &self.body[rows], &self.body[closing]].concat();
        (body.into(), format!("{}-{first}-{last}", self.key))
    }
}

impl DeliveryPayload for HttpPayload {
    fn bytes(&self) -> usize {
        self.body.len()
    }

    fn rows(&self) -> u64 {
        self.rows.len() as u64
    }
}

/// Buffers the rows for the next HTTP request.
pub struct HttpBodyBuilder {
    kind: HttpBody,
    rows_max: u64,
    bytes_max: usize,
    body: Vec<u8>,
    rows: Vec<Range<usize>>,
    numbers: IdempotencyKeys,
    /// No barrier has arrived since the job was restored.
    restored: bool,
}

impl HttpBodyBuilder {
    /// `epoch`: the checkpoint that the job was restored from.
    pub fn new(
        kind: HttpBody,
        rows_max: u64,
        bytes_max: u64,
        place: &SubtaskContext,
        epoch: Option<Epoch>,
    ) -> HttpBodyBuilder {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let numbers = IdempotencyKeys::new(place, epoch);
        let restored = epoch.is_some();
        HttpBodyBuilder { kind, rows_max, bytes_max, body: Vec::new(), rows: Vec::new(), numbers, restored }
    }

    /// Adds a row. Returns the previous request if the row does not fit into it, and the current request if the row fills it.
    pub fn push(&mut self, row: &[u8]) -> [Option<HttpPayload>; 2] {
        let before = if !self.is_empty() && self.bytes() + row.len() + 1 > self.bytes_max { self.take() } else { None };
        match self.kind {
            HttpBody::Array => self.body.push(if self.rows.is_empty() { b'[' } else { b',' }),
            // No separator is needed: a `Row` body holds a single row, and in a `Lines` body each row is followed by a newline.
            HttpBody::Lines | HttpBody::Row => {}
        }

        self.rows.push(self.body.len()..self.body.len() + row.len());
        self.body.extend_from_slice(row);
        if self.kind == HttpBody::Lines {
            self.body.push(b'\n');
        }

        let full =
            self.rows.len() as u64 >= self.rows_max || self.bytes() >= self.bytes_max || self.kind == HttpBody::Row;
        [before, if full { self.take() } else { None }]
    }

    /// Size of the body, including its closing bracket.
    pub fn bytes(&self) -> usize {
        self.body.len() + (self.kind == HttpBody::Array) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Takes the buffered rows as a request. None: there are none.
    pub fn take(&mut self) -> Option<HttpPayload> {
        if self.is_empty() {
            return None;
        }
        let mut body = std::mem::take(&mut self.body);
        if self.kind == HttpBody::Array {
            body.push(b']');
        }
        let rows = std::mem::take(&mut self.rows);
        let key = self.numbers.key(&body);
        Some(HttpPayload { body: body.into(), key, repeated: self.restored, rows })
    }

    /// Called at a barrier, after all buffered rows were taken.
    pub fn barrier(&mut self, epoch: Epoch) {
        debug_assert!(self.is_empty(), "rows before a checkpoint barrier must be flushed before the next epoch starts");
        self.numbers.begin(epoch);
        self.restored = false;
    }
}

/// The values from which the idempotency key of each HTTP request is derived.
struct IdempotencyKeys {
    job: u64,
    /// The job's start counter. If the job started without a checkpoint, idempotency keys use it instead of the
    /// job's id until the first barrier.
    start: Option<u64>,
    subtask: u32,
    /// The epoch of the last barrier.
    epoch: u64,
    next: u64,
}

impl IdempotencyKeys {
    fn new(place: &SubtaskContext, epoch: Option<Epoch>) -> IdempotencyKeys {
        let job = format!("{}/{}", place.job, place.operator);
        let start = hash_bytes(format!("{job}/{}", place.incarnation).as_bytes());
        IdempotencyKeys {
            job: hash_bytes(job.as_bytes()),
            start: epoch.is_none().then_some(start),
            subtask: place.index,
            epoch: epoch.map_or(0, |epoch| epoch.0),
            next: 0,
        }
    }

    fn begin(&mut self, epoch: Epoch) {
        (self.start, self.epoch, self.next) = (None, epoch.0, 0);
    }

    fn key(&mut self, body: &[u8]) -> String {
        let number = self.next;
        self.next += 1;
        let IdempotencyKeys { subtask, epoch, .. } = self;
        let job = self.start.unwrap_or(self.job);
        format!("{job:016x}-{subtask}-{epoch}-{number}-{:016x}", hash_bytes(body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stdout::tests::place;

    fn batch(kind: HttpBody, rows_max: u64, bytes_max: u64) -> HttpBodyBuilder {
        HttpBodyBuilder::new(kind, rows_max, bytes_max, &place(), None)
    }

    fn bodies(batch: &mut HttpBodyBuilder, rows: &[&str]) -> Vec<String> {
        let mut requests: Vec<HttpPayload> = rows.iter().flat_map(|row| batch.push(row.as_bytes())).flatten().collect();
        requests.extend(batch.take());
        let sum: u64 = requests.iter().map(DeliveryPayload::rows).sum();
        assert_eq!(sum, rows.len() as u64);
        requests.iter().map(|request| String::from_utf8_lossy(&request.body).into_owned()).collect()
    }

    #[test]
    fn bodies_are_cut_by_rows_and_by_bytes() {
        let rows = ["{}", "{1}", "{2}", "{3}", "{4}"];
        let found = bodies(&mut batch(HttpBody::Array, 2, 1_000), &rows);
        assert_eq!(found, ["[{},{1}]", "[{2},{3}]", "[{4}]"]);
        let found = bodies(&mut batch(HttpBody::Lines, 3, 1_000), &rows);
        assert_eq!(found, ["{}\n{1}\n{2}\n", "{3}\n{4}\n"]);
        assert_eq!(bodies(&mut batch(HttpBody::Row, 1, 1_000), &rows), rows);
        let found = bodies(&mut batch(HttpBody::Array, 100, 9), &["{}", "{1}", "{123456789}", "{2}"]);
        assert_eq!(found, ["[{},{1}]", "[{123456789}]", "[{2}]"], "a large row goes alone");
    }

    #[test]
    fn part_is_framed_like_the_whole_and_has_its_own_key() {
        for (kind, expected) in [(HttpBody::Array, "[{1},{2}]"), (HttpBody::Lines, "{1}\n{2}\n")] {
            let mut batch = batch(kind, 4, 1_000);
            let whole = ["{}", "{1}", "{2}", "{3}"].iter().flat_map(|row| batch.push(row.as_bytes())).flatten().last();
            let whole = whole.expect("four rows fill it");
            assert_eq!(whole.part(1, 2), (expected.into(), format!("{}-1-2", whole.key)));
            assert_eq!(whole.part(0, 3), (whole.body.clone(), whole.key.clone()));
            assert_eq!(whole.row(3), b"{3}");
        }
    }

    #[test]
    fn same_batches_get_the_same_keys_after_a_restore() {
        let keys = |batch: &mut HttpBodyBuilder, rows: &[&str]| -> Vec<String> {
            let requests = rows.iter().flat_map(|row| batch.push(row.as_bytes())).flatten();
            requests.map(|request| request.key).collect()
        };
        let mut first = batch(HttpBody::Row, 1, 1_000);
        let before = keys(&mut first, &["{1}", "{1}", "{2}"]);
        first.barrier(Epoch(7));
        let behind = keys(&mut first, &["{1}", "{1}"]);
        let all: std::collections::BTreeSet<_> = before.iter().chain(&behind).collect();
        assert_eq!(all.len(), 5, "equal rows are not the same row");
        let mut restored = HttpBodyBuilder::new(HttpBody::Row, 1, 1_000, &place(), Some(Epoch(7)));
        assert_eq!(keys(&mut restored, &["{1}", "{1}"]), behind);
        let mut restored = HttpBodyBuilder::new(HttpBody::Row, 1, 1_000, &place(), Some(Epoch(7)));
        assert_ne!(keys(&mut restored, &["{2}"])[0], behind[0], "another row has another key");
    }

    #[test]
    fn job_started_from_scratch_gets_new_keys() {
        let first = |incarnation: u64| {
            let place = SubtaskContext { incarnation, ..place() };
            let mut batch = HttpBodyBuilder::new(HttpBody::Row, 1, 1_000, &place, None);
            let [None, Some(request)] = batch.push(b"{1}") else { panic!("a row is a request") };
            batch.barrier(Epoch(3));
            let [None, Some(behind)] = batch.push(b"{1}") else { panic!("a row is a request") };
            (request.key, behind.key)
        };
        let ((one, behind_one), (two, behind_two)) = (first(1), first(2));
        assert_ne!(one, two);
        assert_eq!(behind_one, behind_two, "barriers have numbers of their own");
    }

    #[test]
    fn only_rows_behind_a_restored_checkpoint_may_have_been_sent_before() {
        for (epoch, expected) in [(None, false), (Some(Epoch(7)), true)] {
            let mut batch = HttpBodyBuilder::new(HttpBody::Row, 1, 1_000, &place(), epoch);
            let mut repeated = || batch.push(b"{1}").into_iter().flatten().next().expect("a request").repeated;
            assert_eq!(repeated(), expected);
            batch.barrier(Epoch(8));
            assert!(!batch.push(b"{1}").into_iter().flatten().next().expect("a request").repeated);
        }
    }
}
