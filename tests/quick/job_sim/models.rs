//! The versions of the model that generated jobs take from the registry.

use crate::checks::Checked;
use crate::scenario::Rollout;
use ef_job_test::harness::{ClusterModels, SteppedCluster};
use ef_proto::model::{ModelReference, PinnedVersion, ServedModel};
use ef_proto::wire::generated::control::{FeatureProfile, ModelVersion};

pub const VERSION_COUNT: u32 = 4;

pub struct ServedVersions {
    rollout: Rollout,
    registered: Vec<PinnedVersion>,
}

impl ServedVersions {
    pub fn new() -> ServedVersions {
        ServedVersions { rollout: Rollout::FIRST, registered: Vec::new() }
    }

    /// Offers these versions, to which the operators switch at the next barrier.
    pub fn switch_versions(&mut self, rollout: Rollout, cluster: &mut SteppedCluster) -> Checked {
        cluster.models.generation += 1;
        self.rollout = rollout;
        self.offer_versions(cluster)
    }

    pub fn offer_versions(&mut self, SteppedCluster { plan, models, .. }: &SteppedCluster) -> Checked {
        let references = plan.references();
        if references.is_empty() {
            return Ok(());
        }
        if self.registered.is_empty() {
            self.registered =
                (1..=VERSION_COUNT).map(|number| register_version(models, number)).collect::<Checked<_>>()?;
        }

        let Rollout { champion, percent } = self.rollout;
        let serve = |reference: &ModelReference| ServedModel {
            reference: reference.to_string(),
            champion: Some(self.registered[champion as usize - 1].clone()),
            candidate: percent.map(|_| self.registered[champion as usize].clone()),
            share: 100 * percent.unwrap_or(0),
            rollout: percent.map_or(0, |_| models.generation),
        };
        let resolve = |reference: &ModelReference| match reference.model.as_str() {
            "served" => serve(reference),
            _ => ServedModel { reference: reference.to_string(), ..ServedModel::default() },
        };
        Ok(models.offer_versions(plan, references.iter().map(resolve).collect())?)
    }
}

fn register_version(models: &ClusterModels, number: u32) -> Checked<PinnedVersion> {
    let version = ModelVersion {
        model: "served".into(),
        profile: vec![FeatureProfile { name: "v".into(), edges: vec![number.into()], shares: vec![0.25, 0.75] }],
        ..ModelVersion::default()
    };
    Ok(models.register_version(version, ef_tests::onnx::linear(&[1.0], number as f32))?)
}

/// The versions that the job's learner has published, oldest first.
pub fn list_published(models: &ClusterModels) -> Vec<ModelVersion> {
    (1..).map_while(|number| models.runtime.block_on(models.registry.version("trained", number)).ok()).collect()
}
