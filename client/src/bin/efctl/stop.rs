//! `efctl stop JOB`: stops the sources, processes the rows in flight, takes a final checkpoint, and lets the sinks publish.

use super::exit::Exit;
use super::savepoint;
use super::session::CliSession;
use super::submit::absolute_directory;
use super::wait::{self, WaitArgs};
use ef_proto::wire::generated::control::{StopJobRequest, StopJobResponse};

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
    /// Stop even if sites that run parts of the job are offline; rows buffered there are lost. Not needed with --savepoint alone
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

pub async fn run(args: StopArgs, session: &mut CliSession) -> Result<(), Exit> {
    let StopArgs { job, savepoint, drain, dry_run, force, wait } = args;
    let savepoint = savepoint.as_deref().map(absolute_directory);
    let events = if wait.is_wanted() { Some(wait::future_events(session, &job).await?) } else { None };
    let request = StopJobRequest { job, savepoint, drain, dry_run, force };
    let StopJobResponse { job, savepoint } = session.client.stop_job(request).await?;
    let with = if savepoint.is_empty() { String::new() } else { format!(" with savepoint {savepoint}") };
    session.line(format_args!("job {job} stopping{with}{}", wait::dry(dry_run)))?;
    let Some(events) = events else { return Ok(()) };
    let ended = wait::job_end(session, &job, wait, events).await?;
    if ended.state != "FINISHED" {
        return Err(wait::not_as_wanted(&ended));
    }
    if !savepoint.is_empty() {
        savepoint::complete(&savepoint, wait, session).await?;
    }
    session.line(format_args!("job {} stopped", wait::named(&ended)))
}
