//! Answers questions about sites, from their reports to this leader or else from their records in the decision log.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use super::states::SiteJobState;
use super::{NO_REVISION, RegisteredSite, SiteRegistry};
use crate::leader::core::leadership::Leadership;
use crate::meta::{ClusterMetadata, JobRecord, SiteRecord, TierSplit};
use ef_proto::connector::BridgeSourceOptions;
use ef_proto::ids::OperatorId;
use ef_proto::wire::generated::control::{SiteJob, SiteState};
use std::collections::BTreeMap;

/// Sites are expected to connect within this time after a new leader starts.
const RECONNECT_GRACE_MS: u64 = 60_000;

/// A read-only view of this coordinator's sites.
#[derive(Clone, Copy)]
pub struct SiteDirectory<'a> {
    registry: &'a SiteRegistry,
    pub(super) meta: &'a ClusterMetadata,
    leadership: &'a Leadership,
}

/// A child site that should run a part of a job, itself or through its own children.
pub struct JobAtSite<'a> {
    pub site: &'a str,
    pub is_offline: bool,
    /// The site's last report on the job.
    pub report: Option<&'a SiteJob>,
}

/// How many sites of all tiers should run a job, and how many of them are connected and running it.
#[derive(Default)]
pub struct JobSiteCounts {
    pub expected: u32,
    pub running: u32,
}

impl JobAtSite<'_> {
    pub(super) fn reported_state(&self) -> Option<SiteJobState> {
        self.report.map(SiteJobState::from_report)
    }
}

impl<'a> SiteDirectory<'a> {
    /// A child site as it last described itself, even if that is not committed yet.
    pub fn find_site_record(&self, name: &str) -> Option<&'a SiteRecord> {
        self.find_registered_site(name).map(|site| &site.record).or_else(|| self.meta.sites.get(name))
    }

    pub fn new(registry: &'a SiteRegistry, meta: &'a ClusterMetadata, leadership: &'a Leadership) -> Self {
        SiteDirectory { registry, meta, leadership }
    }

    /// None if the site has not connected to this leader.
    pub(super) fn find_registered_site(&self, name: &str) -> Option<&'a RegisteredSite> {
        self.registry.sites.get(name)
    }

    pub(super) fn find_last_report(&self, site: &str) -> Option<&'a SiteState> {
        self.find_registered_site(site)?.last_report.as_ref()
    }

    pub fn is_offline(&self, site: &str) -> bool {
        self.find_registered_site(site).is_none_or(|site| site.link.is_none())
    }

    /// Whether a site's last report to this leader names any job.
    pub fn has_reported_jobs(&self, site: &str) -> bool {
        self.find_last_report(site).is_some_and(|report| !report.jobs.is_empty())
    }

    /// Whether sites that were connected to an earlier leader may still be reconnecting.
    pub fn is_in_reconnect_grace_period(&self) -> bool {
        self.leadership.time_as_leader_ms() < RECONNECT_GRACE_MS
    }

    pub(super) fn last_seen_ms(&self, site: &str) -> u64 {
        match self.find_registered_site(site) {
            Some(registered) => registered.last_seen_ms,
            None => self.meta.sites.get(site).map_or(0, |record| record.seen_ms),
        }
    }

    /// The records of all sites, each updated with its last report.
    pub fn list_current_records(&self) -> BTreeMap<String, SiteRecord> {
        let mut records = self.meta.sites.clone();
        for (name, record) in &mut records {
            if let Some(report) = self.find_last_report(name) {
                record.jobs = report.jobs.clone();
                record.free_bytes = report.free_bytes;
            }
        }
        records
    }

    pub(super) fn list_sites_in_split(&self, split: &TierSplit) -> Vec<JobAtSite<'a>> {
        let mut sites = Vec::new();
        for (name, record) in self.meta.sites.iter().filter(|(name, record)| split.involves_site(name, record)) {
            let registered = self.find_registered_site(name);
            let last_report = registered.and_then(|site| site.last_report.as_ref());
            let jobs = last_report.map_or(&record.jobs, |report| &report.jobs);

            sites.push(JobAtSite {
                site: name,
                is_offline: registered.is_none_or(|site| site.link.is_none()),
                report: jobs.iter().find(|report| report.job == split.job.0),
            });
        }
        sites
    }

    /// The sites that should run operators of a job. An ended job has none.
    pub fn list_sites_of_job(&self, job: &JobRecord) -> Vec<JobAtSite<'a>> {
        match job.revision_and_split_for_sites() {
            Some((_, split)) if !job.state.has_ended() => self.list_sites_in_split(split),
            _ => Vec::new(),
        }
    }

    pub fn count_sites_of_job(&self, job: &JobRecord) -> JobSiteCounts {
        let mut counts = JobSiteCounts::default();
        for child in self.list_sites_of_job(job) {
            counts.expected += 1;
            counts.running += u32::from(!child.is_offline && child.reported_state() == Some(SiteJobState::Running));

            let (Some(registered), Some(split)) = (self.find_registered_site(child.site), &job.part) else { continue };
            let is_current = registered.is_responsive(self.leadership.last_tick_ms());
            // The child relays the reports of its own sites.
            for descendant in registered.descendants.values() {
                if let Some(report) =
                    descendant.jobs.iter().find(|report| report.job == split.job.0 && report.wanted != NO_REVISION)
                {
                    let is_running = SiteJobState::from_report(report) == SiteJobState::Running;
                    counts.expected += 1;
                    counts.running += u32::from(is_current && descendant.is_connected() && is_running);
                }
            }
        }
        counts
    }

    /// The highest SQL revision number of a job at any site. It can exceed this coordinator's if that was restored
    /// from a backup. New SQL needs a higher number, because a site ignores a revision whose number it already has.
    pub fn highest_revision_at_sites(&self, job: &JobRecord) -> u32 {
        let id_at_sites = job.part.as_ref().map_or(&job.id, |split| &split.job);
        self.registry
            .sites
            .values()
            .flat_map(RegisteredSite::reported_jobs)
            .filter(|report| report.job == id_at_sites.0)
            .map(|report| report.revision)
            .max()
            .unwrap_or_default()
    }

    /// Sets for which sites the event time of a source must wait, and for which it must not.
    pub fn fill_in_awaited_sites(&self, source: &mut BridgeSourceOptions, job: &JobRecord, operator: OperatorId) {
        source.sites = self.meta.awaited(job, operator);
        source.excluded = self.meta.excluded(job, operator);
    }
}
