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

use super::exit::Exit;
use super::format::{ListFormat, document, value};
use super::registry::RegistryArgs;
use super::session::CliSession;
use clap::Subcommand;
use ef_client::show::models;
use ef_proto::model::CHAMPION;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct ModelArgs {
    #[command(flatten)]
    registry: RegistryArgs,
    #[command(subcommand)]
    what: ModelSubcommand,
}

#[derive(Subcommand)]
enum ModelSubcommand {
    /// Store a model file as the next version; the first one becomes the champion
    #[cfg(feature = "small")]
    Register(Box<files::RegisterModelArgs>),
    /// Show what was changed, when, by whom and why
    History {
        model: String,
        /// Number of most recent entries to show, at most 1000
        #[arg(long = "tail", value_name = "N", default_value_t = 50)]
        last: u32,
        /// Output format
        #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
        output: ListFormat,
    },
    /// Make a version the champion: jobs switch at their next barrier
    Promote(change::PromoteArgs),
    /// Roll out a version in steps; guards promote it or roll it back
    Rollout(Box<change::RolloutArgs>),
    /// Abort the rollout, or return to the previous champion
    Rollback(change::RollbackArgs),
    /// Download the file of a version
    Pull {
        model: String,
        /// Version number or alias
        #[arg(default_value = CHAMPION)]
        version: String,
        /// The file to write (default: MODEL-NUMBER.onnx or .tflite)
        #[arg(long = "output-file", value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Run a version on the rows of a CSV file and print one JSON object per row
    #[cfg(feature = "small")]
    Test(files::TestModelArgs),
}

impl ModelArgs {
    pub fn changes(&self) -> bool {
        let reads = matches!(self.what, ModelSubcommand::History { .. } | ModelSubcommand::Pull { .. });
        !reads && self.registry.uses_coordinator()
    }
}

pub async fn run(args: ModelArgs, session: &mut CliSession) -> Result<(), Exit> {
    let registry = match args.what {
        #[cfg(feature = "small")]
        ModelSubcommand::Register(_) => args.registry.open_or_create(session)?,
        _ => args.registry.open_existing(session)?,
    };

    match args.what {
        #[cfg(feature = "small")]
        ModelSubcommand::Register(args) => files::register(*args, &registry, session).await,
        #[cfg(feature = "small")]
        ModelSubcommand::Test(args) => files::test(args, &registry, session).await,
        ModelSubcommand::History { model, last, output } => {
            let changes = registry.history(&model, last).await?;
            match output {
                ListFormat::Table | ListFormat::Wide => session.print_table("change", &models::history(&changes)),
                ListFormat::Json | ListFormat::Yaml => session.print(&document(&value(&changes), output)),
            }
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
