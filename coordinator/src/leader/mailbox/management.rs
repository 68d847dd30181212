//! Requests to the leader for `efctl apply` and for the management of edge sites (the fleet).
//!
//! Like `kubectl apply`, `efctl apply` takes specifications of the desired jobs, and changes the actual jobs step by
//! step until they match. A job's owner is the name of the set of specifications that manages it.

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
    /// Submits a job and records its owner.
    SubmitOwned {
        request: Box<SubmitRequest>,
        submission: OwnedSubmission,
    },
    /// Sets or removes the owner of an existing job.
    Own {
        job: JobId,
        ownership: Option<JobOwnership>,
    },
    /// Asks for the stored state of the management of sites.
    Fleet,
    ChangeFleet(Box<FleetChange>),
    /// Asks whether any job has a table with `'residency.columns'`, whose values must not leave their tier.
    HasResidencyRules,
    /// Asks for the values of all jobs that the caller must not see.
    HiddenValues,
    /// Asks for the jobs that a child site should run or pass on.
    JobsOfSite {
        site: String,
    },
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
