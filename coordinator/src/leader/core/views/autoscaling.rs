//! Collects the facts from which a job's autoscaler decides, and explains its advice to users.
//!
//! A subtask's load is the metrics that its worker last reported.

use super::ClusterView;
use crate::autoscale::{LoadSample, ScalingAdvice};
use crate::insight::finding::{FindingSeverity, FindingSubject};
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::autoscaler::ScalingInput;
use crate::leader::core::job::change::is_running_unchanged;
use crate::leader::core::job::plans::highest_parallelism;
use crate::leader::core::slots::count_required_slots;
use crate::meta::{JobRecord, JobState};
use ef_proto::counters::Counter;
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::Finding;

impl ClusterView<'_> {
    /// Returns None if the job is not autoscaled.
    pub fn collect_autoscaler_input(&self, job_id: &JobId, now: u64) -> Option<ScalingInput> {
        let job = self.meta.jobs.get(job_id)?;
        let execution = self.find_execution_if_active(job)?;
        let options = execution.scheduling.autoscale?;
        if job_id.is_preview() {
            return None;
        }

        let time_in_state_ms = now.saturating_sub(job.since_ms.max(self.leadership.elected_at_ms()));
        let mut input = ScalingInput {
            options,
            parallelism: default_operator_parallelism(job, execution),
            required_slots: count_required_slots(&execution.tasks),
            usable_slots: self.slot_planner().count_slots_usable_by_job(job_id, &execution.tasks),
            pending_for_ms: (job.state == JobState::Pending).then_some(time_in_state_ms),
            load: None,
        };

        if is_running_unchanged(job) && execution.regions.are_all_running() {
            input.load = self.sample_job_load(job, execution, &input, now);
        }
        Some(input)
    }

    fn sample_job_load(
        &self,
        job: &JobRecord,
        execution: &JobExecution,
        input: &ScalingInput,
        now: u64,
    ) -> Option<LoadSample> {
        let load = self.compute_job_load(job, execution, now);
        let busiest = load.busiest_task()?;
        let (input_rate, _) = load.source_and_sink_row_rates();

        // More subtasks than the busiest task has partitions or key groups would be idle.
        let partitions: u64 =
            execution.metrics.iter_operator_loads(busiest.task.root).map(|load| load.counts[Counter::Partitions]).sum();
        let key_groups = u32::from(execution.plan.max_parallelism);
        let reads_partitions = partitions > 0;
        let max_useful_parallelism =
            if reads_partitions { partitions.min(key_groups.into()) as u32 } else { key_groups };

        Some(LoadSample {
            parallelism: input.parallelism,
            fits: input.parallelism_that_fits().max(input.parallelism),
            useful: max_useful_parallelism,
            rows_per_second: input_rate?,
            busy: busiest.pace.busy,
            backlog: execution.metrics.total_source_backlog(),
            obstacle: load.explain_why_scaling_cannot_help(input.parallelism),
        })
    }
}

/// Reports what the autoscaler would do, or why it does not scale a job that is too slow.
pub(super) fn describe_autoscaler_advice(job: &JobRecord, execution: &JobExecution) -> Option<Finding> {
    if job.state != JobState::Running {
        return None;
    }
    let ScalingAdvice { parallelism: wanted, reason } = execution.autoscaler.current_advice()?;
    let current = default_operator_parallelism(job, execution);
    let may_rescale = execution.scheduling.autoscale?.acts;

    let mut remedy = "";
    let mut commands = Vec::new();
    let message = if *wanted == current {
        format!("The autoscaler does not scale the job up: {reason}.")
    } else if may_rescale {
        if *wanted > current {
            remedy = "If the job does not get there, add workers.";
        }
        format!("The autoscaler wants parallelism {wanted} instead of {current}: {reason}.")
    } else {
        remedy = "Rescale the job, or SET 'autoscale' = 'on'.";
        commands.push(format!("efctl rescale {} -p {wanted}", job.id));
        format!("The autoscaler would change the parallelism from {current} to {wanted}: {reason}.")
    };

    let subject = FindingSubject { about: "job", id: &job.id.0, name: &job.name };
    Some(subject.build_finding(FindingSeverity::Notice, "autoscale", message, remedy, &commands))
}

/// The parallelism of the job's operators, except for those that have their own.
fn default_operator_parallelism(job: &JobRecord, execution: &JobExecution) -> u32 {
    job.parallelism.or(highest_parallelism(&execution.plan)).unwrap_or(1)
}
