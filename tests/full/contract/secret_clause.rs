//! The clause for secrets: jobs whose login or connection fails, and a search of all that their server shows and stores.

use crate::full::access::secured_fleet::list_files_with_mark;
use anyhow::{Result, ensure};
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use std::any::Any;
use std::time::Duration;

/// The value of `${secret:marked}`.
pub const SECRET: &str = "MARK-secret-1";
/// The same in the Basic authentication of [`LOGIN`].
const ENCODED_SECRET: &str = "dXNlcjpNQVJLLXNlY3JldC0x";

pub const LOGIN: &str = "'username' = 'user', 'password' = '${secret:marked}'";

/// Jobs with `${secret:marked}` in the options of a table.
pub struct FailingLogins {
    /// The SQL of each job, and a text by which `efctl why` shows that it has failed as intended.
    pub jobs: Vec<(String, &'static str)>,
    /// A server that must run as long as the jobs.
    pub _server: Option<Box<dyn Any>>,
}

pub fn check(logins: &FailingLogins) -> Result<()> {
    let work = tempfile::tempdir()?;
    let mut server = ServeProcess::start(work.path(), &[]);
    server.environment.push(("EDGEFLOW_SECRET_MARKED".into(), SECRET.into()));
    server.restart();
    let run = |arguments: &[&str]| {
        let done = server.ctl.efctl(arguments);
        (done.stdout + &done.stderr).split_whitespace().collect::<Vec<_>>().join(" ")
    };

    let mut shown = Vec::new();
    for (number, (sql, _)) in logins.jobs.iter().enumerate() {
        let name = format!("login-{number}");
        let sql = format!("SET 'execution.checkpointing.interval' = '200 ms'; SET 'parallelism.default' = '1'; {sql}");
        let file = server.ctl.write_sql(&name, &sql);
        shown.extend([run(&["explain", &file]), run(&["explain", &file, "-o", "json"])]);
        server.ctl.submit(&name, &sql, &[]);
    }

    for (number, (_, failure)) in logins.jobs.iter().enumerate() {
        let name = &format!("login-{number}");
        let mut why = String::new();
        let has_failed = wait::until(PATIENCE, || {
            wait::nap(Duration::from_millis(200));
            why = run(&["why", name]);
            why.contains(failure)
        });
        ensure!(has_failed, "`efctl why` lacks `{failure}`: {why}\n{}", server.tail());
        shown.extend([why, run(&["describe", "job", name]), run(&["events", name]), run(&["logs", name])]);
    }
    shown.push(server.read_output());

    for mark in [SECRET, ENCODED_SECRET] {
        let leak = shown.iter().find(|text| text.contains(mark));
        ensure!(leak.is_none(), "the secret is shown: {leak:?}");
        let files = list_files_with_mark(work.path(), mark);
        ensure!(files.is_empty(), "the secret is stored in {files:?}");
    }
    Ok(())
}
