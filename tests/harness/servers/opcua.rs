//! Independent OPC UA servers: node-opcua and open62541, which a test controls, and asyncua, which only counts.

mod open62541;

pub use open62541::Open62541Server;

use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::fail_as_missing;
use crate::process::TestProcess;
use crate::proxy::LinkProxy;
use crate::wait::{self, PATIENCE};
use anyhow::Result;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A server with the namespace `urn:plant` and the node `Counters/N0`.
pub struct OpcUaServer(ExternalServer<PlcScript>);

struct PlcScript {
    interpreter: String,
    file: &'static str,
    environment: Vec<(String, String)>,
}

impl ServerBinary for PlcScript {
    const NAME: &'static str = "opcua";
    const PORTS: usize = 3;

    fn prepare(&self, _: &Path, _: &[u16]) -> Result<()> {
        Ok(())
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(&self.interpreter);
        command.arg(crate::repository().join("tests/harness/servers/opcua").join(self.file));
        command.arg(home).args(ports.iter().map(u16::to_string));
        command.envs(self.environment.clone()).env("XDG_CONFIG_HOME", home);
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().lines().any(|line| line == "ready")
    }
}

fn find_packages(folder: &str, package: &str) -> String {
    let packages = PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/edgeflow/plc").join(folder);
    if !packages.join(package).exists() {
        fail_as_missing(&format!("{package} is not installed: `sh deploy/setup.sh test-full` installs it"));
    }
    packages.display().to_string()
}

impl OpcUaServer {
    /// Starts node-opcua.
    pub fn start() -> OpcUaServer {
        let environment = vec![("NODE_PATH".into(), find_packages("node/node_modules", "node-opcua"))];
        let script = PlcScript { interpreter: "node".into(), file: "plc.cjs", environment };
        OpcUaServer(ExternalServer::start(script).expect("node-opcua starts"))
    }

    pub fn start_asyncua(mut environment: Vec<(String, String)>) -> OpcUaServer {
        let packages = find_packages("python", "asyncua");
        let interpreter = format!("{packages}/bin/python3");
        environment.push(("PYTHONPATH".into(), packages));

        let script = PlcScript { interpreter, file: "plc.py", environment };
        OpcUaServer(ExternalServer::start(script).expect("asyncua starts"))
    }

    /// Keeps only the certificates, and gives the namespace another index.
    pub fn restart(&mut self) {
        self.0.kill();
        self.0.start_again().expect("the server starts again");
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.0.port(0)).into()
    }

    /// The address at which the command `mutateEvery` changes responses.
    pub fn noisy_address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.0.port(2)).into()
    }

    pub fn start_link(&self) -> LinkProxy {
        LinkProxy::start(self.address(), 0)
    }

    pub fn read_certificate(&self) -> String {
        std::fs::read_to_string(self.0.home().join("server.pem")).expect("the server has a certificate")
    }

    /// The options of a table that connects to `address` with encryption, and gets every change.
    pub fn format_options(&self, address: impl std::fmt::Display) -> String {
        format!(
            "'connector' = 'opcua', 'url' = 'opc.tcp://{address}', 'sampling.interval' = '0 ms',
             'server.cert.pem' = '{}'",
            self.read_certificate()
        )
    }

    /// Runs commands of `plc.cjs`, and returns its statistics.
    pub fn control(&self, commands: Value) -> Value {
        let response =
            crate::web::ask(&format!("127.0.0.1:{}", self.0.port(1)), "POST", "/", &[], &commands.to_string());
        response.unwrap_or_else(|error| panic!("{error}\n{}", self.0.log_tail(30))).json()
    }

    pub fn read_statistics(&self) -> Value {
        self.control(json!({}))
    }

    /// Gives a Double these values, one after another. Creates it if necessary.
    pub fn write_values(&self, path: &str, values: impl IntoIterator<Item = i64>) {
        self.control(json!({"write": [{"path": path, "values": Vec::from_iter(values)}]}));
    }

    #[track_caller]
    pub fn await_statistics(&self, condition: impl Fn(&Value) -> bool) {
        let is_met = wait::until(PATIENCE, || {
            wait::nap(std::time::Duration::from_millis(50));
            condition(&self.read_statistics())
        });
        assert!(is_met, "{}", self.read_statistics());
    }

    /// Waits until a subscription of this node has published, so that its client has stored it.
    #[track_caller]
    pub fn await_subscription(&self, path: &str) {
        self.await_statistics(|it| it["monitored"].as_array().is_some_and(|nodes| nodes.contains(&path.into())));
    }
}
