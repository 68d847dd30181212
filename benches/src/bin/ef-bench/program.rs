//! `ef-bench program [--efctl PATH] [--runtime PATH] [--only run|program] [--ekuiper DIR]`: prints a table of the size
//! and resource use of a job as a standalone binary (`efctl build`) and in `efctl run`. The job reads JSON, filters,
//! and aggregates 5 s windows per device, with `--state-dir`. Messages have QoS 1 and come from 100 devices. A megabyte
//! is 1,000,000 bytes.
//!
//! - `live`: 20,000 messages per second through Mosquitto, with results published back to it. eKuiper gets the same load.
//! - `busy`: 100,000 messages per second, results to files. The broker is a thread of this process, because Mosquitto
//!   would use a whole core.
//! - `backlog`: the same broker sends as fast as the job acknowledges, until the job has ended. The job has one core.
//! - `file`: the sensor file of `ef-bench`, with 1000 devices; the results are discarded, as in `ef-bench`. The job has one core.
//! - `files`: like `file`, but the results, one for every five rows, are written to files.
//! - `start`: the median time from the start of the process to the first result of 1000 rows on standard output,
//!   without `--state-dir`.

#![expect(clippy::disallowed_methods, reason = "a bench reads the clock")]

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use ef_benches::kuiper::KuiperProcess;
use ef_benches::mqtt::{MosquittoProcess, SubscriberConnection};
use ef_benches::process::{MemorySamples, cpu_seconds, pin};
use ef_benches::sensor::{self, SensorMessages};
use ef_benches::{serve, sql};
use ef_tests::process::TestProcess;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const BUSY_PER_SECOND: u64 = 100_000;
const BACKLOG_MESSAGES: u64 = 3_000_000;
const FILE_ROWS: u64 = 10_000_000;
const STARTS: usize = 21;

/// Time that a started job is given to subscribe to its MQTT topic.
const SETTLES: Duration = Duration::from_secs(1);
const SAMPLE: Duration = Duration::from_millis(20);
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub struct Args {
    /// Path of efctl; by default it is taken from the directory of this binary
    #[arg(long)]
    efctl: Option<PathBuf>,
    /// Passed to `efctl build`
    #[arg(long)]
    runtime: Option<PathBuf>,
    #[arg(long)]
    only: Option<RunMode>,
    /// A directory with eKuiper's `kuiperd` and `etc`
    #[arg(long)]
    ekuiper: Option<PathBuf>,
    #[arg(long, value_delimiter = ',', default_value = "live,busy,backlog,file,files,start")]
    measure: Vec<Measure>,
    /// Duration of `live` and `busy` in seconds; the default is long enough to include a checkpoint
    #[arg(long, default_value_t = 12)]
    seconds: u64,
    /// Messages per second in `live`
    #[arg(long, default_value_t = 20_000)]
    rate: u64,
    /// Run `live` with MQTT 3.1.1 and this many messages in flight
    #[arg(long)]
    window: Option<u16>,
    /// Where the generated input file is kept between runs
    #[arg(long)]
    data: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum RunMode {
    Program,
    Run,
}

#[derive(Clone, Copy, ValueEnum)]
enum Measure {
    Live,
    Busy,
    Backlog,
    File,
    Files,
    Start,
}

/// One column of the printed benchmark results: a label and a value for each row.
type ResultColumn = Vec<(String, String)>;

pub fn run(args: Args) -> Result<()> {
    let efctl = std::path::absolute(args.efctl.clone().map_or_else(serve::program, Ok)?)?;
    let mut columns = Vec::new();
    for (way, name) in [(RunMode::Program, "program"), (RunMode::Run, "efctl run")] {
        if args.only.is_some_and(|only| only != way) {
            continue;
        }

        let mut figures = ResultColumn::new();
        for measure in &args.measure {
            let home = tempfile::tempdir()?;
            let bench = Bench { args: &args, efctl: &efctl, way, home: home.path() };
            figures.extend(match measure {
                Measure::Live => bench.live(),
                Measure::Busy => bench.busy(),
                Measure::Backlog => bench.backlog(),
                Measure::File => bench.file("file: rows", "'connector' = 'blackhole'"),
                Measure::Files => bench.file("files: rows", &bench.output()),
                Measure::Start => bench.start(),
            }?);
        }
        columns.push((name, figures));
    }

    if let Some(built) = &args.ekuiper {
        columns.push(("eKuiper", kuiper(&args, built)?));
    }

    print(&columns);
    Ok(())
}

/// One benchmark run of a SQL job, either as a standalone binary or in `efctl run`.
struct Bench<'a> {
    args: &'a Args,
    efctl: &'a Path,
    way: RunMode,
    home: &'a Path,
}

impl Bench<'_> {
    fn live(&self) -> Result<ResultColumn> {
        let broker = MosquittoProcess::start(self.home, self.args.window.unwrap_or(4_096))?;
        let version = if self.args.window.is_some() { ", 'protocol.version' = '3.1.1'" } else { "" };
        let source = sql::topic(broker.port, "sensors/#") + version;
        let program = self.prepare(&sql::pump(&source, "MAX", &sql::topic(broker.port, "results")))?;
        let mut job = self.spawn(&program, false)?;
        let live = LiveMeasurement::measure(self.args, &broker, job.pid())?;
        job.signal(libc::SIGTERM);
        let summary = self.summary(&mut job)?;
        live.figures(std::fs::metadata(program)?.len(), (rows(&summary, "sources"), rows(&summary, "sinks")))
    }

    fn busy(&self) -> Result<ResultColumn> {
        let (mut job, mut subscriber) = self.subscribed(false)?;
        let count = self.args.seconds * BUSY_PER_SECOND;
        let mut messages = SensorMessages::new(BUSY_PER_SECOND);
        let started = Instant::now();
        let before = cpu_seconds(job.pid())?;
        let memory = sampled(job.pid(), || {
            subscriber.send(count, Some(BUSY_PER_SECOND), &mut |out, number, pkid| messages.write(out, number, pkid))
        })?;
        let elapsed = started.elapsed().as_secs_f64();
        let cpu = cpu_seconds(job.pid())? - before;
        job.signal(libc::SIGTERM);
        self.summary(&mut job)?;

        let mut figures = memory_results("busy", &memory);
        figures.push(("busy: messages a second".into(), format!("{:.0}", count as f64 / elapsed)));
        figures.push(("busy: CPU time per message, µs".into(), format!("{:.2}", cpu * 1e6 / count as f64)));
        Ok(figures)
    }

    fn backlog(&self) -> Result<ResultColumn> {
        let (mut job, mut subscriber) = self.subscribed(true)?;
        let mut messages = SensorMessages::new(BUSY_PER_SECOND);
        let started = Instant::now();
        let memory = sampled(job.pid(), move || {
            pin(1);
            subscriber.send(BACKLOG_MESSAGES, None, &mut |out, number, pkid| messages.write(out, number, pkid))
        })?;
        job.signal(libc::SIGTERM);
        let summary = self.summary(&mut job)?;
        speed_results("backlog: messages", &summary, started.elapsed(), &memory)
    }

    fn file(&self, what: &str, sink: &str) -> Result<ResultColumn> {
        let data = self.args.data.clone().unwrap_or_else(|| std::env::temp_dir().join("ef-bench"));
        let input = std::path::absolute(sensor::file(&data, FILE_ROWS)?)?;
        // Read the input file once to load it into the page cache.
        std::io::copy(&mut std::fs::File::open(&input)?, &mut std::io::sink())?;

        let program = self.prepare(&sql::pump(&sql::files(&input.to_string_lossy()), "STDDEV_POP", sink))?;
        let started = Instant::now();
        let mut memory = MemorySamples::default();
        let mut job = self.spawn(&program, true)?;
        while memory.sample(job.pid()).is_ok() {
            std::thread::sleep(SAMPLE / 4);
        }

        let elapsed = started.elapsed();
        speed_results(what, &self.summary(&mut job)?, elapsed, &memory)
    }

    fn start(&self) -> Result<ResultColumn> {
        let input = sensor::file(self.home, 1_000)?;
        let program =
            self.prepare(&sql::pump(&sql::files(&input.to_string_lossy()), "MAX", "'connector' = 'print'"))?;
        let mut times = Vec::new();

        for _ in 0..STARTS {
            let mut command = self.command(&program);
            let mut row = String::new();
            let started = Instant::now();
            let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
            let mut out = BufReader::new(child.stdout.take().context("it is piped")?);
            out.read_line(&mut row)?;
            times.push(started.elapsed());
            std::io::copy(&mut out, &mut std::io::sink())?;
            ensure!(child.wait()?.success() && row.contains("dev-"), "the job has failed, or has no result: `{row}`");
        }

        times.sort();
        Ok(vec![("start to first row, ms".into(), format!("{:.1}", times[STARTS / 2].as_secs_f64() * 1e3))])
    }

    /// Starts a job that subscribes to this process as its MQTT broker and writes to files.
    fn subscribed(&self, one_core: bool) -> Result<(TestProcess, SubscriberConnection)> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let source = sql::topic(listener.local_addr()?.port(), "sensors/#");
        let job = self.spawn(&self.prepare(&sql::pump(&source, "MAX", &self.output()))?, one_core)?;
        let subscriber = SubscriberConnection::accept(&listener).with_context(|| job.tail(10))?;
        Ok((job, subscriber))
    }

    fn output(&self) -> String {
        sql::files(&self.home.join("out").to_string_lossy())
    }

    /// Writes the job's SQL to a file and returns the binary that runs it.
    fn prepare(&self, text: &str) -> Result<PathBuf> {
        let file = self.home.join("job.sql");
        let program = self.home.join("pump");
        std::fs::write(&file, text)?;
        if self.way == RunMode::Run {
            return Ok(self.efctl.to_owned());
        }

        let mut build = Command::new(self.efctl);
        build.arg("build").arg(file).arg("--output-file").arg(&program);
        if let Some(runtime) = &self.args.runtime {
            build.arg("--runtime").arg(runtime);
        }

        let built = build.output()?;
        ensure!(built.status.success(), "efctl build: {}", String::from_utf8_lossy(&built.stderr));
        Ok(program)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        if self.way == RunMode::Run {
            command.args(["run", "job.sql"]);
        }
        command.arg("-q").current_dir(self.home);
        command
    }

    fn spawn(&self, program: &Path, one_core: bool) -> Result<TestProcess> {
        let mut command = self.command(program);
        command.args(["--state-dir", "state", "--summary-json", "summary.json"]);
        if one_core {
            // SAFETY: one system call between fork and exec.
            unsafe {
                command.pre_exec(|| {
                    pin(0);
                    Ok(())
                });
            }
        }
        TestProcess::start("job", command, self.home)
    }

    /// Waits for the job's process to exit successfully and returns the JSON summary of its run.
    fn summary(&self, job: &mut TestProcess) -> Result<Value> {
        // Poll frequently, because the `backlog` benchmark measures the time until the job exits.
        let started = Instant::now();
        let mut status = job.ended();
        while status.is_none() && started.elapsed() < PATIENCE {
            std::thread::sleep(SAMPLE / 10);
            status = job.ended();
        }
        let is_good = matches!(status.and_then(|status| status.code()), Some(0 | 130));
        ensure!(is_good, "the job did not exit successfully: {status:?}\n{}", job.tail(10));
        Ok(serde_json::from_slice(&std::fs::read(self.home.join("summary.json"))?)?)
    }
}

fn kuiper(args: &Args, built: &Path) -> Result<ResultColumn> {
    let home = tempfile::tempdir()?;
    let broker = MosquittoProcess::start(home.path(), args.window.unwrap_or(4_096))?;
    let kuiper = KuiperProcess::start(built, home.path(), broker.port)?;
    LiveMeasurement::measure(args, &broker, kuiper.process.pid())?.figures(kuiper.program_bytes, kuiper.rows()?)
}

/// The resources that a stream processor used while it processed messages from the Mosquitto MQTT broker.
struct LiveMeasurement {
    messages: u64,
    idle: MemorySamples,
    busy: MemorySamples,
    cpu_seconds: f64,
    /// Time from the first message until the engine is idle again.
    elapsed: Duration,
}

impl LiveMeasurement {
    fn measure(args: &Args, broker: &MosquittoProcess, pid: u32) -> Result<LiveMeasurement> {
        std::thread::sleep(SETTLES);
        let mut idle = MemorySamples::default();
        let mut messages = SensorMessages::new(args.rate);
        let count = args.seconds * args.rate;
        idle.sample(pid)?;

        let started = Instant::now();
        let before = cpu_seconds(pid)?;
        let busy = sampled(pid, || {
            broker.publish(count, args.rate, &mut |out, number, pkid| messages.write(out, number, pkid))?;
            // Wait until the engine is idle, so that the CPU time to catch up on a backlog is counted too.
            loop {
                let then = cpu_seconds(pid)?;
                std::thread::sleep(Duration::from_millis(300));
                if cpu_seconds(pid)? - then < 0.015 {
                    return Ok(());
                }
            }
        })?;

        Ok(LiveMeasurement {
            messages: count,
            idle,
            busy,
            cpu_seconds: cpu_seconds(pid)? - before,
            elapsed: started.elapsed(),
        })
    }

    fn figures(&self, program_bytes: u64, (read, written): (u64, u64)) -> Result<ResultColumn> {
        ensure!(read == self.messages, "the engine has read {read} of {} messages", self.messages);
        Ok(vec![
            ("size of the binary, MB".into(), megabytes(program_bytes)),
            ("live: memory before the first message, MB".into(), megabytes(self.idle.resident_bytes)),
            ("live: memory, MB".into(), megabytes(self.busy.resident_bytes)),
            ("live: CPU time per message, µs".into(), format!("{:.2}", self.cpu_seconds * 1e6 / read as f64)),
            ("live: seconds until all were read".into(), format!("{:.1}", self.elapsed.as_secs_f64())),
            ("live: rows of the result".into(), written.to_string()),
        ])
    }
}

/// Samples the memory use of a process while `work` runs on another thread.
fn sampled(pid: u32, work: impl FnOnce() -> Result<()> + Send) -> Result<MemorySamples> {
    std::thread::scope(|scope| {
        let working = scope.spawn(work);
        let mut memory = MemorySamples::default();
        while !working.is_finished() {
            memory.sample(pid).context("the job has ended")?;
            std::thread::sleep(SAMPLE);
        }
        working.join().expect("the sender does not panic").map(|()| memory)
    })
}

fn rows(summary: &Value, tables: &str) -> u64 {
    summary[tables].as_array().into_iter().flatten().filter_map(|table| table["rows"].as_u64()).sum()
}

fn memory_results(what: &str, memory: &MemorySamples) -> ResultColumn {
    vec![
        (format!("{what}: memory (highest VmRSS), MB"), megabytes(memory.resident_bytes)),
        (format!("{what}: peak since the start (VmHWM), MB"), megabytes(memory.peak_bytes)),
        (format!("{what}: heap and stacks (RssAnon), MB"), megabytes(memory.anonymous_bytes)),
        (format!("{what}: threads"), memory.threads.to_string()),
    ]
}

fn speed_results(what: &str, summary: &Value, elapsed: Duration, memory: &MemorySamples) -> Result<ResultColumn> {
    let rows = rows(summary, "sources") as f64;
    let cpu = summary["cpu_seconds"].as_f64().context("the summary has no CPU time")?;
    let name = what.split(':').next().unwrap_or(what);
    Ok(vec![
        (format!("{what} a second on one core"), format!("{:.0}", rows / elapsed.as_secs_f64())),
        (format!("{what} per second of CPU time"), format!("{:.0}", rows / cpu)),
        (format!("{name}: memory (highest VmRSS), MB"), megabytes(memory.resident_bytes)),
        (format!("{name}: heap and stacks (RssAnon), MB"), megabytes(memory.anonymous_bytes)),
    ])
}

fn megabytes(bytes: u64) -> String {
    format!("{:.2}", bytes as f64 / 1e6)
}

/// Prints a Markdown table. The first column determines the rows.
fn print(columns: &[(&str, ResultColumn)]) {
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    println!("| | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
    for (label, _) in columns.first().into_iter().flat_map(|(_, figures)| figures) {
        let of = |figures: &ResultColumn| figures.iter().find(|(of, _)| of == label).map(|(_, figure)| figure.clone());
        let cells: Vec<String> = columns.iter().map(|(_, figures)| of(figures).unwrap_or("–".into())).collect();
        println!("| {label} | {} |", cells.join(" | "));
    }
}
