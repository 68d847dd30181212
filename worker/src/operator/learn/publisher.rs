//! Publishes the versions of a continuously trained model with two-phase commit, like a sink. A version is stored in
//! the checkpoint at a barrier and sent to the model registry when that checkpoint completes, so no version is based on
//! rows that a crash rolls back. After a crash the restored versions are published again, and the registry ignores
//! duplicates.
//!
//! A backlog can end more periods of `'publish.every'` between two barriers than a checkpoint should hold. These versions
//! are then published at once. That is safe, because a replay creates the same ones.

use super::registry_writer::{RegistryWriter, StagedModelVersion};
use crate::connector::PublishProgress;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::learn::publish_trigger::VersionStatistics;
use crate::metrics::StallReporter;
use crate::model::with_encoded_inputs;
use crate::operator::CheckpointPublisher;
use ef_proto::ids::{Epoch, JobId, OperatorId};
use ef_proto::plan::{self, PublishPolicy};
use ef_proto::rpc::InputWarning;
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::changes::GateVerdict;
use ef_registry::{ModelRegistry, sha256};
use futures::FutureExt;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// `ML_LEARN` creates no new model version while this many still wait for their checkpoint or for the model registry.
const STAGED_MAX: usize = 1;

/// The most versions of `'publish.every'` that wait for a checkpoint, and their total size.
const PERIODS_MAX: usize = 32;
const PERIOD_BYTES_MAX: usize = 4 << 20;

/// The checkpointed list of trained model versions that have not been published yet, stored after a format version byte.
#[derive(Clone, PartialEq, Message)]
struct PublisherState {
    /// The staged model versions, oldest first.
    #[prost(message, repeated, tag = "1")]
    staged: Vec<StagedModelVersion>,
}

/// Publishes a learner's model versions to the model registry once their checkpoints have completed.
pub struct ModelVersionPublisher {
    writer: Arc<RegistryWriter>,
    /// Whether the versions belong to periods of event time.
    has_periods: bool,
    /// The origin recorded with each model version: the job's name, and the job and operator ids.
    by: (String, String),
    runtime: Handle,
    /// The model versions created since the last barrier.
    made: Vec<StagedModelVersion>,
    /// The number of the last published version.
    last_number: u32,
    /// Set when the task is cancelled.
    pub(super) cancelled: Arc<AtomicBool>,
    waiting: PublisherState,
    /// The last completed checkpoint. Model versions staged up to this epoch are to be published.
    complete: Epoch,
    /// The background task that sends the oldest staged model version to the registry.
    storing: Option<JoinHandle<Result<u32>>>,
    /// The last background task that reads whether a version is still held back.
    refreshing: Option<JoinHandle<()>>,
}

impl ModelVersionPublisher {
    /// The non-keyed checkpoint state of an `ML_LEARN` with no unpublished model versions: only the format version.
    pub const NOTHING: [u8; 1] = [1];

    /// Creates the publisher; must be called within the worker's tokio runtime. An unreachable model registry is
    /// reported through `server` as the reason why the subtask is stalled.
    pub fn new(
        registry: ModelRegistry,
        plan: &plan::Learn,
        publish: &PublishPolicy,
        (name, job, operator): (&str, &JobId, OperatorId),
        server: StallReporter,
    ) -> ModelVersionPublisher {
        ModelVersionPublisher {
            writer: Arc::new(RegistryWriter::new(registry, plan, publish, server)),
            has_periods: publish.every_ms.is_some(),
            by: (format!("job {name}"), format!("{job}/{operator}")),
            runtime: Handle::current(),
            made: Vec::new(),
            last_number: 0,
            cancelled: Arc::default(),
            waiting: PublisherState::default(),
            complete: Epoch(0),
            storing: None,
            refreshing: None,
        }
    }

    pub fn has_capacity(&self) -> bool {
        self.waiting.staged.len() < STAGED_MAX
    }

    /// Adds a model version to stage at the next barrier. Unless it belongs to a period of event time, it replaces any other that
    /// was added since the last barrier. `file` takes a matrix of encoded rows, or an image.
    pub fn add(
        &mut self,
        plan: &plan::Learn,
        file: Vec<u8>,
        made: VersionStatistics,
        why: &str,
        now_ms: i64,
    ) -> Result<()> {
        let file = with_encoded_inputs(file, &plan.model.inputs, &plan.learner.encodings)?;
        let metrics =
            [("rows", Some(made.rows as f64)), ("loss", made.loss), ("sites", made.sites.map(|sites| sites as f64))];
        let algorithm = match made.compared.iter().find(|algorithm| algorithm.chosen) {
            Some(chosen) => format!("auto ({})", chosen.name),
            None if plan.federation.is_some() => format!("federated {}", plan.learner.algorithm.name()),
            None => plan.learner.algorithm.name().into(),
        };
        let version = ModelVersion {
            model: plan.model.path.clone(),
            sha256: sha256(&file),
            bytes: file.len() as u64,
            at_ms: now_ms.max(0) as u64,
            by: self.by.0.clone(),
            checkpoint: self.by.1.clone(),
            source: format!("{algorithm}: {why}"),
            signature: signature(plan),
            profile: made.profile,
            metrics: metrics.into_iter().filter_map(|(name, value)| Some((name.to_string(), value?))).collect(),
            window_end_ms: made.window_end_ms,
            parameters: made.parameters,
            compared: made.compared,
            constant: made.constant,
            ..ModelVersion::default()
        };

        if !self.has_periods {
            self.made.retain(StagedModelVersion::is_verdict);
        }
        let staged = StagedModelVersion {
            version,
            file: file.into(),
            validation: made.validation,
            ..StagedModelVersion::default()
        };
        self.made.push(staged.with_verdict(made.verdict.unwrap_or(GateVerdict::Passed)));

        let all = self.made.iter().chain(&self.waiting.staged).map(Message::encoded_len);
        let is_full = all.clone().count() > PERIODS_MAX || all.sum::<usize>() > PERIOD_BYTES_MAX;
        if is_full && self.has_periods { self.publish_now() } else { Ok(()) }
    }

    /// Adds the verdict of the sites on a registered version, to stage at the next barrier.
    pub fn add_verdict(&mut self, plan: &plan::Learn, number: u32, verdict: GateVerdict) {
        let version =
            ModelVersion { model: plan.model.path.clone(), number, by: self.by.0.clone(), ..ModelVersion::default() };
        self.made.push(StagedModelVersion { version, ..StagedModelVersion::default() }.with_verdict(verdict));
    }

    pub fn describe_held_version(&self) -> Option<InputWarning> {
        self.writer.describe_held_version()
    }

    /// A version may have been held back before a restart, and a user may have promoted it since.
    fn refresh_held_version(&mut self) {
        let is_due = |task: &JoinHandle<()>| task.is_finished() && self.describe_held_version().is_some();
        if self.storing.is_none() && self.refreshing.as_ref().is_none_or(is_due) {
            let writer = self.writer.clone();
            self.refreshing = Some(self.runtime.spawn(async move { writer.refresh_held_version().await }));
        }
    }

    /// Publishes all versions without waiting for their checkpoint, and returns when the registry has them.
    fn publish_now(&mut self) -> Result<()> {
        self.waiting.staged.append(&mut self.made);
        self.waiting.staged.iter_mut().for_each(|staged| staged.epoch = 0);
        self.store_next();
        while !matches!(self.published()?, PublishProgress::All) {
            if self.cancelled.load(Ordering::Relaxed) {
                return Err(Error::new(
                    ErrorCode::Unavailable,
                    "the task was cancelled while it published model versions",
                ));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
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
        let Some(mut staged) = next.cloned() else { return };
        if staged.version.window_end_ms != 0 {
            staged.version.number = self.last_number + 1;
        }

        let writer = self.writer.clone();
        self.refreshing.iter().for_each(JoinHandle::abort);
        self.storing = Some(self.runtime.spawn(async move { writer.store(staged).await }));
    }
}

/// Describes the inputs and outputs of a learner's versions for users.
fn signature(plan: &plan::Learn) -> String {
    let inputs = match &plan.model.inputs.fields {
        _ if plan.model.takes_image() => "image".into(),
        fields if plan.learner.encodings.is_empty() => format!("`input` f32 [N, {}]", fields.len()),
        fields => {
            let input = |(field, encoding): (&ef_proto::schema::Field, &plan::InputEncoding)| {
                if encoding.categories.is_empty() {
                    format!("`{}` f32 [N, {}]", field.name, encoding.columns())
                } else {
                    format!("`{}` string [N]", field.name)
                }
            };
            fields.iter().zip(&plan.learner.encodings).map(input).collect::<Vec<_>>().join(", ")
        }
    };
    format!("{inputs} → `{}`", plan.learner.graph_outputs().join("`, `"))
}

impl CheckpointPublisher for ModelVersionPublisher {
    fn stage(&mut self, epoch: Epoch) -> Vec<u8> {
        for mut made in self.made.drain(..) {
            (made.epoch, made.version.checkpoint) = (epoch.0, format!("{}/{epoch}", self.by.1));
            self.waiting.staged.push(made);
        }
        [&ModelVersionPublisher::NOTHING[..], &self.waiting.encode_to_vec()].concat()
    }

    fn commit(&mut self, epoch: Epoch) {
        self.complete = self.complete.max(epoch);
        self.store_next();
        self.refresh_held_version();
    }

    fn published(&mut self) -> Result<PublishProgress> {
        if let Some(ended) = self.storing.as_mut().and_then(|storing| storing.now_or_never()) {
            self.storing = None;
            self.last_number = ended.internal(|| "publishing a version".into())??;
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
        self.refreshing.iter().for_each(JoinHandle::abort);
    }
}
