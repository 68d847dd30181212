//! This coordinator's child sites, and which of them run parts of a job. No I/O.

use super::access::member_id;
use super::{ClusterMetadata, JobRecord, JobRevision};
use ef_proto::compact::CompactCollect;
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::placement::{PlacementConstraint, Tier, is_within};
use ef_proto::wire::generated::control::{SiteJob, SiteRevision, SiteWanted};
use ef_tls::MemberRole;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of ids retained of jobs that ran at edge sites and have been removed from the job history.
const FORGOTTEN_MAX: usize = 10_000;

/// A child coordinator (site), as it last described itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRecord {
    pub tier: Tier,
    pub labels: BTreeMap<String, String>,
    /// Those of its labels that its join token has fixed. They also hold for its descendants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub fixed_labels: BTreeMap<String, String>,
    /// The jobs that a new token or tier has taken from the site. It may still send the rows that it has read for them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_jobs: BTreeSet<JobId>,
    pub version: String,
    pub first_seen_ms: u64,
    /// When the site was last seen. Rounded down to the hour while it is connected.
    pub seen_ms: u64,
    /// An id for the latest start of the site's process. The next field, `before`, is the id of the previous start.
    pub boot: u64,
    pub before: u64,
    /// The tiers of the site's descendants.
    #[serde(default)]
    pub below: BTreeSet<Tier>,
    /// The names of the site's deleted descendants.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted: BTreeSet<String>,
    /// The edge site's jobs as of its last stored report. The next field is its free disk space at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<SiteJob>,
    #[serde(default)]
    pub free_bytes: u64,
    /// All known descendants of the site, at any depth.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, DescendantSite>,
}

/// A site (edge coordinator) that is connected to this coordinator indirectly, through another site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescendantSite {
    pub tier: Tier,
    pub labels: BTreeMap<String, String>,
}

/// How a job's operators are split across tiers, such as device, gateway and cloud.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierSplit {
    /// The id under which edge sites know the job: its id where it was submitted. A job that resumes from its savepoint
    /// keeps this id, so that the sites' rows continue in the same streams.
    pub job: JobId,
    /// The tiers that run parts of the job, lowest first. The last is the tier of the coordinator that it was submitted to.
    pub tiers: Vec<Tier>,
    /// The placement constraints that select the edge sites that run parts of the job.
    pub places: Vec<PlacementConstraint>,
    /// Whether edge sites send partial window aggregates instead of raw rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub slices: bool,
    /// A hash of the job's row streams between tiers, or 0 if unknown. The next field, `version`, is the EdgeFlow
    /// version that planned them.
    #[serde(default)]
    pub bridges: u64,
    #[serde(default)]
    pub version: String,
    /// The row streams between tiers that continue a stream of the job's previous SQL and keep its id, as in
    /// `JobPartSpec::continued`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub continued: BTreeMap<OperatorId, OperatorId>,
    /// The column names of each row stream between tiers that continues a stream of the job's previous SQL, as in
    /// `JobPartSpec::columns`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<OperatorId, Vec<String>>,
    /// Which sites send the rows of each bridge (row stream between tiers). Empty if unknown, as for jobs stored by an
    /// older version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub origins: BTreeMap<OperatorId, PlacementConstraint>,
    /// The tier that reads each bridge, unless that is the top tier.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub targets: BTreeMap<OperatorId, Tier>,
    /// For each site label that a table option refers to, the placement constraints of the tables that need it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, BTreeSet<PlacementConstraint>>,
    /// The delivery guarantees of the whole job, which no single plan of its parts shows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guarantees: Vec<ef_proto::wire::generated::control::PathGuarantee>,
}

/// Whether the operators that a job runs at sites end with the job, or are retained with their state for a job that
/// resumes from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SitePartsMode {
    /// The operators at sites run and end with the job.
    #[default]
    Follow,
    /// The job's operators at edge sites keep their state and rows for a successor job, which starts from this job's
    /// savepoint or, after a failure, its last checkpoint. At a site itself, this means that the job is paused, or
    /// pauses at the next checkpoint.
    Held,
    /// The operators at sites still belong to the earlier job whose savepoint this job started from, until this job
    /// completes a checkpoint.
    Claimed,
}

impl SitePartsMode {
    pub(super) fn follow(&self) -> bool {
        *self == SitePartsMode::Follow
    }
}

impl SiteRecord {
    /// Whether the site or a descendant would match with suitable labels, as far as its token lets it choose them. A site whose
    /// labels have changed must still send the rows that it has read.
    fn could_match(&self, name: &str, place: &PlacementConstraint) -> bool {
        // A pattern matches itself.
        let mut labels: BTreeMap<String, String> = place.selector.0.iter().cloned().collect();
        labels.extend(self.fixed_labels.clone());
        place.matches(self.tier, name, &labels) || place.may_match_descendant(self.tier, name, &self.fixed_labels)
    }
}

impl TierSplit {
    /// Whether the local job `id` is this site's part of a parent's job.
    fn is_from_above(&self, id: &JobId) -> bool {
        id.0.strip_prefix(&self.job.0).is_some_and(|rest| rest.starts_with('.'))
    }

    /// Whether the job `id` has taken over an earlier job's operators at sites.
    pub fn is_inherited(&self, id: &JobId) -> bool {
        self.job != *id && !self.is_from_above(id)
    }

    /// Whether a site runs a part of the job, or may have descendants that do.
    pub fn involves_site(&self, name: &str, site: &SiteRecord) -> bool {
        self.iter_places_of_site(name, site).next().is_some()
    }

    /// The locations whose parts a site runs, or may have to pass on to its descendants.
    pub fn iter_places_of_site(&self, name: &str, site: &SiteRecord) -> impl Iterator<Item = &PlacementConstraint> {
        self.places.iter().filter(move |place| {
            place.matches(site.tier, name, &site.labels)
                || place.may_match_descendant(site.tier, name, &site.fixed_labels)
        })
    }

    /// Whether a site may send rows over a stream of the job, for itself or a descendant.
    pub fn admits_sender(&self, name: &str, site: &SiteRecord, stream: &str) -> bool {
        let origin = self.origins.iter().find(|(bridge, _)| stream == format!("{}/{bridge}", self.job));
        let places = origin.map_or(self.places.as_slice(), |(_, place)| std::slice::from_ref(place));
        site.former_jobs.contains(&self.job) || places.iter().any(|place| site.could_match(name, place))
    }

    /// Whether a site may have run a part of this revision, whatever labels it claims now.
    pub fn may_have_involved_site(&self, name: &str, site: &SiteRecord) -> bool {
        site.former_jobs.contains(&self.job) || self.places.iter().any(|place| site.could_match(name, place))
    }

    /// Why the rows of a direct child site cannot be delivered, if they are meant for a tier between it and `here`.
    pub fn explain_undeliverable_rows(&self, name: &str, site: &SiteRecord, here: Tier) -> Option<String> {
        let sends = |place: &PlacementConstraint| {
            place.matches(site.tier, name, &site.labels)
                || site.sites.iter().any(|(name, site)| place.matches(site.tier, name, &site.labels))
        };
        let mut skipped = self.targets.iter().filter(|(_, tier)| site.tier < **tier && **tier < here);
        let (_, tier) = skipped.find(|(bridge, _)| self.origins(**bridge).iter().any(sends))?;
        Some(format!("its rows go to tier {tier}, but it has no parent in that tier, so they stay at the site"))
    }

    /// Whether tables at a site refer to a label that the site lacks. It then cannot run its part and sends no rows.
    fn lacks_label(&self, name: &str, tier: Tier, labels: &BTreeMap<String, String>) -> bool {
        let is_there = |place: &PlacementConstraint| place.matches(tier, name, labels);
        self.labels.iter().any(|(label, places)| !labels.contains_key(label) && places.iter().any(is_there))
    }

    /// The placement constraints of the sites that may send rows over `bridge`, a row stream to this coordinator.
    fn origins(&self, bridge: OperatorId) -> &[PlacementConstraint] {
        self.origins.get(&bridge).map_or(self.places.as_slice(), std::slice::from_ref)
    }
}

impl JobRecord {
    /// The revision of the job's SQL that edge sites should run. They get new SQL only after it has completed a
    /// checkpoint at this coordinator.
    pub fn sql_revision_for_sites(&self) -> JobRevision {
        let before = self.before.as_ref().and_then(|before| before.text.clone());
        before.unwrap_or_else(|| self.current_sql_revision())
    }

    /// The splits of the current revision and, while that is on trial, of the one that sites still run.
    pub fn iter_splits(&self) -> impl Iterator<Item = &TierSplit> {
        let before = self.before.as_ref().and_then(|before| before.text.as_ref()?.part.as_ref());
        self.part.iter().chain(before)
    }

    /// The SQL revision number that edge sites should run, and how that SQL is split across tiers.
    fn divided(&self) -> Option<(u32, &TierSplit)> {
        let (revision, part) = match self.before.as_ref().and_then(|before| before.text.as_ref()) {
            Some(text) => (text.revision, &text.part),
            None => (self.revision, &self.part),
        };
        Some((revision, part.as_ref()?))
    }

    /// The SQL revision number that edge sites should run, and how that SQL is split across tiers. None if sites
    /// currently have nothing to run or retain for this job.
    pub fn revision_and_split_for_sites(&self) -> Option<(u32, &TierSplit)> {
        let is_offered = match self.parts {
            SitePartsMode::Follow => !self.state.has_ended(),
            SitePartsMode::Held => true,
            SitePartsMode::Claimed => false,
        };
        self.divided().filter(|_| is_offered)
    }

    /// Builds this job's entry in the list of jobs that is sent to edge sites.
    pub fn build_site_job_list_entry(&self) -> Option<SiteRevision> {
        let (revision, part) = self.revision_and_split_for_sites()?;
        let ends = self.awaits_sites() && !self.state.has_ended();
        let hold = self.parts == SitePartsMode::Held;
        let drain = ends && self.stopping.as_ref().is_some_and(|stopping| stopping.drain);
        Some(SiteRevision { job: part.job.0.clone(), revision, drain, stop: ends && !drain, hold })
    }

    /// Whether the stopping job must first receive all rows that its edge sites have read. With a savepoint it need
    /// not: the job that resumes from the savepoint receives them.
    pub fn awaits_sites(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| stopping.flushes || !self.is_suspending())
    }

    /// Whether the job was stopped so that another job can continue with its state, here and at its sites.
    pub fn is_suspending(&self) -> bool {
        self.stopping.as_ref().is_some_and(|stopping| !stopping.drain && stopping.savepoint.is_some())
    }

    /// If this edge site runs the job for its parent coordinator, the job's id at the parent.
    pub fn job_id_at_parent(&self) -> Option<&JobId> {
        self.part.as_ref().filter(|part| part.is_from_above(&self.id)).map(|part| &part.job)
    }

    /// Whether the job's state at sites is retained for a job that starts from this savepoint.
    pub fn is_held_for(&self, savepoint: &str) -> bool {
        let of_stop = self.stopping.as_ref().and_then(|stopping| stopping.savepoint.as_deref());
        self.parts == SitePartsMode::Held && self.state.has_ended() && of_stop == Some(savepoint)
    }

    /// Whether this site runs the job for its parent, and has paused it until the parent's job resumes.
    pub fn is_paused_for_parent(&self) -> bool {
        let is_held = self.parts == SitePartsMode::Held && !self.state.has_ended();
        is_held && self.regions.is_empty() && self.pending.is_none()
    }
}

impl ClusterMetadata {
    /// Stores an edge site's record. If the site or one of its ancestors was deleted earlier, it is treated as a new site.
    pub(super) fn set_site(&mut self, name: String, site: SiteRecord) {
        self.deleted_sites.retain(|deleted| !is_within(&name, deleted));
        self.sites.insert(name, site);
    }

    pub(super) fn delete_site(&mut self, name: String, at_ms: u64) {
        let Some(site) = self.sites.remove(&name) else { return };
        if let Some(member) = self.access.members.get_mut(&member_id(MemberRole::Site, &name)) {
            member.revoked = true;
        }

        for job in self.jobs.values_mut() {
            let Some((_, part)) =
                job.revision_and_split_for_sites().filter(|(_, part)| part.involves_site(&name, &site))
            else {
                continue;
            };
            let site_report = site.jobs.iter().find(|site_report| site_report.job == part.job.0);
            if let Some(losses) = site_report.and_then(|site_report| site_report.losses.as_ref()) {
                job.deleted_losses.get_or_insert_default().add(losses);
            }
            job.append_event(at_ms, "SITE", format!("site `{name}` was deleted; event time does not wait for it"));
        }
        self.deleted_sites.insert(name);
    }

    /// All deleted sites, including those deleted by descendant coordinators.
    pub fn all_deleted_sites(&self) -> BTreeSet<&String> {
        self.sites.values().flat_map(|site| &site.deleted).chain(&self.deleted_sites).compact_collect()
    }

    /// The jobs that a site should run.
    pub fn wanted(&self, name: &str, site: &SiteRecord) -> SiteWanted {
        let concerned = |job: &&JobRecord| {
            job.revision_and_split_for_sites().is_some_and(|(_, part)| part.involves_site(name, site))
        };
        SiteWanted {
            jobs: self.jobs.values().filter(concerned).filter_map(JobRecord::build_site_job_list_entry).collect(),
            ended: Vec::new(),
        }
    }

    /// The `former_jobs` of a site that connects with the record `new`.
    pub fn list_former_jobs(&self, name: &str, previous: &SiteRecord, new: &SiteRecord) -> BTreeSet<JobId> {
        let has_other_limits = previous.tier != new.tier || previous.fixed_labels != new.fixed_labels;
        let splits = self.jobs.values().filter_map(JobRecord::revision_and_split_for_sites).map(|(_, split)| split);
        splits
            .filter(|split| {
                previous.former_jobs.contains(&split.job) || (has_other_limits && split.involves_site(name, previous))
            })
            .map(|split| split.job.clone())
            .collect()
    }

    /// Returns the ended job that edge sites know by the id `line`, if they still retain its state for a successor.
    /// None if another job has taken that state over or is about to.
    pub fn held(&self, line: &JobId) -> Option<&JobRecord> {
        let mut jobs = self.jobs.values().filter(|job| job.part.as_ref().is_some_and(|part| part.job == *line));
        let is_claimed = jobs.clone().any(|job| !job.state.has_ended());
        jobs.find(|job| job.parts == SitePartsMode::Held && !is_claimed)
    }

    /// Stops retaining an ended job's state at sites, because another job has taken it over or none will.
    pub(super) fn release(&mut self, line: &JobId) {
        for job in self.jobs.values_mut().filter(|job| job.part.as_ref().is_some_and(|part| part.job == *line)) {
            job.parts = SitePartsMode::Follow;
        }
    }

    /// The edge sites whose rows on the stream `bridge` the job's windows must wait for from the start, even while the
    /// sites are offline. If it is unknown which of several table locations sends these rows, only sites that match all
    /// of them count. A site that lacks a required label counts once it has the label.
    pub fn awaited(&self, job: &JobRecord, bridge: OperatorId) -> Vec<String> {
        let Some(part) = &job.part else { return Vec::new() };
        let places = part.origins(bridge);
        let fits = |(name, tier, labels): &(&String, Tier, &BTreeMap<String, String>)| {
            !places.is_empty()
                && places.iter().all(|place| place.matches(*tier, name, labels))
                && !part.lacks_label(name, *tier, labels)
        };
        list_sites_and_descendants(&self.sites).filter(fits).map(|(name, ..)| name.clone()).collect()
    }

    /// The edge sites that send no rows over the stream `bridge` with the job's current SQL, but may have with earlier SQL.
    pub fn excluded(&self, job: &JobRecord, bridge: OperatorId) -> Vec<String> {
        let Some(part) = job.part.as_ref().filter(|_| job.revision > 1) else { return Vec::new() };
        let places = part.origins(bridge);
        let concerned =
            list_sites_and_descendants(&self.sites).filter(|(name, tier, labels)| reach(places, name, *tier, labels));
        let concerned: BTreeSet<String> = concerned.map(|(name, ..)| name.clone()).collect();
        // Do not exclude an edge site if one of its descendants sends rows, because workers would exclude the descendants too.
        let has_below = |name: &String| {
            let below = format!("{name}/");
            concerned.range(below.clone()..).next().is_some_and(|name| name.starts_with(&below))
        };
        let excluded = list_sites_and_descendants(&self.sites).map(|(name, ..)| name);
        excluded.filter(|name| !concerned.contains(*name) && !has_below(name)).cloned().collect()
    }

    /// Whether a job that an edge site reports was ever submitted to this coordinator or forwarded by it. `job` is the
    /// job's original id, assigned where it was submitted.
    pub fn knows(&self, job: &str) -> bool {
        let has = |known: &JobRecord| known.id.0 == job || known.part.as_ref().is_some_and(|part| part.job.0 == job);
        self.jobs.values().any(has) || self.forgotten.iter().any(|forgotten| forgotten.0 == job)
    }

    /// Removes an ended job from the history. If it ran at edge sites its id is kept, so that a site that reconnects
    /// much later can still be made to end it.
    pub(super) fn forget(&mut self, job: &JobId) {
        let Some(part) = self.jobs.remove(job).and_then(|job| job.part) else { return };
        self.forgotten.push_back(part.job);
        if self.forgotten.len() > FORGOTTEN_MAX {
            self.forgotten.pop_front();
        }
    }
}

/// All known sites, including the descendants of direct child sites.
pub fn list_sites_and_descendants(
    sites: &BTreeMap<String, SiteRecord>,
) -> impl Iterator<Item = (&String, Tier, &BTreeMap<String, String>)> {
    let below = sites.values().flat_map(|site| &site.sites);
    let below = below.map(|(name, site)| (name, site.tier, &site.labels));
    sites.iter().map(|(name, site)| (name, site.tier, &site.labels)).chain(below)
}

/// Whether a site matches one of the placement constraints, or may have descendants that do.
fn reach(places: &[PlacementConstraint], name: &str, at: Tier, labels: &BTreeMap<String, String>) -> bool {
    let reaches = |place: &PlacementConstraint| {
        place.matches(at, name, labels) || place.may_match_descendant(at, name, &BTreeMap::new())
    };
    places.iter().any(reaches)
}
