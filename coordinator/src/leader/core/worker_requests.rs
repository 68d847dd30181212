//! Handles the API requests about a worker: cordon, drain and delete.

use super::workers::FORGET_MS;
use super::{LeaderCore, RequestId};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::MetaCommand;
use crate::meta::access::{AccessChange, member_id};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::wire::generated::control::{
    CordonWorkerRequest, DeleteWorkerRequest, DrainWorkerRequest, DrainWorkerResponse,
};
use ef_tls::MemberRole;
use std::collections::BTreeMap;

type Result<T> = std::result::Result<T, Error>;

impl LeaderCore {
    pub(super) fn worker(&self, named: &str) -> Result<WorkerId> {
        let id = WorkerId(named.to_string());
        if self.workers.known.contains_key(&id)
            || self.meta.cordoned.contains(&id)
            || self.missing_workers().any(|missing| missing == id)
        {
            return Ok(id);
        }
        let known: Vec<String> = self.workers.known.keys().map(|id| format!("`{id}`")).collect();
        let known = if known.is_empty() { "none is known".into() } else { format!("there are {}", known.join(", ")) };
        Err(Error::new(ErrorCode::NotFound, format!("there is no worker `{named}`; {known}")))
    }

    pub(super) fn cordon(&mut self, id: RequestId, request: CordonWorkerRequest) -> Result<()> {
        let worker = self.worker(&request.worker)?;
        let mut shown = self.show_worker(&worker);
        shown.cordoned = request.cordoned;
        if request.dry_run {
            self.reply(id, Ok(LeaderResponse::Worker(shown)));
            return Ok(());
        }
        let command = MetaCommand::Cordon { worker, cordoned: request.cordoned };
        self.propose_and_reply(command, id, LeaderResponse::Worker(shown));
        Ok(())
    }

    /// Drains a worker: stops placing tasks on it, and moves its running tasks to other workers.
    pub(super) fn drain(&mut self, id: RequestId, request: DrainWorkerRequest, now: u64) -> Result<()> {
        let worker = self.worker(&request.worker)?;
        let mut moves: BTreeMap<JobId, Vec<u32>> = BTreeMap::new();
        for (job, region) in self.regions_on(&worker) {
            moves.entry(job).or_default().push(region);
        }

        for (job, regions) in &moves {
            let Some(run) = self.runs.get(job) else { continue };
            let mut views = self.worker_views(Some((job, regions)));
            views.retain(|view| view.id != worker);
            self.exclude_workers(job, &mut views, |run| run.scheduling.is_isolated);

            for region in regions {
                let tasks: Vec<_> = run.tasks.in_region(*region).collect();
                if let Err(crate::scheduler::PlacementError(reason)) =
                    crate::scheduler::place(&tasks, &views, &BTreeMap::new())
                {
                    let message = format!("job `{job}` would not fit on the other workers: {reason}");
                    return Err(Error::new(ErrorCode::Conflict, message));
                }
            }
        }

        let mut shown = self.show_worker(&worker);
        shown.cordoned = true;
        let jobs = moves.keys().map(|job| job.0.clone()).collect();
        let response = LeaderResponse::DrainWorker(DrainWorkerResponse { worker: Some(shown), jobs });
        if request.dry_run {
            self.reply(id, Ok(response));
            return Ok(());
        }

        self.propose_and_reply(MetaCommand::Cordon { worker: worker.clone(), cordoned: true }, id, response);
        for (job, regions) in moves {
            let reason = format!("worker `{worker}` is drained");
            self.propose(MetaCommand::Move { job, at_ms: now, regions, reason });
        }
        Ok(())
    }

    /// Forgets a lost worker, and frees its name.
    pub(super) fn delete_worker(&mut self, id: RequestId, request: DeleteWorkerRequest) -> Result<()> {
        let worker = self.worker(&request.worker)?;
        // Until a worker is declared lost, its tasks may still run.
        let may_reconnect = self.ticked_ms.saturating_sub(self.sites.since_ms) < self.config.heartbeat_timeout_ms;
        if self.workers.known.get(&worker).map_or(may_reconnect, |known| !known.lost) {
            let message = format!("worker `{worker}` is not lost; stop it, and wait for its heartbeat to time out");
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let response = LeaderResponse::Worker(self.show_worker(&worker));
        if request.dry_run {
            self.reply(id, Ok(response));
            return Ok(());
        }

        self.workers.known.remove(&worker);
        if let Some(member) = self.meta.access.members.get(&member_id(MemberRole::Worker, &worker.0)).cloned() {
            self.propose(MetaCommand::Access(Box::new(AccessChange::RevokeMember(member))));
        }

        self.propose_and_reply(MetaCommand::Cordon { worker, cordoned: false }, id, response);
        Ok(())
    }

    /// The workers that have a certificate, but have not connected to this leader in time. They count as lost.
    pub(super) fn missing_workers(&self) -> impl Iterator<Item = WorkerId> {
        let led_ms = self.ticked_ms.saturating_sub(self.sites.since_ms);
        let is_due = (self.config.heartbeat_timeout_ms..FORGET_MS).contains(&led_ms);
        let members = self.meta.access.members.values().filter(move |member| {
            // A worker that has joined under this leader is about to connect.
            is_due && member.role == MemberRole::Worker && !member.revoked && member.issued_at_ms < self.sites.since_ms
        });
        members.map(|member| WorkerId(member.name.clone())).filter(|id| !self.workers.known.contains_key(id))
    }
}
