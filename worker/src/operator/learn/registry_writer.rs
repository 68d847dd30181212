//! Takes a learned version through the promotion gate, and stores it in the model registry with the verdict.
//!
//! The gate is the check that decides whether a version may replace the champion, the version in production. A version
//! that fails is stored but held back. In federated learning the sites do the check, so the version is stored as
//! pending, and its verdict follows later.

use super::gatekeeper::{VersionFile, validate_version};
use super::warnings::{describe_held_version, log_warning};
use crate::connector::sync::lock;
use crate::error::{ErrorCode, Result};
use crate::learn::validation::ValidationRows;
use crate::metrics::StallReporter;
use ef_proto::model::NEWEST_LEARNED;
use ef_proto::plan::{Learn, PublishAction, PublishPolicy};
use ef_proto::rpc::{InputWarning, SubtaskStallKind};
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::ModelRegistry;
use ef_registry::changes::{GateVerdict, champion};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The retry interval while the model registry is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A version that waits for its checkpoint. Without a file, it is the verdict of the sites on a registered version.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StagedModelVersion {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(message, required, tag = "2")]
    pub version: ModelVersion,
    #[prost(bytes = "bytes", tag = "3")]
    pub file: bytes::Bytes,
    #[prost(message, optional, tag = "4")]
    pub validation: Option<ValidationRows>,
    /// For a version without validation rows: the sites have yet to validate it.
    #[prost(bool, tag = "5")]
    pub is_pending: bool,
    /// For a version without validation rows: why it has failed the gate.
    #[prost(string, optional, tag = "6")]
    pub objection: Option<String>,
}

impl StagedModelVersion {
    pub fn is_verdict_only(&self) -> bool {
        self.file.is_empty()
    }

    pub fn with_verdict(self, verdict: GateVerdict) -> StagedModelVersion {
        match verdict {
            GateVerdict::Passed => self,
            GateVerdict::Pending => StagedModelVersion { is_pending: true, ..self },
            GateVerdict::Failed(objection) => StagedModelVersion { objection: Some(objection), ..self },
        }
    }
}

/// The part of a publisher that its background tasks share.
pub struct RegistryWriter {
    registry: ModelRegistry,
    plan: Arc<Learn>,
    publish: PublishPolicy,
    stalls: StallReporter,
    held_version: Mutex<Option<InputWarning>>,
}

impl RegistryWriter {
    pub fn new(
        registry: ModelRegistry,
        plan: &Learn,
        publish: &PublishPolicy,
        stalls: StallReporter,
    ) -> RegistryWriter {
        RegistryWriter {
            registry,
            plan: Arc::new(plan.clone()),
            publish: publish.clone(),
            stalls,
            held_version: Mutex::default(),
        }
    }

    /// Returns the version's number. Retries for as long as the registry is unreachable.
    pub async fn store_with_retries(&self, staged: StagedModelVersion) -> Result<u32> {
        loop {
            match self.try_store(&staged).await {
                Err(error) if error.code == ErrorCode::Unavailable => {
                    self.stalls.report_stall(
                        SubtaskStallKind::Server,
                        format!("the model registry does not accept the version: {error}"),
                    );
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                stored => {
                    self.stalls.clear();
                    self.refresh_held_version().await;
                    return stored;
                }
            }
        }
    }

    async fn try_store(&self, staged: &StagedModelVersion) -> Result<u32> {
        let ModelVersion { model, number, by: author, .. } = &staged.version;
        let verdict = self.decide_verdict(staged).await?;

        #[expect(clippy::disallowed_methods, reason = "if the version starts a rollout, the rollout is timed from now")]
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;

        let repeated_number = self.find_repeated_version(staged, &verdict).await?;
        if !staged.is_verdict_only() && repeated_number.is_none() {
            let number = self
                .registry
                .publish(staged.version.clone(), staged.file.clone(), &self.publish, &verdict, now_ms)
                .await?;
            tracing::info!("version {number} of model `{model}` is published");
            return Ok(number);
        }

        let number = repeated_number.unwrap_or(*number);
        match self.registry.version(model, number).await {
            // The number comes from sites, which may know more versions than a restored registry.
            Err(error) if error.code == ErrorCode::NotFound => {
                tracing::warn!("sites have validated an unknown version: {error}")
            }
            Err(error) => return Err(error),
            Ok(_) => {
                self.registry
                    .append(model, author, now_ms, |change| change.apply_verdict(number, &self.publish, &verdict))
                    .await?;
            }
        }
        Ok(number)
    }

    /// A federated learner stages an unchanged model again if its verdict no longer waits for the sites. Returns the
    /// registered version that the verdict then belongs to, unless that already has the opposite one.
    async fn find_repeated_version(&self, staged: &StagedModelVersion, verdict: &GateVerdict) -> Result<Option<u32>> {
        if self.plan.federation.is_none() || staged.is_verdict_only() || staged.is_pending {
            return Ok(None);
        }

        let model = &staged.version.model;
        let state = match self.registry.latest(model).await {
            Err(error) if error.code == ErrorCode::NotFound => return Ok(None),
            latest_change => latest_change?.state.unwrap_or_default(),
        };
        let Some(&number) = state.aliases.get(NEWEST_LEARNED) else { return Ok(None) };

        let is_undecided = number > state.learned;
        let has_same_verdict =
            number == state.learned && state.held_back.is_empty() == (*verdict == GateVerdict::Passed);
        if !is_undecided && !has_same_verdict {
            return Ok(None);
        }

        let newest = self.registry.version(model, number).await?;
        Ok((newest.sha256 == staged.version.sha256 && newest.by == staged.version.by).then_some(number))
    }

    async fn decide_verdict(&self, staged: &StagedModelVersion) -> Result<GateVerdict> {
        if let Some(rows) = &staged.validation {
            let candidate = VersionFile { version: staged.version.clone(), file: staged.file.clone() };
            validate_version(&self.registry, self.plan.clone(), candidate, rows.clone()).await
        } else if staged.is_pending {
            Ok(GateVerdict::Pending)
        } else {
            Ok(staged.objection.clone().map_or(GateVerdict::Passed, GateVerdict::Failed))
        }
    }

    pub fn describe_held_version(&self) -> Option<InputWarning> {
        lock(&self.held_version).clone()
    }

    /// Reads whether the newest decided version is held back. An unreachable registry leaves the last answer.
    pub async fn refresh_held_version(&self) {
        let Ok(latest_change) = self.registry.latest(&self.plan.model.path).await else { return };
        let state = latest_change.state.unwrap_or_default();
        let newest_decided_version = state.learned;
        let rejection_reason = &state.held_back;
        let is_held_back = !rejection_reason.is_empty();

        // Warn only if the version would have been put into production had it passed.
        let would_be_used = self.publish.action != PublishAction::Register || champion(&state).is_none();
        let warning =
            (would_be_used && is_held_back).then(|| describe_held_version(newest_decided_version, rejection_reason));

        let previous = std::mem::replace(&mut *lock(&self.held_version), warning.clone());
        if warning != previous
            && let Some(warning) = &warning
        {
            log_warning(&self.plan, warning);
        }
    }
}
