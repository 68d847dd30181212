//! The worker's heartbeat to the coordinator, with its CPU and memory use, its tasks' metrics and its new log lines.

use super::activity::compute_fingerprint;
use super::{HostLoop, RunningAgent};
use crate::clock::ForwardOnlyClock;
use crate::connector::sync::lock;
use crate::metrics::OperatorMetrics;
use crate::resources;
use ef_proto::features::CLUSTER;
use ef_proto::ids::DeploymentId;
use ef_proto::rpc::{RowSample, SubtaskLoad, WorkerLoad, WorkerMessage};

/// Users can view sample rows of a running table, which travel in heartbeats. This is their total size in one.
/// Current results may take as much again.
const SAMPLE_BYTES_MAX: usize = 1 << 20;

/// That size is divided equally among the sampled subtasks, but into at least this many shares.
const SAMPLE_SHARES_MIN: usize = 8;

/// A deployment that ends this soon after a heartbeat reports only its own metrics. Otherwise, ending all jobs would
/// take quadratic time.
const RECENT_HEARTBEAT_MS: u64 = 100;

/// The CPU time that the process has used up to a moment.
pub(super) struct CpuSample {
    cpu_seconds: f64,
    measured_at_ms: u64,
}

impl CpuSample {
    pub fn measure(clock: &ForwardOnlyClock) -> CpuSample {
        CpuSample { cpu_seconds: resources::usage().cpu_seconds, measured_at_ms: clock.steady_ms() }
    }

    fn millicores_since(&self, earlier: &CpuSample) -> u32 {
        let used_seconds = (self.cpu_seconds - earlier.cpu_seconds).max(0.0);
        let elapsed_ms = self.measured_at_ms.saturating_sub(earlier.measured_at_ms).max(1) as f64;

        // Convert CPU seconds to millicores: multiply by a million and divide by the elapsed milliseconds.
        (used_seconds * 1e6 / elapsed_ms) as u32
    }
}

impl HostLoop<'_> {
    /// Sends a heartbeat, unless the stream to the coordinator is full: the next heartbeat has newer metrics anyway. No
    /// heartbeat is sent before the coordinator's `Welcome`, because the first message on a stream must be the
    /// `WorkerHello`.
    pub(super) fn send_heartbeat(&mut self) {
        self.send_metrics_and_logs(None);
    }

    pub(super) fn send_final_metrics(&mut self, id: &DeploymentId) {
        if let Some(agent) = self.agents.get_mut(id) {
            agent.activity.mark_active();
        }

        let omits_others = CLUSTER
            && self.session.omittable_heartbeats() > 0
            && self.clock.steady_ms() < self.last_cpu_sample.measured_at_ms + RECENT_HEARTBEAT_MS;
        self.send_metrics_and_logs(omits_others.then_some(id));
    }

    fn send_metrics_and_logs(&mut self, only_deployment: Option<&DeploymentId>) {
        if !self.is_welcomed() {
            return;
        }

        let Some(reports) = self.report_stream.as_ref().map(|stream| stream.reports.clone()) else { return };
        let Ok(permit) = reports.try_reserve() else { return };
        permit.send(WorkerMessage::Heartbeat(self.measure_worker_load(only_deployment)));

        if let Ok(permit) = reports.try_reserve()
            && let Some((lines, lost)) = self.logs.take()
        {
            permit.send(WorkerMessage::Log { lines, lost });
        }
    }

    fn measure_worker_load(&mut self, only_deployment: Option<&DeploymentId>) -> WorkerLoad {
        let mut reported = Vec::new();
        if CLUSTER && let Some(id) = only_deployment {
            reported.extend(self.agents.get_key_value(id));
        } else {
            let cpu_sample = CpuSample::measure(&self.clock);
            self.cpu_millis = cpu_sample.millicores_since(&self.last_cpu_sample);
            self.last_cpu_sample = cpu_sample;

            let omittable_count = self.session.omittable_heartbeats();
            for (id, agent) in &mut self.agents {
                if !CLUSTER
                    || agent
                        .activity
                        .decide_whether_to_report(compute_fingerprint(&lock(&agent.subtask_metrics)), omittable_count)
                {
                    reported.push((id, &*agent));
                }
            }
        }

        let subtasks = collect_subtask_loads(&reported, self.agent_context.config.resumable);
        for load in subtasks.iter().filter(|load| CLUSTER && depends_on_other_sites(load)) {
            if let Some(agent) = self.agents.get_mut(&load.deployment) {
                agent.activity.mark_active();
            }
        }
        WorkerLoad { cpu_millis: self.cpu_millis, resident_bytes: resources::resident_bytes(), subtasks }
    }
}

/// The status of such a subtask changes without any of its counters.
fn depends_on_other_sites(load: &SubtaskLoad) -> bool {
    load.backlog.is_some() || load.copy.is_some() || load.waits_for.is_some() || !load.absent.is_empty()
}

fn collect_subtask_loads(agents: &[(&DeploymentId, &RunningAgent)], is_resumable: bool) -> Vec<SubtaskLoad> {
    let sampled_count: usize = agents.iter().map(|(_, agent)| count_sampled_subtasks(agent)).sum();
    let sample_bytes = SAMPLE_BYTES_MAX / sampled_count.max(SAMPLE_SHARES_MIN);

    let mut loads = Vec::new();
    for (id, agent) in agents {
        // Processing time never goes back, so it leads the system clock after that was set back. The lead is
        // reported only if the job's checkpoints outlive this process.
        let clock_lead_ms = agent.clock.find_large_lead_ms().filter(|_| is_resumable);

        for labelled in lock(&agent.subtask_metrics).iter() {
            // A standalone binary (`CLUSTER` is false) samples no rows.
            let sample = if CLUSTER { take_sample(&labelled.metrics, sample_bytes) } else { None };
            loads.push(SubtaskLoad { sample, clock_lead_ms, ..labelled.to_subtask_load(id) });
        }
    }
    loads
}

/// None shows the coordinator that the subtask has no rows to ask for.
fn take_sample(metrics: &OperatorMetrics, bytes_max: usize) -> Option<RowSample> {
    let mut sample = metrics.tap.take_sample(bytes_max);
    if metrics.result.is_attached() {
        sample.get_or_insert_default().result = metrics.result.take_part(bytes_max);
    }
    sample
}

/// The number of subtasks that are collecting sample rows for a user.
fn count_sampled_subtasks(agent: &RunningAgent) -> usize {
    lock(&agent.subtask_metrics)
        .iter()
        .filter(|labelled| labelled.metrics.tap.is_sampling() || labelled.metrics.result.is_watched())
        .count()
}
