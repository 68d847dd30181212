//! A real Mosquitto broker. It persists sessions and their messages in a file after each change, but only shortly after
//! it has acknowledged the message. So before killing it, a test checks with [`MosquittoServer::has_stored`] that the
//! messages that must survive are in the file; stopping it gracefully loses nothing.

mod client;
mod listener;

pub use client::{TestMqttLogin, TestMqttSession};
pub use listener::{ReceivedMqttMessage, TestMqttSubscriber};

use super::server::{ExternalServer, ServerBinary};
use super::{TestCertificates, executables};
use crate::prerequisite::Prerequisite;
use crate::process::{TestProcess, dies_with_us};
use anyhow::{Context, Result, ensure};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const STORE: &str = "mosquitto.db";

/// Options of a Mosquitto (MQTT) broker for tests. The default allows anonymous clients, has no TLS, and persists
/// undelivered messages without limit.
#[derive(Default)]
pub struct MosquittoOptions {
    /// User names and passwords. If there are any, only these users may connect.
    pub users: Vec<(&'static str, &'static str)>,
    /// The TLS mode of a second port, [`MosquittoServer::tls_port`].
    pub tls: MosquittoTls,
    /// Whether to write the persistence file only at shutdown, for high message rates.
    pub stores_at_end_only: bool,
    /// Whether to keep Mosquitto's default limits on in-flight and queued messages, beyond which it drops messages.
    pub drops: bool,
    /// Extra lines for `mosquitto.conf`.
    pub lines: Vec<String>,
}

/// Whether a test's Mosquitto broker offers TLS, and which sides present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MosquittoTls {
    #[default]
    No,
    /// The client verifies the server's certificate.
    OfServer,
    /// Mutual TLS: the server also verifies the client's certificate.
    OfBoth,
}

/// A real Mosquitto (MQTT) broker started for a test.
pub struct MosquittoServer {
    server: ExternalServer<Broker>,
}

impl MosquittoServer {
    /// Starts the broker.
    #[track_caller]
    pub fn start(options: MosquittoOptions) -> MosquittoServer {
        let broker = Broker::find(options).required();
        let server = ExternalServer::start(broker).unwrap_or_else(|e| panic!("{e:#}"));
        MosquittoServer { server }
    }

    /// The plaintext port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port(0)
    }

    /// The TLS port. The broker listens on it only if [`MosquittoOptions::tls`] is set.
    pub fn tls_port(&self) -> u16 {
        self.server.port(1)
    }

    pub fn certificates(&self) -> Option<&TestCertificates> {
        self.server.program().certificates.as_ref()
    }

    /// Whether an undelivered message with this payload is in the persistence file.
    pub fn has_stored(&self, payload: &[u8]) -> bool {
        let file = std::fs::read(self.server.home().join(STORE)).unwrap_or_default();
        file.windows(payload.len()).any(|bytes| bytes == payload)
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(&mut self) {
        self.server.kill();
    }

    /// Stops the broker with SIGTERM; it persists its state first.
    pub fn stop(&mut self) -> Result<()> {
        self.server.stop()
    }

    /// Restarts the broker with the same port and persistence file.
    pub fn start_again(&mut self) -> Result<()> {
        self.server.start_again()
    }

    pub fn freeze(&self) {
        self.server.freeze();
    }

    pub fn thaw(&self) {
        self.server.thaw();
    }

    /// The broker's log since its last start, with a line for each packet, such as `Sending SUBACK to ID`.
    pub fn said(&self) -> String {
        self.server.said()
    }

    pub fn log_tail(&self, lines: usize) -> String {
        self.server.log_tail(lines)
    }
}

struct Broker {
    program: PathBuf,
    passwords: PathBuf,
    options: MosquittoOptions,
    certificates: Option<TestCertificates>,
}

impl Broker {
    fn find(options: MosquittoOptions) -> Result<Broker, String> {
        let program = executables::find("mosquitto", "mosquitto")?;
        let passwords = executables::find("mosquitto_passwd", "mosquitto")?;
        let certificates = match (options.tls, TestCertificates::lack()) {
            (MosquittoTls::No, _) => None,
            (_, Some(lack)) => return Err(lack),
            (_, None) => Some(TestCertificates::make().expect("openssl makes certificates")),
        };
        Ok(Broker { program, passwords, options, certificates })
    }

    fn configuration(&self, home: &Path, ports: &[u16]) -> String {
        let mut lines = vec![
            format!("listener {} 127.0.0.1", ports[0]),
            format!("allow_anonymous {}", self.options.users.is_empty()),
            "log_dest stderr".to_string(),
            "log_type all".to_string(),
            // When started by root, Mosquitto would switch to a user that cannot write to this directory.
            "user root".to_string(),
            "set_tcp_nodelay true".to_string(),
            "persistence true".to_string(),
            format!("persistence_location {}/", home.display()),
            format!("persistence_file {STORE}"),
        ];
        if !self.options.drops {
            // For Mosquitto, 0 means no limit.
            lines.extend(["max_inflight_messages 0", "max_queued_messages 0"].map(String::from));
        }
        match self.options.stores_at_end_only {
            true => lines.push("autosave_interval 0".to_string()),
            false => lines.extend(["autosave_on_changes true", "autosave_interval 1"].map(String::from)),
        }
        if !self.options.users.is_empty() {
            lines.push(format!("password_file {}", home.join("passwords").display()));
        }
        if let Some(made) = &self.certificates {
            lines.push(format!("listener {} 127.0.0.1", ports[1]));
            lines.push(format!("cafile {}", made.authority().display()));
            lines.push(format!("certfile {}", made.server().display()));
            lines.push(format!("keyfile {}", made.server_key().display()));
            lines.push(format!("require_certificate {}", self.options.tls == MosquittoTls::OfBoth));
        }
        lines.extend(self.options.lines.iter().cloned());
        lines.join("\n") + "\n"
    }
}

impl ServerBinary for Broker {
    const NAME: &'static str = "mosquitto";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        std::fs::write(home.join("mosquitto.conf"), self.configuration(home, ports))?;
        let passwords: String = self.options.users.iter().map(|(user, word)| format!("{user}:{word}\n")).collect();
        if passwords.is_empty() {
            return Ok(());
        }
        std::fs::write(home.join("passwords"), passwords)?;
        let mut command = Command::new(&self.passwords);
        command.args(["-U", "passwords"]).current_dir(home).stdin(Stdio::null());
        dies_with_us(&mut command);
        let done = command.output().context("mosquitto_passwd does not start")?;
        ensure!(done.status.success(), "mosquitto_passwd: {}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        // Mosquitto must log to standard error: its standard output, when redirected to a file, is only flushed at exit.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "exec \"$0\" -c mosquitto.conf 2>&1"]).arg(&self.program).current_dir(home);
        command
    }

    fn ready(&self, process: &TestProcess, ports: &[u16]) -> bool {
        process.said().contains(" running") && TcpStream::connect(("127.0.0.1", ports[0])).is_ok()
    }
}
