//! Checks what a job reports to the model registry: the counts of its guards, and its learner's versions.

use super::Simulation;
use crate::checks::{Checked, Violation, read_sink, require};
use crate::query::{Query, Row, Step, Training};
use crate::scenario::{Feature, Insert, Rollout};
use crate::{allowances, oracle};
use ef_proto::model::TALLIES;
use ef_proto::plan::Score;
use ef_proto::wire::generated::control::{ModelVersion, Tallies};
use ef_worker::connector::sync::lock;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// For each version, the number of evaluated rows and of bad ones.
type GuardCounts = BTreeMap<u32, [i64; 2]>;

fn sum_counts(counts: impl Iterator<Item = (u32, i64, i64)>) -> GuardCounts {
    let mut sums = GuardCounts::new();
    for (version, rows, bad) in counts {
        let sum = sums.entry(version).or_default();
        *sum = [sum[0] + rows, sum[1] + bad];
    }
    sums.retain(|_, sum| *sum != [0, 0]);
    sums
}

impl Simulation<'_> {
    pub(super) fn switch_model(&mut self, rollout: Rollout) -> Checked {
        self.commit_all()?;
        self.clusters
            .iter_mut()
            .try_for_each(|cluster| cluster.versions.switch_versions(rollout, &mut cluster.stepped))?;
        self.commit_all()?;
        if self.scenario.has(Feature::LookupCache) && self.revision.job.any(|step| step == Step::VersionedLookup) {
            // The cached rows of the old version expire.
            self.pass_time(4_000)?;
        }

        let mut inputs = lock(&self.outside.inputs);
        let writes = inputs.writes;
        inputs.rollouts.insert(writes, rollout);
        Ok(())
    }

    /// Compares the counts in the last checkpoints with the rows of the first sink.
    pub(super) fn check_guards(&self) -> Checked {
        let insert = &self.revision.job.inserts[0];
        if self.scenario.has(Feature::Edits) || self.scenario.has(Feature::CoarseSinks) {
            return Ok(());
        }

        // The sink of a final answer is still empty. The scenario that this one repeats has checked the guards.
        if self.scenario.has(Feature::FinalAnswers) {
            return Ok(());
        }

        if self.scenario.has(Feature::Guard) && allowances::guards_same_rows(self.scenario, &insert.query) {
            let count_row = |row: &Row| (row.v.unwrap_or(0) as u32 % 3, 1, (row.k == Some(1)).into());
            self.check_guard("wrong", sum_counts(self.list_rows(insert)?.iter().map(count_row)))?;
        }

        if insert.query.0 == Step::VersionedScore && self.revision.job.inserts.len() == 1 {
            let mut versions = Vec::new();
            for row in self.list_rows(insert)?.iter().filter(|row| row.v.is_some()) {
                let Rollout { champion, percent } =
                    lock(&self.outside.inputs).read_rollout(row.id.parse().expect("a write"));
                versions.extend((percent != Some(100)).then_some(champion));
                versions.extend(percent.map(|_| champion + 1));
            }
            self.check_guard(Score::ERRORS, sum_counts(versions.iter().map(|version| (*version, 1, 0))))?;
            self.check_guard("alerts", sum_counts(versions.iter().map(|version| (*version, 1, 1))))?;
        }
        Ok(())
    }

    fn check_guard(&self, guard: &str, expected: GuardCounts) -> Checked {
        let operators =
            self.clusters.iter().flat_map(|cluster| &cluster.stepped.manifest).flat_map(|manifest| &manifest.operators);
        let blobs =
            operators.flat_map(|state| &state.subtasks).filter_map(|subtask| subtask.blob.strip_prefix(TALLIES));
        let tallies = blobs.flat_map(|blob| Tallies::decode(blob).expect("counts").tallies);

        let found = sum_counts(
            tallies.filter(|tally| tally.guard == guard).map(|tally| (tally.version, tally.rows, tally.bad)),
        );
        require(found == expected, Violation::Result, || format!("the guard `{guard}` has {found:?}, not {expected:?}"))
    }

    fn list_rows(&self, insert: &Insert) -> Checked<Vec<Row>> {
        Ok(read_sink(&lock(&self.outside.committed), insert, self.revision.job.omits_x)?
            .into_values()
            .flatten()
            .collect())
    }

    /// Checks that a federated model is complete while its input is still open.
    pub(super) fn check_federation(&mut self) -> Checked {
        if !self.scenario.is_federated()
            || !self.scenario.has(Feature::Pauses)
            || self.scenario.has(Feature::ClockSteps)
        {
            return Ok(());
        }

        // The sink of a final answer is still empty. The scenario that this one repeats has made this check.
        if self.scenario.has(Feature::FinalAnswers) {
            return Ok(());
        }

        self.pass_time(1_000)?;
        self.commit_all()?;
        self.check_versions()
    }

    /// federated.md: the merged model "is the model of all the windows' rows".
    fn check_merged_model(&mut self, rows: &[Row]) -> Checked {
        let mut sites = LabelsBySite::new();
        for row in rows.iter().filter(|row| oracle::has_label(row)) {
            let write: usize = row.id.parse().expect("a write");
            sites.entry(lock(&self.outside.inputs).partitions[write]).or_default().extend(row.v.map(|v| (write, v)));
        }
        let values = list_window_labels(&sites, usize::MAX);

        let versions = self.clusters.last_mut().expect("the cloud").collect_versions()?;
        let parameters: Vec<&Vec<f64>> = versions.iter().map(|version| &version.parameters).collect();
        let is_fitted = match parameters.last() {
            Some(last) => values.len() >= 4 && oracle::is_least_squares_fit(last, &values),
            None => values.len() < 4,
        };
        let has_repeats =
            parameters.windows(2).any(|pair| pair[0] == pair[1] && count_fitting_windows(pair[0], &sites) < 2);
        require(is_fitted && !has_repeats, Violation::Result, || format!("{values:?} have the versions {parameters:?}"))
    }

    /// learning.md: the versions are the same, "byte for byte, […] at any speed, and after a crash".
    pub(super) fn check_versions(&mut self) -> Checked {
        let insert = &self.scenario.job.inserts[0];
        let Query(Step::Train(training), _) = insert.query else { return Ok(()) };
        if self.scenario.has(Feature::CoarseSinks) || allowances::depends_on_timing(self.scenario, &insert.query) {
            return Ok(());
        }

        let rows = self.list_rows(insert)?;
        if training == Training::Federated {
            return self.check_merged_model(&rows);
        }

        let versions = self.clusters.last_mut().expect("the cloud").collect_versions()?;
        let plain_versions = self.run_plainly(insert)?.collect_versions()?;

        let compared = if training == Training::ByClock { 1 } else { usize::MAX };
        let list_digests = |versions: &[ModelVersion]| -> Vec<String> {
            versions.iter().rev().take(compared).map(|version| version.sha256.clone()).collect()
        };
        require(list_digests(&versions) == list_digests(&plain_versions), Violation::Result, || {
            "the published versions differ from those of a run without faults".into()
        })?;

        if training == Training::ByClock {
            let learned: Vec<usize> = versions.iter().map(|version| version.metrics["rows"] as usize).collect();
            let labels = rows.iter().filter(|row| oracle::has_label(row)).count();
            let is_right = learned.is_sorted_by(|a, b| a < b) && learned.last().unwrap_or(&0) == &labels;
            return require(is_right, Violation::Result, || format!("versions have {learned:?} of {labels} rows"));
        }

        let found: Vec<i64> = versions.iter().map(|version| version.window_end_ms).collect();
        let expected = oracle::list_version_times(training, &rows);
        require(found == expected, Violation::Result, || format!("versions end at {found:?}, not at {expected:?}"))
    }
}

/// The labels of each site, by the number of their write.
type LabelsBySite = BTreeMap<usize, BTreeMap<usize, i64>>;

/// The labels in the training windows of all sites after `last_write`.
fn list_window_labels(sites: &LabelsBySite, last_write: usize) -> Vec<i64> {
    let written = sites.values().map(|labels| labels.range(..=last_write).map(|(_, label)| *label));
    written.filter(|labels| labels.clone().count() >= 3).flat_map(|labels| labels.rev().take(8)).collect()
}

/// Counts the different sets of labels that the windows have held and that give this model. If there are two, it can be
/// published twice in a row, because only the last version before each barrier is published.
fn count_fitting_windows(parameters: &[f64], sites: &LabelsBySite) -> usize {
    let mut fitting = BTreeSet::new();
    for write in sites.values().flat_map(BTreeMap::keys) {
        let mut labels = list_window_labels(sites, *write);
        labels.sort_unstable();
        if oracle::is_least_squares_fit(parameters, &labels) {
            fitting.insert(labels);
        }
    }
    fitting.len()
}
