//! `efctl get`: lists jobs, workers and other resources as tables, JSON or YAML, once or as they change.

use super::exit::Exit;
use super::format::{ListFormat, document};
use super::resources::{ResourceList, ResourceQuery};
use super::session::CliSession;
use clap::Subcommand;
use ef_client::show::table::Watched;
use ef_client::show::yaml;
use ef_proto::error::ErrorCode;
use serde_json::Value;
use std::collections::HashSet;

#[derive(clap::Args)]
#[command(subcommand_value_name = "RESOURCE", subcommand_help_heading = "Resources")]
pub struct GetArgs {
    #[command(subcommand)]
    what: GetCommand,
    /// Output format; wide is a table with more columns
    #[arg(short, long, global = true, value_name = "FORMAT", value_enum, default_value = "table")]
    output: ListFormat,
    /// Keep running and print changes as they happen
    #[arg(short, long, global = true)]
    watch: bool,
}

#[derive(Subcommand)]
enum GetCommand {
    #[command(flatten)]
    Resources(ResourceQuery),
    /// Connectors and formats of tables
    #[cfg(feature = "small")]
    #[command(visible_aliases = ["connector", "formats", "format"])]
    Connectors {
        #[arg(value_parser = super::connectors::list_names(), hide_possible_values = true)]
        name: Option<String>,
    },
}

impl GetArgs {
    pub fn is_local(&self) -> bool {
        match &self.what {
            GetCommand::Resources(query) => matches!(query, ResourceQuery::Contexts { .. }),
            #[cfg(feature = "small")]
            GetCommand::Connectors { .. } => true,
        }
    }
}

pub async fn run(args: GetArgs, session: &mut CliSession) -> Result<(), Exit> {
    match args.what {
        GetCommand::Resources(query) if args.watch => watch_resources(&query, args.output, session).await,
        GetCommand::Resources(query) => print_resources(&query, args.output, session).await,
        #[cfg(feature = "small")]
        GetCommand::Connectors { name } => session.print(&super::connectors::format_connectors(name, args.output)),
    }
}

pub async fn print_resources(query: &ResourceQuery, format: ListFormat, session: &mut CliSession) -> Result<(), Exit> {
    let ResourceList { table, documents } = query.fetch(format == ListFormat::Wide, session).await?;
    match format {
        ListFormat::Table | ListFormat::Wide => session.print_table(query.noun(), &table),
        ListFormat::Json | ListFormat::Yaml => session.print(&document(&query.join_documents(documents), format)),
    }
}

/// Prints changes until stdout is closed.
async fn watch_resources(query: &ResourceQuery, format: ListFormat, session: &mut CliSession) -> Result<(), Exit> {
    let wide = format == ListFormat::Wide;
    let mut current = query.fetch(wide, session).await?;
    let mut printed_rows = Watched::default();
    let mut printed_documents: HashSet<Value> = HashSet::new();

    loop {
        let changed = current.documents.iter().filter(|document| !printed_documents.contains(*document));
        let text: String = match format {
            ListFormat::Table | ListFormat::Wide => printed_rows.update(&current.table),
            // One document per line, so that readers can split the stream.
            ListFormat::Json => changed.map(|document| format!("{document}\n")).collect(),
            ListFormat::Yaml => changed.map(|document| format!("---\n{}", yaml::write(document))).collect(),
        };
        session.print(&text)?;

        printed_documents = current.documents.into_iter().collect();
        current = fetch_after_pause(query, wide, session).await?;
    }
}

/// If the coordinator is unreachable, reports that once and keeps retrying.
async fn fetch_after_pause(query: &ResourceQuery, wide: bool, session: &mut CliSession) -> Result<ResourceList, Exit> {
    let mut is_disconnected = false;
    loop {
        tokio::time::sleep(session.refresh).await;
        match query.fetch(wide, session).await {
            Ok(resources) => {
                if is_disconnected {
                    session.tell("the coordinator is reachable again");
                }
                return Ok(resources);
            }
            Err(error) if matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader) => {
                if !std::mem::replace(&mut is_disconnected, true) {
                    session.tell(format_args!("{error}; trying again"));
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}
