//! `ef-bench mqtt --messages N [--inflight N] [--payload BYTES]`: measures the MQTT source as it writes QoS 1 messages
//! to the durable ingest log and decodes them into columns. The publisher is a separate process on another core that
//! acts as the broker, so a real broker's CPU use does not distort the result. Prints one JSON line: messages/s, CPU
//! seconds of this process per million messages, the share of fsyncs, and peak RSS.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use anyhow::{Context, Result, bail};
use ef_benches::mqtt::{self, SubscriberConnection};
use ef_benches::process::pin;
use ef_benches::stage::{OperatorHarness, place};
use ef_client::resources::usage;
use ef_proto::ids::Epoch;
use ef_worker::connector::{self, PollResult, SubtaskContext};
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(clap::Args)]
pub struct Args {
    #[arg(long, default_value_t = 2_000_000)]
    messages: u64,
    /// Maximum number of unacknowledged messages: the source's Receive Maximum
    #[arg(long, default_value_t = 4_096)]
    inflight: u16,
    /// Minimum payload size in bytes
    #[arg(long, default_value_t = 120)]
    payload: usize,
    /// Deduplicate messages by a key column
    #[arg(long)]
    dedup: bool,
    /// Directory of the log; by default a temporary directory
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Pin this process to one core
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    one_core: bool,
    /// Run as the publisher
    #[arg(long, hide = true)]
    publisher: bool,
    /// Run as the ingest process with this source; another process does the planning, as in a cluster
    #[arg(long, hide = true)]
    source: Option<String>,
}

pub fn run(args: Args) -> Result<()> {
    match &args.source {
        _ if args.publisher => publish(&args),
        Some(source) => ingest(&args, source),
        None => plan(&args),
    }
}

/// Starts the MQTT publisher process, plans a source that connects to it, and starts the process that runs this source
/// and prints the benchmark result.
fn plan(args: &Args) -> Result<()> {
    let own = std::env::current_exe()?;
    let numbers = ["--messages", &args.messages.to_string(), "--payload", &args.payload.to_string()].map(String::from);
    let mut publisher = std::process::Command::new(&own)
        .arg("mqtt")
        .arg("--publisher")
        .args(&numbers)
        .stdout(std::process::Stdio::piped())
        .spawn()?;
    let mut line = String::new();
    let mut publisher_output = std::io::BufReader::new(publisher.stdout.take().context("it is piped")?);
    std::io::BufRead::read_line(&mut publisher_output, &mut line)?;

    let port: u16 = line.trim().parse().context("the publisher did not print its port")?;
    let dedup = if args.dedup { ", 'mqtt.dedup.key' = 'seq'" } else { "" };
    let sql = format!(
        "CREATE TABLE t (device STRING, seq BIGINT, ts TIMESTAMP(3), temperature DOUBLE, topic STRING METADATA VIRTUAL)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'topic' = 'sensors/#', 'format' = 'json',
               'max.inflight' = '{}'{dedup});
         SELECT device, seq, ts, temperature, topic FROM t;",
        args.inflight
    );

    let (source, _) = OperatorHarness::source(&sql);
    let mut ingest = std::process::Command::new(&own);
    ingest.arg("mqtt");
    ingest.args(&numbers).args(["--inflight", &args.inflight.to_string(), "--one-core", &args.one_core.to_string()]);
    ingest.args(args.dedup.then_some("--dedup")).arg("--source").arg(serde_json::to_string(&source)?);
    if let Some(directory) = &args.directory {
        ingest.arg("--directory").arg(directory);
    }

    let status = ingest.status()?;
    publisher.wait()?;
    if status.success() { Ok(()) } else { bail!("the ingest process has failed: {status}") }
}

fn ingest(args: &Args, source: &str) -> Result<()> {
    if args.one_core {
        pin(0);
    }

    let own = tempfile::tempdir()?;
    let directory = args.directory.clone().unwrap_or_else(|| own.path().join("durable"));
    let source: ef_proto::plan::Source = serde_json::from_str(source)?;
    let place = SubtaskContext { scratch: own.path().join("scratch"), durable: Some(directory), ..place() };
    let since = Instant::now();
    let clock = Box::new(move || since.elapsed().as_millis() as i64);
    let mut reader = connector::source(&source, &place, &[], clock).map_err(|e| anyhow::anyhow!("{e}"))?;
    let mut rows = 0u64;
    let mut started = None;
    let mut before = usage();
    let mut epoch = 0;
    let mut checkpointed = Instant::now();

    while rows < args.messages {
        match reader.poll(&[]).map_err(|e| anyhow::anyhow!("{e}"))? {
            PollResult::Batch(batch) => {
                if started.is_none() {
                    (started, before) = (Some(Instant::now()), usage());
                }
                rows += batch.batch.num_rows() as u64;
            }
            PollResult::Wait(ms) => std::thread::sleep(Duration::from_millis(ms)),
            PollResult::End => bail!("the source has ended"),
            _ => {}
        }

        if checkpointed.elapsed() > Duration::from_secs(1) {
            epoch += 1;
            checkpointed = Instant::now();
            reader.snapshot(Epoch(epoch)).map_err(|e| anyhow::anyhow!("{e}"))?;
            reader.on_checkpoint_complete(Epoch(epoch)).map_err(|e| anyhow::anyhow!("{e}"))?;
        }
    }

    let seconds = started.context("there were rows")?.elapsed().as_secs_f64();
    let after = usage();
    drop(reader);
    let cpu = after.cpu_seconds - before.cpu_seconds;

    let line = serde_json::json!({
        "workload": "mqtt",
        "messages": rows,
        "payload_bytes": args.payload,
        "inflight": args.inflight,
        "dedup": args.dedup,
        "one_core": args.one_core,
        "messages_per_second": (rows as f64 / seconds) as u64,
        "messages_per_cpu_second": (rows as f64 / cpu) as u64,
        "cpu_seconds_per_million_messages": (cpu / rows as f64 * 1e6 * 1e4).round() / 1e4,
        "elapsed_seconds": (seconds * 1e3).round() / 1e3,
        "peak_rss_mb": after.peak_rss_bytes / 1_000_000,
    });

    println!("{line}");
    Ok(())
}

/// Acts as an MQTT 5 broker for one client: fills the client's in-flight window, then sends one message per acknowledgement.
fn publish(args: &Args) -> Result<()> {
    pin(1);
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    println!("{}", listener.local_addr()?.port());
    let mut subscriber = SubscriberConnection::accept(&listener)?;
    subscriber.send(args.messages, None, &mut |out, number, pkid| message(out, number, pkid, args.payload))?;
    subscriber.wait_for_end()
}

fn message(out: &mut Vec<u8>, number: u64, pkid: u16, bytes: usize) {
    let device = number % 1_000;
    let topic = format!("sensors/plant-{}/device-{device}", device % 10);
    let minute = number / 60_000 % 60;
    let second = number / 1_000 % 60;
    let milli = number % 1_000;
    let ts = format!("2026-03-14 06:{minute:02}:{second:02}.{milli:03}");
    let temperature = format!("{}.{}", number % 100, number % 10);
    let mut payload =
        format!("{{\"device\":\"device-{device}\",\"seq\":{number},\"ts\":\"{ts}\",\"temperature\":{temperature}");
    while payload.len() + 1 < bytes {
        payload.push(' ');
    }

    payload.push('}');
    mqtt::publish(out, &topic, pkid, payload.as_bytes());
}
