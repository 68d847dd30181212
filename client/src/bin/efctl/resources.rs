//! The kinds of resources that `efctl get` lists: how each is fetched, and its table and JSON.

use super::context;
use super::format::value;
use super::registry::RegistryArgs;
use super::session::CliSession;
use clap::Subcommand;
use ef_client::remote::Client;
use ef_client::show::table::{Table, fixed};
use ef_client::show::{access, human, models, sites, tiers, views};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::{ListMembersRequest, ListTokensRequest};
use ef_proto::wire::generated::control::*;
use serde::Serialize;
use serde_json::Value;

#[derive(Subcommand)]
pub enum ResourceQuery {
    /// Jobs: their state and metrics
    #[command(visible_aliases = ["job", "j"])]
    Jobs {
        /// Show only this job, by id or name
        job: Option<String>,
    },
    /// Checkpoints of a job
    #[command(visible_aliases = ["checkpoint", "chk"])]
    Checkpoints {
        /// Job id or name
        job: String,
    },
    /// Savepoints, of all jobs or of one
    #[command(visible_aliases = ["savepoint", "sp"])]
    Savepoints {
        /// Job id or name
        job: Option<String>,
    },
    /// Models in the registry, and the versions in use
    #[command(visible_alias = "model")]
    Models {
        name: Option<String>,
        #[command(flatten)]
        registry: RegistryArgs,
    },
    /// Workers: their location and free capacity
    #[command(visible_aliases = ["worker", "w"])]
    Workers { name: Option<String> },
    /// Coordinators: which one is the leader, and whether the others have caught up. Works without a leader
    #[command(visible_alias = "coordinator")]
    Coordinators { name: Option<String> },
    /// Tiers: devices, gateways, regional sites and the cloud, with totals over their workers
    #[command(visible_aliases = ["tier", "t"])]
    Tiers { name: Option<String> },
    /// Sites: child coordinators, whether they are connected, and how many rows are buffered there
    #[command(visible_alias = "site")]
    Sites { name: Option<String> },
    /// Releases to which sites can be upgraded
    #[command(visible_alias = "release")]
    Releases { version: Option<String> },
    /// Members: machines that have joined the cluster, and how long their certificates are valid
    #[command(visible_alias = "member")]
    Members { name: Option<String> },
    /// Join and login tokens, without their secrets
    #[command(visible_alias = "token")]
    Tokens { id: Option<String> },
    /// Contexts: the coordinators that you have logged in to
    #[command(visible_alias = "context")]
    Contexts { name: Option<String> },
}

/// Fetched resources, for users and for scripts.
pub struct ResourceList {
    pub table: Table,
    pub documents: Vec<Value>,
}

impl ResourceList {
    fn new<T: Serialize>(items: &[T], table: Table) -> ResourceList {
        ResourceList { table, documents: items.iter().map(value).collect() }
    }
}

impl ResourceQuery {
    pub fn noun(&self) -> &'static str {
        match self {
            ResourceQuery::Jobs { .. } => "job",
            ResourceQuery::Checkpoints { .. } => "checkpoint",
            ResourceQuery::Savepoints { .. } => "savepoint",
            ResourceQuery::Models { .. } => "model",
            ResourceQuery::Workers { .. } => "worker",
            ResourceQuery::Coordinators { .. } => "coordinator",
            ResourceQuery::Tiers { .. } => "tier",
            ResourceQuery::Sites { .. } => "site",
            ResourceQuery::Releases { .. } => "release",
            ResourceQuery::Members { .. } => "member",
            ResourceQuery::Tokens { .. } => "token",
            ResourceQuery::Contexts { .. } => "context",
        }
    }

    /// An object if the query names one resource, and otherwise an array. Several releases, members or coordinators can
    /// share a name.
    pub fn join_documents(&self, mut documents: Vec<Value>) -> Value {
        match self {
            ResourceQuery::Jobs { job: Some(_) }
            | ResourceQuery::Models { name: Some(_), .. }
            | ResourceQuery::Workers { name: Some(_) }
            | ResourceQuery::Tiers { name: Some(_) }
            | ResourceQuery::Sites { name: Some(_) }
            | ResourceQuery::Tokens { id: Some(_) }
            | ResourceQuery::Contexts { name: Some(_) } => documents.pop().unwrap_or_default(),
            _ => Value::Array(documents),
        }
    }

    pub async fn fetch(&self, wide: bool, session: &CliSession) -> Result<ResourceList, Error> {
        let client = &session.client;
        let noun = self.noun();

        Ok(match self {
            ResourceQuery::Jobs { job } => {
                let jobs = match job.clone() {
                    Some(job) => Vec::from_iter(client.describe_job(JobRequest { job }).await?.job),
                    None => client.list_jobs(ListJobsRequest {}).await?.jobs,
                };
                ResourceList::new(&jobs, views::jobs(&jobs, session.now_ms(), wide))
            }
            ResourceQuery::Checkpoints { job } => {
                let checkpoints = client.list_checkpoints(JobRequest { job: job.clone() }).await?.checkpoints;
                ResourceList::new(&checkpoints, views::checkpoints(&checkpoints, session.now_ms(), wide))
            }
            ResourceQuery::Savepoints { job } => {
                let request = ListSavepointsRequest { job: job.clone().unwrap_or_default() };
                let savepoints = client.list_savepoints(request).await?.savepoints;
                ResourceList::new(&savepoints, views::savepoints(&savepoints, session.now_ms(), wide))
            }
            ResourceQuery::Models { name, registry } => {
                let all = registry.open_existing(session)?.list().await?;
                let selected = select_by_name(all, noun, name.as_deref(), |model| &model.name)?;
                let tabulate = if registry.uses_coordinator() { models::list } else { models::list_stored };
                ResourceList::new(&selected, tabulate(&selected, session.now_ms()))
            }
            ResourceQuery::Workers { name } => {
                let workers = match name.clone() {
                    Some(worker) => Vec::from_iter(client.describe_worker(WorkerRequest { worker }).await?.worker),
                    None => client.list_workers(ListWorkersRequest {}).await?.workers,
                };
                ResourceList::new(&workers, views::workers(&workers, session.now_ms(), wide))
            }
            ResourceQuery::Coordinators { name } => {
                let all = client.list_coordinators(ListCoordinatorsRequest {}).await?.coordinators;
                let selected = select_by_name(all, noun, name.as_deref(), |coordinator| &coordinator.name)?;
                ResourceList::new(&selected, access::coordinators(&selected, session.now_ms(), wide))
            }
            ResourceQuery::Tiers { name } => {
                let selected = select_by_name(fetch_tiers(client).await?, noun, name.as_deref(), |tier| &tier.tier)?;
                ResourceList::new(&selected, views::tiers(&selected, wide))
            }
            ResourceQuery::Sites { name } => {
                let selected = fetch_sites(client, name.as_deref()).await?;
                ResourceList::new(&selected, sites::sites(&selected, session.now_ms(), wide))
            }
            ResourceQuery::Releases { version } => {
                let all = client.list_releases(ListReleasesRequest {}).await?.releases;
                let selected = select_by_name(all, noun, version.as_deref(), |release| &release.version)?;
                ResourceList::new(&selected, tabulate_releases(&selected, wide))
            }
            ResourceQuery::Members { name } => {
                let all = client.list_members(ListMembersRequest {}).await?.members;
                let selected = select_by_name(all, noun, name.as_deref(), |member| &member.name)?;
                ResourceList::new(&selected, access::members(&selected, session.now_ms(), wide))
            }
            ResourceQuery::Tokens { id } => {
                let all = client.list_tokens(ListTokensRequest {}).await?.tokens;
                let selected = select_by_name(all, noun, id.as_deref(), |token| &token.id)?;
                ResourceList::new(&selected, access::tokens(&selected, session.now_ms(), wide))
            }
            ResourceQuery::Contexts { name } => {
                let saved = context::locate_store()?.read()?;
                let selected = select_by_name(saved.contexts.clone(), noun, name.as_deref(), |context| &context.name)?;
                let documents = selected.iter().map(|context| context::convert_to_json(context, &saved)).collect();
                ResourceList { table: context::tabulate(&selected, &saved, wide), documents }
            }
        })
    }
}

/// Keeps the items with the `wanted` name, if one is given. Fails if that leaves none.
pub fn select_by_name<T>(
    mut items: Vec<T>,
    noun: &str,
    wanted: Option<&str>,
    name_of: impl Fn(&T) -> &String,
) -> Result<Vec<T>, Error> {
    let Some(wanted) = wanted else { return Ok(items) };

    items.retain(|item| name_of(item) == wanted);
    if items.is_empty() {
        return Err(Error::new(ErrorCode::NotFound, format!("there is no {noun} `{wanted}`; see `efctl get {noun}s`")));
    }
    Ok(items)
}

pub async fn fetch_sites(client: &Client, name: Option<&str>) -> Result<Vec<Site>, Error> {
    select_by_name(client.list_sites(ListSitesRequest {}).await?.sites, "site", name, |site| &site.name)
}

/// Makes one call per worker, because the list of workers does not include their jobs.
async fn fetch_tiers(client: &Client) -> Result<Vec<tiers::Tier>, Error> {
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

pub fn tabulate_releases(releases: &[Release], wide: bool) -> Table {
    let mut table = Table::of(releases, |release| {
        let mut cells = vec![
            fixed("VERSION", &release.version),
            fixed("ARCHITECTURE", &release.architecture),
            fixed("SIZE", human::size(release.bytes)),
        ];
        cells.extend(wide.then(|| fixed("SHA256", &release.sha256)));
        cells
    });

    // A version has one release per architecture.
    table.rows.iter_mut().for_each(|row| row.key = row.cells[..2].join("/"));
    table
}
