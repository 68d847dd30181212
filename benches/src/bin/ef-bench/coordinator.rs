//! `ef-bench coordinator [--workers N] [--jobs M] [--seconds S]`: measures the coordinator's cost with many workers and
//! jobs. Starts the real `ef-coordinator` from the directory of this binary. The workers are simulated: control streams
//! of this process that send Hello, send a heartbeat with their task metrics every second, and answer deployments,
//! checkpoints and commits as a worker would, with empty state. Prints one JSON line: the coordinator's share of one
//! core, and its peak memory.
//!
//! With `--viewers N` it measures again while N tabs of the web UI are open. `--browser` times the web UI in Chromium.

use crate::now;
use anyhow::{Result, bail};
use ef_benches::process::{cpu_seconds, peak_rss_mb};
use ef_client::remote::Client;
use ef_proto::checkpoint::SubtaskState;
use ef_proto::counters::Counter;
use ef_proto::ids::{DeploymentId, SubtaskId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::rpc::{
    AgentCommand, CoordinatorMessage, CoordinatorMessageBody, DeploymentReport, SubtaskLoad, WorkerHello, WorkerLoad,
    WorkerMessage,
};
use ef_proto::wire::generated::agent::agents_client::AgentsClient;
use ef_proto::wire::generated::control::sites_client::SitesClient;
use ef_proto::wire::generated::control::{
    ListJobsRequest, SiteHello, SiteReport, SiteState, SubmitRequest, site_report,
};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::TestProcess;
use ef_tests::scene::UiSceneRunner;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

#[derive(Clone, clap::Args)]
pub struct Args {
    #[arg(long, default_value_t = 1000)]
    workers: u32,
    #[arg(long, default_value_t = 500)]
    jobs: u32,
    /// The workers and the measurements use the leader
    #[arg(long, default_value_t = 1)]
    coordinators: usize,
    /// The jobs' checkpoint interval
    #[arg(long, default_value_t = 10)]
    checkpoint_seconds: u32,
    /// Seconds to measure once all jobs are running
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Parallelism of each job
    #[arg(long, default_value_t = 4)]
    parallelism: u32,
    /// Number of simulated sites; they run no jobs
    #[arg(long, default_value_t = 0)]
    sites: u32,
    /// Add one more job, of two tasks, with this parallelism
    #[arg(long)]
    wide: Option<u32>,
    #[arg(long, default_value_t = 4)]
    slots: u32,
    #[arg(long, default_value_t = 0)]
    viewers: usize,
    /// Number of rounds that alternate between measuring without and with web UI tabs; one round is not enough, because
    /// the coordinator's load drifts by more than the tabs cost
    #[arg(long, default_value_t = 1)]
    rounds: u32,
    #[arg(long)]
    browser: bool,
}

pub fn run(args: Args) -> Result<()> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(bench(args))
}

async fn bench(args: Args) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let group = TestGroup::start(scratch.path(), TestGroupOptions::loopback(args.coordinators, false));
    let leader = group.await_voters(args.coordinators);
    let url = group.url(leader);
    let http = &group.members[leader].http;
    let mut streams = Vec::new();
    for number in 0..args.workers {
        streams.push(tokio::spawn(worker(url.clone(), number, args.slots)));
    }

    streams.extend((0..args.sites).map(|number| tokio::spawn(site(url.clone(), number))));
    let client = Client::connect(&url, false)?;
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '{} s';
         CREATE TABLE s (k INT, v BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE o (k INT, n BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT k, COUNT(*) FROM s GROUP BY k;",
        args.checkpoint_seconds
    );

    for number in 0..args.jobs {
        let name = format!("job-{number}");
        let parallelism = Some(args.parallelism);
        let request = SubmitRequest { sql: sql.clone(), name, parallelism, ..SubmitRequest::default() };
        client.submit(request).await?;
    }

    if let parallelism @ Some(_) = args.wide {
        let sql = format!("SET 'pipeline.max-parallelism' = '1024'; {sql}");
        client.submit(SubmitRequest { sql, name: "wide".into(), parallelism, ..SubmitRequest::default() }).await?;
    }

    let pids: Vec<u32> = group.members.iter().flat_map(|member| &member.process).map(TestProcess::pid).collect();
    let pid = pids[leader];
    await_running(&client, args.jobs + u32::from(args.wide.is_some())).await?;
    let core_percent = async |pid| {
        let before = cpu_seconds(pid)?;
        let began = now();
        tokio::time::sleep(Duration::from_secs(args.seconds)).await;
        anyhow::Ok(((cpu_seconds(pid)? - before) / began.elapsed().as_secs_f64() * 1000.0).round() / 10.0)
    };

    let mut alone = Vec::new();
    let mut watched = Vec::new();
    for _ in 0..args.rounds {
        alone.push(core_percent(pid).await?);
        if args.viewers > 0 {
            let _tabs = viewers(http, args.viewers)?;
            watched.push(core_percent(pid).await?);
        }
    }

    let mean =
        |all: &[f64]| (!all.is_empty()).then(|| (all.iter().sum::<f64>() * 10.0 / all.len() as f64).round() / 10.0);
    let alone = mean(&alone);
    let watched = mean(&watched);
    let follower = match args.coordinators {
        1 => None,
        count => Some(core_percent(pids[(leader + 1) % count]).await?),
    };
    if args.browser {
        let scenes = UiSceneRunner::find();
        scenes.play("scale", serde_json::json!({ "url": format!("http://{http}/") }), |_| {});
    }

    let jobs = client.list_jobs(ListJobsRequest {}).await?.jobs;
    let running = jobs.iter().filter(|job| job.state == "RUNNING").count();
    let epochs: u64 = jobs.iter().map(|job| job.last_checkpoint).sum();
    if streams.iter().any(tokio::task::JoinHandle::is_finished) {
        bail!("a worker's stream has ended");
    }

    let line = serde_json::json!({
        "bench": "coordinator", "workers": args.workers, "jobs": args.jobs, "jobs_running": running,
        "tasks": args.jobs * args.parallelism * 2, "checkpoints_in_all": epochs,
        "core_percent": alone, "follower_core_percent": follower,
        "core_percent_with_viewers": watched, "peak_rss_mb": peak_rss_mb(pid)?,
    });

    println!("{line}");
    Ok(())
}

/// Simulates `count` open web UI tabs by opening their server-sent event streams. Each tab shows one of the UI's four
/// largest views. The streams end when the returned tabs are dropped.
fn viewers(http: &str, count: usize) -> Result<Vec<Tab>> {
    let graph = ef_tests::web::page(http, "/api/v1/jobs/wide/graph")?.json();
    let operator = graph["operators"][0]["id"].as_str().unwrap_or_default();
    let job =
        format!("jobs/wide&topic=jobs/wide/graph&topic=jobs/wide/charts&topic=jobs/wide/operators/{operator}/subtasks");
    let open = |topics: &str| {
        let mut socket = TcpStream::connect(http)?;
        write!(socket, "GET /api/v1/stream?topic={topics} HTTP/1.1\r\nhost: {http}\r\n\r\n")?;
        let mut events = socket.try_clone()?;
        std::thread::spawn(move || std::io::copy(&mut events, &mut std::io::sink()));
        Ok(Tab(socket))
    };

    ["overview&topic=charts", &job, "workers", "fleet&topic=overview"]
        .into_iter()
        .cycle()
        .take(count)
        .map(open)
        .collect()
}

struct Tab(TcpStream);

impl Drop for Tab {
    fn drop(&mut self) {
        // The coordinator may have closed the socket already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Simulates an idle edge site: it keeps a control connection to the coordinator but runs no jobs.
async fn site(url: String, number: u32) -> Result<()> {
    let (reports, sent) = mpsc::channel(4);
    let site = format!("plant-{}/line-{number}", number / 10);
    let tier = "gateway".into();
    let hello = SiteHello { site, tier, boot: u64::from(number) + 1, ..SiteHello::default() };
    reports.send(SiteReport { body: Some(site_report::Body::Hello(hello)) }).await?;
    let mut client = SitesClient::new(Channel::from_shared(url)?.connect().await?);
    let mut orders = client.link(ReceiverStream::new(sent)).await?.into_inner();
    let state = SiteState { free_bytes: 1 << 30, ..SiteState::default() };
    reports.send(SiteReport { body: Some(site_report::Body::State(state)) }).await?;
    while orders.message().await?.is_some() {}
    bail!("the coordinator has closed the stream")
}

async fn await_running(client: &Client, jobs: u32) -> Result<()> {
    for _ in 0..600 {
        let listed = client.list_jobs(ListJobsRequest {}).await?.jobs;
        if listed.iter().filter(|job| job.state == "RUNNING").count() == jobs as usize {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    bail!("the jobs did not start in time")
}

/// The subtasks of one job that a simulated worker pretends to run.
struct SimulatedDeployment {
    subtasks: Vec<SubtaskId>,
    sinks: Vec<SubtaskId>,
}

async fn worker(url: String, number: u32, slots: u32) -> Result<()> {
    let channel: Channel = Channel::from_shared(url)?.connect().await?;
    let (reports, outgoing) = mpsc::channel(256);
    let hello = WorkerHello {
        worker: WorkerId(format!("worker-{number:04}")),
        boot: u64::from(number) + 1,
        version: env!("CARGO_PKG_VERSION").into(),
        tier: Tier::Cloud,
        site: String::new(),
        labels: BTreeMap::new(),
        slots,
        memory_bytes: 1 << 30,
        data_address: format!("127.0.0.1:{}", 20_000 + number),
        term: 0,
        deployments: Vec::new(),
        prefetches: false,
    };

    reports.send((&WorkerMessage::Hello(hello)).into()).await?;
    let mut client = AgentsClient::new(channel).max_decoding_message_size(64 << 20);
    let mut orders = client.session(ReceiverStream::new(outgoing)).await?.into_inner();
    let mut held: BTreeMap<DeploymentId, SimulatedDeployment> = BTreeMap::new();
    let mut heartbeat = tokio::time::interval(Duration::from_secs(1));
    let mut rows = 0;

    loop {
        let answers = tokio::select! {
            order = orders.message() => match order? {
                Some(order) => obey(CoordinatorMessage::try_from(order).map_err(|e| anyhow::anyhow!("{e}"))?, &mut held)?,
                None => bail!("the coordinator has closed the stream"),
            },
            _ = heartbeat.tick() => {
                rows += 10;
                vec![WorkerMessage::Heartbeat(load(&held, rows))]
            }
        };

        for report in answers {
            reports.send((&report).into()).await?;
        }
    }
}

fn load(held: &BTreeMap<DeploymentId, SimulatedDeployment>, rows: u64) -> WorkerLoad {
    let of = |(deployment, held): (&DeploymentId, &SimulatedDeployment)| {
        let subtask = |subtask: &SubtaskId| {
            let load = SubtaskLoad::new(deployment.clone(), *subtask);
            let time = [(Counter::Busy, rows * 10), (Counter::Idle, rows * 90)];
            time.into_iter()
                .chain([(Counter::RowsIn, rows), (Counter::RowsOut, rows)])
                .fold(load, |load, (name, n)| load.with(name, n))
        };
        held.subtasks.iter().map(subtask).collect::<Vec<_>>()
    };
    WorkerLoad { cpu_millis: 100, resident_bytes: 64 << 20, subtasks: held.iter().flat_map(of).collect() }
}

fn obey(
    order: CoordinatorMessage,
    held: &mut BTreeMap<DeploymentId, SimulatedDeployment>,
) -> Result<Vec<WorkerMessage>> {
    let CoordinatorMessageBody::Command { deployment, command } = order.body else { return Ok(Vec::new()) };
    let say = |event| WorkerMessage::Event { deployment: deployment.clone(), event };
    Ok(match command {
        AgentCommand::Deploy(deploy) => {
            let plan = Plan::decode(&deploy.plan).map_err(|e| anyhow::anyhow!("{e}"))?;
            let mut here = SimulatedDeployment { subtasks: Vec::new(), sinks: Vec::new() };
            for task in plan.tasks().tasks {
                for root in task.subtasks().filter(|root| deploy.placement.is_here(*root)) {
                    for operator in &task.operators {
                        let subtask = SubtaskId { operator: *operator, index: root.index };
                        here.subtasks.push(subtask);
                        if plan.operator(*operator).is_some_and(|op| matches!(op.kind, OperatorKind::Sink(_))) {
                            here.sinks.push(subtask);
                        }
                    }
                }
            }

            held.insert(deployment.clone(), here);
            vec![say(DeploymentReport::Running)]
        }
        AgentCommand::Trigger { epoch, .. } => {
            let ack = |subtask: &SubtaskId| {
                let state = SubtaskState { index: subtask.index, ..SubtaskState::default() };
                say(DeploymentReport::Acked { epoch, subtask: *subtask, state })
            };
            held.get(&deployment).map(|held| held.subtasks.iter().map(ack).collect()).unwrap_or_default()
        }
        AgentCommand::Complete { epoch } => {
            let committed = |subtask: &SubtaskId| say(DeploymentReport::Committed { epoch, subtask: *subtask });
            held.get(&deployment).map(|held| held.sinks.iter().map(committed).collect()).unwrap_or_default()
        }
        AgentCommand::Cancel | AgentCommand::End => {
            held.remove(&deployment);
            vec![say(DeploymentReport::Stopped)]
        }
        AgentCommand::Abort { .. }
        | AgentCommand::Prepare(_)
        | AgentCommand::Sample { .. }
        | AgentCommand::Stop { .. } => Vec::new(),
    })
}
