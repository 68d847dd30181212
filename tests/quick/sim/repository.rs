//! Simulated users who keep a job in a file and use `efctl apply --prune`: they edit, rename, suspend and remove the file,
//! cancel the job by hand, and apply while an earlier call is still running. They never consent to a loss of state.

use super::users::SimJobOutcome;
use super::world::SimCluster;
use crate::note;
use ef_coordinator::apply::{self, ApplyContext, ApplyOrder, ApplyStep};
use ef_coordinator::leader::rules::RequestId;
use ef_coordinator::leader::{LeaderRequest, ManagementRequest};
use ef_coordinator::meta::{ClusterMetadata, JobRecord, JobState, SubmittedJob};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::wire::generated::control::*;

const OWNER: &str = "git";

/// The job's file, and the calls of `efctl apply` that have not ended.
#[derive(Default)]
pub struct SimRepository {
    file: JobSpec,
    calls: Vec<ApplyRequest>,
    /// The request in progress, with the start of the coordinator that it was sent to.
    request: Option<(u64, RequestId)>,
    order: ApplyOrder,
}

/// The job that was submitted last.
pub fn find_latest_job(meta: &ClusterMetadata) -> Option<&JobRecord> {
    meta.jobs.values().max_by_key(|job| job.submitted_at_ms)
}

impl SimCluster {
    pub fn attend_repository(&mut self) {
        let life = self.coordinator.life;
        if self.repository.request.is_some_and(|(sent_to, _)| sent_to == life) {
            return;
        }
        let Some(meta) = self.coordinator.knows().cloned() else { return };

        let latest = find_latest_job(&meta);
        if latest.is_some_and(|job| job.state == JobState::Finished && job.stopping.is_none()) {
            self.users.lineages[0].end = Some(SimJobOutcome::Natural);
            return;
        }

        if self.repository.file.sql.is_empty() {
            self.repository.file =
                JobSpec { name: "0-0".into(), sql: self.users.lineages[0].sql.clone(), ..JobSpec::default() };
            self.start_apply(true);
        } else if self.calm_at_ms.is_none() {
            self.change_repository(latest);
        } else if self.repository.calls.is_empty() && latest.is_none_or(|job| job.state.has_ended()) {
            self.repository.file.suspended = false;
            self.toggle_comment();
            self.start_apply(true);
        }

        let calls: Vec<usize> = (0..self.repository.calls.len()).collect();
        if let Some(call) = self.pick(&calls) {
            self.poll_apply(call, &meta);
        }
    }

    fn change_repository(&mut self, latest: Option<&JobRecord>) {
        match self.between(0, 39) {
            0 => self.toggle_comment(),
            1 | 2 => self.repository.file.name = format!("0-{}", self.between(0, 2)),
            3 => self.repository.file.suspended ^= true,
            4 => self.repository.file.parallelism = Some(self.between(1, 4) as u32),
            5 => self.repository.file.uid = self.number().to_string(),
            6 => return self.start_apply(false),
            7 => {
                let job = latest.map(|job| job.id.0.clone()).unwrap_or_default();
                note!(self, "people cancel {job}");
                self.ask(LeaderRequest::CancelJob(CancelJobRequest { job, ..CancelJobRequest::default() }));
            }
            _ => return,
        }
        self.start_apply(true);
    }

    fn toggle_comment(&mut self) {
        let sql = &mut self.repository.file.sql;
        *sql = sql.strip_suffix("-- edited").map_or_else(|| format!("{sql}-- edited"), String::from);
    }

    fn start_apply(&mut self, has_file: bool) {
        let file = self.repository.file.clone();
        note!(self, "people apply {:?}", has_file.then_some((&file.name, file.sql.len(), &file.uid, file.suspended)));

        let jobs = Vec::from_iter(has_file.then_some(file));
        let mut call = ApplyRequest { owner: OWNER.into(), jobs, prune: true, ..ApplyRequest::default() };
        self.repository.order.record_request(&mut call, self.now);
        self.repository.calls.push(call);
    }

    /// Takes the next step of one call, or ends the call.
    fn poll_apply(&mut self, index: usize, meta: &ClusterMetadata) {
        let call = self.repository.calls[index].clone();
        let spec = call.jobs.first();
        let owned = meta.jobs.values().filter(|job| job.ownership.is_some());
        let pruned: Vec<&JobRecord> = owned.filter(|job| spec.is_none_or(|spec| spec.name != job.name)).collect();

        let order = &self.repository.order;
        let names: Vec<String> = pruned.iter().map(|job| job.name.clone()).collect();
        let context = ApplyContext { meta, owner: OWNER, pruned: &names, now: self.now };
        let removed = pruned.iter().filter(|job| !order.is_superseded(&call, &job.name, None));
        let mut steps: Vec<ApplyStep> = removed.map(|job| apply::decide_removal_step(job, self.now)).collect();
        let current = spec.filter(|spec| !order.is_superseded(&call, &spec.name, Some(spec)));
        steps.extend(current.map(|spec| apply::decide_next_apply_step(&context, spec)));

        if steps.iter().all(|step| matches!(step, ApplyStep::Done(_) | ApplyStep::Refuse(_))) {
            note!(self, "an apply ends: {steps:?}");
            self.repository.calls.remove(index);
        }

        if let Some(request) = steps.into_iter().find_map(|step| build_request(step, spec)) {
            self.repository.request = Some((self.coordinator.life, self.ask(request)));
        }
    }

    /// Handles the response to a step. If it is a refusal that names saved state, users put that into the file.
    pub fn finish_apply_step(&mut self, id: RequestId, error: Option<&Error>) {
        if self.repository.request.take_if(|(_, request)| *request == id).is_none() {
            return;
        }
        let Some(error) = error.filter(|error| error.kind == Some(ErrorKind::StateLoss)) else { return };

        let Some(location) = error.message.split('`').find_map(|part| part.strip_prefix("fromSavepoint: ")) else {
            return; // the other job has not stopped yet
        };
        self.repository.file.from_savepoint = location.trim_matches('"').into();
        self.stats.refusals += 1;
        self.start_apply(true);
    }

    /// Checks that a job is the only active one, and starts from the last checkpoint of its predecessors.
    pub fn check_state_is_kept(&mut self, submitted: &SubmittedJob) {
        let jobs = &self.coordinator.truth().jobs;
        if !jobs.contains_key(&submitted.job) {
            return;
        }

        let others = jobs.values().filter(|job| job.id != submitted.job);
        let last = others.clone().filter(|job| job.latest_checkpoint().is_some()).max_by_key(|job| job.submitted_at_ms);
        let saved = last.and_then(JobRecord::latest_checkpoint).map(|record| record.epoch);
        let restored = submitted.restore.as_ref().map(|(_, record)| record.epoch);

        // A new leader may repeat the last checkpoint of a stopped job after its savepoint, with the same state.
        let savepoint = last.and_then(|job| self.coordinator.truth().find_stop_savepoint(job));
        let is_from_savepoint =
            savepoint.zip(submitted.restore.as_ref()).is_some_and(|(it, (path, _))| it.path == *path);
        if others.clone().any(|job| !job.state.has_ended()) || saved != restored && !is_from_savepoint {
            self.fail(format!("state is left behind: {} starts from {restored:?}, beside {saved:?}", submitted.job));
        }
        self.stats.resumed += u64::from(restored.is_some());
    }
}

fn build_request(step: ApplyStep, spec: Option<&JobSpec>) -> Option<LeaderRequest> {
    let JobSpec { name, sql, .. } = spec.cloned().unwrap_or_default();
    let submit = SubmitRequest { name, sql, ..SubmitRequest::default() };

    Some(match step {
        ApplyStep::Done(_) | ApplyStep::Wait(_) | ApplyStep::Refuse(_) => return None,
        ApplyStep::Submit { from, resume, parallelism, submission } => {
            let resume = resume.map(|job| job.0).unwrap_or_default();
            let request = Box::new(SubmitRequest { from_savepoint: from, resume, parallelism, ..submit });
            ManagementRequest::SubmitOwned { request, submission }.into()
        }
        ApplyStep::Replace { job, parallelism, .. } => {
            LeaderRequest::Submit(SubmitRequest { replace: job.0, parallelism, ..submit })
        }
        ApplyStep::Rescale { job, parallelism } => LeaderRequest::RescaleJob(RescaleJobRequest {
            job: job.0,
            parallelism: Some(parallelism),
            ..Default::default()
        }),
        ApplyStep::Stop { job } => {
            LeaderRequest::StopJob(StopJobRequest { job: job.0, savepoint: Some("sp".into()), ..Default::default() })
        }
        ApplyStep::Suspend { job } => ManagementRequest::Suspend { job }.into(),
        ApplyStep::Checkpoint { job } => {
            LeaderRequest::TriggerCheckpoint(TriggerCheckpointRequest { job: job.0, dry_run: false })
        }
        ApplyStep::Own { job, ownership } => ManagementRequest::Own { job, ownership }.into(),
    })
}
