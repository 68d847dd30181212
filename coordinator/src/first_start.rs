//! Refuses to found a new cluster over the checkpoints of another one, as would happen after the coordinator's disk was
//! lost. The old cluster's workers may still run its jobs, unseen.

use crate::manifests;
use ef_proto::error::{Error, ErrorCode};
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use std::path::Path;
use std::time::Duration;

/// How long the start waits for the store.
const PATIENCE: Duration = Duration::from_secs(10);

/// Maximum number of jobs that the error names.
const NAMED_MAX: usize = 20;

/// Checks the store `state` for a coordinator whose data directory has no log yet.
pub async fn check(data_dir: &Path, state: &str) -> Result<(), Error> {
    let listing = async {
        let root = StoreRoot::open(&StoreLocation::parse(state)?, &StoreOptions::default(), RetryBudget::Brief)?;
        manifests::unfinished_jobs(&root).await
    };
    let late = |_| Error::new(ErrorCode::Unavailable, format!("no answer within {} s", PATIENCE.as_secs()));
    let jobs = match tokio::time::timeout(PATIENCE, listing).await.map_err(late).flatten() {
        Ok(jobs) if jobs.is_empty() => return Ok(()),
        Ok(jobs) => jobs,
        // The jobs' SQL may have the endpoint and the credentials that this process lacks.
        Err(error) => {
            tracing::warn!(%error, "starting a new cluster without checking whether `{state}` has the jobs of an earlier one");
            return Ok(());
        }
    };
    let state = state.trim_end_matches('/');
    let mut paths: Vec<String> = jobs.iter().take(NAMED_MAX).map(|job| format!("  {state}/jobs/{job}")).collect();
    paths.extend((jobs.len() > NAMED_MAX).then(|| format!("  and {} more", jobs.len() - NAMED_MAX)));
    let message = format!(
        "the data directory `{}` is new, but `{state}` has checkpoints of jobs:\n{}\nIf the directory was lost, restore it \
         from a backup. Without a backup, stop the old workers, start with --new-cluster, and resume each job with `efctl \
         submit FILE --from-savepoint PATH`. Use --new-cluster also if clusters share the store on purpose",
        data_dir.display(),
        paths.join("\n")
    );
    Err(Error::new(ErrorCode::Conflict, message))
}
