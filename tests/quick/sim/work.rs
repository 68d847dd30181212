//! The coordinator's background work: writing and reading manifests, garbage collection, copying savepoints, and
//! planning. Each work item is a sequence of store requests, each retried a few times.

use super::coordinator::SimCoordinatorEvent;
use super::jobs::{SimPlan, decode, plan};
use super::store::{
    SimStoreError, SimStoreObject, SimStoreRequest, SimStoreRequester, SimStoreResponse, SimStoreResult, root,
};
use super::world::SimCluster;
use crate::note;
use ef_coordinator::consent::Consent;
use ef_coordinator::leader::LeaderResponse;
use ef_coordinator::leader::rules::{self, LeaderEffect, RequestId};
use ef_coordinator::manifests::{gc, replacement};
use ef_coordinator::meta::{CheckpointRecord, JobRevision, PlanBasis, PlanChange, SubmittedJob};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Epoch, JobId, OperatorId};
use ef_proto::wire::generated::control::{RescaleJobRequest, SubmitRequest, SubmitResponse};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const PATIENCE: u32 = 4;

/// One item of the simulated coordinator's background work, such as writing a manifest, with its number of attempts.
pub struct SimBackgroundWork {
    what: SimWorkKind,
    tries: u32,
}

enum SimWorkKind {
    Put {
        job: JobId,
        manifest: Arc<Manifest>,
    },
    Load {
        job: JobId,
        epoch: Epoch,
    },
    Sweep {
        job: JobId,
        to_read: VecDeque<Epoch>,
        last: Option<Epoch>,
        retained: Vec<Manifest>,
        garbage: Option<VecDeque<String>>,
        deleted: usize,
    },
    Abandon {
        job: JobId,
        recorded: Epoch,
        upto: Epoch,
    },
    Copy(Box<SimCheckpointCopy>),
}

/// A checkpoint that is being copied: to a savepoint, or into the directory of a job that starts from it.
struct SimCheckpointCopy {
    whose: SimCopyPurpose,
    /// The store path to copy the checkpoint from, with a trailing slash.
    from: String,
    to: String,
    /// The epoch of the checkpoint to copy; None for the newest one at the source location.
    epoch: Option<Epoch>,
    manifest: Option<Manifest>,
    files: VecDeque<String>,
}

enum SimCopyPurpose {
    Savepoint(String),
    Job { id: RequestId, request: Box<SubmitRequest>, job: JobId, place: String, planned: Arc<SimPlan> },
}

impl SimCluster {
    pub fn begin_work(&mut self, effect: LeaderEffect) {
        let what = match effect {
            LeaderEffect::WriteManifest { job, manifest } => SimWorkKind::Put { job, manifest },
            LeaderEffect::LoadManifest { job, epoch } => SimWorkKind::Load { job, epoch },
            LeaderEffect::AbandonManifests { job, recorded, upto } => SimWorkKind::Abandon { job, recorded, upto },
            LeaderEffect::Sweep { job, retained: kept, last_completed } => {
                if !self.coordinator.sweeping.insert(job.clone()) {
                    let result = Err(Error::new(ErrorCode::Conflict, "another sweep of the job is under way"));
                    return self.step_core(rules::LeaderEvent::Swept { job, result });
                }
                note!(self, "sweep of {job}: all but {kept:?}, {last_completed:?}");
                let (to_read, retained) = (kept.into(), Vec::new());
                SimWorkKind::Sweep { job, to_read, last: last_completed, retained, garbage: None, deleted: 0 }
            }
            LeaderEffect::CopySavepoint { savepoint, job, epoch, path } => {
                SimWorkKind::Copy(Box::new(SimCheckpointCopy {
                    whose: SimCopyPurpose::Savepoint(savepoint),
                    from: root("state", &job),
                    to: format!("{path}/"),
                    epoch: Some(epoch),
                    manifest: None,
                    files: VecDeque::new(),
                }))
            }
            LeaderEffect::Plan { id, request, job, savepoint_path: from, ownership: owned, .. } => {
                self.coordinator.owners.extend(owned.map(|owned| (id, owned)));
                return self.plan(id, request, job, from);
            }
            LeaderEffect::Replan { id, job, request, .. } => return self.replan(id, job, request),
            LeaderEffect::Replace { id, job, request, manifest, .. } => {
                return self.replace(id, job, request, manifest);
            }
            other => unreachable!("no work for {other:?}"),
        };
        self.next_request(SimBackgroundWork { what, tries: 0 });
    }

    /// Sends the next object store request of a piece of the coordinator's background work.
    fn next_request(&mut self, work: SimBackgroundWork) {
        let op = match &work.what {
            SimWorkKind::Put { job, manifest } => SimStoreRequest::Put {
                path: format!("{}{}", root("state", job), path::manifest(manifest.epoch)),
                object: SimStoreObject::Manifest(manifest.encode()),
            },
            SimWorkKind::Load { job, epoch } => {
                SimStoreRequest::Get { path: format!("{}{}", root("state", job), path::manifest(*epoch)) }
            }
            SimWorkKind::Abandon { job, .. } => SimStoreRequest::List { prefix: root("state", job) },
            SimWorkKind::Sweep { job, to_read, garbage, deleted, .. } => match (to_read.front(), garbage) {
                (Some(epoch), _) => {
                    SimStoreRequest::Get { path: format!("{}{}", root("state", job), path::manifest(*epoch)) }
                }
                (None, None) => SimStoreRequest::List { prefix: root("state", job) },
                (None, Some(garbage)) => match garbage.front() {
                    Some(name) => SimStoreRequest::Delete { path: format!("{}{name}", root("state", job)) },
                    None => {
                        let swept = rules::LeaderEvent::Swept { job: job.clone(), result: Ok(*deleted) };
                        self.coordinator.sweeping.remove(job);
                        return self.step_core(swept);
                    }
                },
            },
            SimWorkKind::Copy(copy) => match (&copy.manifest, copy.epoch, copy.files.front()) {
                (None, None, _) => SimStoreRequest::List { prefix: format!("{}chk/", copy.from) },
                (None, Some(epoch), _) => {
                    SimStoreRequest::Get { path: format!("{}{}", copy.from, path::manifest(epoch)) }
                }
                (Some(_), _, Some(file)) => {
                    SimStoreRequest::Copy { from: format!("{}{file}", copy.from), to: format!("{}{file}", copy.to) }
                }
                (Some(manifest), _, None) => SimStoreRequest::Put {
                    path: format!("{}{}", copy.to, path::manifest(manifest.epoch)),
                    object: SimStoreObject::Manifest(manifest.encode()),
                },
            },
        };
        let id = self.number();
        let life = self.coordinator.life;
        self.coordinator.works.insert(id, work);
        self.ask_store(op, SimStoreRequester::Coordinator { life, work: id });
    }

    pub fn work(&mut self, id: u64, answered: SimStoreResult) {
        let Some(mut work) = self.coordinator.works.remove(&id) else { return };
        let patient = !matches!(work.what, SimWorkKind::Put { .. }) || self.chance(0.5);
        if answered.as_ref().err() == Some(&SimStoreError::Unavailable) && work.tries < PATIENCE && patient {
            work.tries += 1;
            return self.next_request(work);
        }
        let error = |store_error: &SimStoreError| match store_error {
            SimStoreError::Unavailable => Error::new(ErrorCode::Unavailable, "the store does not answer"),
            SimStoreError::Missing(path) => Error::new(ErrorCode::NotFound, format!("`{path}` is gone")),
            SimStoreError::Conflict(path) => {
                Error::new(ErrorCode::Conflict, format!("`{path}` is there with another content"))
            }
        };
        match work.what {
            SimWorkKind::Put { .. } | SimWorkKind::Abandon { .. } | SimWorkKind::Sweep { garbage: None, .. }
                if answered.is_ok() && self.is_fenced() =>
            {
                self.kill_coordinator()
            }
            SimWorkKind::Put { job, manifest } => {
                let result = answered.map(drop).map_err(|store_error| error(&store_error));
                self.step_core(rules::LeaderEvent::ManifestWritten { job, epoch: manifest.epoch, result });
            }
            SimWorkKind::Load { job, epoch } => {
                if let Err(SimStoreError::Missing(path)) = &answered
                    && self.coordinator.truth().kept(&job).contains(&epoch)
                {
                    self.fail(format!("`{path}` is to be restored, and is gone"));
                }
                let result = answered.map(manifest).map(Arc::new).map_err(|store_error| error(&store_error));
                self.step_core(rules::LeaderEvent::ManifestLoaded { job, epoch, result });
            }
            SimWorkKind::Abandon { job, recorded, upto } => {
                let result =
                    answered.map(|_| self.abandon_manifests(&job, recorded, upto)).map_err(|cause| error(&cause));
                self.step_core(rules::LeaderEvent::ManifestsAbandoned { job, upto, result });
            }
            SimWorkKind::Sweep { job, to_read, last, retained, garbage, deleted } => {
                let sweep = SimWorkKind::Sweep { job: job.clone(), to_read, last, retained, garbage, deleted };
                match answered {
                    Ok(answer) => {
                        let what = self.swept(sweep, answer);
                        self.next_request(SimBackgroundWork { what, tries: 0 });
                    }
                    Err(store_error) => {
                        self.coordinator.sweeping.remove(&job);
                        self.step_core(rules::LeaderEvent::Swept { job, result: Err(error(&store_error)) });
                    }
                }
            }
            SimWorkKind::Copy(copy) => {
                self.copied(*copy, answered.map_err(|store_error| (error(&store_error), store_error)))
            }
        }
    }

    fn swept(&mut self, sweep: SimWorkKind, answer: SimStoreResponse) -> SimWorkKind {
        let SimWorkKind::Sweep { job, mut to_read, last, mut retained, mut garbage, mut deleted } = sweep else {
            return sweep;
        };
        match answer {
            SimStoreResponse::Object(_) => {
                retained.push(manifest(answer));
                to_read.pop_front();
            }
            SimStoreResponse::Names(names) => garbage = Some(self.garbage(&retained, names, last)),
            SimStoreResponse::Done => {
                garbage.as_mut().and_then(VecDeque::pop_front);
                deleted += 1;
            }
        }
        SimWorkKind::Sweep { job, to_read, last, retained, garbage, deleted }
    }

    fn garbage(&mut self, retained: &[Manifest], names: Vec<String>, last: Option<Epoch>) -> VecDeque<String> {
        let on_disk = names.iter().filter_map(|name| path::manifest_epoch(name)).collect();
        let objects: Vec<String> = names.into_iter().filter(|name| name.starts_with("shared/")).collect();
        let mut garbage = gc::sweep(retained, objects.clone(), on_disk, last);
        if self.options.bugs.gc_ignores_in_flight {
            let named = |object: &String| retained.iter().flat_map(Manifest::files).any(|file| file.path == *object);
            garbage.files = objects.into_iter().filter(|object| !named(object)).collect();
        }
        self.stats.deleted += garbage.files.len() as u64;
        garbage.manifests.into_iter().map(path::manifest).chain(garbage.files).collect()
    }

    fn copied(&mut self, mut copy: SimCheckpointCopy, answered: Result<SimStoreResponse, (Error, SimStoreError)>) {
        let answer = match answered {
            Ok(answer) => answer,
            Err((error, store_error)) => return self.copy_failed(copy, error, store_error),
        };
        match (&copy.manifest, copy.files.is_empty(), answer) {
            (None, _, SimStoreResponse::Names(names)) => {
                let epochs = names.iter().filter_map(|name| path::manifest_epoch(&format!("chk/{name}")));
                copy.epoch = epochs.max();
                if copy.epoch.is_none() {
                    let error = Error::new(ErrorCode::NotFound, format!("no checkpoint below `{}`", copy.from));
                    let store_error = SimStoreError::Missing(copy.from.clone());
                    return self.copy_failed(copy, error, store_error);
                }
            }
            (None, _, answer) => {
                let mut read = manifest(answer);
                if matches!(copy.whose, SimCopyPurpose::Job { .. }) {
                    read.terminal = false;
                }
                copy.files = read.files().map(|file| file.path.clone()).collect();
                copy.manifest = Some(read);
            }
            (Some(_), false, _) => drop(copy.files.pop_front()),
            (Some(_), true, _) => return self.copy_done(copy),
        }
        self.next_request(SimBackgroundWork { what: SimWorkKind::Copy(Box::new(copy)), tries: 0 });
    }

    fn copy_done(&mut self, copy: SimCheckpointCopy) {
        let manifest = copy.manifest.expect("it was put");
        match copy.whose {
            SimCopyPurpose::Savepoint(savepoint) => {
                self.stats.savepoints += 1;
                self.step_core(rules::LeaderEvent::SavepointCopied { savepoint, result: Ok(1) });
            }
            SimCopyPurpose::Job { id, request, job, place, planned } => {
                let record = CheckpointRecord {
                    epoch: manifest.epoch,
                    generation: manifest.models.generation,
                    cause: "restored".into(),
                    triggered_at_ms: 0,
                    completed_at_ms: self.now,
                    bytes: 1,
                    new_bytes: 0,
                    losses: None,
                };
                let event = self.planned(id, *request, job, planned, Some((place, record)));
                self.step_core(event);
            }
        }
    }

    fn copy_failed(&mut self, copy: SimCheckpointCopy, error: Error, store_error: SimStoreError) {
        match copy.whose {
            SimCopyPurpose::Savepoint(savepoint) => {
                let pinned = self.coordinator.truth().savepoints.get(&savepoint);
                let in_progress = pinned.is_some_and(|s| s.completed_at_ms == 0 && s.epoch == copy.epoch);
                if let (SimStoreError::Missing(path), true) = (&store_error, in_progress) {
                    self.fail(format!("savepoint {savepoint} is to be copied from `{path}`, which is gone"));
                }
                self.step_core(rules::LeaderEvent::SavepointCopied { savepoint, result: Err(error) });
            }
            SimCopyPurpose::Job { id, place, .. } => {
                if let SimStoreError::Missing(path) = &store_error {
                    self.fail(format!("a job is to start from `{place}`, and `{path}` is gone"));
                }
                self.replied(id, Err(error));
            }
        }
    }

    fn plan(&mut self, id: RequestId, request: SubmitRequest, job: JobId, from: Option<String>) {
        let planned = plan(&request.sql, request.parallelism.unwrap_or(1), &BTreeMap::new()).expect("a plan of ours");
        let Some(place) = from else {
            let event = self.planned(id, request, job, planned, None);
            let after = self.between(5, 100);
            return self.send_to_coordinator(after, SimCoordinatorEvent::Done(Box::new(event)));
        };
        // A restore path is either `…/chk/<epoch>` of a job, or a savepoint's directory.
        let (from, epoch) = match place.split_once("chk/") {
            Some((from, epoch)) => (from.to_string(), epoch.trim_end_matches("/manifest").parse().ok().map(Epoch)),
            None => (format!("{place}/"), None),
        };
        let to = root("state", &job);
        let whose = SimCopyPurpose::Job { id, request: Box::new(request), job, place, planned };
        let copy = SimCheckpointCopy { whose, from, to, epoch, manifest: None, files: VecDeque::new() };
        self.next_request(SimBackgroundWork { what: SimWorkKind::Copy(Box::new(copy)), tries: 0 });
    }

    fn planned(
        &mut self,
        id: RequestId,
        request: SubmitRequest,
        job: JobId,
        planned: Arc<SimPlan>,
        restore: Option<(String, CheckpointRecord)>,
    ) -> rules::LeaderEvent {
        let response = SubmitResponse { job: job.0.clone(), name: request.name.clone(), ..SubmitResponse::default() };
        let consent = Consent::from_submission(&request, &request.from_savepoint);
        let submitted = SubmittedJob {
            job,
            at_ms: self.now,
            name: request.name,
            sql: request.sql,
            vars: BTreeMap::new(),
            models: BTreeMap::new(),
            parallelism: request.parallelism,
            plan: planned.bytes.clone(),
            state: "state".into(),
            restore,
            part: None,
            owned: self.coordinator.owners.remove(&id),
        };
        let (submitted, response) = (Box::new(submitted), LeaderResponse::Submit(response));
        rules::LeaderEvent::Planned { id, dry_run: false, consent, submitted, response }
    }

    fn replan(&mut self, id: RequestId, job: JobId, request: RescaleJobRequest) {
        let Some(meta) = self.coordinator.knows().and_then(|meta| meta.jobs.get(&job)) else { return };
        let mut overrides = if request.parallelism.is_some() { BTreeMap::new() } else { meta.overrides.clone() };
        for (operator, parallelism) in &request.operators {
            let operator = u64::from_str_radix(operator, 16).expect("an id of the plan");
            overrides.insert(OperatorId(operator), *parallelism);
        }
        let (parallelism, sql, basis) =
            (request.parallelism.or(meta.parallelism), meta.sql.clone(), PlanBasis::from_job(meta));
        let after = self.between(5, 150);
        match plan(&sql, parallelism.unwrap_or(1), &overrides) {
            Ok(planned) => {
                let change = Box::new(PlanChange { plan: planned.bytes.clone(), parallelism, overrides, text: None });
                let event = rules::LeaderEvent::Replanned { id, job, basis, dry_run: false, change, response: None };
                self.send_to_coordinator(after, SimCoordinatorEvent::Done(Box::new(event)));
            }
            Err(why) => {
                note!(self, "no such plan: {why}");
                self.replied(id, Err(Error::invalid(why)));
            }
        }
    }
}

impl SimCluster {
    fn replace(&mut self, id: RequestId, job: JobId, request: SubmitRequest, manifest: Option<Arc<Manifest>>) {
        let Some(meta) = self.coordinator.knows().and_then(|meta| meta.jobs.get(&job)).cloned() else { return };
        let parallelism = request.parallelism.or(meta.parallelism);
        let planned = plan(&request.sql, parallelism.unwrap_or(1), &BTreeMap::new()).expect("a plan of ours");
        let read = || Some(Arc::new(self.read_manifest(&job, meta.latest_checkpoint()?.epoch)?));
        let lets_state_go = request.allow_non_restored_state;
        let old = decode(&meta.plan);
        let checked = replacement::check_plans(&old.plan, &planned.plan).and_then(|_| match manifest.or_else(read) {
            Some(manifest) => replacement::check_state(&manifest, &planned.plan, lets_state_go),
            None => Ok(()),
        });
        if let Err(error) = checked {
            return self.replied(id, Err(error));
        }
        let text = JobRevision { sql: request.sql, lets_state_go, ..JobRevision::default() };
        let (plan, overrides) = (planned.bytes.clone(), BTreeMap::new());
        let change = Box::new(PlanChange { plan, parallelism, overrides, text: Some(text) });
        let response = Some(Box::new(SubmitResponse { job: job.0.clone(), ..SubmitResponse::default() }));
        let event = rules::LeaderEvent::Replanned {
            id,
            job,
            basis: PlanBasis::from_job(&meta),
            dry_run: false,
            change,
            response,
        };
        let after = self.between(5, 150);
        self.send_to_coordinator(after, SimCoordinatorEvent::Done(Box::new(event)));
    }
}

fn manifest(answer: SimStoreResponse) -> Manifest {
    match answer {
        SimStoreResponse::Object(SimStoreObject::Manifest(bytes)) => Manifest::decode(&bytes).expect("it was encoded"),
        other => unreachable!("a manifest's name, and {other:?} under it"),
    }
}
