//! The model service, between the model registry and the leader. It sends the leader the model versions that each job
//! should use, sums the rollout guards' row counts from jobs and sites, and advances rollouts. It has no durable state.
//!
//! Jobs from the parent use a mirror of the parent's registry on the site's own disk, so they keep running while the
//! site is offline.

mod mirror;
mod reconciler;
mod uses;

use crate::leader::{LeaderClock, LeaderHandle};
use crate::uplink::{ParentConnection, UplinkConfig};
use ef_proto::error::Error;
use ef_proto::model::PARENT_MIRROR;
use ef_proto::wire::generated::control::{MirroredModel, ModelReport, ModelUse, Tally};
use ef_registry::ModelRegistry;
use ef_registry::serving::ServingSite;
use ef_store::StoreOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

/// Which registry an ML model is in: this coordinator's own, or the local mirror of the parent coordinator's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RegistryKind {
    Own,
    Mirror,
}

/// The settings of the model service: the registry's location, and the connection to the parent coordinator.
pub struct ModelServiceSettings {
    /// The directory or URL of the registry. `options` configures access to it.
    pub registry: String,
    pub options: StoreOptions,
    /// The wall clock.
    pub clock: LeaderClock,
    /// This site's identity, and its connection to the parent while that is up. None if there is no parent.
    pub parent: Option<(ServingSite, watch::Receiver<Option<ParentConnection>>)>,
}

/// A snapshot of how jobs and sites use ML models, as last computed by the model service.
#[derive(Clone, Debug, Default)]
pub struct ModelUsageSnapshot {
    pub uses: Vec<ModelUse>,
    /// The row counts of the quality checks (guards) that decide on ML model rollouts, summed over all jobs and sites.
    pub tallies: Vec<Tally>,
    /// For each model, what its rollout is waiting for.
    pub waits: BTreeMap<String, String>,
}

/// A child site's last report on the ML models that it uses.
struct ChildSiteReport {
    report: ModelReport,
    /// The models that the site uses only in jobs that were submitted to this coordinator. Its parent would refuse them.
    local_models: BTreeSet<String>,
    /// The number of the stream that delivered the report, to distinguish a site's successive connections.
    stream: u64,
    /// When the site went offline. None while it is connected.
    away_since_ms: Option<u64>,
}

/// A site's report to its parent on the ML models that it uses, with the state needed to send it.
#[derive(Clone, Debug, Default, PartialEq)]
struct ParentReport {
    report: ModelReport,
    /// A model rollout is in progress, so new row counts are sent to the parent immediately.
    is_rolled_out: bool,
    /// The versions that local jobs use or are loading, as (model, version) pairs.
    in_use: BTreeSet<(String, u32)>,
}

/// A handle to the model service, which chooses the model versions that jobs use and advances rollouts.
#[derive(Clone)]
pub struct ModelCoordinator(Arc<Shared>);

struct Shared {
    settings: ModelServiceSettings,
    /// This coordinator's own ML model registry and its mirror of the parent's. They are opened lazily, so that a
    /// coordinator without models never accesses them.
    registries: [OnceLock<ModelRegistry>; 2],
    /// Wakes the model reconciler task before its next poll.
    nudge: Notify,
    below: Mutex<BTreeMap<String, ChildSiteReport>>,
    view: Mutex<Arc<ModelUsageSnapshot>>,
    /// The ML models that child sites have requested, by name, ready to be sent to them.
    offers: watch::Sender<BTreeMap<String, Arc<MirroredModel>>>,
    upward: watch::Sender<ParentReport>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ModelServiceSettings {
    /// Builds the settings of a coordinator's ML model service. The object store's endpoint and credentials come from
    /// the environment.
    pub fn of(
        registry: String,
        clock: LeaderClock,
        parent: Option<(&UplinkConfig, &watch::Receiver<Option<ParentConnection>>)>,
    ) -> ModelServiceSettings {
        let place = |parent: &UplinkConfig| ServingSite { site: parent.site.clone(), labels: parent.labels.clone() };
        ModelServiceSettings {
            registry,
            options: StoreOptions::default(),
            clock,
            parent: parent.map(|(it, up)| (place(it), up.clone())),
        }
    }
}

impl ModelCoordinator {
    /// Starts the model service. It runs until the returned tasks are dropped.
    pub fn start(settings: ModelServiceSettings, leader: LeaderHandle) -> (ModelCoordinator, JoinSet<()>) {
        let (registries, nudge, below, view, offers, upward) = Default::default();
        let models = ModelCoordinator(Arc::new(Shared { settings, registries, nudge, below, view, offers, upward }));
        let mut tasks = JoinSet::new();
        tasks.spawn(reconciler::run(models.clone(), leader));
        if ef_proto::features::Feature::Site.is_built()
            && let Some((_, up)) = &models.0.settings.parent
        {
            tasks.spawn(mirror::run(models.clone(), up.clone()));
        }
        (models, tasks)
    }

    fn open(&self, origin: RegistryKind) -> Result<&ModelRegistry, Error> {
        let ModelServiceSettings { registry, options, .. } = &self.0.settings;
        let opened = &self.0.registries[origin as usize];
        if let Some(opened) = opened.get() {
            return Ok(opened);
        }
        let registry = match origin {
            RegistryKind::Own => ModelRegistry::open(registry, options)?,
            RegistryKind::Mirror => {
                ModelRegistry::open(&format!("{}/{PARENT_MIRROR}", registry.trim_end_matches('/')), options)?
            }
        };
        Ok(opened.get_or_init(|| registry))
    }

    /// This coordinator's own registry.
    pub fn registry(&self) -> Result<&ModelRegistry, Error> {
        self.open(RegistryKind::Own)
    }

    /// The mirror of the parent's registry. None if there is no parent.
    pub fn mirror(&self) -> Result<Option<&ModelRegistry>, Error> {
        self.0.settings.parent.as_ref().map(|_| self.open(RegistryKind::Mirror)).transpose()
    }

    pub fn now_ms(&self) -> u64 {
        (self.0.settings.clock)()
    }

    /// Wakes the task that assigns ML model versions to jobs, after the model registry has changed.
    pub fn nudge(&self) {
        self.0.nudge.notify_one();
    }

    pub fn view(&self) -> Arc<ModelUsageSnapshot> {
        lock(&self.0.view).clone()
    }

    pub fn offers(&self) -> watch::Receiver<BTreeMap<String, Arc<MirroredModel>>> {
        self.0.offers.subscribe()
    }

    /// Stores the model report of a child site.
    pub fn hear(&self, report: ModelReport, stream: u64, local_models: BTreeSet<String>) {
        let site = report.site.clone();
        let heard = ChildSiteReport { report, local_models, stream, away_since_ms: None };
        lock(&self.0.below).insert(site, heard);
        self.nudge();
    }

    /// The sites' reports that have row counts, for the other coordinators.
    pub fn site_reports(&self) -> Vec<ModelReport> {
        let reports = lock(&self.0.below);
        let has_counts = |report: &&ModelReport| !report.tallies.is_empty() || !report.shadow_tallies.is_empty();
        reports.values().map(|site| &site.report).filter(has_counts).cloned().collect()
    }

    /// Replaces the sites' reports with the leader's. If this coordinator takes over, each site counts as offline until
    /// it reconnects, and its row counts are retained meanwhile.
    pub fn inherit(&self, reports: Vec<ModelReport>) {
        let away_since_ms = Some(self.now_ms());
        let offline = |report: ModelReport| {
            (report.site.clone(), ChildSiteReport { report, local_models: BTreeSet::new(), stream: 0, away_since_ms })
        };
        *lock(&self.0.below) = reports.into_iter().map(offline).collect();
    }

    /// Marks a site as offline when its stream ends. Its row counts for model rollouts are retained.
    pub fn lose(&self, site: &str, stream: u64) {
        if let Some(below) = lock(&self.0.below).get_mut(site).filter(|below| below.stream == stream) {
            below.away_since_ms = Some(self.now_ms());
        }
        self.nudge();
    }
}
