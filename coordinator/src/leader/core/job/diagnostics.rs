//! Diagnostics that the leader collects for users: subtask rates, sampled rows, and traces of checkpoints and changes.
//! A standalone binary for a device has no web UI and collects none of them.

use crate::insight::current_table::ReportedPart;
use crate::insight::losses::is_diagnosed as is_loss_counter;
use crate::insight::rows::{SampledRows, compute_table_bytes_max};
use crate::insight::subtask_rates::{RateTracker, RecentRates};
use crate::insight::traces::{JobTraces, TraceStep};
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::features::CLUSTER;
use ef_proto::ids::OperatorId;
use ef_proto::rpc::{RowSample, SubtaskLoad};
use std::collections::BTreeMap;

/// `efctl why` warns that a job loses rows until this long after its count of lost rows last grew.
const RECENT_LOSS_MS: u64 = 300_000;

/// The diagnostics of one job.
#[derive(Default)]
pub struct JobDiagnostics {
    rates: RateTracker,
    samples: BTreeMap<OperatorId, SampledRows>,
    traces: JobTraces,
    /// When each counter of lost rows last grew.
    last_loss_ms: BTreeMap<Counter, u64>,
}

impl JobDiagnostics {
    /// A new revision keeps only the traces, because its tables may have different columns.
    pub fn inherit_traces(&mut self, previous: JobDiagnostics) {
        self.traces = previous.traces;
    }

    /// Records a subtask's part of a heartbeat, and takes the sampled rows out of it. The more jobs there are
    /// (`job_count`), the fewer rows each keeps.
    pub fn record_load(&mut self, previous: Option<&SubtaskLoad>, load: &mut SubtaskLoad, job_count: usize, now: u64) {
        self.rates.record_subtask_load(load, now);
        self.traces.record_phase_durations(load.subtask, &load.counts);
        if load.counts[Counter::RowsIn] > 0 {
            self.traces.record_change_step(TraceStep::FirstRow, now);
        }

        if let Some(previous) = previous {
            self.record_loss_growth(&previous.counts, &load.counts, now);
        }

        // Leave an empty sample behind, which shows that the subtask is able to sample.
        if let Some(sample) = load.sample.as_mut().map(std::mem::take)
            && sample != Default::default()
        {
            self.store_sample(load, sample, job_count, now);
        }
    }

    fn store_sample(&mut self, load: &SubtaskLoad, mut sample: RowSample, job_count: usize, now: u64) {
        let incarnation = load.deployment.incarnation;
        let table = self.sampled_rows_mut(load.subtask.operator);
        if let Some(part) = sample.result.take() {
            let reported =
                ReportedPart { subtask_index: load.subtask.index, incarnation, received_ms: now, part: *part };
            table.result.store_part(reported, compute_table_bytes_max(job_count));
        }

        table.continue_series(incarnation, now);
        table.store_row_sample(sample, job_count, load.deployment.job.is_preview());
    }

    /// Notes which counters of lost rows have grown.
    pub fn record_loss_growth(&mut self, previous: &CounterValues, current: &CounterValues, now: u64) {
        for (counter, total) in current.iter().filter(|(counter, _)| is_loss_counter(*counter)) {
            if previous[counter] < total {
                self.record_loss_time(counter, now);
            }
        }
    }

    pub fn record_loss_time(&mut self, counter: Counter, now: u64) {
        self.last_loss_ms.insert(counter, now);
    }

    pub fn has_grown_recently(&self, counter: Counter, now: u64) -> bool {
        self.last_loss_ms.get(&counter).is_some_and(|grown_ms| now < *grown_ms + RECENT_LOSS_MS)
    }

    pub fn rates_reported_since(&self, since_ms: u64) -> RecentRates<'_> {
        self.rates.rates_reported_since(since_ms)
    }

    pub fn sampled_rows(&self, operator: OperatorId) -> Option<&SampledRows> {
        self.samples.get(&operator)
    }

    pub fn sampled_rows_mut(&mut self, operator: OperatorId) -> &mut SampledRows {
        self.samples.entry(operator).or_default()
    }

    pub fn traces(&self) -> &JobTraces {
        &self.traces
    }

    #[inline]
    pub fn update_traces(&mut self, update: impl FnOnce(&mut JobTraces)) {
        if CLUSTER {
            update(&mut self.traces);
        }
    }
}
