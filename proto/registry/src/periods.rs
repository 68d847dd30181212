//! A guard's counts by the period in which the rows were scored.
//!
//! With labels that come a week late, a rollout's first week brings only the champion's rows from before the rollout. The
//! periods let [`rollout`](crate::rollout) leave those out. Their length is a power of two, which doubles whenever there
//! are too many. So the counts stay small, and those of any subtasks and sites can be summed in any order.

use ef_proto::wire::generated::control::{Tally, TallyPeriod};

/// Maximum number of periods in a tally. A site sends all of them with each report.
const PERIODS_MAX: usize = 32;

/// The shortest period is about a second, so that subtasks count a burst of rows in the same one.
const BITS_MIN: u32 = 10;

/// At this length, all times fall into two periods.
const BITS_MAX: u32 = 63;

/// Adds rows that were scored at `time_ms`.
pub fn count(tally: &mut Tally, time_ms: i64, rows: i64, bad: i64) {
    widen(tally, BITS_MIN);
    add(&mut tally.periods, TallyPeriod { index: time_ms >> tally.period_bits, rows, bad });
    limit(tally);
}

/// Adds the periods of `other`.
pub(crate) fn merge(tally: &mut Tally, other: &Tally) {
    widen(tally, other.period_bits);
    for period in widened(other, tally.period_bits) {
        add(&mut tally.periods, period);
    }
    limit(tally);
}

pub fn clear(tally: &mut Tally) {
    (tally.periods, tally.period_bits) = (Vec::new(), 0);
}

/// Returns the tally's counts in periods of 2^`bits` ms, oldest first. `bits` is at least the tally's own.
pub(crate) fn widened(tally: &Tally, bits: u32) -> Vec<TallyPeriod> {
    let shift = bits.saturating_sub(tally.period_bits).min(BITS_MAX);
    let mut wider = Vec::new();
    tally.periods.iter().for_each(|period| add(&mut wider, TallyPeriod { index: period.index >> shift, ..*period }));
    wider
}

fn widen(tally: &mut Tally, bits: u32) {
    let bits = bits.min(BITS_MAX);
    if bits > tally.period_bits {
        (tally.periods, tally.period_bits) = (widened(tally, bits), bits);
    }
}

fn limit(tally: &mut Tally) {
    while tally.periods.len() > PERIODS_MAX && tally.period_bits < BITS_MAX {
        widen(tally, tally.period_bits + 1);
    }
}

fn add(periods: &mut Vec<TallyPeriod>, new: TallyPeriod) {
    match periods.binary_search_by_key(&new.index, |period| period.index) {
        Ok(at) => {
            let known = &mut periods[at];
            (known.rows, known.bad) = (known.rows.saturating_add(new.rows), known.bad.saturating_add(new.bad));
        }
        Err(at) => periods.insert(at, new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_are_bounded_and_do_not_depend_on_how_rows_are_split() {
        let times = || (-300..700).map(|step: i64| step.pow(3)).chain([i64::MIN, i64::MAX]);
        let counted = |times: &mut dyn Iterator<Item = i64>| {
            let mut tally = Tally::default();
            times.for_each(|time_ms| count(&mut tally, time_ms, 2, 1));
            tally
        };
        let whole = counted(&mut times());
        assert!((PERIODS_MAX / 2..=PERIODS_MAX).contains(&whole.periods.len()), "{whole:?}");
        assert_eq!(whole.periods.iter().map(|period| period.rows).sum::<i64>(), 2004);
        let mut merged = counted(&mut times().skip(320));
        merge(&mut merged, &counted(&mut times().take(320)));
        assert_eq!(merged, whole);
    }

    #[test]
    fn absurd_report_of_a_site_is_merged_without_overflow() {
        let periods = (0..100).map(|index| TallyPeriod { index: -index, rows: i64::MAX, bad: i64::MIN }).collect();
        let mut tally = Tally::default();
        count(&mut tally, 5, 1, 1);
        merge(&mut tally, &Tally { periods, period_bits: u32::MAX, ..Tally::default() });
        assert_eq!(tally.period_bits, BITS_MAX);
    }
}
