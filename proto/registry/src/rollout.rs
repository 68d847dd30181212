//! The rules of a rollout: `step(entry, evidence) -> the next entry`. All rollout state is in the model's log, so a
//! restarted coordinator resumes in the same stage.
//!
//! A candidate is rolled back as soon as one guard shows harm. It advances to the next stage when the stage has lasted
//! long enough and each guard has evaluated enough of its rows. Offline sites add no rows and do not block the rollout.

mod comparison;
mod options;
mod shadow;
#[cfg(test)]
mod tests;

pub use options::{OPTIONS, plan};

use crate::changes::{ModelChangeBuilder, champion};
use crate::guard::{BadRowRate, ROWS_MIN, is_worse};
use comparison::VersionComparison;
use ef_proto::keys::hash_bytes;
use ef_proto::model::{BUCKETS, CHAMPION, bucket, shown_share};
use ef_proto::placement::SiteSelector;
use ef_proto::plan::Score;
use ef_proto::wire::generated::control::{ModelChange, ModelUse, Rollout, RolloutPlan, Stage, Tally};
use std::collections::{BTreeMap, BTreeSet};

/// A difference between two rates of bad rows that is too large to blame on drift.
const BEYOND_DRIFT: f64 = 0.25;

/// The data on which a model rollout is decided: the bad-row counts that jobs and sites report for one model, and which
/// versions they use.
#[derive(Clone, Copy)]
pub struct RolloutEvidence<'a> {
    /// The counts of evaluated and bad rows per model version and quality check, as summed by [`guard::sum`](crate::guard::sum).
    pub tallies: &'a [Tally],
    /// The same counts, summed separately for each local job and each child site.
    pub by_site: &'a [Vec<Tally>],
    pub uses: &'a [ModelUse],
}

/// The decision after evaluating the rollout of a new model version: keep waiting, or append an entry to the model's change log.
#[derive(Debug, PartialEq)]
pub enum RolloutStep {
    /// Nothing changes; the string describes what the rollout is waiting for.
    Wait(String),
    Append(Box<ModelChange>),
}

pub fn stage(rollout: &Rollout) -> Option<&Stage> {
    rollout.plan.as_ref()?.stages.get(rollout.stage as usize)
}

/// Describes the current stage: `version 4 scores for 10% of the keys at sites plant=a (stage 2 of 4)`.
pub fn shown(rollout: &Rollout) -> String {
    let Stage { share, sites } = stage(rollout).cloned().unwrap_or_default();
    let sites = match options::share(&sites) {
        _ if sites.is_empty() => String::new(),
        Some(_) => format!(" at {sites} of the sites"),
        None => format!(" at sites {sites}"),
    };
    let stages = rollout.plan.as_ref().map_or(0, |plan| plan.stages.len());
    format!(
        "version {} scores {}{sites} (stage {} of {stages})",
        rollout.candidate,
        shown_share(share),
        rollout.stage + 1
    )
}

/// Whether a site takes part in the current rollout stage. The root coordinator (empty name) takes part only when all sites do.
pub fn includes(rollout: &Rollout, site: &str, labels: &BTreeMap<String, String>) -> bool {
    match stage(rollout).map_or("", |stage| &stage.sites) {
        "" => true,
        _ if site.is_empty() => false,
        sites if options::share(sites).is_some() => site_bucket(rollout, site) < rollout.site_buckets,
        sites => SiteSelector::parse(sites).is_ok_and(|selector| selector.matches(site, labels)),
    }
}

fn site_bucket(rollout: &Rollout, site: &str) -> u32 {
    bucket(rollout.id, hash_bytes(site.as_bytes()))
}

/// Returns the reason to roll back the rollout's candidate version, if any. Sites also call this with their local bad-row counts.
pub fn harm(rollout: &Rollout, champion: u32, evidence: RolloutEvidence<'_>) -> Option<String> {
    if let Some(refused) = evidence.uses.iter().find(|used| used.refused_rollout == rollout.id) {
        let at = if refused.site.is_empty() { String::new() } else { format!(" at site `{}`", refused.site) };
        return Some(format!("job `{}`{at}: {}", refused.job, refused.reason));
    }

    let plan = rollout.plan.as_ref()?;
    let guards = guards(rollout, evidence);
    let never_splits = plan.stages.iter().all(|stage| [0, BUCKETS].contains(&stage.share));
    let of_guard = |guard: &String| {
        let (all, _) = rates(rollout, rollout.candidate, guard, evidence);
        let (during, ever) = rates(rollout, champion, guard, evidence);
        // Built-in guards count rows as they are scored, so the counts of the whole rollout cover the same span.
        let whole = VersionComparison { candidate: all, champion: during, ..VersionComparison::default() };
        let found = comparison::of(rollout, champion, guard, evidence).unwrap_or(whole);
        let pairs = if found.champion.rows < ROWS_MIN && never_splits {
            // The versions never score side by side, so only the champion's earlier rows are left to compare with.
            [Some((all, ever)), None]
        } else {
            let is_far = found.unmatched.share() > ever.share() + BEYOND_DRIFT;
            [Some((found.candidate, found.champion)), is_far.then_some((found.unmatched, ever))]
        };

        let (new, old) =
            pairs.into_iter().flatten().find(|(new, old)| is_worse(*new, *old, plan.harm, guards.len()))?;
        Some(format!("guard `{guard}` counts {new} for the candidate, and {old} for the champion, version {champion}"))
    };

    // A rollout that stays in the shadow can do no harm, and a user wants to watch it.
    let stays = plan.stages.iter().all(|stage| stage.share == 0);
    guards.iter().find_map(of_guard).or_else(|| {
        let difference = shadow::difference(rollout, champion, evidence).filter(|_| !stays)?;
        Some(format!("{difference}; if that is intended, roll the version out with steps that do not include `shadow`"))
    })
}

/// Evaluates the rollout in `next.state`. Returns `None` if there is no rollout.
pub fn step(mut next: ModelChangeBuilder, evidence: RolloutEvidence<'_>) -> Option<RolloutStep> {
    let mut rollout = next.state.rollout.clone()?;
    let RolloutPlan { stages, every_ms, min_rows, holds, .. } = rollout.plan.clone()?;
    let append = |mut entry: ModelChange, why: &str| {
        entry.message = format!("{}: {why}", entry.message);
        Some(RolloutStep::Append(Box::new(entry)))
    };
    let champion = champion(&next.state)?;
    if let Some(why) = harm(&rollout, champion, evidence) {
        return append(next.roll_back().ok()?, &why);
    }

    if let Some((buckets, sites)) = widened(&rollout, evidence) {
        rollout.site_buckets = buckets;
        let message = shown(&rollout);
        next.state.rollout = Some(rollout);
        return append(
            next.entry("STEP", message),
            &format!("{sites} of the connected sites take part in the rollout"),
        );
    }

    let is_last = rollout.stage as usize + 1 >= stages.len();
    if is_last && holds {
        let note = shadow::difference(&rollout, champion, evidence).map(|difference| format!("; {difference}"));
        return Some(RolloutStep::Wait(format!("a user to promote or roll back{}", note.unwrap_or_default())));
    }

    let rows = |guard: &String| {
        let all = rates(&rollout, rollout.candidate, guard, evidence).0.rows;
        (guard.clone(), comparison::of(&rollout, champion, guard, evidence).map_or(all, |found| found.judged))
    };
    let judged: BTreeMap<String, u64> = guards(&rollout, evidence).iter().map(rows).collect();
    let is_shadow = stage(&rollout)?.share == 0;

    // In shadow mode the new model version's predictions are not emitted, so only the built-in quality checks (guards)
    // see them, and user-defined ones do not.
    let deciding = || judged.iter().filter(|(guard, _)| !is_shadow || Score::counts(guard));
    for (guard, rows) in deciding() {
        let new = rows.saturating_sub(rollout.judged.get(guard).copied().unwrap_or(0));
        if new < min_rows {
            return Some(RolloutStep::Wait(format!(
                "more rows: guard `{guard}` has checked {new} of the {min_rows} rows that this rollout stage needs"
            )));
        }
    }

    let left_ms = rollout.since_ms.saturating_add(every_ms).saturating_sub(next.at_ms);
    if left_ms > 0 {
        let (unit_ms, unit) = if left_ms > 120_000 { (60_000, "min") } else { (1_000, "s") };
        return Some(RolloutStep::Wait(format!("the end of this stage in {} {unit}", left_ms.div_ceil(unit_ms))));
    }

    let counts: Vec<String> = deciding().map(|(guard, rows)| format!("{rows} rows of `{guard}`")).collect();
    let why = format!("the guards found no harm in {}", counts.join(", "));
    if is_last {
        return append(next.promote(CHAMPION, rollout.candidate).ok()?, &why);
    }

    (rollout.stage, rollout.since_ms, rollout.judged) = (rollout.stage + 1, next.at_ms, judged);
    rollout.site_buckets = widened(&rollout, evidence).map_or(rollout.site_buckets, |(buckets, _)| buckets);
    let message = shown(&rollout);
    next.state.rollout = Some(rollout);
    append(next.entry("STEP", message), &why)
}

/// Returns the names of the quality checks (guards) that decide the rollout. Checks seen in earlier stages are kept, so
/// that one is not ignored while its job is briefly unavailable.
fn guards(rollout: &Rollout, evidence: RolloutEvidence<'_>) -> BTreeSet<String> {
    let named = rollout.plan.iter().flat_map(|plan| &plan.guards);
    let mut guards: BTreeSet<String> = named.chain(rollout.judged.keys()).cloned().collect();
    if rollout.plan.as_ref().is_some_and(|plan| plan.guards.is_empty()) {
        let counted = evidence.tallies.iter().map(|tally| &tally.guard);
        guards.extend(counted.filter(|guard| !Score::counts(guard)).cloned());
    }
    guards.insert(Score::ERRORS.into());
    guards
}

/// Returns a version's bad-row rate during the rollout, and its overall rate.
fn rates(rollout: &Rollout, version: u32, guard: &str, evidence: RolloutEvidence<'_>) -> (BadRowRate, BadRowRate) {
    let found = evidence.tallies.iter().find(|tally| tally.version == version && tally.guard == guard);
    let ever = found.map(|tally| BadRowRate::new(tally.rows, tally.bad)).unwrap_or_default();
    (rate_during(rollout, version, guard, evidence.tallies), ever)
}

/// Finds a version's tally, if it has counts of this rollout.
fn tally_during<'a>(rollout: &Rollout, version: u32, guard: &str, tallies: &'a [Tally]) -> Option<&'a Tally> {
    tallies.iter().find(|tally| tally.version == version && tally.guard == guard && tally.rollout == rollout.id)
}

fn rate_during(rollout: &Rollout, version: u32, guard: &str, tallies: &[Tally]) -> BadRowRate {
    let found = tally_during(rollout, version, guard, tallies);
    found.map(|tally| BadRowRate::new(tally.rollout_rows, tally.rollout_bad)).unwrap_or_default()
}

/// Adds sites to a rollout stage that covers a percentage of the connected sites. Returns the hash bucket limit that
/// selects that percentage (at least one site), and the number of selected sites. `None`: enough sites take part
/// already, or the stage specifies no percentage. Sites that have taken part are never removed.
fn widened(rollout: &Rollout, evidence: RolloutEvidence<'_>) -> Option<(u32, usize)> {
    let share = options::share(&stage(rollout)?.sites)?;
    let connected = evidence.uses.iter().filter(|used| used.scores && !used.site.is_empty() && used.state != "AWAY");
    let sites: BTreeSet<(u32, &str)> = connected.map(|used| (site_bucket(rollout, &used.site), &*used.site)).collect();
    let wanted = (sites.len() * share as usize).div_ceil(BUCKETS as usize);
    let (last, _) = sites.iter().nth(wanted.checked_sub(1)?)?;
    (*last >= rollout.site_buckets).then_some((last + 1, wanted))
}
