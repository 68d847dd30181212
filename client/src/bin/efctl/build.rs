//! `efctl build FILE`: plans a job, chooses a runtime (a prebuilt executable that runs plans) with the cargo
//! features that the plan needs, and writes both into one standalone binary.

mod elf;
mod required_features;
mod runtimes;
mod variables;

use super::exit::Exit;
use super::job::{JobArgs, SqlFile};
use ef_client::output::tell;
use ef_client::program::file::{self, Job};
use ef_client::program::runtime::{FEATURES, Runtime};
use ef_client::summary;
use ef_coordinator::planner::PlannedJob;
use ef_proto::placement::{self, Tier};
use ef_proto::wire::generated::control::SubmitRequest;
use ef_worker::model::ImportedModel;
use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct BuildArgs {
    #[command(flatten)]
    job: JobArgs,
    /// The binary to write (default: the SQL file's name without .sql)
    #[arg(long = "output-file", value_name = "FILE")]
    output: Option<PathBuf>,
    /// CPU architecture of the target machine (default: that of this machine)
    #[arg(long = "for", value_name = "PROCESSOR", value_parser = processor)]
    processor: Option<String>,
    /// Build for a site in this tier of a fleet: the binary runs only that tier's part of the job
    #[arg(long, value_name = "TIER", value_parser = placement::tier)]
    tier: Option<Tier>,
    /// Runtime features to require in addition to those the plan needs, such as tls if a URL is a variable
    #[arg(long, value_name = "FEATURE", value_delimiter = ',', value_parser = feature)]
    with: Vec<String>,
    /// Path of a runtime, or `full` for this efctl with all its features (default: the smallest suitable installed runtime)
    #[arg(long, value_name = "full|FILE")]
    runtime: Option<PathBuf>,
}

fn processor(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase().as_str() {
        "x86_64" | "x86-64" | "amd64" => Ok("x86_64".into()),
        "aarch64" | "arm64" => Ok("aarch64".into()),
        "armv7" | "armv7l" | "armhf" => Ok("armv7".into()),
        _ => Err("the supported architectures are x86_64, aarch64 and armv7".into()),
    }
}

fn feature(text: &str) -> Result<String, String> {
    let mut all: Vec<&str> = FEATURES.iter().map(|(name, _)| *name).collect();
    all.sort_unstable();
    if all.contains(&text) { Ok(text.into()) } else { Err(format!("accepted: {}", all.join(", "))) }
}

pub fn run(args: BuildArgs) -> Result<(), Exit> {
    let SqlFile { sql, name } = args.job.read().map_err(Exit::Usage)?;
    let output = args.output.clone().unwrap_or_else(|| name.clone().into());
    if args.job.is_file(&output) {
        return Err(Exit::Usage(format!(
            "{} is the job's SQL file; choose another one with --output-file",
            output.display()
        )));
    }

    let planned = variables::plan(&sql, &name, &args.job.vars(), args.job.parallelism).map_err(Exit::Usage)?;
    let variables::BuildPlans { editions, files, with_defaults, free, fixed } = planned;
    files.notices.iter().map(|notice| ef_client::program::variables::as_written(notice)).for_each(tell);
    let mut operators = required_features::operators(&with_defaults, args.tier).map_err(Exit::Usage)?;

    if let Some(tier) = args.tier.filter(|tier| *tier < Tier::Cloud) {
        // In the plan of the whole job, a table without a tier follows its input. In a fleet it is in the cloud.
        let placeholders =
            free.iter().map(|free| (free.name.clone(), ef_client::program::variables::placeholder(&free.name)));
        let vars = fixed.clone().into_iter().chain(placeholders).collect();
        // The SQL may be meant for a fleet with other tiers, so an error here does not stop the build.
        let in_cloud = ef_client::embedded::cloud_operators(&sql, &vars, tier).unwrap_or_default();
        operators.retain(|op| !in_cloud.contains(&op.id));
    }

    let mut models = BTreeMap::new();
    for model in required_features::models(&operators) {
        models.insert(model.digest.clone(), ImportedModel::from_plan(model)?.onnx);
    }

    let mut needs = required_features::of(&with_defaults, &operators, &models);
    needs.extend(args.with.iter().map(|feature| (feature.clone(), "--with".to_string())));
    needs.extend(args.tier.map(|_| ("site".to_string(), "--tier".to_string())));
    let processor = args.processor.clone().unwrap_or(Runtime::own().processor);

    let (runtime, bytes) = runtimes::choose(args.runtime.as_deref(), &processor, &needs).map_err(|lack| {
        let in_tiers = args.tier.is_none() && with_defaults.operators.iter().any(|op| op.constraint.tier.is_some());
        let hint = if in_tiers {
            "\nA device of a fleet needs only its own part of the job: build it with --tier device"
        } else {
            ""
        };
        Exit::Usage(lack + hint)
    })?;

    let name = with_defaults.name.clone();
    let text = SubmitRequest {
        name,
        sql,
        vars: fixed,
        models: files.for_submission().map_err(Exit::Usage)?,
        ..SubmitRequest::default()
    };

    let plans = editions.iter().map(PlannedJob::to_wire).collect();
    let tier = args.tier.map(|tier| tier.name().into());
    let job = Job { text, plans, variables: free, tier, models: Vec::new() };
    let program = file::join(bytes, job, models.into_iter().collect());
    write(&output, &program).map_err(|error| Exit::Failed(format!("cannot write {}: {error}", output.display())))?;

    let size = summary::bytes(program.len() as u64);
    tell(format_args!("{}: {size} for {processor}, with the runtime {}", output.display(), runtime.display()));
    if args.runtime.is_none() && std::env::current_exe().is_ok_and(|efctl| efctl == runtime) {
        tell("no runtime is installed, so the binary contains all of efctl; `make runtime` builds smaller runtimes");
    }
    Ok(())
}

/// Replaces the file atomically: a process that runs the old binary is not affected, and a crash leaves either the old
/// or the new file.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if path.metadata().is_ok_and(|file| !file.is_file()) {
        return Err(io::Error::other("the output path exists, but it is not a regular file"));
    }
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().permissions(Permissions::from_mode(0o777)).tempfile_in(directory)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    ef_store::sync_directory(directory)
}
