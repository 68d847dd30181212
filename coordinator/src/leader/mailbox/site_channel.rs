//! The channel through which the leader sends a site its job list.

use crate::planner::JobPartSpec;
use ef_proto::error::Error;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::wire::generated::control::*;
use std::sync::Arc;
use tokio::sync::watch;

/// The channel from the leader to an edge site's control stream. It holds the latest list of jobs that the site should
/// run, or the error that ends the stream.
#[derive(Clone, Debug)]
pub struct SiteChannel(Arc<watch::Sender<SiteJobListUpdate>>);

/// The latest list of jobs that a site should run, or an error that ends the site's subscription.
pub type SiteJobListUpdate = Result<SiteWanted, Error>;

impl SiteChannel {
    pub fn new() -> (SiteChannel, watch::Receiver<SiteJobListUpdate>) {
        let (sender, receiver) = watch::channel(Ok(SiteWanted::default()));
        (SiteChannel(Arc::new(sender)), receiver)
    }

    /// Sends an edge site a new job list without blocking. A slow site reads only the latest list.
    pub fn send_job_list(&self, update: SiteJobListUpdate) {
        drop(self.0.send_replace(update)); // discard the previous value
    }
}

impl PartialEq for SiteChannel {
    fn eq(&self, other: &SiteChannel) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A job's whole SQL, and the parts of it that one site needs. It must be reduced to those before it is sent.
#[derive(Clone, Debug, PartialEq)]
pub struct SqlForSite {
    pub text: SiteText,
    /// Selects the site's own part. None if neither the site nor a descendant should run the job.
    pub site: Option<JobPartSpec>,
    /// The job's locations that the site or its descendants may match.
    pub locations: Vec<PlacementConstraint>,
}

impl SqlForSite {
    /// The site's own part, followed by those that its descendants may run.
    pub fn list_parts(&self) -> Vec<JobPartSpec> {
        let Some(site) = &self.site else { return Vec::new() };
        let lower_locations =
            self.locations.iter().filter(|location| location.tier.is_some_and(|tier| tier < site.here));
        [site.clone()].into_iter().chain(lower_locations.map(|location| site.for_location(location))).collect()
    }
}

/// A revision of a job that a site should run or pass on, with all that determines the site's parts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AssignedJob {
    /// The id by which sites know the job.
    pub job: String,
    pub revision: u32,
    /// The site's tier.
    pub tier: Tier,
    /// The job's locations that the site or its descendants may match.
    pub locations: Vec<PlacementConstraint>,
    /// Whether this coordinator has the job from its own parent.
    pub is_from_parent: bool,
}

impl AssignedJob {
    pub fn to_revision(&self) -> SiteRevision {
        SiteRevision { job: self.job.clone(), revision: self.revision, ..SiteRevision::default() }
    }
}
