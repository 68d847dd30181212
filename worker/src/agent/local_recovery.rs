//! Owns the worker's local copies of state files: hands them to deployments, runs prefetches in the background, and
//! deletes the copies of jobs that have left.

use super::run::open_job_root;
use super::scratch::job_name;
use crate::state::{JobStateCopies, LocalStateCopies, prefetch};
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
    #[deprecated(note = "RENAME running prefetch_by_job")]
    running: HashMap<JobId, AbortHandle>,
    #[deprecated(note = "RENAME started prefetch_count")]
    started: u64,
}

impl LocalRecovery {
    pub fn new(directory: Option<PathBuf>, work_dir: PathBuf, now_ms: u64) -> LocalRecovery {
        let copies = if CLUSTER { directory.map(|directory| LocalStateCopies::open(directory, now_ms)) } else { None };
        LocalRecovery { copies, work_dir, prefetches: JoinSet::new(), running: HashMap::new(), started: 0 }
    }

    /// Returns a job's copies for a deployment or a prefetch. Stops the job's earlier prefetch, which would compete
    /// with it.
    #[deprecated(note = "RENAME take_over claim_job_copies")]
    pub fn take_over(&mut self, job: &JobId, now_ms: u64) -> Option<JobStateCopies> {
        if !CLUSTER {
            return None;
        }

        let copies = self.copies.as_mut()?.job(&job_name(&job.0), now_ms);
        if let Some(earlier_prefetch) = self.running.remove(job) {
            earlier_prefetch.abort();
        }
        Some(copies)
    }

    #[deprecated(note = "RENAME prefetch start_prefetch")]
    pub fn prefetch(&mut self, request: PrefetchRequest, now_ms: u64) {
        let PrefetchRequest { job, epoch, plan, state, files } = request;
        self.started += 1;
        let copies = self.take_over(&job, now_ms);
        let directory = self.work_dir.join(format!("prefetch.{}", self.started));
        let job_id = job.clone();

        // Boxed, because the compiler cannot otherwise prove that a future with streams is `Send`.
        let download: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move {
            let Some(copies) = copies else { return Ok(()) };
            prefetch(&open_job_root(plan, state, &job_id).await?, files, directory, &copies, epoch).await
        });

        let job_id = job.clone();
        let abort_handle = self.prefetches.spawn(async move {
            if let Err(error) = download.await {
                tracing::warn!(job = %job_id, "cannot prefetch checkpoint {epoch}, so the tasks download it when they start: {error}");
            }
            (job_id, epoch)
        });
        self.running.insert(job, abort_handle);
    }

    /// Waits until a prefetch has ended. Never resolves if none is in flight.
    #[deprecated(note = "RENAME prefetched wait_for_finished_prefetch")]
    pub async fn prefetched(&mut self) -> (JobId, Epoch) {
        while CLUSTER && let Some(ended) = self.prefetches.join_next().await {
            self.running.retain(|_, abort_handle| !abort_handle.is_finished());
            if let Ok(job_and_epoch) = ended {
                return job_and_epoch;
            }
        }
        std::future::pending().await
    }

    /// Deletes the copies of jobs that have had no tasks here for long.
    #[deprecated(note = "RENAME expire delete_unused_copies")]
    pub fn expire(&mut self, now_ms: u64) {
        if CLUSTER && let Some(copies) = &mut self.copies {
            for directory in copies.expire(now_ms) {
                // If this fails, the next start of the worker adopts the directory, and it expires again.
                tokio::task::spawn_blocking(move || drop(std::fs::remove_dir_all(directory)));
            }
        }
    }
}
