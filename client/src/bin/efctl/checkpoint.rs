//! `efctl checkpoint JOB`: triggers a checkpoint in addition to the periodic ones.

use super::exit::Exit;
use super::format::OutputArgs;
use super::namesakes::warn_of_namesakes;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_client::remote::Client;
use ef_client::show::human;
use ef_proto::error::Error;
use ef_proto::status::CheckpointStatus;
use ef_proto::wire::generated::control::{Checkpoint, JobRequest, TriggerCheckpointRequest};
use serde_json::json;
use std::ops::ControlFlow::{self, Break, Continue};

#[derive(clap::Args)]
pub struct CheckpointArgs {
    /// Job id or name
    job: String,
    /// Check whether a checkpoint can be taken without taking one
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: CheckpointArgs, session: &mut CliSession) -> Result<(), Exit> {
    let CheckpointArgs { job: name, dry_run, wait, output } = args;
    session.format = output.format;

    // Read the highest checkpoint number before triggering, to recognize the requested checkpoint by its higher number.
    let before = if wait.is_wanted() { highest(&session.client, &name).await? } else { 0 };
    let job = session.client.trigger_checkpoint(TriggerCheckpointRequest { job: name.clone(), dry_run }).await?.job;
    warn_of_namesakes(&name, &job, session).await;

    session.line(format_args!("checkpoint of job {job} requested{}", wait::dry(dry_run)))?;
    if !wait.is_wanted() {
        return session.print_result(&json!({ "job": job, "checkpoint": null }));
    }

    let client = session.client.clone();
    let done = client.until(wait.limit(), async |client| look(client, &job, before).await);
    let pending_message = format!("the checkpoint of job {job} continues in the background");
    let waited = session.unless_interrupted(pending_message, done).await?;
    let checkpoint = wait::reached(waited, wait, |_| format!("the checkpoint of job {job} is not complete"))?;
    let checkpoint = checkpoint
        .ok_or_else(|| Exit::Failed(format!("job {job} has ended before the requested checkpoint completed")))?;
    let Checkpoint { epoch, duration_ms, bytes, new_bytes, reason, .. } = &checkpoint;
    if checkpoint.status() == CheckpointStatus::Failed {
        return Err(Exit::Failed(format!("checkpoint {epoch} of job {job} failed: {reason}")));
    }

    let took = human::duration(*duration_ms);
    let size = human::size(*bytes);
    let new = human::size(*new_bytes);
    session.line(format_args!("checkpoint {epoch} of job {job} completed in {took}: {size}, {new} of it new"))?;
    session.print_result(&json!({ "job": job, "checkpoint": checkpoint }))
}

async fn highest(client: &Client, job: &str) -> Result<u64, Error> {
    let list = client.list_checkpoints(JobRequest { job: job.into() }).await?;
    Ok(list.checkpoints.iter().map(|checkpoint| checkpoint.epoch).max().unwrap_or(0))
}

/// Polls for the checkpoint that the user has triggered. Succeeds if that checkpoint or a later one has completed, and
/// fails only if that checkpoint itself has failed. `Break(None)`: the job has ended without the checkpoint.
async fn look(
    client: &Client,
    job: &str,
    before: u64,
) -> Result<ControlFlow<Option<Checkpoint>, Option<Checkpoint>>, Error> {
    // Read the job state first, so that a checkpoint completed just before the job ends is not missed.
    let description = client.describe_job(JobRequest { job: job.into() }).await?;
    let job_status = description.job.unwrap_or_default().status();
    let checkpoints = client.list_checkpoints(JobRequest { job: job.into() }).await?.checkpoints;
    let mut later = checkpoints.into_iter().filter(|checkpoint| checkpoint.epoch > before);
    let done = later.find(|checkpoint| match checkpoint.status() {
        CheckpointStatus::Completed => true,
        CheckpointStatus::Failed => checkpoint.cause == "requested",
        _ => false,
    });
    Ok(match done {
        Some(checkpoint) => Break(Some(checkpoint)),
        None if job_status.has_ended() => Break(None),
        None => Continue(None),
    })
}
