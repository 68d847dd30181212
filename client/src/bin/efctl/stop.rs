//! `efctl stop JOB`: stops the sources, processes the rows in flight, takes a final checkpoint, and lets the sinks publish.

use super::exit::Exit;
use super::format::OutputArgs;
use super::location::absolute_directory;
use super::namesakes::warn_of_namesakes;
use super::savepoint;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{StopJobRequest, StopJobResponse};

#[derive(clap::Args)]
#[command(override_usage = "efctl stop [OPTIONS] <JOB>")]
pub struct StopArgs {
    /// Job id or name
    #[arg(required_unless_present = "savepoint")]
    job: Option<String>,
    /// Take a savepoint, in DIR or where `efctl savepoint` would. Sites retain their parts for the first job that starts
    /// from it
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = "")]
    savepoint: Option<String>,
    /// Fire all windows, as if the inputs had ended
    #[arg(long)]
    drain: bool,
    /// Check whether the job can be stopped without stopping it
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Stop even if sites of the job are offline. They keep their rows for `efctl resume`, except with --drain.
    /// Without --savepoint or --drain, a job that is pending or restarting ends at its last checkpoint
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: StopArgs, session: &mut CliSession) -> Result<(), Exit> {
    let StopArgs { job, mut savepoint, drain, dry_run, force, wait, output } = args;
    session.format = output.format;

    // In `stop --savepoint JOB`, the parser takes the job for the optional directory.
    let job = job.or_else(|| savepoint.as_mut().map(std::mem::take)).unwrap_or_default();
    if job.is_empty() {
        return Err(Exit::Usage("no job is given; use `efctl stop JOB`, with the job's id or name".into()));
    }

    let savepoint = savepoint.as_deref().map(absolute_directory);
    stop_job(StopJobRequest { job, savepoint, drain, dry_run, force }, wait, session).await
}

pub async fn stop_job(request: StopJobRequest, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let events = if wait.is_wanted() { Some(wait::future_events(session, &request.job).await?) } else { None };
    let response = session.client.stop_job(request.clone()).await?;
    session.print_result(&response)?;

    let StopJobResponse { job, savepoint } = response;
    warn_of_namesakes(&request.job, &job, session).await;

    let with = if savepoint.is_empty() { String::new() } else { format!(" with savepoint {savepoint}") };
    session.line(format_args!("job {job} stopping{with}{}", wait::dry(request.dry_run)))?;
    let Some(events) = events else { return Ok(()) };
    let ended = wait::job_end(session, &job, wait, events).await?;
    if ended.status() != JobStatus::Finished {
        return Err(wait::not_as_wanted(&ended));
    }
    if !savepoint.is_empty() {
        savepoint::complete(&savepoint, wait, session).await?;
    }
    session.line(format_args!("job {} stopped", wait::named(&ended)))
}
