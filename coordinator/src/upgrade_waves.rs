//! The rules that admit sites to an upgrade, wave by wave. No I/O.
//!
//! A wave takes connected sites, and ends when all of them have confirmed the release. A site that goes offline after its
//! admission holds the wave up, because the release may be the cause. One that cannot upgrade now is replaced by another,
//! and follows later. The first failure halts the upgrade.

use crate::meta::fleet::{UpgradeProgress, upgrade_state};
use ef_proto::error::Error;
use ef_proto::wire::generated::control::{SiteRelease, SiteUpgrade};
use std::collections::BTreeMap;

/// The stages of a site in an upgrade.
pub mod stage {
    use ef_proto::status::SiteUpgradeStatus;

    pub const PENDING: &str = SiteUpgradeStatus::Pending.name();
    pub const ADMITTED: &str = SiteUpgradeStatus::Admitted.name();
    pub const DOWNLOADING: &str = SiteUpgradeStatus::Downloading.name();
    pub const TRIAL: &str = SiteUpgradeStatus::Trial.name();
    pub const DONE: &str = SiteUpgradeStatus::Done.name();
    pub const DEFERRED: &str = SiteUpgradeStatus::Deferred.name();
    pub const FAILED: &str = SiteUpgradeStatus::Failed.name();
}

/// What the leader knows about a site now.
#[derive(Clone, Copy, Debug, Default)]
pub struct SiteObservation<'a> {
    pub is_connected: bool,
    /// The site's last report. None if it has not reported to this leader.
    pub release: Option<&'a SiteRelease>,
}

/// Converts waves such as `1,10%,100%` into the numbers of sites, out of `sites`, that run the release after each.
pub fn wave_sizes(waves: &[String], sites: usize) -> Result<Vec<u32>, Error> {
    let mut sizes: Vec<u32> = Vec::new();
    for wave in waves.iter().map(|wave| wave.trim()) {
        let size = match wave.strip_suffix('%') {
            Some(percent) => {
                percent.trim().parse().ok().filter(|n| (1..=100).contains(n)).map(|n: usize| (sites * n).div_ceil(100))
            }
            None => wave.parse().ok().filter(|n| *n > 0),
        };
        let wrong = || {
            Error::invalid(format!("the wave {wave:?} is neither a number of sites nor a percentage, as in 1,10%,100%"))
        };
        let size = size.ok_or_else(wrong)?.min(sites) as u32;
        sizes.extend(sizes.last().is_none_or(|last| size > *last).then_some(size));
    }
    if sizes.is_empty() { Err(Error::invalid("no wave is given; an example is 1,10%,100%")) } else { Ok(sizes) }
}

/// The next step of an upgrade, if there is one.
pub fn advance<'a>(upgrade: &SiteUpgrade, observe: impl Fn(&str) -> SiteObservation<'a>) -> Option<UpgradeProgress> {
    let id = upgrade.id.clone();
    let wave = upgrade.wave;
    let state = upgrade.state.clone();
    let reason = upgrade.reason.clone();
    let unchanged = UpgradeProgress { id, wave, state, reason, sites: BTreeMap::new() };
    let mut next = unchanged.clone();
    let is_running = upgrade.state == upgrade_state::RUNNING;
    let mut done = 0;
    let mut active = 0;
    let mut candidates = Vec::new();

    for (name, known) in &upgrade.sites {
        let site = observe(name);
        let report = site.release.filter(|release| release.upgrade == upgrade.id);
        match (known.as_str(), report.map(|release| release.stage.as_str())) {
            (stage::DONE, reported) if !is_running || reported != Some(stage::FAILED) => done += 1,
            (stage::PENDING, _) if site.is_connected && site.release.is_some() => candidates.push(name),
            (stage::ADMITTED, Some(stage::DONE)) => {
                next.sites.insert(name.clone(), stage::DONE.into());
                done += 1;
            }
            (stage::ADMITTED | stage::DONE, Some(stage::FAILED)) => {
                next.sites.insert(name.clone(), stage::FAILED.into());
                if is_running {
                    let cause = report.map_or("", |release| &release.reason);
                    (next.state, next.reason) = (upgrade_state::HALTED.into(), format!("site `{name}`: {cause}"));
                }
            }
            (stage::ADMITTED, Some(stage::DEFERRED)) => {}
            (stage::ADMITTED, _) => active += 1,
            _ => {}
        }
    }

    if next.state == upgrade_state::RUNNING {
        // Sites may have been deleted since the start.
        let size = upgrade.waves.get(wave as usize).map_or(0, |size| (*size as usize).min(upgrade.sites.len()));
        let admitted = candidates.iter().take(size.saturating_sub(done + active));
        next.sites.extend(admitted.map(|name| (name.to_string(), stage::ADMITTED.into())));
        let is_last = wave as usize + 1 >= upgrade.waves.len();
        match active {
            0 if is_last && done >= size => next.state = upgrade_state::DONE.into(),
            0 if !is_last && (done >= size || (done > 0 && candidates.is_empty())) => next.wave += 1,
            _ => {}
        }
    }
    (next != unchanged).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::fleet::{FleetChange, FleetState};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn waves_are_cumulative_and_never_empty() {
        let sizes =
            |waves: &str, sites| wave_sizes(&waves.split(',').map(String::from).collect::<Vec<_>>(), sites).ok();
        assert_eq!(sizes("1, 10 %,100%", 200), Some(vec![1, 20, 200]));
        assert_eq!(sizes("1,10%,50,100%", 3), Some(vec![1, 3]));
        assert!(["", "0", "101%", "-1", "1,,2", "ten"].iter().all(|wrong| sizes(wrong, 5).is_none()));
    }

    /// Runs an upgrade of 40 sites that come and go, some of which defer it for a while. Returns it, and how many sites
    /// have tried the release.
    fn simulate(seed: u64, is_broken: bool) -> (SiteUpgrade, usize) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let mut sites: BTreeMap<String, (bool, SiteRelease)> =
            (0..40).map(|n| (format!("s{n}"), Default::default())).collect();
        let upgrade = SiteUpgrade {
            id: "u".into(),
            state: upgrade_state::RUNNING.into(),
            waves: vec![1, 4, 40],
            sites: sites.keys().map(|name| (name.clone(), stage::PENDING.into())).collect(),
            ..SiteUpgrade::default()
        };
        let mut fleet = FleetState { upgrade: Some(upgrade), ..FleetState::default() };
        for step in 0..600 {
            let Some(upgrade) = fleet.running_upgrade().cloned() else { break };
            for (number, (name, (is_connected, release))) in sites.iter_mut().enumerate() {
                *is_connected = random.random_bool(0.8);
                if *is_connected && upgrade.sites[name] == stage::ADMITTED && random.random_bool(0.3) {
                    release.upgrade = "u".into();
                    release.stage = match release.stage.as_str() {
                        _ if number % 7 == 0 && step < 300 => stage::DEFERRED,
                        "" | stage::DEFERRED => stage::TRIAL,
                        _ if is_broken => stage::FAILED,
                        _ => stage::DONE,
                    }
                    .into();
                }
            }
            let started =
                sites.values().filter(|(_, it)| [stage::TRIAL, stage::DONE].contains(&it.stage.as_str())).count();
            assert!(step >= 300 || started as u32 <= upgrade.waves[upgrade.wave as usize], "seed {seed}");
            let observe = |name: &str| SiteObservation { is_connected: sites[name].0, release: Some(&sites[name].1) };
            advance(&upgrade, observe).into_iter().for_each(|step| fleet.apply(FleetChange::AdvanceUpgrade(step)));
        }
        let tried = sites.values().filter(|(_, it)| !["", stage::DEFERRED].contains(&it.stage.as_str())).count();
        (fleet.upgrade.expect("set above"), tried)
    }

    #[test]
    fn good_release_reaches_all_sites_and_a_broken_one_only_the_first() {
        for seed in 0..200 {
            let (upgrade, tried) = simulate(seed, false);
            assert_eq!((upgrade.state.as_str(), tried), (upgrade_state::DONE, 40), "seed {seed}");
            let (upgrade, tried) = simulate(seed, true);
            assert_eq!((upgrade.state.as_str(), tried), (upgrade_state::HALTED, 1), "seed {seed}");
        }
    }
}
