//! Refuses to found a new cluster over the checkpoints of another one, or beside one with several coordinators, as would
//! happen after a coordinator's disk was lost. The old cluster's workers may still run its jobs, unseen.

use crate::{group, manifests};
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
        Ok((manifests::unfinished_jobs(&root).await?, group::replicated_clusters(&root).await?))
    };
    let late = |_| Error::new(ErrorCode::Unavailable, format!("no answer within {} s", PATIENCE.as_secs()));

    let jobs = match tokio::time::timeout(PATIENCE, listing).await.map_err(late).flatten() {
        Ok((_, clusters)) if !clusters.is_empty() => {
            let message = format!(
                "the data directory `{}` is new, but `{state}` belongs to a cluster with several coordinators. To join it, give \
                 --peer and --join. If all its coordinators are lost, give --restore with a copy of `cluster.key`. To start \
                 another cluster, give --new-cluster",
                data_dir.display()
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok((jobs, _)) if jobs.is_empty() => return Ok(()),
        Ok((jobs, _)) => jobs,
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
        "the data directory `{}` is new, but `{state}` has checkpoints of jobs:\n{}\nIf the directory was lost, give \
         --restore with a copy of `cluster.key`, or restore the directory from a backup. Without either, stop the old workers, start with --new-cluster, and resume each job with `efctl \
         submit FILE --from-savepoint PATH`. Use --new-cluster also if clusters share the store on purpose",
        data_dir.display(),
        paths.join("\n")
    );
    Err(Error::new(ErrorCode::Conflict, message))
}
