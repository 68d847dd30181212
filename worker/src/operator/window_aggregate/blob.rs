//! A window aggregate's non-keyed checkpoint state: version, progress, the number of rows received, and the length of a
//! key group set in words; then for each slice its end, its start and the key groups in which the store has entries for
//! it. All fields except the version are 8 bytes, little endian.
//!
//! Version 3 first lists the windows that fired early while the input was idle: their count, then each end and start.
//! It is written only if there are such windows.

use super::pane::SliceSpan;
use crate::error::{Error, Result};
use crate::operator::group_set::KeyGroupSet;
use std::collections::BTreeSet;
use std::ops::Range;

const VERSION: u8 = 2;
const WITH_SHOWN: u8 = 3;

/// A window aggregate's non-keyed checkpoint state.
#[derive(Debug, Default)]
pub struct WindowAggregateBlob {
    pub progress: i64,
    pub arrived: u64,
    pub shown: BTreeSet<SliceSpan>,
    /// Each window slice with the key groups in which the store has entries for it, limited to the key groups being restored.
    pub slices: Vec<(SliceSpan, KeyGroupSet)>,
}

pub fn write(
    progress: i64,
    arrived: u64,
    shown: &BTreeSet<SliceSpan>,
    slices: &[(SliceSpan, &KeyGroupSet)],
) -> Vec<u8> {
    let words = slices.iter().map(|(_, stored)| stored.words().len()).max().unwrap_or(0);
    let mut blob = vec![if shown.is_empty() { VERSION } else { WITH_SHOWN }];
    let mut put = |number: u64| blob.extend_from_slice(&number.to_le_bytes());
    if !shown.is_empty() {
        put(shown.len() as u64);
        shown.iter().for_each(|(end, start)| [*end, *start].into_iter().for_each(|time| put(time as u64)));
    }

    put(progress as u64);
    put(arrived);
    put(words as u64);
    for ((end, start), stored) in slices {
        put(*end as u64);
        put(*start as u64);
        (0..words).for_each(|i| put(stored.words().get(i).copied().unwrap_or(0)));
    }
    blob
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

pub fn parse(blob: &[u8], range: &Range<u16>) -> Result<WindowAggregateBlob> {
    let broken = || Error::corrupt("the state of a window aggregate has an unknown format");
    let [version @ (VERSION | WITH_SHOWN), rest @ ..] = blob else { return Err(broken()) };
    let (numbers, []) = rest.as_chunks::<8>() else { return Err(broken()) };
    let numbers: Vec<u64> = numbers.iter().map(|number| u64::from_le_bytes(*number)).collect();
    let (shown, numbers) = match (*version, numbers.as_slice()) {
        (WITH_SHOWN, [count, rest @ ..]) => {
            let times = usize::try_from(*count).ok().and_then(|count| count.checked_mul(2)).ok_or_else(broken)?;
            rest.split_at_checked(times).ok_or_else(broken)?
        }
        (_, numbers) => (&[][..], numbers),
    };

    let [progress, arrived, words, slices @ ..] = numbers else { return Err(broken()) };
    let width = usize::try_from(*words).ok().filter(|words| *words <= 1024).ok_or_else(broken)? + 2;
    if slices.len() % width != 0 {
        return Err(broken());
    }

    let span = |times: &[u64]| (times[0] as i64, times[1] as i64);
    let slice = |slice: &[u64]| (span(slice), KeyGroupSet::from_words(&slice[2..], range.clone()));
    Ok(WindowAggregateBlob {
        progress: *progress as i64,
        arrived: *arrived,
        shown: shown.chunks_exact(2).map(span).collect(),
        slices: slices.chunks_exact(width).map(slice).collect(),
    })
}
