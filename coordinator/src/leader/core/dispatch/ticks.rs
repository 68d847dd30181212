//! The leader's periodic work: timeouts, checkpoints, garbage collection and monitoring. Also decides when the next
//! tick is needed, so that a process whose jobs just run can sleep.
//!
//! A tick visits only the jobs that have changed or reached a deadline. Whatever a visit does by the clock needs a
//! deadline in `find_job_deadline_ms`; builds with debug assertions check that.
//!
//! A sweep deletes the checkpoint files that a job no longer needs. `CLUSTER` is false in builds for a single device;
//! testing it leaves the cluster's code out of them.

use crate::autoscale::ScalingAdvice;
use crate::checkpoint_machine::Event;
use crate::leader::core::garbage_collection::start_garbage_collection;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::change::is_running_unchanged;
use crate::leader::core::job::plans::has_operators_at_sites;
use crate::leader::core::job::sweep_schedule::choose_sweep_interval_ms;
use crate::leader::core::outbox::event_kind;
use crate::leader::core::upgrades::find_latest_upgrade;
use crate::leader::core::{LeaderCore, RequestId};
use crate::meta::fleet::upgrade_state;
use crate::meta::{JobRecord, SitePartsMode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::RescaleJobRequest;

/// The usual tick interval, which bounds how late a trigger, a timeout or a restart can be.
pub const TICK_MS: u64 = 20;

/// The interval while only periodic checkpoints are expected. It must be shorter than the gap between two ticks that
/// counts as a suspension of the process.
const IDLE_TICK_MS: u64 = 400;

/// The same for a cluster, where it bounds how late a lost worker or a lost majority is noticed.
const CLUSTER_IDLE_TICK_MS: u64 = 100;

/// With more jobs, debug assertions do not check those that sleep, which would make ticks slow again.
const CHECKED_JOBS_MAX: usize = 16;

impl LeaderCore {
    /// The time from `now` until a tick is needed. Any other event may shorten it.
    pub fn tick_interval_ms(&self, now: u64) -> u64 {
        if CLUSTER && !self.config.is_single_job_process() {
            return self.executions.next_deadline_ms().saturating_sub(now).clamp(TICK_MS, CLUSTER_IDLE_TICK_MS);
        }

        let shortest_ms = self.executions.values().map(|execution| time_until_job_needs_tick_ms(execution, now)).min();
        shortest_ms.unwrap_or(TICK_MS).clamp(TICK_MS, IDLE_TICK_MS)
    }

    pub(super) fn handle_tick(&mut self, now: u64) {
        // If this process was suspended, the workers' heartbeats may still be waiting unread.
        if let Some(pause_ms) = self.leadership.detect_process_pause_ms(now) {
            self.workers.extend_heartbeat_deadlines(pause_ms, now);
        }
        self.leadership.record_tick(now);

        self.handle_heartbeat_timeouts(now);
        if CLUSTER {
            self.workers.move_tasks_off_stopping_workers(&self.meta, &mut self.outbox, now);
            self.advance_site_upgrade(now);
        }

        if let Some(job_id) = self.garbage_collector.pop_job_to_sweep(now) {
            let schedule = self.executions.get_mut(&job_id).map(|execution| &mut execution.sweep);
            start_garbage_collection(&job_id, schedule, &self.meta, &mut self.outbox);
        }
        self.savepoint_copier.retry_failed_copies(&self.meta, &mut self.outbox, now);

        let due_jobs = self.executions.list_due_jobs(now);
        for job_id in &due_jobs {
            self.visit_job(job_id, now);
        }
        if !CLUSTER {
            return self.run_scheduling_round(now);
        }

        if cfg!(debug_assertions) && self.executions.len() <= CHECKED_JOBS_MAX {
            self.assert_other_jobs_have_no_work(&due_jobs, now);
        }
        self.executions.sleep_until_deadlines(now, |job_id, execution| {
            let job = self.meta.jobs.get(job_id);
            job.map_or(u64::MAX, |job| find_job_deadline_ms(job, execution, self.config.tier, now))
        });

        // An active job with waiting regions never sleeps.
        let mut visited = due_jobs.iter().filter_map(|job_id| self.executions.get(job_id));
        if visited.any(|JobExecution { regions, .. }| regions.is_any_waiting() && !regions.is_any_in_restart_delay(now))
        {
            self.run_scheduling_round(now);
        }
    }

    fn visit_job(&mut self, job_id: &JobId, now: u64) {
        self.advance_job_lifecycle(job_id, now);
        self.collect_job_garbage_if_due(job_id, now);
        self.monitor_job(job_id, now);
    }

    fn assert_other_jobs_have_no_work(&mut self, due_jobs: &[JobId], now: u64) {
        let sleeping_jobs: Vec<JobId> = self.executions.keys().filter(|id| !due_jobs.contains(id)).cloned().collect();
        let effect_count = self.outbox.effects().len();
        for job_id in sleeping_jobs {
            self.visit_job(&job_id, now);
            let missed = &self.outbox.effects()[effect_count..];
            assert!(missed.is_empty(), "job `{job_id}` sleeps although it has work: {missed:?}");
        }
    }

    fn advance_site_upgrade(&mut self, now: u64) {
        if let Some(upgrade) = find_latest_upgrade(&self.meta)
            && self.upgrades.is_check_due(now)
        {
            let sites = if upgrade.state == upgrade_state::RUNNING { self.view().list_sites(now) } else { Vec::new() };
            self.upgrades.advance_upgrade(upgrade, &sites, &mut self.outbox, now);
        }
    }

    fn advance_job_lifecycle(&mut self, job_id: &JobId, now: u64) {
        let Some(mut controller) = self.job_controller(job_id, now) else { return };
        controller.recover_timed_out_deployments();
        controller.step_checkpoint_machine(Event::Tick);

        if CLUSTER {
            self.advance_state_prefetch(job_id, now);
        }

        let Some(mut controller) = self.job_controller(job_id, now) else { return };
        controller.advance_model_switch();
        controller.redeploy_if_sink_commit_timed_out();
        controller.request_checkpoint_after_trial();
        controller.stop_if_all_sites_finished();
        controller.stop_sources_once_sites_are_drained();
    }

    fn collect_job_garbage_if_due(&mut self, job_id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(job_id) else { return };
        let Some(execution) = self.executions.get_mut(job_id) else { return };

        let interval_ms = choose_sweep_interval_ms(job, execution.checkpoints.config().interval_ms, self.config.tier);
        if execution.sweep.take_due_request(interval_ms, now) {
            start_garbage_collection(job_id, Some(&mut execution.sweep), &self.meta, &mut self.outbox);
        }
    }

    fn monitor_job(&mut self, job_id: &JobId, now: u64) {
        let has_new_metrics = self.job_controller(job_id, now).is_some_and(|mut job| job.evaluate_metrics_if_due());
        if !CLUSTER {
            return;
        }
        if has_new_metrics {
            self.autoscale_job(job_id, now);
        }

        let supports_failover = self.meta.group.is_replicated();
        let Some(mut controller) = self.job_controller(job_id, now) else { return };
        controller.persist_restart_and_loss_totals(supports_failover);
        if job_id.is_preview() {
            controller.end_preview_if_done();
        }
    }

    fn autoscale_job(&mut self, job_id: &JobId, now: u64) {
        let Some(input) = self.view().collect_autoscaler_input(job_id, now) else { return };
        let Some(JobExecution { autoscaler, sharing, .. }) = self.executions.get_mut(job_id) else { return };
        let current = input.parallelism;
        let Some(ScalingAdvice { parallelism, reason }) = autoscaler.decide_rescale(input, sharing, now) else {
            return;
        };

        let request = RescaleJobRequest { job: job_id.0.clone(), parallelism: Some(parallelism), ..Default::default() };
        if self.request_handler(RequestId::INTERNAL, now).start_planning_rescale(request).is_ok() {
            let message = format!("from parallelism {current} to {parallelism}: {reason}");
            self.outbox.propose_job_event(job_id, event_kind::AUTOSCALE, message, now);
        }
    }
}

/// When a job that was just visited needs its next visit, unless it changes before. `now` means the next tick.
fn find_job_deadline_ms(job: &JobRecord, execution: &JobExecution, tier: Tier, now: u64) -> u64 {
    let has_ended = job.state.has_ended() && execution.is_over();
    let just_runs = execution.is_in_steady_state()
&& is_running_unchanged(job)
&& job.parts != SitePartsMode::Claimed
&& job.scoring.next.is_none()
&& !job.id.is_preview()
// The reports of sites can end a job without waking it.
&& !has_operators_at_sites(job);
    if !(has_ended || just_runs) || execution.prefetch.is_in_progress() {
        return now;
    }

    let checkpoints = &execution.checkpoints;
    let deadlines_ms = [
        checkpoints.machine().next_trigger_ms().filter(|_| !has_ended),
        execution.sweep.next_sweep_ms(choose_sweep_interval_ms(job, checkpoints.config().interval_ms, tier)),
        execution.next_evaluation_ms(job),
        execution.models.next_retry_ms(now),
    ];
    deadlines_ms.into_iter().flatten().min().unwrap_or(u64::MAX)
}

fn time_until_job_needs_tick_ms(execution: &JobExecution, now: u64) -> u64 {
    if !execution.is_in_steady_state() {
        return TICK_MS;
    }
    execution.checkpoints.machine().next_periodic_ms().map_or(IDLE_TICK_MS, |due_ms| due_ms.saturating_sub(now))
}
