//! `ef-bench sites [--sites N] [--rows-per-second R] [--seconds S]`: one `efctl serve` as the parent of simulated
//! sites. Each site has its own control stream, receives a job's SQL, and reports its status. With a rate, each also
//! sends sensor rows through a bridge with its own log, and the cloud counts them in windows. Prints one JSON line: the
//! cloud's share of one core, and its memory use over time.
//!
//! `ef-bench sites --gateway`: measures a real gateway instead, before and while it runs the pump job of `efctl demo`
//! with its model.

use crate::now;
use anyhow::{Context, Result, bail};
use ef_benches::process::{cpu_seconds, peak_rss_mb, rss_mb};
use ef_benches::serve::{serve, submit};
use ef_benches::stage::{OperatorHarness, place};
use ef_benches::{sensor, sql};
use ef_client::remote::Client;
use ef_coordinator::planner::{JobPartSpec, ModelInspector, PlanOptions, plan_part};
use ef_proto::connector::{BridgeSinkOptions, SinkConnector};
use ef_proto::ids::Epoch;
use ef_proto::placement::Tier;
use ef_proto::plan::{self, ModelSpec, OperatorKind};
use ef_proto::schema::Schema;
use ef_proto::wire::generated::control::site_order::Body as Order;
use ef_proto::wire::generated::control::site_report::Body as Report;
use ef_proto::wire::generated::control::sites_client::SitesClient;
use ef_proto::wire::generated::control::{ListJobsRequest, SiteHello, SiteJob, SiteReport, SiteState, SubmitRequest};
use ef_worker::config::PlantedWorkerBugs;
use ef_worker::connector::{self, CommitPermit, SinkRequirements, SinkRestore, SubtaskContext};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

#[derive(clap::Args)]
pub struct Args {
    #[arg(long, default_value_t = 200)]
    sites: usize,
    /// Rows per second that each site sends
    #[arg(long, default_value_t = 0)]
    rows_per_second: u64,
    /// Seconds to measure, after all sites run the job and have warmed up
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[arg(long)]
    gateway: bool,
}

const PATIENCE: Duration = Duration::from_secs(120);
/// Time before the measurement starts, in which windows and checkpoints reach a steady state.
const WARM_UP: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

pub fn run(args: Args) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if args.gateway { gateway(&args, scratch.path()) } else { runtime.block_on(sites(&args, scratch.path())) }
}

fn gateway(args: &Args, scratch: &Path) -> Result<()> {
    let (_cloud, address) = serve(scratch, "cloud", &[])?;
    let (gateway, _) = serve(scratch, "gateway", &["--parent", &format!("http://{address}"), "--site", "plant/line"])?;
    std::thread::sleep(WARM_UP);
    let waiting = rss_mb(gateway.pid())?;
    let here = |name: &str| scratch.join(name).display().to_string();
    std::fs::write(scratch.join("pumps.onnx"), include_bytes!("../../../../client/demo/pumps.onnx"))?;

    let sql = include_str!("../../../../client/demo/pumps.sql")
        .replace("'datagen'", "'datagen', 'tier' = 'gateway', 'site.key' = 'pump'")
        .replace("'print'", "'blackhole', 'tier' = 'gateway'")
        .replace("${rows_per_second}", "1000")
        .replace("${rows}", "1000000000")
        .replace("${model}", &here("pumps.onnx"))
        .replace("${verdicts}", &here("verdicts"));

    submit(&address, scratch, &sql)?;
    std::thread::sleep(WARM_UP);
    let before = cpu_seconds(gateway.pid())?;
    std::thread::sleep(SECOND * args.seconds as u32);

    let cpu = (cpu_seconds(gateway.pid())? - before) / args.seconds as f64;
    let shown = std::fs::read_dir(scratch.join("verdicts")).map_or(0, Iterator::count);
    let line = json!({
        "bench": "gateway", "waiting_rss_mb": waiting, "running_rss_mb": rss_mb(gateway.pid())?,
        "peak_rss_mb": peak_rss_mb(gateway.pid())?, "core_percent": (cpu * 1000.0).round() / 10.0, "files_in_the_cloud": shown,
    });
    println!("{line}");
    Ok(())
}

/// The messages that the simulated edge sites have received from the cloud coordinator.
#[derive(Default)]
struct ReceivedBySites {
    welcomes: AtomicUsize,
    texts: AtomicUsize,
    text: OnceLock<SubmitRequest>,
}

async fn sites(args: &Args, scratch: &Path) -> Result<()> {
    let (cloud, address) = serve(scratch, "cloud", &[])?;
    let (heard, url) = (Arc::new(ReceivedBySites::default()), format!("http://{address}"));
    let mut streams = Vec::new();
    for number in 0..args.sites {
        streams.push(tokio::spawn(site(url.clone(), number, heard.clone())));
    }

    until(args.sites, &heard.welcomes).await?;
    let client = Client::connect(&url, false)?;
    // Generate input for longer than the measurement lasts. All simulated sites send the same rows, of which the query
    // filters out a tenth.
    let seconds = args.seconds + 3 * WARM_UP.as_secs();
    let file = sensor::file(scratch, seconds * args.rows_per_second.max(1) * 5 / 4)?;
    let sql = sql::sensor(&file.to_string_lossy(), "tumble").context("a query")?;

    // Use COUNT(DISTINCT), which edge sites cannot pre-aggregate, so that they send raw rows to the cloud.
    let sql = sql.replace("COUNT(*)", "COUNT(DISTINCT ts)").replace("'filesystem'", "'filesystem', 'tier' = 'gateway'");
    let sql = format!("SET 'execution.checkpointing.interval' = '1 s';\n{sql}");
    client.submit(SubmitRequest { sql, name: "fleet".into(), ..SubmitRequest::default() }).await?;
    until(args.sites, &heard.texts).await?;

    if args.rows_per_second > 0 {
        let sites = args.sites;
        let rate = args.rows_per_second;
        let heard = heard.clone();
        let directory = scratch.join("sites");
        std::thread::spawn(move || {
            // Printing a send error is enough, because the benchmark fails later if no rows arrive.
            if let Err(error) = send(sites, rate, &heard, &address, &directory) {
                eprintln!("the simulated sites have failed: {error:#}");
            }
        });
    }

    tokio::time::sleep(WARM_UP).await;
    let rows = async || anyhow::Ok(client.list_jobs(ListJobsRequest {}).await?.jobs.first().context("no job")?.rows_in);
    let before = cpu_seconds(cloud.pid())?;
    let began = now();
    let from = rows().await?;
    let mut memory = Vec::new();
    for _ in 0..10 {
        tokio::time::sleep(SECOND * args.seconds as u32 / 10).await;
        memory.push(rss_mb(cloud.pid())?);
    }

    let elapsed = began.elapsed().as_secs_f64();
    let cpu = cpu_seconds(cloud.pid())? - before;
    if streams.iter().any(tokio::task::JoinHandle::is_finished) {
        bail!("a site's stream has ended");
    }

    let arrived = rows().await? - from;
    if arrived == 0 && args.rows_per_second > 0 {
        bail!("no rows have arrived");
    }

    let line = json!({
        "bench": "sites", "sites": args.sites, "rows_per_second": (arrived as f64 / elapsed) as u64,
        "core_percent": (cpu / elapsed * 1000.0).round() / 10.0, "rss_mb": memory, "peak_rss_mb": peak_rss_mb(cloud.pid())?,
    });
    println!("{line}");
    Ok(())
}

async fn until(wanted: usize, count: &AtomicUsize) -> Result<()> {
    let began = now();
    while count.load(Ordering::Relaxed) < wanted {
        if began.elapsed() > PATIENCE {
            bail!("timed out with {} of {wanted} sites ready", count.load(Ordering::Relaxed));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn name(number: usize) -> String {
    format!("plant-{}/line-{number}", number / 10)
}

/// Simulates one edge site's control connection to the cloud coordinator.
async fn site(url: String, number: usize, heard: Arc<ReceivedBySites>) -> Result<()> {
    // Stagger the connections: real sites that lose their parent reconnect over several seconds, not all at once.
    tokio::time::sleep(Duration::from_millis(number as u64)).await;
    let (reports, sent) = mpsc::channel(4);
    let report = |body| SiteReport { body: Some(body) };
    let hello = SiteHello {
        site: name(number),
        tier: "gateway".into(),
        version: "bench".into(),
        boot: number as u64 + 1,
        ..SiteHello::default()
    };

    reports.send(report(Report::Hello(hello))).await?;
    let mut client = SitesClient::new(Endpoint::from_shared(url)?.connect().await?);
    let mut orders = client.link(ReceiverStream::new(sent)).await?.into_inner();
    let Some(Order::Welcome(welcome)) = orders.message().await?.and_then(|order| order.body) else {
        bail!("no Welcome");
    };

    let mut every = tokio::time::interval(Duration::from_millis(welcome.report_interval_ms));
    let mut state = SiteState { free_bytes: 1 << 30, ..SiteState::default() };
    heard.welcomes.fetch_add(1, Ordering::Relaxed);
    loop {
        tokio::select! {
            order = orders.message() => match order?.context("the cloud has ended the stream")?.body {
                Some(Order::Text(text)) => {
                    heard.text.get_or_init(|| text.request.unwrap_or_default());
                    heard.texts.fetch_add(1, Ordering::Relaxed);
                }
                Some(Order::Wanted(wanted)) => {
                    let (running, jobs) = ("RUNNING".to_string(), wanted.jobs.into_iter());
                    let job = |job: ef_proto::wire::generated::control::SiteRevision| SiteJob {
                        job: job.job,
                        revision: job.revision,
                        state: running.clone(),
                        ..SiteJob::default()
                    };
                    state.jobs = jobs.map(job).collect();
                }
                _ => continue,
            },
            _ = every.tick() => {}
        }
        reports.send(report(Report::State(state.clone()))).await?;
    }
}

struct NoModels;

impl ModelInspector for NoModels {
    fn inspect_model(
        &self,
        _: &str,
        _: &Schema,
        _: &Schema,
        _: &BTreeMap<String, String>,
    ) -> Result<ModelSpec, String> {
        Err("the job has no model".into())
    }
}

/// Runs the senders that stream each simulated site's rows to the cloud, each with a checkpoint every second.
fn send(sites: usize, rate: u64, heard: &ReceivedBySites, address: &str, directory: &Path) -> Result<()> {
    let request = heard.text.get().context("the sites have not received the SQL")?;
    let part = request.part.clone().context("the request has no site part")?;
    let tiers = part.tiers.iter().filter_map(|tier| Tier::parse(tier)).collect();
    let cut = JobPartSpec {
        job: part.job,
        tiers,
        here: Tier::Gateway,
        site: name(0),
        labels: BTreeMap::new(),
        slices: part.slices,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };

    let options = PlanOptions { cut: Some(cut), ..PlanOptions::default() };
    let planned = plan_part(&request.sql, &request.vars, options, &NoModels)?;
    let stage = OperatorHarness::of(planned.plan, |kind| matches!(kind, OperatorKind::Sink(_)));
    let OperatorKind::Sink(plan::Sink { connector: SinkConnector::Bridge(bridge), .. }) = stage.kind() else {
        bail!("the sites send nothing");
    };

    let mut sinks = Vec::new();
    for number in 0..sites {
        let bridge = BridgeSinkOptions { site: name(number), address: address.into(), ..bridge.clone() };
        let OperatorKind::Sink(sink) = stage.kind().clone() else { unreachable!("seen above") };
        let sink = plan::Sink { connector: SinkConnector::Bridge(bridge), ..sink };
        let place = SubtaskContext { durable: Some(directory.join(number.to_string())), ..place() };
        let restore = SinkRestore::default();

        sinks.push(connector::sink(
            &sink,
            stage.input(),
            &place,
            restore,
            SinkRequirements::default(),
            &PlantedWorkerBugs::default(),
        )?);
    }

    let began = now();
    let mut sent = 0;
    let mut epoch = Epoch(0);
    let rows = stage.rows();
    let slices = rows.iter().flat_map(|batch| {
        let starts = (0..batch.num_rows()).step_by(rate as usize);
        starts.map(move |from| batch.slice(from, (rate as usize).min(batch.num_rows() - from)))
    });

    for slice in slices {
        sent += slice.num_rows() as u64;
        epoch.0 += 1;
        for sink in &mut sinks {
            sink.on_clock(began.elapsed().as_millis() as i64)?;
            sink.write(&slice)?;
            sink.on_watermark(sensor::BASE_MS + sent as i64 - 1);
            sink.prepare(epoch)?;
            sink.commit(&CommitPermit::for_recorded(epoch))?;
        }
        let due = Duration::from_millis(sent * 1000 / rate);
        std::thread::sleep(due.saturating_sub(began.elapsed()));
    }
    Ok(())
}
