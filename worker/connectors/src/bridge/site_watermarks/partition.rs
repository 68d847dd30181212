//! The event-time state of one child site: its watermark, whether event time waits for it, and its late rows. No I/O
//! and no clock.
//!
//! A site that was offline for too long, or joins with old rows, is behind: event time advances without it until it is
//! near the other sites again. The rows that it sends while it catches up are counted as late, and reported to the
//! user.

use super::TOLERATED_LAG_MS;
use crate::bridge::absence::{OfflineSites, OfflineTime};
use crate::bridge::rows::SiteEventTime;
use crate::bridge::slow_clock::EventTimePace;
use serde::{Deserialize, Serialize};

/// A site whose lag has not shrunk within this time is not catching up.
const LAG_SAMPLE_INTERVAL_MS: i64 = 600_000;

/// How long a notice about a late join or late rows is shown to the user.
const NOTICE_LIFETIME_MS: i64 = 600_000;

/// The checkpointed event-time state of one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTimeSnapshot {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) watermark: Option<i64>,
    /// The site's input has ended, so it does not hold back event time.
    #[serde(default)]
    pub(super) ended: bool,
    /// The site reports that its input is idle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) idle: bool,
    /// Set while the site is offline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) away: Option<OfflineTime>,
    /// Event time does not wait for the site until it has caught up.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) behind: bool,
    /// The site has just joined the job, whose event time waits for the site's first rows.
    /// `behind` is set as well, for older versions that lack this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) joins: bool,
    /// The source that reads this site is catching up on old rows. The site holds back that source's watermark, but not
    /// those of the job's other sources.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) apart: bool,
    /// Set while the site's clock is far in the past, so that event time does not wait for it: its watermark when that
    /// was detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) slow_clock: Option<i64>,
}

/// The event-time state of one child site, which the source treats as a partition.
#[derive(Clone, Copy, Default)]
pub(super) struct SitePartition {
    /// The number of the site's partition in the source. None: the partition is closed.
    pub(super) number: Option<usize>,
    pub(super) state: SiteTimeSnapshot,
    /// Whether everything that the site has sent was read. Only then is its report of being idle trusted: a
    /// disconnected site may have new rows.
    pub(super) is_fully_read: bool,
    /// When the site joined a running job. Cleared once the site has sent a watermark.
    pub(super) joined_ms: Option<i64>,
    pub(super) late_join: Option<LateJoin>,
    /// An earlier measurement of the site's lag, which shows whether the site is catching up.
    pub(super) lag_sample: Option<LagSample>,
    /// The watermark and idleness that were last reported to the task.
    pub(super) reported: SiteEventTime,
    /// Number of rows read from the site since its last watermark.
    pub(super) rows_since_watermark: u64,
    /// The job's event time has advanced past this site's watermark, and the site has not caught up since. This only
    /// makes its rows count as late; `state.behind` decides whether event time waits for it.
    pub(super) is_catching_up: bool,
    /// The event time that a lagging site has to reach to count as caught up.
    pub(super) catch_up_target_ms: Option<i64>,
    /// The site has never sent anything.
    pub(super) is_new: bool,
    /// Number of late rows from the site that were not reported to the user yet.
    pub(super) unreported_late_rows: u64,
    pub(super) late_rows_report: Option<LateRowsReport>,
    /// Distinguishes a clock that is far in the past from a replay of old rows.
    pub(super) pace: EventTimePace,
    /// How old the site's watermark was when it arrived.
    pub(super) age_ms: u64,
}

/// When a site was found to lag far behind after joining the job, and the event time of the other sites at that moment.
#[derive(Clone, Copy)]
pub(super) struct LateJoin {
    pub(super) detected_ms: i64,
    pub(super) event_time_ms: i64,
}

#[derive(Clone, Copy)]
pub(super) struct LagSample {
    measured_ms: i64,
    lag_ms: i64,
}

/// When late rows of a site were last reported, and how many it has sent since it reconnected.
#[derive(Clone, Copy)]
pub(super) struct LateRowsReport {
    pub(super) reported_ms: i64,
    pub(super) rows: u64,
}

impl SitePartition {
    pub(super) fn is_open(&self) -> bool {
        self.number.is_some()
    }

    /// Whether the site reports an idle input, and has no rows waiting.
    pub(super) fn is_idle(&self) -> bool {
        self.state.idle && self.is_fully_read
    }

    /// Whether event time waits for this partition.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_open() && !self.state.behind && self.state.slow_clock.is_none()
    }

    /// Stops event time from waiting for the site, until it has caught up.
    pub(super) fn mark_behind(&mut self) {
        self.state.behind = true;
        self.lag_sample = None;
    }

    /// Decides from the site's new watermark whether it is too far behind `merged_ms`, the source's watermark, to be
    /// waited for.
    pub(super) fn update_lag_status(
        &mut self,
        watermark: i64,
        merged_ms: Option<i64>,
        offline_sites: &OfflineSites,
        now_ms: i64,
    ) {
        let lag_ms = merged_ms.map_or(0, |merged_ms| merged_ms.saturating_sub(watermark));
        let is_near = lag_ms <= TOLERATED_LAG_MS;

        let has_just_joined = self.joined_ms.take().is_some();
        if has_just_joined && !is_near {
            self.state.behind = true;
            self.late_join = merged_ms.map(|event_time_ms| LateJoin { detected_ms: now_ms, event_time_ms });
        }

        let has_lag_persisted = self.sample_lag_and_check_persistence(lag_ms, now_ms);

        // A site whose clock is wrong, or whose rows always arrive late, never catches up. If its lag is tolerable,
        // event time waits for it again, because otherwise all its rows would stay late.
        let has_lasting_lag = has_lag_persisted && offline_sites.is_within_max_wait(lag_ms);
        if is_near || has_lasting_lag {
            self.state.behind = false;
        }
    }

    fn sample_lag_and_check_persistence(&mut self, lag_ms: i64, now_ms: i64) -> bool {
        // Compare the lag with an earlier sample, to see whether it shrinks.
        let current = LagSample { measured_ms: now_ms, lag_ms };
        let earlier = *self.lag_sample.get_or_insert(current);
        let is_sample_due = now_ms.saturating_sub(earlier.measured_ms) >= LAG_SAMPLE_INTERVAL_MS;
        if is_sample_due {
            self.lag_sample = Some(current);
        }
        is_sample_due && lag_ms >= earlier.lag_ms
    }

    /// Counts the late rows of a site that has reconnected behind the others, whose event time is `event_time_ms`.
    pub(super) fn count_late_rows(&mut self, event_time_ms: Option<i64>, now_ms: i64) {
        let rows = std::mem::take(&mut self.rows_since_watermark);
        if !self.is_catching_up {
            return;
        }

        self.catch_up_target_ms = self.catch_up_target_ms.max(event_time_ms);
        let has_caught_up = !self.state.behind && self.state.watermark >= self.catch_up_target_ms;

        // Do not report a new site's first rows as late if they bring the site up to the job's current event time.
        let has_joined_on_time = self.is_new && has_caught_up;
        if !has_joined_on_time {
            self.unreported_late_rows += rows;
        }
        self.is_new = false;

        if has_caught_up {
            self.is_catching_up = false;
            self.catch_up_target_ms = None;
            self.report_late_rows(now_ms);
        }
    }

    pub(super) fn report_late_rows(&mut self, now_ms: i64) {
        if self.unreported_late_rows > 0 {
            let reported_rows = self.recent_late_rows_report(now_ms).map_or(0, |report| report.rows);
            let rows = reported_rows + std::mem::take(&mut self.unreported_late_rows);
            self.late_rows_report = Some(LateRowsReport { reported_ms: now_ms, rows });
        }
    }

    pub(super) fn recent_late_rows_report(&self, now_ms: i64) -> Option<LateRowsReport> {
        self.late_rows_report.filter(|report| is_recent(report.reported_ms, now_ms))
    }

    /// How far the site's watermark lags behind that of the job's other sources. None: there is nothing to compare yet.
    pub(super) fn lag_ms(&self, other_inputs_ms: Option<i64>) -> Option<i64> {
        Some(other_inputs_ms?.saturating_sub(self.state.watermark?))
    }

    /// Whether the site's watermark is far behind that of the job's other sources, and the site has more rows to read.
    pub(super) fn has_old_backlog(&self, other_inputs_ms: Option<i64>) -> bool {
        !self.is_fully_read && self.lag_ms(other_inputs_ms).is_some_and(|lag_ms| lag_ms > TOLERATED_LAG_MS)
    }
}

/// Whether an event is recent enough to be reported to the user.
pub(super) fn is_recent(at_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(at_ms) < NOTICE_LIFETIME_MS
}
