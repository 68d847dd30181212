//! Tests the worker's main loop against a scripted coordinator: sessions, reconnects, checkpoints and hanging tasks.

use super::*;
use crate::agent::identity::MemberHandle;
use crate::agent::testing::plan;
use crate::connector::BridgeRegistry;
use crate::connector::sync::{lock, unpoisoned};
use crate::testing::{ReservedPort, authority, credentials};
use ef_proto::connector::{FileCompression, FilesystemSinkOptions, SinkConnector};
use ef_proto::counters::Counter;
use ef_proto::ids::{Epoch, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::rpc::{
    CoordinatorMessage, CoordinatorMessageBody, DeployRequest, DeploymentPhase, DeploymentReport, RegionPlacement,
};
use ef_proto::wire::generated::agent as wire;
use ef_proto::wire::generated::agent::agents_server::{Agents, AgentsServer};
use ef_tls::{AlpnProtocol, MemberRole, PeerInfo, ReloadableCredentials, accept};
use std::sync::Condvar;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

/// Test timeout: only a broken run takes this long.
const PATIENCE: Duration = Duration::from_secs(20);

async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(PATIENCE, future).await.unwrap_or_else(|_| panic!("{what}: nothing for {PATIENCE:?}"))
}

/// A worker's message stream, as the fake coordinator sees it. Dropping it cuts the stream.
struct Stream {
    peer: PeerInfo,
    reports: Streaming<wire::Report>,
    orders: mpsc::Sender<std::result::Result<wire::Order, Status>>,
}

struct Fake(mpsc::Sender<Stream>);

#[tonic::async_trait]
impl Agents for Fake {
    type SessionStream = ReceiverStream<std::result::Result<wire::Order, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<wire::Report>>,
    ) -> std::result::Result<Response<Self::SessionStream>, Status> {
        let (orders, receiver) = mpsc::channel(64);
        let peer = request.extensions().get::<PeerInfo>().expect("accepted by ef-tls").clone();
        let stream = Stream { peer, reports: request.into_inner(), orders };
        self.0.send(stream).await.map_err(|_| Status::unavailable("the test is over"))?;
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// Starts a fake coordinator. The receiver yields each stream that the worker opens.
async fn coordinator() -> (String, mpsc::Receiver<Stream>) {
    coordinator_with(None)
}

fn coordinator_with(own: Option<ReloadableCredentials>) -> (String, mpsc::Receiver<Stream>) {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let url = format!("http://{}", incoming.local_addr().expect("bound"));
    let (streams, receiver) = mpsc::channel(4);
    let server = tonic::transport::Server::builder().add_service(AgentsServer::new(Fake(streams)));
    tokio::spawn(server.serve_with_incoming(accept(incoming, own.map(|own| (own, AlpnProtocol::Grpc)))));
    (url, receiver)
}

impl Stream {
    async fn report(&mut self) -> WorkerMessage {
        let report = soon("a report", self.reports.message()).await.expect("the stream holds");
        report.expect("the stream goes on").try_into().expect("well formed")
    }

    async fn hello(&mut self) -> WorkerHello {
        match self.report().await {
            WorkerMessage::Hello(hello) => hello,
            other => panic!("the first report is {other:?}"),
        }
    }

    /// Returns the next event, skipping heartbeats and logs.
    async fn event(&mut self) -> (u64, DeploymentReport) {
        loop {
            if let WorkerMessage::Event { deployment, event } = self.report().await {
                return (deployment.incarnation.0, event);
            }
        }
    }

    async fn send(&self, term: u64, body: CoordinatorMessageBody) {
        let order = CoordinatorMessage { term, body };
        self.orders.send(Ok((&order).into())).await.expect("the worker listens");
    }

    async fn welcome(&self, term: u64) {
        self.send(
            term,
            CoordinatorMessageBody::Welcome {
                heartbeat_interval_ms: 50,
                heartbeat_timeout_ms: 10_000,
                deleted_sites: vec![],
                ended_jobs: vec![],
                site_connected: false,
                held_rows_choices: vec![],
                drains: true,
                omittable_heartbeats: 0,
            },
        )
        .await;
    }

    async fn order(&self, term: u64, incarnation: u64, command: AgentCommand) {
        self.send(term, CoordinatorMessageBody::Command { deployment: id(incarnation), command }).await;
    }
}

fn id(incarnation: u64) -> DeploymentId {
    DeploymentId { job: JobId("job".into()), region: 0, incarnation: Incarnation(incarnation) }
}

fn subtask(operator: u64, index: u32) -> SubtaskId {
    SubtaskId { operator: OperatorId(operator), index }
}

fn deploy(plan: &Plan, state: &str) -> AgentCommand {
    let placement = RegionPlacement::solo(plan);
    AgentCommand::Deploy(Box::new(DeployRequest {
        plan: plan.encode(),
        placement,
        restore: None,
        state: state.into(),
        slots: 1,
        stop: None,
        models: Default::default(),
        registry: String::new(),
    }))
}

/// A worker under test, running in the test's own process.
struct Worker {
    scratch: tempfile::TempDir,
    shutdown: oneshot::Sender<()>,
    ready: oneshot::Receiver<()>,
    running: JoinHandle<Result<usize>>,
}

impl Worker {
    fn start(coordinators: Vec<String>) -> Worker {
        let clock = ForwardOnlyClock::new();
        Worker::start_with(CoordinatorEndpoint::At(coordinators.into()), Arc::new(move || clock.now_ms()))
    }

    fn start_with(coordinator: CoordinatorEndpoint, task_clock: task::ProcessingTimeClock) -> Worker {
        let scratch = tempfile::tempdir().expect("a directory");
        let home = WorkerDataDir::open(&scratch.path().join("data")).expect("opens");
        let identity = WorkerHello {
            worker: WorkerId("w1".into()),
            boot: 7,
            version: "0".into(),
            tier: Tier::Gateway,
            site: "plant-a".into(),
            labels: BTreeMap::from([("line".to_string(), "3".to_string())]),
            slots: 2,
            memory_bytes: 64 << 20,
            data_address: "127.0.0.1:1".into(),
            term: 0,
            deployments: Vec::new(),
            prefetches: true,
        };
        let clock = Arc::new(ForwardOnlyClock::new());
        let logs = LogBufferLayer::new(clock.clone());
        let exchange = crate::exchange::NetworkExchange::start(([127, 0, 0, 1], 0).into()).expect("a free port");
        let host = WorkerHost {
            bridges: BridgeRegistry::default(),
            data_dir: home,
            identity,
            coordinator,
            clock,
            task_clock,
            logs,
            exchange: Some(exchange),
            secrets: Default::default(),
            resumable: true,
            shared_metrics: None,
            bugs: PlantedWorkerBugs::default(),
        };
        let (shutdown, told) = oneshot::channel();
        let (say, ready) = oneshot::channel();
        let mut say = Some(say);
        let running = tokio::spawn(async move {
            let mut ready = move || say.take().expect("once").send(()).expect("the test waits");
            host.run(&mut ready, async move { told.await.map(|()| Duration::ZERO).expect("the test says so") }).await
        });
        Worker { scratch, shutdown, ready, running }
    }

    fn state(&self) -> String {
        self.scratch.path().join("state").display().to_string()
    }

    async fn stop(self) -> usize {
        self.shutdown.send(()).expect("it runs");
        soon("the end", self.running).await.expect("no panic").expect("ends well")
    }
}

/// Plays the coordinator: accepts the worker's connection and deploys the plan on it.
async fn running(streams: &mut mpsc::Receiver<Stream>, worker: &Worker, plan: &Plan) -> Stream {
    let mut stream = soon("a stream", streams.recv()).await.expect("the worker dials");
    stream.hello().await;
    stream.welcome(1).await;
    stream.order(1, 1, deploy(plan, &worker.state())).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Running));
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn connector_data_of_cancelled_jobs_is_deleted() {
    let (url, mut streams) = coordinator().await;
    let worker = Worker::start(vec![url]);
    let kept = |job: &str| worker.scratch.path().join("data/durable").join(job);
    ["gone", "stays"].iter().for_each(|job| std::fs::create_dir_all(kept(job).join("0a/log")).expect("writable"));
    let mut stream = soon("a stream", streams.recv()).await.expect("the worker dials");
    stream.hello().await;
    let ended_jobs = vec!["gone".into(), "never-here".into()];
    let welcome = CoordinatorMessageBody::Welcome {
        heartbeat_interval_ms: 50,
        heartbeat_timeout_ms: 10_000,
        deleted_sites: vec![],
        ended_jobs,
        site_connected: false,
        held_rows_choices: vec![],
        drains: true,
        omittable_heartbeats: 0,
    };
    stream.send(1, welcome).await;
    // The worker executes commands in order, so its response to this one proves that it has handled the previous one.
    stream.order(1, 1, AgentCommand::Cancel).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Stopped));
    assert_eq!((kept("gone").exists(), kept("stays").exists()), (false, true));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deployment_runs_checkpoints_and_is_cancelled() {
    let (url, mut streams) = coordinator().await;
    let mut worker = Worker::start(vec![url]);
    let path = worker.scratch.path().join("out").display().to_string();
    let sink = FilesystemSinkOptions {
        path: path.clone(),
        rolling_bytes: 1 << 20,
        rolling_interval_ms: 60_000,
        compression: FileCompression::None,
        allows_rewind: false,
    };
    let mut stream = soon("a stream", streams.recv()).await.expect("the worker dials");
    let hello = stream.hello().await;
    assert_eq!((hello.worker.0.as_str(), hello.tier, hello.site.as_str()), ("w1", Tier::Gateway, "plant-a"));
    assert_eq!((hello.term, hello.deployments.len(), hello.slots), (0, 0, 2));
    assert!(worker.ready.try_recv().is_err(), "not before the Welcome");
    stream.welcome(3).await;
    soon("ready", &mut worker.ready).await.expect("told");
    stream.order(3, 1, deploy(&plan(SinkConnector::Filesystem(sink)), &worker.state())).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Running));
    let load = soon("rows at the sink", async {
        loop {
            if let WorkerMessage::Heartbeat(load) = stream.report().await
                && load.subtasks.iter().any(|load| load.subtask == subtask(2, 0) && load.counts[Counter::RowsIn] > 0)
            {
                return load;
            }
        }
    })
    .await;
    assert!(load.resident_bytes > 0 && load.subtasks.len() == 3, "{load:?}");
    stream.order(3, 1, AgentCommand::Trigger { epoch: Epoch(1), generation: 0 }).await;
    let mut acks = BTreeSet::new();
    while acks.len() < 3 {
        match stream.event().await {
            (1, DeploymentReport::Acked { epoch: Epoch(1), subtask, .. }) => {
                assert!(acks.insert(subtask), "{subtask} acked twice")
            }
            other => panic!("{other:?}"),
        }
    }
    stream.order(3, 1, AgentCommand::Complete { epoch: Epoch(1) }).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Committed { epoch: Epoch(1), subtask: subtask(2, 0) }));
    let published = std::fs::read_dir(&path).expect("made").flatten();
    assert!(published.into_iter().any(|file| file.file_name().to_string_lossy().starts_with("part-")));
    stream.order(3, 1, AgentCommand::Cancel).await;
    let stopped =
        timeout(4 * TASK_EXIT_TIMEOUT, stream.event()).await.expect("tasks leave soon, also on a busy machine");
    assert_eq!(stopped, (1, DeploymentReport::Stopped));
    assert_eq!(worker.stop().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_stream_reconnects_and_resends_reports_while_tasks_keep_running() {
    let (url, mut streams) = coordinator().await;
    // Give the worker an unreachable coordinator address first, so that it must try the next one.
    let nowhere = ReservedPort::here();
    let worker = Worker::start(vec![format!("http://{}", nowhere.address), url]);
    let mut stream = running(&mut streams, &worker, &plan(SinkConnector::Blackhole)).await;
    stream.order(1, 1, AgentCommand::Trigger { epoch: Epoch(1), generation: 0 }).await;
    for _ in 0..3 {
        assert!(matches!(stream.event().await, (1, DeploymentReport::Acked { .. })));
    }
    drop(stream);
    let mut stream = soon("a second stream", streams.recv()).await.expect("the worker dials again");
    let hello = stream.hello().await;
    let held: Vec<_> = hello.deployments.iter().map(|held| (held.deployment.clone(), held.phase)).collect();
    assert_eq!((hello.term, held), (1, vec![(id(1), DeploymentPhase::Running)]));
    stream.welcome(1).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Running));
    let mut acks = BTreeSet::new();
    for _ in 0..3 {
        match stream.event().await {
            (1, DeploymentReport::Acked { epoch: Epoch(1), subtask, .. }) => acks.insert(subtask),
            other => panic!("{other:?}"),
        };
    }
    assert_eq!(acks.len(), 3, "of all subtasks");
    // Only tasks that took part in checkpoint 1 can commit it, so this proves that they were not restarted.
    stream.order(1, 1, AgentCommand::Complete { epoch: Epoch(1) }).await;
    assert_eq!(stream.event().await, (1, DeploymentReport::Committed { epoch: Epoch(1), subtask: subtask(2, 0) }));
    assert_eq!(worker.stop().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_certificate_restarts_session_while_tasks_keep_running() {
    let authority = authority();
    let own = ReloadableCredentials::new(credentials(&authority, MemberRole::Coordinator, "1")).expect("usable");
    let (url, mut streams) = coordinator_with(Some(own));
    let current = ReloadableCredentials::new(credentials(&authority, MemberRole::Worker, "w1")).expect("usable");
    let known = CoordinatorEndpoint::Known(vec![url].into(), MemberHandle::new(current.clone()));
    let worker = Worker::start_with(known, Arc::new(|| 0));
    let mut stream = running(&mut streams, &worker, &plan(SinkConnector::Blackhole)).await;
    stream.order(1, 1, AgentCommand::Trigger { epoch: Epoch(1), generation: 0 }).await;
    for _ in 0..3 {
        assert!(matches!(stream.event().await, (1, DeploymentReport::Acked { .. })));
    }
    current.replace(credentials(&authority, MemberRole::Worker, "w1")).expect("usable");
    let mut second = soon("a second stream", streams.recv()).await.expect("the worker dials again");
    assert!(second.peer.how == stream.peer.how && second.peer.address != stream.peer.address, "a new connection");
    let held = second.hello().await.deployments;
    assert_eq!(held.iter().map(|held| held.phase).collect::<Vec<_>>(), [DeploymentPhase::Running]);
    second.welcome(1).await;
    // Only tasks that took part in checkpoint 1 can commit it, so this proves that they were not restarted.
    second.order(1, 1, AgentCommand::Complete { epoch: Epoch(1) }).await;
    loop {
        match second.event().await {
            (1, DeploymentReport::Committed { epoch: Epoch(1), .. }) => break,
            (1, DeploymentReport::Running | DeploymentReport::Acked { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(worker.stop().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn older_term_is_refused_also_after_a_restart() {
    let (url, mut streams) = coordinator().await;
    let worker = Worker::start(vec![url]);
    let mut stream = soon("a stream", streams.recv()).await.expect("the worker dials");
    stream.hello().await;
    stream.welcome(9).await;
    let plan = plan(SinkConnector::Blackhole);
    stream.order(8, 1, deploy(&plan, &worker.state())).await;
    // The deploy command from the older election term 8 must be ignored, so the next report responds to this `Cancel`.
    stream.order(9, 2, AgentCommand::Cancel).await;
    assert_eq!(stream.event().await, (2, DeploymentReport::Stopped));
    drop(stream);
    let mut stream = soon("a second stream", streams.recv()).await.expect("the worker dials again");
    let hello = stream.hello().await;
    assert_eq!((hello.term, hello.deployments.len()), (9, 0));
    stream.welcome(8).await;
    let mut stream = soon("a third stream", streams.recv()).await.expect("it left the one who is deposed");
    assert_eq!(stream.hello().await.term, 9);
    let directory = worker.scratch.path().join("data");
    worker.running.abort();
    assert!(worker.running.await.expect_err("aborted").is_cancelled());
    assert_eq!(WorkerDataDir::open(&directory).expect("free again").load_term(), Ok(9), "on disk");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_cannot_be_opened_fails_the_deployment() {
    let (url, mut streams) = coordinator().await;
    let worker = Worker::start(vec![url]);
    let mut stream = soon("a stream", streams.recv()).await.expect("the worker dials");
    stream.hello().await;
    stream.welcome(1).await;
    stream.order(1, 1, deploy(&plan(SinkConnector::Blackhole), "nothing://known")).await;
    match stream.event().await {
        (1, DeploymentReport::Failed { operator: OperatorId(0), error }) => {
            assert!(error.message.contains("nothing://"), "{error}")
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(stream.event().await, (1, DeploymentReport::Stopped));
    assert_eq!(worker.stop().await, 0);
}

/// A test clock that blocks the threads that read it, to simulate a sink that hangs in a system call on a dead disk.
#[derive(Default)]
struct Hanging {
    state: Mutex<Hung>,
    changed: Condvar,
}

#[derive(Default)]
struct Hung {
    /// While true, threads that read the clock are blocked.
    catching: bool,
    caught: usize,
    released: bool,
}

impl Hanging {
    fn clock(self: &Arc<Hanging>) -> task::ProcessingTimeClock {
        let (hanging, clock) = (self.clone(), ForwardOnlyClock::new());
        Arc::new(move || {
            let of_sink = std::thread::current().name().is_some_and(|name| name.starts_with("Sink"));
            let mut state = lock(&hanging.state);
            if of_sink && state.catching {
                state.caught += 1;
                hanging.changed.notify_all();
                while !state.released {
                    state = unpoisoned(hanging.changed.wait(state));
                }
            }
            drop(state);
            clock.now_ms()
        })
    }

    /// Makes the clock block the next thread that reads it, but no later ones.
    async fn catch(self: &Arc<Hanging>) {
        let hanging = self.clone();
        let caught = tokio::task::spawn_blocking(move || {
            let mut state = lock(&hanging.state);
            state.catching = true;
            while state.caught == 0 {
                state = unpoisoned(hanging.changed.wait(state));
            }
            state.catching = false;
        });
        soon("a thread to catch", caught).await.expect("no panic");
    }

    fn release(&self) {
        lock(&self.state).released = true;
        self.changed.notify_all();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sink_that_hangs_delays_the_next_incarnation_by_a_second_and_no_more() {
    let (url, mut streams) = coordinator().await;
    let hanging = Arc::new(Hanging::default());
    let worker = Worker::start_with(CoordinatorEndpoint::At(vec![url].into()), hanging.clock());
    let plan = plan(SinkConnector::Blackhole);
    let mut stream = running(&mut streams, &worker, &plan).await;
    hanging.catch().await;
    stream.order(1, 2, deploy(&plan, &worker.state())).await;
    assert_eq!(stream.event().await, (2, DeploymentReport::Running), "beside the one that hangs");
    drop(stream);
    let mut stream = soon("a second stream", streams.recv()).await.expect("the worker dials again");
    let phases = |hello: WorkerHello| hello.deployments.into_iter().map(|held| held.phase).collect::<Vec<_>>();
    assert_eq!(phases(stream.hello().await), [DeploymentPhase::Leaving, DeploymentPhase::Running]);
    stream.welcome(1).await;
    assert_eq!(stream.event().await, (2, DeploymentReport::Running));
    hanging.release();
    assert_eq!(stream.event().await, (1, DeploymentReport::Stopped), "its sources had left long ago");
    assert_eq!(worker.stop().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_sends_goodbye_without_waiting_for_hanging_tasks() {
    let (url, mut streams) = coordinator().await;
    let hanging = Arc::new(Hanging::default());
    let worker = Worker::start_with(CoordinatorEndpoint::At(vec![url].into()), hanging.clock());
    let mut stream = running(&mut streams, &worker, &plan(SinkConnector::Blackhole)).await;
    hanging.catch().await;
    let listen = async move {
        match stream.event().await {
            (1, DeploymentReport::Failed { error, .. }) => assert!(error.message.contains("shutting down"), "{error}"),
            other => panic!("{other:?}"),
        }
        while soon("the end of the stream", stream.reports.message()).await.expect("closed, not broken").is_some() {}
    };
    let (left, ()) = tokio::join!(timeout(4 * TASK_EXIT_TIMEOUT, worker.stop()), listen);
    assert_eq!(left, Ok(1), "in two seconds, or a few more on a busy machine, without the one that hangs");
    hanging.release();
}
