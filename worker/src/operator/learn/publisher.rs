//! Publishes the versions of a continuously trained model with two-phase commit, like a sink. A version is stored in
//! the checkpoint at a barrier and sent to the model registry when that checkpoint completes, so no version is based on
//! rows that a crash rolls back. After a crash the restored versions are published again, and the registry ignores
//! duplicates.

use crate::connector::PublishProgress;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::learn::publish_trigger::VersionStatistics;
use crate::metrics::StallReporter;
use crate::operator::CheckpointPublisher;
use ef_proto::ids::{Epoch, JobId, OperatorId};
use ef_proto::plan::{self, PublishPolicy};
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::{ModelRegistry, sha256};
use futures::FutureExt;
use prost::Message;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// `ML_LEARN` creates no new model version while this many still wait for their checkpoint or for the model registry.
const STAGED_MAX: usize = 1;

/// The retry interval while the model registry is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Message)]
struct StagedModelVersion {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    #[prost(message, required, tag = "2")]
    version: ModelVersion,
    #[prost(bytes = "bytes", tag = "3")]
    file: bytes::Bytes,
}

/// The checkpointed list of trained model versions that have not been published yet, stored after a format version byte.
#[derive(Clone, PartialEq, Message)]
struct PublisherState {
    /// The staged model versions, oldest first.
    #[prost(message, repeated, tag = "1")]
    staged: Vec<StagedModelVersion>,
}

/// Publishes a learner's model versions to the model registry once their checkpoints have completed.
pub struct ModelVersionPublisher {
    registry: ModelRegistry,
    publish: PublishPolicy,
    /// The origin recorded with each model version: the job's name, and the job and operator ids.
    by: (String, String),
    runtime: Handle,
    server: std::sync::Arc<StallReporter>,
    /// The model version created since the last barrier, if any.
    made: Option<StagedModelVersion>,
    waiting: PublisherState,
    /// The last completed checkpoint. Model versions staged up to this epoch are to be published.
    complete: Epoch,
    /// The background task that sends the oldest staged model version to the registry.
    storing: Option<JoinHandle<Result<()>>>,
}

impl ModelVersionPublisher {
    /// The non-keyed checkpoint state of an `ML_LEARN` with no unpublished model versions: only the format version.
    pub const NOTHING: [u8; 1] = [1];

    /// Creates the publisher; must be called within the worker's tokio runtime. An unreachable model registry is
    /// reported through `server` as the reason why the subtask is stalled.
    pub fn new(
        registry: ModelRegistry,
        publish: &PublishPolicy,
        (name, job, operator): (&str, &JobId, OperatorId),
        server: StallReporter,
    ) -> ModelVersionPublisher {
        ModelVersionPublisher {
            registry,
            publish: publish.clone(),
            by: (format!("job {name}"), format!("{job}/{operator}")),
            runtime: Handle::current(),
            server: server.into(),
            made: None,
            waiting: PublisherState::default(),
            complete: Epoch(0),
            storing: None,
        }
    }

    pub fn has_capacity(&self) -> bool {
        self.waiting.staged.len() < STAGED_MAX
    }

    /// Adds a model version to stage at the next barrier, replacing any other added since the last barrier.
    pub fn add(&mut self, plan: &plan::Learn, file: Vec<u8>, made: VersionStatistics, why: &str, now_ms: i64) {
        let metrics = [("rows", Some(made.rows as f64)), ("loss", made.loss)];
        let (inputs, outputs) = (plan.args.len(), plan.learner.graph_outputs().join("`, `"));
        let version = ModelVersion {
            model: plan.model.path.clone(),
            sha256: sha256(&file),
            bytes: file.len() as u64,
            at_ms: now_ms.max(0) as u64,
            by: self.by.0.clone(),
            source: format!("{}: {why}", plan.learner.algorithm.name()),
            signature: match plan.model.takes_image() {
                true => format!("image → `{outputs}`"),
                false => format!("`input` f32 [N, {inputs}] → `{outputs}`"),
            },
            profile: made.profile,
            metrics: metrics.into_iter().filter_map(|(name, value)| Some((name.to_string(), value?))).collect(),
            ..ModelVersion::default()
        };
        self.made = Some(StagedModelVersion { epoch: 0, version, file: file.into() });
    }

    /// Restores the staged model versions and publishes them at once, because the restored checkpoint is complete.
    pub fn restore(&mut self, blobs: &[Vec<u8>]) -> Result<()> {
        for blob in blobs {
            let message = blob.strip_prefix(&ModelVersionPublisher::NOTHING);
            let message = message
                .ok_or_else(|| Error::corrupt("the stored model versions of an ML_LEARN have an unknown format"))?;
            let staged = PublisherState::decode(message)
                .corrupt(|| "cannot decode the stored model versions of an ML_LEARN".into())?
                .staged;
            self.waiting.staged.extend(staged.into_iter().map(|staged| StagedModelVersion { epoch: 0, ..staged }));
        }
        self.store_next();
        Ok(())
    }

    fn store_next(&mut self) {
        let next = self.waiting.staged.first().filter(|next| next.epoch <= self.complete.0 && self.storing.is_none());
        let Some(StagedModelVersion { version, file, .. }) = next.cloned() else { return };
        let (registry, publish, server) = (self.registry.clone(), self.publish.clone(), self.server.clone());
        self.storing = Some(self.runtime.spawn(async move {
            loop {
                #[expect(
                    clippy::disallowed_methods,
                    reason = "if the published version starts a rollout, the rollout is timed from now"
                )]
                let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
                match registry.publish(version.clone(), file.clone(), &publish, now.as_millis() as u64).await {
                    Err(error) if error.code == ErrorCode::Unavailable => {
                        server.meets(
                            SubtaskStallKind::Server,
                            format!("the model registry does not accept the version: {error}"),
                        );
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    stored => {
                        server.clear();
                        return stored.map(|number| {
                            tracing::info!("version {number} of model `{}` is published", version.model)
                        });
                    }
                }
            }
        }));
    }
}

impl CheckpointPublisher for ModelVersionPublisher {
    fn stage(&mut self, epoch: Epoch) -> Vec<u8> {
        if let Some(mut made) = self.made.take() {
            (made.epoch, made.version.checkpoint) = (epoch.0, format!("{}/{epoch}", self.by.1));
            self.waiting.staged.push(made);
        }
        [&ModelVersionPublisher::NOTHING[..], &self.waiting.encode_to_vec()].concat()
    }

    fn commit(&mut self, epoch: Epoch) {
        self.complete = self.complete.max(epoch);
        self.store_next();
    }

    fn published(&mut self) -> Result<PublishProgress> {
        if let Some(ended) = self.storing.as_mut().and_then(|storing| storing.now_or_never()) {
            self.storing = None;
            ended.internal(|| "publishing a version".into())??;
            self.waiting.staged.remove(0);
            self.store_next();
        }
        Ok(self
            .waiting
            .staged
            .first()
            .map_or(PublishProgress::All, |next| PublishProgress::UpTo(Epoch(next.epoch.saturating_sub(1)))))
    }
}

impl Drop for ModelVersionPublisher {
    fn drop(&mut self) {
        self.storing.iter().for_each(JoinHandle::abort);
    }
}
