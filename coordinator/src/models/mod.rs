//! The service of models. It stands between the registry and the leader: it tells the leader which versions each job is to score
//! with, adds up what jobs and sites count, and steps the rollouts. It keeps nothing that must outlive the process.
//!
//! Jobs from above use a mirror of the parent's registry on the site's own disk, so that they go on without the link.

mod mirror;
mod steward;
mod uses;

use crate::leader::{Clock, Handle};
use crate::uplink::{Above, Parent};
use ef_proto::error::Error;
use ef_proto::model::ABOVE;
use ef_proto::wire::generated::control::{MirroredModel, ModelReport, ModelUse, Tally};
use ef_registry::Registry;
use ef_registry::serving::Place;
use ef_store::Options;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

/// The registry that a model is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Own,
    Mirror,
}

pub struct Settings {
    /// The directory or URL of the registry, and how it is reached.
    pub registry: String,
    pub options: Options,
    /// The time of day.
    pub clock: Clock,
    /// This site, and the way to its parent while that answers. None: there is no parent.
    pub parent: Option<(Place, watch::Receiver<Option<Above>>)>,
}

/// What the service has found at its last look.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub uses: Vec<ModelUse>,
    /// Sums over all jobs and sites.
    pub tallies: Vec<Tally>,
    /// By model: what its rollout waits for.
    pub waits: BTreeMap<String, String>,
}

/// The last report of a site below.
struct Below {
    report: ModelReport,
    /// Tells a site's streams apart.
    stream: u64,
    /// None: it is connected.
    away_since_ms: Option<u64>,
}

/// What a site needs of its parent.
#[derive(Clone, Debug, Default, PartialEq)]
struct Upward {
    report: ModelReport,
    /// A rollout is under way, so counts are urgent.
    is_rolled_out: bool,
    /// The versions that jobs here have or load, by model.
    in_use: BTreeSet<(String, u32)>,
}

#[derive(Clone)]
pub struct Models(Arc<Shared>);

struct Shared {
    settings: Settings,
    /// Opened at their first use: a coordinator without models never asks the store for them.
    registries: [OnceLock<Registry>; 2],
    /// Wakes the steward before its time.
    nudge: Notify,
    below: Mutex<BTreeMap<String, Below>>,
    view: Mutex<Arc<View>>,
    /// The models that sites below have asked for.
    offers: watch::Sender<BTreeMap<String, Arc<MirroredModel>>>,
    upward: watch::Sender<Upward>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Settings {
    /// The settings of a coordinator, which takes the store's endpoint and keys from its environment.
    pub fn of(registry: String, clock: Clock, parent: Option<(&Parent, &watch::Receiver<Option<Above>>)>) -> Settings {
        let place = |parent: &Parent| Place { site: parent.site.clone(), labels: parent.labels.clone() };
        Settings {
            registry,
            options: Options::default(),
            clock,
            parent: parent.map(|(it, up)| (place(it), up.clone())),
        }
    }
}

impl Models {
    /// The service runs until the tasks are dropped.
    pub fn start(settings: Settings, leader: Handle) -> (Models, JoinSet<()>) {
        let (registries, nudge, below, view, offers, upward) = Default::default();
        let models = Models(Arc::new(Shared { settings, registries, nudge, below, view, offers, upward }));
        let mut tasks = JoinSet::new();
        tasks.spawn(steward::run(models.clone(), leader));
        if ef_proto::features::Feature::Site.is_built()
            && let Some((_, up)) = &models.0.settings.parent
        {
            tasks.spawn(mirror::run(models.clone(), up.clone()));
        }
        (models, tasks)
    }

    fn open(&self, origin: Origin) -> Result<&Registry, Error> {
        let (Settings { registry, options, .. }, opened) = (&self.0.settings, &self.0.registries[origin as usize]);
        if let Some(opened) = opened.get() {
            return Ok(opened);
        }
        let registry = match origin {
            Origin::Own => Registry::open(registry, options)?,
            Origin::Mirror => Registry::open(&format!("{}/{ABOVE}", registry.trim_end_matches('/')), options)?,
        };
        Ok(opened.get_or_init(|| registry))
    }

    /// This coordinator's own registry.
    pub fn registry(&self) -> Result<&Registry, Error> {
        self.open(Origin::Own)
    }

    /// The mirror of a site.
    pub fn mirror(&self) -> Result<Option<&Registry>, Error> {
        self.0.settings.parent.as_ref().map(|_| self.open(Origin::Mirror)).transpose()
    }

    pub fn now_ms(&self) -> u64 {
        (self.0.settings.clock)()
    }

    /// The registry has changed.
    pub fn nudge(&self) {
        self.0.nudge.notify_one();
    }

    pub fn view(&self) -> Arc<View> {
        lock(&self.0.view).clone()
    }

    pub fn offers(&self) -> watch::Receiver<BTreeMap<String, Arc<MirroredModel>>> {
        self.0.offers.subscribe()
    }

    /// Takes the report of a site below.
    pub fn hear(&self, report: ModelReport, stream: u64) {
        lock(&self.0.below).insert(report.site.clone(), Below { report, stream, away_since_ms: None });
        self.nudge();
    }

    /// A site's stream has ended. Its counts stay.
    pub fn lose(&self, site: &str, stream: u64) {
        if let Some(below) = lock(&self.0.below).get_mut(site).filter(|below| below.stream == stream) {
            below.away_since_ms = Some(self.now_ms());
        }
        self.nudge();
    }
}
