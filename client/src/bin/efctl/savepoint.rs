//! `efctl savepoint create|list|describe|dispose`. Savepoints are checkpoints that the user owns and deletes.

use super::describe::{self, DescribeFormat};
use super::exit::Exit;
use super::get;
use super::session::CliSession;
use super::submit::{absolute, absolute_directory};
use super::wait::{self, WaitArgs};
use clap::Subcommand;
use ef_client::show::{human, views};
use ef_proto::status::SavepointStatus;
use ef_proto::wire::generated::control::*;

#[derive(clap::Args)]
pub struct SavepointArgs {
    #[command(subcommand)]
    what: SavepointCommand,
}

#[derive(Subcommand)]
enum SavepointCommand {
    /// Create a savepoint of a running job; it is retained until you dispose of it
    Create(CreateSavepointArgs),
    /// List savepoints, of all jobs or of one
    #[command(visible_alias = "ls")]
    List {
        job: Option<String>,
        #[arg(short, long, value_enum, default_value = "table")]
        output: get::ListFormat,
    },
    /// Show the contents of a savepoint
    Describe {
        #[arg(value_name = "ID|PATH")]
        savepoint: String,
        #[arg(short, long, value_enum, default_value = "text")]
        output: DescribeFormat,
    },
    /// Delete a savepoint and its files
    #[command(visible_aliases = ["delete", "rm"])]
    Dispose {
        #[arg(value_name = "ID|PATH")]
        savepoint: String,
        /// Check whether the savepoint can be deleted without deleting it
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(clap::Args)]
struct CreateSavepointArgs {
    /// Job id or name
    job: String,
    /// Directory or URL to create the savepoint in (default: next to the cluster's state)
    #[arg(value_name = "DIR")]
    directory: Option<String>,
    /// Check whether a savepoint can be created without creating one
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

impl SavepointArgs {
    pub fn changes(&self) -> bool {
        matches!(self.what, SavepointCommand::Create(_) | SavepointCommand::Dispose { .. })
    }
}

pub async fn run(args: SavepointArgs, session: &mut CliSession) -> Result<(), Exit> {
    match args.what {
        SavepointCommand::Create(args) => create(args, session).await,
        SavepointCommand::List { job, output } => list(job, output, session).await,
        SavepointCommand::Describe { savepoint, output } => describe::savepoint(&savepoint, output, session).await,
        SavepointCommand::Dispose { savepoint, dry_run } => {
            let request = DisposeSavepointRequest { savepoint: absolute(&savepoint), dry_run };
            let disposed = session.client.dispose_savepoint(request).await?;
            let name = if disposed.id.is_empty() { savepoint } else { disposed.id };
            session.line(format_args!("savepoint {name} disposed{}", wait::dry(dry_run)))
        }
    }
}

async fn create(args: CreateSavepointArgs, session: &mut CliSession) -> Result<(), Exit> {
    let CreateSavepointArgs { job, directory, dry_run, wait } = args;
    let directory = directory.as_deref().map_or_else(String::new, absolute_directory);
    let savepoint = session.client.create_savepoint(CreateSavepointRequest { job, directory, dry_run }).await?;
    let Savepoint { id, job, job_name, .. } = &savepoint;
    if dry_run {
        return session.line(format_args!("savepoint of job {job} ({job_name}) not created (dry run)"));
    }
    session.line(format_args!("savepoint {id} of job {job} ({job_name}) started"))?;
    if !wait.is_wanted() {
        return Ok(());
    }
    complete(id, wait, session).await
}

/// Waits until the savepoint is complete and prints its path.
pub async fn complete(id: &str, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let client = session.client.clone();
    let pending_message = format!("savepoint {id} continues; `efctl savepoint describe {id}` shows its progress");
    let waited = session.unless_interrupted(pending_message, client.wait_savepoint(id, wait.limit())).await?;
    let done = wait::reached(waited, wait, |savepoint| format!("savepoint {id} is {}", savepoint.state))?;
    match done.status() {
        SavepointStatus::Completed => {
            let took = human::duration(done.completed_at_ms.saturating_sub(done.created_at_ms));
            let size = human::size(done.bytes);
            session.line(format_args!("savepoint {id} completed in {took}: {size} in {}", done.path))
        }
        _ => Err(Exit::Failed(format!("savepoint {id} is {}: {}", done.state, human::or_nothing(&done.reason)))),
    }
}

async fn list(job: Option<String>, output: get::ListFormat, session: &mut CliSession) -> Result<(), Exit> {
    let request = ListSavepointsRequest { job: job.unwrap_or_default() };
    let savepoints = session.client.list_savepoints(request).await?.savepoints;
    let now_ms = session.now_ms();
    get::list("savepoints", &savepoints, output, |wide| views::savepoints(&savepoints, now_ms, wide), session)
}
