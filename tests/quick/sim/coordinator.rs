//! Simulates the coordinator's process: the real state machine over a log whose entries become durable in order, with a
//! delay. A crash loses the entries that were not durable, and the acknowledgements of durable ones that were still
//! pending.

use super::net::worker_number;
use super::store::SimStoreResult;
use super::world::{HEARTBEAT_MS, SimCluster, SimEvent, TIMEOUT_MS};
use crate::note;
use ef_coordinator::leader::rules::{self, LeaderConfig, LeaderCore, LeaderEffect, ProposalId, RequestId};
use ef_coordinator::leader::{InsightQuery, InsightResponse, LeaderRequest, LeaderResponse, SessionId};
use ef_coordinator::meta::{ClusterMetadata, MetaCommand, OwnedSubmission};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::{self, CoordinatorMessage, CoordinatorMessageBody, WorkerMessage};
use ef_proto::wire::generated::control::Finding;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// An event for the simulated coordinator process.
pub enum SimCoordinatorEvent {
    Tick,
    /// The simulated disk has written some entries of the coordinator's metadata log.
    Written,
    Applied {
        id: ProposalId,
        command: Box<MetaCommand>,
    },
    Lead,
    Report {
        link: u64,
        report: Box<WorkerMessage>,
    },
    Down {
        link: u64,
    },
    Answer {
        work: u64,
        answered: SimStoreResult,
    },
    /// Background work has finished.
    Done(Box<rules::LeaderEvent>),
    Ask {
        id: RequestId,
        request: Box<LeaderRequest>,
    },
}

/// The simulated coordinator process: the real leader state machine over a simulated metadata log.
#[derive(Default)]
pub struct SimCoordinator {
    pub up: bool,
    pub life: u64,
    pub frozen: bool,
    pub stash: VecDeque<SimEvent>,
    core: Option<LeaderCore>,
    term: u64,
    /// The durable log entries, including those not yet acknowledged to the state machine.
    log: Vec<MetaCommand>,
    /// The metadata that results from applying the durable log.
    truth: ClusterMetadata,
    /// A metadata snapshot, with the number of log entries that it covers.
    snapshot: Option<(usize, Vec<u8>)>,
    proposed: VecDeque<(ProposalId, MetaCommand)>,
    writing: bool,
    applied_ms: u64,
    pub works: BTreeMap<u64, super::work::SimBackgroundWork>,
    pub sweeping: BTreeSet<JobId>,
    /// For each job: the highest checkpoint epoch triggered so far, and which start of the coordinator process triggered it.
    triggered: BTreeMap<JobId, (Epoch, u64)>,
    /// The log does not begin with empty metadata, so a start needs the snapshot.
    is_restored: bool,
    /// Since when the process has been running and leading.
    pub leading_since_ms: Option<u64>,
    /// The owners of the submissions that are being planned.
    pub owners: BTreeMap<RequestId, Box<OwnedSubmission>>,
}

impl SimCoordinator {
    pub fn truth(&self) -> &ClusterMetadata {
        &self.truth
    }

    /// The running coordinator's in-memory metadata, which may lag behind the durable log.
    pub fn knows(&self) -> Option<&ClusterMetadata> {
        self.core.as_ref().map(LeaderCore::meta)
    }

    pub fn replace_log(&mut self, meta: ClusterMetadata) {
        self.log.clear();
        self.snapshot = Some((0, meta.encode()));
        self.truth = meta;
        self.is_restored = true;
    }

    /// The findings of `efctl why`.
    pub fn list_findings(&mut self, now: u64) -> Option<Vec<Finding>> {
        let request = LeaderRequest::Look(InsightQuery::Overview);
        let effect = self.core.as_mut()?.step(rules::LeaderEvent::Request { id: RequestId(0), request }, now).pop()?;
        let LeaderEffect::Reply { result: Ok(LeaderResponse::Seen(seen)), .. } = effect else { return None };
        let InsightResponse::Overview(overview) = *seen else { return None };
        Some(overview.findings?.findings)
    }
}

impl SimCluster {
    pub fn start_coordinator(&mut self) {
        let config = LeaderConfig {
            heartbeat_interval_ms: HEARTBEAT_MS,
            heartbeat_timeout_ms: TIMEOUT_MS,
            skip_fence: self.options.bugs.skip_fence,
            reuse_epoch: self.options.bugs.reuse_epoch,
            ..LeaderConfig::new("state")
        };
        let (now, seed) = (self.now, self.seed());
        let from_snapshot = self.chance(0.5) || self.coordinator.is_restored;
        let coordinator = &mut self.coordinator;
        coordinator.life += 1;
        coordinator.term += 1;
        (coordinator.up, coordinator.frozen) = (true, false);
        let mut core = LeaderCore::new(config, SmallRng::seed_from_u64(seed), now);
        let mut from = 0;
        let mut silent = true;
        if let (true, Some((upto, bytes))) = (from_snapshot, &coordinator.snapshot) {
            from = *upto;
            let meta = ClusterMetadata::decode(bytes).expect("encoded by the same");
            silent &= core.step(rules::LeaderEvent::Restored(Box::new(meta)), now).is_empty();
        }
        for command in &coordinator.log[from..] {
            let event = rules::LeaderEvent::Applied { id: ProposalId(0), command: command.clone() };
            silent &= core.step(event, now).is_empty();
        }
        let same = core.meta() == &coordinator.truth;
        coordinator.core = Some(core);
        note!(self, "the coordinator starts, term {}", self.coordinator.term);
        if !(silent && same) {
            self.fail("a replay has effects, or gives another state");
        }
        let after = self.between(20, 400);
        self.send_to_coordinator(after, SimCoordinatorEvent::Lead);
        self.send_to_coordinator(1, SimCoordinatorEvent::Tick);
    }

    pub fn kill_coordinator(&mut self) {
        note!(self, "the coordinator is killed");
        // Some entries reached the disk before the crash, but were not acknowledged.
        let written = self.coordinator.proposed.len() as u64;
        let written = self.between(0, written);
        for _ in 0..written {
            self.write_one();
        }
        if self.options.bugs.lying_log {
            let lost = self.between(0, 3) as usize;
            let kept = self.coordinator.log.len().saturating_sub(lost);
            self.coordinator.log.truncate(kept);
            self.coordinator.snapshot = None;
            self.coordinator.truth = ClusterMetadata::default();
            for command in self.coordinator.log.clone() {
                self.coordinator.truth.apply(command);
            }
        }
        let coordinator = &mut self.coordinator;
        coordinator.life += 1;
        (coordinator.up, coordinator.frozen, coordinator.writing) = (false, false, false);
        coordinator.core = None;
        coordinator.leading_since_ms = None;
        coordinator.proposed.clear();
        coordinator.stash.clear();
        coordinator.works.clear();
        coordinator.sweeping.clear();
        coordinator.applied_ms = 0;
        let links: Vec<u64> = self.links.iter().filter(|(_, link)| !link.cut).map(|(id, _)| *id).collect();
        let quick = self.chance(0.8);
        links.into_iter().for_each(|link| self.cut_link(link, quick));
    }

    pub fn thaw_coordinator(&mut self) {
        if !std::mem::replace(&mut self.coordinator.frozen, false) {
            return;
        }
        note!(self, "the coordinator goes on");
        self.coordinator.leading_since_ms = self.coordinator.leading_since_ms.and(Some(self.now));
        for event in std::mem::take(&mut self.coordinator.stash) {
            self.handle(event);
        }
    }

    pub fn coordinator_hears(&mut self, what: SimCoordinatorEvent) {
        match what {
            SimCoordinatorEvent::Tick => {
                self.step_core(rules::LeaderEvent::Tick);
                let every = self.weather.tick_ms;
                self.send_to_coordinator(every, SimCoordinatorEvent::Tick);
            }
            SimCoordinatorEvent::Written => {
                self.coordinator.writing = false;
                let waiting = self.coordinator.proposed.len() as u64;
                let written = self.between(1, waiting);
                for _ in 0..written {
                    let Some((id, command)) = self.write_one() else { break };
                    let delay = self.weather.log_ms / 2;
                    let at = self.now + self.between(0, delay);
                    self.coordinator.applied_ms = self.coordinator.applied_ms.max(at);
                    let after = self.coordinator.applied_ms - self.now;
                    self.send_to_coordinator(after, SimCoordinatorEvent::Applied { id, command: Box::new(command) });
                }
                self.write_soon();
            }
            SimCoordinatorEvent::Applied { id, command } => {
                self.step_core(rules::LeaderEvent::Applied { id, command: *command });
            }
            SimCoordinatorEvent::Lead => {
                self.coordinator.leading_since_ms = Some(self.now);
                let term = self.coordinator.term;
                self.step_core(rules::LeaderEvent::BecameLeader { term });
            }
            SimCoordinatorEvent::Report { link, report } => self.hears_report(link, *report),
            SimCoordinatorEvent::Down { link } => {
                let Some(found) = self.links.get_mut(&link) else { return };
                found.open = false;
                if found.greeted && !std::mem::replace(&mut found.ended, true) {
                    let worker = self.workers[found.worker].id.clone();
                    self.step_core(rules::LeaderEvent::Disconnected { worker, session: SessionId(link) });
                }
            }
            SimCoordinatorEvent::Answer { work, answered } => self.work(work, answered),
            SimCoordinatorEvent::Done(event) => self.step_core(*event),
            SimCoordinatorEvent::Ask { id, request } => {
                self.step_core(rules::LeaderEvent::Request { id, request: *request });
            }
        }
    }

    fn hears_report(&mut self, id: u64, report: WorkerMessage) {
        let Some(link) = self.links.get_mut(&id).filter(|link| !link.cut) else { return };
        let (session, worker) = (SessionId(id), link.worker);
        match report {
            WorkerMessage::Hello(hello) => {
                (link.open, link.greeted) = (true, true);
                self.step_core(rules::LeaderEvent::Connected { session, hello });
            }
            report if link.open => {
                let worker = self.workers[worker].id.clone();
                self.step_core(rules::LeaderEvent::Report { worker, session, report });
            }
            _ => {}
        }
    }

    fn write_soon(&mut self) {
        if self.coordinator.writing || self.coordinator.proposed.is_empty() {
            return;
        }
        self.coordinator.writing = true;
        let (usual, stalls) = (self.weather.log_ms, self.weather.log_stalls);
        let after = if self.chance(stalls) { self.between(100, 1_500) } else { self.between(1, usual) };
        self.send_to_coordinator(after, SimCoordinatorEvent::Written);
    }

    /// Makes the next proposed entry durable.
    fn write_one(&mut self) -> Option<(ProposalId, MetaCommand)> {
        let (id, command) = self.coordinator.proposed.pop_front()?;
        let command = if self.chance(0.1) {
            let json = serde_json::to_vec(&command).expect("plain data");
            serde_json::from_slice(&json).expect("reads back")
        } else {
            command
        };
        note!(self, "log: {}", shown(&command));
        self.coordinator.log.push(command.clone());
        self.coordinator.truth.apply(command.clone());
        if self.chance(0.03) {
            let coordinator = &mut self.coordinator;
            coordinator.snapshot = Some((coordinator.log.len(), coordinator.truth.encode()));
        }
        self.check_applied(&command);
        Some((id, command))
    }

    pub fn step_core(&mut self, event: rules::LeaderEvent) {
        let now = self.now;
        let Some(core) = self.coordinator.core.as_mut() else { return };
        for effect in core.step(event, now) {
            self.execute(effect);
        }
    }

    fn execute(&mut self, effect: LeaderEffect) {
        match effect {
            LeaderEffect::Propose { id, command } => {
                let retired = self.options.bugs.retire_the_way_back.then(|| self.way_back(&command)).flatten();
                self.coordinator.proposed.push_back((id, command));
                self.coordinator.proposed.extend(retired.map(|command| (ProposalId(0), command)));
                self.write_soon();
            }
            LeaderEffect::SendToWorker { session, message: order, .. } => {
                self.check_order(&order);
                self.send_order(session, order);
            }
            LeaderEffect::CloseSession { session } => self.close_link(session),
            LeaderEffect::Reply { id, result } => self.replied(id, result),
            LeaderEffect::WriteManifest { .. }
            | LeaderEffect::LoadManifest { .. }
            | LeaderEffect::AbandonManifests { .. }
            | LeaderEffect::Sweep { .. }
            | LeaderEffect::CopySavepoint { .. }
            | LeaderEffect::Plan { .. }
            | LeaderEffect::Replan { .. }
            | LeaderEffect::Replace { .. } => self.begin_work(effect),
            // The simulated copy of a savepoint writes no files.
            LeaderEffect::DeleteFailedSavepoint { .. } => {}
            // These coordinator actions never occur in the simulation, because no simulated user sends the requests
            // that cause them.
            LeaderEffect::DeleteSavepoint { .. }
            | LeaderEffect::Explain { .. }
            | LeaderEffect::Describe { .. }
            | LeaderEffect::SendToSite { .. } => {}
        }
    }

    /// If `command` deploys a new SQL revision that can still be rolled back, returns a command that discards the
    /// checkpoint needed for that rollback.
    fn way_back(&self, command: &MetaCommand) -> Option<MetaCommand> {
        let MetaCommand::Deploy { job, restore: Some(epoch), .. } = command else { return None };
        let on_trial = self.coordinator.truth.jobs.get(job)?.before.is_some();
        on_trial.then(|| MetaCommand::Retire { job: job.clone(), epochs: vec![*epoch] })
    }

    /// Checks that each checkpoint epoch is assigned once, by one leader, in ascending order.
    fn check_order(&mut self, order: &CoordinatorMessage) {
        let CoordinatorMessageBody::Command { deployment, command: rpc::AgentCommand::Trigger { epoch, .. } } =
            &order.body
        else {
            return;
        };
        if self.options.outside_only {
            return;
        }
        let job = &deployment.job;
        let reserved = self.coordinator.truth.jobs.get(job).map(|job| job.reserved);
        let life = self.coordinator.life;
        let (last, by) = self.coordinator.triggered.entry(job.clone()).or_insert((*epoch, life));
        let again = epoch < last || (epoch == last && *by != life);
        (*last, *by) = (*epoch, life);
        if again {
            self.fail(format!("epoch {epoch} of {job} is given out a second time"));
        }
        if reserved.is_some_and(|reserved| reserved < *epoch) {
            self.fail(format!("epoch {epoch} of {job} is given out before it is reserved"));
        }
    }

    /// Describes the state and placement of all unfinished jobs, for failure messages.
    pub fn describe_jobs(&self) -> String {
        let shown = self.coordinator.truth.jobs.values().filter(|job| !job.state.has_ended()).map(|job| {
            let regions: Vec<String> = job
                .regions
                .iter()
                .map(|(region, deployed)| {
                    let on: Vec<usize> = deployed.slots.keys().map(worker_number).collect();
                    format!("{region}#{} on {on:?}", deployed.incarnation)
                })
                .collect();
            format!("{} {} ({}) {}", job.id, job.state.name(), job.reason, regions.join(", "))
        });
        let shown: Vec<String> = shown.collect();
        shown.join("; ")
    }
}

fn shown(command: &MetaCommand) -> String {
    match command {
        MetaCommand::Submit(submitted) => format!("submit {}", submitted.job),
        MetaCommand::Deploy { job, regions, restore, .. } => {
            let regions: Vec<String> = regions.iter().map(|(r, d)| format!("{r}#{}", d.incarnation)).collect();
            format!("deploy {job} {} from {restore:?}", regions.join(", "))
        }
        MetaCommand::Rescale { job, regions, message, .. } => format!("rescale {job} {regions:?}: {message}"),
        command => format!("{command:?}"),
    }
}
