//! Modbus devices: pymodbus as an independent implementation, and a mock that misbehaves on demand.

mod mock;

pub use mock::{MockModbusDevice, MockModbusReply, MockModbusRequest, ModbusTransport};

use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::fail_as_missing;
use crate::process::TestProcess;
use anyhow::Result;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Serves the same fixed registers over all transports.
pub struct PymodbusServer(ExternalServer<PymodbusScript>);

struct PymodbusScript {
    packages: PathBuf,
}

impl ServerBinary for PymodbusScript {
    const NAME: &'static str = "pymodbus";
    const PORTS: usize = 2;

    fn prepare(&self, _: &Path, _: &[u16]) -> Result<()> {
        Ok(())
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new("python3");
        command.arg(crate::repository().join("tests/harness/servers/modbus/device.py"));
        command.arg(home).args(ports.iter().map(u16::to_string)).env("PYTHONPATH", &self.packages);
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().contains("ready")
    }
}

impl PymodbusServer {
    pub fn start() -> PymodbusServer {
        let packages = PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/edgeflow/plc/python");
        if !packages.join("pymodbus").exists() {
            fail_as_missing("pymodbus is not installed: `sh deploy/setup.sh test-full` installs it");
        }
        PymodbusServer(ExternalServer::start(PymodbusScript { packages }).expect("pymodbus starts"))
    }

    pub fn tcp_port(&self) -> u16 {
        self.0.port(0)
    }

    pub fn format_url(&self, transport: ModbusTransport) -> String {
        match transport {
            ModbusTransport::Tcp => format!("tcp://127.0.0.1:{}", self.tcp_port()),
            ModbusTransport::RtuOverTcp => format!("rtu+tcp://127.0.0.1:{}", self.0.port(1)),
            ModbusTransport::Serial => format!("rtu://{}/port?parity=none", self.0.home().display()),
        }
    }

    /// Objects with a SQL `type`, a `register`, a byte `order`, and the `value` that pymodbus decodes there.
    pub fn list_values(&self) -> Vec<Value> {
        serde_json::from_value(crate::table::json(&self.0.home().join("values.json"))).expect("a list")
    }
}
