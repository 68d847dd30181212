//! Sites: the child coordinators of this one. Each connects, receives the list of jobs to run, and reports their state.
//! The list is derived from [`ClusterMetadata`](crate::meta::ClusterMetadata) alone.

mod descendants;
mod job_end;
mod job_lists;
mod links;

pub(super) use job_end::reads_here;
pub(super) use job_lists::show_part;

use super::site_validation::show_below;
use super::{LeaderCore, RequestId};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse, SiteChannel};
use crate::meta::{self, JobRecord, MetaCommand};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;

type Result<T> = std::result::Result<T, Error>;

/// A site is shown as CLONED for this long after another machine has connected under its name.
const CLONE_MS: u64 = 60_000;

/// The interval at which regional sites send heartbeats. A site that misses three is shown as SILENT, but stays connected,
/// because on a slow link they may just be queued behind its rows.
pub const SITE_HEARTBEAT_MS: u64 = 4_000;

/// Sites are expected to connect within this time after the coordinator starts.
const DIAL_MS: u64 = 60_000;

/// The leader's in-memory state of its child sites: their connections and reports, and what was last sent to sites and
/// workers.
#[derive(Default)]
pub struct SiteConnections {
    known: BTreeMap<String, KnownSite>,
    /// When this process became the leader.
    pub since_ms: u64,
    /// The jobs, with their SQL revision numbers, that were last sent to edge sites.
    offered: Vec<SiteRevision>,
    /// The list of deleted sites that was last sent to workers.
    deleted: Vec<String>,
    /// Whether workers were last notified that all sites are offline.
    all_offline: bool,
    /// The releases that sites of any depth have reported.
    pub releases: BTreeMap<String, SiteRelease>,
    /// When to look for the next step of an upgrade.
    pub upgrade_due_ms: u64,
}

/// The in-memory state of a site (a child coordinator) that has connected to this leader.
struct KnownSite {
    /// The edge site's durable record, as last proposed or committed to the replicated log.
    site: meta::SiteRecord,
    link: Option<SiteChannel>,
    /// When the site last connected.
    linked_ms: u64,
    seen_ms: u64,
    /// The job list that was last sent to the site on its current connection.
    sent: Option<SiteWanted>,
    /// The site's last report.
    state: Option<SiteState>,
    /// When a different machine last tried to connect under this site's name and was refused.
    refused_ms: Option<u64>,
    /// Whether the site has sent a heartbeat on its current connection.
    sends_heartbeats: bool,
    /// The status of the site's descendants in its last report, by name.
    statuses: BTreeMap<String, Site>,
}

impl KnownSite {
    fn is_silent(&self, now: u64) -> bool {
        self.link.is_some() && self.sends_heartbeats && now > self.seen_ms + 3 * SITE_HEARTBEAT_MS
    }
}

impl SiteConnections {
    /// The jobs in a site's last report, and its free disk space.
    fn last_report<'a>(&'a self, name: &str, remembered: &'a meta::SiteRecord) -> (&'a [SiteJob], u64) {
        match self.known.get(name).and_then(|known| known.state.as_ref()) {
            Some(state) => (&state.jobs, state.free_bytes),
            None => (&remembered.jobs, remembered.free_bytes),
        }
    }

    /// The jobs in a site's last report to this leader.
    pub(super) fn reported(&self, name: &str) -> &[SiteJob] {
        self.known.get(name).and_then(|known| known.state.as_ref()).map_or(&[], |state| &state.jobs)
    }
}

impl LeaderCore {
    pub(super) fn site_request(&mut self, id: RequestId, request: LeaderRequest, now: u64) -> Result<()> {
        let response = match request {
            LeaderRequest::ListSites => LeaderResponse::Sites(self.list_sites(now)),
            LeaderRequest::DeleteSite(request) => return self.delete_site(id, request, now),
            LeaderRequest::SiteHello { hello, link } => {
                self.site_connected(hello, link, now)?;
                LeaderResponse::Done
            }
            LeaderRequest::SiteState { site, link, state } => {
                self.site_reports(&site, &link, state, now)?;
                LeaderResponse::Done
            }
            LeaderRequest::SiteText(wanted) => LeaderResponse::SiteText(self.site_text(wanted)?),
            LeaderRequest::SiteLost { site, link } => {
                self.site_lost(site, &link, now);
                LeaderResponse::Done
            }
            other => {
                return Err(Error::new(ErrorCode::Internal, format!("the request {other:?} is not about sites")));
            }
        };

        self.reply(id, Ok(response));
        Ok(())
    }

    pub(super) fn list_sites(&self, now: u64) -> ListSitesResponse {
        let jobs = self.meta.jobs.values();
        // Jobs that resume from one another share one id at edge sites. List the current one last, so that its name is used.
        let jobs = jobs.clone().chain(jobs.filter(|job| job.offered().is_some()));
        let names = jobs.filter_map(|job| Some((&job.part.as_ref()?.job.0, &job.name)));
        let names: BTreeMap<&String, &String> = names.collect();

        let show = |(name, remembered): (&String, &meta::SiteRecord)| {
            let known = self.sites.known.get(name);
            let site = known.map_or(remembered, |known| &known.site);
            let (reported, free_bytes) = self.sites.last_report(name, remembered);
            let mut jobs: BTreeMap<String, SiteJob> =
                reported.iter().map(|job| (job.job.clone(), SiteJob { wanted: 0, ..job.clone() })).collect();
            for SiteRevision { job, revision, hold, .. } in self.meta.wanted(name, site).jobs {
                let revision = if hold { 0 } else { revision };
                jobs.entry(job.clone()).or_insert_with(|| SiteJob { job, ..SiteJob::default() }).wanted = revision;
            }

            let named = jobs.into_values().map(|job| SiteJob {
                name: names.get(&job.job).map_or_else(|| job.name.clone(), |name| name.to_string()),
                ..job
            });
            let is_cloned = |known: &KnownSite| known.refused_ms.is_some_and(|refused_ms| now < refused_ms + CLONE_MS);

            Site {
                name: name.clone(),
                state: match known {
                    Some(known) if is_cloned(known) => "CLONED",
                    Some(known) if known.is_silent(now) => "SILENT",
                    Some(KnownSite { link: Some(_), .. }) => "CONNECTED",
                    _ => "AWAY",
                }
                .into(),
                tier: site.tier.name().into(),
                labels: site.labels.clone(),
                version: site.version.clone(),
                // A connected site counts as seen now, because it rarely reports while nothing changes.
                seen_at_ms: match known {
                    Some(known) if known.link.is_some() && !known.is_silent(now) => now,
                    _ => self.seen_ms(name),
                },
                jobs: named.filter(|job| self.caller.sees(&job.name)).collect(),
                free_bytes,
                tiers: site.below.iter().map(|tier| tier.name().into()).collect(),
                below: site.sites.iter().map(show_below).collect(),
                parent: String::new(),
                release: None,
                clock_offset_ms: known.and_then(|known| known.state.as_ref()).map_or(0, |state| state.clock_offset_ms),
            }
        };

        let deleted = self.meta.all_deleted_sites().into_iter().cloned().collect();
        let with_descendants = |site: Site| {
            let descendants = self.descendants(&site);
            std::iter::once(site).chain(descendants)
        };
        let mut sites: Vec<Site> = self.meta.sites.iter().map(show).flat_map(with_descendants).collect();
        descendants::remove_former_entries(&mut sites);
        if ef_proto::features::CLUSTER {
            sites.iter_mut().for_each(|site| site.release = self.site_release(&site.name));
        }
        ListSitesResponse { sites, deleted }
    }

    fn delete_site(&mut self, id: RequestId, request: DeleteSiteRequest, now: u64) -> Result<()> {
        let DeleteSiteRequest { site: name, dry_run } = request;
        let site = self.list_sites(now).sites.into_iter().find(|site| site.name == name);
        let site = site.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no site `{name}`")))?;
        if !site.parent.is_empty() {
            let message = format!("site `{name}` is a child of site `{}`: delete it there", site.parent);
            return Err(Error::new(ErrorCode::NotFound, message));
        }

        if site.state != "AWAY" {
            let message = format!(
                "site `{name}` is connected; stop EdgeFlow there first. If you cannot reach the site and it \
                 has joined with a token, `efctl revoke site {name}` locks it out"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let response = LeaderResponse::Site(Box::new(site));
        if dry_run {
            self.reply(id, Ok(response))
        } else {
            self.propose_and_reply(MetaCommand::DeleteSite { name, at_ms: now }, id, response)
        }
        Ok(())
    }

    /// All sites, each with its last report.
    pub fn known_sites(&self) -> BTreeMap<String, meta::SiteRecord> {
        let fresh = |(name, site): (&String, &meta::SiteRecord)| {
            let (jobs, free_bytes) = self.sites.last_report(name, site);
            (name.clone(), meta::SiteRecord { jobs: jobs.to_vec(), free_bytes, ..site.clone() })
        };
        self.meta.sites.iter().map(fresh).collect()
    }

    pub(super) fn is_offline(&self, name: &str) -> bool {
        self.sites.known.get(name).is_none_or(|known| known.link.is_none())
    }

    /// Whether sites that were connected to an earlier leader may still be reconnecting.
    pub(super) fn sites_may_dial(&self) -> bool {
        self.ticked_ms < self.sites.since_ms + DIAL_MS
    }

    /// When an offline site last reported.
    pub(super) fn seen_ms(&self, name: &str) -> u64 {
        let remembered = self.meta.sites.get(name).map_or(0, |site| site.seen_ms);
        self.sites.known.get(name).map_or(remembered, |known| known.seen_ms)
    }

    /// The edge sites that run part of a job, themselves or through their child sites, each with its last report on the job.
    fn sites_with<'a>(&'a self, part: &meta::TierSplit) -> impl Iterator<Item = (&'a str, Option<&'a SiteJob>)> {
        let concerned = self.meta.sites.iter().filter(|(name, site)| part.concerns(name, site));
        concerned.map(|(name, site)| {
            let (jobs, _) = self.sites.last_report(name, site);
            (name.as_str(), jobs.iter().find(|reported| reported.job == part.job.0))
        })
    }

    /// The sites that should run operators of a job, each with its last report on that job.
    pub(super) fn parts_at_sites(&self, job: &JobRecord) -> Vec<(&str, Option<&SiteJob>)> {
        let offered = job.offered().filter(|_| !job.state.has_ended());
        offered.map_or(Vec::new(), |(_, part)| self.sites_with(part).collect())
    }

    /// How many sites of all tiers should run a job, and how many of them are connected and running it.
    pub(super) fn sites_of(&self, job: &JobRecord) -> (u32, u32) {
        let parts = self.parts_at_sites(job);
        let runs = |(name, reported): &&(&str, Option<&SiteJob>)| {
            !self.is_offline(name) && reported.is_some_and(|reported| reported.state == "RUNNING")
        };
        let (below, running_below) = self.descendants_with(job, parts.iter().map(|(name, _)| *name));
        (parts.len() as u32 + below, parts.iter().filter(runs).count() as u32 + running_below)
    }
}
