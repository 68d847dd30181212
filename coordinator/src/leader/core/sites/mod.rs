//! Sites: the child coordinators of this one. Each connects, receives the list of jobs to run, and reports their state.
//! The list is derived from [`ClusterMetadata`](crate::meta::ClusterMetadata) alone.
//!
//! [`SiteRegistry`] holds the connections and reports. [`SiteDirectory`] answers questions about them.

mod directory;
mod job_end;
mod job_lists;
mod links;
mod listing;
mod losses;
mod stalls;
mod states;
mod validation;

pub use directory::SiteDirectory;
pub use job_end::{SiteSelection, format_site_names};
pub use job_lists::{find_sql_for_site, replan_pending_jobs_for_new_sites};
pub use states::SiteLinkState;
pub use validation::validate_site_hello;

use crate::leader::mailbox::SiteChannel;
use crate::meta::SiteRecord;
use ef_proto::wire::generated::control::{Site, SiteJob, SiteRevision, SiteState, SiteWanted};
use std::collections::BTreeMap;

/// The interval at which regional sites send heartbeats. A site that misses three is shown as SILENT, but stays
/// connected, because on a slow link they may just be queued behind its rows.
pub const SITE_HEARTBEAT_MS: u64 = 4_000;

/// The `wanted` SQL revision in the status of a job that the site should not run.
const NO_REVISION: u32 = 0;

/// The leader's in-memory state of its child sites: their connections and reports, and what was last sent to sites and
/// workers.
#[derive(Default)]
pub struct SiteRegistry {
    sites: BTreeMap<String, RegisteredSite>,
    /// The jobs, with their SQL revision numbers, that were last sent to sites.
    offered_jobs: Vec<SiteRevision>,
    /// The list of deleted sites that was last sent to workers.
    announced_deleted: Vec<String>,
    /// Whether workers were last notified that all sites are offline.
    announced_all_offline: bool,
}

/// A site that has connected to this leader.
struct RegisteredSite {
    /// The site's durable record, as last proposed or committed to the replicated log.
    record: SiteRecord,
    /// None while the site is offline.
    link: Option<SiteChannel>,
    connected_ms: u64,
    last_seen_ms: u64,
    /// The job list that was last sent to the site on its current connection.
    sent_job_list: Option<SiteWanted>,
    last_report: Option<SiteState>,
    /// When a different machine last tried to connect under this site's name and was refused.
    clone_refused_ms: Option<u64>,
    /// Whether the site has sent a heartbeat on its current connection.
    sends_heartbeats: bool,
    /// The status of the site's own descendants in its last report, by name.
    descendants: BTreeMap<String, Site>,
}

impl RegisteredSite {
    fn has_missed_heartbeats(&self, now: u64) -> bool {
        self.link.is_some() && self.sends_heartbeats && now > self.last_seen_ms + 3 * SITE_HEARTBEAT_MS
    }

    /// If so, the statuses of the site's descendants are current.
    fn is_responsive(&self, now: u64) -> bool {
        self.link.is_some() && !self.has_missed_heartbeats(now)
    }

    fn reported_jobs(&self) -> &[SiteJob] {
        self.last_report.as_ref().map_or(&[], |report| &report.jobs)
    }
}
