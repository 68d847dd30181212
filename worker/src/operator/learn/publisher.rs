//! Publishes the versions of a continuously trained model with two-phase commit, like a sink. A version is stored in
//! the checkpoint at a barrier and sent to the model registry when that checkpoint completes, so no version is based on
//! rows that a crash rolls back. After a crash the restored versions are published again, and the registry ignores
//! duplicates.
//!
//! Each version gets a verdict on whether it is good enough for production. One that fails is registered but held back,
//! which is shown as a warning.
//!
//! With `'publish.every'`, there is one version for each period of event time, such as each hour. While the job reads a
//! backlog, it can create more of them between two barriers than a checkpoint should hold. They are then published at
//! once. That is safe, because a replay creates the same ones.

use super::registry_writer::{RegistryWriter, StagedModelVersion};
use super::versions::NO_PERIOD;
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

/// The epoch of a staged version that waits for no checkpoint.
const ALREADY_COMMITTED: u64 = 0;

/// The first byte of the checkpointed state.
const FORMAT_VERSION: u8 = 1;

/// The checkpointed list of trained model versions that have not been published yet, stored after a format version
/// byte.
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
    author: String,
    operator_path: String,
    runtime: Handle,
    /// The model versions created since the last barrier.
    unstaged: Vec<StagedModelVersion>,
    /// The number of the last published version.
    last_number: u32,
    /// Set when the task is cancelled.
    pub(super) cancelled: Arc<AtomicBool>,
    /// The versions that a barrier has staged, until the registry has them.
    waiting: PublisherState,
    /// The last completed checkpoint. Model versions staged up to this epoch are to be published.
    completed_epoch: Epoch,
    /// The background task that sends the oldest staged model version to the registry.
    store_task: Option<JoinHandle<Result<u32>>>,
    /// The last background task that reads whether a version is still held back.
    refresh_task: Option<JoinHandle<()>>,
}

impl ModelVersionPublisher {
    /// The non-keyed checkpoint state of an `ML_LEARN` with no unpublished model versions: only the format version.
    pub const EMPTY_STATE: [u8; 1] = [FORMAT_VERSION];

    /// Creates the publisher; must be called within the worker's tokio runtime. An unreachable model registry is
    /// reported through `stall_reporter` as the reason why the subtask is stalled.
    pub fn new(
        registry: ModelRegistry,
        plan: &plan::Learn,
        publish: &PublishPolicy,
        (name, job, operator): (&str, &JobId, OperatorId),
        stall_reporter: StallReporter,
    ) -> ModelVersionPublisher {
        ModelVersionPublisher {
            writer: Arc::new(RegistryWriter::new(registry, plan, publish, stall_reporter)),
            has_periods: publish.every_ms.is_some(),
            author: format!("job {name}"),
            operator_path: format!("{job}/{operator}"),
            runtime: Handle::current(),
            unstaged: Vec::new(),
            last_number: 0,
            cancelled: Arc::default(),
            waiting: PublisherState::default(),
            completed_epoch: Epoch(0),
            store_task: None,
            refresh_task: None,
        }
    }

    pub fn has_capacity(&self) -> bool {
        self.waiting.staged.len() < STAGED_MAX
    }

    /// Adds a model version to stage at the next barrier. Unless it belongs to a period of event time, it replaces any
    /// other that was added since the last barrier. `file` takes a matrix of encoded rows, or an image.
    pub fn add_version(
        &mut self,
        plan: &plan::Learn,
        file: Vec<u8>,
        statistics: VersionStatistics,
        reason: &str,
        now_ms: i64,
    ) -> Result<()> {
        let file = with_encoded_inputs(file, &plan.model.inputs, &plan.learner.encodings)?;
        let metrics = [
            ("rows", Some(statistics.rows as f64)),
            ("loss", statistics.loss),
            ("sites", statistics.sites.map(|sites| sites as f64)),
        ];
        let algorithm = match statistics.compared.iter().find(|algorithm| algorithm.chosen) {
            Some(chosen) => format!("auto ({})", chosen.name),
            None if plan.federation.is_some() => format!("federated {}", plan.learner.algorithm.name()),
            None => plan.learner.algorithm.name().into(),
        };

        let version = ModelVersion {
            model: plan.model.path.clone(),
            sha256: sha256(&file),
            bytes: file.len() as u64,
            at_ms: now_ms.max(0) as u64,
            by: self.author.clone(),
            checkpoint: self.operator_path.clone(),
            source: format!("{algorithm}: {reason}"),
            signature: describe_signature(plan),
            profile: statistics.profile,
            metrics: metrics.into_iter().filter_map(|(name, value)| Some((name.to_string(), value?))).collect(),
            window_end_ms: statistics.window_end_ms,
            parameters: statistics.parameters,
            compared: statistics.compared,
            constant: statistics.constant,
            ..ModelVersion::default()
        };

        let staged = StagedModelVersion {
            version,
            file: file.into(),
            validation: statistics.validation,
            ..StagedModelVersion::default()
        };
        self.queue_for_next_barrier(staged.with_verdict(statistics.verdict.unwrap_or(GateVerdict::Passed)))
    }

    fn queue_for_next_barrier(&mut self, version: StagedModelVersion) -> Result<()> {
        if !self.has_periods {
            // The new version replaces earlier ones, but verdicts on registered versions must still be delivered.
            self.unstaged.retain(StagedModelVersion::is_verdict_only);
        }
        self.unstaged.push(version);

        if self.has_periods && self.has_too_many_pending_versions() {
            self.publish_now()?;
        }
        Ok(())
    }

    fn has_too_many_pending_versions(&self) -> bool {
        let count = self.unstaged.len() + self.waiting.staged.len();
        let bytes: usize = self.unstaged.iter().chain(&self.waiting.staged).map(Message::encoded_len).sum();
        count > PERIODS_MAX || bytes > PERIOD_BYTES_MAX
    }

    /// Adds the verdict of the sites on a registered version, to stage at the next barrier.
    pub fn add_verdict(&mut self, plan: &plan::Learn, number: u32, verdict: GateVerdict) {
        let version =
            ModelVersion { model: plan.model.path.clone(), number, by: self.author.clone(), ..ModelVersion::default() };
        self.unstaged.push(StagedModelVersion { version, ..StagedModelVersion::default() }.with_verdict(verdict));
    }

    pub fn describe_held_version(&self) -> Option<InputWarning> {
        self.writer.describe_held_version()
    }

    /// Updates the warning about a held-back version in the background: once after a start, because one may have been
    /// held back before, and then while the warning lasts, because a user may promote the version.
    fn refresh_held_version(&mut self) {
        // The task that stores a version updates the warning itself.
        if self.store_task.is_some() {
            return;
        }

        let is_due =
            self.refresh_task.as_ref().is_none_or(|task| task.is_finished() && self.describe_held_version().is_some());
        if is_due {
            let writer = self.writer.clone();
            self.refresh_task = Some(self.runtime.spawn(async move { writer.refresh_held_version().await }));
        }
    }

    /// Publishes all versions without waiting for their checkpoint, and returns when the registry has them.
    fn publish_now(&mut self) -> Result<()> {
        self.waiting.staged.append(&mut self.unstaged);
        for staged in &mut self.waiting.staged {
            staged.epoch = ALREADY_COMMITTED;
        }

        self.start_storing_next_version();
        while !matches!(self.poll_publish_progress()?, PublishProgress::All) {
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
            let Some(message) = blob.strip_prefix(&[FORMAT_VERSION]) else {
                return Err(Error::corrupt("the stored model versions of an ML_LEARN have an unknown format"));
            };
            let state = PublisherState::decode(message)
                .corrupt(|| "cannot decode the stored model versions of an ML_LEARN".into())?;
            for staged in state.staged {
                self.waiting.staged.push(StagedModelVersion { epoch: ALREADY_COMMITTED, ..staged });
            }
        }

        self.start_storing_next_version();
        Ok(())
    }

    fn start_storing_next_version(&mut self) {
        let Some(oldest) = self.waiting.staged.first() else { return };
        if oldest.epoch > self.completed_epoch.0 || self.store_task.is_some() {
            return;
        }

        let mut staged = oldest.clone();

        // The version of a period carries the number that it expects to get.
        let belongs_to_period = staged.version.window_end_ms != NO_PERIOD;
        if belongs_to_period {
            staged.version.number = self.last_number + 1;
        }

        let writer = self.writer.clone();
        self.refresh_task.iter().for_each(JoinHandle::abort);
        self.store_task = Some(self.runtime.spawn(async move { writer.store_with_retries(staged).await }));
    }
}

/// Describes the inputs and outputs of a learner's versions for users.
fn describe_signature(plan: &plan::Learn) -> String {
    let fields = &plan.model.inputs.fields;
    let encodings = &plan.learner.encodings;

    let inputs = if plan.model.takes_image() {
        "image".into()
    } else if encodings.is_empty() {
        format!("`input` f32 [N, {}]", fields.len())
    } else {
        let inputs: Vec<String> =
            fields.iter().zip(encodings).map(|(field, encoding)| describe_input(&field.name, encoding)).collect();
        inputs.join(", ")
    };
    format!("{inputs} → `{}`", plan.learner.graph_outputs().join("`, `"))
}

fn describe_input(name: &str, encoding: &plan::InputEncoding) -> String {
    if encoding.categories.is_empty() {
        format!("`{name}` f32 [N, {}]", encoding.columns())
    } else {
        format!("`{name}` string [N]")
    }
}

impl CheckpointPublisher for ModelVersionPublisher {
    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Vec<u8> {
        for mut staged in self.unstaged.drain(..) {
            staged.epoch = epoch.0;
            staged.version.checkpoint = format!("{}/{epoch}", self.operator_path);
            self.waiting.staged.push(staged);
        }
        [&[FORMAT_VERSION][..], &self.waiting.encode_to_vec()].concat()
    }

    fn commit(&mut self, epoch: Epoch) {
        self.completed_epoch = self.completed_epoch.max(epoch);
        self.start_storing_next_version();
        self.refresh_held_version();
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        if let Some(result) = self.store_task.as_mut().and_then(|task| task.now_or_never()) {
            self.store_task = None;
            self.last_number = result.internal(|| "publishing a version".into())??;
            self.waiting.staged.remove(0);
            self.start_storing_next_version();
        }

        Ok(match self.waiting.staged.first() {
            // The checkpoints before that of the oldest waiting version are fully published.
            Some(oldest) => PublishProgress::UpTo(Epoch(oldest.epoch.saturating_sub(1))),
            None => PublishProgress::All,
        })
    }
}

impl Drop for ModelVersionPublisher {
    fn drop(&mut self) {
        self.store_task.iter().for_each(JoinHandle::abort);
        self.refresh_task.iter().for_each(JoinHandle::abort);
    }
}
