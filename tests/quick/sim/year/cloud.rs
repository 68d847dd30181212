//! The cloud's coordinator: the real state machine and planner, with a log and a store that respond immediately.

use super::revisions;
use ef_coordinator::leader::rules::{LeaderConfig, LeaderCore, LeaderEffect, LeaderEvent, RequestId};
use ef_coordinator::leader::{LeaderRequest, LeaderResponse, SessionId};
use ef_coordinator::meta::{ClusterMetadata, JobRecord};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, Epoch, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::rpc::{self, CoordinatorMessageBody, WorkerHello, WorkerMessage};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The state store URL of the simulated cloud. No files are written: checkpoint manifests are stored in memory.
pub const STATE: &str = "memory://";

/// A backup of the simulated cloud's coordinator: its metadata, checkpoint manifests and leader term.
#[derive(Clone)]
pub struct SimCoordinatorBackup {
    meta: Vec<u8>,
    store: BTreeMap<Epoch, Arc<Manifest>>,
    term: u64,
}

/// The cloud's coordinator in the year-long fleet simulation: the real leader state machine with an in-memory log and
/// store.
pub struct SimCloudCoordinator {
    core: LeaderCore,
    term: u64,
    boot: u64,
    session: u64,
    /// Whether the worker's control stream is open.
    is_open: bool,
    requests: u64,
    replies: BTreeMap<RequestId, Result<LeaderResponse, Error>>,
    pub store: BTreeMap<Epoch, Arc<Manifest>>,
    /// Commands that the worker has not executed yet.
    pub orders: VecDeque<(DeploymentId, rpc::AgentCommand)>,
    /// Names of the sites that users have deleted, as far as the cloud's worker knows.
    pub deleted: BTreeSet<String>,
    pub site_connected: bool,
    /// Whether the coordinator has sent an update to sites.
    pub notified_sites: bool,
}

fn core(now: u64) -> LeaderCore {
    // A fixed seed gives the job the same id in every run, so that its plans are cached.
    LeaderCore::new(LeaderConfig::new(STATE), SmallRng::seed_from_u64(1), now)
}

impl SimCloudCoordinator {
    pub fn new(now: u64) -> SimCloudCoordinator {
        let mut cloud = SimCloudCoordinator {
            core: core(now),
            term: 0,
            boot: 0,
            session: 0,
            is_open: false,
            requests: 0,
            replies: BTreeMap::new(),
            store: BTreeMap::new(),
            orders: VecDeque::new(),
            deleted: BTreeSet::new(),
            site_connected: false,
            notified_sites: false,
        };
        cloud.lead(now);
        cloud
    }

    fn lead(&mut self, now: u64) {
        self.term += 1;
        self.step(LeaderEvent::BecameLeader { term: self.term }, now);
        self.start_worker(now);
    }

    /// Starts or restarts the worker, which loses all its tasks.
    pub fn start_worker(&mut self, now: u64) {
        self.orders.clear();
        if std::mem::take(&mut self.is_open) {
            let session = SessionId(self.session);
            self.step(LeaderEvent::Disconnected { worker: worker(), session }, now);
        }
        self.boot += 1;
        self.session += 1;
        self.is_open = true;
        let hello = WorkerHello {
            worker: worker(),
            boot: self.boot,
            version: "0".into(),
            tier: Tier::Cloud,
            site: "here".into(),
            labels: BTreeMap::new(),
            slots: 64,
            memory_bytes: 1 << 30,
            data_address: "w:1".into(),
            term: self.term,
            deployments: Vec::new(),
            prefetches: false,
        };
        self.step(LeaderEvent::Connected { session: SessionId(self.session), hello }, now);
    }

    pub fn copy(&self) -> SimCoordinatorBackup {
        SimCoordinatorBackup { meta: self.core.meta().encode(), store: self.store.clone(), term: self.term }
    }

    /// Replaces the data directory with an older backup, and restarts the coordinator from it.
    pub fn restore(&mut self, copy: &SimCoordinatorBackup, now: u64) {
        let meta = ClusterMetadata::decode(&copy.meta).expect("encoded by the same");
        (self.core, self.store, self.term) = (core(now), copy.store.clone(), copy.term);
        (self.is_open, self.deleted, self.site_connected) = (false, BTreeSet::new(), false);
        self.step(LeaderEvent::Restored(Box::new(meta)), now);
        self.lead(now);
    }

    pub fn meta(&self) -> &ClusterMetadata {
        self.core.meta()
    }

    /// The simulation's only job.
    pub fn job(&self) -> Option<&JobRecord> {
        self.core.meta().jobs.values().next()
    }

    pub fn ask(&mut self, request: LeaderRequest, now: u64) -> Result<LeaderResponse, Error> {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.step(LeaderEvent::Request { id, request }, now);
        self.replies.remove(&id).unwrap_or_else(|| Err(Error::new(ErrorCode::Internal, "no answer")))
    }

    pub fn report(&mut self, report: WorkerMessage, now: u64) {
        let session = SessionId(self.session);
        self.step(LeaderEvent::Report { worker: worker(), session, report }, now);
    }

    pub fn step(&mut self, event: LeaderEvent, now: u64) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in self.core.step(event, now) {
                events.extend(self.execute(effect, now));
            }
        }
    }

    fn execute(&mut self, effect: LeaderEffect, now: u64) -> Option<LeaderEvent> {
        match effect {
            LeaderEffect::Propose { id, command } => return Some(LeaderEvent::Applied { id, command }),
            LeaderEffect::SendToWorker { session, message: order, .. } if session.0 == self.session => match order.body
            {
                CoordinatorMessageBody::Prefetch(_) => unreachable!("the simulated worker does not offer to prefetch"),
                CoordinatorMessageBody::Welcome { deleted_sites, site_connected, .. } => {
                    (self.deleted, self.site_connected) = (deleted_sites.into_iter().collect(), site_connected);
                }
                CoordinatorMessageBody::Command { deployment, command } => self.orders.push_back((deployment, command)),
                CoordinatorMessageBody::Refused(error) => panic!("the worker is refused: {error}"),
            },
            LeaderEffect::SendToWorker { .. } | LeaderEffect::CloseSession { .. } => {}
            LeaderEffect::SendToSite { channel: link, update: told } => {
                self.notified_sites = true;
                link.send_job_list(told);
            }
            LeaderEffect::Reply { id, result } => drop(self.replies.insert(id, result)),
            LeaderEffect::WriteManifest { job, manifest } => {
                let epoch = manifest.epoch;
                self.store.insert(epoch, manifest);
                return Some(LeaderEvent::ManifestWritten { job, epoch, result: Ok(()) });
            }
            LeaderEffect::LoadManifest { job, epoch } => {
                let missing = || Error::new(ErrorCode::NotFound, "no such manifest");
                let result = self.store.get(&epoch).cloned().ok_or_else(missing);
                return Some(LeaderEvent::ManifestLoaded { job, epoch, result });
            }
            LeaderEffect::AbandonManifests { job, upto, .. } => {
                return Some(LeaderEvent::ManifestsAbandoned { job, upto, result: Ok(()) });
            }
            LeaderEffect::Sweep { job, retained: kept, last_completed } => {
                self.store.retain(|epoch, _| kept.contains(epoch) || last_completed.is_some_and(|last| last < *epoch));
                return Some(LeaderEvent::Swept { job, result: Ok(0) });
            }
            LeaderEffect::Plan { id, request, job, state_root: state, part_spec: cut, .. } => {
                let planned = revisions::submit(self.meta(), id, request, job, state, cut, now);
                return self.answered(id, planned);
            }
            LeaderEffect::Replace { id, job, request, manifest, part_spec: cut } => {
                let newest = || self.store.values().next_back().cloned();
                let planned = revisions::replace(self.meta(), id, &job, request, manifest.or_else(newest), cut);
                return self.answered(id, planned);
            }
            other => panic!("nobody asks for {other:?}"),
        }
        None
    }

    fn answered(&mut self, id: RequestId, planned: Result<LeaderEvent, Error>) -> Option<LeaderEvent> {
        planned.map_err(|error| self.replies.insert(id, Err(error))).ok()
    }
}

fn worker() -> WorkerId {
    WorkerId("w1".into())
}
