//! The model versions with which a job's operators score rows. A generation is a numbered set of versions, which specifies
//! which version each operator uses. The worker loads it in the background and offers it here; each operator switches
//! to it when a checkpoint barrier carries its number.
//!
//! Only the offered generation is kept here. Each operator holds its own versions, so old ones are freed when the last
//! operator switches. One low-priority thread loads and frees models, so that neither blocks a task.

use super::runner::ModelRunner;
use super::{shared, trial};
use crate::error::{Error, ErrorCode, Result};
use ef_columns::sync::lock;
use ef_proto::error::ErrorSubject;
use ef_proto::ids::OperatorId;
use ef_proto::model::{ModelAssignment, PinnedVersion, ServedModel};
use ef_proto::plan::{Learn, ModelSpec, OperatorKind};
use ef_proto::wire::generated::control::{FeatureProfile, ModelVersion};
use ef_registry::ModelRegistry;
use std::collections::BTreeMap;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex};
use tokio::sync::{Semaphore, oneshot};

/// Capacity of the model loader thread's queue, which holds one request to load a model and requests to free old versions.
const QUEUE: usize = 64;

/// The Unix nice value of the thread that loads models, and of the child processes that test-load them.
const NICE: i32 = 10;

type LoaderJob = Box<dyn FnOnce() + Send>;

static LOADER: LazyLock<SyncSender<LoaderJob>> = LazyLock::new(|| {
    let (sender, works) = sync_channel::<LoaderJob>(QUEUE);
    // If the thread cannot start, the channel is closed and each load reports an error.
    let _ = std::thread::Builder::new().name("models".into()).spawn(move || {
        // On Linux this changes the calling thread only.
        let _ = rustix::process::setpriority_process(None, NICE);
        works.into_iter().for_each(|work| work());
    });
    sender
});

/// Limits the process to one model file in memory at a time, across all jobs.
static FETCHING: Semaphore = Semaphore::const_new(1);

/// The loaded model versions for one operator: the version in production and, during a rollout, the candidate.
#[derive(Default)]
pub struct LoadedVersions {
    pub served: ServedModel,
    /// The loaded production (champion) and candidate models; set only for an operator that scores or validates.
    pub champion: Option<Arc<ModelRunner>>,
    pub candidate: Option<Arc<ModelRunner>>,
    /// The input distribution (feature profile) of the champion, the model version in production. Set only for an
    /// operator that measures drift.
    pub profile: Vec<FeatureProfile>,
    /// For a federated learner: the version that it validates as the candidate, and the exact parameters of that or the champion.
    pub validated: Option<ModelVersion>,
    pub parameters: Vec<f64>,
}

impl LoadedVersions {
    /// Loads the versions that the site of a federated learner needs.
    async fn load_for_site(
        &mut self,
        registry: &ModelRegistry,
        name: &str,
        plan: &Learn,
        assignment: &ModelAssignment,
    ) -> Result<()> {
        if let Some(champion) = &self.served.champion {
            self.parameters = registry.version(name, champion.number).await?.parameters;
        }

        let served = plan.validated_version().and_then(|reference| assignment.of(&reference));
        let Some(validated) = served.and_then(|served| served.champion.as_ref()) else { return Ok(()) };
        let version = registry.version(name, validated.number).await?;
        self.parameters.clone_from(&version.parameters);
        self.validated = Some(version);

        // A version of an earlier revision may take other inputs. It must not stop the site from learning its successor.
        let skip_unusable = |loaded: Result<Arc<ModelRunner>>| match loaded {
            Err(error) if error.code == ErrorCode::Unavailable => Err(error),
            loaded => Ok(loaded.inspect_err(|error| tracing::warn!("the promotion gate cannot use {error}")).ok()),
        };
        let declared = ModelRunner::declare_learner_inputs(plan);
        self.candidate = skip_unusable(runner(registry, name, &declared, validated).await)?;
        if let Some(champion) = &self.served.champion {
            self.champion = skip_unusable(runner(registry, name, &declared, champion).await)?;
        }
        Ok(())
    }
}

impl Drop for LoadedVersions {
    fn drop(&mut self) {
        let runners = [self.champion.take(), self.candidate.take()];
        if runners.iter().any(Option::is_some) {
            // If the queue is full, the models are freed on this thread instead.
            let _ = LOADER.try_send(Box::new(move || drop(runners)));
        }
    }
}

/// A numbered set of loaded model versions for a job's operators, which they all switch to at the same checkpoint barrier.
#[derive(Default)]
pub struct ModelGeneration {
    number: u32,
    operators: BTreeMap<OperatorId, Arc<LoadedVersions>>,
}

/// A shared handle to the model versions that a job loaded most recently, to which its operators switch at a checkpoint barrier.
#[derive(Clone, Default)]
pub struct OfferedGeneration(Arc<Mutex<ModelGeneration>>);

/// The model versions that one operator subtask currently uses.
pub struct ActiveModelVersions {
    operator: OperatorId,
    offered: OfferedGeneration,
    generation: u32,
    loaded: Arc<LoadedVersions>,
}

impl ModelGeneration {
    /// Fetches, checks and loads the assigned model versions that these operators need.
    pub async fn load(
        registry: &ModelRegistry,
        operators: &[(OperatorId, OperatorKind)],
        assignment: &ModelAssignment,
    ) -> Result<ModelGeneration> {
        let mut generation = ModelGeneration { number: assignment.generation, operators: BTreeMap::new() };
        for (id, kind) in operators {
            let Some(reference) = kind.about().reference() else { continue };
            let missing =
                || Error::new(ErrorCode::Internal, format!("no version of model `{reference}` is assigned to the job"));
            let served = assignment.of(reference).ok_or_else(missing)?;
            let mut loaded = LoadedVersions::default();
            loaded.served.clone_from(served);

            match (kind, &served.champion) {
                (OperatorKind::Score(score), Some(champion)) => {
                    let load = |version| runner(registry, &reference.model, &score.model, version);
                    loaded.champion = Some(load(champion).await?);
                    if let Some(candidate) = &served.candidate {
                        loaded.candidate = Some(load(candidate).await?);
                    }
                }
                (OperatorKind::Learn(plan), _) => {
                    loaded.load_for_site(registry, &reference.model, plan, assignment).await?
                }
                (OperatorKind::Bins(bins), Some(PinnedVersion { number, .. })) => {
                    loaded.profile = registry.version(&reference.model, *number).await?.profile;
                    let found = loaded.profile.len();
                    let wanted = bins.features.len();
                    let model = &reference.model;
                    if found != 0 && found != wanted {
                        let message = format!(
                            "version {number} of `{model}` has a feature profile (the distribution of its \
                             training data) for {found} inputs, but {wanted} are needed"
                        );
                        return Err(Error::invalid(message)
                            .about(ErrorSubject::Model { name: model.clone(), version: *number }));
                    }
                }
                _ => {}
            }
            generation.operators.insert(*id, Arc::new(loaded));
        }
        Ok(generation)
    }
}

async fn runner(
    registry: &ModelRegistry,
    name: &str,
    declared: &ModelSpec,
    version: &PinnedVersion,
) -> Result<Arc<ModelRunner>> {
    let model = ModelSpec { digest: version.sha256.clone(), ..declared.clone() };
    if let Some(runner) = shared::find(&model) {
        return Ok(runner);
    }

    let load = async {
        let turn = FETCHING.acquire().await.expect("it is never closed");
        let file = registry.file(&version.sha256).await.map_err(|error| match error.code {
            ErrorCode::NotFound => error.with_message(format!(
                "{error}; register the same file again, under any name, to restore it in the model registry"
            )),
            _ => error,
        })?;

        let (answer, answered) = oneshot::channel();
        let work = move || {
            let load =
                || trial::check(Some(&model), &file).and_then(|_| ModelRunner::from_registry_version(&model, &file));
            // A send error is ignored: the job that asked for the model may have been cancelled meanwhile.
            let _ = answer.send(shared::find_or_load(&model, load));
            drop((file, turn));
        };

        let gone = || Error::new(ErrorCode::Unavailable, "the thread that loads models does not accept work");
        LOADER.try_send(Box::new(work)).map_err(|_| gone())?;
        answered.await.map_err(|_| gone())?
    };

    load.await.map_err(|error: Error| {
        error
            .with_message(format!("version {} of `{name}`: {error}", version.number))
            .about(ErrorSubject::Model { name: name.into(), version: version.number })
    })
}

impl OfferedGeneration {
    pub fn offer(&self, generation: ModelGeneration) {
        *lock(&self.0) = generation;
    }

    /// Returns the model versions with which an operator starts.
    pub fn versions(&self, operator: OperatorId) -> Result<ActiveModelVersions> {
        let mut versions =
            ActiveModelVersions { operator, offered: self.clone(), generation: 0, loaded: Arc::default() };
        versions.switch_without_barrier()?;
        Ok(versions)
    }
}

impl ActiveModelVersions {
    pub fn loaded(&self) -> &Arc<LoadedVersions> {
        &self.loaded
    }

    /// Switches to the set of model versions with the number `generation`, which a checkpoint barrier carries.
    pub fn switch_to_generation(&mut self, generation: u32) -> Result<()> {
        if generation != self.generation {
            let offered = lock(&self.offered.0);
            let loaded = offered.operators.get(&self.operator).filter(|_| offered.number == generation);
            let missing = || {
                Error::new(
                    ErrorCode::Internal,
                    format!("generation {generation} of the job's model versions is not loaded on this worker"),
                )
            };
            (self.generation, self.loaded) = (generation, loaded.ok_or_else(missing)?.clone());
        }
        Ok(())
    }

    /// Switches to the most recently loaded model versions without waiting for a checkpoint barrier.
    pub fn switch_without_barrier(&mut self) -> Result<()> {
        let generation = lock(&self.offered.0).number;
        self.switch_to_generation(generation)
    }
}
