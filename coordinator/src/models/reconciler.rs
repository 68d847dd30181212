//! The model reconciler: the task that examines the registry, the leader's jobs and the sites' reports whenever one of
//! them may have changed.

use super::{ModelCoordinator, ModelUsageSnapshot, ParentReport, RegistryKind, lock, uses};
use crate::leader::{DesiredModelVersions, LeaderHandle, ModelJob};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::{ModelReference, ServedModel};
use ef_proto::wire::generated::control::{
    MirroredModel, ModelChange, ModelReport, ModelState, ModelUse, ModelVersion, Tally,
};
use ef_registry::changes::{ModelChangeBuilder, champion};
use ef_registry::rollout::{self, RolloutEvidence, RolloutStep};
use ef_registry::serving::ServingVersions;
use ef_registry::{ModelRegistry, guard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Polling interval for a local ML model registry, which other processes (training jobs, `efctl model --registry`) may
/// change. A registry in an object store is polled less often, because requests cost money.
const LOCAL: Duration = Duration::from_millis(250);
const REMOTE: Duration = Duration::from_secs(2);

/// Minimum pause between two recomputations of ML model usage, multiplied by the number of reporting sites, because
/// each recomputation sums all their reports.
const PAUSE_FOR_SITE: Duration = Duration::from_micros(500);

/// The model rollout counts of a site that is offline for longer than this are dropped.
const OFFLINE_MS_MAX: u64 = 30 * 24 * 3600 * 1000;

/// The author name that the ML model registry's log shows for automatic changes, made by a rollout's quality checks (guards).
const GUARDS: &str = "the guards";

type Key = (RegistryKind, String);

/// The cached registry data of one ML model: its latest change and the versions fetched since.
#[derive(Default)]
struct CachedModel {
    /// The latest entry of the model's change log in the registry.
    change: ModelChange,
    /// The model versions that have been fetched since the last entry of the model's log.
    versions: BTreeMap<u32, ModelVersion>,
    /// The error from the last attempt to read the model's log.
    read_error: Option<String>,
}

/// The jobs and sites that use one ML model.
#[derive(Default)]
struct ModelConsumers {
    uses: Vec<ModelUse>,
    /// The counts of each local job and each child site, and their sum.
    by_site: Vec<Vec<Tally>>,
    tallies: Vec<Tally>,
    references: BTreeSet<ModelReference>,
    /// The versions or aliases of this ML model that jobs at child sites refer to.
    below: BTreeSet<ModelReference>,
    /// Whether one of those jobs is from this coordinator's parent.
    is_for_parent: bool,
}

struct ModelReconciler {
    models: ModelCoordinator,
    leader: LeaderHandle,
    known: BTreeMap<Key, CachedModel>,
}

pub(super) async fn run(models: ModelCoordinator, leader: LeaderHandle) {
    let mut reconciler = ModelReconciler { models: models.clone(), leader: leader.clone(), known: BTreeMap::new() };
    let watch = |at_once| leader.watch_model_jobs(at_once);
    let mut jobs = Vec::new();
    let mut watching = watch(true);

    loop {
        let is_local = || models.registry().is_ok_and(ModelRegistry::is_local);
        let pause = (!reconciler.known.is_empty()).then(|| if is_local() { LOCAL } else { REMOTE });
        tokio::select! {
            biased;
            answer = &mut watching => match answer {
                Ok(found) => (jobs, watching) = (found, watch(false)),
                _ => (jobs, watching) = (until_leading(&leader).await, watch(false)),
            },
            () = models.0.nudge.notified() => {}
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }

        for (job, desired) in reconciler.look(&mut jobs).await {
            // An error means that the leader has stopped.
            let _ = leader.set_desired_models(job, desired).await;
        }

        let sites = lock(&models.0.below).len();
        if sites > 0 {
            sleep(PAUSE_FOR_SITE * sites as u32).await;
        }
    }
}

/// Waits until this process is the leader, and returns the jobs that use models.
async fn until_leading(leader: &LeaderHandle) -> Vec<ModelJob> {
    let mut pause = Duration::from_millis(20);
    loop {
        sleep(pause).await;
        if let Ok(jobs) = leader.watch_model_jobs(true).await {
            return jobs;
        }
        pause = (pause * 2).min(LOCAL);
    }
}

fn origin(job: &ModelJob) -> RegistryKind {
    if job.is_from_above { RegistryKind::Mirror } else { RegistryKind::Own }
}

fn state(change: &ModelChange) -> ModelState {
    change.state.clone().unwrap_or_default()
}

/// Sums the counts of one job or site, separately for each model.
fn by_model<'a>(tallies: impl IntoIterator<Item = &'a Tally>) -> BTreeMap<String, Vec<Tally>> {
    let mut all: BTreeMap<String, Vec<Tally>> = BTreeMap::new();
    guard::sum(tallies).into_iter().for_each(|sum| all.entry(sum.model.clone()).or_default().push(sum));
    all
}

impl ModelReconciler {
    /// Recomputes which ML model versions each job should use. Returns the jobs for which they have changed.
    async fn look(&mut self, jobs: &mut [ModelJob]) -> Vec<(ef_proto::ids::JobId, DesiredModelVersions)> {
        let mut read = BTreeSet::new();
        let mut changed = Vec::new();
        for job in jobs.iter_mut() {
            let mut desired = DesiredModelVersions::new();
            for (reference, _) in &job.references {
                let key = (origin(job), reference.model.clone());
                self.read(&key, &mut read).await;
                desired.extend(self.resolve(&key, reference).await.map(|served| (reference.to_string(), served)));
            }
            if desired != job.desired {
                job.desired.clone_from(&desired);
                changed.push((job.id.clone(), desired));
            }
        }

        let users = self.users(jobs, &mut read).await;
        self.known.retain(|key, _| read.contains(key));
        let mut view = ModelUsageSnapshot::default();
        let mut offers = BTreeMap::new();
        let mut upward = ParentReport::default();

        for (key, mut users) in users {
            users.tallies = guard::sum(users.by_site.iter().flatten());
            let evidence = RolloutEvidence { tallies: &users.tallies, by_site: &users.by_site, uses: &users.uses };
            let waits = self.judge(&key, evidence).await.unwrap_or_else(|error| Some(error.message));
            view.waits.extend(waits.map(|waits| (key.1.clone(), waits)));
            offers.extend(self.offer(&key, &users.below).await.map(|offer| (key.1.clone(), Arc::new(offer))));
            if key.0 == RegistryKind::Mirror {
                self.add_upward(&key, &mut users, &mut upward);
            }
            view.uses.extend(users.uses);
            view.tallies.extend(users.tallies);
        }

        view.tallies = guard::sum(view.tallies.iter().filter(|tally| tally.rows != 0));
        for scoring in jobs.iter().filter(|job| job.is_from_above).map(|job| &job.scoring) {
            for served in scoring.next.iter().chain([&scoring.current]).flat_map(|assignment| &assignment.models) {
                let model =
                    ModelReference::parse(&served.reference).map(|reference| reference.model).unwrap_or_default();
                upward
                    .in_use
                    .extend(served.champion.iter().chain(&served.candidate).map(|it| (model.clone(), it.number)));
            }
        }

        let shared = &self.models.0;
        *lock(&shared.view) = Arc::new(view);
        shared.offers.send_if_modified(|known| std::mem::replace(known, offers) != *known);
        shared.upward.send_if_modified(|known| std::mem::replace(known, upward) != *known);
        changed
    }

    /// Reads the latest entry of an ML model's change log from the registry, unless the set `read` shows that this was just done.
    async fn read(&mut self, key: &Key, read: &mut BTreeSet<Key>) {
        if !read.insert(key.clone()) {
            return;
        }

        let known = self.known.entry(key.clone()).or_default();
        let before = known.change.number;
        let read_error = async { self.models.open(key.0)?.refresh(&key.1, &mut known.change).await }.await.err();
        if let Some(error) = read_error.as_ref().filter(|_| known.read_error.is_none()) {
            tracing::warn!(%error, "the version history of model `{}` cannot be read from the model registry; jobs keep the model \
             versions that they use now", key.1);
        }

        known.read_error = read_error.map(|error| error.message);
        if known.change.number != before {
            known.versions.clear();
        }
    }

    async fn version(&mut self, key: &Key, number: u32) -> Result<ModelVersion, Error> {
        let versions = &mut self.known.entry(key.clone()).or_default().versions;
        if let Some(version) = versions.get(&number) {
            return Ok(version.clone());
        }
        let version = self.models.open(key.0)?.version(&key.1, number).await?;
        Ok(versions.entry(number).or_insert(version).clone())
    }

    fn is_connected(&self) -> bool {
        self.models.0.settings.parent.as_ref().is_some_and(|(_, up)| up.borrow().is_some())
    }

    /// Resolves a reference to an ML model to its versions, or to the reason why it has none. None while this site
    /// waits for the model from its parent coordinator.
    async fn resolve(&mut self, key: &Key, reference: &ModelReference) -> Option<Result<ServedModel, String>> {
        let known = self.known.get(key)?;
        let model = &reference.model;
        let is_mirror = key.0 == RegistryKind::Mirror;
        match (known.change.number, &known.read_error) {
            (0, Some(read_error)) => return Some(Err(read_error.clone())),
            (0, None) if is_mirror && self.is_connected() => return None,
            _ => {}
        }

        let here = self.models.0.settings.parent.as_ref().filter(|_| is_mirror).map(|(place, _)| place.clone());
        let serving = ServingVersions::of(reference, &state(&known.change), Some(&here.unwrap_or_default()));
        let mut pinned = [None, None];
        for (number, pinned) in [serving.champion, serving.candidate].into_iter().zip(&mut pinned) {
            let Some(number) = number else { continue };
            match self.version(key, number).await {
                Ok(version) => *pinned = Some(ef_proto::model::PinnedVersion { number, sha256: version.sha256 }),
                Err(error) if is_mirror && error.code == ErrorCode::NotFound => {
                    return Some(Err(format!(
                        "version {number} of model `{model}` has not come from the parent coordinator"
                    )));
                }
                Err(error) => return Some(Err(error.message)),
            }
        }

        let [champion, candidate] = pinned;
        if champion.is_none() && !reference.optional {
            let alias = &reference.alias;
            let missing = async { self.models.open(key.0)?.find(model, alias).await };
            return if is_mirror {
                Some(Err(format!(
                    "no version of model `{model}` with alias `{alias}` has come from the parent coordinator"
                )))
            } else {
                missing.await.err().map(|error| Err(error.message))
            };
        }

        let ServingVersions { share, rollout, .. } = serving;
        Some(Ok(ServedModel { reference: reference.to_string(), champion, candidate, share, rollout }))
    }

    /// Groups local jobs and jobs at edge sites by the ML model that they use. For jobs at sites, a model in this
    /// coordinator's own registry takes precedence over one of the same name in its parent's.
    async fn users(&mut self, jobs: &[ModelJob], read: &mut BTreeSet<Key>) -> BTreeMap<Key, ModelConsumers> {
        let mut all: BTreeMap<Key, ModelConsumers> = BTreeMap::new();
        for job in jobs {
            for (reference, scores) in &job.references {
                let users = all.entry((origin(job), reference.model.clone())).or_default();
                users.uses.push(uses::of_job(job, reference, *scores));
                users.references.insert(reference.clone());
            }
            for (model, tallies) in by_model(&job.tallies) {
                all.entry((origin(job), model)).and_modify(|users| users.by_site.push(tallies));
            }
        }

        let mut below: BTreeMap<String, ModelConsumers> = BTreeMap::new();
        let now_ms = self.models.now_ms();
        lock(&self.models.0.below).retain(|_, site| {
            let report = &site.report;
            let offline_ms = site.away_since_ms.map(|since| now_ms.saturating_sub(since));
            for reference in report.references.iter().filter_map(|text| ModelReference::parse(text)) {
                let users = below.entry(reference.model.clone()).or_default();
                users.is_for_parent |= !site.local_models.contains(&reference.model);
                users.below.insert(reference);
            }
            for used in uses::of_site(report, offline_ms.is_some()) {
                below.entry(used.model.clone()).and_modify(|users| users.uses.push(used));
            }
            for (model, tallies) in by_model(report.tallies.iter().chain(&report.shadow_tallies)) {
                below.entry(model).and_modify(|users| users.by_site.push(tallies));
            }
            offline_ms.is_none_or(|offline_ms| offline_ms < OFFLINE_MS_MAX && !report.references.is_empty())
        });

        for (model, of_sites) in below {
            let mut key = (RegistryKind::Own, model);
            self.read(&key, read).await;
            if self.models.0.settings.parent.is_some() && of_sites.is_for_parent && self.known[&key].change.number == 0
            {
                key.0 = RegistryKind::Mirror;
                self.read(&key, read).await;
            }
            let users = all.entry(key).or_default();
            users.uses.extend(of_sites.uses);
            users.by_site.extend(of_sites.by_site);
            users.below = of_sites.below;
        }
        all
    }

    /// Advances the rollout of an ML model version and returns what the rollout is waiting for. An edge site acts on
    /// its own only while its parent is unreachable, and can then only stop the rollout.
    async fn judge(&self, key: &Key, evidence: RolloutEvidence<'_>) -> Result<Option<String>, Error> {
        let (origin, model) = key;
        let change = &self.known[key].change;
        let at_ms = self.models.now_ms();
        let step = |next: ModelChangeBuilder| match origin {
            RegistryKind::Own => rollout::step(next, evidence),
            RegistryKind::Mirror if self.is_connected() => None,
            RegistryKind::Mirror => withdrawal(next, evidence),
        };
        match step(ModelChangeBuilder { model: model.clone(), number: change.number + 1, at_ms, state: state(change) })
        {
            None => return Ok(None),
            Some(RolloutStep::Wait(waits)) => return Ok(Some(waits)),
            Some(RolloutStep::Append(_)) => {}
        }

        // A deposed leader must not decide: it no longer hears from jobs and sites.
        self.leader.confirm_leadership().await?;
        let entry = |next| Ok(if let Some(RolloutStep::Append(entry)) = step(next) { Some(*entry) } else { None });
        if let Some(entry) = self.models.open(*origin)?.append(model, GUARDS, at_ms, entry).await? {
            tracing::info!("model `{model}`: {}", entry.message);
        }

        self.models.nudge();
        Ok(None)
    }

    /// Builds the ML model data to send to child sites, which have requested the versions or aliases in `references`.
    /// None if no site has asked, or this site does not have the model yet.
    async fn offer(&mut self, key: &Key, references: &BTreeSet<ModelReference>) -> Option<MirroredModel> {
        let CachedModel { change, read_error, .. } = self.known.get(key).filter(|_| !references.is_empty())?;
        if change.number == 0 && (key.0 == RegistryKind::Mirror || read_error.is_some()) {
            return None;
        }
        let (change, state, mut versions) = (change.clone(), state(change), Vec::new());
        let numbers: BTreeSet<u32> =
            references.iter().flat_map(|it| ServingVersions::of(it, &state, None).versions()).collect();
        for number in numbers {
            // Skip a model version that is missing here: the child site waits for it and reports that it is waiting.
            versions.extend(self.version(key, number).await.ok());
        }
        Some(MirroredModel { model: key.1.clone(), change: Some(change), versions })
    }

    fn add_upward(&self, key: &Key, users: &mut ModelConsumers, upward: &mut ParentReport) {
        let change = &self.known[key].change;
        let ModelState { rollout, withdrawn, .. } = state(change);
        upward.is_rolled_out |= rollout.is_some();
        if rollout.is_some_and(|rollout| rollout.id == withdrawn) {
            for used in users.uses.iter_mut().filter(|used| used.refused_rollout == 0) {
                (used.refused_rollout, used.reason) =
                    (withdrawn, "the site has stopped the rollout, based on its own counts of bad rows".into());
            }
        }

        let references: BTreeSet<String> =
            users.references.union(&users.below).map(ModelReference::to_string).collect();
        upward.report.references.extend(references);
        upward.report.uses.extend(users.uses.iter().cloned());
        add_tallies(&mut upward.report, &users.tallies);
    }
}

/// Adds counts to a site's report, in a form that a parent of an older release also understands.
fn add_tallies(report: &mut ModelReport, tallies: &[Tally]) {
    let (tallies, shadow_tallies) = guard::split_off_shadow(tallies);
    report.tallies.extend(tallies);
    report.shadow_tallies.extend(shadow_tallies);
}

/// Rolls back a model rollout at this site, based on the row counts of the site's own quality checks (guards).
fn withdrawal(mut next: ModelChangeBuilder, evidence: RolloutEvidence<'_>) -> Option<RolloutStep> {
    let active_rollout = next.state.rollout.clone().filter(|rollout| rollout.id != next.state.withdrawn)?;
    let why = rollout::harm(&active_rollout, champion(&next.state)?, evidence)?;
    next.state.withdrawn = active_rollout.id;
    let message = format!("version {} is rolled back at this site: {why}", active_rollout.candidate);
    Some(RolloutStep::Append(Box::new(next.entry("ROLLBACK", message))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::plan::Score;

    #[test]
    fn report_has_no_tally_that_an_older_parent_would_take_for_a_users_guard() {
        let tallies = [Score::ALERTS, Score::DISAGREES].map(|guard| Tally { guard: guard.into(), ..Tally::default() });
        let mut report = ModelReport::default();
        add_tallies(&mut report, &tallies);
        assert_eq!((&report.tallies[..], &report.shadow_tallies[..]), tallies.split_at(1));
    }
}
