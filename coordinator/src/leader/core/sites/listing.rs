//! The list of sites for the API: this coordinator's children, each followed by its descendants, such as the gateways
//! of a region. The status of a descendant is relayed by the child, and kept in memory only.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use super::directory::SiteDirectory;
use super::states::SiteLinkState;
use super::{NO_REVISION, RegisteredSite};
use crate::access::ApiCaller;
use crate::meta::{DescendantSite, SiteRecord};
use ef_proto::wire::generated::control::{Site, SiteBelow, SiteJob, SiteRevision};
use std::collections::BTreeMap;

/// A site is shown as CLONED for this long after another machine has connected under its name.
const CLONE_WARNING_MS: u64 = 60_000;

/// The names of jobs, by the id that they have at sites.
type JobNames<'a> = BTreeMap<&'a String, &'a String>;

impl<'a> SiteDirectory<'a> {
    /// Lists all sites with the jobs that the caller may see, but without their releases.
    pub fn describe_all_sites(&self, caller: &ApiCaller, now: u64) -> Vec<Site> {
        let job_names = self.collect_job_names();

        let mut sites = Vec::new();
        for (name, committed) in &self.meta.sites {
            let child = self.describe_child_site(name, committed, &job_names, now);
            let descendants = self.describe_descendants(&child, committed);
            sites.push(child);
            sites.extend(descendants);
        }

        for site in &mut sites {
            site.jobs.retain(|job| caller.sees(&job.name));
        }
        remove_duplicates_of_moved_sites(&mut sites);
        sites
    }

    fn collect_job_names(&self) -> JobNames<'a> {
        let mut names = JobNames::new();
        for job in self.meta.jobs.values() {
            let Some(split) = &job.part else { continue };
            names.insert(&split.job.0, &job.name);
        }

        // Jobs that resume from one another share one id at sites. The name of the current one replaces the others.
        for job in self.meta.jobs.values().filter(|job| job.revision_and_split_for_sites().is_some()) {
            let Some(split) = &job.part else { continue };
            names.insert(&split.job.0, &job.name);
        }
        names
    }

    fn describe_child_site(&self, name: &str, committed: &SiteRecord, job_names: &JobNames<'_>, now: u64) -> Site {
        let registered = self.find_registered_site(name);
        let record = registered.map_or(committed, |site| &site.record);
        let report = self.find_last_report(name);
        let reported_jobs = report.map_or(&committed.jobs, |report| &report.jobs);
        // A connected site counts as seen now, because it rarely reports while nothing changes.
        let is_responsive = registered.is_some_and(|site| site.is_responsive(now));

        Site {
            name: name.to_string(),
            state: registered.map_or(SiteLinkState::Offline, |site| determine_link_state(site, now)).name().into(),
            tier: record.tier.name().into(),
            labels: record.labels.clone(),
            version: record.version.clone(),
            seen_at_ms: if is_responsive { now } else { self.last_seen_ms(name) },
            jobs: merge_reported_and_wanted_jobs(reported_jobs, self.meta.wanted(name, record).jobs, job_names),
            free_bytes: report.map_or(committed.free_bytes, |report| report.free_bytes),
            tiers: record.below.iter().map(|tier| tier.name().into()).collect(),
            below: record.sites.iter().map(|(name, site)| descendant_to_wire(name, site)).collect(),
            parent: String::new(),
            release: None,
            clock_offset_ms: report.map_or(0, |report| report.clock_offset_ms),
        }
    }

    fn describe_descendants(&self, child: &Site, committed: &SiteRecord) -> Vec<Site> {
        let registered = self.find_registered_site(&child.name);
        let record = registered.map_or(committed, |site| &site.record);

        let mut descendants = Vec::new();
        for (name, DescendantSite { tier, labels }) in &record.sites {
            let mut status = registered.and_then(|child| child.descendants.get(name)).cloned().unwrap_or_default();
            // A relayed status is only as recent as the last contact with the child that relays it.
            let is_unreported = status.state.is_empty();
            if is_unreported || status.is_connected() {
                status.seen_at_ms = child.seen_at_ms;
            }
            if is_unreported || !child.is_connected() {
                status.state = SiteLinkState::Unknown.name().into();
            }
            if status.parent.is_empty() {
                status.parent.clone_from(&child.name);
            }

            descendants.push(Site { name: name.clone(), tier: tier.name().into(), labels: labels.clone(), ..status });
        }
        descendants
    }
}

fn determine_link_state(site: &RegisteredSite, now: u64) -> SiteLinkState {
    if site.clone_refused_ms.is_some_and(|refused_ms| now < refused_ms + CLONE_WARNING_MS) {
        SiteLinkState::Cloned
    } else if site.has_missed_heartbeats(now) {
        SiteLinkState::Silent
    } else if site.link.is_some() {
        SiteLinkState::Connected
    } else {
        SiteLinkState::Offline
    }
}

/// Lists the jobs that a site has or should have, each with the SQL revision that it should run.
fn merge_reported_and_wanted_jobs(
    reported: &[SiteJob],
    wanted: Vec<SiteRevision>,
    job_names: &JobNames<'_>,
) -> Vec<SiteJob> {
    let mut jobs: BTreeMap<String, SiteJob> =
        reported.iter().map(|report| (report.job.clone(), SiteJob { wanted: NO_REVISION, ..report.clone() })).collect();
    for SiteRevision { job, revision, hold: is_paused, .. } in wanted {
        let entry = jobs.entry(job.clone()).or_insert_with(|| SiteJob { job, ..SiteJob::default() });
        entry.wanted = if is_paused { NO_REVISION } else { revision };
    }

    for (id, job) in &mut jobs {
        if let Some(name) = job_names.get(id) {
            job.name.clone_from(name);
        }
    }
    jobs.into_values().collect()
}

fn descendant_to_wire(name: &str, site: &DescendantSite) -> SiteBelow {
    SiteBelow { name: name.to_string(), tier: site.tier.name().into(), labels: site.labels.clone() }
}

fn is_direct_child(site: &Site) -> bool {
    site.parent.is_empty()
}

/// A site that has moved between this coordinator and one of its children is known to both. Keeps the newer entry.
fn remove_duplicates_of_moved_sites(sites: &mut Vec<Site>) {
    if sites.iter().all(is_direct_child) {
        return;
    }

    // Only a child with a nested name, such as `region/plant`, can also be another child's descendant.
    let candidates: Vec<String> = sites
        .iter()
        .filter(|site| is_direct_child(site) && site.name.contains('/'))
        .map(|site| site.name.clone())
        .collect();
    for name in candidates {
        let current_parent = sites
            .iter()
            .filter(|site| site.name == name)
            .max_by_key(|site| (site.is_connected(), site.seen_at_ms))
            .map(|site| site.parent.clone());
        sites.retain(|site| site.name != name || Some(&site.parent) == current_parent.as_ref());
    }
}
