//! A real RabbitMQ with its MQTT plugin, and an Erlang port mapper of its own. Both listen only on loopback addresses.

use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::{TestProcess, search_path};
use anyhow::Result;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Larger packets are refused.
pub const PACKET_BYTES_MAX: usize = 10_000;

/// A RabbitMQ broker started for a test. It accepts anonymous clients.
pub struct RabbitMqServer {
    server: ExternalServer<RabbitMq>,
    _port_mapper: ExternalServer<PortMapper>,
}

impl RabbitMqServer {
    #[track_caller]
    pub fn start() -> RabbitMqServer {
        let prefix = std::env::home_dir().map(|home| home.join(".cache/edgeflow/rabbitmq"));
        let lack = "RabbitMQ from conda-forge is not installed: install micromamba, and run `sh deploy/setup.sh test`";
        let prefix = prefix.filter(|prefix| prefix.join("bin/epmd").is_file()).ok_or(lack.to_owned()).required();

        let port_mapper =
            ExternalServer::start(PortMapper(prefix.join("bin/epmd"))).unwrap_or_else(|e| panic!("{e:#}"));
        let binary = RabbitMq { prefix, mapper_port: port_mapper.port(0) };
        let server = ExternalServer::start(binary).unwrap_or_else(|e| panic!("{e:#}"));
        RabbitMqServer { server, _port_mapper: port_mapper }
    }

    /// The MQTT port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port(0)
    }

    /// The broker's log, with a line for each packet of a client, such as `Received a SUBSCRIBE`.
    pub fn said(&self) -> String {
        self.server.said()
    }
}

struct PortMapper(PathBuf);

impl ServerBinary for PortMapper {
    const NAME: &'static str = "epmd";
    const PORTS: usize = 1;

    fn prepare(&self, _: &Path, _: &[u16]) -> Result<()> {
        Ok(())
    }

    fn command(&self, _: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(&self.0);
        command.args(["-address", "127.0.0.1", "-port", &ports[0].to_string()]);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        TcpStream::connect(("127.0.0.1", ports[0])).is_ok()
    }
}

struct RabbitMq {
    prefix: PathBuf,
    mapper_port: u16,
}

impl ServerBinary for RabbitMq {
    const NAME: &'static str = "rabbitmq";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let settings = format!(
            "listeners.tcp = none\nmqtt.listeners.tcp.1 = 127.0.0.1:{}\ndistribution.listener.interface = 127.0.0.1\n\
             mqtt.max_packet_size_authenticated = {PACKET_BYTES_MAX}\nmqtt.max_packet_size_unauthenticated = {PACKET_BYTES_MAX}\n\
             log.console = true\nlog.console.level = debug\nlog.file = false\n",
            ports[0]
        );
        std::fs::write(home.join("rabbitmq.conf"), settings)?;
        Ok(std::fs::write(home.join("plugins"), "[rabbitmq_mqtt].\n")?)
    }

    fn command(&self, home: &Path, ports: &[u16]) -> Command {
        let mut command = Command::new(self.prefix.join("lib/rabbitmq/sbin/rabbitmq-server"));
        command.current_dir(home).env("HOME", home);
        command.env("PATH", format!("{}:{}", self.prefix.join("bin").display(), search_path()));
        // With this, the script replaces itself with the server instead of starting a child.
        command.env("RUNNING_UNDER_SYSTEMD", "true");

        command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", self.mapper_port.to_string());
        command.env("ERL_FLAGS", "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +S 2");
        command.env("RABBITMQ_NODENAME", "rabbit@localhost").env("RABBITMQ_DIST_PORT", ports[1].to_string());
        for (variable, name) in [
            ("CONFIG_FILE", "rabbitmq.conf"),
            ("ENABLED_PLUGINS_FILE", "plugins"),
            ("MNESIA_BASE", "data"),
            ("LOG_BASE", "log"),
        ] {
            command.env(format!("RABBITMQ_{variable}"), home.join(name));
        }
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().contains("Time to start RabbitMQ")
    }
}
