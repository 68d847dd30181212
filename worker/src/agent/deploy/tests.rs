//! Tests one job on two workers in one process: two sources, and two sinks with a hash-partitioned input.

use super::super::run::{AgentContext, AgentHandle, DeploymentAgent};
use super::*;
use ef_proto::connector::{DatagenField, DatagenOptions, SinkConnector, SourceConnector};
use ef_proto::counters::Counter;
use ef_proto::expr::Expr;
use ef_proto::ids::{Epoch, Incarnation, JobId, WorkerId};
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::Source;
use ef_proto::plan::{self, EdgeOutput, PlanEdge, Sink};
use ef_proto::rpc::{AgentCommand, DeploymentReport, RegionPlacement};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

const SOURCE: OperatorId = OperatorId(1);
const SINK: OperatorId = OperatorId(2);
const EPOCH: Epoch = Epoch(1);

fn plan() -> Plan {
    let schema = Schema::new(vec![Field::new("id", DataType::Int64, true), Field::new("text", DataType::String, true)]);
    let operator = |id, name: &str, kind| PlanOperator {
        id,
        name: name.into(),
        kind,
        parallelism: 2,
        schema: schema.clone(),
        constraint: PlacementConstraint::default(),
    };
    let fields = vec![
        DatagenField::Integer { min: 0, max: 1_000_000, distinct: None, null_rate: 0.0 },
        DatagenField::Text { length: 10, distinct: None, null_rate: 0.1 },
    ];
    let source = Source {
        table: "in".into(),
        connector: SourceConnector::Datagen(DatagenOptions {
            rows_per_second: None,
            number_of_rows: None,
            seed: 1,
            fields,
        }),
        format: None,
        physical: schema.clone(),
        metadata: vec![],
        project: vec![Expr::column(0, DataType::Int64), Expr::column(1, DataType::String)],
        watermark: None,
    };
    let sink =
        Sink { table: "out".into(), connector: SinkConnector::Blackhole, format: None, changelog: false, keys: vec![] };
    let edge = PlanEdge {
        from: SOURCE,
        output: EdgeOutput::Main,
        to: SINK,
        input: 0,
        exchange: plan::ExchangeStrategy::Hash(vec![0]),
        changelog: false,
    };
    Plan {
        name: "two".into(),
        operators: vec![
            operator(SOURCE, "Source(in)", OperatorKind::Source(source)),
            operator(SINK, "Sink(out)", OperatorKind::Sink(sink)),
        ],
        edges: vec![edge],
        max_parallelism: 128,
        config: BTreeMap::from([("exchange.compression".into(), "lz4".into())]),
        modules: BTreeMap::new(),
        given: Vec::new(),
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    }
}

fn worker(number: u32) -> WorkerId {
    WorkerId(format!("w{number}"))
}

fn subtask(operator: OperatorId, index: u32) -> SubtaskId {
    SubtaskId { operator, index }
}

/// Places the test job on two workers: worker 0 runs source subtask 0 and sink subtask 1, and worker 1 runs the other two.
fn placement(here: u32, peers: &BTreeMap<WorkerId, String>) -> RegionPlacement {
    let tasks = [(SOURCE, 0, 0), (SOURCE, 1, 1), (SINK, 0, 1), (SINK, 1, 0)];
    let tasks = tasks.into_iter().map(|(operator, index, on)| (subtask(operator, index), worker(on))).collect();
    RegionPlacement { here: worker(here), peers: peers.clone(), tasks }
}

fn deploy_to(here: u32, peers: &BTreeMap<WorkerId, String>) -> AgentCommand {
    let placement = placement(here, peers);
    AgentCommand::Deploy(Box::new(DeployRequest {
        plan: plan().encode(),
        placement,
        restore: None,
        state: "memory://".into(),
        slots: 1,
        stop: None,
        models: Default::default(),
        registry: String::new(),
    }))
}

fn id() -> DeploymentId {
    DeploymentId { job: JobId("two".into()), region: 0, incarnation: Incarnation(3) }
}

fn agent(work_dir: &std::path::Path, exchange: Option<Arc<NetworkExchange>>) -> AgentHandle {
    let config = WorkerConfig {
        memory_bytes: 1 << 28,
        slots: 2,
        work_dir: work_dir.into(),
        site: String::new(),
        labels: BTreeMap::new(),
        secrets: Default::default(),
        durable_dir: None,
        room: Default::default(),
        resumable: true,
        bugs: crate::config::PlantedWorkerBugs::default(),
    };
    DeploymentAgent::start(
        id(),
        AgentContext {
            memory: crate::state::WorkerMemory::new(config.memory_bytes),
            config,
            clock: Arc::new(|| 0),
            exchange,
            bridges: Default::default(),
            copies: None,
        },
    )
}

async fn next(agent: &mut AgentHandle) -> DeploymentReport {
    let event = tokio::time::timeout(Duration::from_secs(20), agent.reports.recv()).await;
    event.expect("something happens").expect("the agent is there")
}

/// Returns the next `count` reports from the worker that `pick` accepts. Panics on a failure event.
async fn all<T>(agent: &mut AgentHandle, count: usize, pick: impl Fn(&DeploymentReport) -> Option<T>) -> Vec<T> {
    let mut picked = Vec::new();
    while picked.len() < count {
        let event = next(agent).await;
        assert!(!matches!(event, DeploymentReport::Failed { .. } | DeploymentReport::Declined { .. }), "{event:?}");
        picked.extend(pick(&event));
    }
    picked
}

fn rows(agents: &[AgentHandle], of: OperatorId, counter: Counter) -> u64 {
    let metered =
        agents.iter().map(|agent| agent.subtask_metrics.lock().unwrap_or_else(PoisonError::into_inner).clone());
    metered.flatten().filter(|m| m.subtask.operator == of).map(|m| m.metrics.get(counter)).sum()
}

/// Starts both workers and waits until all their tasks run.
async fn running(work_dirs: &[tempfile::TempDir; 2]) -> Vec<AgentHandle> {
    let listen = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    let exchanges = [(); 2].map(|()| NetworkExchange::start(listen).expect("a free port"));
    let addresses = exchanges.iter().map(|exchange| exchange.local_addr().to_string());
    let peers: BTreeMap<_, _> = (0..).map(worker).zip(addresses).collect();
    let mut agents: Vec<_> =
        work_dirs.iter().zip(&exchanges).map(|(work, exchange)| agent(work.path(), Some(exchange.clone()))).collect();
    for (here, agent) in (0..).zip(&mut agents) {
        agent.commands.send(deploy_to(here, &peers)).await.expect("the agent is there");
        all(agent, 1, |event| (*event == DeploymentReport::Running).then_some(())).await;
    }
    agents
}

fn directories() -> [tempfile::TempDir; 2] {
    [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"))
}

async fn send_to_all(agents: &[AgentHandle], command: AgentCommand) {
    for agent in agents {
        agent.commands.send(command.clone()).await.expect("the agent is there");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_on_two_workers_takes_checkpoints_ends_and_loses_no_row() {
    let work_dirs = directories();
    let mut agents = running(&work_dirs).await;
    let scratch = work_dirs[0].path().join("two-0-3");
    std::fs::create_dir_all(&scratch).expect("it may be written");
    send_to_all(&agents, AgentCommand::Trigger { epoch: EPOCH, generation: 0 }).await;
    for (here, agent) in (0..).zip(&mut agents) {
        let mut acked = all(agent, 2, |event| match event {
            DeploymentReport::Acked { epoch: EPOCH, subtask, .. } => Some(*subtask),
            _ => None,
        })
        .await;
        acked.sort();
        assert_eq!(acked, [subtask(SOURCE, here), subtask(SINK, 1 - here)]);
    }
    send_to_all(&agents, AgentCommand::Stop { drain: true }).await;
    for agent in &mut agents {
        all(agent, 2, |event| matches!(event, DeploymentReport::Ended { .. }).then_some(())).await;
    }
    let sent = rows(&agents, SOURCE, Counter::RowsOut);
    assert!(sent > 0);
    assert_eq!(rows(&agents, SINK, Counter::RowsIn), sent);
    assert!(scratch.exists());
    send_to_all(&agents, AgentCommand::Cancel).await;
    for agent in &mut agents {
        all(agent, 1, |event| (*event == DeploymentReport::Stopped).then_some(())).await;
    }
    assert!(!scratch.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_on_one_worker_does_not_fail_the_other() {
    let work_dirs = directories();
    let mut agents = running(&work_dirs).await;
    send_to_all(&agents[..1], AgentCommand::Cancel).await;
    all(&mut agents[0], 1, |event| (*event == DeploymentReport::Stopped).then_some(())).await;
    // The first worker's tasks are gone, so the second worker's source cannot send and its sink gets no input.
    // Cancelling must stop both anyway.
    send_to_all(&agents[1..], AgentCommand::Cancel).await;
    all(&mut agents[1], 1, |event| (*event == DeploymentReport::Stopped).then_some(())).await;
}

#[tokio::test]
async fn unreachable_placement_fails_deployment_and_names_the_worker() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let listen = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    let exchange = NetworkExchange::start(listen).expect("a free port");
    for (exchange, expected) in
        [(None, "this worker has no network exchange"), (Some(exchange), "w1 has tasks but no address")]
    {
        let mut agent = agent(work.path(), exchange);
        let peers = BTreeMap::from([(worker(0), "127.0.0.1:1".to_string())]);
        send_to_all(std::slice::from_ref(&agent), deploy_to(0, &peers)).await;
        let DeploymentReport::Failed { error, .. } = next(&mut agent).await else { panic!("it cannot run") };
        assert!(error.message.contains(expected), "{}", error.message);
        assert_eq!(next(&mut agent).await, DeploymentReport::Stopped);
    }
}

#[test]
fn memory_is_divided_by_slots() {
    assert_eq!(compute_memory_share(1000, 1, 1), 1000);
    assert_eq!(compute_memory_share(1000, 1, 4), 250);
    assert_eq!(compute_memory_share(1000, 3, 4), 750);
    assert_eq!(compute_memory_share(u64::MAX, 2, 2), u64::MAX);
    // A job's slot count is clamped to the range from 1 to the worker's total.
    assert_eq!(compute_memory_share(1000, 0, 4), 250);
    assert_eq!(compute_memory_share(1000, 9, 4), 1000);
    assert_eq!(compute_memory_share(1000, 1, 0), 1000);
}

#[test]
fn local_phase_of_a_window_takes_no_share_of_the_memory() {
    let window = |phase| {
        OperatorKind::WindowAggregate(plan::WindowAggregate {
            window: plan::WindowKind::Tumble { size_ms: 1, offset_ms: 0 },
            time: plan::TimeDomain::Event { column: 0 },
            ltz: false,
            zone: None,
            keys: vec![0],
            aggregates: vec![],
            phase,
            late_output: false,
        })
    };
    let with = |phases: &[plan::AggregationPhase]| {
        let mut plan = plan();
        let mut operators = (3..).zip(phases).map(|(id, phase)| {
            let (id, kind) = (OperatorId(id), window(*phase));
            PlanOperator { id, kind, ..plan.operators[0].clone() }
        });
        let operators: Vec<PlanOperator> = operators.by_ref().collect();
        plan.operators.extend(operators);
        plan
    };
    let here = |subtask: SubtaskId| subtask.index == 0;
    assert_eq!(count_local_stateful_subtasks(&with(&[plan::AggregationPhase::Single]), here), 1);
    assert_eq!(
        count_local_stateful_subtasks(&with(&[plan::AggregationPhase::Local, plan::AggregationPhase::Global]), here),
        1
    );
    assert_eq!(
        count_local_stateful_subtasks(&with(&[plan::AggregationPhase::Local, plan::AggregationPhase::Global]), |_| {
            true
        }),
        2,
        "two subtasks"
    );
}
