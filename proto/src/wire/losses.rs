//! Conversions of the counts of lost rows, which sites report to their parents and the API to users.

use super::generated::control::{Losses, SiteJob};
use crate::counters::{Counter, CounterValues};

impl Losses {
    /// Builds the protobuf message of lost-row counts from all counters that are reported to users.
    pub fn new(counts: &CounterValues) -> Losses {
        let mut others = counts.only(Counter::is_told);
        let mut losses = Losses::default();
        for (counter, field) in losses.fields() {
            *field = std::mem::take(&mut others[counter]);
        }
        losses.others = others.into();
        losses
    }

    pub fn counts(&self) -> CounterValues {
        let mut counts = CounterValues::from(&self.others);
        for (counter, field) in self.clone().fields() {
            counts[counter] = *field;
        }
        counts
    }

    /// Adds the lost-row counts of `more`, but not the event messages that it carries.
    pub fn add(&mut self, more: &Losses) {
        let mut counts = self.counts();
        counts.add(&more.counts());
        *self = self.with_counts(&counts);
    }

    /// The same messages with other counts.
    pub fn with_counts(&self, counts: &CounterValues) -> Losses {
        let Losses { late_rows, bad_rows, dropped_rows, lost_rows, others, .. } = Losses::new(counts);
        Losses { late_rows, bad_rows, dropped_rows, lost_rows, others, ..self.clone() }
    }

    /// The counters that have dedicated protobuf fields instead of entries in the map of counters. Older versions write
    /// and read only these.
    fn fields(&mut self) -> [(Counter, &mut u64); 4] {
        [
            (Counter::LateRows, &mut self.late_rows),
            (Counter::BadRows, &mut self.bad_rows),
            (Counter::DroppedRows, &mut self.dropped_rows),
            (Counter::LostRows, &mut self.lost_rows),
        ]
    }
}

impl SiteJob {
    /// The counts of the job's lost rows at the site. Older sites report the rows deleted to free space only with their
    /// backlog metrics.
    pub fn lost(&self) -> CounterValues {
        let mut counts = self.losses.as_ref().map(Losses::counts).unwrap_or_default();
        let deleted = self.backlog.map_or(0, |backlog| backlog.dropped_rows);
        counts[Counter::DroppedRows] = counts[Counter::DroppedRows].max(deleted);
        counts
    }
}
