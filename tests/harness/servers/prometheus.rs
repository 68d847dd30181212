//! A real Prometheus that scrapes coordinators every second and evaluates rules.

use super::executables;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::web::{encoded, page};
use anyhow::Result;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A real Prometheus server started for a test.
pub struct PrometheusServer {
    server: ExternalServer<Daemon>,
}

impl PrometheusServer {
    /// Starts Prometheus with `scrapes` as its `scrape_configs`.
    #[track_caller]
    pub fn start(scrapes: Value, rules: &str) -> PrometheusServer {
        let program = executables::find("prometheus", "prometheus").required();
        let daemon = Daemon { program, scrapes, rules: rules.into() };
        PrometheusServer { server: ExternalServer::start(daemon).unwrap_or_else(|e| panic!("{e:#}")) }
    }

    /// Runs an instant query and returns its series, each with `metric` and `value`.
    #[track_caller]
    pub fn query(&self, query: &str) -> Vec<Value> {
        let address = format!("127.0.0.1:{}", self.server.port(0));
        let page = page(&address, &format!("/api/v1/query?query={}", encoded(query))).expect("Prometheus answers");
        assert_eq!(page.status, 200, "{query}: {}", page.body);
        page.json()["data"]["result"].as_array().cloned().unwrap_or_default()
    }
}

struct Daemon {
    program: PathBuf,
    scrapes: Value,
    rules: String,
}

impl ServerBinary for Daemon {
    const NAME: &'static str = "prometheus";
    const PORTS: usize = 1;

    fn prepare(&self, home: &Path, _: &[u16]) -> Result<()> {
        let global = json!({ "scrape_interval": "1s", "evaluation_interval": "1s" });
        // Write Prometheus's configuration as JSON, which is valid YAML.
        let config = json!({ "global": global, "scrape_configs": self.scrapes, "rule_files": ["rules.yml"] });
        std::fs::write(home.join("prometheus.yml"), config.to_string())?;
        Ok(std::fs::write(home.join("rules.yml"), &self.rules)?)
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(format!("--web.listen-address=127.0.0.1:{}", ports[0])).current_dir(home);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        page(&format!("127.0.0.1:{}", ports[0]), "/-/ready").is_ok_and(|page| page.status == 200)
    }
}
