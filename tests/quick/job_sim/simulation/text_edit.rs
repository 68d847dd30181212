//! Checks an arbitrary edit of the SQL. If the job claims to keep all state, it must continue like one that always had the new SQL.

use super::Simulation;
use crate::checks::{Checked, Violation, require};
use crate::planning::Revision;
use crate::query::Step;
use crate::scenario::{Event, Feature, Job, Scenario, Write};
use ef_coordinator::manifests::replacement;
use ef_proto::plan::Plan;
use ef_worker::connector::sync::lock;
use std::collections::BTreeMap;
use std::f64::consts::PI;

/// For each row of each sink, its insertions less its retractions.
type NetChanges = BTreeMap<String, i64>;

pub fn check_text_edit(scenario: &Scenario) -> Checked {
    if scenario.job.any(|step| matches!(step, Step::Train(_))) {
        return Ok(());
    }

    let old = remove_disturbances(scenario);
    let new = Scenario { job: Job { text_edit: Some(scenario.schedule), ..old.job.clone() }, ..old.clone() };
    let (earlier, later) = old.events.split_at(old.events.len() / 2);

    let mut edited = Simulation::start(&old)?;
    edited.play_and_commit(earlier)?;
    let Some((revision, plans)) = edited.plan_without_loss(&new.job) else { return Ok(()) };

    // The new SQL may fail on these rows.
    let run_new_sql = || {
        let mut reference = Simulation::start(&new)?;
        reference.play_and_commit(earlier)?;
        let plans = reference.clusters.iter().map(|cluster| cluster.plan.clone()).collect();
        reference.continue_with(reference.revision.clone(), plans, later)
    };
    let Ok(expected) = run_new_sql() else { return Ok(()) };

    let found = edited.continue_with(revision, plans, later)?;
    require(found == expected, Violation::Edit, || {
        let [old_sql, new_sql] = [&old, &new].map(|it| crate::sql::write_job(it, &it.job));
        let change = old_sql.lines().zip(new_sql.lines()).find(|(was, is)| was != is);
        format!("after {change:?}, the sinks get {found:?}, not {expected:?}")
    })
}

/// The job with punctual rows only, one at a time, so that its results do not depend on the schedule.
fn remove_disturbances(scenario: &Scenario) -> Scenario {
    use Feature::*;

    let mut plain = Scenario { parallelism: 1, partitions: 1, events: Vec::new(), ..scenario.clone() };
    plain.features.retain(|it| matches!(it, OtherNotation | KeyOnlyChanges | KeylessFile | Spilling | Tiers | Region));
    plain.features.insert(Lockstep);
    plain.job.inserts.iter_mut().for_each(|insert| insert.upserts = false);

    for event in &scenario.events {
        if let Event::Write(write) = event {
            let write = Write { delay_ms: 0, burst: 0, is_future: false, has_no_time: false, ..write.clone() };
            plain.events.push(Event::Write(write));
        }
    }
    plain
}

impl Simulation<'_> {
    fn play_and_commit(&mut self, events: &[Event]) -> Checked {
        events.iter().try_for_each(|event| self.play(event))?;
        self.commit_all()
    }

    /// None if the SQL is invalid, or if any location refuses it or reports that state lacks rows.
    fn plan_without_loss(&self, job: &Job) -> Option<(Revision, Vec<Plan>)> {
        let revision = self.revision.replace_job(self.scenario, job.clone(), 1).ok()?;

        let mut plans = Vec::new();
        for cluster in &self.clusters {
            let plan = revision.plan(self.scenario, 1, cluster.outside.location).ok()?;
            let keeps_all = cluster.manifest.as_ref().map_or(plan.operators.is_empty(), |manifest| {
                replacement::check_state(manifest, &plan, false).is_ok()
                    && !super::reports_missing_rows(manifest, &plan)
            });
            plans.push(keeps_all.then_some(plan)?);
        }
        Some((revision, plans))
    }

    /// Restarts with these plans, and returns what the remaining events change.
    fn continue_with(&mut self, revision: Revision, plans: Vec<Plan>, events: &[Event]) -> Checked<NetChanges> {
        lock(&self.outside.committed).clear();
        self.deploy(revision, plans)?;
        self.play_and_commit(events)?;
        self.finish()?;

        let mut changes = NetChanges::new();
        for change in lock(&self.outside.committed).iter() {
            let row = &change.row;
            // The factor moves round numbers away from the points at which the last digits decide the rounding.
            let x = row.x.map(|x| format!("{:.4e}", (x + 1.0) * PI));
            let text = format!("{:?}", (&change.table, &row.id, row.k, row.v, x, row.ts, row.extra));
            *changes.entry(text).or_default() += if change.retracts { -1 } else { 1 };
        }
        changes.retain(|_, count| *count != 0);
        Ok(changes)
    }
}
