//! A real PgBouncer in transaction mode, in front of one database.

use super::executables;
use super::postgres::{NOBODY, PostgresDatabase};
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::{Prerequisite, is_root};
use crate::process::TestProcess;
use anyhow::Result;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A PgBouncer that gives each transaction the server connection that has been idle longest.
pub struct PgBouncer {
    /// The database, as it is reached through the pooler.
    pub database: PostgresDatabase,
    _server: ExternalServer<PgBouncerBinary>,
}

impl PgBouncer {
    /// `tls`: the certificate and key for clients; None: it has no TLS.
    #[track_caller]
    pub fn start(database: &PostgresDatabase, tls: Option<(PathBuf, PathBuf)>) -> PgBouncer {
        let found = executables::find("pgbouncer", "pgbouncer");
        let executable = found.required();
        let binary = PgBouncerBinary { executable, database: database.clone(), tls };
        let server = ExternalServer::start(binary).unwrap_or_else(|e| panic!("{e:#}"));
        PgBouncer { database: PostgresDatabase { port: server.port(0), ..database.clone() }, _server: server }
    }
}

struct PgBouncerBinary {
    executable: PathBuf,
    database: PostgresDatabase,
    tls: Option<(PathBuf, PathBuf)>,
}

impl ServerBinary for PgBouncerBinary {
    const NAME: &'static str = "pgbouncer";
    const PORTS: usize = 1;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let PostgresDatabase { name, port, .. } = &self.database;
        let mut settings = format!(
            "[databases]\n{name} = host=127.0.0.1 port={port} user=postgres\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\nserver_round_robin = 1\n\
             server_tls_sslmode = disable\n",
            ports[0]
        );
        if let Some((certificate, key)) = &self.tls {
            std::fs::write(home.join("server.crt"), std::fs::read(certificate)?)?;
            std::fs::write(home.join("server.key"), std::fs::read(key)?)?;
            settings +=
                "client_tls_sslmode = allow\nclient_tls_cert_file = server.crt\nclient_tls_key_file = server.key\n";
        }
        std::fs::write(home.join("pgbouncer.ini"), settings)?;
        if is_root() {
            chown(home, Some(NOBODY), Some(NOBODY))?;
        }
        Ok(())
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = Command::new(&self.executable);
        command.current_dir(home).arg("pgbouncer.ini");
        if is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        PostgresDatabase { port: ports[0], ..self.database.clone() }.try_ask("SELECT 1").is_ok()
    }
}
