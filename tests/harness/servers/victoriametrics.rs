//! A real VictoriaMetrics that stores one sample per series and timestamp.

use super::executables;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::table::{JsonRow, objects};
use crate::web::{encoded, page};
use anyhow::{Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A real VictoriaMetrics server started for a test.
pub struct VictoriaMetrics {
    server: ExternalServer<Daemon>,
}

impl VictoriaMetrics {
    /// Starts the server.
    #[track_caller]
    pub fn start() -> VictoriaMetrics {
        let found = executables::find("victoria-metrics", "victoria-metrics");
        let program = found.required();
        VictoriaMetrics { server: ExternalServer::start(Daemon { program }).unwrap_or_else(|e| panic!("{e:#}")) }
    }

    /// The server's address, such as `127.0.0.1:8428`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.server.port(0))
    }

    /// The series that a selector matches, each with `metric`, `values` and `timestamps`.
    pub fn series(&self, selector: &str) -> Result<Vec<JsonRow>> {
        page(&self.address(), "/internal/force_flush")?;
        let page = page(&self.address(), &format!("/api/v1/export?match[]={}", encoded(selector)))?;
        ensure!(page.status == 200, "{selector}: {}", page.body);
        Ok(objects(&page.body))
    }
}

struct Daemon {
    program: PathBuf,
}

impl ServerBinary for Daemon {
    const NAME: &'static str = "victoria-metrics";
    const PORTS: usize = 1;

    fn prepare(&self, _: &Path, _: &[u16]) -> Result<()> {
        Ok(())
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(format!("-httpListenAddr=127.0.0.1:{}", ports[0])).current_dir(home);
        command.args(["-storageDataPath=data", "-retentionPeriod=100y", "-dedup.minScrapeInterval=1ms"]);
        command.arg("-memory.allowedBytes=256MB");
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        page(&format!("127.0.0.1:{}", ports[0]), "/health").is_ok_and(|page| page.status == 200)
    }
}
