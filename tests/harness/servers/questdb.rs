//! A real QuestDB, which accepts the line protocol over HTTP and can be queried with SQL.

use super::maven;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::web::{ask, encoded};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

const POM: &str = include_str!("questdb/pom.xml");

/// A real QuestDB server started for a test.
pub struct QuestDb {
    server: ExternalServer<Database>,
}

impl QuestDb {
    /// Starts the server.
    #[track_caller]
    pub fn start() -> QuestDb {
        let found = maven::java().and_then(|java| Ok(Database { java, jars: maven::jars("questdb", POM)? }));
        let database = found.required();
        QuestDb { server: ExternalServer::start(database).unwrap_or_else(|e| panic!("{e:#}")) }
    }

    /// The server's address, such as `127.0.0.1:9000`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.server.port(0))
    }

    /// Runs a statement and returns its rows.
    pub fn query(&self, sql: &str) -> Result<Vec<Vec<Value>>> {
        query(&self.address(), sql)
    }
}

fn query(address: &str, sql: &str) -> Result<Vec<Vec<Value>>> {
    let page = ask(address, "GET", &format!("/exec?query={}", encoded(sql)), &[], "")?;
    ensure!(page.status == 200, "{sql}: {}", page.body);
    let rows = page.json()["dataset"].take();
    Ok(if rows.is_null() { Vec::new() } else { serde_json::from_value(rows)? })
}

struct Database {
    java: PathBuf,
    jars: PathBuf,
}

impl ServerBinary for Database {
    const NAME: &'static str = "questdb";
    const PORTS: usize = 1;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let lines = [
            &format!("http.bind.to=127.0.0.1:{}", ports[0]),
            "http.min.enabled=false",
            "pg.enabled=false",
            "line.tcp.enabled=false",
            "telemetry.enabled=false",
            "shared.worker.count=1",
        ];
        std::fs::create_dir_all(home.join("conf"))?;
        std::fs::write(home.join("conf/server.conf"), lines.join("\n"))?;
        Ok(())
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = maven::small(&self.java, 256);
        command.arg("--enable-native-access=io.questdb");
        command.arg("-p").arg(&self.jars).args(["-m", "io.questdb/io.questdb.ServerMain", "-n", "-d"]);
        command.arg(home).current_dir(home);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        query(&format!("127.0.0.1:{}", ports[0]), "SELECT 1").is_ok()
    }
}
