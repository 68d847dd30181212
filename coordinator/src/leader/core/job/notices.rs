//! Writes what users should know about a job to the decision log: lost rows, dropped state, offline sites, and why the
//! job waits. Each notice is written only once, even across leader changes.
//!
//! A site is absent if its rows are missing from the job's event time, usually because it is offline. To avoid
//! duplicates, a notice is compared both with the job's committed events and with what this leader has proposed.

use super::context::JobContext;
use super::metrics::ExecutionMetrics;
use crate::insight::sites::slow_clock_message;
use crate::leader::core::outbox::{Outbox, event_kind};
use crate::losses::{self, LossNotice};
use crate::meta::{JobRecord, JobState, MetaCommand, RunTotals};
use crate::stall::waits_for_time as depends_on_event_time;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::Plan;
use ef_proto::rpc::SubtaskLoad;
use ef_proto::state_loss::{self, StateLoss, left as describe_unrestored_state};
use ef_proto::wire::generated::control::StateMapping;
use std::collections::{BTreeMap, BTreeSet};

/// Lost rows are only reported after a source has read this many rows.
pub const NOTICE_ROWS_MIN: u64 = 100;

/// Remembers what this leader has already proposed about a job.
#[derive(Default)]
pub struct NoticeReporter {
    /// The keys of the notices about lost rows. A key is the fixed beginning of a notice's message.
    loss_keys: BTreeSet<String>,
    /// The latest messages about offline edge sites.
    absence_messages: BTreeSet<String>,
    /// Why the job waits to be deployed or stopped.
    wait_reason: String,
    totals: RunTotals,
    /// When this leader last proposed `totals`. 0: never.
    totals_proposed_ms: u64,
}

/// A site whose rows are missing from event time, and how the job treats it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AbsentSite<'a> {
    name: &'a str,
    is_no_longer_awaited: bool,
    has_joined_late: bool,
    has_late_rows: bool,
}

struct AbsenceExtent {
    since_ms: i64,
    late_rows: u64,
}

impl NoticeReporter {
    pub fn new(totals: RunTotals) -> NoticeReporter {
        NoticeReporter { totals, ..NoticeReporter::default() }
    }

    pub fn propose_state_if_reason_changed(&mut self, state: JobState, reason: String, context: &mut JobContext<'_>) {
        if self.wait_reason != reason {
            self.wait_reason.clone_from(&reason);
            context.propose_job_state(state, reason);
        }
    }

    pub fn clear_wait_reason(&mut self) {
        self.wait_reason.clear();
    }

    /// The totals that were proposed last.
    pub fn totals(&self) -> &RunTotals {
        &self.totals
    }

    pub fn totals_proposed_ms(&self) -> u64 {
        self.totals_proposed_ms
    }

    /// Records the job's restart attempts and lost rows, for the next leader.
    pub fn propose_totals(&mut self, totals: RunTotals, context: &mut JobContext<'_>) {
        self.totals = totals.clone();
        self.totals_proposed_ms = context.now;
        context.propose(MetaCommand::Totals { job: context.job_id(), totals: Box::new(totals) });
    }

    /// Records one job event for each kind of lost rows.
    pub fn report_lost_rows(&mut self, plan: &Plan, metrics: &ExecutionMetrics, context: &mut JobContext<'_>) {
        let loads: Vec<&SubtaskLoad> = metrics.iter_loads().collect();
        for LossNotice { key, message } in losses::list_lost_row_notices(plan, &loads, NOTICE_ROWS_MIN) {
            let is_recorded = context
                .job
                .events
                .iter()
                .any(|event| event.kind == event_kind::LOSS && event.message.starts_with(&key));
            if self.loss_keys.insert(key) && !is_recorded {
                context.propose_job_event(event_kind::LOSS, message);
            }
        }
    }

    /// Records job events about edge sites that stay offline while the job depends on their event time: one per outage,
    /// one when event time advances without the site, and one when the site's late rows have arrived.
    pub fn report_absent_sites(&mut self, plan: &Plan, metrics: &ExecutionMetrics, context: &mut JobContext<'_>) {
        let mut messages = BTreeSet::new();
        if plan.operators.iter().any(depends_on_event_time) {
            for (site, extent) in collect_absent_sites(metrics) {
                messages.insert(describe_absence(&site, &extent));
            }
        }
        for (site, event_time_ms) in metrics.list_sites_with_slow_clocks(plan) {
            messages.insert(slow_clock_message(site, event_time_ms));
        }

        for message in &messages {
            let is_reported = self.absence_messages.contains(message)
                || context.job.events.iter().any(|event| event.message == *message);
            if !is_reported {
                context.propose_job_event(event_kind::SITE, message.clone());
            }
        }
        self.absence_messages = messages;
    }
}

fn collect_absent_sites(metrics: &ExecutionMetrics) -> BTreeMap<AbsentSite<'_>, AbsenceExtent> {
    let mut sites = BTreeMap::new();
    for absence in metrics.iter_loads().flat_map(|load| &load.absent) {
        // Slow clocks, and sites that have lost state (`rewind`), are reported separately.
        if absence.slow_clock || absence.rewind.is_some() {
            continue;
        }

        let site = AbsentSite {
            name: &absence.site,
            is_no_longer_awaited: absence.let_go,
            has_joined_late: absence.joined,
            has_late_rows: absence.late_rows > 0,
        };
        let extent = sites.entry(site).or_insert(AbsenceExtent { since_ms: absence.since_ms, late_rows: 0 });
        extent.since_ms = extent.since_ms.min(absence.since_ms);
        // Take the maximum, not the sum, because the same rows may arrive in several streams.
        extent.late_rows = extent.late_rows.max(absence.late_rows);
    }
    sites
}

fn describe_absence(absent: &AbsentSite<'_>, extent: &AbsenceExtent) -> String {
    let site = absent.name;
    let late_rows = extent.late_rows;
    // Round down to a second.
    let since = ef_proto::clock::format_timestamp(extent.since_ms - extent.since_ms.rem_euclid(1000));

    if absent.has_late_rows {
        format!(
            "site `{site}` is back. As of {since}, it has sent {late_rows} rows or partial results \
             that are older than the job's event time, which had advanced without the site; LATE in \
             `efctl describe job` counts the rows that were too late"
        )
    } else if absent.has_joined_late {
        format!(
            "site `{site}` has joined with old rows; event time was at {since} and does not wait for \
             them. Rows of closed windows are late"
        )
    } else if absent.is_no_longer_awaited {
        format!(
            "site `{site}`, offline since {since}, no longer holds back event time, as set by \
             'offline.max-hold'; its rows will be late"
        )
    } else {
        format!(
            "site `{site}`, offline since {since}, holds back event time: windows wait for its rows. \
             `efctl delete site {site}` stops waiting for it"
        )
    }
}

/// Records job events about the state of checkpoint `epoch` that a job's new SQL drops or changes. `job` is None if
/// the job's submission is not committed yet.
pub fn report_unrestored_state(
    job_id: &JobId,
    job: Option<&JobRecord>,
    epoch: Epoch,
    mapping: &[StateMapping],
    outbox: &mut Outbox,
    now: u64,
) {
    let StateLoss { lost, changed } = describe_unrestored_state(mapping);
    for (kind, lines) in [(event_kind::LOSS, lost), (event_kind::REPLACE, changed)] {
        let Some(summary) = state_loss::summary(lines) else { continue };
        let message = format!("new revision, from checkpoint {epoch}: {summary}");

        // An earlier leader may have recorded this event and then failed.
        let is_recorded =
            job.is_some_and(|job| job.events.iter().any(|event| event.kind == kind && event.message == message));
        if !is_recorded {
            outbox.propose_job_event(job_id, kind, message, now);
        }
    }
}
