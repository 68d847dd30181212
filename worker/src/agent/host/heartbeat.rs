//! The worker's heartbeat to the coordinator, with its CPU and memory use, its tasks' metrics and its new log lines.

use super::{HostLoop, RunningAgent};
use crate::connector::sync::lock;
use crate::metrics::LabelledMetrics;
use crate::resources;
use ef_proto::features::CLUSTER;
use ef_proto::rpc::{SubtaskLoad, WorkerLoad, WorkerMessage};

/// Size limit for the sample rows of all tables in one heartbeat. The tables share it equally, and none gets more than
/// `1 / SAMPLES_USUAL` of it.
const SAMPLE_BYTES_MAX: usize = 1 << 20;

const SAMPLES_USUAL: usize = 8;

impl<'a> HostLoop<'a> {
    /// Sends a heartbeat, unless the stream to the coordinator is full: the next heartbeat has newer metrics anyway. No
    /// heartbeat is sent
    /// before the coordinator's `Welcome`, because the first message on a stream must be the `WorkerHello`.
    pub(super) fn heartbeat(&mut self) {
        if self.heartbeat_at.is_none() {
            return;
        }
        let Some(reports) = self.line.as_ref().map(|line| line.reports.clone()) else { return };
        let Ok(permit) = reports.try_reserve() else { return };
        permit.send(WorkerMessage::Heartbeat(self.load()));
        if let Ok(permit) = reports.try_reserve()
            && let Some((lines, lost)) = self.logs.take()
        {
            permit.send(WorkerMessage::Log { lines, lost });
        }
    }

    fn load(&mut self) -> WorkerLoad {
        let now = (resources::usage().cpu_seconds, self.clock.steady_ms());
        let then = std::mem::replace(&mut self.used, now);
        let elapsed_ms = now.1.saturating_sub(then.1).max(1) as f64;
        let open = |agent: &RunningAgent| lock(&agent.metered).iter().filter(|of| of.metrics.tap.is_open()).count();
        let sample_bytes = SAMPLE_BYTES_MAX / self.agents.values().map(open).sum::<usize>().max(SAMPLES_USUAL);
        let subtasks = self.agents.iter().flat_map(|(id, agent)| {
            let sample = |of: &LabelledMetrics| if CLUSTER { of.metrics.tap.take(sample_bytes) } else { None };
            let clock_lead_ms = agent.clock.find_large_lead_ms().filter(|_| self.agent_context.config.resumable);
            let describe = |of: &LabelledMetrics| SubtaskLoad { sample: sample(of), clock_lead_ms, ..of.load(id) };
            lock(&agent.metered).iter().map(describe).collect::<Vec<_>>()
        });

        WorkerLoad {
            // Convert CPU seconds to millicores: multiply by a million and divide by the elapsed milliseconds.
            cpu_millis: ((now.0 - then.0).max(0.0) * 1e6 / elapsed_ms) as u32,
            resident_bytes: resources::resident_bytes(),
            subtasks: subtasks.collect(),
        }
    }
}
