//! Decides which stalls are reported to users, and when they have ended.

use super::StallReason;
use std::collections::BTreeMap;

/// A job's stall is reported to users only once it has lasted this long.
const REPORT_AFTER_MS: u64 = 5_000;

/// The same cause of a stall is reported at most once in this period, so that a flapping server does not flood the job's events.
const AGAIN_MS: u64 = 600_000;

/// After a job restarts, wait this long before reporting that its stall has ended, because it may hit the same stall again.
const AGAIN_WITHIN_MS: u64 = 5_000;

/// After a new coordinator becomes leader, it waits this long before reporting that a job's stall has ended: sites must
/// reconnect, and silent source tables take time to detect.
const FOUND_WITHIN_MS: u64 = 90_000;

/// The prefix of the event that reports the end of a stall. `JobStallTracker::resume_from_last_event`
/// looks for it in stored events.
const RESUMED: &str = "resumed after ";

/// The prefix of the end-of-stall event as release 0.1.0 stored it.
const LEGACY_RESUMED: &str = "goes on after ";

/// A tracker of whether one job is stalled (makes no progress), which decides when to report the start and the end of a stall.
#[derive(Clone, Debug, Default)]
pub struct JobStallTracker {
    now: Option<StallReason>,
    /// When the job stalled.
    stands_ms: u64,
    /// When the current cause of the job's stall began. `None` once that cause has been reported to users.
    since_ms: Option<u64>,
    /// The last message reported for this stall.
    told: Option<String>,
    /// Until this time, the job's stall is not reported as ended, because its cause may not have been detected again yet.
    unsure_until_ms: u64,
    /// When each cause of a stall was last reported, by the key that identifies the cause.
    matters: BTreeMap<String, u64>,
}

impl JobStallTracker {
    /// Resumes tracking a job after a leader change, from the last stall event and its time.
    pub fn resume_from_last_event(last_event: Option<(&str, u64)>, now_ms: u64) -> JobStallTracker {
        let stands = last_event.filter(|(text, _)| !text.starts_with(RESUMED) && !text.starts_with(LEGACY_RESUMED));
        let Some((text, at_ms)) = stands else { return JobStallTracker::default() };
        let told = Some(text.into());
        let unsure_until_ms = now_ms + FOUND_WITHIN_MS;
        JobStallTracker { told, stands_ms: at_ms, unsure_until_ms, ..JobStallTracker::default() }
    }

    /// Takes the job's current stall reason, and returns the message to report, if any.
    pub fn step(&mut self, found: Option<StallReason>, now_ms: u64) -> Option<String> {
        if found.is_none() && now_ms < self.unsure_until_ms {
            return None;
        }

        self.unsure_until_ms = 0;
        let Some(found) = found else {
            let lasted_ms = now_ms.saturating_sub(self.stands_ms);
            self.now = None;
            return self.told.take().map(|_| format!("{RESUMED}{}", lasted(lasted_ms)));
        };

        if self.now.is_none() && self.told.is_none() {
            self.stands_ms = now_ms;
        }
        if self.now.as_ref().is_none_or(|now| now.matter != found.matter) {
            self.since_ms = Some(now_ms);
        }

        let matter = found.matter.clone();
        let text = found.text.clone();
        self.now = Some(found);
        self.matters.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < AGAIN_MS);

        // If the same cause of a stall was reported recently, defer the report instead of dropping it, because the
        // stall may last for
        // hours this time.
        if self.matters.contains_key(&matter) {
            return None;
        }

        self.since_ms.take_if(|since_ms| now_ms.saturating_sub(*since_ms) >= REPORT_AFTER_MS)?;
        self.matters.insert(matter, now_ms);
        self.told = Some(text.clone());
        Some(text)
    }

    /// Records that the job is not running and will restart, because of `failure`. Its stall ends only once it makes
    /// progress again.
    pub fn record_job_restarting(&mut self, failure: Option<StallReason>, now_ms: u64) {
        self.unsure_until_ms = self.unsure_until_ms.max(now_ms + AGAIN_WITHIN_MS);
        if self.now.is_none() && self.told.is_none() {
            self.stands_ms = now_ms;
        }
        self.now = failure.or(self.now.take());
    }

    /// Clears the stall, because the job has ended or is suspended.
    pub fn clear_stall(&mut self) {
        (self.now, self.told) = (None, None);
    }

    pub fn current_stall_reason(&self) -> Option<&StallReason> {
        self.now.as_ref()
    }

    /// The last message reported for the current stall.
    pub fn last_reported_message(&self) -> Option<&str> {
        self.told.as_deref()
    }
}

/// Formats a duration as `45s`, `3m12s` or `2h5m`.
fn lasted(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{}s", seconds / 60, seconds % 60),
        _ => format!("{}h{}m", seconds / 3600, seconds / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::super::StallKind;
    use super::*;

    /// Steps the tracker through these seconds with the same stall cause, and returns the messages that it reports.
    fn told(watch: &mut JobStallTracker, seconds: std::ops::Range<u64>, about: Option<&str>) -> Vec<String> {
        let found =
            |second| about.map(|about| StallReason::new(StallKind::Server, about, format!("{about}, since {second}")));
        seconds.filter_map(|second| watch.step(found(second), second * 1000)).collect()
    }

    #[test]
    fn lasting_stall_is_reported_with_its_end() {
        let mut watch = JobStallTracker::default();
        assert_eq!(told(&mut watch, 0..5, Some("a")), [""; 0], "a moment");
        assert_eq!(told(&mut watch, 5..9, None), [""; 0]);
        assert_eq!(told(&mut watch, 10..200, Some("a")), ["a, since 15"]);
        assert_eq!(watch.last_reported_message(), Some("a, since 15"));
        assert_eq!(watch.current_stall_reason().map(|now| now.text.as_str()), Some("a, since 199"));
        assert_eq!(told(&mut watch, 200..202, Some("b")), [""; 0]);
        assert_eq!(told(&mut watch, 202..300, None), ["resumed after 3m12s"]);
        assert!(watch.current_stall_reason().is_none() && watch.last_reported_message().is_none());
    }

    #[test]
    fn flapping_stall_is_reported_every_ten_minutes() {
        let mut watch = JobStallTracker::default();
        let minute = |watch: &mut JobStallTracker, minute: u64| {
            let (from, to) = (minute * 60, minute * 60 + 30);
            [told(watch, from..to, Some("a")), told(watch, to..to + 30, None)].concat()
        };
        let all: Vec<String> = (0..60).flat_map(|each| minute(&mut watch, each)).collect();
        assert_eq!(all.len(), 12, "{all:#?}");
        assert_eq!(told(&mut watch, 3600..3700, Some("b")).len(), 1, "another matter");
    }

    #[test]
    fn outage_soon_after_another_is_reported_if_it_lasts() {
        let mut watch = JobStallTracker::default();
        assert_eq!(told(&mut watch, 0..30, Some("a")), ["a, since 5"]);
        assert_eq!(told(&mut watch, 30..60, None), ["resumed after 30s"]);
        assert_eq!(told(&mut watch, 60..7_200, Some("a")), ["a, since 605"]);
        assert_eq!(told(&mut watch, 7_200..7_300, None), ["resumed after 1h59m"]);
    }

    #[test]
    fn new_leader_reports_the_end_of_a_stall_once_it_can_know() {
        let resumed = |text| JobStallTracker::resume_from_last_event(Some((text, 5_000)), 100_000);
        assert_eq!(told(&mut resumed("a, since 0"), 100..190, None), [""; 0]);
        assert_eq!(told(&mut resumed("a, since 0"), 100..300, None), ["resumed after 3m5s"]);
        assert_eq!(told(&mut resumed("resumed after 3s"), 100..300, None), [""; 0]);
        let mut watch = resumed("a, since 0");
        assert_eq!(told(&mut watch, 160..200, Some("a")), ["a, since 165"]);
        assert_eq!(told(&mut watch, 200..300, None), ["resumed after 3m15s"]);
    }

    #[test]
    fn end_of_a_stall_stored_by_the_first_release_is_recognized() {
        let mut watch = JobStallTracker::resume_from_last_event(Some(("goes on after 3s", 5_000)), 100_000);
        assert_eq!(watch.last_reported_message(), None);
        assert_eq!(told(&mut watch, 100..300, None), [""; 0]);
    }

    #[test]
    fn restarted_job_resumes_only_without_its_stall() {
        let mut watch = JobStallTracker::default();
        assert_eq!(told(&mut watch, 0..9, Some("a")).len(), 1);
        for start in [9, 40] {
            watch.record_job_restarting(None, start * 1000);
            assert_eq!(told(&mut watch, start + 1..start + 4, None), [""; 0]);
            assert!(watch.current_stall_reason().is_some());
            assert_eq!(told(&mut watch, start + 4..start + 30, Some("a")), [""; 0]);
        }
        watch.record_job_restarting(
            Some(super::super::stall_reason_for_failure("c", ef_proto::error::ErrorKind::Other)),
            70_000,
        );
        assert_eq!(told(&mut watch, 71..99, None), ["resumed after 1m15s"]);
        assert_eq!(told(&mut watch, 99..110, Some("b")).len(), 1);
        watch.clear_stall();
        assert_eq!(told(&mut watch, 110..199, None), [""; 0]);
        watch.record_job_restarting(
            Some(super::super::stall_reason_for_failure("c", ef_proto::error::ErrorKind::Other)),
            200_000,
        );
        assert_eq!(told(&mut watch, 201..203, None), [""; 0]);
        assert_eq!(watch.current_stall_reason().map(|now| now.text.as_str()), Some("c"), "it may fail again at once");
        assert_eq!(told(&mut watch, 203..230, None), [""; 0]);
        assert!(watch.current_stall_reason().is_none());
    }
}
