//! Checks once a second why a running job is stalled: blocked tasks, checkpoints that do not complete, event time, and
//! the reports of sites on their parts. Only the resulting events are written to the decision log; a new leader detects
//! the stalls again.

use super::checkpoint_history::CheckpointView;
use super::checkpoints::{CheckpointPhase, JobCheckpoints, PendingCheckpoint};
use super::context::JobContext;
use super::models::ModelSwitch;
use crate::leader::core::outbox::event_kind;
use crate::meta::{JobRecord, JobState};
use crate::stall::{self, JobStallTracker, SourceWatermarks, StallKind, StallReason, format_stall_time};
use ef_proto::compact::CompactCollect;
use ef_proto::error::ErrorKind;
use ef_proto::ids::OperatorId;
use ef_proto::plan::Plan;
use ef_proto::rpc::SubtaskLoad;
use std::collections::{BTreeMap, BTreeSet};

/// Failing checkpoints count as a stall after this time, or after three checkpoint intervals if that is longer.
const FAILING_CHECKPOINTS_MS: u64 = 10_000;

/// A checkpoint counts as slow after this time, or after three times the slowest recent one if that is longer.
const SLOW_CHECKPOINT_MS: u64 = 8_000;

/// Maximum number of operators named in the message about a slow checkpoint.
const NAMES_MAX: usize = 3;

/// At most this many characters of a checkpoint's error are shown.
const FAILURE_CHARS_MAX: usize = 300;

/// A stall by checkpoints concerns the whole job, not a particular table or site.
const NO_SUBJECT: &str = "";

/// Finds and tracks the reason why one job makes no progress.
pub struct StallDetector {
    tracker: JobStallTracker,
    /// The event time of the job's sources, and what holds it back.
    watermarks: SourceWatermarks,
    /// When a task last reported being blocked by an external server, a full disk or a full on-disk buffer.
    last_blocked_ms: u64,
}

/// The facts about a job from which a stall is detected.
pub struct StallEvidence<'a> {
    pub plan: &'a Plan,
    /// The metrics of the subtasks' current execution attempts.
    pub loads: Vec<&'a SubtaskLoad>,
    pub checkpoints: &'a JobCheckpoints,
    pub models: &'a ModelSwitch,
    pub sites: SiteStalls,
}

/// The ways in which a job's edge sites stall it.
pub struct SiteStalls {
    /// Why the job is stalled at each connected site.
    pub stalled: BTreeMap<String, String>,
    /// Why each site that is not offline itself may hold back event time.
    pub holding_event_time: BTreeMap<String, String>,
    /// Set if the job reads only from sites, and all of them are offline.
    pub all_offline: Option<StallReason>,
    /// Set if the job is stopping, but waits for offline sites that still hold its rows.
    pub unsent_rows: Option<StallReason>,
}

impl StallDetector {
    pub fn new(job: &JobRecord, now: u64) -> StallDetector {
        // An earlier leader may have recorded the start of a stall but not its end. Ignore stalls from before the job
        // entered its current state: they may have ended with the previous state.
        let last_event =
            job.events.iter().rfind(|event| event.kind == event_kind::STALL && event.at_ms >= job.since_ms);

        StallDetector {
            tracker: JobStallTracker::resume_from_last_event(
                last_event.map(|event| (event.message.as_str(), event.at_ms)),
                now,
            ),
            watermarks: SourceWatermarks::default(),
            // The time without a leader does not count towards a checkpoint stall.
            last_blocked_ms: now,
        }
    }

    pub fn inherit_current_stall(&mut self, previous: StallDetector) {
        self.tracker = previous.tracker;
    }

    pub fn current_stall(&self) -> Option<&StallReason> {
        self.tracker.current_stall_reason()
    }

    /// None if the job is not stalled, or only briefly.
    pub fn reported_stall_message(&self) -> Option<&str> {
        self.tracker.last_reported_message()
    }

    pub fn event_time_ms(&self) -> Option<i64> {
        self.watermarks.event_time_ms()
    }

    /// Records a job event when a stall begins, changes or ends.
    pub fn detect_and_report_stall(&mut self, evidence: StallEvidence<'_>, context: &mut JobContext<'_>) {
        let job = context.job;
        if job.is_paused_for_parent() || job.state.has_ended() {
            return self.tracker.clear_stall();
        }
        if !matches!(job.state, JobState::Running | JobState::Stopping) {
            let failure = if job.cause.is_empty() {
                None
            } else {
                Some(stall::stall_reason_for_failure(&job.cause, job.failure_kind()))
            };
            return self.tracker.record_job_restarting(failure, context.now);
        }

        let reason = self.find_stall_reason(evidence, job, context.now);
        let Some(message) = self.tracker.step(reason, context.now) else { return };

        // An earlier leader may have recorded this event already.
        let last_event = job.events.iter().rfind(|event| event.kind == event_kind::STALL);
        if last_event.is_none_or(|event| event.message != message) {
            context.propose_job_event(event_kind::STALL, message);
        }
    }

    /// Returns the most important of the reasons that apply.
    fn find_stall_reason(&mut self, evidence: StallEvidence<'_>, job: &JobRecord, now: u64) -> Option<StallReason> {
        let StallEvidence { plan, loads, checkpoints, models, sites } = evidence;
        self.watermarks.update_from_metrics(plan, &loads, now);

        // A video source whose camera is unavailable does not block the job, so it ranks after all other reasons.
        let mut blocked_task = stall::find_worst_subtask_stall(plan, &loads, now);
        let missing_camera = blocked_task.take_if(|reason| reason.kind == StallKind::Camera);
        if blocked_task.is_some() {
            self.last_blocked_ms = now;
            self.watermarks.reset_silence_timers(now);
            return blocked_task;
        }

        let checkpoint_stall = self
            .detect_failing_checkpoints(checkpoints, job, now)
            .or_else(|| self.detect_slow_checkpoint(checkpoints, plan, job, now));
        if job.state == JobState::Stopping {
            // Ignore event time: the sources of a stopping job read no more rows.
            return checkpoint_stall.or(sites.unsent_rows);
        }

        let interval_ms = checkpoints.config().interval_ms.unwrap_or_default();
        checkpoint_stall
            .or_else(|| {
                stall::find_event_time_stall(
                    plan,
                    &loads,
                    &self.watermarks,
                    &sites.holding_event_time,
                    interval_ms,
                    now,
                )
            })
            .or_else(|| stall::combine_site_stalls(&sites.stalled))
            .or(sites.all_offline)
            .or_else(|| models.find_stall_reason(&job.scoring.current))
            .or(missing_camera)
    }

    fn detect_failing_checkpoints(
        &self,
        checkpoints: &JobCheckpoints,
        job: &JobRecord,
        now: u64,
    ) -> Option<StallReason> {
        let config = checkpoints.config();
        let interval_ms = config.interval_ms.filter(|ms| *ms > 0)?.max(config.min_pause_ms);
        let last_success_ms =
            job.latest_checkpoint().map_or(0, |checkpoint| checkpoint.completed_at_ms).max(job.since_ms);
        let waited_ms =
            now.saturating_sub(last_success_ms.max(self.last_blocked_ms).max(checkpoints.last_skipped_ms()));
        if waited_ms < FAILING_CHECKPOINTS_MS.max(3 * interval_ms) {
            return None;
        }

        let failure = checkpoints
            .history()
            .iter()
            .rev()
            .take_while(|entry| entry.triggered_at_ms >= last_success_ms)
            .find_map(CheckpointView::failure_reason)?;
        let excerpt: String = failure.chars().take(FAILURE_CHARS_MAX).collect();
        let message = format!("no checkpoint has completed since {}: {excerpt}", format_stall_time(last_success_ms));
        Some(StallReason::new(StallKind::Checkpoint, NO_SUBJECT, message).caused_by(checkpoints.last_error_kind()))
    }

    fn detect_slow_checkpoint(
        &self,
        checkpoints: &JobCheckpoints,
        plan: &Plan,
        job: &JobRecord,
        now: u64,
    ) -> Option<StallReason> {
        let PendingCheckpoint { epoch, triggered_at_ms, phase, .. } = checkpoints.in_flight_checkpoint()?;
        let waited_ms = now.saturating_sub(self.last_blocked_ms.max(*triggered_at_ms));
        if waited_ms < SLOW_CHECKPOINT_MS.max(3 * longest_recent_checkpoint_ms(checkpoints, job)) {
            return None;
        }

        let (waits_for, cause) = match phase {
            CheckpointPhase::ReservingEpoch | CheckpointPhase::Recording(_) => {
                ("the coordinator's log".into(), ErrorKind::StateStore)
            }
            CheckpointPhase::Storing(_) => ("the state store".into(), ErrorKind::StateStore),
            CheckpointPhase::CollectingAcks => {
                (format_operators_without_ack(checkpoints, plan), ErrorKind::Backpressure)
            }
        };
        let message = format!("checkpoint {epoch} waits for {waits_for} since {}", format_stall_time(*triggered_at_ms));
        Some(StallReason::new(StallKind::Checkpoint, NO_SUBJECT, message).caused_by(cause))
    }
}

fn longest_recent_checkpoint_ms(checkpoints: &JobCheckpoints, job: &JobRecord) -> u64 {
    // A new leader has no history, so also use the duration stored with the latest checkpoint.
    let latest_ms = job.latest_checkpoint().map(|record| record.completed_at_ms.saturating_sub(record.triggered_at_ms));
    let completed = checkpoints.history().iter().filter(|entry| entry.result == Some(Ok(())));
    completed.map(|entry| entry.duration_ms).chain(latest_ms).max().unwrap_or(0)
}

fn format_operators_without_ack(checkpoints: &JobCheckpoints, plan: &Plan) -> String {
    let missing: BTreeSet<OperatorId> =
        checkpoints.machine().missing().iter().map(|subtask| subtask.operator).compact_collect();
    let names: Vec<String> = missing
        .iter()
        .filter_map(|id| plan.operator(*id))
        .map(|operator| format!("`{}`", operator.name))
        .take(NAMES_MAX)
        .collect();

    if missing.len() > NAMES_MAX {
        format!("{} and {} more", names.join(", "), missing.len() - NAMES_MAX)
    } else {
        names.join(", ")
    }
}
