//! Determines from the subtask metrics in the workers' heartbeats why a running job is stalled: a full disk, an
//! unresponsive server, or a table that holds back event time. No I/O.
//!
//! A job has one stall reason at a time, the first in the order of [`StallKind`]. A reason's message gives its start time
//! rather than its duration, so it changes only when the cause does, and a site that reports it causes no extra
//! traffic.

mod reporter;
mod watermarks;

use ef_proto::clock::format_timestamp;
use ef_proto::connector::{SinkConnector, SourceConnector};
use ef_proto::error::ErrorKind;
use ef_proto::ids::OperatorId;
use ef_proto::placement::is_within;
use ef_proto::plan::{OperatorKind, Plan, PlanEdge, PlanOperator, TimeDomain};
use ef_proto::rpc::{LaggingSite, SubtaskLoad, SubtaskStallKind};
use std::collections::{BTreeMap, BTreeSet};

pub use reporter::JobStallTracker;
pub use watermarks::SourceWatermarks;
use watermarks::{is_of_sites, of};

/// Shorter interruptions, such as a broker restart or a site reconnect, do not count as a stall.
const LASTS_MS: u64 = 3_000;

/// A source table counts as silent once its watermark has not advanced for this time plus twice its usual pause between
/// watermarks.
const SILENT_MS: u64 = 5_000;

/// A source table counts as waiting for a slower one if it is this far ahead in event time, and has kept advancing for
/// this long plus twice the slower table's usual pause between watermarks. This avoids a false stall report when both
/// fall silent together.
const LONGER_MS: u64 = 3_000;

/// Sites whose event times differ by less than this count as advancing together.
const SITES_APART_MS: u64 = 10_000;

/// A site whose watermarks arrive this far behind both the clock and the job's other inputs is named as the cause of a stall.
const SITE_BEHIND_MS: u64 = 600_000;

/// The kind of problem that stalls a job. The variants are ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StallKind {
    /// A disk is full.
    Disk,
    /// A server is unreachable, or rejects requests.
    Server,
    /// An on-disk log that buffers rows has reached its size limit.
    Room,
    /// No worker has free slots for the job.
    Workers,
    /// The job has failed and will restart.
    Failure,
    /// Checkpoints do not complete.
    Checkpoint,
    /// Windows and joins hold rows, but the watermark does not advance to their end.
    EventTime,
    /// The job is stalled at a child site, which reports the reason.
    Site,
    /// The job cannot load the champion of a model, and keeps scoring with an earlier version.
    Model,
    /// A camera is offline, or its frames are dropped. The job continues without them.
    Camera,
}

impl StallKind {
    pub const ALL: [StallKind; 10] = [
        StallKind::Disk,
        StallKind::Server,
        StallKind::Room,
        StallKind::Workers,
        StallKind::Failure,
        StallKind::Checkpoint,
        StallKind::EventTime,
        StallKind::Site,
        StallKind::Model,
        StallKind::Camera,
    ];

    /// The stall kind's name, as used in messages and metric labels.
    pub const fn name(self) -> &'static str {
        match self {
            StallKind::Disk => "disk",
            StallKind::Server => "server",
            StallKind::Room => "room",
            StallKind::Workers => "workers",
            StallKind::Failure => "failure",
            StallKind::Checkpoint => "checkpoint",
            StallKind::EventTime => "event_time",
            StallKind::Site => "site",
            StallKind::Model => "model",
            StallKind::Camera => "camera",
        }
    }
}

/// The stall reason of a failed job that will restart.
pub fn stall_reason_for_failure(message: &str, cause: ErrorKind) -> StallReason {
    let kind = if cause == ErrorKind::DiskFull { StallKind::Disk } else { StallKind::Failure };
    StallReason::new(kind, "failure", message.into()).caused_by(cause)
}

/// Why a job makes no progress, with the message for users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StallReason {
    pub kind: StallKind,
    /// A key that identifies the stall's cause. It stays the same if the stall recurs, even if times and errors in the
    /// message differ.
    pub matter: String,
    /// The human-readable message.
    pub text: String,
    /// The kind of error behind the stall. It selects the fix to suggest to users, if this kind of stall has several.
    pub cause: ErrorKind,
}

impl StallReason {
    pub fn new(kind: StallKind, about: &str, text: String) -> StallReason {
        StallReason { kind, matter: format!("{} {about}", kind.name()), text, cause: ErrorKind::Other }
    }

    pub fn caused_by(self, cause: ErrorKind) -> StallReason {
        StallReason { cause, ..self }
    }
}

/// Formats a time for a stall message: `2026-03-14 06:59:00`, in UTC.
pub fn format_stall_time(ms: u64) -> String {
    format_timestamp((ms - ms % 1000) as i64)
}

/// Formats a duration of several minutes or more in its largest unit, so that a message rarely changes: `56 years`.
fn roughly(ms: u64) -> String {
    let units = [(31_557_600_000, "years"), (86_400_000, "days"), (3_600_000, "hours")];
    let (unit_ms, name) = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((60_000, "minutes"));
    format!("{} {name}", ms / unit_ms)
}

/// Reduces a stall message to its cause, by removing times, checkpoint ids and other numbers.
fn gist(why: &str) -> String {
    let text = why.split(" since ").next().unwrap_or(why);
    text.chars().filter(|c| !c.is_ascii_digit()).collect()
}

/// Returns the most severe stall reason among the subtasks, once it has lasted long enough.
pub fn find_worst_subtask_stall(plan: &Plan, loads: &[&SubtaskLoad], now_ms: u64) -> Option<StallReason> {
    let met = loads.iter().filter_map(|load| Some((load.obstacle.as_ref()?, load.subtask)));
    // Use the absolute difference, so that a clock that was set back does not hide the stall.
    let lasting = met.filter(|(obstacle, _)| now_ms.abs_diff(obstacle.since_ms) >= LASTS_MS);
    let (obstacle, subtask) = lasting.min_by_key(|(obstacle, subtask)| (obstacle.kind, obstacle.since_ms, *subtask))?;
    let kind = match obstacle.kind {
        SubtaskStallKind::Disk => StallKind::Disk,
        SubtaskStallKind::Server => StallKind::Server,
        SubtaskStallKind::Room => StallKind::Room,
        SubtaskStallKind::Camera => StallKind::Camera,
    };

    let op = plan.operator(subtask.operator)?;
    let has_table = matches!(op.kind, OperatorKind::Source(_) | OperatorKind::Sink(_) | OperatorKind::LookupJoin(_));
    let whose = if has_table { "table " } else { "" };
    let name = table(op);
    let text = format!("{whose}`{name}`: {}, since {}", obstacle.what, format_stall_time(obstacle.since_ms));
    let cause = if obstacle.is_state_store { ErrorKind::StateStoreUnreachable } else { ErrorKind::Other };
    Some(StallReason::new(kind, name, text).caused_by(cause))
}

/// The user-facing name of an operator's table, or the operator's name if it has none.
fn table(op: &PlanOperator) -> &str {
    match &op.kind {
        OperatorKind::Source(source) => match &source.connector {
            SourceConnector::Bridge(_) => between_places(&source.table, " from "),
            _ => &source.table,
        },
        OperatorKind::Sink(sink) => match &sink.connector {
            SinkConnector::Bridge(_) => between_places(&sink.table, " to "),
            _ => &sink.table,
        },
        OperatorKind::LookupJoin(join) => &join.table,
        _ => &op.name,
    }
}

/// Extracts the table's name from the planner's name for a row stream between sites: `readings` from `slices of
/// readings from gateway`.
fn between_places<'a>(name: &'a str, way: &str) -> &'a str {
    let name = name.rsplit_once(way).map_or(name, |(name, _)| name);
    name.strip_prefix("slices of ").unwrap_or(name)
}

/// Whether the operator holds rows until the watermark passes them.
pub fn waits_for_time(op: &PlanOperator) -> bool {
    op.kind.has_state() && matches!(op.kind.about().facts().time, Some(TimeDomain::Event { .. }))
}

/// All upstream operators whose watermarks an operator waits for. `None` if an upstream window uses processing time.
fn above(plan: &Plan, id: OperatorId) -> Option<BTreeSet<OperatorId>> {
    let mut above = BTreeSet::from([id]);
    // Operators are in topological order, so one backward pass finds everything upstream.
    for op in plan.operators.iter().rev() {
        if !above.contains(&op.id) {
            continue;
        }

        let follows_clock = match &op.kind {
            OperatorKind::WindowAssign(assign) => assign.time == TimeDomain::Processing,
            OperatorKind::WindowAggregate(window) => window.time == TimeDomain::Processing,
            _ => false,
        };
        if follows_clock {
            return None;
        }

        // The right input of a processing-time join has no event time.
        let shared = op.kind.shared_input();
        let counts = |edge: &&PlanEdge| Some(edge.input) != shared;
        above.extend(plan.inputs_of(op.id).filter(counts).map(|edge| edge.from));
    }
    Some(above)
}

/// Finds the table that holds back event time, and why its watermark does not advance. `sites` holds the stall reasons
/// that connected sites report for this job. `interval_ms` is the checkpoint interval.
pub fn find_event_time_stall(
    plan: &Plan,
    loads: &[&SubtaskLoad],
    clocks: &SourceWatermarks,
    sites: &BTreeMap<String, String>,
    interval_ms: u64,
    now_ms: u64,
) -> Option<StallReason> {
    let waiting = plan.operators.iter().filter(|op| waits_for_time(op));
    waiting.filter_map(|op| above(plan, op.id)).find_map(|above| {
        let above = &above;
        let hands = || clocks.0.iter().filter(move |(id, _)| above.contains(*id));
        let holding = || hands().filter_map(|(id, hand)| Some((hand.at?, id, hand)));
        let least = holding().map(|(at, ..)| at).min()?;
        let site = |id| of(loads, id).find_map(|load| load.waits_for.as_ref());
        let is_offline = |id| site(id).is_some_and(|site| site.away_since_ms.is_some());

        // If several sources have nearly the lowest watermark, name one with an offline site as the cause of the stall,
        // because the others can still advance.
        let are_last = holding().filter(|(at, ..)| at.saturating_sub(least) <= SITES_APART_MS as i64);
        let (at, source, hand) = are_last.min_by_key(|(at, id, _)| (!is_offline(**id), *at, **id))?;
        let waits_for = site(*source);

        // Child sites send their rows only at checkpoints, so wait one checkpoint interval longer before reporting them
        // as silent.
        let by_checkpoints_ms = plan.operator(*source).filter(|op| is_of_sites(op)).map_or(0, |_| interval_ms);
        let usual_ms = 2 * hand.usual_ms.max(by_checkpoints_ms);
        let is_behind = hands().any(|(_, other)| other.has_left(hand, usual_ms + LONGER_MS))
            || waits_for.is_some_and(|site| site.behind_ms >= SITES_APART_MS)
            // The source has read rows but has no watermark, so one of its partitions has never had a row.
            || (at == i64::MIN && hand.rows > 0);
        let is_silent = now_ms.saturating_sub(hand.since_ms) >= usual_ms + SILENT_MS;
        let silent = |who: &str| {
            let since = format_stall_time(hand.since_ms);
            format!("{who} since {since}; 'scan.watermark.idle-timeout' lets event time advance")
        };

        // A site's rows may be relayed by one of its ancestors, which then also reports that site's stall reason.
        let reported = |site: &str| sites.iter().find(|(name, _)| is_within(site, name));
        // A site that is merely silent falls behind too, but its last watermark was recent when it arrived.
        let lead_ms = holding().map(|(other, ..)| other.abs_diff(at)).max().unwrap_or(0);
        let lag_ms = waits_for.map_or(0, |site| site.age_ms.min(site.behind_ms.max(lead_ms)));
        let mut cause = ErrorKind::Other;

        let why = match waits_for {
            Some(LaggingSite { site, away_since_ms: Some(offline_ms), .. }) => {
                (now_ms.abs_diff(*offline_ms) >= LASTS_MS).then_some(())?;
                cause = ErrorKind::SiteOffline;
                match sites.get(site) {
                    Some(why) => format!("site `{site}`: {why}"),
                    None => format!("site `{site}` is offline since {}", format_stall_time(*offline_ms)),
                }
            }
            Some(LaggingSite { site, .. }) if lag_ms >= SITE_BEHIND_MS && reported(site).is_none() => {
                cause = ErrorKind::SiteBehind;
                format!("the event time of site `{site}` is {} behind", roughly(lag_ms))
            }
            _ if !is_silent => return None,
            Some(LaggingSite { site, .. }) if let Some((name, why)) = reported(site) => {
                cause = ErrorKind::SiteOffline;
                format!("site `{name}`: {why}")
            }
            _ if !is_behind => return None,
            Some(LaggingSite { site, .. }) => silent(&format!("site `{site}` has sent no newer rows")),
            None if at == i64::MIN && hand.rows > 0 => {
                silent("a part of the table, such as a partition, has had no rows")
            }
            None => silent("no newer rows"),
        };

        let table = plan.operator(*source).map_or("?", table);
        let about = format!("{table} {} {}", waits_for.map_or("", |site| &site.site), gist(&why));
        let text = format!("waits for event time of table `{table}`: {why}");
        Some(StallReason::new(StallKind::EventTime, &about, text).caused_by(cause))
    })
}

/// Combines the stall reasons that the job's sites report into one.
pub fn combine_site_stalls(sites: &BTreeMap<String, String>) -> Option<StallReason> {
    let (site, why) = sites.first_key_value()?;
    let more = match sites.len() - 1 {
        0 => String::new(),
        1 => " (and 1 more site)".into(),
        more => format!(" (and {more} more sites)"),
    };
    Some(StallReason::new(StallKind::Site, &format!("{site} {}", gist(why)), format!("site `{site}`: {why}{more}")))
}

#[cfg(test)]
mod tests;
