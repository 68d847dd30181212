//! The jobs that sites should run: the job lists sent to sites, and the SQL that they fetch.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it. A revision is a numbered
//! version of a job's SQL.

use super::states::SiteJobState;
use super::{RegisteredSite, SiteRegistry};
use crate::leader::core::config::LeaderConfig;
use crate::leader::core::effects::{LeaderEffect, RequestId};
use crate::leader::core::outbox::Outbox;
use crate::leader::core::tier_split::{choose_tier_split, tier_split_to_wire};
use crate::leader::mailbox::SqlForSite;
use crate::meta::{ClusterMetadata, JobRecord, JobRevision, JobState, SiteRecord, hex};
use crate::planner::JobPartSpec;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{SiteJob, SiteRevision, SiteText, SiteWanted, SubmitRequest};
use std::collections::{BTreeMap, BTreeSet};

impl SiteRegistry {
    /// Called after each committed log entry.
    pub fn send_changed_job_lists(&mut self, meta: &ClusterMetadata, outbox: &mut Outbox) {
        if self.sites.is_empty() {
            return;
        }

        let offered_jobs: Vec<SiteRevision> =
            meta.jobs.values().filter_map(JobRecord::build_site_job_list_entry).collect();
        if offered_jobs != self.offered_jobs {
            self.offered_jobs = offered_jobs;
            for (name, site) in &mut self.sites {
                site.send_job_list_if_changed(name, meta, outbox);
            }
        }
    }
}

impl RegisteredSite {
    pub(super) fn send_job_list_if_changed(&mut self, name: &str, meta: &ClusterMetadata, outbox: &mut Outbox) {
        let Some(link) = self.link.clone() else { return };

        let job_list = self.build_job_list(name, meta);
        if self.sent_job_list.as_ref() != Some(&job_list) {
            self.sent_job_list = Some(job_list.clone());
            outbox.push(LeaderEffect::SendToSite { channel: link, update: Ok(job_list) });
        }
    }

    /// The jobs that the site should run, and what it should do with the other jobs of this coordinator that it has.
    fn build_job_list(&self, name: &str, meta: &ClusterMetadata) -> SiteWanted {
        let mut job_list = meta.wanted(name, &self.record);
        let mut draining = BTreeMap::new();
        let mut ended = BTreeSet::new();

        for report in self.reported_jobs() {
            let is_wanted = job_list.jobs.iter().any(|wanted| wanted.job == report.job);
            if is_wanted || !meta.knows(&report.job) {
                continue;
            }

            if let Some(entry) = build_entry_to_drain_job(report, meta) {
                draining.insert(report.job.clone(), entry);
            } else {
                ended.insert(report.job.clone());
            }
        }

        job_list.ended = ended.into_iter().filter(|job| !draining.contains_key(job)).collect();
        job_list.jobs.extend(draining.into_values());
        job_list
    }
}

/// If a site's labels have changed so that it should no longer run a job, it first sends the rows that it has already
/// read. None if the job has ended here or there, or has other SQL by now.
fn build_entry_to_drain_job(report: &SiteJob, meta: &ClusterMetadata) -> Option<SiteRevision> {
    let offered = meta
        .jobs
        .values()
        .filter_map(JobRecord::build_site_job_list_entry)
        .find(|offered| offered.job == report.job)?;
    if offered.revision != report.revision || SiteJobState::from_report(report).has_ended() {
        return None;
    }
    let is_stopping_or_paused = offered.stop || offered.hold;
    Some(SiteRevision { drain: !is_stopping_or_paused, ..offered })
}

/// Returns the SQL of a job revision. It omits the parallelism used here: each site uses what the SQL sets, or 1.
pub fn find_sql_for_site(
    wanted: SiteRevision,
    name: &str,
    site: Option<&SiteRecord>,
    meta: &ClusterMetadata,
) -> Result<SqlForSite, Error> {
    let SiteRevision { job: id, revision, .. } = wanted;
    let (job, split) = meta
        .jobs
        .values()
        .find_map(|job| {
            let (offered, split) = job.revision_and_split_for_sites()?;
            (offered == revision && split.job.0 == id).then_some((job, split))
        })
        .ok_or_else(|| Error::new(ErrorCode::NotFound, format!("job `{id}` no longer has revision {revision}")))?;

    // Allow dropping state at the site: the coordinator that the user submitted the SQL to has already checked
    // state compatibility.
    let request =
        SubmitRequest { allow_non_restored_state: true, ..build_submit_request(job, job.sql_revision_for_sites())? };
    let locations: Vec<_> = site.iter().flat_map(|site| split.iter_places_of_site(name, site)).cloned().collect();
    let site = site.filter(|_| !locations.is_empty()).map(|site| JobPartSpec {
        job: id.clone(),
        tiers: split.tiers.clone(),
        here: site.tier,
        site: name.into(),
        labels: site.labels.clone(),
        slices: split.slices,
        continued: split.continued.clone(),
        columns: split.columns.clone(),
    });
    Ok(SqlForSite { text: SiteText { job: id, revision, request: Some(request) }, site, locations })
}

/// Replans jobs that have never run and wait for workers in a tier (such as gateway) in which a site has now
/// connected, so that the site runs that part.
pub fn replan_pending_jobs_for_new_sites<'a>(
    jobs: impl IntoIterator<Item = &'a JobRecord>,
    meta: &ClusterMetadata,
    config: &LeaderConfig,
    outbox: &mut Outbox,
) {
    for job in jobs {
        let awaits_first_deployment = job.state == JobState::Pending && !job.has_run();
        let is_split_already = job.part.is_some();
        let is_changing = job.pending.is_some();
        if !awaits_first_deployment || is_split_already || is_changing {
            continue;
        }
        let Some(split) = choose_tier_split(&job.id, None, meta, config) else { continue };
        let Ok(plan) = Plan::decode(&job.plan) else { continue };

        let has_operators_for_sites = plan
            .operators
            .iter()
            .filter_map(|operator| operator.constraint.tier)
            .any(|tier| tier != split.here && split.tiers.contains(&tier));
        if has_operators_for_sites && let Ok(request) = build_submit_request(job, job.current_sql_revision()) {
            outbox.push(LeaderEffect::Replace {
                id: RequestId::INTERNAL,
                job: job.id.clone(),
                request: SubmitRequest { parallelism: job.parallelism, ..request },
                manifest: None,
                part_spec: Some(split),
            });
        }
    }
}

fn build_submit_request(job: &JobRecord, revision: JobRevision) -> Result<SubmitRequest, Error> {
    let mut models = BTreeMap::new();
    for (path, encoded) in revision.models {
        let Some(model) = hex::decode(&encoded) else {
            return Err(Error::corrupt(format!("a model of job `{}` cannot be decoded", job.id)));
        };
        models.insert(path, model);
    }

    Ok(SubmitRequest {
        name: job.name.clone(),
        models,
        sql: revision.sql,
        vars: revision.vars,
        part: revision.part.as_ref().map(tier_split_to_wire),
        ..SubmitRequest::default()
    })
}
