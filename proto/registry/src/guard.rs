//! Counts of bad rows by model version, and the sequential test that compares a new version (the candidate) with the
//! current one (the champion).
//!
//! A test at 5 % that is repeated at every checkpoint rolls back a third of the harmless candidates. This one is the mixture
//! sequential probability ratio test, which keeps its error rate however often it is repeated.

use crate::periods;
use ef_proto::plan::Score;
use ef_proto::wire::generated::control::Tally;
use std::collections::BTreeMap;

/// The false-positive rate of a rollout's statistical test: the share of harmless model versions that may be rolled back.
const ALPHA: f64 = 0.05;

/// Minimum number of rows that the new and the current model version each need before their bad-row rates are compared.
/// With fewer, the difference of the rates is not normally distributed.
pub const ROWS_MIN: u64 = 30;

/// The number of evaluated rows of a model version, and how many of them were bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BadRowRate {
    pub rows: u64,
    pub bad: u64,
}

impl BadRowRate {
    /// Sanitizes the counts: they come from users' queries, so they may be negative, or have more bad rows than rows.
    pub fn new(rows: i64, bad: i64) -> BadRowRate {
        let rows = rows.max(0);
        BadRowRate { rows: rows as u64, bad: bad.clamp(0, rows) as u64 }
    }

    pub fn share(self) -> f64 {
        self.bad as f64 / self.rows as f64
    }

    /// The counts of both together.
    pub fn plus(self, other: BadRowRate) -> BadRowRate {
        BadRowRate { rows: self.rows.saturating_add(other.rows), bad: self.bad.saturating_add(other.bad) }
    }
}

/// Formats as `2.9% of 7800 rows`.
impl std::fmt::Display for BadRowRate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1}% of {} rows", 100.0 * self.share(), self.rows)
    }
}

/// Whether the new model version (`candidate`) has a significantly higher rate of bad rows than the current one
/// (`champion`). `harm` is the difference that the test is most sensitive to. `tests` is the number of quality checks
/// being tested, which share the false-positive rate.
pub fn is_worse(candidate: BadRowRate, champion: BadRowRate, harm: f64, tests: usize) -> bool {
    if candidate.rows.min(champion.rows) < ROWS_MIN || candidate.share() <= champion.share() {
        return false;
    }

    let rows = [candidate.rows as f64, champion.rows as f64];
    let pooled = (candidate.bad as f64 + champion.bad as f64) / (rows[0] + rows[1]);
    // Use the larger variance: if bad rows are rare, the normal distribution underestimates how likely a few of them are.
    let spread = |share: f64| share * (1.0 - share);
    let apart = spread(candidate.share()) / rows[0] + spread(champion.share()) / rows[1];
    let variance = apart.max(spread(pooled) * (1.0 / rows[0] + 1.0 / rows[1]));
    let z2 = (candidate.share() - champion.share()).powi(2) / variance;
    let tau2 = harm * harm;
    let log_ratio = 0.5 * (variance / (variance + tau2)).ln() + z2 * tau2 / (2.0 * (variance + tau2));
    log_ratio > (tests.max(1) as f64 / ALPHA).ln()
}

/// Sums the counts of evaluated and bad rows by model, version and quality check (guard). Counts that belong to a
/// rollout are kept only for the newest rollout.
pub fn sum<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> Vec<Tally> {
    let mut sums: BTreeMap<(&str, u32, &str), Tally> = BTreeMap::new();
    for tally in tallies {
        let Tally { model, version, guard, .. } = tally;
        let empty = || Tally { model: model.clone(), version: *version, guard: guard.clone(), ..Tally::default() };
        let sum = sums.entry((model, *version, guard)).or_insert_with(empty);
        (sum.rows, sum.bad) = (sum.rows.saturating_add(tally.rows), sum.bad.saturating_add(tally.bad));
        add_to_rollout(sum, tally.rollout, tally.rollout_rows, tally.rollout_bad);
        if tally.rollout == sum.rollout {
            periods::merge(sum, tally);
        }
    }
    sums.into_values().collect()
}

/// Splits counts for a checkpoint or a site's report: those of guards, and those of [`Score::DISAGREES`]. An older release
/// takes every unknown name in the first list for a user's guard, and its rollouts would wait forever for that guard's rows.
pub fn split_off_shadow(tallies: &[Tally]) -> (Vec<Tally>, Vec<Tally>) {
    tallies.iter().cloned().partition(|tally| tally.guard != Score::DISAGREES)
}

/// Adds rows that were counted during the rollout with this id (0: outside any rollout).
pub fn count(tally: &mut Tally, rollout: u32, rows: i64, bad: i64) {
    (tally.rows, tally.bad) = (tally.rows.saturating_add(rows), tally.bad.saturating_add(bad));
    // Rollout ids normally only grow, but a restored savepoint may contain a higher id from another registry.
    if rollout != 0 && rollout < tally.rollout {
        tally.rollout = 0;
    }
    add_to_rollout(tally, rollout, rows, bad);
}

fn add_to_rollout(tally: &mut Tally, rollout: u32, rows: i64, bad: i64) {
    if rollout > tally.rollout {
        (tally.rollout, tally.rollout_rows, tally.rollout_bad) = (rollout, 0, 0);
        periods::clear(tally);
    }
    if rollout == tally.rollout && rollout != 0 {
        tally.rollout_rows = tally.rollout_rows.saturating_add(rows);
        tally.rollout_bad = tally.rollout_bad.saturating_add(bad);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// Simulates 500 rollouts with these bad-row rates, and returns the share that are rolled back within 60 checks.
    /// Each check follows 100 rows of the candidate version and 900 of the champion.
    fn rolled_back(candidate: f64, champion: f64) -> f64 {
        let is_stopped = |seed: &u64| {
            let mut chance = SmallRng::seed_from_u64(*seed);
            let mut rates = [BadRowRate::default(); 2];
            (0..60).any(|_| {
                for (rate, (rows, share)) in rates.iter_mut().zip([(100, candidate), (900, champion)]) {
                    rate.rows += rows;
                    rate.bad += (0..rows).filter(|_| chance.random_bool(share)).count() as u64;
                }
                is_worse(rates[0], rates[1], 0.02, 1)
            })
        };
        (0..500).filter(is_stopped).count() as f64 / 500.0
    }

    #[test]
    fn harmless_candidates_stay_and_doubled_errors_are_rolled_back() {
        let (same, doubled) = (rolled_back(0.05, 0.05), rolled_back(0.1, 0.05));
        println!("rolled back: {same} of identical versions, {doubled} with doubled errors");
        assert!(same <= 0.05 && doubled >= 0.99, "{same}, {doubled}");
    }

    #[test]
    fn extremes_have_a_verdict() {
        let worse =
            |candidate, champion| is_worse(BadRowRate::new(100, candidate), BadRowRate::new(100, champion), 0.02, 3);
        assert!(worse(100, 0) && worse(1000, -5), "a candidate that always fails");
        assert!(!worse(0, 0) && !worse(100, 100) && !worse(0, 100) && !worse(1, 0));
        assert!(!is_worse(BadRowRate::new(3, 3), BadRowRate::new(1000, 0), 0.02, 1), "too few rows");
    }

    #[test]
    fn sums_keep_the_counts_of_the_newest_rollout_in_any_order() {
        let counted = |rollout, rows| {
            let mut tally = Tally::default();
            count(&mut tally, 0, 100, 1);
            count(&mut tally, rollout, rows, 1);
            tally
        };
        let parts = [counted(3, 10), counted(7, 20), counted(0, 40), counted(7, 30)];
        for sums in [sum(&parts), sum(parts.iter().rev())] {
            let [Tally { rows, bad, rollout, rollout_rows, rollout_bad, .. }] = sums[..] else { panic!("{sums:?}") };
            assert_eq!((rows, bad, rollout, rollout_rows, rollout_bad), (500, 8, 7, 50, 2));
        }
    }
}
