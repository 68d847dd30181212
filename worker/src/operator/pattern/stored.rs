//! Encodes a key's `MATCH_RECOGNIZE` state: its buffered rows, its runs (partial matches), and the completed matches
//! that are held back. A path is a match's first row and its row count for each pattern variable.
//!
//! Header: −1 (i64), version (u8), kind (u8), whether a match is held (u8), WITHIN (i64 ms, −1 for none). Rows: the
//! first one's number (u64), their count (u32), then each one's time (i64) and length-prefixed bytes. The rest depends
//! on the kind.
//!
//! Version 1 had no header and stored a variable for each row of a run. It starts with a row number, which is never −1.

use super::individual_runs::{IndividualPartialMatches, PartialMatch, RunAggregateStates};
use super::rows::{BufferedPatternRow, MatchPath, PatternRowBuffer};
use super::runs::{PartialMatchStorage, PatternKeyState};
use crate::error::{Error, Result};
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_bytes, take_i64, take_slice, take_u32};
use std::collections::{BTreeMap, VecDeque};

const HEADER_MARKER: i64 = -1;
const VERSION: u8 = 2;
const NO_WITHIN: i64 = -1;

/// Each row also has a bit mask (u64) of the variables that it satisfies, from which the runs are rebuilt.
const ROWS_ONLY_KIND: u8 = 0;
/// The runs and the completed matches follow the rows. Used if a condition reads earlier rows.
const INDIVIDUAL_KIND: u8 = 1;
/// Laid out like [`INDIVIDUAL_KIND`], for state that was restored from version 1 and has not been converted yet.
const VERSION_1_KIND: u8 = 2;

fn take_byte(bytes: &mut &[u8]) -> Result<u8> {
    bytes
        .split_off_first()
        .copied()
        .ok_or_else(|| Error::corrupt("the state of a MATCH_RECOGNIZE pattern is cut short"))
}

impl KeyedStateEntry for PatternKeyState {
    const OWNER: &'static str = "MATCH_RECOGNIZE";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        let kind = match &self.storage {
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly | PartialMatchStorage::Grouped(..) => {
                ROWS_ONLY_KIND
            }
            PartialMatchStorage::Individual(..) => INDIVIDUAL_KIND,
            PartialMatchStorage::Version1(..) => VERSION_1_KIND,
        };
        out.extend_from_slice(&HEADER_MARKER.to_le_bytes());
        out.extend_from_slice(&[VERSION, kind, u8::from(self.has_held_match)]);
        out.extend_from_slice(&self.within_ms.map_or(NO_WITHIN, |ms| ms as i64).to_le_bytes());

        encode_rows(&self.rows, kind, out);
        if let PartialMatchStorage::Individual(runs, completed) | PartialMatchStorage::Version1(runs, completed) =
            &self.storage
        {
            encode_runs(runs, out);
            out.extend_from_slice(&(completed.len() as u32).to_le_bytes());
            for path in completed.values() {
                encode_path(path, out);
            }
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<PatternKeyState> {
        let marker_or_first_row = take_i64(bytes)?;
        if marker_or_first_row != HEADER_MARKER {
            return decode_version_1(marker_or_first_row as u64, bytes);
        }

        let version = take_byte(bytes)?;
        let kind = take_byte(bytes)?;
        if version != VERSION || kind > VERSION_1_KIND {
            return Err(Error::corrupt("the state of a MATCH_RECOGNIZE pattern has an unknown format"));
        }

        let has_held_match = take_byte(bytes)? != 0;
        let within_ms = u64::try_from(take_i64(bytes)?).ok();
        let rows = decode_rows(kind, bytes)?;

        if kind == ROWS_ONLY_KIND {
            return Ok(PatternKeyState { rows, storage: PartialMatchStorage::RowsOnly, within_ms, has_held_match });
        }

        let runs = decode_runs(bytes)?;
        let completed = decode_completed_matches(bytes)?;
        let storage = if kind == INDIVIDUAL_KIND {
            PartialMatchStorage::Individual(runs, completed)
        } else {
            PartialMatchStorage::Version1(runs, completed)
        };
        Ok(PatternKeyState { rows, storage, within_ms, has_held_match })
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        // This calls the inherent method of the same name.
        self.heap_bytes()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        self.next_expiry_ms()
    }
}

/// Partial matches that were merged or parked are written one by one, like the others.
fn encode_runs(runs: &IndividualPartialMatches, out: &mut Vec<u8>) {
    out.extend_from_slice(&(runs.count_paths() as u32).to_le_bytes());
    runs.for_each_run(|run| {
        for path in run.all_merged_paths() {
            out.push(u8::from(run.is_waiting));
            encode_path(&path, out);
            out.extend_from_slice(&(run.aggregate_states.len() as u32).to_le_bytes());
            for state in &run.aggregate_states {
                put_bytes(state, out);
            }
        }
    });
}

fn encode_rows(rows: &PatternRowBuffer, kind: u8, out: &mut Vec<u8>) {
    out.extend_from_slice(&rows.first_row_number.to_le_bytes());
    out.extend_from_slice(&(rows.len() as u32).to_le_bytes());
    for BufferedPatternRow { time_ms, variable_mask, bytes } in rows.iter() {
        out.extend_from_slice(&time_ms.to_le_bytes());
        put_bytes(bytes, out);
        if kind == ROWS_ONLY_KIND {
            out.extend_from_slice(&variable_mask.to_le_bytes());
        }
    }
}

fn decode_rows(kind: u8, bytes: &mut &[u8]) -> Result<PatternRowBuffer> {
    let mut rows = PatternRowBuffer::starting_at(take_i64(bytes)? as u64);
    for _ in 0..take_u32(bytes)? {
        let time_ms = take_i64(bytes)?;
        let row = take_slice(bytes)?.into();
        rows.push(BufferedPatternRow {
            time_ms,
            variable_mask: if kind == ROWS_ONLY_KIND { take_i64(bytes)? as u64 } else { 0 },
            bytes: row,
        });
    }
    Ok(rows)
}

fn decode_runs(bytes: &mut &[u8]) -> Result<IndividualPartialMatches> {
    let mut runs = VecDeque::new();
    for _ in 0..take_u32(bytes)? {
        let is_waiting = take_byte(bytes)? != 0;
        let path = decode_path(bytes)?;
        let aggregate_states = decode_aggregate_states(bytes)?;
        runs.push_back(PartialMatch::new(path, aggregate_states, is_waiting));
    }
    Ok(IndividualPartialMatches::new(runs))
}

fn decode_completed_matches(bytes: &mut &[u8]) -> Result<BTreeMap<u64, MatchPath>> {
    let mut completed = BTreeMap::new();
    for _ in 0..take_u32(bytes)? {
        let path = decode_path(bytes)?;
        completed.insert(path.start, path);
    }
    Ok(completed)
}

fn decode_aggregate_states(bytes: &mut &[u8]) -> Result<RunAggregateStates> {
    let count = take_u32(bytes)?;
    (0..count).map(|_| take_bytes(bytes)).collect()
}

fn encode_path(path: &MatchPath, out: &mut Vec<u8>) {
    out.extend_from_slice(&path.start.to_le_bytes());
    out.extend_from_slice(&(path.variable_counts.len() as u32).to_le_bytes());
    for (variable, count) in &path.variable_counts {
        out.push(*variable);
        out.extend_from_slice(&count.to_le_bytes());
    }
}

fn decode_path(bytes: &mut &[u8]) -> Result<MatchPath> {
    let start = take_i64(bytes)? as u64;
    let parts = (0..take_u32(bytes)?).map(|_| Ok((take_byte(bytes)?, take_u32(bytes)?))).collect::<Result<_>>()?;
    Ok(MatchPath { start, variable_counts: parts })
}

/// Decodes the version 1 format, after its first row number.
fn decode_version_1(first_row: u64, bytes: &mut &[u8]) -> Result<PatternKeyState> {
    let within = take_i64(bytes)?;
    let mut rows = PatternRowBuffer::starting_at(first_row);
    for _ in 0..take_u32(bytes)? {
        rows.push(BufferedPatternRow { time_ms: take_i64(bytes)?, variable_mask: 0, bytes: take_slice(bytes)?.into() });
    }

    let mut runs = VecDeque::new();
    let mut completed = BTreeMap::new();
    for _ in 0..take_u32(bytes)? {
        // Skip the row count of the last pattern variable: it can be derived from the rest of the stored match.
        take_u32(bytes)?;
        runs.push_back(decode_version_1_run(bytes)?);
    }

    for _ in 0..take_u32(bytes)? {
        let PartialMatch { path, .. } = decode_version_1_run(bytes)?;
        completed.entry(path.start).or_insert(path);
    }

    // State format version 1 kept a completed match among the partial ones until it was emitted, so remove those here.
    runs.retain(|run: &PartialMatch| !completed.contains_key(&run.path.start));
    let within_ms = u64::try_from(within).ok();
    let has_held_match = !completed.is_empty();
    Ok(PatternKeyState {
        rows,
        storage: PartialMatchStorage::Version1(IndividualPartialMatches::new(runs), completed),
        within_ms,
        has_held_match,
    })
}

fn decode_version_1_run(bytes: &mut &[u8]) -> Result<PartialMatch> {
    let mut path = MatchPath::starting_at(take_i64(bytes)? as u64);
    for variable in take_slice(bytes)? {
        path.push_row(*variable);
    }
    let is_waiting = false;
    Ok(PartialMatch::new(path, decode_aggregate_states(bytes)?, is_waiting))
}
