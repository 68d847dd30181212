//! Feeds each job's [`Autoscaler`](crate::autoscale::Autoscaler) with samples, and requests the rescales that it decides.

use super::run::JobExecution;
use super::{LeaderCore, RequestId};
use crate::autoscale::{LoadSample, ScalingAdvice};
use crate::insight::bottleneck::JobLoad;
use crate::insight::finding::{FindingSeverity, FindingSubject};
use crate::insight::formatting::counted;
use crate::meta::{JobRecord, JobState, MetaCommand};
use ef_proto::counters::Counter;
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{Finding, RescaleJobRequest};

/// The parallelism of the job's operators, except for those that have their own.
fn parallelism(job: &JobRecord, run: &JobExecution) -> u32 {
    job.parallelism.or(run.plan.operators.iter().map(|op| op.parallelism).max()).unwrap_or(1)
}

/// The rows that wait in the job's sources. Those in files are estimated from the size of the rows read so far.
fn backlog_rows(run: &JobExecution) -> f64 {
    let of_subtask = |counts: &ef_proto::counters::CounterValues| {
        let rows_per_byte = counts[Counter::RowsIn] as f64 / counts[Counter::Bytes].max(1) as f64;
        counts[Counter::WaitingRows] as f64 + counts[Counter::WaitingBytes] as f64 * rows_per_byte
    };
    run.loads.values().map(|load| of_subtask(&load.counts)).sum()
}

/// Whether a job is waiting for slots, and its autoscaler will fit this new plan to those that exist.
pub(super) fn will_shrink(job: &JobRecord, plan: &[u8]) -> bool {
    let config = Plan::decode(plan).ok().and_then(|plan| JobConfig::parse(&plan.config).ok());
    job.state == JobState::Pending
        && config.and_then(|config| config.scheduling.autoscale).is_some_and(|options| options.acts)
}

impl LeaderCore {
    /// Called once a second for each job.
    pub(super) fn autoscale(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get(id), self.meta.jobs.get(id)) else { return };
        let Some(options) = run.scheduling.autoscale.filter(|_| !id.is_preview()) else { return };
        let sample = self.load_sample(job, run, now);
        let current = parallelism(job, run);
        let shrunk = self.fit_to_slots(job, run, now);
        let Some(run) = self.runs.get_mut(id) else { return };
        if shrunk.is_some() {
            run.sharing.shrunk_ms = now;
        }

        let decision = run.autoscaler.step(&options, sample, now);
        if let Some(advice) = run.autoscaler.advice().filter(|advice| options.acts && advice.parallelism > current) {
            let slots = (super::pools::slots_of(&run.tasks) * advice.parallelism).div_ceil(current);
            run.sharing.want_slots(slots, now);
        }

        let Some(ScalingAdvice { parallelism, reason }) = shrunk.or(decision) else { return };
        let request = RescaleJobRequest { job: id.0.clone(), parallelism: Some(parallelism), ..Default::default() };
        if self.rescale_job(RequestId::INTERNAL, request).is_ok() {
            let message = format!("from parallelism {current} to {parallelism}: {reason}");
            self.propose(MetaCommand::Note { job: id.clone(), at_ms: now, kind: "AUTOSCALE".into(), message });
        }
    }

    /// A lower parallelism for a job that has waited for slots throughout its metrics window.
    fn fit_to_slots(&self, job: &JobRecord, run: &JobExecution, now: u64) -> Option<ScalingAdvice> {
        let options = run.scheduling.autoscale.filter(|options| options.acts)?;
        let waited_ms = now.saturating_sub(job.since_ms.max(self.sites.since_ms));
        let is_due = waited_ms >= options.window_ms && now >= run.sharing.shrunk_ms + options.window_ms;
        if job.state != JobState::Pending || !is_due {
            return None;
        }

        let current = parallelism(job, run);
        let slots = self.slots_within_reach(&job.id, &run.tasks);
        let parallelism = (slots * current / super::pools::slots_of(&run.tasks).max(1)).min(options.max_parallelism);
        let reason = format!("only {} can be used", counted(slots.into(), "slot"));
        (options.min_parallelism..current).contains(&parallelism).then_some(ScalingAdvice { parallelism, reason })
    }

    fn load_sample(&self, job: &JobRecord, run: &JobExecution, now: u64) -> Option<LoadSample> {
        if job.state != JobState::Running || job.pending.is_some() || job.before.is_some() || !run.all_running() {
            return None;
        }

        let loads = JobLoad::new(&run.plan, &run.tasks, self.paces(job, run, now));
        let busiest = loads.busiest_task()?;
        let parallelism = parallelism(job, run);
        let of_busiest = run.loads.values().filter(|load| load.subtask.operator == busiest.task.root);
        let partitions: u64 = of_busiest.map(|load| load.counts[Counter::Partitions]).sum();
        let key_groups = u32::from(run.plan.max_parallelism);
        let slots = super::pools::slots_of(&run.tasks).max(1);

        Some(LoadSample {
            parallelism,
            fits: (self.slots_within_reach(&job.id, &run.tasks) * parallelism / slots).max(parallelism),
            useful: if partitions > 0 { partitions.min(key_groups.into()) as u32 } else { key_groups },
            rows_per_second: loads.rows().0?,
            busy: busiest.pace.busy,
            backlog_rows: backlog_rows(run),
            obstacle: loads.scaling_obstacle(parallelism),
        })
    }

    /// Reports what the autoscaler would do, or why it does not scale a job that is too slow.
    pub(super) fn autoscale_finding(&self, job: &JobRecord) -> Option<Finding> {
        let run = self.runs.get(&job.id).filter(|_| job.state == JobState::Running)?;
        let (ScalingAdvice { parallelism: wanted, reason }, current) =
            (run.autoscaler.advice()?, parallelism(job, run));
        let (text, remedy, commands) = match run.scheduling.autoscale?.acts {
            _ if *wanted == current => (format!("The autoscaler does not scale the job up: {reason}."), "", Vec::new()),
            true => (
                format!("The autoscaler wants parallelism {wanted} instead of {current}: {reason}."),
                if *wanted > current { "If the job does not get there, add workers." } else { "" },
                Vec::new(),
            ),
            false => (
                format!("The autoscaler would change the parallelism from {current} to {wanted}: {reason}."),
                "Rescale the job, or SET 'autoscale' = 'on'.",
                vec![format!("efctl rescale {} -p {wanted}", job.id)],
            ),
        };

        let subject = FindingSubject { about: "job", id: &job.id.0, name: &job.name };
        Some(subject.finds(FindingSeverity::Notice, "autoscale", text, remedy, &commands))
    }
}
