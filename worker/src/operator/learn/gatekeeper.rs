//! Decides whether a newly trained model version, the candidate, may be promoted to production. It is compared on
//! labelled validation rows with the champion, the version in production. The champion is read from the registry, so it
//! may also come from a user or from an earlier job.

use crate::error::{ErrorCode, ErrorContext, Result};
use crate::learn::gate::GateEvidence;
use crate::learn::validation::ValidationRows;
use crate::model::{ModelRunner, trial};
use bytes::Bytes;
use ef_proto::model::CHAMPION;
use ef_proto::plan::Learn;
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::ModelRegistry;
use ef_registry::changes::GateVerdict;
use std::sync::Arc;

/// A version and its ONNX file.
pub struct VersionFile {
    pub version: ModelVersion,
    pub file: Bytes,
}

pub async fn validate_version(
    registry: &ModelRegistry,
    plan: Arc<Learn>,
    candidate: VersionFile,
    rows: ValidationRows,
) -> Result<GateVerdict> {
    let champion = match read_champion(registry, &candidate.version.model).await {
        Ok(champion) if champion.version.sha256 == candidate.version.sha256 => return Ok(GateVerdict::Passed),
        Err(error) if error.code == ErrorCode::Unavailable => return Err(error),
        // There may be no champion yet, and a damaged one must stay replaceable.
        read => read.ok(),
    };

    let validating = tokio::task::spawn_blocking(move || find_rejection_reason(&plan, &candidate, champion, &rows));
    let objection = validating.await.internal(|| "validating a model version".into())?;
    Ok(objection.map_or(GateVerdict::Passed, GateVerdict::Failed))
}

async fn read_champion(registry: &ModelRegistry, model: &str) -> Result<VersionFile> {
    let version = registry.find(model, CHAMPION).await?;
    let file = registry.file(&version.sha256).await?;
    Ok(VersionFile { version, file })
}

/// Returns why the candidate must not be promoted, if there is a reason.
fn find_rejection_reason(
    plan: &Learn,
    candidate: &VersionFile,
    champion: Option<VersionFile>,
    rows: &ValidationRows,
) -> Option<String> {
    let scores = match score_rows(plan, &candidate.file, rows) {
        Ok(scores) => scores,
        Err(error) => return Some(format!("it cannot score the validation rows: {error}")),
    };

    // Without scores of a champion, the candidate only has to beat a constant prediction.
    let champion_scores = match champion {
        None => Vec::new(),
        Some(champion) => score_champion(plan, &candidate.version, &champion, rows).unwrap_or_else(|error| {
            tracing::warn!("the new version of model `{}` is not compared with the champion: {error}", plan.model.name);
            Vec::new()
        }),
    };

    let objection = GateEvidence::collect(rows, &scores, &champion_scores).find_objection();
    if objection.is_some() || rows.earlier_scores.is_empty() {
        return objection;
    }

    // A model that learns row by row has already learned the validation rows, so its file may look too good. The
    // predictions that it made before learning each row must pass as well.
    let earlier_scores = Vec::from_iter(rows.earlier_scores.iter().map(|score| f64::from(*score)));
    GateEvidence::collect(rows, &earlier_scores, &champion_scores).find_objection()
}

fn score_rows(plan: &Learn, file: &[u8], rows: &ValidationRows) -> Result<Vec<f64>> {
    ModelRunner::from_registry_version(&ModelRunner::declare_learner_inputs(plan), file)?
        .score_learner_rows(plan, rows.rows())
}

/// The champion's scores for the rows, without the older ones that it may have memorized.
fn score_champion(
    plan: &Learn,
    candidate: &ModelVersion,
    champion: &VersionFile,
    rows: &ValidationRows,
) -> Result<Vec<f64>> {
    let is_from_same_job = champion.version.by == candidate.by;
    if !is_from_same_job {
        // A file of another origin may not fit this learner's columns.
        trial::check(Some(&ModelRunner::declare_learner_inputs(plan)), &champion.file)?;
    }
    let mut scores = score_rows(plan, &champion.file, rows)?;

    // The versions that this job has created since `memorized_since_ms` were trained on some of the validation rows.
    let champion_created_ms = champion.version.at_ms as i64;
    let may_have_memorized_rows =
        is_from_same_job && rows.memorized_since_ms.is_some_and(|since_ms| champion_created_ms >= since_ms);
    if may_have_memorized_rows {
        let constant_prediction = &rows.constant;
        let scores_per_row = constant_prediction.len();
        let memorized_rows = count_rows_older_than_champion(rows, candidate, &champion.version);
        scores.drain(..memorized_rows * scores_per_row);
    }
    Ok(scores)
}

/// The validation rows are a sample of the training rows, oldest first: one in every `stride`.
fn count_rows_older_than_champion(rows: &ValidationRows, candidate: &ModelVersion, champion: &ModelVersion) -> usize {
    let newer_training_rows = training_row_count(candidate) - training_row_count(champion);
    let newer_validation_rows = (newer_training_rows / rows.stride) as usize;
    rows.rows().len().saturating_sub(newer_validation_rows)
}

fn training_row_count(version: &ModelVersion) -> f64 {
    version.metrics.get("rows").copied().unwrap_or_default()
}
