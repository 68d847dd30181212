//! Tracks how long event time has been held back by each offline child site. No I/O and no clock.
//!
//! That time counts only while at least one child site, of any input of the job, is connected. So when the parent
//! site's own network fails and all sites are offline, none of them times out.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Interval between two checks of which sites are offline.
const CHECK_INTERVAL_MS: i64 = 100;

/// Maximum that one check adds to the time waited for an offline site, so that no site times out merely because the
/// clock jumped or the machine was suspended.
const STEP_MS_MAX: i64 = 10_000;

/// When a child site went offline, and how long it has held back event time since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineTime {
    /// When the site disconnected; shown in messages to the user.
    pub since_ms: i64,
    /// How long the offline site has held back the event time of the other sites.
    pub waited_ms: u64,
}

/// Tracks how long each offline child site has held back the event time of one source, and which sites have timed out.
#[derive(Debug)]
pub struct OfflineSites {
    /// Maximum time to wait for an offline site. None: no limit.
    max_hold_ms: Option<u64>,
    checked_ms: i64,
    offline: BTreeMap<String, OfflineTime>,
}

impl OfflineSites {
    /// `offline`: each offline site's waiting time as restored from the checkpoint; counting continues from there.
    pub fn new(max_hold_ms: Option<u64>, offline: BTreeMap<String, OfflineTime>, now_ms: i64) -> OfflineSites {
        OfflineSites { max_hold_ms, checked_ms: now_ms, offline }
    }

    /// A check is also due if the clock has moved backwards.
    pub fn is_check_due(&self, now_ms: i64) -> bool {
        !(0..CHECK_INTERVAL_MS).contains(&(now_ms - self.checked_ms))
    }

    /// Updates how long each offline site has held back event time. `sites`: the child sites that this source waits
    /// for, and whether each is connected. `others_connected`: a site of any of the job's sources is connected.
    pub fn update_offline_times<'a>(
        &mut self,
        now_ms: i64,
        sites: impl Iterator<Item = (&'a String, bool)> + Clone,
        others_connected: bool,
    ) {
        let elapsed_ms = (now_ms - self.checked_ms).clamp(0, STEP_MS_MAX) as u64;
        self.checked_ms = now_ms;

        let is_any_connected = others_connected || sites.clone().any(|(_, is_connected)| is_connected);
        let mut previously_offline = std::mem::take(&mut self.offline);
        for (site, _) in sites.filter(|(_, is_connected)| !is_connected) {
            let (site, mut time) = previously_offline
                .remove_entry(site)
                .unwrap_or_else(|| (site.clone(), OfflineTime { since_ms: now_ms, waited_ms: 0 }));
            if is_any_connected {
                time.waited_ms += elapsed_ms;
            }
            self.offline.insert(site, time);
        }
    }

    pub fn offline_time(&self, site: &str) -> Option<OfflineTime> {
        self.offline.get(site).copied()
    }

    /// Whether the wait for an offline site has a limit, and `duration_ms` is within it.
    pub fn is_within_max_wait(&self, duration_ms: i64) -> bool {
        self.max_hold_ms.is_some_and(|limit| duration_ms <= limit as i64)
    }

    /// Whether this offline site has held back event time for the maximum time allowed.
    pub fn has_timed_out(&self, site: &str) -> bool {
        let limit = self.max_hold_ms.unwrap_or(u64::MAX);
        self.offline.get(site).is_some_and(|offline| offline.waited_ms >= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    const HOUR: i64 = 3_600_000;

    fn names(count: usize) -> Vec<String> {
        (0..count).map(|site| format!("site {site}")).collect()
    }

    /// Advances time by `ms` milliseconds, checking for offline sites every second.
    fn pass(absences: &mut OfflineSites, from_ms: i64, ms: i64, sites: &[(&str, bool)]) {
        pass_with(absences, from_ms, ms, sites, false);
    }

    fn pass_with(absences: &mut OfflineSites, from_ms: i64, ms: i64, sites: &[(&str, bool)], others_connected: bool) {
        let sites: Vec<(String, bool)> = sites.iter().map(|(site, connected)| (site.to_string(), *connected)).collect();
        for second in 1..=ms / 1000 {
            let sites = sites.iter().map(|(site, connected)| (site, *connected));
            absences.update_offline_times(from_ms + second * 1000, sites, others_connected);
        }
    }

    #[test]
    fn outage_of_the_parent_times_out_no_site() {
        let mut absences = OfflineSites::new(Some(HOUR as u64), BTreeMap::new(), 0);
        pass(&mut absences, 0, 24 * HOUR, &[("a", false), ("b", false)]);
        assert!(!absences.has_timed_out("a") && !absences.has_timed_out("b"));
        // Site `b` is connected, so the time for which offline site `a` holds back event time now counts.
        pass(&mut absences, 24 * HOUR, HOUR - 1000, &[("a", false), ("b", true)]);
        assert!(!absences.has_timed_out("a"));
        pass(&mut absences, 25 * HOUR - 1000, 1000, &[("a", false), ("b", true)]);
        assert!(absences.has_timed_out("a") && !absences.has_timed_out("b"));
        assert_eq!(absences.offline_time("a").map(|offline| offline.since_ms), Some(1000));
    }

    #[test]
    fn lone_site_times_out_while_sites_of_other_tables_are_connected() {
        let mut absences = OfflineSites::new(Some(HOUR as u64), BTreeMap::new(), 0);
        pass_with(&mut absences, 0, HOUR / 2, &[("a", false)], true);
        // The parent site's network fails.
        pass_with(&mut absences, HOUR / 2, 24 * HOUR, &[("a", false)], false);
        assert!(!absences.has_timed_out("a"));
        pass_with(&mut absences, 25 * HOUR, HOUR / 2, &[("a", false)], true);
        assert!(absences.has_timed_out("a"));
    }

    #[test]
    fn clock_jump_times_out_no_site() {
        let mut absences = OfflineSites::new(Some(HOUR as u64), BTreeMap::new(), 0);
        for now_ms in [1000, 30 * HOUR, 2000, 60 * HOUR] {
            assert!(absences.is_check_due(now_ms));
            absences.update_offline_times(
                now_ms,
                [(&"a".to_string(), false), (&"b".to_string(), true)].into_iter(),
                false,
            );
        }
        assert!(absences.offline_time("a").is_some_and(|offline| offline.waited_ms <= 3 * STEP_MS_MAX as u64));
    }

    /// Sites connect and disconnect, the whole network fails, and the job sometimes restores its last checkpoint.
    #[test]
    fn site_times_out_after_max_hold() {
        let (sites, limit_ms) = (names(4), 60_000);
        let mut given_up = 0;
        for seed in 0..200 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut absences = OfflineSites::new(Some(limit_ms), BTreeMap::new(), 0);
            let mut connected = [true; 4];
            // Per site: how long it has held back event time since it disconnected, and how much of that time a restore
            // from a checkpoint may have forgotten.
            let (mut waited, mut missed, mut kept) = ([0; 4], [0; 4], ([0; 4], BTreeMap::new()));
            let mut now_ms = 0;
            for _ in 0..2000 {
                match rng.random_range(0..100) {
                    0..3 => connected[rng.random_range(0..4)] ^= true,
                    3 => connected = [false; 4],
                    4..14 => kept = (waited, absences.offline.clone()),
                    14 => {
                        absences = OfflineSites::new(Some(limit_ms), kept.1.clone(), now_ms);
                        for site in 0..4 {
                            missed[site] += waited[site] - kept.0[site].min(waited[site]);
                        }
                    }
                    _ => {}
                }
                let passed_ms = rng.random_range(100..2000);
                now_ms += passed_ms;
                let some = connected.contains(&true);
                absences.update_offline_times(now_ms, sites.iter().zip(connected), false);
                for site in 0..4 {
                    if connected[site] {
                        (waited[site], missed[site]) = (0, 0);
                    } else if some {
                        waited[site] += passed_ms as u64;
                    }
                    let is_over = absences.has_timed_out(&sites[site]);
                    let what = format!("seed {seed}, {now_ms} ms, site {site}: {} ms, {}", waited[site], missed[site]);
                    assert!(!is_over || !connected[site], "{what}: it is connected");
                    assert!(is_over || waited[site] < limit_ms + missed[site], "{what}: it is waited for");
                    given_up += u32::from(is_over);
                }
            }
        }
        assert!(given_up > 1000, "{given_up}");
    }
}
