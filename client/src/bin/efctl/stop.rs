//! `efctl stop JOB`: stops the sources, processes the rows in flight, takes a final checkpoint, and lets the sinks publish.

use super::exit::Exit;
use super::savepoint;
use super::session::CliSession;
use super::submit::absolute_directory;
use super::wait::{self, WaitArgs};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{ListJobsRequest, StopJobRequest, StopJobResponse};

#[derive(clap::Args)]
pub struct StopArgs {
    /// Job id or name
    job: String,
    /// Take a savepoint, in DIR or next to the cluster's state. Sites retain their parts for the first job that starts from it
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = "")]
    savepoint: Option<String>,
    /// Fire all windows, as if the inputs had ended
    #[arg(long)]
    drain: bool,
    /// Check whether the job can be stopped without stopping it
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Stop even if sites that run parts of the job are offline; rows buffered there are lost. Not needed with --savepoint alone.
    /// A job that is pending or restarting ends at its last checkpoint
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: StopArgs, session: &mut CliSession) -> Result<(), Exit> {
    let StopArgs { job: named, savepoint, drain, dry_run, force, wait } = args;
    let savepoint = savepoint.as_deref().map(absolute_directory);
    let events = if wait.is_wanted() { Some(wait::future_events(session, &named).await?) } else { None };
    let request = StopJobRequest { job: named.clone(), savepoint, drain, dry_run, force };
    let StopJobResponse { job, savepoint } = session.client.stop_job(request).await?;
    warn_of_namesakes(&named, &job, session).await;

    let with = if savepoint.is_empty() { String::new() } else { format!(" with savepoint {savepoint}") };
    session.line(format_args!("job {job} stopping{with}{}", wait::dry(dry_run)))?;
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

/// Warns if other active jobs have the name by which `chosen` was found.
pub async fn warn_of_namesakes(name: &str, chosen: &str, session: &mut CliSession) {
    if name == chosen {
        return;
    }
    let jobs = session.client.list_jobs(ListJobsRequest::default()).await.unwrap_or_default().jobs;
    for job in jobs.iter().filter(|job| job.name == name && job.id != chosen && job.ended_at_ms == 0) {
        session.tell(format_args!("warning: the older job {} has the same name, and is not affected", job.id));
    }
}
