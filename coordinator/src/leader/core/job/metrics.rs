//! The latest metrics of a job's subtasks, and their sums by operator and for the job.
//!
//! A subtask's counters reset whenever it is deployed. [`crate::losses::ledger`] adds up its counts of lost rows.
//!
//! A subtask's load is the set of metrics in its worker's heartbeat. "Lost rows" stands for all counters whose growth
//! is reported to users, such as late, duplicate or rejected rows.

use super::plans::{is_sink, is_source, list_all_subtasks};
use crate::autoscale::SourceBacklog;
use crate::losses::ledger::CurrentLosses;
use crate::stall::waits_for_time;
use ef_proto::checkpoint::LossCounts;
use ef_proto::compact::CompactCollect;
use ef_proto::counters::{Counter, CounterKind, CounterValues};
use ef_proto::ids::{Epoch, OperatorId, SubtaskId};
use ef_proto::plan::{Plan, PlanOperator};
use ef_proto::rpc::{SinkBacklog, SubtaskLoad};
use ef_proto::wire::generated::control::{SlowestTask, TaskTime};
use std::collections::{BTreeMap, BTreeSet};

const RATE_INTERVAL_MS: u64 = 1000;
/// The number of checkpoints whose slowest task is kept: the latest completed one, and those after it.
const SLOWEST_TASKS_MAX: usize = 16;

/// The metrics of one job, from its workers' heartbeats.
#[derive(Default)]
pub struct ExecutionMetrics {
    loads: BTreeMap<SubtaskId, SubtaskLoad>,
    /// How each task's thread spent its time between its last two heartbeats.
    task_times: BTreeMap<SubtaskId, TaskTime>,
    /// The slowest task of each recent checkpoint, oldest first.
    slowest_tasks: Vec<SlowestTask>,
    rows_per_second: JobRowCounts,
    /// When `rows_per_second` was last computed, and the totals at that time.
    measured_ms: u64,
    measured_rows: JobRowCounts,
    /// Whether a subtask has reported since then.
    has_new_loads: bool,
}

/// Rows that a job's sources have read, and that its sinks have received.
#[derive(Clone, Copy, Default)]
pub struct JobRowCounts {
    pub input: u64,
    pub output: u64,
}

impl ExecutionMetrics {
    /// Stores the latest metrics of a subtask. Those of a whole task are reported by its first operator.
    pub fn record_load(&mut self, load: &SubtaskLoad, plan: &Plan) {
        let previous_counts = self.loads.get(&load.subtask).map(|previous| previous.counts).unwrap_or_default();
        if let Some(time) = compute_task_time(&previous_counts, &load.counts) {
            self.task_times.insert(load.subtask, time);
        }

        if let Some(slowest) = record_checkpoint_duration(&mut self.slowest_tasks, load) {
            slowest.name =
                plan.operator(load.subtask.operator).map(|operator| operator.name.clone()).unwrap_or_default();
        }

        self.loads.insert(load.subtask, load.clone());
        self.has_new_loads = true;
    }

    /// Forgets the metrics of a subtask that is restarting.
    pub fn reset_subtask(&mut self, subtask: &SubtaskId) {
        self.loads.remove(subtask);
        self.task_times.remove(subtask);
    }

    pub fn next_rate_update_ms(&self) -> u64 {
        self.measured_ms + RATE_INTERVAL_MS
    }

    /// Whether an update of the rates would change nothing.
    pub fn is_settled(&self) -> bool {
        !self.has_new_loads && self.rows_per_second.input == 0 && self.rows_per_second.output == 0
    }

    /// Computes the rows per second since the last call.
    pub fn update_rates(&mut self, plan: &Plan, now: u64) {
        let elapsed_ms = now.saturating_sub(self.measured_ms).max(1);
        let rows = self.count_rows(plan);
        // The first measurement has no earlier one to compare with.
        if self.measured_ms > 0 {
            self.rows_per_second = JobRowCounts {
                input: rows.input.saturating_sub(self.measured_rows.input) * 1000 / elapsed_ms,
                output: rows.output.saturating_sub(self.measured_rows.output) * 1000 / elapsed_ms,
            };
        }
        self.measured_ms = now;
        self.measured_rows = rows;
        self.has_new_loads = false;
    }

    pub fn rows_per_second(&self) -> JobRowCounts {
        self.rows_per_second
    }

    /// The job's rows since its subtasks were deployed.
    pub fn count_rows(&self, plan: &Plan) -> JobRowCounts {
        JobRowCounts { input: self.sum_input_rows(plan, is_source), output: self.sum_input_rows(plan, is_sink) }
    }

    fn sum_input_rows(&self, plan: &Plan, is_selected: fn(&PlanOperator) -> bool) -> u64 {
        let selected: BTreeSet<OperatorId> = plan
            .operators
            .iter()
            .filter(|operator| is_selected(operator))
            .map(|operator| operator.id)
            .compact_collect();
        self.iter_loads()
            .filter(|load| selected.contains(&load.subtask.operator))
            .map(|load| load.counts[Counter::RowsIn])
            .sum()
    }

    pub fn subtask_load(&self, subtask: &SubtaskId) -> Option<&SubtaskLoad> {
        self.loads.get(subtask)
    }

    pub fn iter_loads(&self) -> impl Iterator<Item = &SubtaskLoad> {
        self.loads.values()
    }

    pub fn iter_operator_loads(&self, operator: OperatorId) -> impl Iterator<Item = &SubtaskLoad> {
        let first = SubtaskId { operator, index: 0 };
        let last = SubtaskId { operator, index: u32::MAX };
        self.loads.range(first..=last).map(|(_, load)| load)
    }

    /// Whether every subtask has reported its counters since it last started.
    pub fn have_all_subtasks_reported(&self, plan: &Plan) -> bool {
        list_all_subtasks(plan).iter().all(|subtask| self.loads.contains_key(subtask))
    }

    /// What the subtasks have lost since they were deployed.
    pub fn list_current_losses(&self, plan: &Plan) -> CurrentLosses {
        let mut current = CurrentLosses::default();
        for load in self.iter_loads().filter(|load| has_losses(&load.counts)) {
            if let Some(operator) = plan.operator(load.subtask.operator) {
                let losses = LossCounts::of_subtask(&load.counts, load.first_bad.as_deref());
                current.add_subtask(load.deployment.region, load.deployment.incarnation, &operator.kind, &losses);
            }
        }
        current
    }

    pub fn add_rows_dropped_from_buffers(&self, counts: &mut CounterValues) {
        counts[Counter::DroppedRows] += self.total_sink_backlog().map_or(0, |backlog| backlog.dropped_rows);
    }

    /// The time breakdown of the busiest task, optionally among the tasks that begin with the given operator.
    pub fn busiest_task_time(&self, operator: Option<OperatorId>) -> Option<TaskTime> {
        self.task_times
            .iter()
            .filter(|(task, _)| operator.is_none_or(|id| task.operator == id))
            .map(|(_, time)| *time)
            .max_by_key(|time| time.busy_ms)
    }

    /// Prefers a completed checkpoint, because only the fast tasks have reported on one that is still in progress.
    pub fn slowest_checkpoint_task(&self, last_completed: Option<Epoch>) -> Option<&SlowestTask> {
        let mut completed = self.slowest_tasks.iter().rev().filter(|task| Some(Epoch(task.epoch)) <= last_completed);
        let Some(latest) = completed.next() else { return self.slowest_tasks.last() };

        // The heartbeat of the slowest task arrives after its acknowledgement has completed the checkpoint.
        let awaits_heartbeat =
            |previous: &&SlowestTask| self.loads.values().any(|load| load.counts[Counter::Epoch] == previous.epoch);
        completed.next().filter(awaits_heartbeat).or(Some(latest))
    }

    /// The rows that wait to be sent to the parent coordinator. None if the job sends no rows there.
    pub fn total_sink_backlog(&self) -> Option<SinkBacklog> {
        self.iter_loads().filter_map(|load| load.backlog).reduce(merge_backlogs)
    }

    pub fn total_source_backlog(&self) -> SourceBacklog {
        let mut backlog = SourceBacklog::default();
        for SubtaskLoad { counts, .. } in self.iter_loads() {
            let rows_per_byte = counts[Counter::RowsIn] as f64 / counts[Counter::Bytes].max(1) as f64;
            backlog.rows += counts[Counter::WaitingRows] as f64;
            backlog.bytes += counts[Counter::WaitingBytes] as f64;
            backlog.rows_in_bytes += counts[Counter::WaitingBytes] as f64 * rows_per_byte;
        }
        backlog
    }

    /// The sites that the job's windows do not wait for because their clocks are far in the past, each with its event
    /// time when that was detected.
    pub fn list_sites_with_slow_clocks(&self, plan: &Plan) -> BTreeMap<&str, i64> {
        if !plan.operators.iter().any(waits_for_time) {
            return BTreeMap::new();
        }

        self.iter_loads()
            .flat_map(|load| &load.absent)
            .filter(|absence| absence.slow_clock)
            .map(|absence| (absence.site.as_str(), absence.since_ms))
            .compact_collect()
    }
}

/// Leaves out the counters that describe a single checkpoint, whose sum has no meaning.
pub fn sum_counters<'a>(loads: impl Iterator<Item = &'a SubtaskLoad>) -> CounterValues {
    let mut total = CounterValues::default();
    for load in loads {
        total.add(&load.counts);
        total[Counter::DroppedRows] += load.backlog.map_or(0, |backlog| backlog.dropped_rows);
    }
    total.only(|counter| counter.kind() != CounterKind::Checkpoint)
}

fn has_losses(counts: &CounterValues) -> bool {
    counts.iter().any(|(counter, _)| counter.is_told())
}

fn merge_backlogs(left: SinkBacklog, right: SinkBacklog) -> SinkBacklog {
    // A `since_ms` of 0 means that there is no time to report.
    let oldest_ms = [left.since_ms, right.since_ms].into_iter().filter(|since_ms| *since_ms > 0).min();
    SinkBacklog {
        rows: left.rows + right.rows,
        bytes: left.bytes + right.bytes,
        since_ms: oldest_ms.unwrap_or(0),
        limit_bytes: left.limit_bytes + right.limit_bytes,
        free_bytes: left.free_bytes.min(right.free_bytes),
        dropped_rows: left.dropped_rows + right.dropped_rows,
        rows_per_hour: left.rows_per_hour + right.rows_per_hour,
        bytes_per_hour: left.bytes_per_hour + right.bytes_per_hour,
    }
}

/// Computes a task's busy, idle and backpressured milliseconds per second between two heartbeats. The three counters
/// add up to the elapsed time, so no clock is needed.
fn compute_task_time(previous: &CounterValues, current: &CounterValues) -> Option<TaskTime> {
    let spent_ms = [Counter::Busy, Counter::Idle, Counter::Blocked]
        .map(|counter| current[counter].saturating_sub(previous[counter]));
    let elapsed_ms: u64 = spent_ms.iter().sum();
    if elapsed_ms == 0 {
        return None;
    }

    let [busy_ms, idle_ms, blocked_ms] = spent_ms.map(|ms| (ms * 1000 / elapsed_ms) as u32);
    Some(TaskTime { busy_ms, idle_ms, blocked_ms })
}

/// Stores and returns this subtask as the slowest of its latest checkpoint, unless another has taken at least as long.
fn record_checkpoint_duration<'a>(
    slowest_tasks: &'a mut Vec<SlowestTask>,
    load: &SubtaskLoad,
) -> Option<&'a mut SlowestTask> {
    // The checkpoint counters hold the id of the subtask's latest checkpoint, and the duration of each of its phases.
    let epoch = load.counts[Counter::Epoch];
    let durations = load.counts.only(|counter| counter.kind() == CounterKind::Checkpoint && counter != Counter::Epoch);
    if epoch == 0 {
        return None;
    }

    let position = slowest_tasks.partition_point(|task| task.epoch < epoch);
    if let Some(slowest) = slowest_tasks.get(position).filter(|task| task.epoch == epoch) {
        if sum_durations_ms(&durations) <= sum_durations_ms(&CounterValues::from(&slowest.parts)) {
            return None;
        }
        slowest_tasks.remove(position);
    }

    let operator = load.subtask.operator.to_string();
    let task =
        SlowestTask { epoch, operator, index: load.subtask.index, parts: durations.into(), ..Default::default() };
    slowest_tasks.insert(position, task);
    if slowest_tasks.len() > SLOWEST_TASKS_MAX {
        slowest_tasks.remove(0);
    }

    slowest_tasks.iter_mut().find(|task| task.epoch == epoch)
}

fn sum_durations_ms(durations: &CounterValues) -> u64 {
    durations.iter().map(|(_, ms)| ms).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::ids::{DeploymentId, Incarnation, JobId};

    #[test]
    fn time_of_a_task_adds_up_to_a_second() {
        let counts = |busy, idle, blocked| -> CounterValues {
            [(Counter::Busy, busy), (Counter::Idle, idle), (Counter::Blocked, blocked)].into_iter().collect()
        };
        let half = TaskTime { busy_ms: 500, idle_ms: 250, blocked_ms: 250 };
        assert_eq!(compute_task_time(&counts(100, 900, 0), &counts(300, 1000, 100)), Some(half));
        assert_eq!(compute_task_time(&counts(100, 900, 0), &counts(100, 900, 0)), None, "nothing was heard since");
    }

    #[test]
    fn slowest_task_is_from_the_latest_completed_checkpoint() {
        let deployment = DeploymentId { job: JobId("j".into()), region: 0, incarnation: Incarnation(1) };
        let load = |operator, epoch, upload| {
            let load = SubtaskLoad::new(deployment.clone(), SubtaskId { operator: OperatorId(operator), index: 0 });
            load.with(Counter::Epoch, epoch).with(Counter::Upload, upload)
        };
        let mut metrics = ExecutionMetrics::default();
        let slowest = |metrics: &ExecutionMetrics, last_completed: Option<u64>| {
            metrics.slowest_checkpoint_task(last_completed.map(Epoch)).map(|task| (task.epoch, task.parts["upload_ms"]))
        };

        let mut seen = Vec::new();
        for load in [load(1, 0, 0), load(1, 7, 50), load(2, 7, 40), load(3, 7, 60), load(1, 8, 5), load(2, 7, 90)] {
            record_checkpoint_duration(&mut metrics.slowest_tasks, &load);
            seen.push(slowest(&metrics, None));
        }
        assert_eq!(seen, [None, Some((7, 50)), Some((7, 50)), Some((7, 60)), Some((8, 5)), Some((8, 5))]);
        assert_eq!(slowest(&metrics, Some(7)), Some((7, 90)), "checkpoint 8 is still in progress");
        assert_eq!(slowest(&metrics, Some(8)), Some((8, 5)));

        let behind = load(2, 7, 90);
        metrics.loads.insert(behind.subtask, behind);
        assert_eq!(slowest(&metrics, Some(8)), Some((7, 90)), "a task has not reported on checkpoint 8");

        for epoch in 9..100 {
            record_checkpoint_duration(&mut metrics.slowest_tasks, &load(1, epoch, 1));
        }
        assert_eq!(metrics.slowest_tasks.len(), SLOWEST_TASKS_MAX);
    }
}
