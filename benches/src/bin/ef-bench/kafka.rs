//! `ef-bench kafka [--rows N] [--flink] [--latency SECONDS]`: reads JSON from Kafka, filters, aggregates 5 s windows
//! and writes back to Kafka exactly once, with `efctl run -p 2` over three partitions of an Apache Kafka broker that it
//! starts. With `--flink`, Flink (`benches/flink`) runs the same SQL on the same broker and input, and the results are
//! compared. Prints a JSON line per engine: rows per CPU second of the engine's process, including startup (Flink's
//! startup is excluded), and peak RSS. `--latency` measures, at a steady input rate, the time from the completion of a
//! checkpoint until a `read_committed` consumer has seen its last row.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use anyhow::{Context, Result, bail, ensure};
use ef_benches::flink;
use ef_benches::process::{self, JobResourceUsage};
use ef_tests::servers::kafka::{
    ConsumerIsolation, KafkaServer, KafkaServerOptions, TestKafkaClient, TestProducerRecord, unique,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

#[derive(clap::Args)]
pub struct Args {
    #[arg(long, default_value_t = 5_000_000)]
    rows: u64,
    /// Also run Flink; Maven downloads it on first use
    #[arg(long)]
    flink: bool,
    /// Measure commit latency for this many seconds instead of throughput
    #[arg(long)]
    latency: Option<u64>,
    /// Input rows per second while commit latency is measured
    #[arg(long, default_value_t = 50_000)]
    rate: u64,
    /// Number of runs of each engine; the engines alternate
    #[arg(long, default_value_t = 1)]
    runs: u32,
}

const PARTITIONS: u32 = 3;
const DEVICES: u64 = 1000;
/// Number of generated rows per second of event time.
const ROWS_A_SECOND: u64 = 10_000;
const JITTER_MS: u64 = 1000;
const BASE_MS: i64 = ef_tests::events::BASE_MS;
/// Number of rows that are generated at a time.
const CHUNK: u64 = 200_000;

pub fn run(args: Args) -> Result<()> {
    let java = vec!["-Xms1g", "-Xmx1g", "-XX:TieredStopAtLevel=4", "-XX:-UseSerialGC", "-XX:+UseParallelGC"];
    let kafka = KafkaServer::start(KafkaServerOptions { java, ..KafkaServerOptions::default() });
    let client = kafka.client();
    if let Some(seconds) = args.latency {
        println!("{}", latency(client, Duration::from_secs(seconds), args.rate)?);
        return Ok(());
    }

    let input = topic(client, "input")?;
    for from in (0..args.rows).step_by(CHUNK as usize) {
        client.produce(&input, &rows(from..args.rows.min(from + CHUNK)))?;
    }

    for _ in 0..args.runs {
        let output = topic(client, "edgeflow")?;
        let ours = edgeflow(client, &input, &output, args.rows)?;
        println!("{ours}");
        if args.flink {
            let other = topic(client, "flink")?;
            let theirs = of_flink(client, &input, &other)?;
            println!("{theirs}");
            ensure!(windows(client, &output)? == windows(client, &other)?, "the results differ");
            let speed = |line: &Value| line["rows_per_cpu_second"].as_f64().context("every line has it");
            println!(
                "{}",
                json!({"workload": "kafka", "same_results": true, "ratio": speed(&ours)? / speed(&theirs)?})
            );
        }
    }
    Ok(())
}

fn topic(client: &TestKafkaClient, name: &str) -> Result<String> {
    let topic = unique(name);
    client.create_topic(&topic, PARTITIONS as i32, &[])?;
    Ok(topic)
}

/// Generates rows deterministically from their numbers. One value in ten is out of range; timestamps are out of order
/// by less than a second.
fn rows(numbers: std::ops::Range<u64>) -> Vec<TestProducerRecord> {
    let row = |n: u64| {
        let mut random = (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        random = (random ^ random >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        random ^= random >> 32;
        let device = random % DEVICES;
        let value = ((random >> 10) % 11_111) as f64 / 100.0;
        let late = (random >> 30) % JITTER_MS;
        let ts = ef_tests::events::timestamp(BASE_MS + (n * 1000 / ROWS_A_SECOND) as i64 - late as i64);
        let text = format!(r#"{{"device_id":"dev-{device}","ts":"{ts}","value":{value}}}"#);
        TestProducerRecord::new(text).partition((device % u64::from(PARTITIONS)) as i32)
    };
    numbers.map(row).collect()
}

/// The SQL that both EdgeFlow and Flink run, without the options that only Flink needs.
fn sql() -> Result<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/job.sql");
    let sql = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    let ours = |line: &&str| !line.trim_start().starts_with("'scan.watermark.alignment.");
    Ok(sql.lines().filter(ours).collect::<Vec<_>>().join("\n"))
}

fn start(client: &TestKafkaClient, work: &Path, sql: &str, input: &str, output: &str) -> Result<Child> {
    let efctl = std::env::current_exe()?.with_file_name("efctl");
    std::fs::write(work.join("job.sql"), sql)?;
    let mut command = Command::new(&efctl);
    command.args(["run", "job.sql", "--quiet", "-p", "2", "--state-dir", "state"]).current_dir(work);
    for (name, value) in [("BOOTSTRAP", client.bootstrap()), ("IN_TOPIC", input), ("OUT_TOPIC", output)] {
        command.arg("-D").arg(format!("{name}={value}"));
    }
    command.stdin(Stdio::null()).spawn().with_context(|| efctl.display().to_string())
}

fn edgeflow(client: &TestKafkaClient, input: &str, output: &str, rows: u64) -> Result<Value> {
    let work = tempfile::tempdir()?;
    let sql = format!("SET 'execution.checkpointing.interval' = '1 s';\n{}", sql()?);
    let JobResourceUsage { cpu, elapsed, rss_mb, .. } =
        process::wait(start(client, work.path(), &sql, input, output)?)?;
    Ok(line("edgeflow", rows, cpu, elapsed, rss_mb))
}

fn line(engine: &str, rows: u64, cpu: f64, elapsed: f64, rss_mb: u64) -> Value {
    json!({
        "workload": "kafka",
        "engine": engine,
        "rows": rows,
        "rows_per_cpu_second": (rows as f64 / cpu).round(),
        "cpu_seconds_per_million_rows": (cpu / rows as f64 * 1e9).round() / 1e3,
        "elapsed_seconds": (elapsed * 1e2).round() / 1e2,
        "peak_rss_mb": rss_mb,
    })
}

fn of_flink(client: &TestKafkaClient, input: &str, output: &str) -> Result<Value> {
    let job = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/job.sql");
    let variables = [("BOOTSTRAP", client.bootstrap()), ("IN_TOPIC", input), ("OUT_TOPIC", output)];
    let JobResourceUsage { rows, cpu, elapsed, rss_mb } =
        flink::run(&job, &variables.map(|(name, value)| (name, value.into())))?;
    Ok(line("flink", rows, cpu, elapsed, rss_mb))
}

/// Reads the job's results from a Kafka topic: for each device and window, the count, mean and standard deviation (the
/// last two to nine decimal places).
fn windows(client: &TestKafkaClient, topic: &str) -> Result<BTreeMap<(String, String), (i64, String, String)>> {
    let mut windows = BTreeMap::new();
    for record in client.read_all(topic, ConsumerIsolation::Committed)? {
        let row: Value = serde_json::from_str(record.text())?;
        let text = |name: &str| row[name].as_str().unwrap_or_default().trim_end_matches(".000").to_string();
        let number = |name: &str| format!("{:.9}", row[name].as_f64().unwrap_or(f64::NAN));
        let values = (row["n"].as_i64().unwrap_or(-1), number("mean"), number("sd"));
        if windows.insert((text("device_id"), text("window_start")), values).is_some() {
            bail!("duplicate window in topic {topic}: {row}");
        }
    }
    Ok(windows)
}

/// Polling interval for checkpoint manifest files and the Kafka output topic.
const LOOK: Duration = Duration::from_millis(1);

/// Measures the Kafka sink's commit latency for each checkpoint: the time from writing the checkpoint's manifest until
/// a consumer has seen the checkpoint's last record.
fn latency(client: &TestKafkaClient, seconds: Duration, rate: u64) -> Result<Value> {
    let input = topic(client, "input")?;
    let output = topic(client, "edgeflow")?;
    let work = tempfile::tempdir()?;

    // Use 1 s windows, so that every checkpoint has output rows.
    let sql = sql()?
        .replace("'scan.bounded.mode' = 'latest-offset',", "")
        .replace("INTERVAL '5' SECOND", "INTERVAL '1' SECOND");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '500 ms';\nSET 'state.checkpoints.num-retained' = '100000';\n{sql}"
    );
    let mut engine = start(client, work.path(), &sql, &input, &output)?;
    let feeding = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
    let feeder = client.clone();
    let fed = {
        let feeding = feeding.clone();
        let input = input.clone();
        std::thread::spawn(move || feed(&feeder, &input, rate, &feeding))
    };
    let mut visible = client.counter(&output, ConsumerIsolation::Committed)?;
    let started = Instant::now();
    let mut records = 0;
    let mut seen: Vec<SystemTime> = Vec::new();

    while started.elapsed() < seconds {
        let now = visible.records();
        if now > records {
            records = now;
            seen.push(SystemTime::now());
        }
        ensure!(engine.try_wait()?.is_none(), "the job has ended");
        std::thread::sleep(LOOK);
    }

    feeding.store(false, std::sync::atomic::Ordering::Relaxed);
    let completed = manifests(&work.path().join("state"));
    engine.kill()?;
    engine.wait()?;
    fed.join().map_err(|_| anyhow::anyhow!("the feeder has panicked"))??;

    let mut commits: Vec<u64> = Vec::new();
    // Skip the first checkpoints, which are taken during startup.
    for pair in completed.windows(2).skip(4) {
        let last = seen.iter().rfind(|at| pair[0] <= **at && **at < pair[1]);
        commits.extend(last.and_then(|at| at.duration_since(pair[0]).ok()).map(|time| time.as_millis() as u64));
    }

    commits.sort_unstable();
    ensure!(commits.len() >= 20, "too few checkpoints with rows: {}", commits.len());
    let quantile = |q: f64| commits[((commits.len() - 1) as f64 * q).round() as usize];
    Ok(json!({
        "workload": "kafka-commit",
        "rows_per_second": rate,
        "checkpoints": commits.len(),
        "output_records": records,
        "commit_ms": {"p50": quantile(0.5), "p90": quantile(0.9), "p99": quantile(0.99), "max": quantile(1.0)},
    }))
}

/// Writes `rate` rows per second, in bursts every 10 ms.
fn feed(client: &TestKafkaClient, input: &str, rate: u64, feeding: &std::sync::atomic::AtomicBool) -> Result<()> {
    let started = Instant::now();
    let writer = client.writer(input)?;
    let mut next = 0;
    while feeding.load(std::sync::atomic::Ordering::Relaxed) {
        let due = started.elapsed().as_millis() as u64 * rate / 1000;
        rows(next..due).iter().try_for_each(|row| writer.write(row))?;
        next = due;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// The modification times of all checkpoint manifests, sorted.
fn manifests(state: &Path) -> Vec<SystemTime> {
    let mut times = Vec::new();
    let mut folders: Vec<PathBuf> = vec![state.into()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.path() {
                path if path.is_dir() => folders.push(path),
                path if path.file_name().is_some_and(|name| name == "manifest") => {
                    times.extend(entry.metadata().and_then(|metadata| metadata.modified()).ok());
                }
                _ => {}
            }
        }
    }

    times.sort();
    times
}
