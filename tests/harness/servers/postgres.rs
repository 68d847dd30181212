//! A real PostgreSQL server, queried with `psql` as a user would.

use super::server::{ExternalServer, ServerBinary};
use super::{TestCertificates, executables};
use crate::prerequisite::{Prerequisite, is_root};
use crate::process::TestProcess;
use crate::wait;
use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

/// The uid of the user `nobody`, as which the server runs: PostgreSQL refuses to run as root.
pub(super) const NOBODY: u32 = 65_534;

/// The role that may log in only over TLS and with a password. A test has to create it.
pub const GUARDED: &str = "guarded";

/// The role that may log in only without TLS. A test has to create it.
pub const UNENCRYPTED: &str = "unencrypted";

/// A role without privileges that may log in like `postgres`. A test has to create it.
pub const OBSERVER: &str = "observer";

static SHARED: OnceLock<Result<PostgresServer, String>> = OnceLock::new();

/// A real PostgreSQL server started for tests.
pub struct PostgresServer {
    server: ExternalServer<PostgresBinary>,
}

extern "C" fn end_shared() {
    if let Some(Ok(PostgresServer { server })) = SHARED.get() {
        // SIGQUIT lets the server release its shared memory, which would outlive a killed process.
        server.signal(libc::SIGQUIT);
        let lock = server.home().join("data/postmaster.pid");
        wait::until(Duration::from_secs(10), || !lock.exists());
        server.end_for_good();
    }
}

impl PostgresServer {
    /// The server shared by all tests of this process, each with its own database.
    #[track_caller]
    fn shared() -> &'static PostgresServer {
        let shared = SHARED.get_or_init(|| {
            let server = ExternalServer::start(PostgresBinary::find()?).unwrap_or_else(|e| panic!("{e:#}"));
            // Statics are never dropped, so stop the server at exit.
            // SAFETY: the function takes no argument, returns nothing and does not unwind.
            unsafe { libc::atexit(end_shared) };
            Ok(PostgresServer { server })
        });
        shared.as_ref().required()
    }

    /// Fails the test unless PostgreSQL is installed.
    #[track_caller]
    pub fn require_installed() {
        PostgresBinary::find().required();
    }

    /// The server's port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port(0)
    }

    pub fn certificates(&self) -> &TestCertificates {
        &self.server.program().certificates
    }

    /// Creates a database, so that other tests neither see its tables nor terminate its connections.
    fn database(&'static self, name: &str) -> PostgresDatabase {
        PostgresDatabase { server: self, name: "postgres".into(), port: self.port() }
            .ask(&format!("CREATE DATABASE {name}"));
        PostgresDatabase { server: self, name: name.to_owned(), port: self.port() }
    }
}

/// A database of the shared PostgreSQL server. The role `postgres` needs no password.
#[derive(Clone)]
pub struct PostgresDatabase {
    pub server: &'static PostgresServer,
    pub name: String,
    /// The port on 127.0.0.1 through which it is reached: the server's, or a pooler's.
    pub port: u16,
}

/// An open transaction of `psql`. Dropping it rolls it back.
pub struct OpenTransaction {
    psql: Child,
    input: Option<ChildStdin>,
}

impl OpenTransaction {
    /// Sends a further statement, without waiting for it.
    pub fn execute(&mut self, sql: &str) {
        writeln!(self.input.as_mut().expect("still open"), "{sql};").expect("psql reads");
    }

    pub fn commit(mut self) {
        self.input.take().expect("still open").write_all(b"COMMIT;\n").expect("psql reads");
        assert!(self.psql.wait().expect("psql ends").success());
    }
}

impl Drop for OpenTransaction {
    fn drop(&mut self) {
        self.input = None;
        // After a commit, the process has been reaped already.
        let _ = self.psql.wait();
    }
}

impl PostgresDatabase {
    /// Creates the database `name` on the shared server.
    #[track_caller]
    pub fn create(name: &str) -> PostgresDatabase {
        PostgresServer::shared().database(name)
    }

    pub fn url(&self) -> String {
        format!("postgresql://127.0.0.1:{}/{}", self.port, self.name)
    }

    /// Runs the statements with `psql` and returns its output: one line per row, values separated by `|`, and nulls as `NULL`.
    #[track_caller]
    pub fn ask(&self, sql: &str) -> String {
        self.try_ask(sql).unwrap_or_else(|e| panic!("{e:#}\n{}", self.server.server.log_tail(20)))
    }

    pub fn try_ask(&self, sql: &str) -> Result<String> {
        let done = self.psql().args(["-c", sql]).output().context("psql starts")?;
        ensure!(done.status.success(), "psql: {}", String::from_utf8_lossy(&done.stderr));
        Ok(String::from_utf8(done.stdout)?.trim_end().to_owned())
    }

    /// Begins a transaction, and returns when it has run these statements.
    pub fn begin(&self, sql: &str) -> OpenTransaction {
        let mut psql = self.psql().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("psql starts");
        let mut input = psql.stdin.take().expect("piped");
        writeln!(input, "BEGIN; {sql}; SELECT 'has run';").expect("psql reads");
        let mut output = BufReader::new(psql.stdout.as_mut().expect("piped")).lines().map_while(Result::ok);
        let has_run = output.any(|line| line == "has run");
        let transaction = OpenTransaction { psql, input: Some(input) };
        assert!(has_run, "{sql}");
        transaction
    }

    fn psql(&self) -> Command {
        let mut command = Command::new(&self.server.server.program().psql);
        command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-P", "null=NULL", "-h", "127.0.0.1"]);
        command.args(["-p", &self.port.to_string(), "-U", "postgres", "-d", &self.name]);
        command.env("PGSSLMODE", "disable").env("PGCLIENTENCODING", "UTF8");
        command
    }

    /// Terminates all connections of EdgeFlow jobs to this database `times` times, as an administrator might, each time after a
    /// random delay of up to `within_ms`.
    pub fn hang_up(&self, times: u32, within_ms: u32) -> Result<()> {
        let sql = format!(
            "DO $$ BEGIN FOR i IN 1..{times} LOOP
               PERFORM pg_sleep(random() * {within_ms} / 1000);
               PERFORM pg_stat_clear_snapshot();
               PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
                 WHERE application_name LIKE 'edgeflow%' AND datname = current_database();
             END LOOP; END $$"
        );
        self.try_ask(&sql).map(drop)
    }
}

struct PostgresBinary {
    /// The directory with the executables `postgres` and `initdb`.
    programs: PathBuf,
    psql: PathBuf,
    certificates: TestCertificates,
}

impl PostgresBinary {
    fn find() -> Result<PostgresBinary, String> {
        // Debian installs each version in a folder that is not on the PATH.
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let newest =
            versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").is_file()).max();
        let programs = match newest {
            Some(programs) => programs,
            None => executables::find("initdb", "postgresql")?.parent().expect("a file has a folder").to_owned(),
        };
        // Debian's `psql` on the PATH is a Perl script, which is slow to start.
        let beside = Some(programs.join("psql")).filter(|psql| psql.is_file());
        let psql = beside.map_or_else(|| executables::find("psql", "postgresql"), Ok)?;
        let certificates = TestCertificates::make().map_err(|error| format!("{error:#}"))?;
        Ok(PostgresBinary { programs, psql, certificates })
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

impl ServerBinary for PostgresBinary {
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
        let access = format!(
            "hostssl all {GUARDED} 127.0.0.1/32 scram-sha-256\nhostnossl all {UNENCRYPTED} 127.0.0.1/32 trust\n\
             host all postgres,{OBSERVER} 127.0.0.1/32 trust\n"
        );
        Ok(std::fs::write(home.join("data/pg_hba.conf"), access)?)
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = PostgresBinary::command(self, "postgres", home);
        // `fsync` is not needed: written data survives a process crash, and no test simulates a power cut.
        for setting in ["fsync=off", "ssl=on", "listen_addresses=127.0.0.1", "unix_socket_directories="] {
            command.args(["-c", setting]);
        }
        command.args(["-p", &ports[0].to_string()]);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        let mut command = Command::new(&self.psql);
        command.args(["-X", "-h", "127.0.0.1", "-p", &ports[0].to_string(), "-U", "postgres", "-c", "SELECT 1"]);
        command.output().is_ok_and(|done| done.status.success())
    }
}
