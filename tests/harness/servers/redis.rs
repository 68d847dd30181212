//! A real Redis, and a minimal client for checks.

use super::server::{ExternalServer, ServerBinary};
use super::{TestCertificates, executables};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Options of a Redis server for tests. The default has no password, no TLS and no persistence.
#[derive(Default)]
pub struct TestRedisOptions {
    pub password: Option<&'static str>,
    /// Whether to listen with TLS on a second port, [`TestRedisServer::tls_port`].
    pub tls: bool,
    /// Whether each write is synced to disk before its reply (`appendonly`, `appendfsync always`), so that it survives a kill.
    pub durable: bool,
    /// Extra lines for the configuration file.
    pub lines: Vec<String>,
}

/// A real Redis server started for a test.
pub struct TestRedisServer {
    server: ExternalServer<RedisBinary>,
}

impl TestRedisServer {
    /// Starts the server.
    #[track_caller]
    pub fn start(options: TestRedisOptions) -> TestRedisServer {
        let store = RedisBinary::find(options).required();
        let server = ExternalServer::start(store).unwrap_or_else(|e| panic!("{e:#}"));
        TestRedisServer { server }
    }

    /// The plaintext port on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.server.port(0)
    }

    /// The TLS port. The server listens on it only if [`TestRedisOptions::tls`] is set.
    pub fn tls_port(&self) -> u16 {
        self.server.port(1)
    }

    pub fn certificates(&self) -> Option<&TestCertificates> {
        self.server.program().certificates.as_ref()
    }

    /// Opens an authenticated connection.
    pub fn connect(&self) -> Result<TestRedisConnection> {
        let mut connection = TestRedisConnection::open(self.port())?;
        if let Some(password) = self.server.program().options.password {
            connection.ask(&["AUTH", password])?;
        }
        Ok(connection)
    }

    /// Runs one command on a new connection.
    pub fn ask(&self, words: &[&str]) -> Result<RespReply> {
        self.connect()?.ask(words)
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.server.kill();
    }

    /// Stops the server with SIGTERM.
    pub fn stop(&mut self) -> Result<()> {
        self.server.stop()
    }

    /// Restarts the server with the same port and its persisted data.
    pub fn start_again(&mut self) -> Result<()> {
        self.server.start_again()
    }

    pub fn freeze(&self) {
        self.server.freeze();
    }

    pub fn thaw(&self) {
        self.server.thaw();
    }

    pub fn log_tail(&self, lines: usize) -> String {
        self.server.log_tail(lines)
    }
}

/// A reply of the Redis server (RESP 2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RespReply {
    /// A simple string, such as `OK`.
    Status(String),
    Number(i64),
    /// A bulk string, which is UTF-8 in all tests.
    Text(String),
    Nil,
    List(Vec<RespReply>),
}

impl RespReply {
    #[track_caller]
    pub fn text(self) -> String {
        match self {
            RespReply::Text(text) => text,
            other => panic!("{other:?} is no text"),
        }
    }

    #[track_caller]
    pub fn list(self) -> Vec<RespReply> {
        match self {
            RespReply::List(items) => items,
            other => panic!("{other:?} is no list"),
        }
    }
}

/// A blocking connection on which a test sends commands to a Redis server.
pub struct TestRedisConnection(BufReader<TcpStream>);

impl TestRedisConnection {
    fn open(port: u16) -> Result<TestRedisConnection> {
        let socket = TcpStream::connect(("127.0.0.1", port))?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(TestRedisConnection(BufReader::new(socket)))
    }

    /// Runs one command, such as `["SET", "key", "value"]`. An error reply is returned as an error.
    pub fn ask(&mut self, words: &[&str]) -> Result<RespReply> {
        let mut request = format!("*{}\r\n", words.len());
        words.iter().for_each(|word| request += &format!("${}\r\n{word}\r\n", word.len()));
        self.0.get_mut().write_all(request.as_bytes())?;
        self.hear().with_context(|| format!("redis, asked for {}", words.first().unwrap_or(&"nothing")))
    }

    /// Reads the next reply; for a subscriber, the next message.
    pub fn hear(&mut self) -> Result<RespReply> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let Some(rest) = line.strip_suffix("\r\n").and_then(|line| line.get(1..)) else { bail!("it hung up") };
        Ok(match line.as_bytes()[0] {
            b'+' => RespReply::Status(rest.to_string()),
            b'-' => bail!("{rest}"),
            b':' => RespReply::Number(rest.parse()?),
            b'$' | b'*' if rest == "-1" => RespReply::Nil,
            b'$' => {
                // Read the string and its CRLF.
                let mut bytes = vec![0; rest.parse::<usize>()? + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                RespReply::Text(String::from_utf8(bytes)?)
            }
            b'*' => RespReply::List((0..rest.parse()?).map(|_| self.hear()).collect::<Result<_>>()?),
            _ => bail!("no answer of RESP 2: {line}"),
        })
    }
}

struct RedisBinary {
    program: PathBuf,
    options: TestRedisOptions,
    certificates: Option<TestCertificates>,
}

impl RedisBinary {
    fn find(options: TestRedisOptions) -> Result<RedisBinary, String> {
        let program = executables::find("redis-server", "redis-server")?;
        let certificates = match (options.tls, TestCertificates::lack()) {
            (false, _) => None,
            (true, Some(lack)) => return Err(lack),
            (true, None) => Some(TestCertificates::make().expect("openssl makes certificates")),
        };
        Ok(RedisBinary { program, options, certificates })
    }

    fn configuration(&self, home: &Path, ports: &[u16]) -> String {
        let mut lines = vec![
            format!("port {}", ports[0]),
            "bind 127.0.0.1".to_string(),
            "daemonize no".to_string(),
            format!("dir {}", home.display()),
            "save \"\"".to_string(),
        ];
        if self.options.durable {
            lines.extend(["appendonly yes", "appendfsync always"].map(String::from));
        }
        if let Some(password) = self.options.password {
            lines.push(format!("requirepass {password}"));
        }
        if let Some(made) = &self.certificates {
            lines.push(format!("tls-port {}", ports[1]));
            lines.push(format!("tls-ca-cert-file {}", made.authority().display()));
            lines.push(format!("tls-cert-file {}", made.server().display()));
            lines.push(format!("tls-key-file {}", made.server_key().display()));
            lines.push("tls-auth-clients optional".to_string());
        }
        lines.extend(self.options.lines.iter().cloned());
        lines.join("\n") + "\n"
    }
}

impl ServerBinary for RedisBinary {
    const NAME: &'static str = "redis";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        Ok(std::fs::write(home.join("redis.conf"), self.configuration(home, ports))?)
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("redis.conf").current_dir(home);
        command
    }

    fn ready(&self, process: &TestProcess, _: &[u16]) -> bool {
        process.said().contains("Ready to accept connections")
    }
}
