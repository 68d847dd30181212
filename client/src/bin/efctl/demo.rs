//! `efctl demo`: runs a job on simulated pumps with injected faults (cleaning, 5 s windows, a tree model, alerts), then
//! reports how many of the faults were detected.

use super::exit::{self, Exit};
use super::run::start_log;
use ef_client::cli::live;
use ef_client::cli::run::finish;
use ef_client::embedded::{self, Resume, RunOptions};
use ef_client::output::tell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const SQL: &str = include_str!("../../../demo/pumps.sql");
const MODEL: &[u8] = include_bytes!("../../../demo/pumps.onnx");

#[derive(clap::Args)]
pub struct DemoArgs {
    /// Number of readings to simulate
    #[arg(long, default_value_t = 400_000)]
    rows: u64,
    /// Readings per second; 0 for as fast as possible
    #[arg(long, default_value_t = 20_000)]
    rows_per_second: u64,
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    parallelism: u32,
    /// Print the job's SQL and exit
    #[arg(long)]
    print_sql: bool,
    /// Print the job's operator graph and exit
    #[arg(long)]
    explain: bool,
}

pub fn run(args: DemoArgs) -> Result<(), Exit> {
    if args.print_sql {
        print!("{SQL}");
        return Ok(());
    }
    let folder = tempfile::Builder::new().prefix("efctl-demo-").tempdir();
    let folder = folder.map_err(|error| Exit::Failed(format!("cannot create a temporary directory: {error}")))?;
    let (model, verdicts) = (folder.path().join("pumps.onnx"), folder.path().join("verdicts"));
    std::fs::write(&model, MODEL)
        .map_err(|error| Exit::Failed(format!("cannot write {}: {error}", model.display())))?;
    // A rate of 0 means unlimited, which is passed on as a rate that no machine reaches.
    let rate = if args.rows_per_second == 0 { 1_000_000_000 } else { args.rows_per_second };
    let vars = BTreeMap::from([
        ("rows".into(), args.rows.to_string()),
        ("rows_per_second".into(), rate.to_string()),
        ("model".into(), model.display().to_string()),
        ("verdicts".into(), verdicts.display().to_string()),
    ]);
    let plan = embedded::plan(SQL, &vars, "demo", Some(args.parallelism)).map_err(Exit::Usage)?;
    if args.explain {
        return exit::print(&format!("{}\n", ef_proto::plan::text(&plan).trim_end()));
    }
    tell(format_args!("{} readings of simulated pumps; alerts as the model raises them:", args.rows));
    start_log(ef_logs::LogFlags::default());
    let options = RunOptions {
        plan,
        state_dir: None,
        resume: Resume::Fresh,
        memory_bytes: None,
        secrets_dir: None,
        commit_early: false,
    };
    finish(live::shown(true, |watch| embedded::run(options, watch)), None, false)?;
    exit::print(&format!("{}\n", count(&verdicts).map_err(Exit::Failed)?))
}

/// Counts the injected fault episodes, the episodes that raised an alert, and the false alerts.
fn count(verdicts: &Path) -> Result<String, String> {
    let (mut planted, mut found) = (BTreeSet::new(), BTreeSet::new());
    let (mut windows, mut false_alarms) = (0u64, 0u64);
    let files = std::fs::read_dir(verdicts).map_err(|e| format!("cannot read {}: {e}", verdicts.display()))?;
    for file in files {
        let path = file.map_err(|e| format!("cannot read {}: {e}", verdicts.display()))?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().starts_with('.')) {
            continue;
        }
        let text = std::fs::read_to_string(&path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
        for line in text.lines() {
            let row: serde_json::Value = serde_json::from_str(line).map_err(|e| format!("{}: {e}", path.display()))?;
            let (pump, episode) = (row["pump"].to_string(), row["episode"].as_i64().unwrap_or(0));
            let alarm = row["label"].as_i64() == Some(1);
            windows += 1;
            if episode > 0 {
                planted.insert((pump.clone(), episode));
                if alarm {
                    found.insert((pump, episode));
                }
            } else if alarm {
                false_alarms += 1;
            }
        }
    }
    Ok(format!(
        "{} of {} planted faults were found; {false_alarms} false alarms in {windows} windows",
        found.len(),
        planted.len()
    ))
}
