//! Replaces the SQL of a running job, and checks the decision about its state.

use super::Simulation;
use crate::checks::{Checked, Violation, require};
use crate::cluster::Cluster;
use crate::edits::{
    AcceptedEdit, Expectation, changes_aggregates, discards_groups, find_refiltered_rows, keeps_results, must_accept,
    must_refuse, needs_no_description, resets_state,
};
use crate::planning::Revision;
use crate::query::{Step, Table};
use crate::scenario::{Edit, Feature};
use crate::{allowances, files};
use ef_coordinator::manifests::savepoint;
use ef_proto::checkpoint::Manifest;
use ef_proto::plan::Plan;
use ef_proto::state_transfer::plan_state_transfer;
use ef_worker::connector::sync::lock;

impl Simulation<'_> {
    /// Replaces the SQL at all locations at once, unless one of them refuses.
    pub(super) fn edit(&mut self, edit: &Edit) -> Checked {
        let old_job = self.revision.job.clone();
        let job = old_job.apply_edit(edit);
        let revision = self.revision.replace_job(self.scenario, job.clone(), self.parallelism)?;

        // state.md: a table can be read again "once the table has been read". A broadcast join allows no checkpoint before that.
        let interrupts_file = lock(&self.outside.inputs).is_file_slow
            && job.inserts.len() > old_job.inserts.len()
            && !job.any(|step| step.broadcasts_file() || matches!(step, Step::RuleJoin(_)))
            && old_job.any(|step| step == Step::Scan(Table::File));
        if interrupts_file { self.take_checkpoints() } else { self.commit_all() }?;

        let removes_table = old_job.has_union && !job.has_union;
        let consents_to_loss = *edit == Edit::RemoveFirst || removes_table || resets_state(&old_job, &job);
        let mut plans = Vec::new();
        let mut has_warning = false;
        let mut has_stale_sink = false;
        let mut needs_consent = false;
        let mut changes_slices = false;
        let mut losses = Vec::new();
        for cluster in &mut self.clusters {
            let mut plan = revision.plan(self.scenario, self.parallelism, cluster.outside.location)?;
            if self.scenario.has(Feature::Upgrades) && needs_no_description(&old_job, edit) {
                cluster.stepped.manifest.iter_mut().for_each(|manifest| manifest.state_description.clear());
                plan.heirs =
                    self.revision.list_heirs(&revision, self.scenario, self.parallelism, cluster.outside.location)?;
            }

            changes_slices |=
                job.omits_x != old_job.omits_x && allowances::changes_slices(&cluster.stepped.plan, &plan);
            if let Some(manifest) = &cluster.stepped.manifest {
                // Users accept results that mix two revisions, but a loss of state only if they expect one.
                losses.extend(savepoint::list_state_losses(manifest, &plan).into_iter().map(|loss| loss.text));
                let keeps_state = savepoint::restores_all_state(manifest, &plan);
                if !keeps_state && !consents_to_loss {
                    let may_refuse =
                        !must_accept(&old_job, edit) || allowances::may_refuse(self.scenario, &old_job, edit);
                    return require(may_refuse || interrupts_file || changes_slices, Violation::Edit, || {
                        losses.join("; ")
                    });
                }
                needs_consent |= !keeps_state;

                let transfer = plan_state_transfer(manifest, &plan);
                has_warning |= !savepoint::list_notices(manifest, &plan).is_empty()
                    || reports_missing_rows(manifest, &plan)
                    || !(transfer.stale_sinks.is_empty()
                        && transfer.abandoned.is_empty()
                        && transfer.rebuild.incomplete.is_empty());
                has_stale_sink |= !transfer.stale_sinks.is_empty();
                self.has_reset_reader |= !transfer.unprepared.is_empty() && old_job.any(Step::reads_changelog);
                let refiltered = find_refiltered_rows(&plan, &transfer);
                require(refiltered.is_none(), Violation::Edit, || {
                    format!("{refiltered:?} keeps rows of the old WHERE")
                })?;
            }

            has_warning |= cluster.stepped.manifest.is_none() && !plan.operators.is_empty();
            plans.push(plan);
        }

        let has_checkpoints = self.clusters.iter().all(|cluster| cluster.stepped.manifest.is_some());
        let is_listed = !losses.is_empty() || !has_checkpoints || !changes_aggregates(&old_job, edit);
        require(is_listed, Violation::Edit, || "aggregates were changed without consent".into())?;
        require(losses.is_empty() || !keeps_results(edit), Violation::Edit, || losses.join("; "))?;

        let is_allowed = consents_to_loss || has_stale_sink || !must_refuse(&old_job, edit);
        require(is_allowed, Violation::Edit, || "an edit that spoils results was accepted".into())?;
        let has_results =
            |sink: usize| lock(&self.outside.committed).iter().any(|it| it.table == format!("sink{sink}"));
        let loses_state = old_job == self.scenario.job
            && !self.scenario.has(Feature::Ttl)
            && old_job.inserts.iter().any(|old| discards_groups(&old_job, &job, old) && has_results(old.sink));
        require(needs_consent || !loses_state, Violation::Edit, || "state was dropped without consent".into())?;

        let writes = lock(&self.outside.inputs).writes;
        let accepted = AcceptedEdit { old: &old_job, new: &job, has_warning, writes };
        for insert in &job.inserts {
            let mut history = accepted.update_history(insert, self.histories.get(&insert.sink));
            // A new filter may leave a key idle.
            if self.scenario.has(Feature::Ttl) && !history.earlier_inputs.is_empty() {
                history.expectation = Expectation::Unknown;
            }
            self.histories.insert(insert.sink, history);
        }
        for removed in old_job.inserts.iter().filter(|old| job.find_insert(old.sink).is_none()) {
            self.histories.entry(removed.sink).and_modify(|history| history.expectation = Expectation::Unknown);
        }

        if needs_consent && job.find_insert(0).is_none() {
            self.discarded_sink_epochs.extend(self.list_unreported_epochs());
        }

        lock(&self.outside.inputs).create_file(job.file);
        files::install_module(job.module);
        self.has_stale_sink |= has_stale_sink;
        self.deploy(revision, plans)
    }

    /// The epochs of the rejecting sink from the last that it has published, whose rejections await the next checkpoint.
    fn list_unreported_epochs(&self) -> Vec<u64> {
        let mut published = u64::MAX;
        for cluster in &self.clusters {
            let calls = lock(&cluster.outside.calls);
            let subtasks = calls.sinks.iter().filter(|((table, _), _)| table == "sink0");
            published = subtasks.map(|(_, calls)| calls.published.0).fold(published, u64::min);
        }

        let committed = lock(&self.outside.committed);
        let epochs = committed.iter().filter(|change| change.table == "sink0").filter_map(|change| change.epoch);
        epochs.map(|epoch| epoch.0).filter(|epoch| *epoch >= published).collect()
    }

    /// Restarts each location with its plan of a revision.
    pub(super) fn deploy(&mut self, revision: Revision, plans: Vec<Plan>) -> Checked {
        self.revision = revision;
        self.has_restarted = true;

        for (cluster, plan) in self.clusters.iter_mut().zip(plans) {
            cluster.stepped.replace_plan(plan);
        }
        self.clusters.iter_mut().try_for_each(Cluster::restart)
    }
}

/// Whether `--dry-run` shows state that starts empty, or that has the rows of another filter.
pub(super) fn reports_missing_rows(manifest: &Manifest, plan: &Plan) -> bool {
    savepoint::list_state_mappings(manifest, plan)
        .iter()
        .any(|state| state.starts_empty || state.refiltered || !state.fresh.is_empty())
}
