//! Measures the network traffic of an idle site: a cloud and a site on two separate hosts, over TLS, with a job that
//! gets no input. The bytes are counted on the site's host and include TLS, TCP and IP headers. Needs root.

use crate::serve::program;
use anyhow::{Context, Result, anyhow, ensure};
use ef_tests::netns::NamespaceNetwork;
use ef_tests::process::{TestHost, TestProcess};
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);
/// Time to wait before measuring, so that the first checkpoints and the remaining handshakes finish.
const SETTLES: Duration = Duration::from_secs(60);
const MONTH_SECONDS: f64 = 30.0 * 86_400.0;

/// Returns the bytes that an idle edge site exchanges with the cloud in `seconds`. `outputs` is the number of cloud
/// tables that the site's job writes; 0 means no job.
pub fn measure(scratch: &Path, outputs: usize, seconds: u64) -> Result<u64> {
    let net = NamespaceNetwork::new(2).map_err(|lack| anyhow!(lack))?;
    let [cloud, site] = [0, 1].map(|host| net.host(host));
    let homes = [scratch.join("cloud"), scratch.join("site")];
    for home in &homes {
        std::fs::create_dir_all(home.join("in"))?;
    }

    let grpc = format!("{}:7070", cloud.ip);
    let http = format!("{}:7071", cloud.ip);
    let _cloud = serve(&cloud, &homes[0], &["--listen", &grpc, "--http", &http])?;
    let owner = homes[0].join("data").display().to_string();
    let above = |args: &[&str]| -> Result<String> {
        let mut efctl = cloud.command(&program()?);
        efctl.args(args).current_dir(&homes[0]).env("HOME", &homes[0]).env("EFCTL_COORDINATOR", &owner);
        let done = efctl.output()?;
        ensure!(done.status.success(), "efctl {}: {}", args.join(" "), String::from_utf8_lossy(&done.stderr));
        Ok(String::from_utf8(done.stdout)?)
    };

    let token = above(&["token", "create", "--role", "site"])?;
    let _site = serve(&site, &homes[1], &["--parent", &grpc, "--join", token.trim(), "--site", "plant-a/line-1"])?;
    if outputs > 0 {
        std::fs::write(homes[0].join("job.sql"), silent_job(&homes[1].join("in"), outputs)?)?;
        above(&["submit", "job.sql"])?;
    }

    let mut runs = false;
    for _ in 0..PATIENCE.as_secs() {
        let sites: Value = serde_json::from_str(&above(&["get", "sites", "-o", "json"])?)?;
        let running = sites[0]["jobs"].as_array().is_some_and(|jobs| jobs.iter().all(|job| job["state"] == "RUNNING"));
        runs = sites[0]["state"] == "CONNECTED" && running && (outputs == 0 || sites[0]["jobs"][0].is_object());
        if runs {
            break;
        }
        std::thread::sleep(Duration::from_secs(1));
    }

    ensure!(runs, "the site does not run the job");
    std::thread::sleep(SETTLES);
    let before = passed(&site)?;
    std::thread::sleep(Duration::from_secs(seconds));
    Ok(passed(&site)? - before)
}

pub fn megabytes_a_month(bytes: u64, seconds: u64) -> f64 {
    bytes as f64 / seconds as f64 * MONTH_SECONDS / 1e6
}

fn serve(host: &TestHost, home: &Path, flags: &[&str]) -> Result<TestProcess> {
    let mut command = host.command(&program()?);
    command.args(["serve", "--data-dir", "data", "--slots", "16", "--memory", "128mb"]).args(flags);
    command.current_dir(home).env("HOME", home);
    let mut process = TestProcess::start("serve", command, home)?;
    process.ready(PATIENCE)?;
    Ok(process)
}

/// Returns the SQL of a job that never gets input: its source watches a directory that stays empty.
fn silent_job(input: &Path, outputs: usize) -> Result<String> {
    let mut sql = format!(
        "CREATE TABLE readings (pump STRING, ts TIMESTAMP(3), v DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '1 s',
           'tier' = 'gateway');\n",
        input.display()
    );

    for output in 0..outputs {
        writeln!(
            sql,
            "CREATE TABLE kept{output} (pump STRING, v DOUBLE) WITH ('connector' = 'blackhole');
             INSERT INTO kept{output} SELECT pump, v FROM readings WHERE v > {output};"
        )?;
    }
    Ok(sql)
}

/// Bytes sent and received, as counted by the host's IP layer. The interface counters would also include ARP traffic.
fn passed(host: &TestHost) -> Result<u64> {
    let shown = host.command(Path::new("cat")).arg("/proc/net/netstat").output()?;
    let text = String::from_utf8(shown.stdout)?;
    let mut lines = text.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let (names, numbers) = lines.next().zip(lines.next()).context("the kernel has no IP byte counters")?;
    let of = |name: &str| {
        let number = names.split_whitespace().zip(numbers.split_whitespace()).find(|(of, _)| *of == name);
        anyhow::Ok(number.with_context(|| format!("the kernel does not count {name}"))?.1.parse::<u64>()?)
    };
    Ok(of("InOctets")? + of("OutOctets")?)
}
