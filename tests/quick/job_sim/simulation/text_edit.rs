//! Checks an arbitrary edit of the SQL. If the job claims to keep all state, it must continue like one that always had
//! the new SQL. Otherwise it must still run, and each retraction must find its row.

use super::Simulation;
use super::replace::reports_missing_rows;
use crate::checks::{Checked, Violation, require};
use crate::cluster::Cluster;
use crate::planning::Revision;
use crate::query::Step;
use crate::scenario::{Event, Feature, Insert, Job, Scenario, Write};
use ef_coordinator::manifests::savepoint;
use ef_proto::counters::Counter;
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
    let Ok((revision, plans)) = edited.plan_revision(&new.job) else { return Ok(()) };
    let keeps_all_state = edited.clusters.iter().zip(&plans).all(|(cluster, plan)| keeps_all_state(cluster, plan));
    if !keeps_all_state && !edited.retracts_only_results(&plans) {
        return Ok(());
    }

    // The new SQL may fail on these rows.
    let run_new_sql = || {
        let mut reference = Simulation::start(&new)?;
        reference.play_and_commit(earlier)?;
        let plans = reference.clusters.iter().map(|cluster| cluster.stepped.plan.clone()).collect();
        reference.continue_with(reference.revision.clone(), plans, later)
    };
    let Ok(expected) = run_new_sql() else { return Ok(()) };

    let found = edited.continue_with(revision, plans, later)?;
    let unmatched: u64 =
        edited.clusters.iter().map(|cluster| cluster.stepped.sum_counters()[Counter::UnmatchedRetractions]).sum();
    require(unmatched == 0 && (found == expected || !keeps_all_state), Violation::Edit, || {
        let [old_sql, new_sql] = [&old, &new].map(|it| crate::sql::write_job(it, &it.job));
        let change = old_sql.lines().zip(new_sql.lines()).find(|(was, is)| was != is);
        format!("after {change:?}, {unmatched} retractions match no row, and the sinks get {found:?}, not {expected:?}")
    })
}

fn keeps_all_state(cluster: &Cluster, plan: &Plan) -> bool {
    cluster.stepped.manifest.as_ref().map_or(plan.operators.is_empty(), |manifest| {
        savepoint::restores_all_state(manifest, plan) && !reports_missing_rows(manifest, plan)
    })
}

/// The job with punctual rows only, one at a time, so that its results do not depend on the schedule.
fn remove_disturbances(scenario: &Scenario) -> Scenario {
    use Feature::*;

    let mut plain = Scenario { parallelism: 1, partitions: 1, events: Vec::new(), ..scenario.clone() };
    plain
        .features
        .retain(|it| matches!(it, OtherNotation | KeyOnlyChanges | KeylessFile | Spilling | Tiers | Region | SiteKey));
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

    fn plan_revision(&self, job: &Job) -> Checked<(Revision, Vec<Plan>)> {
        let revision = self.revision.replace_job(self.scenario, job.clone(), 1)?;
        let plans = self.clusters.iter().map(|cluster| revision.plan(self.scenario, 1, cluster.outside.location));
        let plans = plans.collect::<Checked<_>>()?;
        Ok((revision, plans))
    }

    /// Whether operators read retractions, all of which come from state. state.md: such operators "must all keep their state,
    /// or all be reset".
    fn retracts_only_results(&self, plans: &[Plan]) -> bool {
        let reads_changelog = |insert: &Insert| insert.query.any(Step::reads_changelog);
        plans.iter().any(|plan| !plan.updates().is_empty()) && !self.scenario.job.inserts.iter().any(reads_changelog)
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
            // Without the factor, the last digits would decide how a number such as 8.32505 is rounded.
            let x = row.x.map(|x| format!("{:.4e}", (x + 1.0) * PI));
            let text = format!("{:?}", (&change.table, &row.id, row.k, row.v, x, row.ts, row.extra));
            *changes.entry(text).or_default() += if change.retracts { -1 } else { 1 };
        }
        changes.retain(|_, count| *count != 0);
        Ok(changes)
    }
}
