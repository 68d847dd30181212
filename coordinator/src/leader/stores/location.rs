//! Where a job's checkpoints are stored, and whether they are still there. An epoch is a checkpoint's id.

use super::Result;
use ef_proto::checkpoint::path;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::Plan;
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};

/// The location of a job's checkpoints, with the options to open it.
#[derive(Clone, Debug)]
pub struct CheckpointLocation {
    pub(super) root: StoreLocation,
    pub(super) options: StoreOptions,
}

impl CheckpointLocation {
    /// Returns a job's checkpoint location under `state_root`. `plan` is the job's encoded plan, whose `SET` options
    /// configure access to the store.
    pub fn from_state_root(state_root: &str, plan: &[u8]) -> Result<CheckpointLocation> {
        CheckpointLocation::from_decoded_plan(state_root, &Plan::decode(plan)?)
    }

    pub fn from_decoded_plan(state_root: &str, plan: &Plan) -> Result<CheckpointLocation> {
        Ok(CheckpointLocation { root: StoreLocation::parse(state_root)?, options: StoreOptions::parse(&plan.config)? })
    }

    /// Returns false if this is a local directory that lacks the job's checkpoints. Object stores are not checked,
    /// because only a local directory can vanish without causing an error.
    pub fn may_hold_job(&self, job: &JobId) -> bool {
        match &self.root {
            StoreLocation::Directory(state_root) => state_root.join("jobs").join(&job.0).is_dir(),
            StoreLocation::Memory | StoreLocation::Remote(_) => true,
        }
    }

    /// Whether this location is a directory that contains the job's checkpoint `epoch`.
    fn has_checkpoint(&self, job: &JobId, epoch: Epoch) -> bool {
        match &self.root {
            StoreLocation::Directory(state_root) => {
                state_root.join("jobs").join(&job.0).join(path::manifest(epoch)).is_file()
            }
            StoreLocation::Memory | StoreLocation::Remote(_) => false,
        }
    }

    /// Whether a job should switch from this checkpoint location to `configured`, the one that the coordinator was
    /// started with. It should if only `configured` has the job's directory, or if `configured` has its latest
    /// checkpoint: a coordinator started on a copy of a data directory then leaves the original untouched.
    pub fn should_move_to(&self, configured: &CheckpointLocation, job: &JobId, newest: Epoch) -> bool {
        if configured.has_checkpoint(job, newest) {
            return true;
        }

        let is_missing_here = !self.may_hold_job(job);
        is_missing_here && configured.may_hold_job(job)
    }

    /// Fails if the job's checkpoint directory is missing. Opening it would create it.
    pub(super) fn check_job_directory_exists(&self, job: &JobId) -> Result<()> {
        if self.may_hold_job(job) {
            return Ok(());
        }

        let location = &self.root;
        Err(Error::new(
            ErrorCode::NotFound,
            format!(
                "`{location}` has no checkpoints of job `{job}`; if they have been moved, start the coordinator \
                 with --state-dir DIR, such that the checkpoints are in DIR/jobs/{job}"
            ),
        ))
    }

    pub fn options(&self) -> &StoreOptions {
        &self.options
    }

    pub fn open_store_root(&self) -> Result<StoreRoot> {
        StoreRoot::open(&self.root, &self.options, RetryBudget::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(state_root: &std::path::Path, job: &JobId, epoch: Epoch) -> CheckpointLocation {
        let manifest = state_root.join("jobs").join(&job.0).join(path::manifest(epoch));
        std::fs::create_dir_all(manifest.parent().expect("a folder of its own")).expect("writable");
        std::fs::write(manifest, "").expect("writable");
        CheckpointLocation { root: StoreLocation::Directory(state_root.into()), options: StoreOptions::default() }
    }

    #[test]
    fn copied_data_directory_uses_its_own_checkpoints() {
        let (work, job) = (tempfile::tempdir().expect("a temporary directory"), JobId("j".into()));
        let at = |name: &str, epoch| checkpoint(&work.path().join(name), &job, Epoch(epoch));
        let (original, copy, old) = (at("original", 7), at("copy", 7), at("old", 5));
        assert!(original.should_move_to(&copy, &job, Epoch(7)), "the copy of a backup, started beside the original");
        assert!(!original.should_move_to(&old, &job, Epoch(7)), "a directory that has older checkpoints only");
        std::fs::remove_dir_all(work.path().join("original")).expect("writable");
        assert!(original.should_move_to(&old, &job, Epoch(7)), "the rest of what was moved");
    }
}
