//! `efctl describe RESOURCE NAME`: shows the details of one resource.

use super::exit::Exit;
use super::format::{DescribeFormat, format_output};
use super::location::absolute;
use super::registry::RegistryArgs;
use super::resources::{ResourceList, ResourceQuery, fetch_sites};
use super::session::CliSession;
use clap::Subcommand;
use ef_client::show::table::Table;
use ef_client::show::{describe, models, sites};
use ef_proto::error::ErrorCode;
use ef_proto::status::SavepointStatus;
use ef_proto::wire::generated::control::*;
use serde::Serialize;

#[derive(clap::Args)]
#[command(subcommand_value_name = "RESOURCE", subcommand_help_heading = "Resources")]
pub struct DescribeArgs {
    #[command(subcommand)]
    what: DescribeCommand,
    /// Output format
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value = "text")]
    output: DescribeFormat,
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
    /// A model: its versions, which version each job uses, and the counts of the guards
    #[command(visible_alias = "models")]
    Model {
        name: String,
        #[command(flatten)]
        registry: RegistryArgs,
    },
    /// A coordinator: its role, address and version
    #[command(visible_alias = "coordinators")]
    Coordinator { name: String },
    /// A tier: its capacity, sites and jobs
    #[command(visible_alias = "tiers")]
    Tier { name: String },
    /// A release: its size and checksum for each CPU architecture
    #[command(visible_alias = "releases")]
    Release { version: String },
    /// A member: its location and certificate
    #[command(visible_alias = "members")]
    Member { name: String },
    /// A token: its role, restrictions and uses
    #[command(visible_alias = "tokens")]
    Token { id: String },
    /// A context: its coordinator, and the id of its token
    #[command(visible_alias = "contexts")]
    Context { name: String },
    /// A connector or format: its options, with their defaults
    #[cfg(feature = "small")]
    #[command(visible_aliases = ["connectors", "format", "formats"])]
    Connector {
        #[arg(value_parser = super::connectors::list_names(), hide_possible_values = true)]
        name: String,
    },
}

impl DescribeArgs {
    pub fn is_local(&self) -> bool {
        match self.what {
            DescribeCommand::Context { .. } => true,
            #[cfg(feature = "small")]
            DescribeCommand::Connector { .. } => true,
            _ => false,
        }
    }
}

pub async fn run(args: DescribeArgs, session: &mut CliSession) -> Result<(), Exit> {
    let now_ms = session.now_ms();
    let text = match args.what {
        DescribeCommand::Job { job } => {
            let found = session.client.describe_job(JobRequest { job }).await?;
            format_output(&found, args.output, |found| describe::job(found, now_ms))
        }
        DescribeCommand::Worker { worker } => {
            let found = session.client.describe_worker(WorkerRequest { worker }).await?;
            format_output(&found, args.output, |found| describe::worker(found, now_ms))
        }
        DescribeCommand::Site { site } => {
            let found = fetch_sites(&session.client, Some(&site)).await?.remove(0);
            format_output(&found, args.output, |found| sites::site(found, now_ms))
        }
        DescribeCommand::Checkpoint { job, epoch } => {
            let found = session.client.describe_checkpoint(CheckpointRequest { job, epoch }).await?;
            format_output(&found, args.output, |found| describe::state(found, now_ms))
        }
        DescribeCommand::Savepoint { savepoint } => return self::savepoint(&savepoint, args.output, session).await,
        DescribeCommand::Model { name, registry } => describe_model(&name, &registry, args.output, session).await?,
        DescribeCommand::Coordinator { name } => {
            describe_listed(ResourceQuery::Coordinators { name: Some(name) }, args.output, session).await?
        }
        DescribeCommand::Tier { name } => {
            describe_listed(ResourceQuery::Tiers { name: Some(name) }, args.output, session).await?
        }
        DescribeCommand::Release { version } => {
            describe_listed(ResourceQuery::Releases { version: Some(version) }, args.output, session).await?
        }
        DescribeCommand::Member { name } => {
            describe_listed(ResourceQuery::Members { name: Some(name) }, args.output, session).await?
        }
        DescribeCommand::Token { id } => {
            describe_listed(ResourceQuery::Tokens { id: Some(id) }, args.output, session).await?
        }
        DescribeCommand::Context { name } => {
            describe_listed(ResourceQuery::Contexts { name: Some(name) }, args.output, session).await?
        }
        #[cfg(feature = "small")]
        DescribeCommand::Connector { name } => super::connectors::format_connectors(Some(name), args.output.into()),
    };
    session.print(&text)
}

pub async fn describe_model(
    name: &str,
    registry: &RegistryArgs,
    output: DescribeFormat,
    session: &CliSession,
) -> Result<String, Exit> {
    let model = registry.open_existing(session)?.describe(name).await?;
    let format_page = if registry.uses_coordinator() { models::describe } else { models::describe_stored };
    Ok(format_output(&model, output, |model| format_page(model, session.now_ms())))
}

/// Describes a resource that has no details beyond the columns of its wide table.
async fn describe_listed(query: ResourceQuery, output: DescribeFormat, session: &CliSession) -> Result<String, Exit> {
    let ResourceList { table, documents } = query.fetch(true, session).await?;
    Ok(format_output(&query.join_documents(documents), output, |_| format_as_fields(&table)))
}

fn format_as_fields(table: &Table) -> String {
    let labels: Vec<String> = table.columns.iter().map(|column| format_label(column.name)).collect();
    let width = labels.iter().map(String::len).max().unwrap_or(0);

    let mut lines = Vec::new();
    for row in &table.rows {
        lines.extend(labels.iter().zip(&row.cells).map(|(label, cell)| format!("{label:<width$}  {cell}")));
        lines.push(String::new());
    }
    lines.join("\n")
}

/// Turns the heading `EXPIRES-IN` into `Expires in:`.
fn format_label(heading: &str) -> String {
    let (initial, rest) = heading.split_at(1);
    format!("{initial}{}:", rest.to_lowercase().replace('-', " "))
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
        return session.print(&format_output(record, output, |record| describe::savepoint(record, now_ms)));
    }

    let state = session.client.describe_savepoint(request).await?;
    let found = SavepointDescription { savepoint: record, state };
    let now_ms = session.now_ms();
    let text = format_output(&found, output, |found| {
        let record = found.savepoint.as_ref().map(|record| describe::savepoint(record, now_ms));
        format!("{}{}", record.unwrap_or_default(), describe::state(&found.state, now_ms))
    });
    session.print(&text)
}
