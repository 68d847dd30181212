//! The model registry of a stepped cluster, in memory, and the versions that its operators use.

use ef_proto::model::{ModelAssignment, PinnedVersion, ServedModel};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::{ModelRegistry, sha256};
use ef_worker::error::{Error, ErrorCode, Result};
use ef_worker::model::{ModelGeneration, OfferedGeneration};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

const POLL_INTERVAL: Duration = Duration::from_micros(100);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(120);

thread_local! {
    /// Loads and publishes the versions of this thread's jobs.
    static RUNTIME: Runtime = Builder::new_multi_thread().worker_threads(1).enable_time().build().expect("a thread");
}

pub struct ClusterModels {
    pub registry: ModelRegistry,
    pub runtime: Handle,
    /// The number that barriers carry. It must grow before other versions are offered to running operators.
    pub generation: u32,
    pub(super) offered: OfferedGeneration,
}

impl ClusterModels {
    pub fn new() -> Result<ClusterModels> {
        Ok(ClusterModels {
            registry: ModelRegistry::open("memory://", &Default::default())?,
            runtime: RUNTIME.with(|runtime| runtime.handle().clone()),
            generation: 1,
            offered: OfferedGeneration::default(),
        })
    }

    pub fn register_version(&self, version: ModelVersion, file: Vec<u8>) -> Result<PinnedVersion> {
        let version = ModelVersion { sha256: sha256(&file), bytes: file.len() as u64, ..version };
        let version = self.runtime.block_on(self.registry.register(version, file.into(), false))?;
        Ok(PinnedVersion { number: version.number, sha256: version.sha256 })
    }

    /// Loads the versions for each of the plan's references. Operators switch to them at the next barrier.
    pub fn offer_versions(&self, plan: &Plan, models: Vec<ServedModel>) -> Result<()> {
        let assignment = ModelAssignment { generation: self.generation, models };
        let operators: Vec<_> = plan.operators.iter().map(|operator| (operator.id, operator.kind.clone())).collect();

        self.offered.offer(self.runtime.block_on(ModelGeneration::load(&self.registry, &operators, &assignment))?);
        Ok(())
    }

    /// Waits for the versions that are being stored, so that the next step does not depend on another thread.
    pub(super) fn wait_for_publishers(&self) -> Result<()> {
        let mut waited = Duration::ZERO;
        while self.runtime.metrics().num_alive_tasks() > 0 {
            if waited > PUBLISH_TIMEOUT {
                return Err(Error::new(ErrorCode::Internal, "a learned version is never stored"));
            }
            std::thread::sleep(POLL_INTERVAL);
            waited += POLL_INTERVAL;
        }
        Ok(())
    }
}
