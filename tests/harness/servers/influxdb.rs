//! A real InfluxDB 1, with the database `test`.

use super::executables;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::web::{ask, encoded};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A real InfluxDB 1 server started for a test.
pub struct InfluxDbServer {
    server: ExternalServer<Daemon>,
}

impl InfluxDbServer {
    /// Starts the server.
    #[track_caller]
    pub fn start() -> InfluxDbServer {
        let program = executables::find("influxd", "influxdb").required();
        InfluxDbServer { server: ExternalServer::start(Daemon { program }).unwrap_or_else(|e| panic!("{e:#}")) }
    }

    /// The server's address, such as `127.0.0.1:8086`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.server.port(0))
    }

    /// Runs an InfluxQL statement and returns its rows. Each row begins with its time.
    pub fn query(&self, statement: &str) -> Result<Vec<Vec<Value>>> {
        query(&self.address(), statement)
    }
}

fn query(address: &str, statement: &str) -> Result<Vec<Vec<Value>>> {
    let page = ask(address, "POST", &format!("/query?db=test&q={}", encoded(statement)), &[], "")?;
    ensure!(page.status == 200, "{statement}: {}", page.body);
    let result = &page.json()["results"][0];
    ensure!(result["error"].is_null(), "{statement}: {}", page.body);
    let rows = &result["series"][0]["values"];
    Ok(if rows.is_null() { Vec::new() } else { serde_json::from_value(rows.clone())? })
}

struct Daemon {
    program: PathBuf,
}

impl ServerBinary for Daemon {
    const NAME: &'static str = "influxd";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        // The Debian and upstream builds have different options to turn off usage reports.
        let configuration = format!(
            "reporting-enabled = false\nreporting-disabled = true\nbind-address = '127.0.0.1:{}'\n\
             [meta]\ndir = 'meta'\n\
             [data]\ndir = 'data'\nwal-dir = 'wal'\nquery-log-enabled = false\n\
             [monitor]\nstore-enabled = false\n\
             [http]\nbind-address = '127.0.0.1:{}'\nlog-enabled = false\n",
            ports[1], ports[0]
        );
        Ok(std::fs::write(home.join("influxdb.conf"), configuration)?)
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["-config", "influxdb.conf"]).current_dir(home);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        query(&format!("127.0.0.1:{}", ports[0]), "CREATE DATABASE test").is_ok()
    }
}
