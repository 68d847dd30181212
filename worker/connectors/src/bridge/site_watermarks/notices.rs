//! Describes to the user which child sites are offline, hold back event time, or have sent late rows.
//!
//! All kinds of notice are a [`SiteAbsence`]. Its `let_go` means that event time no longer waits for the site. Its
//! `since_ms` is an event time for a slow clock or a late join, and otherwise a processing time.

use super::SiteWatermarks;
use super::partition::{SitePartition, is_recent};
use ef_proto::rpc::{LaggingSite, SiteAbsence};

/// Maximum number of offline or lagging sites that are reported to the user.
const REPORTED_MAX: usize = 100;

/// An offline site that has held back event time for this long is reported to the user.
const REPORT_OFFLINE_AFTER_MS: u64 = 600_000;

impl SiteWatermarks {
    /// Sites to report to the user: they are disconnected, have joined with old rows, or have sent rows too late.
    pub fn list_absent_sites(&self, now_ms: i64) -> Vec<SiteAbsence> {
        let absences =
            self.partitions.iter().filter_map(|(site, partition)| self.describe_absence(site, partition, now_ms));
        let late_rows =
            self.partitions.iter().filter_map(|(site, partition)| describe_late_rows(site, partition, now_ms));
        absences.take(REPORTED_MAX).chain(late_rows.take(REPORTED_MAX)).collect()
    }

    /// Describes a site that has a slow clock, has recently joined with old rows, or has been offline for long.
    fn describe_absence(&self, site: &str, partition: &SitePartition, now_ms: i64) -> Option<SiteAbsence> {
        if let Some(since_ms) = partition.state.slow_clock {
            return Some(SiteAbsence {
                site: site.to_owned(),
                since_ms,
                let_go: true,
                slow_clock: true,
                ..SiteAbsence::default()
            });
        }

        let is_behind = partition.state.behind;
        let late_join = partition.late_join.filter(|join| is_recent(join.detected_ms, now_ms));
        let since_ms = match (late_join, self.offline_sites.offline_time(site)) {
            (Some(join), _) => join.event_time_ms,
            (None, Some(offline)) if is_behind || offline.waited_ms >= REPORT_OFFLINE_AFTER_MS => offline.since_ms,
            (None, _) => return None,
        };
        Some(SiteAbsence {
            site: site.to_owned(),
            since_ms,
            let_go: is_behind,
            joined: late_join.is_some(),
            ..SiteAbsence::default()
        })
    }

    /// The site that holds back event time: the one that is furthest behind.
    pub fn find_slowest_site(&self) -> Option<LaggingSite> {
        // On equal watermarks a disconnected site ranks first, because the others can still advance.
        let (site, slowest) =
            self.partitions.iter().filter(|(_, partition)| partition.is_awaited() && !partition.is_idle()).min_by_key(
                |(site, partition)| {
                    let is_connected = self.offline_sites.offline_time(site).is_none();
                    (partition.state.watermark, is_connected)
                },
            )?;

        let highest_watermark = self.partitions.values().filter_map(|partition| partition.state.watermark).max();
        let behind_ms = match (highest_watermark, slowest.state.watermark) {
            (Some(highest), Some(lowest)) => highest.abs_diff(lowest),
            _ => 0,
        };
        Some(LaggingSite {
            site: site.clone(),
            away_since_ms: self.offline_sites.offline_time(site).map(|offline| offline.since_ms.max(0) as u64),
            behind_ms,
            age_ms: slowest.age_ms,
        })
    }
}

fn describe_late_rows(site: &str, partition: &SitePartition, now_ms: i64) -> Option<SiteAbsence> {
    let report = partition.recent_late_rows_report(now_ms)?;
    Some(SiteAbsence {
        site: site.to_owned(),
        since_ms: report.reported_ms,
        late_rows: report.rows,
        ..SiteAbsence::default()
    })
}
