//! Looks up workers, and converts them and their log lines to their API representation.

use super::ClusterView;
use crate::leader::core::workers::{LOST_WORKER_RETENTION_MS, RegisteredWorker};
use crate::meta::JobRecord;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{OperatorId, SubtaskId, WorkerId};
use ef_proto::plan::TaskGraph;
use ef_proto::wire::generated::control::{ListWorkersResponse, LogLine, Worker, WorkerDescription, WorkerTask};
use ef_tls::MemberRole;
use std::collections::BTreeMap;

/// What the active jobs use on each worker.
#[derive(Default)]
pub(super) struct WorkerUsage<'a> {
    slots: BTreeMap<&'a WorkerId, u32>,
    subtasks: BTreeMap<&'a WorkerId, u32>,
}

impl WorkerUsage<'_> {
    pub(super) fn count_free_slots(&self, worker: &RegisteredWorker) -> u32 {
        worker.hello.slots.saturating_sub(self.slots.get(&worker.hello.worker).copied().unwrap_or(0))
    }
}

impl<'a> ClusterView<'a> {
    pub fn find_worker_id(&self, name: &str) -> Result<WorkerId, Error> {
        let id = WorkerId(name.to_string());
        if self.workers.get(&id).is_some()
            || self.meta.cordoned.contains(&id)
            || self.list_missing_workers().contains(&id)
        {
            return Ok(id);
        }

        let names: Vec<String> = self.workers.worker_ids().map(|id| format!("`{id}`")).collect();
        let hint = if names.is_empty() { "none is known".into() } else { format!("there are {}", names.join(", ")) };
        Err(Error::new(ErrorCode::NotFound, format!("there is no worker `{name}`; {hint}")))
    }

    /// The workers that have a certificate, but have not connected to this leader in time. They count as lost.
    pub(super) fn list_missing_workers(&self) -> Vec<WorkerId> {
        let reporting_period = self.config.heartbeat_timeout_ms..LOST_WORKER_RETENTION_MS;
        if !reporting_period.contains(&self.leadership.time_as_leader_ms()) {
            return Vec::new();
        }

        self.meta
            .access
            .members
            .values()
            .filter(|member| member.role == MemberRole::Worker && !member.revoked)
            // A worker that has joined under this leader is about to connect.
            .filter(|member| member.issued_at_ms < self.leadership.elected_at_ms())
            .map(|member| WorkerId(member.name.clone()))
            .filter(|id| self.workers.get(id).is_none())
            .collect()
    }

    pub(super) fn compute_worker_usage(&self) -> WorkerUsage<'a> {
        let mut usage = WorkerUsage::default();
        let active_jobs = self.meta.jobs.values().filter(|job| !job.state.has_ended());
        for region in active_jobs.flat_map(|job| job.regions.values()) {
            for (worker, slots) in &region.slots {
                *usage.slots.entry(worker).or_default() += slots;
            }
            for worker in region.tasks.values() {
                *usage.subtasks.entry(worker).or_default() += 1;
            }
        }
        usage
    }

    pub fn list_workers(&self) -> ListWorkersResponse {
        let usage = self.compute_worker_usage();
        let missing = self.list_missing_workers();
        let workers = self.workers.worker_ids().chain(&missing).map(|id| self.worker_to_wire(id, &usage)).collect();

        let now = self.leadership.last_tick_ms();
        let pools = if CLUSTER { self.slot_planner().list_worker_pools(now) } else { Vec::new() };
        ListWorkersResponse { workers, pools }
    }

    pub fn summarize_worker(&self, id: &WorkerId) -> Worker {
        self.worker_to_wire(id, &self.compute_worker_usage())
    }

    fn worker_to_wire(&self, id: &WorkerId, usage: &WorkerUsage<'_>) -> Worker {
        let cordoned = self.meta.cordoned.contains(id);
        let state = if self.workers.is_connected(id) { "READY" } else { "LOST" };
        let Some(worker) = self.workers.get(id) else {
            return Worker { id: id.0.clone(), state: state.into(), cordoned, ..Worker::default() };
        };

        let hello = &worker.hello;
        Worker {
            id: id.0.clone(),
            state: state.into(),
            tier: hello.tier.name().into(),
            site: hello.site.clone(),
            labels: hello.labels.clone(),
            slots: hello.slots,
            slots_free: usage.count_free_slots(worker),
            memory_bytes: hello.memory_bytes,
            resident_bytes: worker.load.resident_bytes,
            cpu_millis: worker.load.cpu_millis,
            tasks: usage.subtasks.get(id).copied().unwrap_or(0),
            cordoned,
            seen_at_ms: worker.last_seen_ms,
            data_address: hello.data_address.clone(),
            version: hello.version.clone(),
            rows_in_per_second: worker.rows_in_per_second,
        }
    }

    pub fn describe_worker(&self, name: &str) -> Result<WorkerDescription, Error> {
        let id = self.find_worker_id(name)?;

        let mut tasks = Vec::new();
        for job in self.iter_visible_jobs().filter(|job| !job.state.has_ended()) {
            let execution = self.executions.get(&job.id);
            let placements = job.regions.values().flat_map(|region| &region.tasks);
            for (subtask, _) in placements.filter(|(_, worker)| **worker == id) {
                let operator = execution.and_then(|execution| execution.plan.operator(subtask.operator));
                tasks.push(WorkerTask {
                    job: job.id.0.clone(),
                    job_name: job.name.clone(),
                    task: operator.map(|operator| operator.name.clone()).unwrap_or_default(),
                    index: subtask.index,
                });
            }
        }
        Ok(WorkerDescription { worker: Some(self.summarize_worker(&id)), tasks })
    }

    /// Returns a job's newest `limit` log lines, oldest first. They are from all workers if `worker` is empty.
    pub fn list_log_lines(
        &self,
        job: &str,
        worker: &str,
        after_sequence: u64,
        limit: usize,
    ) -> Result<Vec<LogLine>, Error> {
        let job_id = &self.find_job(job)?.id;
        if !worker.is_empty() {
            self.find_worker_id(worker)?;
        }

        let mut lines: Vec<LogLine> = self
            .workers
            .logs()
            .iter_newest_first()
            .filter(|entry| entry.sequence > after_sequence && (worker.is_empty() || entry.worker.0 == worker))
            .filter(|entry| match &entry.line.job {
                Some(id) => *id == job_id.0,
                // Lines without a job id may mention any job.
                None => self.may_caller_see_all_jobs(),
            })
            .take(limit)
            .map(|entry| LogLine {
                at_ms: entry.line.at_ms.max(0) as u64,
                worker: entry.worker.0.clone(),
                level: entry.line.level.clone(),
                message: entry.line.message.clone(),
            })
            .collect();
        lines.reverse();

        if CLUSTER && !lines.is_empty() {
            let jobs = self.meta.jobs.values().filter(|job| job.id == *job_id || self.may_caller_see_all_jobs());
            let hidden = self.list_hidden_values(jobs);
            lines.iter_mut().for_each(|line| hidden.hide_in_place(&mut line.message));
        }
        Ok(lines)
    }
}

/// None if the subtask is not deployed.
pub(super) fn find_worker_of_subtask<'a>(
    job: &'a JobRecord,
    tasks: &TaskGraph,
    operator: OperatorId,
    index: u32,
) -> Option<&'a WorkerId> {
    let task = tasks.of(operator)?;
    job.regions.get(&task.region)?.tasks.get(&SubtaskId { operator: task.root, index })
}
