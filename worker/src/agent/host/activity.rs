//! Decides which deployments a heartbeat omits, because nothing happens in them.
//!
//! A change of a counter, a watermark or a stall is in the next heartbeat. Anything else, such as a task's idle time,
//! waits for at most the number of heartbeats that the coordinator allows.

use crate::metrics::LabelledMetrics;
use ef_proto::counters::Counter;
use ef_proto::rpc::RowSample;
use std::sync::atomic::Ordering;

/// A deployment is idle after this many heartbeats without a change or a command. By then, a request for sample rows
/// has expired.
const QUIET_HEARTBEATS: u64 = RowSample::HEARTBEATS as u64;

/// An odd number, so that a multiplication by it loses no change.
const FINGERPRINT_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// For how long the metrics of one deployment have been the same.
#[derive(Default)]
pub(super) struct DeploymentActivity {
    fingerprint: Option<u64>,
    unchanged_heartbeats: u64,
}

impl DeploymentActivity {
    pub fn mark_active(&mut self) {
        self.unchanged_heartbeats = 0;
    }

    /// Must be called once for each heartbeat that is sent.
    pub fn decide_whether_to_report(&mut self, fingerprint: Option<u64>, omittable_count: u32) -> bool {
        let is_unchanged = fingerprint.is_some() && fingerprint == self.fingerprint;
        self.fingerprint = fingerprint;
        self.unchanged_heartbeats = if is_unchanged { self.unchanged_heartbeats + 1 } else { 0 };

        self.unchanged_heartbeats.saturating_sub(QUIET_HEARTBEATS).is_multiple_of(u64::from(omittable_count) + 1)
    }
}

/// A hash of the subtasks' counters and watermarks. None if a subtask is stalled.
pub(super) fn compute_fingerprint(subtasks: &[LabelledMetrics]) -> Option<u64> {
    let mut fingerprint = subtasks.len() as u64;
    for LabelledMetrics { metrics, .. } in subtasks {
        if metrics.stall_reasons.most_severe().is_some() {
            return None;
        }

        let event_time =
            [metrics.watermark_ms.load(Ordering::Relaxed) as u64, metrics.is_idle.load(Ordering::Relaxed).into()];
        for value in Counter::ALL.into_iter().map(|counter| metrics.get(counter)).chain(event_time) {
            fingerprint = fingerprint.wrapping_mul(FINGERPRINT_FACTOR).wrapping_add(value);
        }
    }
    Some(fingerprint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{OperatorMetrics, OperatorRole};
    use ef_proto::ids::{OperatorId, SubtaskId};
    use ef_proto::rpc::SubtaskStallKind;

    #[test]
    fn idle_deployment_is_reported_rarely_and_each_change_at_once() {
        let metrics = OperatorMetrics::new();
        let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
        let subtasks =
            [LabelledMetrics { subtask, name: String::new(), role: OperatorRole::Operator, metrics: metrics.clone() }];
        let mut activity = DeploymentActivity::default();
        let mut count_reports = |heartbeats: u64, omittable_count| {
            (0..heartbeats)
                .filter(|_| activity.decide_whether_to_report(compute_fingerprint(&subtasks), omittable_count))
                .count()
        };

        for counter in Counter::ALL {
            metrics.add(counter, 1);
            assert_eq!(count_reports(11, 4), 11, "{counter}");
            assert_eq!(count_reports(50, 4), 10, "{counter}");
        }
        assert_eq!(count_reports(50, 0), 50, "an older coordinator gets every report");

        let reporter = metrics.stall_reasons.reporter();
        reporter.report_stall(SubtaskStallKind::Server, "unreachable");
        assert_eq!(count_reports(50, 4), 50);
    }
}
