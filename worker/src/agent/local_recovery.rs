//! Owns the worker's local copies of state files: hands them to deployments, runs prefetches in the background, and deletes
//! the copies of jobs that have left.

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
    running: HashMap<JobId, AbortHandle>,
    started: u64,
}

impl LocalRecovery {
    pub fn new(directory: Option<PathBuf>, work_dir: PathBuf, now_ms: u64) -> LocalRecovery {
        let copies = directory.filter(|_| CLUSTER).map(|directory| LocalStateCopies::open(directory, now_ms));
        LocalRecovery { copies, work_dir, prefetches: JoinSet::new(), running: HashMap::new(), started: 0 }
    }

    /// Returns a job's copies for a deployment or a prefetch. Stops the job's earlier prefetch, which would compete with it.
    pub fn take_over(&mut self, job: &JobId, now_ms: u64) -> Option<JobStateCopies> {
        let copies = self.copies.as_mut().filter(|_| CLUSTER)?.job(&job_name(&job.0), now_ms);
        self.running.remove(job).inspect(AbortHandle::abort);
        Some(copies)
    }

    pub fn prefetch(&mut self, request: PrefetchRequest, now_ms: u64) {
        let PrefetchRequest { job, epoch, plan, state, files } = request;
        self.started += 1;
        let copies = self.take_over(&job, now_ms);
        let directory = self.work_dir.join(format!("prefetch.{}", self.started));
        let of = job.clone();

        // Boxed, because the compiler cannot otherwise prove that a future with streams is `Send`.
        let download: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(async move {
            let Some(copies) = copies else { return Ok(()) };
            prefetch(&open_job_root(plan, state, &of).await?, files, directory, &copies, epoch).await
        });
        let of = job.clone();
        let running = self.prefetches.spawn(async move {
            if let Err(error) = download.await {
                tracing::warn!(job = %of, "cannot prefetch checkpoint {epoch}, so the tasks download it when they start: {error}");
            }
            (of, epoch)
        });
        self.running.insert(job, running);
    }

    /// Waits until a prefetch has ended. Never resolves if none is in flight.
    pub async fn prefetched(&mut self) -> (JobId, Epoch) {
        while CLUSTER && let Some(ended) = self.prefetches.join_next().await {
            self.running.retain(|_, running| !running.is_finished());
            if let Ok(done) = ended {
                return done;
            }
        }
        std::future::pending().await
    }

    /// Deletes the copies of jobs that have had no tasks here for long.
    pub fn expire(&mut self, now_ms: u64) {
        for directory in self.copies.iter_mut().filter(|_| CLUSTER).flat_map(|copies| copies.expire(now_ms)) {
            // If this fails, the next start of the worker adopts the directory, and it expires again.
            tokio::task::spawn_blocking(move || drop(std::fs::remove_dir_all(directory)));
        }
    }
}
