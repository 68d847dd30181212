//! The encoding of a key's pattern state: −1 (i64), version (u8), kind (u8), whether a match is pending (u8), WITHIN
//! (i64 ms, −1 for none), the first row's number (u64), the row count (u32), then each row: its time (i64) and its
//! bytes with a u32 length prefix. If all conditions read only the current row, each row also has its variable bits
//! (u64) and the partial matches (runs) are rebuilt from the rows. Otherwise the runs and the pending matches follow.
//!
//! Version 1 had no header and stored a variable for each row of a run. It starts with a row number, which is never −1.

use super::individual_runs::{IndividualPartialMatches, PartialMatch};
use super::rows::{BufferedPatternRow, MatchPath, PatternRowBuffer};
use super::runs::{PartialMatchStorage, PatternKeyState};
use crate::error::{Error, Result};
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_bytes, take_i64, take_slice, take_u32};
use std::collections::{BTreeMap, VecDeque};

const HEAD: i64 = -1;
const VERSION: u8 = 2;

const ROWS: u8 = 0;
const APART: u8 = 1;
const EARLIER: u8 = 2;

fn take_byte(bytes: &mut &[u8]) -> Result<u8> {
    bytes
        .split_off_first()
        .copied()
        .ok_or_else(|| Error::corrupt("the state of a MATCH_RECOGNIZE pattern is cut short"))
}

impl KeyedStateEntry for PatternKeyState {
    const OWNER: &'static str = "MATCH_RECOGNIZE";

    fn put(&self, out: &mut Vec<u8>) {
        let (kind, lists) = match &self.kind {
            PartialMatchStorage::New | PartialMatchStorage::Rows | PartialMatchStorage::Together(..) => (ROWS, None),
            PartialMatchStorage::Apart(runs, done) => (APART, Some((runs, done))),
            PartialMatchStorage::Earlier(runs, done) => (EARLIER, Some((runs, done))),
        };
        out.extend_from_slice(&HEAD.to_le_bytes());
        out.extend_from_slice(&[VERSION, kind, u8::from(self.is_awaited)]);
        out.extend_from_slice(&self.within_ms.map_or(-1, |ms| ms as i64).to_le_bytes());
        out.extend_from_slice(&self.rows.first.to_le_bytes());
        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for BufferedPatternRow { time_ms, fits, bytes } in self.rows.iter() {
            out.extend_from_slice(&time_ms.to_le_bytes());
            put_bytes(bytes, out);
            if kind == ROWS {
                out.extend_from_slice(&fits.to_le_bytes());
            }
        }

        let Some((runs, done)) = lists else { return };
        let each: Vec<(&PartialMatch, MatchPath)> =
            runs.iter().flat_map(|run| run.paths().map(move |path| (run, path))).collect();
        out.extend_from_slice(&(each.len() as u32).to_le_bytes());
        for (PartialMatch { sums, waits, .. }, path) in each {
            out.push(u8::from(*waits));
            put_path(&path, out);
            out.extend_from_slice(&(sums.len() as u32).to_le_bytes());
            sums.iter().for_each(|sum| put_bytes(sum, out));
        }

        out.extend_from_slice(&(done.len() as u32).to_le_bytes());
        done.values().for_each(|path| put_path(path, out));
    }

    fn get(bytes: &mut &[u8]) -> Result<PatternKeyState> {
        let first = take_i64(bytes)?;
        if first != HEAD {
            return earlier(first as u64, bytes);
        }

        let version = take_byte(bytes)?;
        let kind = take_byte(bytes)?;
        if version != VERSION || kind > EARLIER {
            return Err(Error::corrupt("the state of a MATCH_RECOGNIZE pattern has an unknown format"));
        }

        let is_awaited = take_byte(bytes)? != 0;
        let within_ms = u64::try_from(take_i64(bytes)?).ok();
        let mut rows = PatternRowBuffer::begin(take_i64(bytes)? as u64);
        for _ in 0..take_u32(bytes)? {
            let time_ms = take_i64(bytes)?;
            let row = take_slice(bytes)?.into();
            rows.push(BufferedPatternRow {
                time_ms,
                fits: if kind == ROWS { take_i64(bytes)? as u64 } else { 0 },
                bytes: row,
            });
        }

        if kind == ROWS {
            return Ok(PatternKeyState { rows, kind: PartialMatchStorage::Rows, within_ms, is_awaited });
        }

        let mut runs = VecDeque::new();
        let mut done = BTreeMap::new();
        for _ in 0..take_u32(bytes)? {
            let waits = take_byte(bytes)? != 0;
            let path = take_path(bytes)?;
            let sums = (0..take_u32(bytes)?).map(|_| take_bytes(bytes)).collect::<Result<_>>()?;
            runs.push_back(PartialMatch::new(path, sums, waits));
        }

        for _ in 0..take_u32(bytes)? {
            let path = take_path(bytes)?;
            done.insert(path.start, path);
        }

        let runs = IndividualPartialMatches::new(runs);
        let kind = if kind == APART {
            PartialMatchStorage::Apart(runs, done)
        } else {
            PartialMatchStorage::Earlier(runs, done)
        };
        Ok(PatternKeyState { rows, kind, within_ms, is_awaited })
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms()
    }
}

fn put_path(path: &MatchPath, out: &mut Vec<u8>) {
    out.extend_from_slice(&path.start.to_le_bytes());
    out.extend_from_slice(&(path.parts.len() as u32).to_le_bytes());
    for (variable, count) in &path.parts {
        out.push(*variable);
        out.extend_from_slice(&count.to_le_bytes());
    }
}

fn take_path(bytes: &mut &[u8]) -> Result<MatchPath> {
    let start = take_i64(bytes)? as u64;
    let parts = (0..take_u32(bytes)?).map(|_| Ok((take_byte(bytes)?, take_u32(bytes)?))).collect::<Result<_>>()?;
    Ok(MatchPath { start, parts })
}

/// Decodes the version 1 format, after its first row number.
fn earlier(first: u64, bytes: &mut &[u8]) -> Result<PatternKeyState> {
    let within = take_i64(bytes)?;
    let mut rows = PatternRowBuffer::begin(first);
    for _ in 0..take_u32(bytes)? {
        rows.push(BufferedPatternRow { time_ms: take_i64(bytes)?, fits: 0, bytes: take_slice(bytes)?.into() });
    }

    let run = |bytes: &mut &[u8]| {
        let mut path = MatchPath::begin(take_i64(bytes)? as u64);
        take_bytes(bytes)?.iter().for_each(|variable| path.push(*variable));
        let sums = (0..take_u32(bytes)?).map(|_| take_bytes(bytes)).collect::<Result<_>>()?;
        Ok::<_, Error>(PartialMatch::new(path, sums, false))
    };

    let mut runs = VecDeque::new();
    let mut done = BTreeMap::new();
    for _ in 0..take_u32(bytes)? {
        // Skip the row count of the last pattern variable: it can be derived from the rest of the stored match.
        take_u32(bytes)?;
        runs.push_back(run(bytes)?);
    }

    for _ in 0..take_u32(bytes)? {
        let PartialMatch { path, .. } = run(bytes)?;
        done.entry(path.start).or_insert(path);
    }

    // State format version 1 kept a completed match among the partial ones until it was emitted, so remove those here.
    runs.retain(|run: &PartialMatch| !done.contains_key(&run.path.start));
    let within_ms = u64::try_from(within).ok();
    let is_awaited = !done.is_empty();
    Ok(PatternKeyState {
        rows,
        kind: PartialMatchStorage::Earlier(IndividualPartialMatches::new(runs), done),
        within_ms,
        is_awaited,
    })
}
