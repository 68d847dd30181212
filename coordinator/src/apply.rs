//! The rules of `efctl apply`: the next step that makes a job equal to its specification. No I/O.
//!
//! The step follows from the specification and the replicated state alone, so the caller may be killed at any moment.

mod order;
mod start;

pub use order::ApplyOrder;
pub use start::{describe_choices, describe_opt_out};

use crate::meta::{ClusterMetadata, JobOwnership, JobRecord, JobState, OwnedSubmission, ReplacementStage, hex};
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::JobSpec;

/// A job that has not stopped after this time is suspended at its last checkpoint.
const STOP_MS: u64 = 5 * 60_000;
/// How long a new job runs before its first checkpoint is triggered, so that a failure at its first rows shows.
const TRIAL_MS: u64 = 1_000;
/// A new job that has restarted this often without a checkpoint is reported as failing.
const RESTARTS_MAX: u32 = 5;

/// What the steps of one call are decided from.
pub struct ApplyContext<'a> {
    pub meta: &'a ClusterMetadata,
    pub owner: &'a str,
    /// The names of the jobs that the call prunes.
    pub pruned: &'a [String],
    pub now: u64,
}

/// The next step for one job.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyStep {
    /// The job is as specified.
    Done(String),
    /// An earlier step has not finished.
    Wait(String),
    Refuse(String),
    /// Starts a job: with the state of the job `resume`, or from a savepoint unless `from` is empty.
    Submit {
        from: String,
        resume: Option<JobId>,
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
    /// Stops a running job with a savepoint.
    Stop {
        job: JobId,
    },
    /// Ends a job that cannot take a savepoint, and keeps its last checkpoint and the state at its sites.
    Suspend {
        job: JobId,
    },
    /// Triggers the first checkpoint of a new job.
    Checkpoint {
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

fn is_same(job: &JobRecord, spec: &JobSpec) -> bool {
    let models = spec.models.iter().map(|(path, model)| (path.clone(), hex::encode(model)));
    job.sql == spec.sql && job.vars == spec.vars && job.models == models.collect()
}

fn plan_of(job: &JobRecord) -> Option<Plan> {
    Plan::decode(&job.plan).ok()
}

fn is_autoscaled(job: &JobRecord) -> bool {
    let config = plan_of(job).and_then(|plan| JobConfig::parse(&plan.config).ok());
    config.and_then(|config| config.scheduling.autoscale).is_some_and(|autoscale| autoscale.acts)
}

fn describe_state(job: &JobRecord) -> String {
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

pub fn decide_next_apply_step(context: &ApplyContext<'_>, spec: &JobSpec) -> ApplyStep {
    let ownership = JobOwnership { owner: context.owner.into(), uid: spec.uid.clone(), attempt: None };
    let Some(job) = context.meta.specified(&spec.name) else {
        return start::JobStart { context, spec, ownership, owned: None }.decide_start_step();
    };

    match job.ownership.as_deref() {
        Some(other) if other.owner != context.owner => {
            ApplyStep::Refuse(format!("job `{}` has this name, and is managed by `{}`", job.id, other.owner))
        }
        _ if job.state.has_ended() => {
            start::JobStart { context, spec, ownership, owned: Some(job) }.decide_start_step()
        }
        Some(other) if other.uid == spec.uid => while_active(job, spec, ownership, context.now),
        _ => ApplyStep::Own { job: job.id.clone(), ownership: Some(ownership) },
    }
}

/// The next step for a job that is suspended, or whose specification is gone. It keeps its state in either case.
pub fn decide_removal_step(job: &JobRecord, now: u64) -> ApplyStep {
    let was_recently_healthy = job.latest_checkpoint().is_some_and(|it| now < it.completed_at_ms + STOP_MS / 10);
    match job.state {
        _ if job.state.has_ended() => ApplyStep::Own { job: job.id.clone(), ownership: None },
        JobState::Running if plan_of(job).is_some_and(|plan| !plan.operators.is_empty()) => {
            ApplyStep::Stop { job: job.id.clone() }
        }
        JobState::Stopping if now < job.since_ms + STOP_MS => ApplyStep::Wait(describe_state(job)),
        // The job is about to run, and can then leave a savepoint.
        JobState::Deploying if now < job.since_ms + STOP_MS / 10 => ApplyStep::Wait(describe_state(job)),
        JobState::Restarting | JobState::Pending if was_recently_healthy => ApplyStep::Wait(describe_state(job)),
        _ => ApplyStep::Suspend { job: job.id.clone() },
    }
}

/// The parallelism that the specification declares, if the job has another.
fn find_new_parallelism(job: &JobRecord, spec: &JobSpec) -> Option<u32> {
    let plan = plan_of(job)?;
    let default: Option<u32> = plan.config.get("parallelism.default").and_then(|text| text.trim().parse().ok());
    let is_current = is_same(job, spec);
    // The default of new SQL is known once the job has that SQL.
    let (wanted, current) = if is_current {
        (spec.parallelism.or(default)?, job.parallelism.or(default).or(Some(1)))
    } else {
        (spec.parallelism?, job.parallelism)
    };

    if is_autoscaled(job) {
        // Only a job that does not fit on the workers is taken out of its autoscaler's hands.
        return (job.state == JobState::Pending && job.restarts > 0 && Some(wanted) < current).then_some(wanted);
    }
    (current != Some(wanted)).then_some(wanted)
}

fn awaits_first_checkpoint(job: &JobRecord) -> bool {
    job.completed == 0
        && plan_of(job).is_some_and(|plan| {
            let config = JobConfig::parse(&plan.config);
            !plan.operators.is_empty() && config.is_ok_and(|config| config.checkpoints.interval_ms != Some(0))
        })
}

fn while_active(job: &JobRecord, spec: &JobSpec, ownership: JobOwnership, now: u64) -> ApplyStep {
    let id = job.id.clone();
    let must_end = spec.suspended || spec.ignore_state_of.contains(&id.0);
    if must_end && job.state != JobState::Running {
        return decide_removal_step(job, now);
    }
    if let Some(pending) = job.pending.as_ref().filter(|pending| pending.rescale.is_some()) {
        return ApplyStep::Wait(format!("{}, after the next checkpoint", pending.message));
    }

    let is_current = is_same(job, spec);
    let parallelism = find_new_parallelism(job, spec);
    match job.state {
        JobState::Stopping => ApplyStep::Wait(describe_state(job)),
        _ if job.before.is_some() && (is_current || must_end) => {
            ApplyStep::Wait(format!("revision {} waits for its first checkpoint", job.revision))
        }
        _ if must_end => decide_removal_step(job, now),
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
        JobState::Restarting if job.restarts >= RESTARTS_MAX && awaits_first_checkpoint(job) => ApplyStep::Refuse(
            format!("the job has restarted {} times without a checkpoint: {}", job.restarts, job.reason),
        ),
        JobState::Running if !awaits_first_checkpoint(job) => ApplyStep::Done(String::new()),
        JobState::Running if now >= job.since_ms + TRIAL_MS => ApplyStep::Checkpoint { job: id },
        JobState::Running => ApplyStep::Wait("the job has no checkpoint yet".into()),
        _ => ApplyStep::Wait(describe_state(job)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{CheckpointRecord, MetaCommand, SubmittedJob};
    use ef_proto::ids::Epoch;

    fn spec(sql: &str, uid: &str) -> JobSpec {
        JobSpec { name: "hot".into(), sql: sql.into(), uid: uid.into(), ..JobSpec::default() }
    }

    fn decide(meta: &ClusterMetadata, spec: &JobSpec) -> ApplyStep {
        decide_next_apply_step(&ApplyContext { meta, owner: "git", pruned: &[], now: 0 }, spec)
    }

    /// The command for the next step of `spec`, which must be a submission, and where that starts from.
    fn submission(meta: &ClusterMetadata, id: &str, spec: &JobSpec) -> (MetaCommand, String) {
        let step = decide(meta, spec);
        let ApplyStep::Submit { from, resume, parallelism, submission } = step else { panic!("{step:?}") };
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
        (MetaCommand::Submit(Box::new(submitted)), resume.map_or(from, |job| job.0))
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
            losses: None,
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
    fn forgotten_job_is_not_rewound_to_the_savepoint_that_it_started_from() {
        let mut meta = with_job(JobState::Finished);
        let job = JobId("a".into());
        meta.apply(MetaCommand::CreateSavepoint { id: "last".into(), job, path: "saved/last".into(), at_ms: 1 });
        meta.apply(MetaCommand::SavepointDone { id: "last".into(), at_ms: 2, bytes: 1 });
        meta.jobs.clear();
        let starting_from = |savepoint: &str| JobSpec { from_savepoint: savepoint.into(), ..spec("old", "1") };

        for stale in ["", "saved/first"] {
            let step = decide(&meta, &starting_from(stale));
            let is_refused = matches!(&step, ApplyStep::Refuse(message) if message.contains("savepoint last"));
            assert!(is_refused, "{step:?}");

            let ignoring = JobSpec { ignore_state_of: vec!["a".into()], ..starting_from(stale) };
            assert_eq!(submission(&meta, "b", &ignoring).1, stale);
        }

        for newest in ["last", "saved/last", "saved/last/"] {
            assert_eq!(submission(&meta, "b", &starting_from(newest)).1, newest);
        }
    }

    #[test]
    fn interrupted_job_resumes_for_new_sql_or_a_new_resource_unless_its_state_is_ignored() {
        for state in [JobState::Failed, JobState::Cancelled] {
            let meta = with_job(state);
            match decide(&meta, &spec("old", "1")) {
                ApplyStep::Refuse(message) => assert!(state == JobState::Failed && message.contains("efctl resume a")),
                step => assert!(state == JobState::Cancelled && matches!(step, ApplyStep::Done(_))),
            }

            assert_eq!(submission(&meta, "b", &spec("new", "1")).1, "a");
            assert_eq!(submission(&meta, "b", &spec("old", "2")).1, "a");
            for (ignored, resumed) in [("a", ""), ("earlier", "a")] {
                let spec = JobSpec { ignore_state_of: vec![ignored.into()], ..spec("old", "2") };
                assert_eq!(submission(&meta, "b", &spec).1, resumed);
            }
        }
    }

    #[test]
    fn finished_job_runs_again_only_for_new_sql() {
        let meta = with_job(JobState::Finished);
        assert!(matches!(decide(&meta, &spec("old", "1")), ApplyStep::Done(_)));
        assert!(matches!(decide(&meta, &spec("old", "2")), ApplyStep::Own { .. }));
        assert_eq!(submission(&meta, "b", &spec("new", "1")).1, "");
    }

    #[test]
    fn savepoint_that_has_stayed_in_a_file_never_rewinds_the_job() {
        let mut meta = with_job(JobState::Cancelled);
        let spec = JobSpec { from_savepoint: "/old/savepoint".into(), ..spec("old", "2") };
        assert!(
            matches!(decide(&meta, &spec), ApplyStep::Refuse(message) if message.contains("checkpoint 7 of job `a`"))
        );

        meta.jobs.values_mut().for_each(|job| job.restored_from = spec.from_savepoint.clone());
        assert_eq!(submission(&meta, "b", &spec).1, "a");
    }

    #[test]
    fn removal_never_waits_for_ever() {
        let job = JobId("a".into());
        for state in [JobState::Pending, JobState::Deploying, JobState::Restarting, JobState::Stopping] {
            assert_eq!(
                decide_removal_step(&with_job(state).jobs[&job], STOP_MS),
                ApplyStep::Suspend { job: job.clone() }
            );
        }
        assert!(matches!(
            decide_removal_step(&with_job(JobState::Stopping).jobs[&job], STOP_MS - 1),
            ApplyStep::Wait(_)
        ));
    }
}
