//! The rates of each subtask, as moving averages over the last few seconds. Single heartbeats are too noisy to use directly.

use ef_proto::counters::Counter;
use ef_proto::ids::{Incarnation, OperatorId, SubtaskId};
use ef_proto::rpc::SubtaskLoad;
use ef_proto::wire::generated::control::TaskTime;
use std::collections::BTreeMap;

/// Time constant of the moving average: a heartbeat's weight falls to about a third within this time.
const MEMORY_MS: f64 = 2_500.0;

/// Minimum measured time before a rate is shown.
const MEASURED_MS: f64 = 500.0;

/// A subtask's rows per second, and the shares of its time (0 to 1) that it is busy or blocked.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SubtaskRates {
    pub rows_in: f64,
    pub rows_out: f64,
    /// The fraction of time that the subtask is busy. This and `blocked` are only set for the head operator of a task.
    pub busy: f64,
    pub blocked: f64,
    /// For a chained operator: the fraction of time spent in it and in the operators chained after it.
    pub work: f64,
}

impl SubtaskRates {
    pub fn time(&self) -> TaskTime {
        let busy_ms = (self.busy * 1000.0).round().min(1000.0) as u32;
        let blocked_ms = ((self.blocked * 1000.0).round() as u32).min(1000 - busy_ms);
        TaskTime { busy_ms, blocked_ms, idle_ms: 1000 - busy_ms - blocked_ms }
    }
}

/// A subtask's counters: rows in, rows out, and the milliseconds spent busy, backpressured, and inside the operator.
type Amounts = [f64; 5];

#[derive(Debug)]
struct MovingAverages {
    incarnation: Incarnation,
    at_ms: u64,
    counted: Amounts,
    /// Exponentially weighted sums of the counter increments, and of the time between heartbeats.
    sums: Amounts,
    elapsed_ms: f64,
}

/// Tracks moving averages of each subtask's row rates and busy time, from its heartbeats.
#[derive(Debug, Default)]
pub struct RateTracker(BTreeMap<SubtaskId, MovingAverages>);

impl RateTracker {
    pub fn record_subtask_load(&mut self, load: &SubtaskLoad, now_ms: u64) {
        let [rows_in, rows_out, busy, blocked] =
            [Counter::RowsIn, Counter::RowsOut, Counter::Busy, Counter::Blocked].map(|name| load.counts[name] as f64);
        let counted = [rows_in, rows_out, busy, blocked, load.work_us as f64 / 1000.0];
        let incarnation = load.deployment.incarnation;
        let Some(track) = self.0.get_mut(&load.subtask).filter(|track| track.incarnation == incarnation) else {
            self.0.insert(
                load.subtask,
                MovingAverages { incarnation, at_ms: now_ms, counted, sums: [0.0; 5], elapsed_ms: 0.0 },
            );
            return;
        };

        let elapsed_ms = now_ms.saturating_sub(track.at_ms) as f64;
        let kept = (-elapsed_ms / MEMORY_MS).exp();
        for (sum, (now, before)) in track.sums.iter_mut().zip(counted.iter().zip(track.counted)) {
            *sum = *sum * kept + (now - before).max(0.0);
        }
        (track.at_ms, track.counted, track.elapsed_ms) = (now_ms, counted, track.elapsed_ms * kept + elapsed_ms);
    }

    /// Returns a view of the rates of the subtasks that have reported since `since_ms`.
    pub fn rates_reported_since(&self, since_ms: u64) -> RecentRates<'_> {
        RecentRates { paces: self, since_ms }
    }
}

/// The row rates and busy times of the subtasks that have sent a heartbeat recently.
#[derive(Clone, Copy, Debug)]
pub struct RecentRates<'a> {
    paces: &'a RateTracker,
    since_ms: u64,
}

impl<'a> RecentRates<'a> {
    fn pace(self, track: &MovingAverages) -> Option<SubtaskRates> {
        let [rows_in, rows_out, busy, blocked, work] = track.sums.map(|sum| sum / track.elapsed_ms);
        let pace = SubtaskRates { rows_in: rows_in * 1000.0, rows_out: rows_out * 1000.0, busy, blocked, work };
        (track.at_ms >= self.since_ms && track.elapsed_ms >= MEASURED_MS).then_some(pace)
    }

    pub fn get(self, operator: OperatorId, index: u32) -> Option<SubtaskRates> {
        self.pace(self.paces.0.get(&SubtaskId { operator, index })?)
    }

    /// The measured subtasks of an operator, by index.
    pub fn list_subtask_rates(self, operator: OperatorId) -> impl Iterator<Item = (u32, SubtaskRates)> + 'a {
        let all = SubtaskId { operator, index: 0 }..=SubtaskId { operator, index: u32::MAX };
        self.paces.0.range(all).filter_map(move |(subtask, track)| Some((subtask.index, self.pace(track)?)))
    }

    /// Sums a rate over an operator's subtasks. None if no subtask has been measured.
    pub fn sum_over_subtasks(self, operator: OperatorId, rate: fn(&SubtaskRates) -> f64) -> Option<f64> {
        self.list_subtask_rates(operator).map(|(_, pace)| rate(&pace)).reduce(|a, b| a + b)
    }
}

/// Rounds a rate to about three significant digits, so that a moving average that has almost decayed shows as 0.
pub fn round_rate(rate: f64) -> f64 {
    let scale = if rate >= 100.0 { 1.0 } else { 100.0 };
    (rate * scale).round() / scale
}
