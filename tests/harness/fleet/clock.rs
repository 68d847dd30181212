//! Simulates a wrong clock for one process: a preloaded library intercepts its calls for the time of day. The library
//! is compiled with the C compiler that builds EdgeFlow.

use super::ServeProcess;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Builds the library in `directory`, or returns why that failed.
pub fn build(directory: &Path) -> Result<PathBuf, String> {
    let (source, library) = (directory.join("clock.c"), directory.join("clock.so"));
    std::fs::write(&source, include_str!("clock.c")).map_err(|e| format!("{}: {e}", source.display()))?;
    let built = Command::new("cc").args(["-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(&source).output();
    match built {
        Ok(built) if built.status.success() => Ok(library),
        Ok(built) => Err(format!("cc: {}", String::from_utf8_lossy(&built.stderr))),
        Err(error) => Err(format!("cc: {error}")),
    }
}

/// Environment variables that set a process's clock back by `seconds`.
pub fn behind(library: &Path, seconds: u64) -> Vec<(String, String)> {
    vec![("LD_PRELOAD".into(), library.display().to_string()), ("CLOCK_BEHIND_S".into(), seconds.to_string())]
}

pub const DAY_S: i64 = 86_400;

/// The machine's time in seconds since 1970.
pub fn now_s() -> i64 {
    std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() as i64
}

/// The clock of a process, which a test sets while that runs.
pub struct SettableClock(File);

impl SettableClock {
    /// Restarts the process with a clock of its own.
    pub fn install(process: &mut ServeProcess) -> SettableClock {
        let directory = process.ctl.directory();
        let path = directory.join("clock-offset");
        let clock = SettableClock(File::create(&path).expect("writable"));
        clock.set_ahead(0);

        process.environment = behind(&build(directory).expect("a C compiler"), 0);
        process.environment.push(("CLOCK_AHEAD_FILE".into(), path.display().to_string()));
        process.restart();
        clock
    }

    pub fn set_ahead(&self, seconds: i64) {
        self.0.write_all_at(&seconds.to_ne_bytes(), 0).expect("writable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prerequisite::Prerequisite;

    #[test]
    fn process_with_a_clock_that_is_behind_sees_another_day() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let library = build(work.path()).required();
        let read_clock = |environment: Vec<(String, String)>| -> u64 {
            let date = Command::new("date").arg("+%s").envs(environment).output().expect("it runs");
            String::from_utf8_lossy(&date.stdout).trim().parse().expect("a number of seconds")
        };
        let offset = 2 * 366 * 86_400;

        let before = read_clock(Vec::new());
        let shifted = read_clock(behind(&library, offset));
        let after = read_clock(Vec::new());

        assert!((before..=after).contains(&(shifted + offset)), "{shifted} is not {offset} s before {before}");
    }
}
