//! A real HDFS: a name node and a data node of Apache Hadoop.

use super::maven;
use super::server::{ExternalServer, ServerBinary};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use anyhow::{Result, ensure};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

const POM: &str = include_str!("hdfs/pom.xml");

/// A real HDFS started for a test.
pub struct HdfsCluster {
    _data_node: ExternalServer<HadoopNode>,
    name_node: ExternalServer<HadoopNode>,
}

impl HdfsCluster {
    /// Starts both nodes.
    #[track_caller]
    pub fn start() -> HdfsCluster {
        let found =
            maven::java().and_then(|java| Ok(HadoopNode { java, jars: maven::jars("hdfs", POM)?, name_node: None }));
        let node = found.required();
        let start = |node| ExternalServer::start(node).unwrap_or_else(|e| panic!("{e:#}"));
        let name_node = start(node.clone());
        HdfsCluster { _data_node: start(HadoopNode { name_node: Some(name_node.port(0)), ..node }), name_node }
    }

    pub fn url(&self, path: &str) -> String {
        format!("hdfs://127.0.0.1:{}/{path}", self.name_node.port(0))
    }

    /// Kills the name node, and starts it again.
    pub fn crash_name_node(&mut self) {
        self.name_node.kill();
        self.name_node.start_again().unwrap_or_else(|e| panic!("{e:#}"));
    }
}

#[derive(Clone)]
struct HadoopNode {
    java: PathBuf,
    jars: PathBuf,
    /// For a data node, the port of its name node.
    name_node: Option<u16>,
}

impl ServerBinary for HadoopNode {
    const NAME: &'static str = "hdfs";
    const PORTS: usize = 4;

    fn prepare(&self, home: &Path, ports: &[u16]) -> Result<()> {
        let address = |port: u16| format!("127.0.0.1:{port}");
        let settings = [
            ("fs.defaultFS", format!("hdfs://{}", address(self.name_node.unwrap_or(ports[0])))),
            ("hadoop.tmp.dir", home.join("data").display().to_string()),
            ("dfs.namenode.http-address", address(ports[1])),
            ("dfs.namenode.safemode.extension", "0".into()),
            ("dfs.namenode.safemode.min.datanodes", "1".into()),
            ("dfs.namenode.datanode.registration.ip-hostname-check", "false".into()),
            ("dfs.datanode.hostname", "127.0.0.1".into()),
            ("dfs.datanode.address", address(ports[0])),
            ("dfs.datanode.ipc.address", address(ports[2])),
            ("dfs.datanode.http.address", address(ports[3])),
            ("dfs.heartbeat.interval", "1".into()),
            ("dfs.replication", "1".into()),
        ];
        let properties =
            settings.map(|(name, value)| format!("<property><name>{name}</name><value>{value}</value></property>"));
        for file in ["core-site.xml", "hdfs-site.xml"] {
            std::fs::write(home.join(file), format!("<configuration>{}</configuration>", properties.concat()))?;
        }
        // The nodes do not start without the directories of their web pages, which are in no jar.
        for pages in ["hdfs", "datanode", "static"] {
            std::fs::create_dir_all(home.join("webapps").join(pages))?;
        }
        if self.name_node.is_none() {
            let formatted = self.command(home, ports).args(["-format", "-force"]).output()?;
            ensure!(formatted.status.success(), "{}", String::from_utf8_lossy(&formatted.stderr));
        }
        Ok(())
    }

    fn command(&self, home: &Path, _: &[u16]) -> Command {
        let class = if self.name_node.is_some() { "datanode.DataNode" } else { "namenode.NameNode" };
        let mut command = maven::small(&self.java, 256);
        command
            .arg("--add-opens=java.base/java.lang=ALL-UNNAMED")
            .arg("-cp")
            .arg(format!(".:{}/*", self.jars.display()));
        command.arg(format!("org.apache.hadoop.hdfs.server.{class}")).current_dir(home);
        command
    }

    fn ready(&self, _: &TestProcess, ports: &[u16]) -> bool {
        TcpStream::connect(("127.0.0.1", ports[0])).is_ok()
    }
}
