//! The leader's part in `efctl apply` and in the management of sites. The rules are in `crate::apply` and `crate::upgrade_waves`.

use super::{LeaderCore, RequestId};
use crate::apply::{self, ApplyContext, ApplyStep};
use crate::leader::mailbox::{ApplyDecision, LeaderResponse, ManagementRequest};
use crate::meta::fleet::{FleetChange, upgrade_state};
use crate::meta::{JobRecord, MetaCommand};
use crate::upgrade_waves::{self, SiteObservation, stage};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{JobSpec, SiteRelease};
use std::collections::BTreeSet;

/// How often the leader compares an upgrade with the reports of the sites.
const UPGRADE_EVERY_MS: u64 = 500;

impl LeaderCore {
    /// Whether the errors of a job may quote an image that must stay here.
    fn has_withheld_errors(&self) -> bool {
        let mut plans = self.meta.jobs.values().filter_map(|job| self.plan_of(job).ok());
        plans.any(|plan| plan.operators.iter().any(|operator| plan.has_withheld_errors(operator.id)))
    }

    pub(super) fn management_request(
        &mut self,
        id: RequestId,
        request: ManagementRequest,
        now: u64,
    ) -> Result<(), Error> {
        let command = match request {
            ManagementRequest::DecideApply { owner, name, spec, pruned } => {
                let decision = self.decide_apply(&owner, &name, spec.as_deref(), &pruned, now)?;
                self.reply(id, Ok(LeaderResponse::ApplyDecision(Box::new(decision))));
                return Ok(());
            }
            ManagementRequest::OwnedJobs { owner } => {
                let is_owned = |job: &&JobRecord| job.ownership.as_ref().is_some_and(|it| it.owner == owner);
                let owned = self.meta.jobs.values().filter(is_owned).filter(|job| self.caller.sees(&job.name));
                self.reply(id, Ok(LeaderResponse::Names(owned.map(|job| job.name.clone()).collect())));
                return Ok(());
            }
            ManagementRequest::SubmitOwned { request, submission } => {
                self.check_management()?;
                return self.submit(id, *request, Some(Box::new(submission)));
            }
            ManagementRequest::Suspend { job } => {
                self.job(&job.0)?;
                self.suspend_at_checkpoint(id, &job, LeaderResponse::Done, now);
                return Ok(());
            }
            ManagementRequest::Fleet => {
                self.reply(id, Ok(LeaderResponse::Fleet(self.meta.fleet.clone().unwrap_or_default())));
                return Ok(());
            }
            ManagementRequest::HasResidencyRules => {
                // Plans do not keep the option. A mention in a comment only withholds more than is needed.
                let has_rules = |text: &String| text.to_ascii_lowercase().contains("residency.columns");
                let revisions = self.meta.jobs.values().flat_map(|job| {
                    let before = job.before.as_ref().and_then(|before| before.text.as_ref());
                    [&job.sql].into_iter().chain(job.vars.values()).chain(before.map(|text| &text.sql))
                });
                let found = { revisions }.any(has_rules) || self.has_withheld_errors();
                self.reply(id, Ok(LeaderResponse::HasResidencyRules(found)));
                return Ok(());
            }
            ManagementRequest::SiteReleases(releases) => {
                self.sites.releases.extend(releases);
                self.reply(id, Ok(LeaderResponse::Done));
                return Ok(());
            }
            ManagementRequest::Own { job, ownership } => {
                MetaCommand::Own { job: self.job(&job.0)?.id.clone(), ownership: ownership.map(Box::new) }
            }
            ManagementRequest::ChangeFleet(change) => MetaCommand::Fleet(change),
        };

        self.check_management()?;
        self.refused(&command).map_or(Ok(()), Err)?;
        self.propose_and_reply(command, id, LeaderResponse::Done);
        Ok(())
    }

    /// Admits further sites to the running upgrade, and records the outcomes that sites have reported.
    pub(super) fn advance_upgrade(&mut self, now: u64) {
        let Some(upgrade) = self.meta.fleet.as_ref().and_then(|fleet| fleet.upgrade.as_ref()) else { return };
        if now < self.sites.upgrade_due_ms {
            return;
        }

        let is_running = upgrade.state == upgrade_state::RUNNING;
        let sites = if is_running { self.list_sites(now).sites } else { Vec::new() };
        let connected: BTreeSet<&str> =
            sites.iter().filter(|site| site.is_connected()).map(|site| site.name.as_str()).collect();
        let observe = |name: &str| SiteObservation {
            is_connected: connected.contains(name),
            release: self.sites.releases.get(name),
        };
        let progress = upgrade_waves::advance(upgrade, observe);

        // A second step must not be decided before the first one is applied.
        self.sites.upgrade_due_ms = if progress.is_some() { u64::MAX } else { now + UPGRADE_EVERY_MS };
        if let Some(progress) = progress {
            self.propose(MetaCommand::Fleet(Box::new(FleetChange::AdvanceUpgrade(progress))));
        }
    }

    /// A site's release, with its stage in the latest upgrade.
    pub(super) fn site_release(&self, name: &str) -> Option<SiteRelease> {
        let reported = self.sites.releases.get(name).filter(|release| **release != SiteRelease::default());
        let upgrade = self.meta.fleet.as_ref().and_then(|fleet| fleet.upgrade.as_ref());
        let Some((upgrade, stage)) = upgrade.and_then(|upgrade| Some((upgrade, upgrade.sites.get(name)?))) else {
            return reported.cloned();
        };

        let is_over =
            upgrade.state != upgrade_state::RUNNING && [stage::PENDING, stage::ADMITTED].contains(&stage.as_str());
        // A site that was restored from an old image runs the release of that time.
        let is_outdated =
            stage == stage::DONE && self.sites.releases.get(name).is_some_and(|it| it.version != upgrade.version);
        if is_outdated {
            return self.sites.releases.get(name).cloned();
        }
        if is_over || reported.is_some_and(|release| release.upgrade == upgrade.id) {
            return reported.cloned();
        }

        let known =
            if stage == stage::DONE { Some(&upgrade.version) } else { reported.map(|release| &release.version) };
        let target = upgrade.version.clone();
        let version = known.cloned().unwrap_or_default();
        Some(SiteRelease { version, upgrade: upgrade.id.clone(), target, stage: stage.clone(), reason: String::new() })
    }

    fn check_management(&self) -> Result<(), Error> {
        if self.meta.group.members.is_empty() || self.supports(3) {
            Ok(())
        } else {
            Err(Error::new(ErrorCode::Conflict, "upgrade all coordinators first; see `efctl get coordinators`"))
        }
    }

    fn decide_apply(
        &self,
        owner: &str,
        name: &str,
        spec: Option<&JobSpec>,
        pruned: &[String],
        now: u64,
    ) -> Result<ApplyDecision, Error> {
        if self.config.alone || !self.caller.sees(name) {
            let why =
                if self.config.alone { "`efctl run` runs only its own job" } else { "the token is for other jobs" };
            return Err(Error::new(ErrorCode::Denied, format!("cannot apply `{name}`: {why}")));
        }

        let job = self.meta.specified(name);
        let owned = self
            .meta
            .jobs
            .values()
            .find(|job| job.name == name && job.ownership.as_ref().is_some_and(|it| it.owner == owner));
        let step = match (spec, owned) {
            (Some(spec), _) => apply::next_step(&ApplyContext { meta: &self.meta, owner, pruned, now }, spec),
            (None, Some(job)) if pruned.contains(&job.name) => apply::removal(job, now),
            (None, _) => ApplyStep::Done(String::new()),
        };
        Ok(ApplyDecision { step, job: job.map(|job| self.show_job(job)), text: job.map(JobRecord::text) })
    }
}
