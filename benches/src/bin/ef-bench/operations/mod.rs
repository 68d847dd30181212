//! `ef-bench operations [--flink]`: measures what routine operations cost a job with large state behind a slow S3 server:
//! the uploads of many checkpoints, and the pause of the output at a drain, a SIGTERM, new SQL and a rescale. Then, the
//! duration of checkpoints behind a slow sink. Prints one JSON line per result, and fails unless every count is exact.

mod edgeflow;
mod flink;
mod throttle;
mod workload;

use crate::now;
use anyhow::Result;
use ef_tests::s3::TestS3Server;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use throttle::ThrottledLink;
use workload::{CountingWorkload, ROW_BYTES};

#[derive(clap::Args)]
pub struct Args {
    /// Number of keys, each with a kilobyte of state
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Number of checkpoints, before each of which 0.5 % of the keys change
    #[arg(long, default_value_t = 100)]
    checkpoints: u64,
    /// Bandwidth of the S3 server in each direction, in MB/s
    #[arg(long, default_value_t = 20)]
    bandwidth: u64,
    /// During each operation, give the job a backlog, and a sink that is slower than its input
    #[arg(long)]
    backpressure: bool,
    /// Measure Apache Flink instead of EdgeFlow
    #[arg(long)]
    flink: bool,
}

/// A running job in one of the compared systems.
trait BenchedJob {
    /// Takes a checkpoint and waits for it.
    fn checkpoint(&self) -> Result<()>;

    /// Requests a checkpoint without waiting. The request may be refused.
    fn request_checkpoint(&self);

    fn operations(&self) -> &'static [Operation];

    fn begin(&mut self, operation: Operation) -> Result<()>;

    fn is_complete(&mut self, operation: Operation) -> bool;
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Drain,
    Sigterm,
    Replace,
    Rescale(u32),
}

/// While an operation is measured, rows arrive and checkpoints are requested at these intervals.
const FEED: Duration = Duration::from_millis(200);
const CHECKPOINT: Duration = Duration::from_secs(2);
/// With `--backpressure`: the rows that wait at the start of an operation, and the sink's time for each.
const BACKLOG_ROWS: u64 = 50_000;
const ROW_DELAY: Duration = Duration::from_micros(1250);
const PATIENCE: Duration = Duration::from_secs(900);

pub fn run(args: Args) -> Result<()> {
    let work = tempfile::tempdir()?;
    let server = TestS3Server::start();
    let link = ThrottledLink::start(server.address(), args.bandwidth * 1_000_000)?;
    let mut workload = CountingWorkload::new(&work.path().join("in"), args.keys)?;
    let mut job: Box<dyn BenchedJob> = if args.flink {
        Box::new(flink::FlinkJob::start(work.path(), &workload, link.address())?)
    } else {
        Box::new(edgeflow::EdgeFlowJob::start(work.path(), &workload, &server, link.address()))
    };
    workload.fill()?;
    job.checkpoint()?;

    let full = link.uploaded_bytes();
    let changed = args.keys / 200;
    for _ in 0..args.checkpoints {
        workload.change(changed)?;
        workload.await_output()?;
        job.checkpoint()?;
    }

    let uploaded = link.uploaded_bytes() - full;
    let changed = args.checkpoints * changed * ROW_BYTES;
    let ratio = uploaded as f64 / changed.max(1) as f64;
    println!(
        "{}",
        json!({ "full_mb": full / 1_000_000, "uploaded_mb": uploaded / 1_000_000, "times_the_changes": ratio })
    );

    for operation in job.operations() {
        let (pause, took) = measure(job.as_mut(), *operation, &mut workload, args.backpressure)?;
        let operation = format!("{operation:?}");
        println!("{}", json!({ "operation": operation, "pause_s": pause.as_secs_f64(), "took_s": took.as_secs_f64() }));
    }

    println!("{}", workload.verdict()?);
    drop(job);
    if !args.flink {
        println!("{}", edgeflow::slow_sink(&work.path().join("slow")));
    }
    Ok(())
}

/// Runs an operation under 1,000 rows per second. Returns the longest pause of the output, and the operation's duration.
fn measure(
    job: &mut dyn BenchedJob,
    operation: Operation,
    workload: &mut CountingWorkload,
    backpressure: bool,
) -> Result<(Duration, Duration)> {
    job.checkpoint()?;
    let output = workload.output();
    let is_done = AtomicBool::new(false);
    if backpressure {
        output.set_row_delay(ROW_DELAY);
        workload.change(BACKLOG_ROWS)?;
    }

    let took = std::thread::scope(|scope| {
        let feeder = scope.spawn(|| -> Result<()> {
            while !is_done.load(Ordering::Relaxed) {
                workload.change(FEED.as_millis() as u64)?;
                ef_tests::wait::lasting(FEED);
            }
            Ok(())
        });

        let mut operate = || -> Result<Duration> {
            ef_tests::wait::lasting(CHECKPOINT);
            output.reset_pause();
            let began = now();
            job.begin(operation)?;
            while !job.is_complete(operation) {
                anyhow::ensure!(began.elapsed() < PATIENCE, "{operation:?} does not complete");
                job.request_checkpoint();
                ef_tests::wait::lasting(CHECKPOINT);
            }

            let took = began.elapsed();
            // The pause ends with the first rows after the operation.
            output.await_more()?;
            ef_tests::wait::lasting(CHECKPOINT);
            Ok(took)
        };

        let took = operate();
        is_done.store(true, Ordering::Relaxed);
        feeder.join().expect("the feeder does not panic").and(took)
    })?;

    let pause = output.longest_pause();
    output.set_row_delay(Duration::ZERO);
    workload.await_output()?;
    Ok((pause, took))
}
