//! Checks whether a restore would work. It only reads, so it is safe beside a running cluster.

use super::restore::{read_given_key, read_newest_copy};
use super::stored_jobs::{self, list_active, open_existing};
use crate::meta::{ClusterMetadata, JobRecord, JobState};
use ef_proto::error::{Error, ErrorCode};
use std::collections::BTreeSet;
use std::path::Path;

/// A running cluster may delete a checkpoint while it is being checked. The check then starts again with a newer one.
const ATTEMPTS: usize = 5;

/// Returns a report with a line for each active job. If any would not resume, the report is the error.
pub async fn check_restore(state: &str, key_file: &Path, now_ms: u64) -> Result<String, Error> {
    let key = read_given_key(key_file)?;
    let (store, _, copy) = read_newest_copy(state, &key, now_ms).await?;
    store.read_audit(&key, &copy).await?;

    let age_s = now_ms.saturating_sub(copy.written_at_ms) / 1000;
    let mut report = format!("The metadata of cluster {} last changed {age_s} s ago.\n", key.cluster_id());
    let mut is_sound = true;
    for job in list_active(&copy.metadata) {
        let mut checked = check_job(job, now_ms).await;
        for _ in 1..ATTEMPTS {
            if checked.as_ref().is_err_and(|error| error.code == ErrorCode::NotFound) {
                checked = check_job(job, now_ms).await;
            }
        }

        is_sound &= checked.is_ok();
        report +=
            &format!("job {}: {}\n", job.id, checked.unwrap_or_else(|error| format!("would not resume: {error}")));
    }

    if !is_sound {
        return Err(Error::corrupt(format!("a restore would not resume all jobs.\n{}", report.trim_end())));
    }
    Ok(report + "A restore would work. Nothing was changed.\n")
}

async fn check_job(job: &JobRecord, now_ms: u64) -> Result<String, Error> {
    let mut meta = ClusterMetadata { jobs: [(job.id.clone(), job.clone())].into(), ..ClusterMetadata::default() };
    stored_jobs::resume_all(&mut meta, now_ms).await?;
    let job = &meta.jobs[&job.id];
    if job.state == JobState::Failed {
        return Err(Error::invalid(&job.reason));
    }
    let Some(checkpoint) = job.latest_checkpoint() else {
        return Ok("has no checkpoint, and would start without state".into());
    };

    let store = open_existing(job)?.ok_or_else(|| report_missing(&job.checkpoint_path(checkpoint.epoch)))?;
    let manifest = store.read_manifest(checkpoint.epoch).await?;
    let stored: BTreeSet<String> = store.root().names("shared").await?.into_iter().collect();
    if let Some(file) = manifest.files().find(|file| !stored.contains(&file.path)) {
        return Err(report_missing(&store.root().show(&file.path)));
    }

    let age_s = now_ms.saturating_sub(checkpoint.triggered_at_ms) / 1000;
    Ok(format!("would resume from checkpoint {}, which is {age_s} s old", checkpoint.epoch))
}

fn report_missing(path: &str) -> Error {
    Error::new(ErrorCode::NotFound, format!("`{path}` does not exist"))
}
