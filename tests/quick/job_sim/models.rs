//! The model registry of a simulated cluster. It does what the leader and the agent do with versions.

use crate::checks::Checked;
use crate::scenario::Rollout;
use ef_proto::model::{ModelAssignment, ModelReference, PinnedVersion, ServedModel};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{FeatureProfile, ModelVersion};
use ef_registry::{ModelRegistry, sha256};
use ef_tests::wait::PATIENCE;
use ef_worker::model::{ModelGeneration, OfferedGeneration};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

pub const VERSION_COUNT: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_micros(100);

thread_local! {
    /// Loads and publishes the versions of this thread's jobs.
    static RUNTIME: Runtime = Builder::new_multi_thread().worker_threads(1).enable_time().build().expect("a thread");
}

pub struct Models {
    pub registry: ModelRegistry,
    pub offered: OfferedGeneration,
    pub runtime: Handle,
    /// The number that barriers carry.
    pub generation: u32,
    rollout: Rollout,
    registered: Vec<PinnedVersion>,
}

impl Models {
    pub fn new() -> Models {
        Models {
            registry: ModelRegistry::open("memory://", &Default::default()).expect("a store in memory"),
            offered: OfferedGeneration::default(),
            runtime: RUNTIME.with(|runtime| runtime.handle().clone()),
            generation: 1,
            rollout: Rollout::FIRST,
            registered: Vec::new(),
        }
    }

    /// Offers these versions, to which the operators switch at the next barrier.
    pub fn switch_versions(&mut self, rollout: Rollout, plan: &Plan) -> Checked {
        self.generation += 1;
        self.rollout = rollout;
        self.offer_versions(plan)
    }

    pub fn offer_versions(&mut self, plan: &Plan) -> Checked {
        let references = plan.references();
        if references.is_empty() {
            return Ok(());
        }
        if self.registered.is_empty() {
            self.registered =
                (1..=VERSION_COUNT).map(|number| self.register_version(number)).collect::<Checked<_>>()?;
        }

        let Rollout { champion, percent } = self.rollout;
        let serve = |reference: &ModelReference| ServedModel {
            reference: reference.to_string(),
            champion: Some(self.registered[champion as usize - 1].clone()),
            candidate: percent.map(|_| self.registered[champion as usize].clone()),
            share: 100 * percent.unwrap_or(0),
            rollout: percent.map_or(0, |_| self.generation),
        };
        let resolve = |reference: &ModelReference| match reference.model.as_str() {
            "served" => serve(reference),
            _ => ServedModel { reference: reference.to_string(), ..ServedModel::default() },
        };
        let assignment =
            ModelAssignment { generation: self.generation, models: references.iter().map(resolve).collect() };

        let operators: Vec<_> = plan.operators.iter().map(|operator| (operator.id, operator.kind.clone())).collect();
        self.offered.offer(self.runtime.block_on(ModelGeneration::load(&self.registry, &operators, &assignment))?);
        Ok(())
    }

    fn register_version(&self, number: u32) -> Checked<PinnedVersion> {
        let file = ef_tests::onnx::linear(&[1.0], number as f32);
        let version = ModelVersion {
            model: "served".into(),
            sha256: sha256(&file),
            bytes: file.len() as u64,
            profile: vec![FeatureProfile { name: "v".into(), edges: vec![number.into()], shares: vec![0.25, 0.75] }],
            ..ModelVersion::default()
        };

        let version = self.runtime.block_on(self.registry.register(version, file.into(), false))?;
        Ok(PinnedVersion { number: version.number, sha256: version.sha256 })
    }

    /// Waits for the versions that are being stored, so that the next step does not depend on another thread.
    pub fn wait_for_publishers(&self) {
        let mut waited = Duration::ZERO;
        while self.runtime.metrics().num_alive_tasks() > 0 {
            assert!(waited < PATIENCE, "a version is never stored");
            std::thread::sleep(POLL_INTERVAL);
            waited += POLL_INTERVAL;
        }
    }

    /// The versions that the job's learner has published, oldest first.
    pub fn list_published(&self) -> Vec<ModelVersion> {
        (1..).map_while(|number| self.runtime.block_on(self.registry.version("trained", number)).ok()).collect()
    }
}
