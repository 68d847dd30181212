//! `efctl model …`: manages the model registry, through the coordinator or, with `--registry`, directly in a directory.

mod change;
#[cfg(feature = "small")]
mod files;
#[cfg(feature = "small")]
mod images;
#[cfg(feature = "small")]
mod samples;

#[cfg(feature = "embedded")]
pub use images::StepsArgs;

use super::describe::{self, DescribeFormat};
use super::exit::Exit;
use super::get;
use super::session::CliSession;
use clap::Subcommand;
use ef_client::remote::Models;
use ef_client::show::models;
use ef_proto::model::CHAMPION;
use ef_registry::ModelRegistry;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct ModelArgs {
    /// Use the registry in this directory or bucket directly, as `efctl run` does, instead of a coordinator
    #[arg(long, global = true, value_name = "DIR|URL")]
    registry: Option<String>,
    #[command(subcommand)]
    what: ModelSubcommand,
}

#[derive(Subcommand)]
enum ModelSubcommand {
    /// Store a model file as the next version; the first one becomes the champion
    #[cfg(feature = "small")]
    Register(Box<files::RegisterModelArgs>),
    /// List the models
    #[command(visible_alias = "ls")]
    List {
        #[arg(short, long, value_enum, default_value = "table")]
        output: get::ListFormat,
    },
    /// Show a model's versions, which version each job uses, and the counts of the guards
    Describe {
        model: String,
        #[arg(short, long, value_enum, default_value = "text")]
        output: DescribeFormat,
    },
    /// Show what was changed, when, by whom and why
    History {
        model: String,
        /// Number of most recent entries to show, at most 1000
        #[arg(long, value_name = "N", default_value_t = 50)]
        last: u32,
        #[arg(short, long, value_enum, default_value = "table")]
        output: get::ListFormat,
    },
    /// Make a version the champion: jobs switch at their next barrier
    Promote(change::PromoteArgs),
    /// Roll out a version in steps; guards promote it or roll it back
    Rollout(Box<change::RolloutArgs>),
    /// Abort the rollout, or return to the previous champion
    Rollback(change::ModelChangeArgs),
    /// Download the ONNX file of a version
    Pull {
        model: String,
        /// Version number or alias
        #[arg(default_value = CHAMPION)]
        version: String,
        /// The file to write (default: MODEL-NUMBER.onnx)
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Run a version on the rows of a CSV file and print one JSON object per row
    #[cfg(feature = "small")]
    Test(files::TestModelArgs),
}

impl ModelArgs {
    pub fn changes(&self) -> bool {
        let reads = matches!(
            self.what,
            ModelSubcommand::List { .. }
                | ModelSubcommand::Describe { .. }
                | ModelSubcommand::History { .. }
                | ModelSubcommand::Pull { .. }
        );
        !reads && self.registry.is_none()
    }
}

fn open(args: &ModelArgs, session: &CliSession) -> Result<Models, Exit> {
    let Some(location) = &args.registry else { return Ok(Models::Cluster(session.client.clone())) };
    #[cfg(feature = "small")]
    let creates = matches!(args.what, ModelSubcommand::Register(_));
    #[cfg(not(feature = "small"))]
    let creates = false;
    if !creates && !location.contains("://") && !std::path::Path::new(location).is_dir() {
        return Err(Exit::NotFound(format!("--registry {location}: there is no such directory")));
    }
    let registry = ModelRegistry::open(location, &Default::default())?;
    let by = std::env::var("USER").unwrap_or_default();
    Ok(Models::Own { registry, by, now_ms: session.now_ms() })
}

pub async fn run(args: ModelArgs, session: &mut CliSession) -> Result<(), Exit> {
    let registry = open(&args, session)?;
    let now_ms = session.now_ms();
    let knows_jobs = args.registry.is_none();
    match args.what {
        #[cfg(feature = "small")]
        ModelSubcommand::Register(args) => files::register(*args, &registry, session).await,
        #[cfg(feature = "small")]
        ModelSubcommand::Test(args) => files::test(args, &registry, session).await,
        ModelSubcommand::List { output } => {
            let all = registry.list().await?;
            let table = if knows_jobs { models::list } else { models::list_stored };
            get::list("models", &all, output, |_| table(&all, now_ms), session)
        }
        ModelSubcommand::Describe { model, output } => {
            let found = registry.describe(&model).await?;
            let page = if knows_jobs { models::describe } else { models::describe_stored };
            session.print(&describe::shown(&found, output, |found| page(found, now_ms)))
        }
        ModelSubcommand::History { model, last, output } => {
            let changes = registry.history(&model, last).await?;
            get::list("changes", &changes, output, |_| models::history(&changes), session)
        }
        ModelSubcommand::Promote(args) => change::promote(args, &registry, session).await,
        ModelSubcommand::Rollout(args) => change::roll_out(*args, &registry, session).await,
        ModelSubcommand::Rollback(args) => change::roll_back(args, &registry, session).await,
        ModelSubcommand::Pull { model, version, output } => {
            let version = registry.version(&model, &version).await?;
            let file = registry.file(&version).await?;
            let extension = if file.get(4..8) == Some(b"TFL3") { "tflite" } else { "onnx" };
            let path = output.unwrap_or_else(|| format!("{model}-{}.{extension}", version.number).into());
            let written = std::fs::write(&path, file);
            written.map_err(|error| Exit::Failed(format!("cannot write {}: {error}", path.display())))?;
            session.line(format_args!("version {} of `{model}` written to {}", version.number, path.display()))
        }
    }
}
