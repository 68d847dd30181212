//! The wide gaps between the stored values of a split set without retractions.
//!
//! Ids and times ascend within a file or partition, but a source reads several in turns. All but one of these sequences
//! then grow into a gap, as a single one does after an outlier. A value in a gap needs no lookup, and may be written in
//! a page, because no page spans a gap. Any gap may be forgotten at any time, which only costs lookups.
//!
//! Encoding: the idle writes (u8), the number of gaps (u8), and for each the four values before it and the one after.

use super::entries::SetValue;
use super::rules::SetRules;
use crate::error::Result;
use crate::operator::accumulate::value_types::read_bytes;
use std::ops::Range;

/// With this many values before a gap, slight disorder needs no lookup either.
const PRECEDING_VALUES: usize = 4;
/// Gaps do not pay for their bytes if none gets a page in this many writes.
const IDLE_WRITES_MAX: u8 = 16;
/// Longer strings would make a set's summary too large.
const VALUE_HEAP_BYTES_MAX: usize = 80;
/// About this many distances between neighbours estimate their median.
const SAMPLED_DISTANCES: usize = 32;

struct Gap<V> {
    /// All stored values from the first of these up to the gap, in order. The first may be repeated.
    preceding: [V; PRECEDING_VALUES],
    following: V,
}

impl<V> Gap<V> {
    fn iter_values(&self) -> impl Iterator<Item = &V> {
        self.preceding.iter().chain([&self.following])
    }
}

/// The gaps of one set as of its last write, in the order of [`SetValue::compare_shortest_first`].
#[derive(Default)]
pub struct SetGaps<V> {
    gaps: Vec<Gap<V>>,
    /// The number of writes since any gap got a page.
    idle_writes: u8,
    value_heap_bytes: usize,
}

impl<V: SetValue> SetGaps<V> {
    pub fn is_empty(&self) -> bool {
        self.gaps.is_empty()
    }

    /// Whether the store has this value. None if that takes a lookup.
    #[inline]
    pub fn check_stored(&self, value: &V) -> Option<bool> {
        let index = self.gaps.partition_point(|gap| gap.following.compare_shortest_first(value).is_le());
        let mut orders = self.gaps.get(index)?.preceding.iter().map(|stored| stored.compare_shortest_first(value));
        orders.rfind(|order| order.is_le()).map(std::cmp::Ordering::is_eq)
    }

    /// Records the sorted values that are being added to the store. Returns the ascending ranges of those to write in
    /// pages. A page must not cross the end of a range.
    pub fn record_write(&mut self, values: &[&V], stored_max: Option<&V>, rules: &SetRules) -> Vec<Range<usize>> {
        let SetGaps { gaps: old_gaps, idle_writes, .. } = std::mem::take(self);
        let mut update = GapUpdate {
            rules,
            free_gap_count: rules.gaps_max(values.len()).saturating_sub(old_gaps.len()),
            gaps: Vec::with_capacity(old_gaps.len()),
            paged_ranges: Vec::new(),
        };

        let had_gaps = !old_gaps.is_empty();
        for gap in old_gaps {
            let [first, .., last] = &gap.preceding;
            let preceding_start = count_up_to(values, first);
            if values.get(preceding_start).is_none_or(|value| value.compare_shortest_first(&gap.following).is_gt()) {
                update.gaps.push(gap);
                continue;
            }

            let start = count_up_to(values, last);
            let mut preceding: Vec<&V> = gap.preceding.iter().collect();
            preceding.extend_from_slice(&values[preceding_start..start]);
            preceding.sort_unstable_by(|left, right| left.compare_shortest_first(right));

            let added = &values[start..count_up_to(values, &gap.following)];
            update.divide_span(&Span { preceding: &preceding, added, start, gap: Some(&gap) });
        }

        let is_idle = had_gaps && update.paged_ranges.is_empty();
        let idle_writes = if is_idle { idle_writes.saturating_add(1) } else { 0 };

        let start = stored_max.map_or(0, |stored_max| count_up_to(values, stored_max));
        update.divide_span(&Span { preceding: stored_max.as_slice(), added: &values[start..], start, gap: None });
        if idle_writes < IDLE_WRITES_MAX {
            *self = SetGaps::from_gaps(update.gaps, idle_writes);
        }
        update.paged_ranges
    }

    fn from_gaps(mut gaps: Vec<Gap<V>>, idle_writes: u8) -> SetGaps<V> {
        gaps.shrink_to_fit();
        SetGaps { value_heap_bytes: gaps.iter().flat_map(Gap::iter_values).map(V::heap_bytes).sum(), gaps, idle_writes }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.idle_writes);
        out.push(u8::try_from(self.gaps.len()).expect("the rules limit the number of gaps"));
        self.gaps.iter().flat_map(Gap::iter_values).for_each(|value| value.encode(out));
    }

    pub fn decode(input: &mut &[u8]) -> Result<SetGaps<V>> {
        let [idle_writes, gap_count] = read_bytes(input)?;
        let mut gaps = Vec::with_capacity(gap_count.into());
        for _ in 0..gap_count {
            let preceding = [V::decode(input)?, V::decode(input)?, V::decode(input)?, V::decode(input)?];
            gaps.push(Gap { preceding, following: V::decode(input)? });
        }
        Ok(SetGaps::from_gaps(gaps, idle_writes))
    }

    pub fn heap_bytes(&self) -> usize {
        self.gaps.capacity() * size_of::<Gap<V>>() + self.value_heap_bytes
    }
}

fn count_up_to<V: SetValue>(values: &[&V], bound: &V) -> usize {
    values.partition_point(|value| value.compare_shortest_first(bound).is_le())
}

/// A gap, or the range after all stored values, with the values that a write adds to it. Cut `i` is the space before
/// `added[i]`, and the last cut is the one after all of them.
struct Span<'a, V> {
    /// The set's last values before the span, with none missing.
    preceding: &'a [&'a V],
    added: &'a [&'a V],
    /// The index of the first added value among all that are written.
    start: usize,
    gap: Option<&'a Gap<V>>,
}

impl<V: SetValue> Span<'_, V> {
    /// The nearest value comes first.
    fn iter_values_before(&self, cut: usize) -> impl Iterator<Item = &V> {
        self.preceding.iter().chain(&self.added[..cut]).rev().copied()
    }

    fn find_value_after(&self, cut: usize) -> Option<&V> {
        self.added.get(cut).copied().or(self.gap.map(|gap| &gap.following))
    }

    /// None if the cut is before or after all values of the set.
    fn measure_cut(&self, cut: usize) -> Option<f64> {
        Some(self.iter_values_before(cut).next()?.estimate_distance_to(self.find_value_after(cut)?))
    }

    fn estimate_median_width(&self) -> f64 {
        let cuts = (0..=self.added.len()).step_by(self.added.len() / SAMPLED_DISTANCES + 1);
        let mut widths: Vec<f64> = cuts.filter_map(|cut| self.measure_cut(cut)).collect();
        widths.sort_unstable_by(f64::total_cmp);
        widths.get(widths.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }

    /// The cuts that are far wider than most, the widest first.
    fn list_wide_cuts(&self, rules: &SetRules) -> Vec<usize> {
        let width_min = self.estimate_median_width() * rules.gap_width_factor();
        let cuts = (0..=self.added.len()).filter_map(|cut| Some((cut, self.measure_cut(cut)?)));
        let mut wide_cuts: Vec<(usize, f64)> = cuts.clone().filter(|(_, width)| *width > width_min).collect();
        // A few values do not show that a gap has closed.
        if wide_cuts.is_empty() && self.gap.is_some() && self.added.len() < 2 * rules.page_values_min() {
            wide_cuts.extend(cuts.max_by(|(_, left), (_, right)| left.total_cmp(right)));
        }

        wide_cuts.sort_unstable_by(|(_, left), (_, right)| right.total_cmp(left));
        wide_cuts.into_iter().map(|(cut, _)| cut).collect()
    }

    /// None if the gap is not worth keeping.
    fn create_gap(&self, cut: usize) -> Option<Gap<V>> {
        let mut earlier_values = self.iter_values_before(cut);
        let mut preceding = [earlier_values.next()?; PRECEDING_VALUES];
        for (count, value) in (1..PRECEDING_VALUES).rev().zip(earlier_values) {
            preceding[..count].fill(value);
        }

        let following = self.find_value_after(cut)?;
        (following.heap_bytes() <= VALUE_HEAP_BYTES_MAX)
            .then(|| Gap { preceding: preceding.map(V::clone), following: following.clone() })
    }
}

/// Collects the gaps and pages that result from one write.
struct GapUpdate<'a, V> {
    rules: &'a SetRules,
    /// How many gaps the set may still gain.
    free_gap_count: usize,
    gaps: Vec<Gap<V>>,
    paged_ranges: Vec<Range<usize>>,
}

impl<V: SetValue> GapUpdate<'_, V> {
    fn divide_span(&mut self, span: &Span<'_, V>) {
        let cuts = self.choose_cuts(span);
        let mut start = 0;
        for end in cuts.iter().copied().chain([span.added.len()]) {
            let is_at_gap = span.find_value_after(end).is_some();
            let count_min = if is_at_gap { self.rules.gap_page_values_min() } else { self.rules.page_values_min() };
            if end - start >= count_min {
                self.paged_ranges.push(span.start + start..span.start + end);
            }
            start = end;
        }

        self.gaps.extend(cuts.into_iter().filter_map(|cut| span.create_gap(cut)));
    }

    /// Returns the cuts that become gaps, in order.
    fn choose_cuts(&mut self, span: &Span<'_, V>) -> Vec<usize> {
        self.free_gap_count += usize::from(span.gap.is_some());
        if self.free_gap_count == 0 {
            return Vec::new();
        }

        let mut cuts = span.list_wide_cuts(self.rules);
        cuts.truncate(self.free_gap_count);
        cuts.sort_unstable();
        self.free_gap_count -= cuts.len();
        cuts
    }
}
