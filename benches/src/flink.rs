//! Runs a job in Apache Flink, which `benches/flink/run.sh` fetches and starts.

use crate::process::JobResourceUsage;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs the SQL file in Flink. `variables` are the values of `${NAME}` in the file. The result excludes Flink's startup.
pub fn run(sql: &Path, variables: &[(&str, String)]) -> Result<JobResourceUsage> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/run.sh");
    let mut command = Command::new("sh");
    command.arg(&script).arg(sql).args(variables.iter().map(|(name, value)| format!("{name}={value}")));
    let done = command.stderr(Stdio::inherit()).output()?;
    let said = String::from_utf8_lossy(&done.stdout);
    ensure!(done.status.success(), "{} has failed: {said}", script.display());

    let measurements: BTreeMap<&str, f64> = said
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='))
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
        .collect();
    let of =
        |name: &str| measurements.get(name).copied().with_context(|| format!("Flink's output has no {name}: {said}"));
    let rows = of("rows")? as u64;
    let rss_mb = of("peak_rss_mb")? as u64;
    Ok(JobResourceUsage { rows, cpu: of("cpu_s")?, elapsed: of("wall_s")?, rss_mb })
}
