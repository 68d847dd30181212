//! Requests to the leader for `efctl apply` and for the management of sites.

use crate::apply::ApplyStep;
use crate::meta::fleet::FleetChange;
use crate::meta::{JobOwnership, JobRevision, OwnedSubmission};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request for `efctl apply`, or for the management of sites.
#[derive(Clone, Debug, PartialEq)]
pub enum ManagementRequest {
    /// Asks for the next step for the job with this name. Without a specification, the job is removed if it is in
    /// `pruned`.
    DecideApply {
        owner: String,
        name: String,
        spec: Option<Box<JobSpec>>,
        pruned: Arc<[String]>,
    },
    /// Ends a job at its last checkpoint.
    Suspend {
        job: JobId,
    },
    /// Asks for the names of an owner's jobs.
    OwnedJobs {
        owner: String,
    },
    SubmitOwned {
        request: Box<SubmitRequest>,
        submission: OwnedSubmission,
    },
    Own {
        job: JobId,
        ownership: Option<JobOwnership>,
    },
    Fleet,
    ChangeFleet(Box<FleetChange>),
    /// Asks whether a job has a table with `'residency.columns'`.
    HasResidencyRules,
    /// Reports which releases these sites run.
    SiteReleases(BTreeMap<String, SiteRelease>),
}

/// The next step for a specification, with the job that it refers to and that job's SQL.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyDecision {
    pub step: ApplyStep,
    pub job: Option<Job>,
    pub text: Option<JobRevision>,
}
