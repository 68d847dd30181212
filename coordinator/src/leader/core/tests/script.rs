//! A scripted cluster around the leader's state machine. The decision log and the store respond immediately unless the
//! test pauses them, workers do what the test specifies, and time only advances explicitly. Everything that happens is
//! recorded in order, as lines of text.

mod worker;

pub use worker::{ScriptedWorker, commits};

use super::super::{LeaderConfig, LeaderCore, LeaderEffect, LeaderEvent, ProposalId, RequestId};
use crate::consent::Consent;
use crate::leader::SessionId;
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{JobRecord, JobRevision, JobState, MetaCommand, PlanBasis, PlanChange, SubmittedJob, TierSplit};
use crate::no_models::NoModels;
use crate::planner::{self, JobPartSpec, PlanOptions, VERSION};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, Epoch, Incarnation, JobId, OperatorId, WorkerId};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::Plan;
use ef_proto::rpc::{
    self, CoordinatorMessage, CoordinatorMessageBody, DeployRequest, DeploymentPhase, HeldDeployment, WorkerHello,
    WorkerMessage,
};
use ef_proto::wire::generated::control::SubmitResponse;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use worker::here;

/// Test SQL with two failover regions: one counts by key, and one only forwards rows.
pub const SQL: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
CREATE TABLE b (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE copies (k BIGINT, v BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO counts SELECT k, COUNT(*) FROM a GROUP BY k;
INSERT INTO copies SELECT k, v FROM b;
";

pub const COUNTS: u32 = 0;
pub const COPIES: u32 = 1;

/// Plans [`SQL`]. `overrides` sets the parallelism of operators, matched by a part of their name.
pub fn plan(settings: &str, parallelism: u32, overrides: &[(&str, u32)]) -> Plan {
    plan_of(&format!("{settings}{SQL}"), parallelism, overrides)
}

pub fn plan_of(sql: &str, parallelism: u32, overrides: &[(&str, u32)]) -> Plan {
    let make = |overrides: BTreeMap<OperatorId, u32>| {
        let options =
            PlanOptions { name: "job".into(), parallelism: Some(parallelism), overrides, ..PlanOptions::default() };
        planner::plan(sql, &BTreeMap::new(), options, &NoModels).expect("plans")
    };
    let plain = make(BTreeMap::new());
    let id = |name: &str| plain.operators.iter().find(|op| op.name.contains(name)).expect("it is there").id;
    make(overrides.iter().map(|(name, parallelism)| (id(name), *parallelism)).collect())
}

const STEP_MS: u64 = 250;

/// A test harness: the leader's state machine with a fake decision log, store, workers and clock.
pub struct ScriptedCluster {
    pub core: LeaderCore,
    pub now: u64,
    config: LeaderConfig,
    term: u64,
    pub log: Vec<MetaCommand>,
    log_is_paused: bool,
    proposed: VecDeque<(ProposalId, MetaCommand)>,
    store_is_paused: bool,
    /// The scripted results of the next checkpoint garbage collections: the number of deleted files, or None if the
    /// store is unreachable. Once the queue is empty, they delete nothing.
    pub sweeps: VecDeque<Option<usize>>,
    puts: VecDeque<(JobId, Arc<Manifest>)>,
    pub store: BTreeMap<(JobId, Epoch), Arc<Manifest>>,
    pub workers: BTreeMap<&'static str, ScriptedWorker>,
    pub replies: BTreeMap<RequestId, Result<LeaderResponse, Error>>,
    /// A line of text for every effect that the leader has emitted.
    pub transcript: Vec<String>,
    pub copies: Vec<(String, Epoch)>,
    /// If set, savepoint copies fail with this error.
    pub copy_error: Option<Error>,
    /// The plan that the fake planner returns for the next rescale or SQL replacement.
    pub replan: Option<Plan>,
    /// How the last submitted SQL was to be split across tiers.
    pub cut: Option<JobPartSpec>,
    sessions: u64,
    requests: u64,
}

impl ScriptedCluster {
    pub fn new() -> ScriptedCluster {
        ScriptedCluster::with(LeaderConfig::new("state"))
    }

    /// A cluster configured like `efctl run`, for a single job.
    pub fn alone() -> ScriptedCluster {
        ScriptedCluster::with(LeaderConfig { alone: true, ..LeaderConfig::new("state") })
    }

    /// A cluster whose coordinator is a site with a parent.
    pub fn site(name: &str, tier: Tier) -> ScriptedCluster {
        ScriptedCluster::with(LeaderConfig { tier, site: name.into(), ..LeaderConfig::new("state") })
    }

    fn with(config: LeaderConfig) -> ScriptedCluster {
        let now = 1_000_000;
        let mut cluster = ScriptedCluster {
            core: LeaderCore::new(config.clone(), SmallRng::seed_from_u64(1), now),
            now,
            config,
            term: 1,
            log: Vec::new(),
            log_is_paused: false,
            proposed: VecDeque::new(),
            store_is_paused: false,
            sweeps: VecDeque::new(),
            puts: VecDeque::new(),
            store: BTreeMap::new(),
            workers: BTreeMap::new(),
            replies: BTreeMap::new(),
            transcript: Vec::new(),
            copies: Vec::new(),
            copy_error: None,
            replan: None,
            cut: None,
            sessions: 0,
            requests: 0,
        };
        cluster.step(LeaderEvent::BecameLeader { term: 1 });
        cluster
    }

    /// A cluster with the given workers and slot counts, and the job `j` running on them.
    pub fn running(settings: &str, parallelism: u32, workers: &[(&'static str, u32)]) -> ScriptedCluster {
        let mut cluster = ScriptedCluster::new();
        for (worker, slots) in workers {
            cluster.start(worker, *slots);
        }
        cluster.submit("j", &plan(settings, parallelism, &[]));
        assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
        cluster
    }

    pub fn step(&mut self, event: LeaderEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in self.core.step(event, self.now) {
                self.execute(effect, &mut events);
            }
        }
    }

    /// Advances the fake clock in small ticks. Every connected worker sends a heartbeat at each tick.
    pub fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            self.moment(STEP_MS);
        }
        if !ms.is_multiple_of(STEP_MS) {
            self.moment(ms % STEP_MS);
        }
    }

    fn moment(&mut self, ms: u64) {
        self.now += ms;
        let alive: Vec<_> = self.workers.iter().filter_map(|(id, worker)| Some((*id, worker.session?))).collect();
        for (id, session) in alive {
            let report = WorkerMessage::Heartbeat(rpc::WorkerLoad::default());
            self.step(LeaderEvent::Report { worker: WorkerId(id.into()), session, report });
        }
        self.step(LeaderEvent::Tick);
    }

    fn execute(&mut self, effect: LeaderEffect, events: &mut VecDeque<LeaderEvent>) {
        match effect {
            LeaderEffect::Propose { id, command } if self.log_is_paused => self.proposed.push_back((id, command)),
            LeaderEffect::Propose { id, command } => self.decide(id, command, events),
            LeaderEffect::SendToWorker { worker, session, message: order } => {
                self.order(worker, session, order, events)
            }
            LeaderEffect::CloseSession { session } => {
                self.transcript.push(format!("close {}", session.0));
                for worker in self.workers.values_mut().filter(|worker| worker.session == Some(session)) {
                    worker.session = None;
                }
            }
            LeaderEffect::Reply { id, result } => drop(self.replies.insert(id, result)),
            LeaderEffect::WriteManifest { job, manifest } if self.store_is_paused => {
                self.puts.push_back((job, manifest))
            }
            LeaderEffect::WriteManifest { job, manifest } => events.push_back(self.put(job, manifest)),
            LeaderEffect::LoadManifest { job, epoch } => {
                let found = self.store.get(&(job.clone(), epoch)).cloned();
                let result = found.ok_or_else(|| Error::new(ErrorCode::NotFound, "no such manifest"));
                events.push_back(LeaderEvent::ManifestLoaded { job, epoch, result });
            }
            LeaderEffect::AbandonManifests { job, upto, .. } => {
                events.push_back(LeaderEvent::ManifestsAbandoned { job, upto, result: Ok(()) })
            }
            LeaderEffect::Sweep { job, retained: kept, last_completed } => {
                let kept: Vec<u64> = kept.iter().map(|epoch| epoch.0).collect();
                let last = last_completed.map_or("the end".to_string(), |epoch| epoch.to_string());
                self.transcript.push(format!("sweep all but {kept:?} up to {last}"));
                let away = || Err(Error::new(ErrorCode::Unavailable, "the store is away"));
                let result = self.sweeps.pop_front().unwrap_or(Some(0)).map_or_else(away, Ok);
                events.push_back(LeaderEvent::Swept { job, result });
            }
            LeaderEffect::CopySavepoint { savepoint, epoch, .. } => {
                self.copies.push((savepoint.clone(), epoch));
                let result = self.copy_error.clone().map_or(Ok(7), Err);
                events.push_back(LeaderEvent::SavepointCopied { savepoint, result });
            }
            LeaderEffect::DeleteFailedSavepoint { path, .. } => self.transcript.push(format!("delete {path}")),
            LeaderEffect::DeleteSavepoint { id, savepoint, .. } => {
                events.push_back(LeaderEvent::SavepointDeleted { id, savepoint, result: Ok(()) })
            }
            LeaderEffect::Replan { id, job, request, .. } => {
                let plan = self.replan.as_ref().expect("a test that rescales says to what").encode();
                let change =
                    PlanChange { plan, parallelism: request.parallelism, overrides: BTreeMap::new(), text: None };
                let (dry_run, change) = (request.dry_run, Box::new(change));
                let basis = PlanBasis::from_job(self.job(&job.0));
                events.push_back(LeaderEvent::Replanned { id, job, basis, dry_run, change, response: None });
            }
            LeaderEffect::Replace { id, job, request, part_spec: cut, .. } => {
                let part = cut.as_ref().map(part);
                self.cut = cut;
                let plan = self.replan.as_ref().expect("a test that replaces a text says by what").encode();
                let response = SubmitResponse { job: job.0.clone(), ..SubmitResponse::default() };
                let lets_state_go = request.allow_non_restored_state;
                let text = JobRevision { sql: request.sql, lets_state_go, part, ..JobRevision::default() };
                let change = PlanChange { plan, parallelism: None, overrides: BTreeMap::new(), text: Some(text) };
                let (dry_run, change, response) = (request.dry_run, Box::new(change), Some(Box::new(response)));
                let basis = PlanBasis::from_job(self.job(&job.0));
                events.push_back(LeaderEvent::Replanned { id, job, basis, dry_run, change, response });
            }
            LeaderEffect::Plan { id, request, job, part_spec: cut, state_root: state, .. } => {
                let Some(plan) = &self.replan else { return };
                let part = cut.as_ref().map(part);
                self.cut = cut;
                let consent = Consent::from_submission(&request, &request.from_savepoint);
                let (name, sql, vars) = (request.name, request.sql, request.vars);
                let (models, parallelism, restore, at_ms) = (BTreeMap::new(), request.parallelism, None, self.now);
                let response = SubmitResponse { job: job.0.clone(), name: name.clone(), ..SubmitResponse::default() };
                let plan = plan.encode();
                let submitted = SubmittedJob {
                    job,
                    at_ms,
                    name,
                    sql,
                    vars,
                    models,
                    parallelism,
                    plan,
                    state,
                    restore,
                    part,
                    owned: None,
                };
                let (submitted, response) = (Box::new(submitted), LeaderResponse::Submit(response));
                events.push_back(LeaderEvent::Planned { id, dry_run: request.dry_run, consent, submitted, response });
            }
            LeaderEffect::SendToSite { channel: link, update: told } => link.send_job_list(told),
            LeaderEffect::Explain { .. } | LeaderEffect::Describe { .. } => {}
        }
    }

    fn decide(&mut self, id: ProposalId, command: MetaCommand, events: &mut VecDeque<LeaderEvent>) {
        self.log.push(command.clone());
        self.transcript.push(match &command {
            MetaCommand::Complete { checkpoint, .. } => format!("record {}", checkpoint.epoch),
            MetaCommand::Reserve { upto, .. } => format!("reserve {upto}"),
            MetaCommand::Deploy { regions, .. } => format!("decide to deploy {:?}", regions.keys().collect::<Vec<_>>()),
            MetaCommand::Restart { regions, cause, .. } => format!("decide to restart {regions:?}: {cause}"),
            MetaCommand::Retire { epochs, .. } => {
                format!("retire {:?}", epochs.iter().map(|e| e.0).collect::<Vec<_>>())
            }
            MetaCommand::State { state, .. } => format!("state {}", state.name()),
            _ => "decide".into(),
        });
        events.push_back(LeaderEvent::Applied { id, command });
    }

    fn put(&mut self, job: JobId, manifest: Arc<Manifest>) -> LeaderEvent {
        let epoch = manifest.epoch;
        self.transcript.push(format!("put {epoch}"));
        self.store.insert((job.clone(), epoch), manifest);
        LeaderEvent::ManifestWritten { job, epoch, result: Ok(()) }
    }

    pub fn stop_log(&mut self) {
        self.log_is_paused = true;
    }

    /// Unpauses the fake replicated log and commits all proposed entries.
    pub fn start_log(&mut self) {
        self.log_is_paused = false;
        self.log_once();
    }

    /// Rejects the entries proposed to the paused log, and unpauses it.
    pub fn reject_proposals(&mut self, error: &Error) {
        self.log_is_paused = false;
        for (id, command) in std::mem::take(&mut self.proposed) {
            self.step(LeaderEvent::Rejected { id, command, error: error.clone() });
        }
    }

    /// Commits the entries proposed to the fake log so far. Entries that they cause to be proposed stay uncommitted.
    pub fn log_once(&mut self) {
        let mut events = VecDeque::new();
        for (id, command) in std::mem::take(&mut self.proposed) {
            self.decide(id, command, &mut events);
        }
        events.into_iter().for_each(|event| self.step(event));
    }

    pub fn stop_store(&mut self) {
        self.store_is_paused = true;
    }

    /// Unpauses the fake checkpoint store, and completes its pending writes with `result`.
    pub fn start_store(&mut self, result: Result<(), Error>) {
        self.store_is_paused = false;
        for (job, manifest) in std::mem::take(&mut self.puts) {
            let event = match &result {
                Ok(()) => self.put(job, manifest),
                Err(error) => LeaderEvent::ManifestWritten { job, epoch: manifest.epoch, result: Err(error.clone()) },
            };
            self.step(event);
        }
    }

    fn order(
        &mut self,
        id: WorkerId,
        session: SessionId,
        order: CoordinatorMessage,
        events: &mut VecDeque<LeaderEvent>,
    ) {
        assert_eq!(order.term, self.term + self.core.meta().terms_above, "orders carry the leader's term");
        let to = id.0.clone();
        let (deployment, command) = match order.body {
            CoordinatorMessageBody::Welcome { ended_jobs, .. } if ended_jobs.is_empty() => {
                return self.transcript.push(format!("{to}: welcome"));
            }
            CoordinatorMessageBody::Welcome { ended_jobs, .. } => {
                return self.transcript.push(format!("{to}: welcome, without {}", ended_jobs.join(", ")));
            }
            CoordinatorMessageBody::Refused(error) => return self.transcript.push(format!("{to}: refused: {error}")),
            CoordinatorMessageBody::Prefetch(request) => {
                let names: Vec<&str> = request.files.iter().map(|file| file.name.as_str()).collect();
                return self.transcript.push(format!("{to}: prefetch {} {}", request.epoch, names.join(" ")));
            }
            CoordinatorMessageBody::Command { deployment, command } => (deployment, command),
        };
        let what = match &command {
            rpc::AgentCommand::Deploy(deploy) => match &deploy.restore {
                Some(manifest) => format!("deploy from {}", manifest.epoch),
                None => "deploy".into(),
            },
            rpc::AgentCommand::Trigger { epoch, .. } => format!("trigger {epoch}"),
            rpc::AgentCommand::Complete { epoch } => format!("complete {epoch}"),
            rpc::AgentCommand::Prepare(assignment) => format!("prepare {}", assignment.generation),
            rpc::AgentCommand::Sample { rows, .. } => format!("sample {rows} rows"),
            rpc::AgentCommand::Abort { epoch } => format!("abort {epoch}"),
            rpc::AgentCommand::Stop { drain } => format!("stop, drain {drain}"),
            rpc::AgentCommand::Cancel | rpc::AgentCommand::End => "cancel".into(),
        };
        self.transcript.push(format!("{to}: {what} {}#{}", deployment.region, deployment.incarnation));
        let (_, worker) = self.workers.iter_mut().find(|(name, _)| **name == to).expect("a worker of the test");
        if worker.session != Some(session) {
            return; // the command is lost with its stream
        }
        for event in worker.obey(&deployment, command) {
            let report = WorkerMessage::Event { deployment: deployment.clone(), event };
            events.push_back(LeaderEvent::Report { worker: id.clone(), session, report });
        }
    }

    /// Starts a worker that obeys every command.
    pub fn start(&mut self, id: &'static str, slots: u32) {
        self.start_in(id, slots, Tier::Cloud);
    }

    pub fn start_in(&mut self, id: &'static str, slots: u32, tier: Tier) {
        let tier = Some(tier);
        let worker =
            ScriptedWorker { boot: 1, slots, tier, runs: true, acks: true, commits: true, ..ScriptedWorker::default() };
        self.workers.insert(id, worker);
        self.dial(id);
    }

    fn hello(&self, id: &'static str) -> WorkerHello {
        let worker = &self.workers[id];
        let held = |(id, (phase, _)): (&DeploymentId, &(DeploymentPhase, DeployRequest))| HeldDeployment {
            deployment: id.clone(),
            phase: *phase,
        };
        WorkerHello {
            worker: WorkerId(id.into()),
            boot: worker.boot,
            version: "0".into(),
            tier: worker.tier.unwrap_or(Tier::Cloud),
            site: "here".into(),
            labels: BTreeMap::new(),
            slots: worker.slots,
            memory_bytes: 1 << 30,
            data_address: format!("{id}:{}", worker.boot),
            term: worker.term,
            deployments: worker.held.iter().map(held).collect(),
            prefetches: true,
        }
    }

    /// Connects a worker, which reports its running tasks again.
    pub fn dial(&mut self, id: &'static str) {
        self.sessions += 1;
        let session = SessionId(self.sessions);
        self.worker(id).session = Some(session);
        let hello = self.hello(id);
        let running: Vec<DeploymentId> = hello
            .deployments
            .iter()
            .filter(|h| h.phase == DeploymentPhase::Running)
            .map(|h| h.deployment.clone())
            .collect();
        self.step(LeaderEvent::Connected { session, hello });
        for deployment in running {
            self.reports_event_of(id, deployment, rpc::DeploymentReport::Running);
        }
    }

    /// Breaks a worker's stream and notifies the leader.
    pub fn hang_up(&mut self, id: &'static str) {
        if let Some(session) = self.worker(id).session.take() {
            self.step(LeaderEvent::Disconnected { worker: WorkerId(id.into()), session });
        }
    }

    /// Kills a worker: its tasks are lost and its stream breaks.
    pub fn kill(&mut self, id: &'static str) {
        self.hang_up(id);
        let worker = self.worker(id);
        worker.held.clear();
        worker.boot += 1;
    }

    pub fn worker(&mut self, id: &'static str) -> &mut ScriptedWorker {
        self.workers.get_mut(id).expect("a worker of the test")
    }

    /// Makes the worker report an event about its tasks of a failover region.
    pub fn reports_event(&mut self, id: &'static str, region: u32, event: rpc::DeploymentReport) {
        let held = self.workers[id].held.keys().rfind(|held| held.region == region);
        let deployment = held.expect("it holds one").clone();
        self.reports_event_of(id, deployment, event);
    }

    pub fn reports_event_of(&mut self, id: &'static str, deployment: DeploymentId, event: rpc::DeploymentReport) {
        let Some(session) = self.workers[id].session else { return };
        let report = WorkerMessage::Event { deployment, event };
        self.step(LeaderEvent::Report { worker: WorkerId(id.into()), session, report });
    }

    pub fn reports(&mut self, id: &'static str, report: WorkerMessage) {
        let session = self.workers[id].session.expect("it is connected");
        self.step(LeaderEvent::Report { worker: WorkerId(id.into()), session, report });
    }

    pub fn fails(&mut self, id: &'static str, region: u32, message: &str) {
        let error = Error::new(ErrorCode::Unavailable, message);
        self.reports_event(id, region, rpc::DeploymentReport::Failed { operator: OperatorId(0), error });
    }

    /// Reports that a worker's tasks of a failover region have failed, and names an operator as the cause.
    pub fn blames(&mut self, id: &'static str, region: u32, message: &str) {
        let error = Error::new(ErrorCode::Invalid, message);
        self.reports_event(id, region, rpc::DeploymentReport::Failed { operator: OperatorId(7), error });
    }

    /// Reports that all subtasks of a region have reached the end of their input.
    pub fn ends(&mut self, region: u32) {
        let workers: Vec<&'static str> = self.workers.keys().copied().collect();
        for id in workers {
            let held = self.workers[id].held.iter().rfind(|(held, _)| held.region == region);
            let Some((deployment, (_, deploy))) = held else { continue };
            let deployment = deployment.clone();
            for subtask in here(deploy, region) {
                self.reports_event_of(id, deployment.clone(), rpc::DeploymentReport::Ended { subtask });
            }
        }
    }

    pub fn submit(&mut self, id: &str, plan: &Plan) {
        let submitted = SubmittedJob {
            job: JobId(id.into()),
            at_ms: self.now,
            name: id.into(),
            sql: SQL.into(),
            vars: BTreeMap::new(),
            models: BTreeMap::new(),
            parallelism: None,
            plan: plan.encode(),
            state: "state".into(),
            restore: None,
            part: None,
            owned: None,
        };
        self.requests += 1;
        let (id, submitted) = (RequestId(self.requests), Box::new(submitted));
        let response = LeaderResponse::Submit(SubmitResponse::default());
        self.step(LeaderEvent::Planned { id, dry_run: false, consent: Consent::default(), submitted, response });
    }

    pub fn ask(&mut self, request: LeaderRequest) -> RequestId {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.step(LeaderEvent::Request { id, request });
        id
    }

    /// Kills and restarts the leader: uncommitted proposals are lost and streams break.
    pub fn restart_leader(&mut self) {
        self.proposed.clear();
        self.puts.clear();
        self.workers.values_mut().for_each(|worker| worker.session = None);
        self.core = LeaderCore::new(self.config.clone(), SmallRng::seed_from_u64(self.term), self.now);
        for command in &self.log {
            let effects =
                self.core.step(LeaderEvent::Applied { id: ProposalId(0), command: command.clone() }, self.now);
            assert!(effects.is_empty(), "a replay has no effects: {effects:?}");
        }
        self.term += 1;
        self.step(LeaderEvent::BecameLeader { term: self.term });
    }

    pub fn job(&self, id: &str) -> &JobRecord {
        &self.core.meta().jobs[&JobId(id.into())]
    }

    pub fn incarnation(&self, region: u32) -> Option<Incarnation> {
        self.job("j").regions.get(&region).map(|deployed| deployed.incarnation)
    }

    /// The workers that a region runs on.
    pub fn places(&self, region: u32) -> BTreeSet<String> {
        let region = self.job("j").regions.get(&region);
        region.into_iter().flat_map(|deployed| deployed.slots.keys()).map(|worker| worker.0.clone()).collect()
    }

    /// Returns the lines of the test's transcript of leader effects that contain `words`, since the last call of `forget`.
    pub fn lines(&self, words: &str) -> Vec<&str> {
        self.transcript.iter().map(String::as_str).filter(|line| line.contains(words)).collect()
    }

    pub fn forget(&mut self) {
        self.transcript.clear();
    }

    /// Returns the position of `line` in the test's transcript of leader effects, for asserting on order.
    pub fn at(&self, line: &str) -> usize {
        let found = self.transcript.iter().position(|recorded| recorded == line);
        found.unwrap_or_else(|| panic!("`{line}` is not in {:#?}", self.transcript))
    }
}

/// Builds the split across tiers of a test job whose source table is in the tier closest to the edge.
fn part(cut: &JobPartSpec) -> TierSplit {
    let place = PlacementConstraint {
        tier: cut.tiers.first().copied().filter(|tier| *tier < cut.here),
        ..PlacementConstraint::default()
    };
    let places = Some(place).filter(|place| !place.is_any()).into_iter().collect();
    let version = if cut.is_top_tier() { VERSION.into() } else { String::new() };
    let (job, continued) = (JobId(cut.job.clone()), cut.continued.clone());
    let (tiers, origins, labels) = (cut.tiers.clone(), BTreeMap::new(), BTreeMap::new());
    TierSplit {
        guarantees: Vec::new(),
        job,
        tiers,
        places,
        slices: cut.slices,
        targets: BTreeMap::new(),
        bridges: 0,
        version,
        continued,
        columns: cut.columns.clone(),
        origins,
        labels,
    }
}
