//! Tracks each source's watermark, and when it last advanced.

use super::{LONGER_MS, SILENT_MS};
use ef_proto::connector::SourceConnector;
use ef_proto::counters::Counter;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator, Source, WatermarkProgress};
use ef_proto::rpc::SubtaskLoad;
use std::collections::BTreeMap;

/// The assumed pause between a table's watermarks, until one has been measured.
const USUAL_MS: u64 = 2_500;

/// A source table that is this far ahead of another in event time counts as waiting for it, regardless of when their
/// watermarks last advanced.
const APART_MS: i64 = 60_000;

/// The watermark of a source that has ended.
pub(super) const END_OF_TIME: i64 = i64::MAX;

/// A source's current watermark and its recent progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SourceProgress {
    /// The minimum watermark of the source's subtasks; `i64::MIN` before the first watermark. `None`: the source does
    /// not hold back event time.
    pub at: Option<i64>,
    /// When the watermark last changed.
    pub since_ms: u64,
    /// The usual pause between this source's watermark advances, against which stalls are judged. It grows with the
    /// last pause and shrinks slowly, so that a table with one row a minute does not count as stalled. It is capped, so
    /// that a day-long outage does not delay reporting the next one.
    pub usual_ms: u64,
    pub rows: u64,
}

impl SourceProgress {
    fn next(before: Option<&SourceProgress>, at: Option<i64>, rows: u64, now_ms: u64) -> SourceProgress {
        let Some(before) = before else { return SourceProgress { at, since_ms: now_ms, usual_ms: USUAL_MS, rows } };
        // The source's first row counts as progress even if the watermark stays the same: only from then on can empty
        // partitions hold back event time.
        let stands = before.at == at && (before.rows > 0 || rows == 0);
        let stood_ms = now_ms.saturating_sub(before.since_ms);
        if stands {
            return SourceProgress { at, since_ms: before.since_ms.min(now_ms), rows, ..*before };
        }

        let usual_ms = match before.at {
            None | Some(i64::MIN) => before.usual_ms,
            Some(_) => stood_ms.clamp(before.usual_ms * 3 / 4, 2 * before.usual_ms + SILENT_MS),
        };
        SourceProgress { at, since_ms: now_ms, usual_ms, rows }
    }

    /// Whether this source has rows in windows that wait for the slower source `other`, and has been ahead of it for `for_ms`.
    pub fn has_left(&self, other: &SourceProgress, for_ms: u64) -> bool {
        let (Some(at), Some(behind)) = (self.at, other.at) else { return false };
        let ahead_ms = at.saturating_sub(behind);
        let advanced = ahead_ms >= LONGER_MS as i64 && self.since_ms >= other.since_ms + for_ms;
        self.rows > 0 && (advanced || ahead_ms >= APART_MS)
    }
}

/// The watermark of each of a job's sources, and when it last advanced.
#[derive(Clone, Debug, Default)]
pub struct SourceWatermarks(pub(super) BTreeMap<OperatorId, SourceProgress>);

impl SourceWatermarks {
    /// Updates the watermarks from the newest subtask metrics. Call it before reading them.
    pub fn update_from_metrics(&mut self, plan: &Plan, loads: &[&SubtaskLoad], now_ms: u64) {
        let sources = plan.operators.iter().filter(|op| has_event_time(op));
        let hand = |op: &PlanOperator| {
            let holds = |load: &&SubtaskLoad| !load.idle && load.watermark_ms != Some(END_OF_TIME);
            let at = of(loads, op.id).filter(holds).map(|load| load.watermark_ms.unwrap_or(i64::MIN)).min();
            let rows = of(loads, op.id).map(|load| load.counts[Counter::RowsIn]).sum();
            let hand = SourceProgress::next(self.0.get(&op.id), at, rows, now_ms);
            // Do not count the time while a site is offline as silence of the source, so that the site has time to send
            // its backlog after reconnecting.
            let is_offline =
                |load: &SubtaskLoad| load.waits_for.as_ref().is_some_and(|site| site.away_since_ms.is_some());
            let since_ms = if of(loads, op.id).any(is_offline) { now_ms } else { hand.since_ms };
            (op.id, SourceProgress { since_ms, ..hand })
        };
        self.0 = sources.map(hand).collect();
    }

    /// Resets the time for which each source has been silent. Used while the job is stalled for another reason, so that
    /// no source is wrongly named as the cause.
    pub fn reset_silence_timers(&mut self, now_ms: u64) {
        self.0.values_mut().for_each(|hand| hand.since_ms = now_ms);
    }

    /// The minimum watermark. `None` if no source has one, or all are idle.
    pub fn event_time_ms(&self) -> Option<i64> {
        self.0.values().filter_map(|hand| hand.at).filter(|at| *at != i64::MIN).min()
    }
}

pub(super) fn of<'a>(loads: &'a [&'a SubtaskLoad], operator: OperatorId) -> impl Iterator<Item = &'a SubtaskLoad> {
    loads.iter().copied().filter(move |load| load.subtask.operator == operator)
}

pub(super) fn is_of_sites(op: &PlanOperator) -> bool {
    matches!(&op.kind, OperatorKind::Source(Source { connector: SourceConnector::Bridge(_), .. }))
}

/// Whether the operator is a source whose watermark advances with its rows. A bounded source's may advance only at the end.
fn has_event_time(op: &PlanOperator) -> bool {
    let OperatorKind::Source(Source { watermark, connector, .. }) = &op.kind else { return false };
    match watermark {
        Some(watermark) => watermark.progress == WatermarkProgress::ByRow || !connector.is_bounded(),
        // A source that receives rows from child sites has no WATERMARK definition, but gets watermarks from those sites.
        None => matches!(connector, SourceConnector::Bridge(_)),
    }
}
