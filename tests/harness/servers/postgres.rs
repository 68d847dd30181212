//! A real PostgreSQL, and questions to it by `psql`, as a user asks them.

use super::server::{Program, Server};
use super::{Certificates, programs};
use crate::missing::{is_root, missing};
use crate::process::Process;
use crate::wait;
use anyhow::{Context, Result, ensure};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

/// `nobody`: PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;

/// The role that is let in only over TLS and with its password. A test has to create it.
pub const GUARDED: &str = "guarded";

static SHARED: OnceLock<Result<Postgres, String>> = OnceLock::new();

pub struct Postgres {
    server: Server<Cluster>,
}

extern "C" fn end_shared() {
    if let Some(Ok(Postgres { server })) = SHARED.get() {
        // It gives back its shared memory, which outlives a process that is killed.
        server.signal(libc::SIGQUIT);
        let lock = server.home().join("data/postmaster.pid");
        wait::until(Duration::from_secs(10), || !lock.exists());
        server.end_for_good();
    }
}

impl Postgres {
    /// One for all tests of this process, each with tables of its own. None, and `what` is said not to have run, where the
    /// machine has none.
    #[track_caller]
    pub fn shared(what: &str) -> Option<&'static Postgres> {
        let shared = SHARED.get_or_init(|| {
            let server = Server::start(Cluster::find()?).unwrap_or_else(|e| panic!("{e:#}"));
            // Nothing drops a static.
            // SAFETY: the function takes no argument, returns nothing and does not unwind.
            unsafe { libc::atexit(end_shared) };
            Ok(Postgres { server })
        });
        shared.as_ref().map_err(|lack| missing(what, lack)).ok()
    }

    /// Whether the machine has one; else it is said that `what` has not run.
    #[track_caller]
    pub fn is_installed(what: &str) -> bool {
        Cluster::find().map_err(|lack| missing(what, &lack)).is_ok()
    }

    /// On 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port(0)
    }

    /// The address of the database `postgres`, where the role `postgres` needs no password.
    pub fn url(&self) -> String {
        format!("postgresql://127.0.0.1:{}/postgres", self.port())
    }

    pub fn certificates(&self) -> &Certificates {
        &self.server.program().certificates
    }

    /// What `psql` prints for these statements: a line for each row, with `|` between values and `NULL`.
    #[track_caller]
    pub fn ask(&self, sql: &str) -> String {
        self.try_ask(sql).unwrap_or_else(|e| panic!("{e:#}\n{}", self.server.log_tail(20)))
    }

    pub fn try_ask(&self, sql: &str) -> Result<String> {
        let mut command = Command::new(&self.server.program().psql);
        command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-P", "null=NULL"]);
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &self.port().to_string(),
            "-U",
            "postgres",
            "-d",
            "postgres",
            "-c",
            sql,
        ]);
        let done = command.env("PGSSLMODE", "disable").output().context("psql starts")?;
        ensure!(done.status.success(), "psql: {}", String::from_utf8_lossy(&done.stderr));
        Ok(String::from_utf8(done.stdout)?.trim_end().to_owned())
    }

    /// Ends all connections of jobs so many times, as an administrator does, at random moments within `within_ms` each.
    pub fn hang_up(&self, times: u32, within_ms: u32) -> Result<()> {
        let sql = format!(
            "DO $$ BEGIN FOR i IN 1..{times} LOOP
               PERFORM pg_sleep(random() * {within_ms} / 1000);
               PERFORM pg_stat_clear_snapshot();
               PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'edgeflow%';
             END LOOP; END $$"
        );
        self.try_ask(&sql).map(drop)
    }
}

struct Cluster {
    /// The directory that has `postgres` and `initdb`.
    programs: PathBuf,
    psql: PathBuf,
    certificates: Certificates,
}

impl Cluster {
    fn find() -> Result<Cluster, String> {
        let psql = programs::find("psql", "postgresql")?;
        // Debian keeps each version in a folder that is on nobody's PATH.
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let newest =
            versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").is_file()).max();
        let programs = match newest {
            Some(programs) => programs,
            None => programs::find("initdb", "postgresql")?.parent().expect("a file has a folder").to_owned(),
        };
        let certificates = Certificates::make().map_err(|error| format!("{error:#}"))?;
        Ok(Cluster { programs, psql, certificates })
    }

    fn command(&self, program: &str, home: &Path) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(home).arg("-D").arg(home.join("data"));
        if is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Program for Cluster {
    const NAME: &'static str = "postgres";
    const PORTS: usize = 1;

    fn prepare(&self, home: &Path, _: &[u16]) -> Result<()> {
        if is_root() {
            chown(home, Some(NOBODY), Some(NOBODY))?;
        }
        let mut initdb = self.command("initdb", home);
        initdb.args(["-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync", "--no-instructions"]);
        let done = initdb.output()?;
        ensure!(done.status.success(), "initdb: {}", String::from_utf8_lossy(&done.stderr));
        for (from, name) in [(self.certificates.server(), "server.crt"), (self.certificates.server_key(), "server.key")]
        {
            let file = home.join("data").join(name);
            std::fs::copy(from, &file)?;
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600))?;
            if is_root() {
                chown(&file, Some(NOBODY), Some(NOBODY))?;
            }
        }
        let access =
            format!("hostssl all {GUARDED} 127.0.0.1/32 scram-sha-256\nhost all postgres 127.0.0.1/32 trust\n");
        Ok(std::fs::write(home.join("data/pg_hba.conf"), access)?)
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Cluster::command(self, "postgres", home);
        // What was written outlives the process without it, and no test cuts the power.
        for setting in ["fsync=off", "ssl=on", "listen_addresses=127.0.0.1", "unix_socket_directories="] {
            command.args(["-c", setting]);
        }
        command.args(["-p", &ports[0].to_string()]);
        command
    }

    fn ready(&self, _: &Process, ports: &[u16]) -> bool {
        let mut command = Command::new(&self.psql);
        command.args(["-X", "-h", "127.0.0.1", "-p", &ports[0].to_string(), "-U", "postgres", "-c", "SELECT 1"]);
        command.output().is_ok_and(|done| done.status.success())
    }
}
