//! The states of sites and of their jobs. They travel as strings, so that releases can add states.

use ef_proto::wire::generated::control::SiteJob;

/// The state of a site's connection to its parent.
#[derive(Clone, Copy)]
pub enum SiteLinkState {
    Connected,
    /// The site is connected, but its heartbeats are overdue.
    Silent,
    /// Another machine has recently tried to connect under the site's name.
    Cloned,
    Offline,
    /// The site is a descendant of a child that does not report on it.
    Unknown,
}

impl SiteLinkState {
    pub fn name(self) -> &'static str {
        match self {
            SiteLinkState::Connected => "CONNECTED",
            SiteLinkState::Silent => "SILENT",
            SiteLinkState::Cloned => "CLONED",
            SiteLinkState::Offline => "AWAY",
            SiteLinkState::Unknown => "UNKNOWN",
        }
    }
}

/// The state of a job at a site, as far as the site's parent distinguishes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SiteJobState {
    /// The job is pending, deploying or restarting, or in a state that this release does not know.
    Starting,
    Running,
    /// The job is being stopped or cancelled.
    Stopping,
    /// The parent has paused the job.
    Paused,
    Finished,
    Cancelled,
    Failed,
}

impl SiteJobState {
    pub(super) fn from_report(report: &SiteJob) -> SiteJobState {
        match report.state.as_str() {
            "RUNNING" => SiteJobState::Running,
            "STOPPING" | "CANCELLING" => SiteJobState::Stopping,
            "STOPPED" => SiteJobState::Paused,
            "FINISHED" => SiteJobState::Finished,
            "CANCELLED" => SiteJobState::Cancelled,
            "FAILED" => SiteJobState::Failed,
            _ => SiteJobState::Starting,
        }
    }

    pub(super) fn has_ended(self) -> bool {
        matches!(self, SiteJobState::Finished | SiteJobState::Cancelled | SiteJobState::Failed)
    }
}
