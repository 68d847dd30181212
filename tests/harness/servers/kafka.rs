//! A real Apache Kafka: one node that is broker and controller, with transactions. Tests that do not disturb the broker
//! use [`KafkaServer::shared`]; a test that injects faults starts its own. If the machine cannot run Kafka, a test reports
//! that and passes, except in CI. `EDGEFLOW_TEST_KAFKA=host:port` names an external broker to use as the shared one.

mod acl;
mod admin;
mod client;
mod jars;
mod properties;
mod transactions;
mod writer;

pub use acl::{AclPermission, AclResource};
pub use client::{
    ConsumerIsolation, GroupOffset, TestConsumerRecord, TestKafkaClient, TestProducerRecord, TopicRecordCounter,
};
pub use properties::{ADMIN, ADMIN_PASSWORD, KafkaServerOptions};
pub use transactions::TestTransactionalProducer;
pub use writer::IdempotentTopicWriter;

use super::server::{ExternalServer, ServerBinary};
use super::{TestCertificates, maven};
use crate::prerequisite::{Prerequisite, fail_as_missing};
use crate::process::{TestProcess, dies_with_us};
use anyhow::{Context, Result, bail};
use jars::KafkaInstallation;
use rand::RngExt;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

/// All test brokers have this cluster id, so that a client that finds a new broker on a known port does not reject it.
const CLUSTER: &str = "RWRnZUZsb3dUZXN0cy4wMQ";
/// Possible class names of Kafka's storage formatting tool, whose Java package depends on the Kafka version.
const STORAGE_TOOLS: [&str; 2] = ["kafka.tools.StorageTool", "org.apache.kafka.tools.StorageTool"];
/// The same for the tool that sets quotas.
const CONFIG_TOOLS: [&str; 2] = ["org.apache.kafka.tools.ConfigCommand", "kafka.admin.ConfigCommand"];

static SHARED: OnceLock<Result<KafkaServer, String>> = OnceLock::new();

/// A real Kafka broker for tests, with an admin client.
pub struct KafkaServer {
    client: TestKafkaClient,
    /// The broker process; None for an external broker that the tests did not start.
    server: Option<ExternalServer<Broker>>,
}

impl KafkaServer {
    /// The broker shared by all tests of this process, started on first use.
    #[track_caller]
    pub fn shared() -> &'static KafkaServer {
        let shared = SHARED.get_or_init(|| match std::env::var("EDGEFLOW_TEST_KAFKA") {
            Ok(bootstrap) => Ok(KafkaServer { client: TestKafkaClient::new(&bootstrap), server: None }),
            Err(_) => KafkaServer::new(KafkaServerOptions::default()).inspect(|_| {
                // Statics are never dropped, so stop the broker at exit.
                // SAFETY: the function takes no argument, returns nothing and does not unwind.
                unsafe { libc::atexit(end_shared) };
            }),
        });
        shared.as_ref().required()
    }

    /// Starts a private broker, which the caller may disturb.
    #[track_caller]
    pub fn start(options: KafkaServerOptions) -> KafkaServer {
        if std::env::var_os("EDGEFLOW_TEST_KAFKA").is_some() {
            fail_as_missing(
                "the broker of EDGEFLOW_TEST_KAFKA is not ours to break or set up; unset it to have one started",
            );
        }
        KafkaServer::new(options).required()
    }

    /// Returns an error if a prerequisite is missing, and panics if the broker fails to start for another reason.
    fn new(options: KafkaServerOptions) -> Result<KafkaServer, String> {
        let installation = jars::installation()?;
        let certificates = match (options.tls, TestCertificates::lack()) {
            (false, _) => None,
            (true, Some(lack)) => return Err(lack),
            (true, None) => Some(TestCertificates::make().expect("openssl makes certificates")),
        };
        let server =
            ExternalServer::start(Broker { installation, options, certificates }).map_err(|e| format!("{e:#}"));
        let server = match server {
            Err(e) if e.contains("Unrecognized option: --sun-misc-unsafe-memory-access") => {
                return Err(format!("Java is too old, the tests need 25: {e}"));
            }
            server => server.unwrap_or_else(|e| panic!("{e}")),
        };
        let client = server.program().client(server.port(0));
        Ok(KafkaServer { client, server: Some(server) })
    }

    /// The value for a table's `properties.bootstrap.servers`.
    pub fn bootstrap(&self) -> &str {
        self.client.bootstrap()
    }

    /// A Kafka client with admin rights on this broker.
    pub fn client(&self) -> &TestKafkaClient {
        &self.client
    }

    /// The broker's certificates and their authority, if it uses TLS.
    pub fn certificates(&self) -> Option<&TestCertificates> {
        self.server.as_ref().and_then(|server| server.program().certificates.as_ref())
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(&mut self) {
        self.own_mut().kill();
    }

    /// Shuts the broker down gracefully with SIGTERM.
    pub fn stop(&mut self) -> Result<()> {
        self.own_mut().stop()
    }

    /// Restarts the broker with the same port and data, and waits until it responds.
    pub fn start_again(&mut self) -> Result<()> {
        self.own_mut().start_again()
    }

    pub fn freeze(&self) {
        self.own().freeze();
    }

    pub fn thaw(&self) {
        self.own().thaw();
    }

    /// Sets the produce quota in bytes per second, shared by all producers with the same client id.
    pub fn limit_writes(&self, bytes_a_second: u64) -> Result<()> {
        let server = self.own();
        let quota = format!("producer_byte_rate={bytes_a_second}");
        let mut args = vec!["--bootstrap-server", self.bootstrap(), "--alter", "--add-config", quota.as_str()];
        args.extend(["--entity-type", "clients", "--entity-default"]);
        server.program().run_tool(server.home(), &CONFIG_TOOLS, &args).context("writes cannot be limited")
    }

    pub fn log_tail(&self, lines: usize) -> String {
        self.server.as_ref().map(|server| server.log_tail(lines)).unwrap_or_default()
    }

    fn own(&self) -> &ExternalServer<Broker> {
        self.server.as_ref().expect("only a broker that Kafka::start returned is broken")
    }

    fn own_mut(&mut self) -> &mut ExternalServer<Broker> {
        self.server.as_mut().expect("only a broker that Kafka::start returned is broken")
    }
}

/// A name for a topic, a group or a transactional id that no other test or earlier run on the same broker has used.
pub fn unique(name: &str) -> String {
    format!("{name}-{:08x}", rand::rng().random::<u32>())
}

extern "C" fn end_shared() {
    if let Some(Ok(KafkaServer { server: Some(server), .. })) = SHARED.get() {
        server.end_for_good();
    }
}

struct Broker {
    installation: KafkaInstallation,
    options: KafkaServerOptions,
    certificates: Option<TestCertificates>,
}

impl Broker {
    fn client(&self, port: u16) -> TestKafkaClient {
        self.options.client(&format!("127.0.0.1:{port}"), self.certificates.as_ref())
    }

    /// A `java` command tuned for fast startup and 250 MB of memory. The test's own options come last and take precedence.
    fn java(&self, home: &Path) -> Command {
        let mut command = maven::small(&self.installation.java, 384);
        command.args(["-Dorg.slf4j.simpleLogger.logFile=System.out", "-Dorg.slf4j.simpleLogger.showDateTime=true"]);
        command.arg("-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS").args(&self.options.java);
        command.arg("-cp").arg(&self.installation.classpath).current_dir(home);
        command
    }

    /// Runs the first of `classes` that this version of Kafka has. The error is the tool's output.
    fn run_tool(&self, home: &Path, classes: &[&str], args: &[&str]) -> Result<()> {
        let mut said = String::new();
        for class in classes {
            let mut command = self.java(home);
            command.arg(class).args(args).stdin(Stdio::null());
            dies_with_us(&mut command);
            let done = command.output()?;
            if done.status.success() {
                return Ok(());
            }
            said = [done.stdout, done.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
            if !said.contains("find or load main class") {
                break;
            }
        }
        bail!("{said}")
    }
}

impl ServerBinary for Broker {
    const NAME: &'static str = "kafka";
    const PORTS: usize = 2;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let text = properties::server_properties(&self.options, self.certificates.as_ref(), home, [ports[0], ports[1]]);
        std::fs::write(home.join("server.properties"), text)?;
        let logins = self.options.logins();
        let logins: Vec<String> =
            logins.map(|(user, password)| format!("SCRAM-SHA-256=[name={user},password={password}]")).collect();
        let mut args = vec!["format", "-t", CLUSTER, "-c", "server.properties"];
        args.extend(logins.iter().flat_map(|login| ["--add-scram", login.as_str()]));
        self.run_tool(home, &STORAGE_TOOLS, &args).context("its storage could not be formatted")
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let mut command = self.java(home);
        command.args(["kafka.Kafka", "server.properties"]);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        // A starting broker opens its port long before it answers requests, so check both. Check the port first, or the
        // client would log connection errors.
        TcpStream::connect(("127.0.0.1", ports[0])).is_ok() && self.client(ports[0]).answers(Duration::from_secs(3))
    }
}
