//! Formats counters, so that each has the same name and unit in every view.

use super::human::{count, duration, size};
use ef_proto::counters::{Counter, CounterUnit, CounterValues};

/// Formats the non-zero counters that `wanted` accepts, such as `late rows 12, lost bytes 3.4kB`.
pub fn shown(counts: &CounterValues, wanted: impl Fn(Counter) -> bool) -> String {
    let each = counts.iter().filter(|(counter, _)| wanted(*counter));
    each.map(|(counter, value)| format!("{counter} {}", amount(counter, value))).collect::<Vec<_>>().join(", ")
}

pub fn amount(counter: Counter, value: u64) -> String {
    match counter.unit() {
        CounterUnit::Rows | CounterUnit::Count => count(value),
        CounterUnit::Bytes => size(value),
        CounterUnit::Milliseconds => duration(value),
    }
}
