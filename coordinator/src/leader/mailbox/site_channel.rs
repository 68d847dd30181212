//! The channel through which the leader sends a site its job list.

use crate::planner::JobPartSpec;
use ef_proto::error::Error;
use ef_proto::placement::PlacementConstraint;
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
