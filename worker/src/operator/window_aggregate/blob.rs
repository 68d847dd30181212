//! A window aggregate's non-keyed checkpoint state: version, progress, the number of rows received, and the length of a
//! key group set in words; then for each slice its end, its start and the key groups in which the store has entries for
//! it. All fields except the version are 8 bytes, little endian.
//!
//! Version 3 first lists the windows that fired early while the input was idle: their count, then each end and start.
//! It is written only if there are such windows. Version 4 has the same fields, and means that the store may have
//! deltas. Version 5 means that it may also have blocks of deltas.

use super::slice_state::TimeSpan;
use crate::error::{Error, Result};
use crate::operator::group_set::KeyGroupSet;
use crate::state::HAS_DISK_STORES;
use std::collections::BTreeSet;
use std::ops::Range;

const VERSION: u8 = 2;
const VERSION_EARLY_FIRED: u8 = 3;
const VERSION_DELTAS: u8 = 4;
const VERSION_BLOCKS: u8 = 5;
const VERSION_MAX: u8 = if HAS_DISK_STORES { VERSION_BLOCKS } else { VERSION_EARLY_FIRED };

/// The number of fields of an encoded span: its end and its start.
const SPAN_FIELDS: usize = 2;
/// A set of key groups is a bit set. This many 64-bit words hold all 65,536 possible key groups.
const WORDS_PER_SET_MAX: u64 = 1024;

/// A window aggregate's non-keyed checkpoint state.
#[derive(Debug, Default)]
pub struct WindowAggregateBlob {
    /// The time up to which the subtask had fired its windows.
    pub progress: i64,
    /// The number of rows received, which is the next row's arrival sequence number.
    pub next_sequence: u64,
    /// The windows that fired ahead of the watermark, while the input was idle.
    pub early_fired: BTreeSet<TimeSpan>,
    /// Each window slice with the key groups in which the store has entries for it, limited to the key groups being
    /// restored.
    pub slices: Vec<(TimeSpan, KeyGroupSet)>,
    pub has_deltas: bool,
    pub has_blocks: bool,
}

pub fn encode_checkpoint_blob(
    progress: i64,
    next_sequence: u64,
    early_fired: &BTreeSet<TimeSpan>,
    slices: &[(TimeSpan, &KeyGroupSet)],
    has_deltas: bool,
    has_blocks: bool,
) -> Vec<u8> {
    let mut blob = Vec::new();
    if early_fired.is_empty() && !has_deltas {
        blob.push(VERSION);
    } else {
        let delta_version = if has_blocks { VERSION_BLOCKS } else { VERSION_DELTAS };
        blob.push(if has_deltas { delta_version } else { VERSION_EARLY_FIRED });
        write_u64(early_fired.len() as u64, &mut blob);
        early_fired.iter().for_each(|window| write_span(*window, &mut blob));
    }

    let words_per_set = slices.iter().map(|(_, key_groups)| key_groups.words().len()).max().unwrap_or(0);
    write_u64(progress as u64, &mut blob);
    write_u64(next_sequence, &mut blob);
    write_u64(words_per_set as u64, &mut blob);

    for (span, key_groups) in slices {
        write_span(*span, &mut blob);
        for index in 0..words_per_set {
            write_u64(key_groups.words().get(index).copied().unwrap_or(0), &mut blob);
        }
    }
    blob
}

fn write_u64(value: u64, blob: &mut Vec<u8>) {
    blob.extend_from_slice(&value.to_le_bytes());
}

fn write_span(span: TimeSpan, blob: &mut Vec<u8>) {
    write_u64(span.end as u64, blob);
    write_u64(span.start as u64, blob);
}

impl WindowAggregateBlob {
    /// Records that each stored slice may have entries in any of these key groups, because its keys were migrated.
    pub fn spread_over_key_groups(&mut self, key_groups: &Range<u16>) {
        let mut all_groups = KeyGroupSet::default();
        key_groups.clone().for_each(|group| all_groups.insert(group));

        self.slices.retain(|(_, stored)| !stored.is_empty());
        self.slices.iter_mut().for_each(|(_, stored)| stored.clone_from(&all_groups));
    }
}

/// Decodes a blob, keeping only these key groups for each slice.
pub fn decode_checkpoint_blob(blob: &[u8], key_groups: &Range<u16>) -> Result<WindowAggregateBlob> {
    try_decode_blob(blob, key_groups)
        .ok_or_else(|| Error::corrupt("the state of a window aggregate has an unknown format"))
}

fn try_decode_blob(blob: &[u8], key_groups: &Range<u16>) -> Option<WindowAggregateBlob> {
    let [version @ VERSION..=VERSION_MAX, body @ ..] = blob else { return None };
    let (encoded_fields, []) = body.as_chunks::<8>() else { return None };
    let fields: Vec<u64> = encoded_fields.iter().map(|field| u64::from_le_bytes(*field)).collect();
    let mut remaining = fields.as_slice();

    let mut early_fired = BTreeSet::new();
    if *version >= VERSION_EARLY_FIRED {
        let window_count = *remaining.split_off_first()?;
        for _ in 0..window_count {
            early_fired.insert(decode_span(remaining.split_off(..SPAN_FIELDS)?));
        }
    }

    let progress = *remaining.split_off_first()? as i64;
    let next_sequence = *remaining.split_off_first()?;
    let slices = decode_slices(remaining, key_groups)?;
    Some(WindowAggregateBlob {
        progress,
        next_sequence,
        early_fired,
        slices,
        has_deltas: *version >= VERSION_DELTAS,
        has_blocks: *version >= VERSION_BLOCKS,
    })
}

fn decode_slices(mut remaining: &[u64], key_groups: &Range<u16>) -> Option<Vec<(TimeSpan, KeyGroupSet)>> {
    let words_per_set = *remaining.split_off_first()?;
    if words_per_set > WORDS_PER_SET_MAX {
        return None;
    }

    let mut slices = Vec::new();
    while !remaining.is_empty() {
        let span = decode_span(remaining.split_off(..SPAN_FIELDS)?);
        let words = remaining.split_off(..words_per_set as usize)?;
        slices.push((span, KeyGroupSet::from_words(words, key_groups.clone())));
    }
    Some(slices)
}

fn decode_span(fields: &[u64]) -> TimeSpan {
    TimeSpan { end: fields[0] as i64, start: fields[1] as i64 }
}
