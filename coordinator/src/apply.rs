//! The rules of `efctl apply`: the next step that makes a job equal to its specification. No I/O.
//!
//! The step follows from the specification and the replicated state alone, so the caller may be killed at any moment.

use crate::meta::{
    ClusterMetadata, JobOwnership, JobRecord, JobRevision, JobState, OwnedSubmission, ReplacementStage,
    SavepointRecord, SavepointState, hex,
};
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::JobSpec;

/// A job that is being removed is cancelled if it has not stopped after this time.
const STOP_MS: u64 = 5 * 60_000;

/// The next step for one job.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyStep {
    /// The job is as specified.
    Done(String),
    /// An earlier step has not finished.
    Wait(String),
    Refuse(String),
    /// Starts a job, from a savepoint or checkpoint unless `from` is empty.
    Submit {
        from: String,
        parallelism: Option<u32>,
        submission: OwnedSubmission,
    },
    Replace {
        job: JobId,
        parallelism: Option<u32>,
        ownership: JobOwnership,
    },
    Rescale {
        job: JobId,
        parallelism: u32,
    },
    Stop {
        job: JobId,
        savepoint: bool,
    },
    Cancel {
        job: JobId,
    },
    /// Records or releases the job's owner.
    Own {
        job: JobId,
        ownership: Option<JobOwnership>,
    },
}

/// Identifies the SQL and the variables of a specification.
pub fn hash(spec: &JobSpec) -> String {
    let text = serde_json::to_vec(&(&spec.sql, &spec.vars, &spec.models)).expect("plain data always serializes");
    hex::encode(&ef_tls::fingerprint(&text).0[..6])
}

fn is_same(text: &JobRevision, spec: &JobSpec) -> bool {
    let models = spec.models.iter().map(|(path, model)| (path.clone(), hex::encode(model)));
    text.sql == spec.sql && text.vars == spec.vars && text.models == models.collect()
}

fn plan_of(job: &JobRecord) -> Option<Plan> {
    Plan::decode(&job.plan).ok()
}

fn is_autoscaled(job: &JobRecord) -> bool {
    let config = plan_of(job).and_then(|plan| JobConfig::parse(&plan.config).ok());
    config.and_then(|config| config.scheduling.autoscale).is_some_and(|autoscale| autoscale.acts)
}

fn is_state(job: &JobRecord) -> String {
    let reason = if job.reason.is_empty() { &job.cause } else { &job.reason };
    format!("the job is {}{}{reason}", job.state.name(), if reason.is_empty() { "" } else { ": " })
}

/// Why the job has gone back from this SQL to its previous revision, if it has.
fn rollback_of<'a>(job: &'a JobRecord, spec: &JobSpec) -> Option<&'a str> {
    let (tried, revision) = job.ownership.as_ref()?.attempt.as_ref()?;
    match &job.replacement.as_ref().filter(|last| last.revision == *revision)?.stage {
        ReplacementStage::GivenUp(reason) if *tried == hash(spec) => Some(reason),
        _ => None,
    }
}

fn last_savepoint<'a>(meta: &'a ClusterMetadata, job: &JobRecord) -> Option<&'a SavepointRecord> {
    meta.savepoints.get(job.stopping.as_ref()?.savepoint.as_ref()?).filter(|savepoint| !savepoint.is_being_disposed)
}

pub fn next_step(meta: &ClusterMetadata, owner: &str, spec: &JobSpec, now: u64) -> ApplyStep {
    let ownership = JobOwnership { owner: owner.into(), uid: spec.uid.clone(), attempt: None };
    let first_run = |after: Option<JobId>| match spec.suspended {
        true => ApplyStep::Done("suspended before its first run".into()),
        false => {
            let submission = OwnedSubmission { ownership: ownership.clone(), after };
            ApplyStep::Submit { from: spec.from_savepoint.clone(), parallelism: spec.parallelism, submission }
        }
    };
    let Some(job) = meta.specified(&spec.name) else { return first_run(None) };
    match job.ownership.as_deref() {
        None => ApplyStep::Own { job: job.id.clone(), ownership: Some(ownership) },
        Some(other) if other.owner != owner => {
            ApplyStep::Refuse(format!("job `{}` has this name, and is managed by `{}`", job.id, other.owner))
        }
        Some(other) if other.uid != spec.uid && job.state.has_ended() => first_run(Some(job.id.clone())),
        Some(other) if other.uid != spec.uid => removal(job, now),
        Some(_) if job.state.has_ended() => after_end(meta, job, spec, ownership),
        Some(_) => while_active(job, spec, ownership),
    }
}

/// The next step for a job whose specification is gone. A running job leaves a savepoint; no other one is waited for.
pub fn removal(job: &JobRecord, now: u64) -> ApplyStep {
    let runs_here = || plan_of(job).is_some_and(|plan| !plan.operators.is_empty());
    match job.state {
        _ if job.state.has_ended() => ApplyStep::Own { job: job.id.clone(), ownership: None },
        JobState::Running => ApplyStep::Stop { job: job.id.clone(), savepoint: runs_here() },
        JobState::Stopping if now < job.since_ms + STOP_MS => ApplyStep::Wait(is_state(job)),
        // The job is about to run, and can then leave a savepoint.
        JobState::Deploying if now < job.since_ms + STOP_MS / 10 => ApplyStep::Wait(is_state(job)),
        _ => ApplyStep::Cancel { job: job.id.clone() },
    }
}

fn while_active(job: &JobRecord, spec: &JobSpec, ownership: JobOwnership) -> ApplyStep {
    let id = job.id.clone();
    if let Some(pending) = job.pending.as_ref().filter(|pending| pending.rescale.is_some()) {
        return ApplyStep::Wait(format!("{}, after the next checkpoint", pending.message));
    }
    let is_current = is_same(&job.text(), spec);
    let parallelism = spec.parallelism.filter(|wanted| job.parallelism != Some(*wanted) && !is_autoscaled(job));
    match job.state {
        JobState::Stopping => ApplyStep::Wait(is_state(job)),
        _ if job.before.is_some() && (is_current || spec.suspended) => {
            ApplyStep::Wait(format!("revision {} waits for its first checkpoint", job.revision))
        }
        JobState::Running if spec.suspended => ApplyStep::Stop { job: id, savepoint: true },
        _ if spec.suspended => ApplyStep::Wait(format!("only a running job can take its savepoint; {}", is_state(job))),
        _ if !is_current => match rollback_of(job, spec) {
            Some(reason) => ApplyStep::Refuse(format!(
                "the job has gone back to revision {}, and this SQL is not tried again until it changes: {reason}",
                job.revision
            )),
            None => ApplyStep::Replace { job: id, parallelism, ownership },
        },
        // The SQL that was rolled back has been withdrawn, so it may be tried again.
        _ if job.replacement.as_ref().is_some_and(|last| matches!(last.stage, ReplacementStage::GivenUp(_)))
            && job.ownership.as_deref() != Some(&ownership) =>
        {
            ApplyStep::Own { job: id, ownership: Some(ownership) }
        }
        JobState::Running | JobState::Pending if parallelism.is_some() => {
            ApplyStep::Rescale { job: id, parallelism: parallelism.unwrap_or(1) }
        }
        JobState::Running => ApplyStep::Done(String::new()),
        _ => ApplyStep::Wait(is_state(job)),
    }
}

fn after_end(meta: &ClusterMetadata, job: &JobRecord, spec: &JobSpec, ownership: JobOwnership) -> ApplyStep {
    let savepoint = last_savepoint(meta, job);
    let was_suspended = job.state == JobState::Finished && job.stopping.as_ref().is_some_and(|stop| !stop.drain);
    let is_changed = !is_same(&job.text(), spec) && rollback_of(job, spec).is_none();
    let from = match savepoint.map(|savepoint| (savepoint.state, &savepoint.id)) {
        Some((SavepointState::InProgress, id)) => return ApplyStep::Wait(format!("savepoint {id} is being written")),
        Some((SavepointState::Completed, id)) if was_suspended && spec.suspended => {
            return ApplyStep::Done(format!("suspended with savepoint {id}"));
        }
        _ if spec.suspended || !(was_suspended || is_changed) => return ApplyStep::Done(is_state(job)),
        Some((SavepointState::Completed, id)) if was_suspended => id.clone(),
        _ if was_suspended || job.state == JobState::Failed => {
            let last = job.newest().map(|last| job.checkpoint_path(last.epoch));
            last.unwrap_or_else(|| spec.from_savepoint.clone())
        }
        // The job has read all its input or was cancelled, so its new SQL starts from scratch.
        _ => String::new(),
    };
    let parallelism = if is_autoscaled(job) { job.parallelism.or(spec.parallelism) } else { spec.parallelism };
    ApplyStep::Submit { from, parallelism, submission: OwnedSubmission { ownership, after: Some(job.id.clone()) } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{CheckpointRecord, MetaCommand, SubmittedJob};
    use ef_proto::ids::Epoch;

    fn spec(sql: &str, uid: &str) -> JobSpec {
        JobSpec { name: "hot".into(), sql: sql.into(), uid: uid.into(), ..JobSpec::default() }
    }

    /// The command for the next step of `spec`, which must be a submission, and where that starts from.
    fn submission(meta: &ClusterMetadata, id: &str, spec: &JobSpec) -> (MetaCommand, String) {
        let step = next_step(meta, "git", spec, 0);
        let ApplyStep::Submit { from, parallelism, submission } = step else { panic!("{step:?}") };
        let submitted = SubmittedJob {
            job: JobId(id.into()),
            at_ms: 0,
            name: spec.name.clone(),
            sql: spec.sql.clone(),
            vars: Default::default(),
            models: Default::default(),
            parallelism,
            plan: Vec::new(),
            state: "state".into(),
            restore: None,
            part: None,
            owned: Some(Box::new(submission)),
        };
        (MetaCommand::Submit(Box::new(submitted)), from)
    }

    fn with_job(state: JobState) -> ClusterMetadata {
        let (mut meta, job) = (ClusterMetadata::default(), JobId("a".into()));
        meta.apply(submission(&meta, "a", &spec("old", "1")).0);
        let checkpoint = CheckpointRecord {
            epoch: Epoch(7),
            cause: "periodic".into(),
            triggered_at_ms: 0,
            completed_at_ms: 0,
            bytes: 0,
            new_bytes: 0,
            generation: 0,
        };
        meta.apply(MetaCommand::Complete { job: job.clone(), at_ms: 0, checkpoint });
        meta.apply(MetaCommand::State { job, at_ms: 0, state, reason: String::new(), detail: None });
        meta
    }

    #[test]
    fn two_submissions_that_were_decided_at_once_start_one_job() {
        for mut meta in [ClusterMetadata::default(), with_job(JobState::Failed)] {
            let commands = ["b", "c"].map(|id| submission(&meta, id, &spec("new", "1")).0);
            commands.into_iter().for_each(|command| meta.apply(command));
            let active = meta.jobs.values().filter(|job| !job.state.has_ended()).map(|job| job.id.0.as_str());
            assert_eq!(Vec::from_iter(active), ["b"]);
        }
    }

    #[test]
    fn ended_job_starts_again_only_for_new_sql_and_only_a_failed_one_keeps_its_state() {
        for state in [JobState::Failed, JobState::Finished, JobState::Cancelled] {
            let meta = with_job(state);
            assert!(matches!(next_step(&meta, "git", &spec("old", "1"), 0), ApplyStep::Done(_)));
            let last = (state == JobState::Failed).then(|| meta.jobs[&JobId("a".into())].checkpoint_path(Epoch(7)));
            assert_eq!(submission(&meta, "b", &spec("new", "1")).1, last.unwrap_or_default());
            assert_eq!(submission(&meta, "b", &spec("old", "2")).1, "", "a new resource has no state");
        }
    }

    #[test]
    fn removal_never_waits_for_ever() {
        let job = JobId("a".into());
        for state in [JobState::Pending, JobState::Deploying, JobState::Restarting, JobState::Stopping] {
            assert_eq!(removal(&with_job(state).jobs[&job], STOP_MS), ApplyStep::Cancel { job: job.clone() });
        }
        assert!(matches!(removal(&with_job(JobState::Stopping).jobs[&job], STOP_MS - 1), ApplyStep::Wait(_)));
    }
}
