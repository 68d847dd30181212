//! A real OpenSearch: one node in a process of its own.

use super::server::{ExternalServer, ServerBinary};
use super::{executables, maven};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::web::{TestHttpResponse, ask};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

const POM: &str = include_str!("opensearch/pom.xml");
const NODE: &str = include_str!("opensearch/Node.java");

/// A real OpenSearch server started for a test.
pub struct OpenSearch {
    server: ExternalServer<Engine>,
}

impl OpenSearch {
    /// Starts the server.
    #[track_caller]
    pub fn start() -> OpenSearch {
        // A JDK is needed, because `java` compiles the source file that starts the node.
        let compiler = executables::find("javac", "Java 25");
        let found = compiler.and_then(|_| maven::java());
        let found = found.and_then(|java| Ok(Engine { java, jars: maven::jars("opensearch", POM)? }));
        let engine = found.required();
        OpenSearch { server: ExternalServer::start(engine).unwrap_or_else(|e| panic!("{e:#}")) }
    }

    /// The server's address, such as `127.0.0.1:9200`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.server.port(0))
    }

    pub fn ask(&self, method: &str, path: &str, body: &str) -> Result<TestHttpResponse> {
        ask(&self.address(), method, path, &[("content-type", "application/json")], body)
    }

    /// All documents of an index by their ids, 10,000 at most.
    pub fn documents(&self, index: &str) -> Result<BTreeMap<String, Value>> {
        self.ask("POST", &format!("/{index}/_refresh"), "")?;
        let page = self.ask("GET", &format!("/{index}/_search?size=10000"), "")?;
        ensure!(page.status == 200, "{page:?}");
        let hits = page.json()["hits"]["hits"].take();
        let hits: Vec<Value> = serde_json::from_value(hits)?;
        Ok(hits
            .into_iter()
            .map(|mut hit| (hit["_id"].as_str().unwrap_or_default().into(), hit["_source"].take()))
            .collect())
    }
}

struct Engine {
    java: PathBuf,
    jars: PathBuf,
}

impl ServerBinary for Engine {
    const NAME: &'static str = "opensearch";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, _: &[u16]) -> Result<()> {
        std::fs::write(home.join("Node.java"), NODE)?;
        Ok(())
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = maven::small(&self.java, 384);
        command.arg("-cp").arg(self.jars.join("*")).arg("Node.java").arg(home);
        command.args(ports.iter().map(u16::to_string)).current_dir(home);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        let page = ask(&format!("127.0.0.1:{}", ports[0]), "GET", "/_cluster/health", &[], "");
        page.is_ok_and(|page| page.status == 200)
    }
}
