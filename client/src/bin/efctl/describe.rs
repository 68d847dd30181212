//! `efctl describe job|worker|site|checkpoint|savepoint`: shows the details of one resource.

use super::exit::Exit;
use super::get::{self, ListFormat, document, value};
use super::session::CliSession;
use super::submit::absolute;
use clap::{Subcommand, ValueEnum};
use ef_client::show::{describe, sites};
use ef_proto::error::ErrorCode;
use ef_proto::status::SavepointStatus;
use ef_proto::wire::generated::control::*;
use serde::Serialize;

#[derive(clap::Args)]
pub struct DescribeArgs {
    #[command(subcommand)]
    what: DescribeCommand,
    #[arg(short, long, global = true, value_enum, default_value = "text")]
    output: DescribeFormat,
}

/// The output format (`-o`) of commands that show one resource, such as `efctl describe`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DescribeFormat {
    Text,
    Json,
    Yaml,
}

#[derive(Subcommand)]
enum DescribeCommand {
    /// A job: its state, operators, checkpoints, plan and latest events
    #[command(visible_aliases = ["jobs", "j"])]
    Job { job: String },
    /// A worker: its tier and site, its capacity and its tasks
    #[command(visible_aliases = ["workers", "w"])]
    Worker { worker: String },
    /// A site: its jobs, what they run, and how many rows are buffered there
    #[command(visible_aliases = ["sites"])]
    Site { site: String },
    /// A checkpoint of a job: its operators and their state
    #[command(visible_aliases = ["checkpoints", "chk"])]
    Checkpoint { job: String, epoch: u64 },
    /// A savepoint, by id or path: its operators and their state
    #[command(visible_aliases = ["savepoints", "sp"])]
    Savepoint {
        #[arg(value_name = "ID|PATH")]
        savepoint: String,
    },
}

pub async fn run(args: DescribeArgs, session: &mut CliSession) -> Result<(), Exit> {
    let now_ms = session.now_ms();
    let text = match args.what {
        DescribeCommand::Job { job } => {
            let found = session.client.describe_job(JobRequest { job }).await?;
            shown(&found, args.output, |found| describe::job(found, now_ms))
        }
        DescribeCommand::Worker { worker } => {
            let found = session.client.describe_worker(WorkerRequest { worker }).await?;
            shown(&found, args.output, |found| describe::worker(found, now_ms))
        }
        DescribeCommand::Site { site } => {
            let found = get::site(&session.client, &site).await?;
            shown(&found, args.output, |found| sites::site(found, now_ms))
        }
        DescribeCommand::Checkpoint { job, epoch } => {
            let found = session.client.describe_checkpoint(CheckpointRequest { job, epoch }).await?;
            shown(&found, args.output, |found| describe::state(found, now_ms))
        }
        DescribeCommand::Savepoint { savepoint } => return self::savepoint(&savepoint, args.output, session).await,
    };
    session.print(&text)
}

pub fn shown<T: Serialize>(found: &T, output: DescribeFormat, text: impl FnOnce(&T) -> String) -> String {
    match output {
        DescribeFormat::Text => text(found),
        DescribeFormat::Json => document(&value(found), ListFormat::Json),
        DescribeFormat::Yaml => document(&value(found), ListFormat::Yaml),
    }
}

#[derive(Serialize)]
struct SavepointDescription {
    /// The cluster's record of the savepoint. None if this cluster did not create the savepoint.
    savepoint: Option<Savepoint>,
    state: StateDescription,
}

/// Prints the cluster's record of a savepoint, if there is one, and the state in the savepoint's directory.
pub async fn savepoint(id: &str, output: DescribeFormat, session: &mut CliSession) -> Result<(), Exit> {
    let request = SavepointRequest { savepoint: absolute(id) };
    let record = match session.client.get_savepoint(request.clone()).await {
        Ok(record) => Some(record),
        Err(error) if error.code == ErrorCode::NotFound => None,
        Err(error) => return Err(error.into()),
    };

    // An incomplete savepoint has no contents to describe, only a status and perhaps a reason.
    if let Some(record) = &record
        && record.status() != SavepointStatus::Completed
    {
        let now_ms = session.now_ms();
        return session.print(&shown(record, output, |record| describe::savepoint(record, now_ms)));
    }

    let state = session.client.describe_savepoint(request).await?;
    let found = SavepointDescription { savepoint: record, state };
    let now_ms = session.now_ms();
    let text = shown(&found, output, |found| {
        let record = found.savepoint.as_ref().map(|record| describe::savepoint(record, now_ms));
        format!("{}{}", record.unwrap_or_default(), describe::state(&found.state, now_ms))
    });
    session.print(&text)
}
