//! Owns the worker's local copies of state files: hands them to deployments, runs prefetches in the background, and
//! deletes the copies of jobs that have left.
//!
//! A *deployment* is one run of a job's tasks. A *prefetch* downloads a checkpoint's files before the job moves to this
//! worker. A standalone binary needs no copies: there `CLUSTER` is false, and the checks let the compiler omit the
//! code.

use super::run::open_job_checkpoint_store;
use super::scratch::job_directory_name;
use crate::state::{JobStateCopies, LocalStateCopies, prefetch_missing_files};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::PrefetchRequest;
use std::collections::HashMap;
use std::path::PathBuf;
use std::pin::Pin;
use tokio::task::{AbortHandle, JoinSet};

/// A worker's copies of state files, and its prefetches in flight.
pub(super) struct LocalRecovery {
    /// None if the worker keeps no copies.
    copies: Option<LocalStateCopies>,
    work_dir: PathBuf,
    prefetches: JoinSet<(JobId, Epoch)>,
    /// Each job has at most one prefetch.
    prefetch_by_job: HashMap<JobId, AbortHandle>,
    /// The number of prefetches so far, which gives each its own directory.
    prefetch_count: u64,
}

impl LocalRecovery {
    pub fn new(directory: Option<PathBuf>, work_dir: PathBuf, now_ms: u64) -> LocalRecovery {
        let copies = if CLUSTER { directory.map(|directory| LocalStateCopies::open(directory, now_ms)) } else { None };
        LocalRecovery {
            copies,
            work_dir,
            prefetches: JoinSet::new(),
            prefetch_by_job: HashMap::new(),
            prefetch_count: 0,
        }
    }

    /// Returns a job's copies for a deployment or a prefetch. Stops the job's earlier prefetch, which would compete
    /// with it.
    pub fn claim_job_copies(&mut self, job: &JobId, now_ms: u64) -> Option<JobStateCopies> {
        if !CLUSTER {
            return None;
        }

        let copies = self.copies.as_mut()?.get_or_create_job_copies(&job_directory_name(&job.0), now_ms);
        if let Some(earlier_prefetch) = self.prefetch_by_job.remove(job) {
            earlier_prefetch.abort();
        }
        Some(copies)
    }

    pub fn start_prefetch(&mut self, request: PrefetchRequest, now_ms: u64) {
        let PrefetchRequest { job, epoch, plan, state: checkpoint_location, files } = request;
        self.prefetch_count += 1;
        let copies = self.claim_job_copies(&job, now_ms);
        let directory = self.work_dir.join(format!("prefetch.{}", self.prefetch_count));
        let job_id = job.clone();

        // Boxed, because the compiler cannot otherwise prove that a future with streams is `Send`.
        let download: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move {
            let Some(copies) = copies else { return Ok(()) };
            prefetch_missing_files(
                &open_job_checkpoint_store(plan, checkpoint_location, &job_id).await?,
                files,
                directory,
                &copies,
                epoch,
            )
            .await
        });

        let job_id = job.clone();
        let abort_handle = self.prefetches.spawn(async move {
            if let Err(error) = download.await {
                tracing::warn!(job = %job_id, "cannot prefetch checkpoint {epoch}, so the tasks download it when they start: {error}");
            }
            (job_id, epoch)
        });
        self.prefetch_by_job.insert(job, abort_handle);
    }

    /// Waits until a prefetch has ended. Never resolves if none is in flight.
    pub async fn wait_for_finished_prefetch(&mut self) -> (JobId, Epoch) {
        while CLUSTER && let Some(ended) = self.prefetches.join_next().await {
            self.prefetch_by_job.retain(|_, abort_handle| !abort_handle.is_finished());
            // An aborted prefetch is not reported.
            if let Ok(job_and_epoch) = ended {
                return job_and_epoch;
            }
        }
        std::future::pending().await
    }

    /// Deletes the copies of jobs that have had no tasks here for long.
    pub fn delete_unused_copies(&mut self, now_ms: u64) {
        if CLUSTER && let Some(copies) = &mut self.copies {
            for directory in copies.expire_unused_jobs(now_ms) {
                // If this fails, the next start of the worker adopts the directory, and it expires again.
                tokio::task::spawn_blocking(move || drop(std::fs::remove_dir_all(directory)));
            }
        }
    }
}
