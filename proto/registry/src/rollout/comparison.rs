//! Compares a rollout's candidate with the champion on rows that were scored in the same periods, and at the same site
//! where a site runs both.
//!
//! Failure rates differ between weeks and between sites, and so does the candidate's share of the rows. Plain sums would
//! blame the candidate for that (Simpson's paradox). So each period of a site is a stratum, and both versions' rates are
//! averaged over the strata with the same Mantel-Haenszel weights.

use super::{RolloutEvidence, tally_during};
use crate::guard::BadRowRate;
use crate::periods;
use ef_proto::wire::generated::control::{Rollout, Tally};
use std::collections::BTreeMap;

/// A site runs both versions side by side if this many periods have rows of both. A site that only switches from one
/// version to the other has one or two such periods.
const SHARED_PERIODS_MIN: usize = 3;

/// The rates of bad rows that one guard has counted for a rollout's two model versions.
#[derive(Clone, Copy, Debug, Default)]
pub struct VersionComparison {
    /// The weighted rates. Their numbers of rows are those of plain samples with the same variance.
    pub candidate: BadRowRate,
    pub champion: BadRowRate,
    /// The candidate's rows beside which the champion has scored none, as in a stage at 100 %.
    pub unmatched: BadRowRate,
    /// The number of the candidate's rows that are compared or unmatched.
    pub judged: u64,
}

/// The candidate's and the champion's counts in one period.
type Stratum = [BadRowRate; 2];

/// None if the candidate's counts have no periods: the guard is built in, or an earlier release has counted.
pub fn of(rollout: &Rollout, champion: u32, guard: &str, evidence: RolloutEvidence<'_>) -> Option<VersionComparison> {
    let versions = [rollout.candidate, champion];
    let sums = versions.map(|version| tally_during(rollout, version, guard, evidence.tallies));
    sums[0].filter(|sum| !sum.periods.is_empty())?;
    let bits = sums.iter().flatten().map(|sum| sum.period_bits).max()?;
    let mut strata = Vec::new();
    let mut across_sites = BTreeMap::<i64, Stratum>::new();
    let mut found = VersionComparison::default();

    for tallies in evidence.by_site {
        let periods = of_site(versions.map(|version| tally_during(rollout, version, guard, tallies)), bits);
        let runs_both = periods.values().filter(|stratum| has_both(stratum)).count() >= SHARED_PERIODS_MIN;
        for (index, stratum @ [new, old]) in periods {
            found.judged = found.judged.saturating_add(new.rows);
            if has_both(&stratum) {
                strata.push(stratum);
            } else if runs_both && new.rows > 0 {
                found.unmatched = found.unmatched.plus(new);
            } else {
                let sum = across_sites.entry(index).or_default();
                *sum = [sum[0].plus(new), sum[1].plus(old)];
            }
        }
    }

    // Sites that run one version each may count at different moments, so the champion's next rows are a match too.
    let mut waiting = BadRowRate::default();
    for [new, old] in across_sites.into_values() {
        waiting = waiting.plus(new);
        if has_both(&[waiting, old]) {
            strata.push([std::mem::take(&mut waiting), old]);
        }
    }

    found.unmatched = found.unmatched.plus(waiting);
    [found.candidate, found.champion] = [0, 1].map(|version| weighted(&strata, version));
    Some(found)
}

fn has_both(stratum: &Stratum) -> bool {
    stratum.iter().all(|rate| rate.rows > 0)
}

/// One site's counts by period, without the period in the middle of which the candidate began: there, the champion also
/// has rows from before.
fn of_site(tallies: [Option<&Tally>; 2], bits: u32) -> BTreeMap<i64, Stratum> {
    let mut all: BTreeMap<i64, Stratum> = BTreeMap::new();
    for (version, tally) in tallies.into_iter().enumerate() {
        for period in tally.into_iter().flat_map(|tally| periods::widened(tally, bits)) {
            all.entry(period.index).or_default()[version] = BadRowRate::new(period.rows, period.bad);
        }
    }
    let began = all.iter().enumerate().find(|(_, (_, [new, _]))| new.rows > 0);
    if let Some((1.., (&index, _))) = began {
        all.remove(&index);
    }
    all
}

fn weighted(strata: &[Stratum], version: usize) -> BadRowRate {
    let mut weights = 0.0;
    let mut shares = 0.0;
    let mut variances = 0.0;
    for stratum in strata {
        let weight = 1.0 / stratum.iter().map(|rate| 1.0 / rate.rows as f64).sum::<f64>();
        weights += weight;
        shares += weight * stratum[version].share();
        variances += weight * weight / stratum[version].rows as f64;
    }

    if strata.is_empty() {
        return BadRowRate::default();
    }

    let rows = (weights * weights / variances).round();
    BadRowRate { rows: rows as u64, bad: (rows * shares / weights).round() as u64 }
}
