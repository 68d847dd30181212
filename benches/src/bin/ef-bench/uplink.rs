//! `ef-bench uplink [--partial] [--digits N] [--seconds S]`: measures the bytes that one site sends to the cloud, as a
//! share of the JSON that it reads. The input is twenty pumps with four sensors each, 200 readings per second; the
//! cloud computes five-second and five-minute windows over them. Prints one JSON line.
//!
//! `ef-bench uplink --idle [--outputs N] [--seconds S]`: measures the traffic of an idle site, including TLS, TCP and IP headers.

use anyhow::{Context, Result};
use ef_benches::idle;
use ef_benches::serve::{serve, submit};
use ef_client::remote::Client;
use ef_proto::wire::generated::control::ListJobsRequest;
use ef_tests::proxy::{LinkProxy, ProxyDirection};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

#[derive(clap::Args)]
pub struct Args {
    /// The site sends partial window aggregates instead of rows
    #[arg(long)]
    partial: bool,
    /// Decimal places of the values; 17 means the full precision of a DOUBLE
    #[arg(long, default_value_t = 3)]
    digits: u32,
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Measure a site that sends no rows; needs root and takes several minutes
    #[arg(long)]
    idle: bool,
    /// Number of cloud tables that the idle site's job writes; 0 means no job
    #[arg(long, default_value_t = 1, requires = "idle")]
    outputs: usize,
}

const SECOND: Duration = Duration::from_secs(1);
const ROWS_PER_SECOND: u64 = 200;
const PUMPS: u64 = 20;

/// The benchmark's SQL. With its `late.table` option, the cloud decides which rows are late, so the edge site must send
/// raw rows instead of pre-aggregating them.
const SQL: &str = "
    SET 'execution.checkpointing.interval' = '1 s';
    CREATE TABLE readings (pump BIGINT, ts TIMESTAMP(3), vibration DOUBLE, temperature DOUBLE, pressure DOUBLE, flow DOUBLE,
      WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
    WITH ('connector' = 'filesystem', 'path' = 'readings', 'format' = 'json', 'source.monitor-interval' = '200 ms',
      'tier' = 'gateway', 'late.table' = 'late');
    CREATE TABLE late (pump BIGINT, ts TIMESTAMP(3)) WITH ('connector' = 'blackhole');
    CREATE TABLE features (pump BIGINT, window_start TIMESTAMP(3), a DOUBLE, b DOUBLE, c DOUBLE, d DOUBLE, e DOUBLE, f DOUBLE,
      g DOUBLE, h DOUBLE, i DOUBLE) WITH ('connector' = 'blackhole');
    CREATE TABLE health (pump BIGINT, window_start TIMESTAMP(3), readings BIGINT, a DOUBLE, b DOUBLE, c DOUBLE, d DOUBLE)
    WITH ('connector' = 'blackhole');
    INSERT INTO features SELECT pump, window_start, AVG(vibration), STDDEV_POP(vibration), MAX(vibration), AVG(temperature),
      MAX(temperature), AVG(pressure), STDDEV_POP(pressure), AVG(flow), STDDEV_POP(flow)
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' SECOND)) GROUP BY pump, window_start, window_end;
    INSERT INTO health SELECT pump, window_start, COUNT(*), AVG(vibration), STDDEV_POP(vibration), AVG(temperature),
      STDDEV_POP(temperature)
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' MINUTE)) GROUP BY pump, window_start, window_end;";

pub fn run(args: Args) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    if args.idle {
        let bytes = idle::measure(scratch.path(), args.outputs, args.seconds)?;
        let month = idle::megabytes_a_month(bytes, args.seconds);
        let line = json!({
            "bench": "idle site", "outputs": args.outputs, "seconds": args.seconds, "bytes": bytes,
            "mb_a_month": (month * 10.0).round() / 10.0,
        });
        println!("{line}");
        return Ok(());
    }

    let (_cloud, address) = serve(scratch.path(), "cloud", &[])?;
    let proxy = LinkProxy::start(address.parse()?, 1);
    let parent = format!("http://{}", proxy.address());
    let (_site, _) = serve(scratch.path(), "site", &["--parent", &parent, "--site", "plant"])?;
    let readings = scratch.path().join("readings");
    std::fs::create_dir(&readings)?;

    let sql = SQL.replace("'readings'", &format!("'{}'", readings.display()));
    let late = "CREATE TABLE late (pump BIGINT, ts TIMESTAMP(3)) WITH ('connector' = 'blackhole');";
    submit(
        &address,
        scratch.path(),
        &if args.partial { sql.replace(", 'late.table' = 'late'", "").replace(late, "") } else { sql },
    )?;

    tokio::runtime::Runtime::new()?.block_on(until_the_site_runs(&address))?;
    std::thread::sleep(3 * SECOND);
    let before = proxy.passed(ProxyDirection::ToServer);
    let mut rng = SmallRng::seed_from_u64(1);
    let mut json_bytes = 0;
    for second in 0..args.seconds {
        json_bytes += write(&readings, second, args.digits, &mut rng)?;
        std::thread::sleep(SECOND);
    }

    // Wait until the edge site has taken its last checkpoint and sent that checkpoint's rows to the cloud.
    std::thread::sleep(3 * SECOND);
    let sent = proxy.passed(ProxyDirection::ToServer) - before;
    let line = json!({
        "bench": "uplink", "partial": args.partial, "digits": args.digits, "json_bytes": json_bytes, "sent_bytes": sent,
        "percent": (sent as f64 / json_bytes as f64 * 1000.0).round() / 10.0,
    });
    println!("{line}");
    Ok(())
}

async fn until_the_site_runs(address: &str) -> Result<()> {
    let client = Client::connect(&format!("http://{address}"), false)?;
    while client.list_jobs(ListJobsRequest {}).await?.jobs.first().context("no job")?.sites_running == 0 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Writes one second of readings to a file that appears atomically.
fn write(directory: &Path, second: u64, digits: u32, rng: &mut SmallRng) -> Result<usize> {
    let mut text = String::new();
    for row in 0..ROWS_PER_SECOND {
        let pump = row % PUMPS;
        let ms = row * 1000 / ROWS_PER_SECOND;
        let mut value = |middle: f64, range: f64| {
            let value = middle + rng.random_range(-range..range);
            let scale = 10f64.powi(digits as i32);
            if digits < 17 { (value * scale).round() / scale } else { value }
        };
        let vibration = value(2.0 + 0.1 * (pump % 5) as f64, 0.4);
        let temperature = value(60.0 + (pump % 7) as f64, 1.5);
        let pressure = value(5.0, 0.3);
        let flow = value(120.0, 4.0);
        let minute = second / 60;
        let second = second % 60;
        writeln!(
            text,
            r#"{{"pump":{pump},"ts":"2026-03-14 06:{minute:02}:{second:02}.{ms:03}","vibration":{vibration},"temperature":{temperature},"pressure":{pressure},"flow":{flow}}}"#
        )?;
    }

    let partial = directory.join(format!(".{second}"));
    std::fs::write(&partial, &text)?;
    std::fs::rename(partial, directory.join(format!("{second:06}.ndjson")))?;
    Ok(text.len())
}
