//! Flink's own REST clients: the dashboard and the command line. They are downloaded for the tests, and never shipped.

use super::{executables, maven};
use crate::prerequisite::Prerequisite;
use crate::process::dies_with_us;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const POM: &str = include_str!("flink/pom.xml");

/// Apache Flink's own dashboard and command line, for testing the Flink-compatible REST API.
pub struct FlinkClients {
    java: PathBuf,
    jar: PathBuf,
    jars: PathBuf,
}

impl FlinkClients {
    /// Finds the clients.
    #[track_caller]
    pub fn find() -> FlinkClients {
        FlinkClients {
            java: maven::java().required(),
            jar: executables::find("jar", "Java 25").required(),
            jars: maven::jars("flink", POM).required(),
        }
    }

    /// Unpacks the dashboard's files into `directory`, and returns their folder.
    pub fn dashboard(&self, directory: &Path) -> PathBuf {
        let mut unpack = Command::new(&self.jar);
        unpack.arg("xf").arg(self.jars.join("flink-runtime-web-2.3.0.jar")).arg("web").current_dir(directory);
        assert!(unpack.status().expect("jar starts").success(), "the dashboard's jar does not open");
        directory.join("web")
    }

    /// Runs `flink ACTION -m ADDRESS ARGS…`, which must succeed, and returns its output.
    #[track_caller]
    pub fn command(&self, directory: &Path, address: &str, action: &str, args: &[&str]) -> String {
        let done = self.output(directory, address, action, args);
        let printed = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(done.status.success(), "flink {action}: {printed}\n{}", String::from_utf8_lossy(&done.stderr));
        printed
    }

    /// Runs `flink ACTION -m ADDRESS ARGS…`, which must fail, and returns its standard error.
    #[track_caller]
    pub fn failing_command(&self, directory: &Path, address: &str, action: &str, args: &[&str]) -> String {
        let done = self.output(directory, address, action, args);
        assert!(!done.status.success(), "flink {action}: {}", String::from_utf8_lossy(&done.stdout));
        String::from_utf8_lossy(&done.stderr).into_owned()
    }

    fn output(&self, directory: &Path, address: &str, action: &str, args: &[&str]) -> Output {
        std::fs::write(directory.join("config.yaml"), "rest.retry.max-attempts: 1\n")
            .expect("the test's own directory is writable");
        let mut command = maven::small(&self.java, 256);
        command.arg("-cp").arg(self.jars.join("*")).args([
            "org.apache.flink.client.cli.CliFrontend",
            action,
            "-m",
            address,
        ]);
        command.args(args).env("FLINK_CONF_DIR", directory).current_dir(directory);
        dies_with_us(&mut command);
        command.output().expect("java starts")
    }
}
