//! The jobs that `efctl apply` or the operator manages. At most one job of a name has an owner, and that job is not
//! forgotten, so that a finished job stays finished and a suspended one can resume.

use super::{ClusterMetadata, JobRecord};
use ef_proto::ids::JobId;
use serde::{Deserialize, Serialize};

/// The set of specifications that a job belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobOwnership {
    pub owner: String,
    pub uid: String,
    /// The hash of the SQL that was last submitted as a new revision, and the number of that revision.
    pub attempt: Option<(String, u32)>,
}

/// The owner of a job that is being submitted, and the job of that name that the owner had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedSubmission {
    pub ownership: JobOwnership,
    pub after: Option<JobId>,
    /// The jobs whose state must not be left behind if the new job turns out to write their rows again. They are checked once
    /// the SQL is planned, and not recorded.
    #[serde(skip)]
    pub protected: Vec<JobId>,
}

impl ClusterMetadata {
    /// The job that a specification with this name refers to: the active one, or else the one that has an owner.
    pub fn specified(&self, name: &str) -> Option<&JobRecord> {
        let named = self
            .jobs
            .values()
            .filter(|job| job.name == name && !job.id.is_preview() && job.job_id_at_parent().is_none());
        let candidates = named.filter(|job| !job.state.has_ended() || job.ownership.is_some());
        candidates.max_by_key(|job| (!job.state.has_ended(), job.ownership.is_some(), job.submitted_at_ms))
    }

    /// Whether another job of this name has started since the submission was decided.
    pub fn is_overtaken(&self, name: &str, submission: &OwnedSubmission) -> bool {
        let current = self.specified(name);
        current.map(|job| &job.id) != submission.after.as_ref() || current.is_some_and(|job| !job.state.has_ended())
    }

    pub(super) fn set_ownership(&mut self, id: &JobId, ownership: Option<Box<JobOwnership>>) {
        let Some(name) = self.jobs.get(id).map(|job| job.name.clone()) else { return };
        for job in self.jobs.values_mut().filter(|job| job.name == name) {
            job.ownership = ownership.clone().filter(|_| job.id == *id);
        }
    }
}
