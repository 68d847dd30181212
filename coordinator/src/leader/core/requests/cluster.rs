//! Requests that change the machines of the cluster: its workers, sites and coordinators.

use super::RequestHandler;
use crate::leader::core::conflicts::check_for_conflict;
use crate::leader::core::sites::SiteLinkState;
use crate::leader::core::workers::{group_regions_by_job, list_deployments_on_worker};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::MetaCommand;
use crate::meta::access::{AccessChange, member_id};
use crate::meta::group::GroupChange;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{
    CordonWorkerRequest, DeleteSiteRequest, DeleteWorkerRequest, DrainWorkerRequest, DrainWorkerResponse, Worker,
};
use ef_tls::MemberRole;

impl RequestHandler<'_> {
    /// Stops or resumes placing tasks on a worker.
    pub fn cordon_worker(&mut self, request: CordonWorkerRequest) -> Result<(), Error> {
        let worker = self.view.find_worker_id(&request.worker)?;
        let cordoned = request.cordoned;

        let response = LeaderResponse::Worker(Worker { cordoned, ..self.view.summarize_worker(&worker) });
        self.propose_unless_dry_run(MetaCommand::Cordon { worker, cordoned }, response, request.dry_run);
        Ok(())
    }

    /// Stops placing tasks on a worker, and moves its running tasks to other workers.
    pub fn drain_worker(&mut self, request: DrainWorkerRequest) -> Result<(), Error> {
        let worker = self.view.find_worker_id(&request.worker)?;
        let moves = group_regions_by_job(list_deployments_on_worker(&worker, self.view.meta));

        if let Err(message) = self.view.slot_planner().check_fits_without_worker(&moves, &worker, self.now) {
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let response = LeaderResponse::DrainWorker(DrainWorkerResponse {
            worker: Some(Worker { cordoned: true, ..self.view.summarize_worker(&worker) }),
            jobs: moves.keys().map(|job_id| job_id.0.clone()).collect(),
        });
        if request.dry_run {
            self.reply(response);
            return Ok(());
        }

        self.propose_then_reply(MetaCommand::Cordon { worker: worker.clone(), cordoned: true }, response);
        for (job, regions) in moves {
            let reason = format!("worker `{worker}` is drained");
            self.outbox.propose(MetaCommand::Move { job, at_ms: self.now, regions, reason });
        }
        Ok(())
    }

    /// Frees the name of a lost worker: revokes its certificate, and lifts its cordon.
    pub fn delete_worker(&mut self, request: &DeleteWorkerRequest) -> Result<(), Error> {
        let worker = self.view.find_worker_id(&request.worker)?;

        // Until a worker is declared lost, its tasks may still run.
        let is_lost = match self.view.workers.get(&worker) {
            Some(registered) => registered.is_lost,
            None => self.view.leadership.time_as_leader_ms() >= self.view.config.heartbeat_timeout_ms,
        };
        if !is_lost {
            let message = format!("worker `{worker}` is not lost; stop it, and wait for its heartbeat to time out");
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        if !request.dry_run
            && let Some(member) = self.view.meta.access.members.get(&member_id(MemberRole::Worker, &worker.0))
        {
            self.outbox.propose(MetaCommand::Access(Box::new(AccessChange::RevokeMember(member.clone()))));
        }

        let response = LeaderResponse::Worker(self.view.summarize_worker(&worker));
        self.propose_unless_dry_run(MetaCommand::Cordon { worker, cordoned: false }, response, request.dry_run);
        Ok(())
    }

    pub fn delete_site(&mut self, request: DeleteSiteRequest) -> Result<(), Error> {
        let DeleteSiteRequest { site: name, dry_run } = request;
        let Some(site) = self.view.list_sites(self.now).into_iter().find(|site| site.name == name) else {
            return Err(Error::new(ErrorCode::NotFound, format!("there is no site `{name}`")));
        };

        if !site.parent.is_empty() {
            let message = format!("site `{name}` is a child of site `{}`: delete it there", site.parent);
            return Err(Error::new(ErrorCode::NotFound, message));
        }
        if site.state != SiteLinkState::Offline.name() {
            let message = format!(
                "site `{name}` is connected; stop EdgeFlow there first. If you cannot reach the site and it \
                 has joined with a token, `efctl delete member --role site {name}` locks it out"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let command = MetaCommand::DeleteSite { name, at_ms: self.now };
        self.propose_unless_dry_run(command, LeaderResponse::Site(Box::new(site)), dry_run);
        Ok(())
    }

    pub fn change_coordinator_group(&mut self, change: Box<GroupChange>, dry_run: bool) -> Result<(), Error> {
        self.view.meta.group.check_group_change(&change, &self.view.meta.access)?;
        self.propose_unless_dry_run(MetaCommand::Group(change), LeaderResponse::Done, dry_run);
        Ok(())
    }

    /// Proposes a command of `efctl apply` or of the management of sites.
    pub fn propose_management_command(&mut self, command: MetaCommand) -> Result<(), Error> {
        self.view.meta.group.check_feature_level(command.feature_level())?;
        check_for_conflict(&command, self.view.meta)?;
        self.propose_then_reply(command, LeaderResponse::Done);
        Ok(())
    }
}
