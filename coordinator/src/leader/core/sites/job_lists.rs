//! The jobs that sites should run: the job lists sent to sites, and the SQL that they fetch.

use super::super::{LeaderCore, LeaderEffect, RequestId};
use super::Result;
use crate::meta::{self, JobRecord, JobRevision, JobState, hex};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::job_state::has_ended;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{Part, SiteJob, SiteRevision, SiteText, SubmitRequest};
use std::collections::{BTreeMap, BTreeSet};

impl LeaderCore {
    /// Sends edge sites new job lists if the jobs that they should run have changed. Called after each committed log entry.
    pub(in super::super) fn notify_sites(&mut self) {
        if self.sites.known.is_empty() {
            return;
        }
        let offered: Vec<SiteRevision> = self.meta.jobs.values().filter_map(JobRecord::told).collect();
        if offered != self.sites.offered {
            self.sites.offered = offered;
            let names: Vec<String> = self.sites.known.keys().cloned().collect();
            names.iter().for_each(|name| self.notify_site(name));
        }
    }

    pub(super) fn notify_site(&mut self, name: &str) {
        let Some(known) = self.sites.known.get_mut(name) else { return };
        let Some(link) = known.link.clone() else { return };
        let mut wanted = self.meta.wanted(name, &known.site);
        let is_wanted = |job: &str| wanted.jobs.iter().any(|wanted| wanted.job == job);
        let reported = known.state.iter().flat_map(|state| &state.jobs);
        let unwanted = reported.filter(|reported| !is_wanted(&reported.job) && self.meta.knows(&reported.job));
        let leaves = |reported: &SiteJob| {
            let told = self.meta.jobs.values().filter_map(JobRecord::told).find(|told| told.job == reported.job)?;
            let is_same = told.revision == reported.revision && !has_ended(&reported.state);
            is_same.then_some(SiteRevision { drain: !told.stop && !told.hold, ..told })
        };

        // If an edge site's labels have changed so that it should no longer run a job, it first sends the rows that it
        // has already read for that job.
        let mut left = BTreeMap::new();
        let mut ended = BTreeSet::new();
        for reported in unwanted {
            match leaves(reported) {
                Some(told) => drop(left.insert(reported.job.clone(), told)),
                None => drop(ended.insert(reported.job.clone())),
            }
        }

        wanted.ended = ended.into_iter().filter(|job| !left.contains_key(job)).collect();
        wanted.jobs.extend(left.into_values());
        if known.sent.as_ref() != Some(&wanted) {
            known.sent = Some(wanted.clone());
            self.out.push(LeaderEffect::Tell { link, told: Ok(wanted) });
        }
    }

    /// Returns the SQL of a job revision for a site. It omits the parallelism used here: each site uses what the SQL sets, or 1.
    pub(super) fn site_text(&self, wanted: SiteRevision) -> Result<SiteText> {
        let SiteRevision { job: id, revision, .. } = wanted;
        let of = |job: &&JobRecord| job.offered().is_some_and(|(number, part)| number == revision && part.job.0 == id);
        let missing = || Error::new(ErrorCode::NotFound, format!("job `{id}` no longer has revision {revision}"));
        let job = self.meta.jobs.values().find(of).ok_or_else(missing)?;
        // Allow dropping state at the site: the coordinator that the user submitted the SQL to has already checked
        // state compatibility.
        let request = SubmitRequest { allow_non_restored_state: true, ..request_of(job, job.settled())? };
        Ok(SiteText { job: id, revision, request: Some(request) })
    }

    /// Replans jobs that have never run and wait for workers in a tier (such as gateway) in which an edge site has now
    /// connected, so that the site runs that part.
    pub(in super::super) fn divide_waiting(&mut self) {
        let waits = |job: &&JobRecord| {
            job.state == JobState::Pending && job.part.is_none() && job.pending.is_none() && !job.has_run()
        };
        let waiting: Vec<JobRecord> = self.meta.jobs.values().filter(waits).cloned().collect();

        for job in waiting {
            let (Ok(Some(cut)), Ok(plan)) = (self.cut(&job.id, None, None), Plan::decode(&job.plan)) else { continue };
            let below = |tier: Tier| tier != cut.here && cut.tiers.contains(&tier);
            if let Ok(request) = request_of(&job, job.text())
                && plan.operators.iter().any(|op| op.constraint.tier.is_some_and(below))
            {
                let request = SubmitRequest { parallelism: job.parallelism, ..request };
                let id = RequestId::INTERNAL;
                let job = job.id;
                let cut = Some(cut);
                self.out.push(LeaderEffect::Replace { id, job, request, manifest: None, cut });
            }
        }
    }

    /// The highest SQL revision number of a job at any edge site. It can exceed this coordinator's if that was restored
    /// from a backup. New SQL needs a higher number, because a site ignores a revision whose number it already has.
    pub(in super::super) fn revision_at_sites(&self, job: &JobRecord) -> u32 {
        let id = job.part.as_ref().map_or(&job.id, |part| &part.job);
        let reported = self.sites.known.values().filter_map(|known| known.state.as_ref()).flat_map(|state| &state.jobs);
        reported.filter(|reported| reported.job == id.0).map(|reported| reported.revision).max().unwrap_or_default()
    }
}

fn request_of(job: &JobRecord, text: JobRevision) -> Result<SubmitRequest> {
    let damaged = || Error::corrupt(format!("a model of job `{}` cannot be decoded", job.id));
    let read = |(path, model): (&String, &String)| Ok((path.clone(), hex::decode(model).ok_or_else(damaged)?));
    Ok(SubmitRequest {
        name: job.name.clone(),
        models: text.models.iter().map(read).collect::<Result<_>>()?,
        sql: text.sql,
        vars: text.vars,
        part: text.part.as_ref().map(show_part),
        ..SubmitRequest::default()
    })
}

pub(in super::super) fn show_part(part: &meta::TierSplit) -> Part {
    let tiers = part.tiers.iter().map(|tier| tier.name().into()).collect();
    let slices = part.slices;
    let bridges = part.bridges;
    let version = part.version.clone();
    let continued = part.continued.iter().map(|(new, old)| (new.0, old.0)).collect();
    let columns = part.columns.iter().map(|(id, names)| (id.0, names.join(" "))).collect();
    Part { job: part.job.0.clone(), tiers, slices, bridges, version, continued, columns }
}
