//! `efctl submit FILE --replace JOB`: upgrades a running job to a new revision in place. The command ends when that
//! revision has completed its first checkpoint, or when the job has rolled back to the previous one.

use super::exit::Exit;
use super::namesakes::warn_of_namesakes;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_proto::status::RevisionStatus;
use ef_proto::wire::generated::control::{Job, JobRequest, SubmitResponse};
use std::ops::ControlFlow::{Break, Continue};

/// Looks up the job to replace. Fails if the coordinator is too old to support `--replace`, because it would run the
/// SQL as a new job.
pub async fn find(job: &str, session: &mut CliSession) -> Result<Job, Exit> {
    let found = session.client.describe_job(JobRequest { job: job.into() }).await?.job.unwrap_or_default();
    if found.status().has_ended() {
        return Err(Exit::Failed(format!(
            "job {} is {} already; run `efctl resume {}` first, or submit with --from-savepoint instead of --replace",
            wait::named(&found),
            found.state,
            found.id
        )));
    }
    warn_of_namesakes(job, &found.id, session).await;
    Ok(found)
}

/// Waits for the outcome of replacing a job by its new revision. If `wait` is None, only reports that the replacement
/// has started.
pub async fn outcome(response: &SubmitResponse, wait: Option<WaitArgs>, session: &mut CliSession) -> Result<(), Exit> {
    let SubmitResponse { job: id, name, revision, unchanged, .. } = response;
    if !unchanged {
        session.line(format_args!("job {id} ({name}) replacing with revision {revision}"))?;
    }
    if let Some(wait) = wait {
        settled(id, *revision, wait, session).await?;
    }
    match (unchanged, wait) {
        (true, _) => session.line(format_args!("job {id} ({name}) unchanged")),
        (false, Some(_)) => session.line(format_args!("job {id} ({name}) runs revision {revision}")),
        (false, None) => Ok(()),
    }
}

async fn settled(id: &str, revision: u32, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let client = session.client.clone();
    let ended = |job: &Job| job.status().has_ended();
    let look = client.until(wait.limit(), async |client| {
        let job = client.describe_job(JobRequest { job: id.into() }).await?.job.unwrap_or_default();
        let last = job.replacement.clone().unwrap_or_default();
        let in_progress =
            last.revision == revision && matches!(last.status(), RevisionStatus::Waiting | RevisionStatus::Starting);
        Ok(if in_progress && !ended(&job) { Continue(job) } else { Break(job) })
    });

    let waited =
        session.unless_interrupted(format!("the replacement of job {id} continues in the background"), look).await?;
    let job = wait::reached(waited, wait, |job| {
        let stage = job.replacement.as_ref().map_or("", |last| &last.state);
        format!("job {} is {}, and its revision {revision} is {stage}", wait::named(job), job.state)
    })?;
    let last = job.replacement.clone().unwrap_or_default();
    let aborted = last.revision == revision && last.status() != RevisionStatus::Running;
    if job.revision == revision && !aborted {
        return Ok(());
    }

    let why = if aborted { last.reason } else { format!("revision {} has superseded the requested one", job.revision) };
    let then = if ended(&job) { String::new() } else { format!("; revision {} keeps running", job.revision) };
    Err(Exit::Failed(format!("job {} does not run revision {revision}: {why}{then}", wait::named(&job))))
}
