//! Runs eKuiper with the query of [`crate::sql::pump`], from MQTT to MQTT. It listens on loopback only.
//!
//! It uses its cheapest settings: windows are aggregated incrementally and checkpoints are off, so it acknowledges
//! messages that are not on disk.

use crate::mqtt::free_port;
use anyhow::{Context, Result, ensure};
use ef_tests::process::TestProcess;
use ef_tests::wait;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);

/// A running eKuiper server, the edge stream processor that the benchmarks compare with.
pub struct KuiperProcess {
    pub process: TestProcess,
    /// Size of eKuiper's server binary, `kuiperd`.
    pub program_bytes: u64,
    port: u16,
}

impl KuiperProcess {
    /// Starts eKuiper. `built` contains `kuiperd` and `etc`, like its source tree after a build; both are copied to `home`.
    pub fn start(built: &Path, home: &Path, broker_port: u16) -> Result<KuiperProcess> {
        for folder in ["bin", "data", "log", "plugins"] {
            std::fs::create_dir_all(home.join(folder))?;
        }

        let program = home.join("bin/kuiperd");
        let program_bytes = std::fs::copy(built.join("kuiperd"), &program).context("no `kuiperd` in --ekuiper")?;
        ensure!(
            Command::new("cp").arg("-r").arg(built.join("etc")).arg(home).status()?.success(),
            "no `etc` in --ekuiper"
        );

        let port = free_port()?;
        let mut command = Command::new(program);
        command.current_dir(home).env("KuiperBaseKey", home);
        for (key, value) in [
            ("KUIPER__BASIC__IP", "127.0.0.1"),
            ("KUIPER__BASIC__PORT", &free_port()?.to_string()),
            ("KUIPER__BASIC__RESTIP", "127.0.0.1"),
            ("KUIPER__BASIC__RESTPORT", &port.to_string()),
            ("KUIPER__BASIC__PPROF", "false"),
            ("KUIPER__SOURCE__HTTPSERVERIP", "127.0.0.1"),
            ("KUIPER__SOURCE__HTTPSERVERPORT", &free_port()?.to_string()),
            ("MQTT_SOURCE__DEFAULT__SERVER", &format!("tcp://127.0.0.1:{broker_port}")),
        ] {
            command.env(key, value);
        }

        let kuiper = KuiperProcess { process: TestProcess::start("kuiperd", command, home)?, program_bytes, port };
        let answers = wait::until(PATIENCE, || kuiper.ask("GET /rules", &Value::Null).is_ok());
        ensure!(answers, "eKuiper does not answer\n{}", kuiper.process.tail(10));
        let stream = r#"CREATE STREAM sensor (device_id STRING, ts BIGINT, temperature FLOAT, vibration FLOAT, pressure FLOAT)
            WITH (DATASOURCE = "sensors/#", FORMAT = "json", TIMESTAMP = "ts")"#;
        kuiper.ask("POST /streams", &json!({ "sql": stream }))?;

        let rule = json!({
            "id": "pump",
            "sql": "SELECT device_id, window_start() AS window_start, count(*) AS n, avg(temperature) AS mean,
                    max(temperature) AS third FROM sensor WHERE temperature >= 0 AND temperature <= 100
                    GROUP BY device_id, TUMBLINGWINDOW(ss, 5)",
            "actions": [{ "mqtt": {
                "server": format!("tcp://127.0.0.1:{broker_port}"), "topic": "results", "qos": 1, "sendSingle": true,
            } }],
            "options": {
                "isEventTime": true, "lateTolerance": "2s", "disableBufferFullDiscard": true,
                "planOptimizeStrategy": { "enableIncrementalWindow": true },
            },
        });

        kuiper.ask("POST /rules", &rule)?;
        Ok(kuiper)
    }

    /// Returns how many messages the eKuiper rule (its query) has read and how many rows it has written.
    pub fn rows(&self) -> Result<(u64, u64)> {
        let status: Value = serde_json::from_str(&self.ask("GET /rules/pump/status", &Value::Null)?)?;
        let total = |kind: &str| {
            let mut all = status.as_object().into_iter().flatten();
            let found = all.find(|(key, _)| key.starts_with(kind) && key.ends_with("records_in_total"));
            found.and_then(|(_, count)| count.as_u64()).with_context(|| format!("no count of `{kind}` in {status}"))
        };
        Ok((total("source_")?, total("sink_")?))
    }

    /// Sends an HTTP request to eKuiper and returns the body of a successful response.
    fn ask(&self, request: &str, body: &Value) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        let body = body.to_string();
        let mut answer = String::new();
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
        stream.read_to_string(&mut answer)?;
        ensure!(answer.starts_with("HTTP/1.0 2"), "{request}: {answer}");
        Ok(answer.split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
    }
}
