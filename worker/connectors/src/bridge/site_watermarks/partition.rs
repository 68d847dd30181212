//! The event-time state of one child site: its watermark, whether event time waits for it, and its late rows. No I/O
//! and no clock.

use super::{LONG_MS, NEAR_MS};
use crate::bridge::absence::OfflineTime;
use crate::bridge::slow_clock::EventTimePace;
use serde::{Deserialize, Serialize};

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
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SitePartition {
    /// The number of the site's partition in the source. None: the partition is closed.
    pub(super) number: Option<usize>,
    pub(super) kept: SiteTimeSnapshot,
    /// Whether everything that the site has sent was read. Only then is its report of being idle trusted: a
    /// disconnected site may have new rows.
    pub(super) is_read: bool,
    /// When the site joined a running job. Cleared once the site has sent a watermark.
    pub(super) joined_ms: Option<i64>,
    /// When the site was found to lag far behind after joining the job, and the event time of the other sites at that moment.
    pub(super) late: Option<(i64, i64)>,
    /// An earlier measurement of the site's lag: when it was taken, and the lag.
    pub(super) lag: Option<(i64, i64)>,
    /// The state last reported to the task: the watermark, and whether the partition is idle.
    pub(super) reported: (Option<i64>, bool),
    /// Number of rows read from the site since its last watermark.
    pub(super) fresh: u64,
    /// The job's event time has advanced past this site's watermark, and the site has not caught up since.
    pub(super) returns: bool,
    /// The event time that a lagging site has to reach to count as caught up.
    pub(super) passed_ms: Option<i64>,
    /// The site has never sent anything.
    pub(super) is_new: bool,
    /// Number of late rows from the site that were not reported to the user yet.
    pub(super) overdue: u64,
    /// When late rows of the site were last reported, and how many it has sent since it reconnected.
    pub(super) came_late: Option<(i64, u64)>,
    pub(super) pace: EventTimePace,
    /// How old the site's watermark was when it arrived.
    pub(super) age_ms: u64,
}

impl SitePartition {
    /// Whether event time waits for this partition.
    pub(super) fn counts(&self) -> bool {
        self.number.is_some() && !self.kept.behind && self.kept.slow_clock.is_none()
    }

    /// Counts the late rows of a site that has reconnected behind the others. `passed_ms`: event time of the other sites.
    pub(super) fn count(&mut self, passed_ms: Option<i64>, now_ms: i64) {
        let rows = std::mem::take(&mut self.fresh);
        if !self.returns {
            return;
        }

        self.passed_ms = self.passed_ms.max(passed_ms);
        let is_there = !self.kept.behind && self.kept.watermark >= self.passed_ms;
        // Do not report a new site's first rows as late if they bring the site up to the job's current event time.
        if !is_there || !self.is_new {
            self.overdue += rows;
        }

        self.is_new = false;
        if is_there {
            (self.returns, self.passed_ms) = (false, None);
            self.report_late(now_ms);
        }
    }

    pub(super) fn report_late(&mut self, now_ms: i64) {
        if self.overdue > 0 {
            let reported = self.came_late.filter(|(at_ms, _)| is_recent(*at_ms, now_ms)).map_or(0, |(_, rows)| rows);
            self.came_late = Some((now_ms, reported + std::mem::take(&mut self.overdue)));
        }
    }

    /// How far the site's watermark lags behind that of the job's other sources. None: there is nothing to compare yet.
    pub(super) fn lag_ms(&self, others_ms: Option<i64>) -> Option<i64> {
        Some(others_ms?.saturating_sub(self.kept.watermark?))
    }

    /// Whether the site's watermark is far behind that of the job's other sources, and the site has more rows to read.
    pub(super) fn is_old(&self, others_ms: Option<i64>) -> bool {
        !self.is_read && self.lag_ms(others_ms).is_some_and(|lag_ms| lag_ms > NEAR_MS)
    }
}

/// Whether an event is recent enough to be reported to the user.
pub(super) fn is_recent(at_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(at_ms) < LONG_MS
}
