//! `ef-bench bridge [--rows N] [--link MBIT]`: sends sensor rows over a bridge (the durable row stream from a site to
//! its parent). Each end is a process on its own core.
//! The sender first writes all rows to its log, with an fsync every second and no receiver, like a disconnected site.
//! Then the receiver starts, drains the log over a link of the given speed, and checks the order of the rows. Prints
//! one JSON line: rows/s of both ends, and their memory use while the log is drained.

use crate::now;
use anyhow::{Context, Result, bail, ensure};
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType as Timestamp;
use arrow_array::{Array, RecordBatch};
use ef_benches::process::{peak_rss_mb, pin, rss_mb};
use ef_benches::stage::{OperatorHarness, place};
use ef_benches::{sensor, sql};
use ef_client::resources::usage;
use ef_proto::ids::Epoch;
use ef_proto::plan::{OperatorKind, Plan};
use ef_tests::proxy::{LinkConditions, LinkProxy, ProxyDirection};
use ef_tests::servers::ports;
use ef_worker::config::PlantedWorkerBugs;
use ef_worker::connector::{
    self, CommitPermit, PollResult, PublishProgress, SinkRequirements, SinkRestore, SubtaskContext,
};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Lines};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

#[derive(clap::Args)]
pub struct Args {
    /// Number of rows, a multiple of 100,000
    #[arg(long, default_value_t = 20_000_000)]
    rows: u64,
    /// Link speed in Mbit/s; without it the two ends are connected directly
    #[arg(long)]
    link: Option<u64>,
    /// Directory of the log; by default a temporary directory
    #[arg(long)]
    directory: Option<PathBuf>,
    /// Run as the sender, with this plan file
    #[arg(long, hide = true)]
    below: Option<PathBuf>,
    /// Run as the receiver, with this plan file
    #[arg(long, hide = true)]
    above: Option<PathBuf>,
}

/// Number of distinct sensor rows in the benchmark. They are read from a file once, then sent repeatedly with later timestamps.
const POOL: u64 = 100_000;
/// Index of the timestamp column.
const TS: usize = 1;
const COLUMNS: &str = "device_id STRING, ts TIMESTAMP_LTZ(3), temperature DOUBLE, vibration DOUBLE, pressure DOUBLE";
const CHECKPOINT: Duration = Duration::from_secs(1);

pub fn run(args: Args) -> Result<()> {
    match (&args.below, &args.above) {
        (Some(plan), _) => below(&args, plan),
        (_, Some(plan)) => above(&args, plan),
        _ => both(&args),
    }
}

/// Plans the sender's and the receiver's job in this process, so that planning does not add to their measured memory use,
/// then starts the two processes in turn.
fn both(args: &Args) -> Result<()> {
    let own = tempfile::tempdir()?;
    let directory = args.directory.as_deref().unwrap_or(own.path());
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free(1)[0]));
    let link = args.link.map(|mbit| {
        let link = LinkProxy::start(listen, 0);
        link.set(
            ProxyDirection::ToServer,
            LinkConditions { bytes_per_second: Some(mbit * 125_000), ..LinkConditions::default() },
        );
        link
    });

    let address = link.as_ref().map_or(listen, LinkProxy::address);
    let file = sensor::file(own.path(), POOL)?;
    let lower = format!("'bridge', 'stream' = 's', 'site' = 'a', 'address' = '{address}', 'log.max-size' = '4 gb'");
    let lower =
        sql::over_sensor(&file.to_string_lossy(), COLUMNS, "SELECT * FROM sensor").replace("'blackhole'", &lower);
    let upper = format!("'connector' = 'bridge', 'stream' = 's', 'listen' = '{listen}'");
    let upper = format!("CREATE TABLE up ({COLUMNS}) WITH ({upper}); SELECT * FROM up;");

    let start = |role: &str, sql: &str| -> Result<BridgeEndProcess> {
        let plan = own.path().join(role);
        std::fs::write(&plan, OperatorHarness::new(sql, |_| true).plan().encode())?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["bridge", "--rows", &args.rows.to_string(), &format!("--{role}")])
            .arg(plan)
            .arg("--directory")
            .arg(directory);
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("it is piped")?).lines();
        Ok(BridgeEndProcess { child, lines })
    };

    let mut lower = start("below", &lower)?;
    let written = lower.line()?;
    let mut upper = start("above", &upper)?;
    let drained = upper.line()?;
    let line = json!({
        "bench": "bridge", "rows": args.rows, "link_mbit": args.link, "written": written, "drained": drained,
        "lower_end_after": lower.line()?,
    });
    println!("{line}");
    Ok(())
}

/// The child process that sends or receives the benchmark's rows. Killed on drop.
struct BridgeEndProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl BridgeEndProcess {
    fn line(&mut self) -> Result<Value> {
        Ok(serde_json::from_str(&self.lines.next().context("one end has failed")??)?)
    }
}

impl Drop for BridgeEndProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn below(args: &Args, plan: &Path) -> Result<()> {
    pin(0);
    let stage = OperatorHarness::of(Plan::decode(&std::fs::read(plan)?)?, |kind| matches!(kind, OperatorKind::Sink(_)));
    let OperatorKind::Sink(spec) = stage.kind() else { bail!("no sink") };
    let pool = stage.rows();
    let durable = args.directory.as_ref().map(|directory| directory.join("site"));
    let place = SubtaskContext { durable, ..place() };
    let restore = SinkRestore::default();

    let mut sink = connector::sink(
        spec,
        stage.input(),
        &place,
        restore,
        SinkRequirements::default(),
        &PlantedWorkerBugs::default(),
    )?;

    let began = now();
    let before = usage();
    let mut epoch = Epoch(0);
    let mut synced = now();
    let mut checkpoint = |sink: &mut dyn connector::Sink| -> Result<()> {
        epoch.0 += 1;
        sink.prepare(epoch)?;
        Ok(sink.commit(&CommitPermit::for_recorded(epoch))?)
    };

    for round in 0..args.rows / POOL {
        for batch in &pool {
            sink.write(&later(batch, (round * POOL) as i64)?)?;
            if synced.elapsed() > CHECKPOINT {
                checkpoint(sink.as_mut())?;
                synced = now();
            }
        }
    }

    checkpoint(sink.as_mut())?;
    let bytes = sink.bytes_written();
    println!("{}", measurements(args.rows, began, before.cpu_seconds, json!({ "bytes_per_row": bytes / args.rows }))?);
    sink.on_input_end()?;
    checkpoint(sink.as_mut())?;
    while sink.poll_publish_progress()? != PublishProgress::All {
        sink.on_clock(began.elapsed().as_millis() as i64)?;
        std::thread::sleep(Duration::from_millis(20));
    }

    println!("{}", json!({ "rss_mb": rss_mb(std::process::id())?, "peak_rss_mb": peak_rss_mb(std::process::id())? }));
    Ok(())
}

/// Returns the batch with its timestamps shifted by `by_ms`.
fn later(batch: &RecordBatch, by_ms: i64) -> Result<RecordBatch> {
    let mut columns = batch.columns().to_vec();
    let times = columns[TS].as_primitive::<Timestamp>();
    let moved = times.unary::<_, Timestamp>(|time| time + by_ms).with_data_type(times.data_type().clone());
    columns[TS] = Arc::new(moved);
    Ok(RecordBatch::try_new(batch.schema(), columns)?)
}

fn above(args: &Args, plan: &Path) -> Result<()> {
    pin(1);
    let stage =
        OperatorHarness::of(Plan::decode(&std::fs::read(plan)?)?, |kind| matches!(kind, OperatorKind::Source(_)));
    let OperatorKind::Source(spec) = stage.kind() else { bail!("no source") };
    let mut source = connector::source(spec, &place(), &[], Box::new(|| 0))?;
    let mut began = now();
    let mut before = usage();
    let mut epoch = Epoch(0);
    let mut kept = now();
    let mut rows = 0;
    let mut memory = Vec::new();

    // Keep the receiving process alive until it is killed, so that it can acknowledge to the sender that the last rows
    // are checkpointed.
    loop {
        match source.poll(&[i64::MIN])? {
            PollResult::Batch(polled) => {
                if rows == 0 {
                    (began, before) = (now(), usage());
                }
                for time in polled.batch.column(TS).as_primitive::<Timestamp>().values() {
                    let late = time - sensor::BASE_MS - rows as i64;
                    ensure!((0..2000).contains(&late), "row {rows} is not where it was written");
                    rows += 1;
                }
                if rows * 10 / args.rows > memory.len() as u64 {
                    memory.push(rss_mb(std::process::id())?);
                }
            }
            PollResult::Wait(ms) => std::thread::sleep(Duration::from_millis(ms)),
            PollResult::Closed(_) => {
                ensure!(rows == args.rows, "received {rows} of {} rows", args.rows);
                println!("{}", measurements(rows, began, before.cpu_seconds, json!({ "rss_mb": memory }))?);
            }
            _ => {}
        }

        if source.wants_checkpoint() || kept.elapsed() > CHECKPOINT {
            (epoch.0, kept) = (epoch.0 + 1, now());
            source.snapshot(epoch)?;
            source.on_checkpoint_complete(epoch)?;
        }
    }
}

fn measurements(rows: u64, began: Instant, cpu_before: f64, mut more: Value) -> Result<Value> {
    let seconds = began.elapsed().as_secs_f64();
    let after = usage();
    let cpu = after.cpu_seconds - cpu_before;
    more["rows_per_second"] = ((rows as f64 / seconds) as u64).into();
    more["rows_per_cpu_second"] = ((rows as f64 / cpu) as u64).into();
    more["seconds"] = seconds.into();
    more["peak_rss_mb"] = peak_rss_mb(std::process::id())?.into();
    Ok(more)
}
