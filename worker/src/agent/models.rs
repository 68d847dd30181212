//! A running job's use of the model registry. This module loads the model versions that the job starts with and those
//! that the coordinator announces later, and builds the operators that use them.
//!
//! A *generation* is a numbered set of model versions. Once loaded it is *offered* to the operators, which all switch
//! to it at the same checkpoint barrier.

use crate::connector::BridgeRegistry;
use crate::error::{Error, ErrorCode, Result};
use crate::metrics::StallReporter;
use crate::model::{ModelGeneration, OfferedGeneration};
use crate::operator::{
    StreamOperator, bins::DriftBinsOperator, guard::ModelGuardOperator, learn::LearnOperator,
    learn::ModelVersionPublisher, learn::SiteMergeOperator, learn::SiteSumsOperator, score::RegistryScorer,
    scoring::ScoringOperator,
};
use ef_proto::ids::{JobId, OperatorId, SubtaskId};
use ef_proto::model::ModelAssignment;
use ef_proto::plan::{self, OperatorKind, Plan};
use ef_proto::rpc::DeployRequest;
use ef_proto::schema::Schema;
use ef_registry::ModelRegistry;
use ef_store::StoreOptions;
use std::pin::Pin;
use std::sync::Arc;

/// A running job's access to the model registry, and the model versions loaded for its operators.
#[derive(Clone)]
pub(super) struct DeploymentModels {
    registry: ModelRegistry,
    /// The operators that reference a registry model and have a subtask on this worker.
    operators: Arc<[(OperatorId, OperatorKind)]>,
    offered: OfferedGeneration,
}

/// A future that loads models. It is boxed so that callers' futures do not embed it, which lets a build without the
/// `learning` feature omit the loading code.
type Loading<T> = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

fn references_registry_model(kind: &OperatorKind) -> bool {
    kind.about().reference().is_some()
}

impl DeploymentModels {
    /// For a caller that loads and offers the versions itself.
    pub fn new(registry: ModelRegistry, offered: OfferedGeneration) -> DeploymentModels {
        DeploymentModels { registry, operators: Arc::default(), offered }
    }

    /// Opens the registry and loads the initial model versions.
    pub fn open_and_load_initial_models(
        request: &DeployRequest,
        plan: &Plan,
        is_local: impl Fn(SubtaskId) -> bool,
    ) -> Loading<DeploymentModels> {
        let operators = plan
            .operators
            .iter()
            .filter(|op| references_registry_model(&op.kind))
            .filter(|op| (0..op.parallelism).any(|index| is_local(SubtaskId { operator: op.id, index })))
            .map(|op| (op.id, op.kind.clone()))
            .collect();

        // The job's object store options are meant for its checkpoint location, so use them only if the model registry
        // lies inside that location.
        let checkpoint_location = &request.state;
        let options = if request.registry.starts_with(checkpoint_location) {
            StoreOptions::parse(&plan.config)
        } else {
            Ok(StoreOptions::default())
        };
        let location = request.registry.clone();
        let assignment = request.models.clone();

        Box::pin(async move {
            let models = DeploymentModels {
                registry: ModelRegistry::open(&location, &options?)?,
                operators,
                offered: OfferedGeneration::default(),
            };
            models.offer_to_operators(models.load_assigned_models(assignment).await?);
            Ok(models)
        })
    }

    pub fn load_assigned_models(&self, assignment: ModelAssignment) -> Loading<ModelGeneration> {
        let DeploymentModels { registry, operators, .. } = self.clone();
        Box::pin(async move { ModelGeneration::load(&registry, &operators, &assignment).await })
    }

    pub fn offer_to_operators(&self, generation: ModelGeneration) {
        self.offered.offer(generation);
    }

    /// Creates the subtask of an operator that uses the model registry. Only tests set `switches_at_once`: it injects
    /// the bug of switching to new versions without waiting for the barrier.
    pub fn create_model_operator(
        &self,
        (plan, job): (&Plan, &JobId),
        (op, index): (&plan::PlanOperator, u32),
        input: &Schema,
        (stall_reporter, bridges): (StallReporter, &BridgeRegistry),
        switches_at_once: bool,
    ) -> Result<Box<dyn StreamOperator>> {
        let find_versions = || self.offered.versions(op.id);
        let version_origin = (plan.name.as_str(), job, op.id);

        Ok(match &op.kind {
            OperatorKind::Score(spec) => {
                let scorer = RegistryScorer::new(spec, find_versions()?, index, &op.schema, switches_at_once);
                Box::new(ScoringOperator::new(scorer))
            }
            OperatorKind::Bins(spec) => Box::new(DriftBinsOperator::new(spec, find_versions()?, &op.schema)),
            OperatorKind::Guard(spec) => Box::new(ModelGuardOperator::new(spec, find_versions()?, index)),
            // A patch memory is a model that detects anomalies in images.
            #[cfg(feature = "vision")]
            OperatorKind::Learn(spec @ plan::Learn { publish: Some(publish), .. })
                if spec.learner.algorithm == plan::LearningAlgorithm::PatchMemory =>
            {
                use crate::operator::learn::PatchMemoryOperator;

                let publisher =
                    ModelVersionPublisher::new(self.registry.clone(), spec, publish, version_origin, stall_reporter);
                PatchMemoryOperator::create(spec, publisher, bridges, &op.schema, plan.max_parallelism)?
            }
            #[cfg(not(feature = "vision"))]
            OperatorKind::Learn(spec) if spec.model.takes_image() => {
                return Err(Error::not_built("'patch-memory' (cargo feature `vision`)"));
            }
            // Federated learning has two halves. This one runs at each edge site and computes sums over its rows.
            OperatorKind::Learn(spec) if let Some(federation) = spec.at_sites() => {
                Box::new(SiteSumsOperator::new(spec, federation, find_versions()?, plan.max_parallelism)?)
            }
            OperatorKind::Learn(spec @ plan::Learn { publish: Some(publish), .. }) => {
                let publisher =
                    ModelVersionPublisher::new(self.registry.clone(), spec, publish, version_origin, stall_reporter);
                // The other half merges the sums of all sites and publishes the model.
                if spec.federation.is_some() {
                    return Ok(Box::new(SiteMergeOperator::new(
                        spec,
                        Some((publisher, bridges.clone())),
                        plan.max_parallelism,
                    )?));
                }
                Box::new(LearnOperator::new(spec, Some(publisher), (input, &op.schema), plan.max_parallelism)?)
            }
            _ => return Err(Error::new(ErrorCode::Internal, "the operator does not use the model registry")),
        })
    }
}
