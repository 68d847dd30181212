//! Tracks the releases that sites run, and advances an upgrade of the sites by the rules in `crate::upgrade_waves`.
//!
//! An upgrade admits sites in waves. Each site has a stage in it, such as pending, admitted or done, which is known
//! both from the site's own reports and from the decision log.

use super::outbox::Outbox;
use crate::meta::fleet::{FleetChange, upgrade_state};
use crate::meta::{ClusterMetadata, MetaCommand};
use crate::upgrade_waves::{self, SiteObservation, stage};
use ef_proto::wire::generated::control::{Site, SiteRelease, SiteUpgrade};
use std::collections::{BTreeMap, BTreeSet};

/// How often the leader compares an upgrade with the reports of the sites.
const CHECK_INTERVAL_MS: u64 = 500;

/// The leader's in-memory state of site upgrades.
#[derive(Default)]
pub struct UpgradeTracker {
    /// The releases that sites of any depth have reported, by site name.
    releases: BTreeMap<String, SiteRelease>,
    next_check_ms: u64,
}

impl UpgradeTracker {
    pub fn record_site_releases(&mut self, releases: BTreeMap<String, SiteRelease>) {
        self.releases.extend(releases);
    }

    pub fn is_check_due(&self, now: u64) -> bool {
        now >= self.next_check_ms
    }

    pub fn schedule_immediate_check(&mut self) {
        self.next_check_ms = 0;
    }

    /// No check is due until [`Self::schedule_immediate_check`] is called.
    fn suspend_checks(&mut self) {
        self.next_check_ms = u64::MAX;
    }

    /// Admits further sites to the upgrade, and records the outcomes that sites have reported.
    pub fn advance_upgrade(&mut self, upgrade: &SiteUpgrade, sites: &[Site], outbox: &mut Outbox, now: u64) {
        let connected: BTreeSet<&str> =
            sites.iter().filter(|site| site.is_connected()).map(|site| site.name.as_str()).collect();
        let progress = upgrade_waves::advance(upgrade, |name: &str| SiteObservation {
            is_connected: connected.contains(name),
            release: self.releases.get(name),
        });

        if let Some(progress) = progress {
            // A second step must not be decided before the first one is applied.
            self.suspend_checks();
            outbox.propose(MetaCommand::Fleet(Box::new(FleetChange::AdvanceUpgrade(progress))));
        } else {
            self.next_check_ms = now + CHECK_INTERVAL_MS;
        }
    }

    /// A site's release, with its stage in the latest upgrade.
    pub fn describe_site_release(&self, site: &str, meta: &ClusterMetadata) -> Option<SiteRelease> {
        let last_report = self.releases.get(site);
        // An empty report means that the release is unknown.
        let known_release = last_report.filter(|release| **release != SiteRelease::default());
        let Some(upgrade) = find_latest_upgrade(meta) else { return known_release.cloned() };
        let Some(stage) = upgrade.sites.get(site) else { return known_release.cloned() };

        // A site that was restored from an old image runs the release of that time.
        if stage == stage::DONE && last_report.is_some_and(|release| release.version != upgrade.version) {
            return last_report.cloned();
        }

        // The upgrade has stopped before this site has completed it.
        let was_skipped =
            upgrade.state != upgrade_state::RUNNING && [stage::PENDING, stage::ADMITTED].contains(&stage.as_str());
        let has_reported_on_upgrade = known_release.is_some_and(|release| release.upgrade == upgrade.id);
        if was_skipped || has_reported_on_upgrade {
            return known_release.cloned();
        }

        // The site has not reported on this upgrade, so show what the decision log has.
        Some(derive_release_from_upgrade(upgrade, stage, known_release))
    }
}

fn derive_release_from_upgrade(upgrade: &SiteUpgrade, stage: &str, known_release: Option<&SiteRelease>) -> SiteRelease {
    let version = if stage == stage::DONE {
        upgrade.version.clone()
    } else {
        known_release.map(|release| release.version.clone()).unwrap_or_default()
    };
    SiteRelease {
        version,
        upgrade: upgrade.id.clone(),
        target: upgrade.version.clone(),
        stage: stage.to_owned(),
        reason: String::new(),
    }
}

pub fn find_latest_upgrade(meta: &ClusterMetadata) -> Option<&SiteUpgrade> {
    meta.fleet.as_ref()?.upgrade.as_ref()
}
