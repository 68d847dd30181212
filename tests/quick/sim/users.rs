//! The simulated users of the cluster: they submit, rescale and replace jobs, take savepoints, stop jobs and resume
//! them, drain workers, and change their minds. They read the coordinator's metadata directly, as if they had queried it;
//! responses to their requests may be lost.

use super::coordinator::SimCoordinatorEvent;
use super::jobs::{BAD, PARTS, PIPELINES, SETTINGS, scored, sql};
use super::world::{SimCluster, SimEvent, SimUserKind};
use crate::note;
use ef_coordinator::leader::rules::RequestId;
use ef_coordinator::leader::{LeaderRequest, LeaderResponse};
use ef_coordinator::meta::{JobRecord, JobState, SavepointState};
use ef_proto::checkpoint::path;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

/// Time that the cluster gets to settle after the last job has ended.
const SETTLE_MS: u64 = 12_000;

/// The simulated users of the cluster, who submit, rescale, replace and stop jobs at random.
pub struct SimUsers {
    pub lineages: Vec<SimJobLineage>,
    /// Number of rows in each split.
    pub rows: u32,
    /// The time at which the cluster has settled and the run ends.
    pub done_at_ms: Option<u64>,
    /// Probability that the simulated users act each time they check the cluster.
    busy: f64,
    requests: u64,
}

/// A simulated job together with the later jobs that resume from its savepoints.
pub struct SimJobLineage {
    pub sql: String,
    /// Source-to-sink pipelines that earlier SQL revisions removed from the job. They are not added again, because they
    /// would start from scratch.
    gone: Vec<&'static str>,
    pub parallelism_max: u32,
    generation: u32,
    from: String,
    /// The job submission in flight: which start of the coordinator process it was sent to, and its request id.
    asked: Option<(u64, RequestId)>,
    /// The codes of the losses that the last refusal has listed.
    accepted_losses: Vec<String>,
    to_cancel: bool,
    pub end: Option<SimJobOutcome>,
}

/// How a simulated job ended, which determines the output that is expected of it.
#[derive(Clone, Debug, PartialEq)]
pub enum SimJobOutcome {
    /// The job finished because all its input rows were read.
    Natural,
    /// The job was stopped with a drain, which fired all windows.
    Drained(JobId),
    /// The job was cancelled. Holds its id if it was being drained then, in which case it may have published its last rows.
    Cancelled(Option<JobId>),
}

/// Parses the number at the start of a job's name. It identifies the job's lineage: the job and those that resume from
/// its savepoints.
pub fn lineage_of(job: &str) -> usize {
    job.split('-').next().and_then(|number| number.parse().ok()).expect("a job of ours")
}

impl SimUsers {
    pub fn draw(chance: &mut SmallRng) -> SimUsers {
        let count = if chance.random_bool(0.4) { 2 } else { 1 };
        let mut lineage = |number: usize| {
            let pipelines = chance.random_range(0..PIPELINES.len());
            SimJobLineage {
                sql: sql(chance.random_range(0..SETTINGS.len()), PIPELINES[pipelines]),
                gone: Vec::new(),
                parallelism_max: if number == 0 { 4 } else { 2 },
                generation: 0,
                from: String::new(),
                asked: None,
                accepted_losses: Vec::new(),
                to_cancel: number > 0 && chance.random_bool(0.5),
                end: None,
            }
        };
        let lineages = (0..count).map(&mut lineage).collect();
        let (rows, busy) = (chance.random_range(12..=40), chance.random_range(0.0..0.25));
        SimUsers { lineages, rows, done_at_ms: None, busy, requests: 0 }
    }

    /// Number of slots needed to run all jobs at their maximum parallelism.
    pub fn slots_needed(&self) -> u32 {
        self.lineages.iter().map(|lineage| PARTS.len() as u32 * lineage.parallelism_max).sum()
    }
}

impl SimCluster {
    pub fn ask(&mut self, request: LeaderRequest) -> RequestId {
        self.users.requests += 1;
        let id = RequestId(self.users.requests);
        let after = self.between(1, 20);
        self.send_to_coordinator(after, SimCoordinatorEvent::Ask { id, request: Box::new(request) });
        id
    }

    /// The users check the state of their jobs, and occasionally act.
    pub fn look(&mut self) {
        if self.restored.is_some() {
            return self.later(100, SimEvent::Look);
        }
        self.check_findings();

        for lineage in 0..self.users.lineages.len() {
            self.attend(lineage);
        }
        if self.options.models {
            self.desire_models();
        }
        let busy = self.users.busy;
        if self.calm_at_ms.is_none() && self.options.users != SimUserKind::Declarative && self.chance(busy) {
            self.act();
        }
        if self.calm_at_ms.is_none() && self.options.users == SimUserKind::Restoring && self.chance(0.05) {
            self.start_restore();
        }
        if self.calm_at_ms.is_some() {
            let cordoned = self.coordinator.truth().cordoned.iter().next().cloned();
            cordoned.into_iter().for_each(|worker| self.cordon(worker, false));
            if self.users.done_at_ms.is_none() && self.users.lineages.iter().all(|lineage| lineage.end.is_some()) {
                note!(self, "all jobs have ended");
                self.users.done_at_ms = Some(self.now + SETTLE_MS);
            }
        }
        let after = self.between(100, 400);
        self.later(after, SimEvent::Look);
    }

    fn name(&self, lineage: usize) -> String {
        format!("{lineage}-{}", self.users.lineages[lineage].generation)
    }

    /// The newest job of the lineage (a job and those that resume from its savepoints) with this index.
    fn job_of(&self, lineage: usize) -> Option<&JobRecord> {
        let name = self.name(lineage);
        self.coordinator.truth().jobs.values().find(|job| job.name == name)
    }

    fn attend(&mut self, number: usize) {
        if self.users.lineages[number].end.is_some() {
            return;
        }
        if self.options.users == SimUserKind::Declarative {
            return self.attend_repository();
        }
        let Some(job) = self.job_of(number) else { return self.submit(number) };
        let (id, state, reason, stopping) = (job.id.clone(), job.state, job.reason.clone(), job.stopping.clone());
        let (newest, sql) = (job.latest_checkpoint().map(|record| record.epoch), job.sql.clone());
        match (state, stopping) {
            (JobState::Failed, _) => self.fail(format!("job {id} has failed: {reason}")),
            (JobState::Cancelled, stopping) => {
                let draining = stopping.is_some_and(|stopping| stopping.drain);
                self.users.lineages[number].end = Some(SimJobOutcome::Cancelled(draining.then_some(id)));
            }
            (JobState::Finished, None) => self.users.lineages[number].end = Some(SimJobOutcome::Natural),
            (JobState::Finished, Some(stopping)) if stopping.drain => {
                self.users.lineages[number].end = Some(SimJobOutcome::Drained(id));
            }
            (JobState::Finished, Some(stopping)) => {
                let Some(newest) = newest else { return self.fail(format!("{id} stopped without a checkpoint")) };
                let retained = || format!("state/jobs/{id}/{}", path::manifest(newest).trim_end_matches("/manifest"));
                let from = match stopping.savepoint {
                    None => retained(),
                    Some(savepoint) => match self.coordinator.truth().savepoints.get(&savepoint) {
                        None => return self.fail(format!("{id} stopped without savepoint {savepoint}")),
                        Some(found) => match found.state {
                            SavepointState::InProgress => return,
                            SavepointState::Completed => found.path.clone(),
                            SavepointState::Failed | SavepointState::Disposed => retained(),
                        },
                    },
                };
                self.stats.resumed += 1;
                let lineage = &mut self.users.lineages[number];
                lineage.generation += 1;
                (lineage.from, lineage.sql) = (from, sql);
                lineage.asked = None;
            }
            _ => {}
        }
    }

    fn submit(&mut self, number: usize) {
        let life = self.coordinator.life;
        let lineage = &self.users.lineages[number];
        // Submit the job only once, unless the coordinator has restarted and lost the submission.
        if !self.coordinator.up || lineage.asked.is_some_and(|(by, _)| by == life) {
            return;
        }
        let (most, sql, from) =
            (lineage.parallelism_max, scored(&lineage.sql, self.options.models), lineage.from.clone());
        let accept_losses = lineage.accepted_losses.clone();
        let parallelism = Some(self.between(1, u64::from(most)) as u32);
        let name = self.name(number);
        let request =
            SubmitRequest { sql, name, parallelism, from_savepoint: from, accept_losses, ..SubmitRequest::default() };
        note!(self, "people submit {} at {parallelism:?} from `{}`", request.name, request.from_savepoint);
        let id = self.ask(LeaderRequest::Submit(request));
        self.users.lineages[number].asked = Some((life, id));
    }

    fn cordon(&mut self, worker: WorkerId, cordoned: bool) {
        let worker = worker.0;
        self.ask(LeaderRequest::CordonWorker(CordonWorkerRequest { worker, cordoned, dry_run: false }));
    }

    fn act(&mut self) {
        let number = self.between(0, self.users.lineages.len() as u64 - 1) as usize;
        let Some(job) = self.job_of(number) else { return };
        let (job, id) = (job.clone(), job.id.0.clone());
        let most = u64::from(self.users.lineages[number].parallelism_max);
        let parallelism = self.between(1, most) as u32;
        let worker = self.between(0, self.workers.len() as u64 - 1) as usize;
        let worker = self.workers[worker].id.clone();
        let dry_run = false;
        let request = match self.between(0, 12) {
            0 | 1 => LeaderRequest::RescaleJob(RescaleJobRequest {
                job: id,
                parallelism: Some(parallelism),
                operators: Default::default(),
                dry_run,
            }),
            2 => {
                let plan = Plan::decode(&job.plan).expect("the log's");
                let operators: Vec<String> = plan.operators.iter().map(|op| op.id.to_string()).collect();
                let at = self.between(0, operators.len() as u64 - 1) as usize;
                let operators = [(operators[at].clone(), parallelism)].into();
                LeaderRequest::RescaleJob(RescaleJobRequest { job: id, parallelism: None, operators, dry_run })
            }
            3 => LeaderRequest::CreateSavepoint(CreateSavepointRequest { job: id, directory: "sp".into(), dry_run }),
            4 if self.users.lineages[number].generation < 3 => {
                let savepoint = self.chance(0.7).then(|| "sp".to_string());
                LeaderRequest::StopJob(StopJobRequest {
                    job: id,
                    savepoint,
                    drain: self.chance(0.2),
                    dry_run,
                    force: false,
                })
            }
            5 => LeaderRequest::DrainWorker(DrainWorkerRequest { worker: worker.0, dry_run }),
            6 => return self.cordon(worker, false),
            7 if self.users.lineages[number].to_cancel => {
                LeaderRequest::CancelJob(CancelJobRequest { job: id, dry_run, ..CancelJobRequest::default() })
            }
            8 => LeaderRequest::TriggerCheckpoint(TriggerCheckpointRequest { job: id, dry_run }),
            9..=11 => {
                let sql = scored(&self.other_text(number, &scored(&job.sql, false)), self.options.models);
                let parallelism = self.chance(0.5).then_some(parallelism);
                let allow_non_restored_state = self.chance(0.9);
                let others = SubmitRequest::default();
                LeaderRequest::Submit(SubmitRequest {
                    sql,
                    replace: id,
                    parallelism,
                    allow_non_restored_state,
                    ..others
                })
            }
            _ => {
                // Send read-only requests, which must have no effect.
                self.ask(LeaderRequest::ListJobs);
                self.ask(LeaderRequest::ListWorkers);
                self.ask(LeaderRequest::ListCheckpoints(JobRequest { job: id.clone() }));
                LeaderRequest::DescribeJob(JobRequest { job: id })
            }
        };
        note!(self, "people ask: {request:?}");
        self.ask(request);
    }

    /// Generates another SQL revision: pipelines reordered, added or removed, and other settings; sometimes one that cannot run.
    fn other_text(&mut self, number: usize, of: &str) -> String {
        let mut parts: Vec<&'static str> = PARTS.into_iter().filter(|part| of.contains(part)).collect();

        // A revision that removes a pipeline may take effect before this one arrives, which would then add it again.
        let gone = &self.users.lineages[number].gone;
        if parts.iter().any(|part| !gone.contains(part)) {
            parts.retain(|part| !gone.contains(part));
        }

        let first = self.between(0, parts.len() as u64 - 1) as usize;
        parts.rotate_left(first);
        let (change, settings) = (self.between(0, 3), self.between(0, SETTINGS.len() as u64 - 1) as usize);
        let gone = &mut self.users.lineages[number].gone;
        match change {
            0 => parts.extend(PARTS.into_iter().find(|part| !of.contains(part) && !gone.contains(part))),
            1 if parts.len() > 1 => gone.extend(parts.pop()),
            _ => {}
        }
        let bad = if self.chance(0.3) { BAD } else { "" };
        format!("{bad}{}", sql(settings, &parts))
    }

    pub fn replied(&mut self, id: RequestId, result: Result<LeaderResponse, Error>) {
        self.finish_apply_step(id, result.as_ref().err());
        match &result {
            Err(error) => {
                note!(self, "request {}: {error}", id.0);
                if matches!(error.code, ErrorCode::Internal | ErrorCode::Corrupt) {
                    self.fail(format!("request {} is answered by {:?}: {error}", id.0, error.code));
                }
                for lineage in &mut self.users.lineages {
                    if lineage.asked.is_some_and(|(_, asked)| asked == id) {
                        lineage.asked = None; // Let the user submit the job again.
                        // Lineages share their SQL, and their users want both.
                        if let Some((_, codes)) = error.message.rsplit_once("--accept-loss ") {
                            lineage.accepted_losses = codes.split(',').map(String::from).collect();
                        }
                    }
                }
            }
            Ok(LeaderResponse::RescaleJob(_)) => self.stats.rescales += 1,
            Ok(LeaderResponse::DrainWorker(_)) => self.stats.moves += 1,
            Ok(LeaderResponse::Submit(response)) if response.revision > 1 => self.stats.replaced += 1,
            Ok(_) => {}
        }
    }

    /// Number of rows that a drained job has read from each split, by failover region, according to its last checkpoint.
    pub fn drained_at(&self, job: &JobId) -> BTreeMap<u32, Vec<u32>> {
        let Some(meta) = self.coordinator.truth().jobs.get(job) else { return BTreeMap::new() };
        let planned = super::jobs::decode(&meta.plan);
        let newest = meta.latest_checkpoint().and_then(|record| self.read_manifest(job, record.epoch));
        let Some(manifest) = newest else { return BTreeMap::new() };
        let positions = |region: u32| {
            let source = planned.source_of(region)?;
            let state = manifest.operators.iter().find(|state| state.id == source)?;
            let mut upto = vec![0; super::jobs::SPLITS as usize];
            for (split, read) in state.subtasks.iter().flat_map(|state| super::nodes::positions(&state.blob)) {
                upto[split as usize] = read;
            }
            Some((region, upto))
        };
        (0..planned.tasks.regions).filter_map(positions).collect()
    }
}
