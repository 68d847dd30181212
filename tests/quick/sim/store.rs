//! The simulated object store: create-only puts, delays, errors with unknown outcome, and outages. A request may or may
//! not be executed after the requesting process has died.

use super::jobs::SimRow;
use super::world::{SimCluster, SimEvent};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::ids::{Epoch, JobId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The key of a simulated state entry: (key group, key, window). For a counter the window is 0.
pub type SimStateKey = (u16, u32, i64);
/// The contents of a simulated state file: each key with its new value, or None if it was deleted.
pub type SimStateFileEntries = Vec<(SimStateKey, Option<SimRow>)>;

/// An object in the simulated object store: a checkpoint manifest or a state file.
#[derive(Clone, Debug, PartialEq)]
pub enum SimStoreObject {
    /// An encoded manifest.
    Manifest(Vec<u8>),
    State(Arc<SimStateFileEntries>),
}

/// A request to the simulated object store.
#[derive(Clone, Debug)]
pub enum SimStoreRequest {
    Put { path: String, object: SimStoreObject },
    Get { path: String },
    List { prefix: String },
    Delete { path: String },
    Copy { from: String, to: String },
}

/// The simulated object store's response to a successful request.
#[derive(Clone, Debug)]
pub enum SimStoreResponse {
    Done,
    Object(SimStoreObject),
    Names(Vec<String>),
}

/// Why a request to the simulated object store failed.
#[derive(Clone, Debug, PartialEq)]
pub enum SimStoreError {
    /// The request failed, and it is unknown whether it was executed.
    Unavailable,
    Missing(String),
    /// A different object already exists at this path.
    Conflict(String),
}

/// The outcome of a request to the simulated object store: a response or an error.
pub type SimStoreResult = Result<SimStoreResponse, SimStoreError>;

/// Identifies the simulated process, and its work item, that sent a request to the object store.
#[derive(Clone, Copy, Debug)]
pub enum SimStoreRequester {
    Coordinator { life: u64, work: u64 },
    Agent { worker: usize, boot: u64, agent: u64, work: u64 },
}

/// The simulated object store for checkpoints, with delays, errors and outages.
#[derive(Default)]
pub struct SimObjectStore {
    pub objects: BTreeMap<String, SimStoreObject>,
    /// The manifests that a restore must not choose.
    pub abandoned: BTreeSet<(JobId, Epoch)>,
    pub outage_until_ms: u64,
    /// The state files referenced by each checkpoint manifest that was ever recorded.
    pub files: BTreeMap<(JobId, Epoch), Arc<BTreeSet<String>>>,
}

pub fn root(state: &str, job: &JobId) -> String {
    format!("{state}/jobs/{job}/")
}

impl SimCluster {
    pub fn ask_store(&mut self, op: SimStoreRequest, asker: SimStoreRequester) {
        let delay = self.weather.store_ms;
        let after = self.between(1, delay);
        self.later(after, SimEvent::Store { op, asker });
    }

    pub fn store(&mut self, op: SimStoreRequest, asker: SimStoreRequester) {
        let there = self.is_there(asker);
        if !there && self.chance(0.5) {
            return; // The requesting process died before it had sent the request.
        }
        let until = self.store.outage_until_ms;
        if self.now < until {
            if self.chance(0.5) {
                let after = until - self.now + self.between(1, 300);
                return self.later(after, SimEvent::Store { op, asker });
            }
            return self.answer(asker, Err(SimStoreError::Unavailable));
        }
        let error_rate = self.weather.store_errors;
        if self.chance(error_rate) {
            self.stats.faults += 1;
            if self.chance(0.5) {
                drop(self.carry_out(op));
            }
            return self.answer(asker, Err(SimStoreError::Unavailable));
        }
        let answered = self.carry_out(op);
        self.answer(asker, answered);
    }

    fn answer(&mut self, asker: SimStoreRequester, answered: SimStoreResult) {
        let delay = self.weather.store_ms;
        let after = self.between(0, delay / 2);
        self.later(after, SimEvent::Answer { asker, answered });
    }

    fn carry_out(&mut self, op: SimStoreRequest) -> SimStoreResult {
        let missing = |path: &str| SimStoreError::Missing(path.to_string());
        match op {
            SimStoreRequest::Put { path, object } => self.create(path, object),
            SimStoreRequest::Get { path } => {
                self.store.objects.get(&path).cloned().map(SimStoreResponse::Object).ok_or_else(|| missing(&path))
            }
            SimStoreRequest::List { prefix } => {
                let below = self.store.objects.range(prefix.clone()..).map(|(path, _)| path);
                let names = below.take_while(|path| path.starts_with(&prefix));
                Ok(SimStoreResponse::Names(names.map(|path| path[prefix.len()..].to_string()).collect()))
            }
            SimStoreRequest::Delete { path } => {
                self.check_delete(&path);
                self.store.objects.remove(&path);
                Ok(SimStoreResponse::Done)
            }
            SimStoreRequest::Copy { from, to } => match self.store.objects.get(&from).cloned() {
                Some(object) => self.create(to, object),
                None => Err(missing(&from)),
            },
        }
    }

    fn create(&mut self, path: String, object: SimStoreObject) -> SimStoreResult {
        match self.store.objects.get(&path) {
            Some(there) if *there == object => Ok(SimStoreResponse::Done),
            Some(_) => Err(SimStoreError::Conflict(path)),
            None => {
                self.store.objects.insert(path, object);
                Ok(SimStoreResponse::Done)
            }
        }
    }

    pub fn read_manifest(&self, job: &JobId, epoch: Epoch) -> Option<Manifest> {
        self.manifest_at(&format!("{}{}", root("state", job), path::manifest(epoch)))
    }

    pub fn manifest_at(&self, path: &str) -> Option<Manifest> {
        match self.store.objects.get(path)? {
            SimStoreObject::Manifest(bytes) => Manifest::decode(bytes).ok(),
            SimStoreObject::State(_) => None,
        }
    }
}
