//! `efctl savepoint JOB`. Savepoints are checkpoints that the user owns and deletes.

use super::exit::Exit;
use super::format::OutputArgs;
use super::location::{absolute, absolute_directory};
use super::namesakes::warn_of_namesakes;
use super::session::CliSession;
use super::wait::{self, WaitArgs};
use ef_client::show::human;
use ef_proto::status::SavepointStatus;
use ef_proto::wire::generated::control::*;

#[derive(clap::Args)]
pub struct SavepointArgs {
    /// Job id or name
    job: String,
    /// Directory or URL to create the savepoint in (default: the job's savepoint directory, or beside its checkpoints)
    #[arg(value_name = "DIR")]
    directory: Option<String>,
    /// Check whether a savepoint can be created without creating one
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: SavepointArgs, session: &mut CliSession) -> Result<(), Exit> {
    let SavepointArgs { job: name, directory, dry_run, wait, output } = args;
    session.format = output.format;

    let directory = directory.unwrap_or_default();
    if wait.is_wanted() && wait::limit(&directory).is_ok() {
        session.tell(format_args!(
            "warning: `{directory}` is taken as the savepoint's directory; a time limit is written --wait={directory}"
        ));
    }

    let request = CreateSavepointRequest { job: name.clone(), directory: absolute_directory(&directory), dry_run };
    let savepoint = session.client.create_savepoint(request).await?;
    let Savepoint { id, job, job_name, .. } = &savepoint;
    warn_of_namesakes(&name, job, session).await;
    if dry_run {
        return session.report(&savepoint, format_args!("savepoint of job {job} ({job_name}) not created (dry run)"));
    }

    session.line(format_args!("savepoint {id} of job {job} ({job_name}) started"))?;
    let latest = if wait.is_wanted() { complete(id, wait, session).await? } else { savepoint };
    session.print_result(&latest)
}

/// Waits until the savepoint is complete and prints its path.
pub async fn complete(id: &str, wait: WaitArgs, session: &mut CliSession) -> Result<Savepoint, Exit> {
    let client = session.client.clone();
    let pending_message = format!("savepoint {id} continues; `efctl describe savepoint {id}` shows its progress");
    let waited = session.unless_interrupted(pending_message, client.wait_savepoint(id, wait.limit())).await?;
    let done = wait::reached(waited, wait, |savepoint| format!("savepoint {id} is {}", savepoint.state))?;
    match done.status() {
        SavepointStatus::Completed => {
            let took = human::duration(done.completed_at_ms.saturating_sub(done.created_at_ms));
            let size = human::size(done.bytes);
            session.line(format_args!("savepoint {id} completed in {took}: {size} in {}", done.path))?;
            Ok(done)
        }
        _ => Err(Exit::Failed(format!("savepoint {id} is {}: {}", done.state, human::or_nothing(&done.reason)))),
    }
}

pub async fn delete_savepoint(
    id_or_path: &str,
    dry_run: bool,
    accept_losses: Vec<String>,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let request = DisposeSavepointRequest { savepoint: absolute(id_or_path), dry_run, accept_losses };
    let disposed = session.client.dispose_savepoint(request).await?;

    let name = if disposed.id.is_empty() { id_or_path } else { &disposed.id };
    session.report(&disposed, format_args!("savepoint {name} disposed{}", wait::dry(dry_run)))
}
