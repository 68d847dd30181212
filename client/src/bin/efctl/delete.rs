//! `efctl delete RESOURCE NAME`: ends a job, removes a machine or stored data, or revokes access.

use super::consent::ConsentArgs;
use super::context;
use super::exit::Exit;
use super::format::DescribeFormat;
use super::namesakes::list_namesakes;
use super::revoke::{self, MemberRole};
use super::savepoint::delete_savepoint;
use super::session::CliSession;
use super::stop;
use super::wait::{self, WaitArgs, dry};
use clap::Subcommand;
use ef_client::show::{human, sites};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::*;

#[derive(clap::Args)]
#[command(subcommand_value_name = "RESOURCE", subcommand_help_heading = "Resources")]
pub struct DeleteArgs {
    #[command(subcommand)]
    what: DeleteCommand,
    /// Check the deletion, and show what would be lost, without deleting anything
    #[arg(long, global = true)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value = "text")]
    output: DescribeFormat,
}

#[derive(Subcommand)]
enum DeleteCommand {
    /// Stop a job, with a savepoint if it is running, and wait for its end. It stays in the list of jobs, and can be resumed
    #[command(visible_aliases = ["jobs", "j"])]
    Job {
        /// Job id or name
        job: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete a savepoint and its files
    #[command(visible_aliases = ["savepoints", "sp"])]
    Savepoint {
        #[arg(value_name = "ID|PATH")]
        savepoint: String,
        #[command(flatten)]
        consent: ConsentArgs,
    },
    /// Delete a lost worker, and revoke its certificate
    #[command(visible_aliases = ["workers", "w"])]
    Worker { name: String },
    /// Remove a coordinator from the cluster; if it is running, it stops
    #[command(visible_alias = "coordinators")]
    Coordinator { name: String },
    /// Delete a site that will not reconnect. Rows still buffered there are lost
    #[command(visible_alias = "sites")]
    Site { name: String },
    /// Delete the releases of a version. Sites that run it keep it
    #[command(visible_alias = "releases")]
    Release { version: String },
    /// Revoke the certificate of a lost or stolen machine, even while it is connected
    #[command(visible_alias = "members")]
    Member {
        name: String,
        /// Needed if a worker and a site have this name
        #[arg(long, value_enum)]
        role: Option<MemberRole>,
    },
    /// Revoke a token; machines that have already joined with it remain members
    #[command(visible_alias = "tokens")]
    Token { id: String },
    /// Delete a context and its saved token; the token stays valid until it is revoked
    #[command(visible_alias = "contexts")]
    Context { name: String },
}

impl DeleteArgs {
    pub fn is_local(&self) -> bool {
        matches!(self.what, DeleteCommand::Context { .. })
    }
}

pub async fn run(args: DeleteArgs, session: &mut CliSession) -> Result<(), Exit> {
    let DeleteArgs { what, dry_run, output } = args;
    session.format = output;

    match what {
        DeleteCommand::Job { job, wait } => delete_job(&job, dry_run, wait, session).await,
        DeleteCommand::Savepoint { savepoint, consent } => {
            delete_savepoint(&savepoint, dry_run, consent.codes, session).await
        }
        DeleteCommand::Worker { name } => {
            let deleted = session.client.delete_worker(DeleteWorkerRequest { worker: name, dry_run }).await?;
            session.report(&deleted, describe_deletion("worker", &deleted.id, dry_run))
        }
        DeleteCommand::Coordinator { name } => {
            let request = DeleteCoordinatorRequest { coordinator: name, dry_run };
            let deleted = session.client.delete_coordinator(request).await?;
            session.report(&deleted, describe_deletion("coordinator", &deleted.name, dry_run))
        }
        DeleteCommand::Site { name } => {
            let deleted = session.client.delete_site(DeleteSiteRequest { site: name, dry_run }).await?;
            session.tell(sites::lost(&deleted, session.now_ms()));
            session.report(&deleted, describe_deletion("site", &deleted.name, dry_run))
        }
        DeleteCommand::Release { version } => delete_release(&version, dry_run, session).await,
        DeleteCommand::Member { name, role } => revoke::revoke_member(name, role, dry_run, session).await,
        DeleteCommand::Token { id } => revoke::revoke_token(id, dry_run, session).await,
        DeleteCommand::Context { name } => {
            let store = context::locate_store()?;
            let saved = store.read()?;
            let deleted = context::convert_to_json(saved.find(&name)?, &saved);
            if !dry_run {
                store.change(|contexts| contexts.delete(&name))?;
            }
            session.report(&deleted, describe_deletion("context", &name, dry_run))
        }
    }
}

fn describe_deletion(noun: &str, name: &str, dry_run: bool) -> String {
    format!("{noun} {} deleted{}", human::line(name), dry(dry_run))
}

/// Keeps the job's state, as deleting a StreamJob in Kubernetes does.
async fn delete_job(name: &str, dry_run: bool, wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let job = session.client.describe_job(JobRequest { job: name.into() }).await?.job.unwrap_or_default();
    let id = &job.id;

    let namesakes = list_namesakes(name, id, session).await?.join(", ");
    if !namesakes.is_empty() {
        return Err(Exit::Usage(format!(
            "several jobs are named `{name}`: {namesakes}, {id}; give an id, as in `efctl delete job {id}`"
        )));
    }

    if job.status().has_ended() {
        let response = StopJobResponse { job: id.clone(), savepoint: String::new() };
        session.report(&response, format_args!("job {} has ended already", wait::named(&job)))?;
    } else {
        // A job that is not deployed can take no savepoint, and ends at its last checkpoint. Forcing the stop of a job
        // with sites could lose their rows, so that is left to the user.
        let force = matches!(job.status(), JobStatus::Pending | JobStatus::Restarting) && job.sites == 0;
        let savepoint = (!force).then(String::new);
        let request = StopJobRequest { job: id.clone(), savepoint, drain: false, dry_run, force };
        let wait = if dry_run { WaitArgs::default() } else { wait.or_unlimited() };
        stop::stop_job(request, wait, session).await?;
    }

    session.tell("an ended job stays in `efctl get jobs`, with its state, until newer jobs displace it");
    Ok(())
}

async fn delete_release(version: &str, dry_run: bool, session: &mut CliSession) -> Result<(), Exit> {
    let response = session.client.delete_release(DeleteReleaseRequest { version: version.into(), dry_run }).await?;
    session.report(&response, describe_deletion("release", version, dry_run))
}
