//! The server `plc.c` on open62541, the library of many small devices.

use crate::prerequisite::fail_as_missing;
use crate::process::TestProcess;
use crate::proxy::LinkProxy;
use crate::servers::server::{ExternalServer, ServerBinary};
use crate::wait::{self, PATIENCE};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::io::Write;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A server with the variable `Tags/N0`.
pub struct Open62541Server(ExternalServer<PlcProgram>);

struct PlcProgram {
    path: PathBuf,
    settings: Vec<(&'static str, u32)>,
}

impl PlcProgram {
    fn is_secure(&self) -> bool {
        self.settings.contains(&("SECURE_ONLY", 1))
    }
}

impl ServerBinary for PlcProgram {
    const NAME: &'static str = "open62541";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, _: &[u16]) -> Result<()> {
        let commands = [
            "req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out server.pem -subj /CN=plc \
             -addext subjectAltName=URI:urn:localhost:open62541",
            "x509 -in server.pem -outform der -out server.der",
            "rsa -in key.pem -outform der -out key.der",
        ];
        for arguments in commands.into_iter().filter(|_| self.is_secure()) {
            let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(home).output()?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        Ok(())
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(home).args(ports.iter().map(u16::to_string));
        command.envs(self.settings.iter().map(|(name, value)| (name, value.to_string())));
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().lines().any(|line| line == "ready")
    }
}

impl Open62541Server {
    /// `settings` are the environment variables of `plc.c`, such as `SECURE_ONLY` and `ITEMS_MAX`.
    pub fn start(settings: &[(&'static str, u32)]) -> Open62541Server {
        let path =
            PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/edgeflow/plc/open62541/plc");
        if !path.exists() {
            fail_as_missing("open62541 is not built: `sh deploy/setup.sh test` builds it");
        }
        Open62541Server(
            ExternalServer::start(PlcProgram { path, settings: settings.into() }).expect("open62541 starts"),
        )
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.0.port(0)).into()
    }

    pub fn start_link(&self) -> LinkProxy {
        LinkProxy::start(self.address(), 0)
    }

    /// The options of a table that connects to `address`, and gets every change of all variables.
    pub fn format_options(&self, address: SocketAddr) -> String {
        let security = if self.0.program().is_secure() {
            let certificate = std::fs::read_to_string(self.0.home().join("server.pem")).expect("it was prepared");
            format!("'server.cert.pem' = '{certificate}'")
        } else {
            "'security' = 'none'".into()
        };
        format!(
            "'connector' = 'opcua', 'url' = 'opc.tcp://{address}', 'sampling.interval' = '0 ms', 'browse' = '*/N*', {security}"
        )
    }

    /// Runs a command of `plc.c`, and returns its statistics.
    pub fn control(&self, command: &str) -> Value {
        let exchange = || -> Result<Value> {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.0.port(1)))?;
            stream.write_all(command.as_bytes())?;
            stream.shutdown(Shutdown::Write)?;
            Ok(serde_json::from_reader(stream)?)
        };
        exchange().unwrap_or_else(|error| panic!("{error}\n{}", self.0.log_tail(30)))
    }

    /// Gives all variables these values, one after another.
    pub fn write_values(&self, values: Range<i64>) {
        self.control(&format!("write {} {}", values.start, values.end));
    }

    #[track_caller]
    pub fn await_items(&self, count: u64) {
        let is_met = wait::until(PATIENCE, || self.control("")["items"].as_u64() >= Some(count));
        assert!(is_met, "{}\n{}", self.control(""), self.0.log_tail(30));
    }
}
