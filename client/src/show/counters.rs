//! Formats counters, so that each has the same name and unit in every view.

use super::human::{count, duration, size};
use ef_proto::counters::{Counter, Counts, Unit};

/// Formats the non-zero counters that `wanted` accepts, such as `late rows 12, lost bytes 3.4kB`.
pub fn shown(counts: &Counts, wanted: impl Fn(Counter) -> bool) -> String {
    let each = counts.iter().filter(|(counter, _)| wanted(*counter));
    each.map(|(counter, value)| format!("{counter} {}", amount(counter, value))).collect::<Vec<_>>().join(", ")
}

pub fn amount(counter: Counter, value: u64) -> String {
    match counter.unit() {
        Unit::Rows | Unit::Count => count(value),
        Unit::Bytes => size(value),
        Unit::Milliseconds => duration(value),
    }
}
