//! `efctl get`: lists jobs, workers and other resources as tables, JSON or YAML, once or as they change.

use super::exit::Exit;
use super::session::CliSession;
use clap::{Subcommand, ValueEnum};
use ef_client::remote::Client;
use ef_client::show::table::{Table, Watched};
use ef_client::show::{access, sites, tiers, views, yaml};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::{ListMembersRequest, Member};
use ef_proto::wire::generated::control::*;
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(clap::Args)]
pub struct GetArgs {
    #[command(subcommand)]
    what: GetCommand,
    #[arg(short, long, global = true, value_enum, default_value = "table")]
    output: ListFormat,
    /// Keep running and print changes as they happen
    #[arg(short, long, global = true)]
    watch: bool,
}

/// The output format (`-o`) of commands that list resources, such as `efctl get`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ListFormat {
    Table,
    /// A table with more columns
    Wide,
    Json,
    Yaml,
}

#[derive(Subcommand)]
enum GetCommand {
    /// Jobs: their state and metrics
    #[command(visible_aliases = ["job", "j"])]
    Jobs {
        /// Show only this job, by id or name
        job: Option<String>,
    },
    /// Workers: their location and free capacity
    #[command(visible_aliases = ["worker", "w"])]
    Workers {
        /// Show only the one with this name
        worker: Option<String>,
    },
    /// Tiers: devices, gateways, regional sites and the cloud, with totals over their workers
    #[command(visible_aliases = ["tier", "t"])]
    Tiers,
    /// Sites: child coordinators, whether they are connected, and how many rows are buffered there
    #[command(visible_alias = "site")]
    Sites {
        /// Show only the one with this name
        site: Option<String>,
    },
    /// Checkpoints of a job
    #[command(visible_aliases = ["checkpoint", "chk"])]
    Checkpoints { job: String },
    /// Savepoints, of all jobs or of one
    #[command(visible_aliases = ["savepoint", "sp"])]
    Savepoints { job: Option<String> },
    /// Members: machines that have joined the cluster, and how long their certificates are valid
    #[command(visible_alias = "member")]
    Members,
    /// Coordinators: which one is the leader, and whether the others have caught up. Works without a leader
    #[command(visible_alias = "coordinator")]
    Coordinators,
}

/// The resources (jobs, workers, sites and so on) that the coordinator has returned for `efctl get`.
enum ResourceList {
    Jobs(Vec<Job>),
    Workers(Vec<Worker>),
    Tiers(Vec<tiers::Tier>),
    Sites(Vec<Site>),
    Checkpoints(Vec<Checkpoint>),
    Savepoints(Vec<Savepoint>),
    Members(Vec<Member>),
    Coordinators(Vec<Coordinator>),
}

pub async fn run(args: GetArgs, session: &mut CliSession) -> Result<(), Exit> {
    let GetArgs { what, output, watch } = args;
    let found = what.ask(&session.client).await?;
    if watch {
        return follow(&what, found, output, session).await;
    }

    match output {
        ListFormat::Table | ListFormat::Wide => {
            let table = found.table(session.now_ms(), output == ListFormat::Wide);
            if table.rows.is_empty() {
                // Print this notice on stderr, like kubectl, so that a script does not mistake it for a table row.
                session.tell(format_args!("no {} found", what.name()));
                return Ok(());
            }
            session.print(&table.to_string())
        }
        ListFormat::Json | ListFormat::Yaml => {
            let mut documents = found.documents();
            let value = if what.is_one() {
                documents.pop().map_or(Value::Null, |(_, value)| value)
            } else {
                documents.into_iter().map(|(_, value)| value).collect()
            };
            session.print(&document(&value, output))
        }
    }
}

/// Prints a list in the requested format. The argument of `table` is true for the wide format.
pub fn list<T: Serialize>(
    name: &str,
    items: &[T],
    output: ListFormat,
    table: impl FnOnce(bool) -> Table,
    session: &mut CliSession,
) -> Result<(), Exit> {
    match output {
        ListFormat::Json | ListFormat::Yaml => session.print(&document(&value(&items), output)),
        ListFormat::Table | ListFormat::Wide if items.is_empty() => {
            session.tell(format_args!("no {name} found"));
            Ok(())
        }
        ListFormat::Table | ListFormat::Wide => session.print(&table(output == ListFormat::Wide).to_string()),
    }
}

/// A value as JSON or YAML.
pub fn document(value: &Value, format: ListFormat) -> String {
    match format {
        ListFormat::Yaml => yaml::write(value),
        _ => format!("{value:#}\n"),
    }
}

/// Implements `efctl get --watch`: prints changes until stdout is closed. If the coordinator is unreachable, reports
/// that once and keeps retrying.
async fn follow(
    what: &GetCommand,
    mut found: ResourceList,
    format: ListFormat,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let mut watched = Watched::default();
    let mut shown: BTreeMap<String, Value> = BTreeMap::new();
    let mut disconnected = false;
    loop {
        match format {
            ListFormat::Table | ListFormat::Wide => {
                let text = watched.update(&found.table(session.now_ms(), format == ListFormat::Wide));
                if !text.is_empty() {
                    session.print(&text)?;
                }
            }
            ListFormat::Json | ListFormat::Yaml => {
                for (key, value) in found.documents() {
                    if shown.get(&key) != Some(&value) {
                        let text = match format {
                            ListFormat::Yaml => format!("---\n{}", yaml::write(&value)),
                            // One JSON document per line, so that readers can split the stream.
                            _ => format!("{value}\n"),
                        };
                        session.print(&text)?;
                        shown.insert(key, value);
                    }
                }
            }
        }

        found = loop {
            tokio::time::sleep(session.refresh).await;
            match what.ask(&session.client).await {
                Ok(found) => break found,
                Err(error) if matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader) => {
                    if !std::mem::replace(&mut disconnected, true) {
                        session.tell(format_args!("{error}; trying again"));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        };

        if std::mem::take(&mut disconnected) {
            session.tell("the coordinator is reachable again");
        }
    }
}

impl GetCommand {
    fn name(&self) -> &'static str {
        match self {
            GetCommand::Jobs { .. } => "jobs",
            GetCommand::Workers { .. } => "workers",
            GetCommand::Tiers => "tiers",
            GetCommand::Sites { .. } => "sites",
            GetCommand::Checkpoints { .. } => "checkpoints",
            GetCommand::Savepoints { .. } => "savepoints",
            GetCommand::Members => "members",
            GetCommand::Coordinators => "coordinators",
        }
    }

    /// Whether `efctl get` was asked for a single job, worker or site by name, rather than for a list.
    fn is_one(&self) -> bool {
        matches!(
            self,
            GetCommand::Jobs { job: Some(_) }
                | GetCommand::Workers { worker: Some(_) }
                | GetCommand::Sites { site: Some(_) }
        )
    }

    async fn ask(&self, client: &Client) -> Result<ResourceList, Error> {
        Ok(match self {
            GetCommand::Jobs { job: None } => ResourceList::Jobs(client.list_jobs(ListJobsRequest {}).await?.jobs),
            GetCommand::Jobs { job: Some(job) } => {
                let description = client.describe_job(JobRequest { job: job.clone() }).await?;
                ResourceList::Jobs(description.job.into_iter().collect())
            }
            GetCommand::Workers { worker: None } => {
                ResourceList::Workers(client.list_workers(ListWorkersRequest {}).await?.workers)
            }
            GetCommand::Workers { worker: Some(worker) } => {
                let description = client.describe_worker(WorkerRequest { worker: worker.clone() }).await?;
                ResourceList::Workers(description.worker.into_iter().collect())
            }
            GetCommand::Tiers => ResourceList::Tiers(fleet(client).await?),
            GetCommand::Sites { site: None } => {
                ResourceList::Sites(client.list_sites(ListSitesRequest {}).await?.sites)
            }
            GetCommand::Sites { site: Some(name) } => ResourceList::Sites(vec![site(client, name).await?]),
            GetCommand::Checkpoints { job } => {
                ResourceList::Checkpoints(client.list_checkpoints(JobRequest { job: job.clone() }).await?.checkpoints)
            }
            GetCommand::Savepoints { job } => {
                let request = ListSavepointsRequest { job: job.clone().unwrap_or_default() };
                ResourceList::Savepoints(client.list_savepoints(request).await?.savepoints)
            }
            GetCommand::Members => ResourceList::Members(client.list_members(ListMembersRequest {}).await?.members),
            GetCommand::Coordinators => {
                ResourceList::Coordinators(client.list_coordinators(ListCoordinatorsRequest {}).await?.coordinators)
            }
        })
    }
}

/// Fetches the site with this name from the coordinator.
pub async fn site(client: &Client, name: &str) -> Result<Site, Error> {
    let sites = client.list_sites(ListSitesRequest {}).await?.sites;
    let none = || Error::new(ErrorCode::NotFound, format!("there is no site `{name}`"));
    sites.into_iter().find(|site| site.name == name).ok_or_else(none)
}

/// Summarizes the workers by tier. Makes one describe call per worker, because the worker list does not include the
/// workers' jobs.
async fn fleet(client: &Client) -> Result<Vec<tiers::Tier>, Error> {
    let mut descriptions = vec![];
    for worker in client.list_workers(ListWorkersRequest {}).await?.workers {
        match client.describe_worker(WorkerRequest { worker: worker.id.clone() }).await {
            Ok(description) => descriptions.push(description),
            // The worker was removed after it was listed.
            Err(error) if error.code == ErrorCode::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(tiers::tiers(&descriptions))
}

impl ResourceList {
    fn table(&self, now_ms: u64, wide: bool) -> Table {
        match self {
            ResourceList::Jobs(jobs) => views::jobs(jobs, now_ms, wide),
            ResourceList::Workers(workers) => views::workers(workers, now_ms, wide),
            ResourceList::Tiers(tiers) => views::tiers(tiers, wide),
            ResourceList::Sites(sites) => sites::sites(sites, now_ms, wide),
            ResourceList::Checkpoints(checkpoints) => views::checkpoints(checkpoints, now_ms, wide),
            ResourceList::Savepoints(savepoints) => views::savepoints(savepoints, now_ms, wide),
            ResourceList::Members(members) => access::members(members, now_ms, wide),
            ResourceList::Coordinators(coordinators) => access::coordinators(coordinators, now_ms, wide),
        }
    }

    /// Each listed job, worker or other cluster resource as JSON, with a key that identifies it.
    fn documents(&self) -> Vec<(String, Value)> {
        fn all<T: Serialize>(items: &[T], key: impl Fn(&T) -> String) -> Vec<(String, Value)> {
            items.iter().map(|item| (key(item), value(item))).collect()
        }

        match self {
            ResourceList::Jobs(jobs) => all(jobs, |job| job.id.clone()),
            ResourceList::Workers(workers) => all(workers, |worker| worker.id.clone()),
            ResourceList::Tiers(tiers) => all(tiers, |tier| tier.tier.clone()),
            ResourceList::Sites(sites) => all(sites, |site| site.name.clone()),
            ResourceList::Checkpoints(checkpoints) => all(checkpoints, |checkpoint| checkpoint.epoch.to_string()),
            ResourceList::Savepoints(savepoints) => all(savepoints, |savepoint| savepoint.id.clone()),
            ResourceList::Members(members) => all(members, |member| format!("{}/{}", member.role, member.name)),
            ResourceList::Coordinators(coordinators) => all(coordinators, |it| format!("{}/{}", it.name, it.role)),
        }
    }
}

/// Converts an API message to JSON.
pub fn value(message: &impl Serialize) -> Value {
    serde_json::to_value(message).expect("messages are made of text, numbers, lists and maps with text as keys")
}
