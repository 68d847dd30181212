//! Starts `efctl serve` processes as clouds and sites, and submits jobs to them.

use anyhow::{Context, Result, bail};
use ef_tests::process::TestProcess;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

/// Starts `efctl serve` with its data in `directory`. Returns the process and its address.
pub fn serve(directory: &Path, name: &str, flags: &[&str]) -> Result<(TestProcess, String)> {
    let mut command = efctl()?;
    command.args([
        "serve",
        "--listen",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        "--memory",
        "256mb",
        "--data-dir",
        name,
    ]);

    command.args(flags).current_dir(directory);
    let mut process = TestProcess::start(name, command, directory)?;
    let address = process.ready(PATIENCE)?.remove("grpc").context("no address")?;
    Ok((process, address))
}

pub fn submit(address: &str, directory: &Path, sql: &str) -> Result<()> {
    let file = directory.join("job.sql");
    std::fs::write(&file, sql)?;
    let submitted = efctl()?.arg("submit").arg(file).env("EFCTL_COORDINATOR", format!("http://{address}")).status()?;
    if submitted.success() { Ok(()) } else { bail!("the job is refused") }
}

fn efctl() -> Result<Command> {
    Ok(Command::new(program()?))
}

/// Path of the `efctl` that was built with this benchmark.
pub fn program() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("efctl"))
}
