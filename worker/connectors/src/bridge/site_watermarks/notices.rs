//! Describes to the user which child sites are offline, hold back event time, or have sent late rows.

use super::partition::{SitePartition, is_recent};
use super::{LONG_MS, SiteWatermarks};
use ef_proto::rpc::{LaggingSite, SiteAbsence};

/// Maximum number of offline or lagging sites that are reported to the user.
const REPORTED_MAX: usize = 100;

impl SiteWatermarks {
    /// Sites to report to the user: they are disconnected, have joined with old rows, or have sent rows too late.
    pub fn absent(&self, now_ms: i64) -> Vec<SiteAbsence> {
        let absence = |(site, partition): (&String, &SitePartition)| {
            if let Some(since_ms) = partition.kept.slow_clock {
                let site = site.clone();
                return Some(SiteAbsence { site, since_ms, let_go: true, slow_clock: true, ..SiteAbsence::default() });
            }

            let let_go = partition.kept.behind;
            let joined = partition.late.filter(|(at_ms, _)| is_recent(*at_ms, now_ms));
            let away = self.absences.of(site).filter(|away| let_go || away.waited_ms >= LONG_MS as u64);
            let since_ms = joined.map(|(_, reached)| reached).or(away.map(|away| away.since_ms))?;
            Some(SiteAbsence {
                site: site.clone(),
                since_ms,
                let_go,
                joined: joined.is_some(),
                ..SiteAbsence::default()
            })
        };

        let came_late = |(site, partition): (&String, &SitePartition)| {
            let (since_ms, late_rows) = partition.came_late.filter(|(at_ms, _)| is_recent(*at_ms, now_ms))?;
            Some(SiteAbsence { site: site.clone(), since_ms, late_rows, ..SiteAbsence::default() })
        };
        let absent = self.partitions.iter().filter_map(absence).take(REPORTED_MAX);
        absent.chain(self.partitions.iter().filter_map(came_late).take(REPORTED_MAX)).collect()
    }

    /// The site that holds back event time: the one that is furthest behind.
    pub fn waits_for(&self) -> Option<LaggingSite> {
        let holds = |(_, partition): &(&String, &SitePartition)| {
            partition.counts() && !(partition.kept.idle && partition.is_read)
        };
        let away = |site: &str| self.absences.of(site).map(|away| away.since_ms.max(0) as u64);
        // On equal watermarks a disconnected site ranks first, because the others can still advance.
        let rank = |(site, partition): &(&String, &SitePartition)| (partition.kept.watermark, away(site).is_none());
        let (site, last) = self.partitions.iter().filter(holds).min_by_key(rank)?;
        let first = self.partitions.values().filter_map(|partition| partition.kept.watermark).max();
        let behind_ms = first.zip(last.kept.watermark).map_or(0, |(first, last)| first.abs_diff(last));
        Some(LaggingSite { site: site.clone(), away_since_ms: away(site), behind_ms, age_ms: last.age_ms })
    }
}
