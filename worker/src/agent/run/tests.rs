//! Tests cancelling a job's tasks at awkward moments, such as during a restore.

use super::uploads::await_reporting_stalls;
use super::*;
use crate::agent::testing::plan;
use crate::state::{KeyedStateStore, MemoryStore, StagedContent, StagedFile};
use crate::task::SubtaskSnapshot;
use ef_proto::checkpoint::{Manifest, OperatorState, StateFile, SubtaskState};
use ef_proto::connector::SinkConnector;
use ef_proto::expr::Expr;
use ef_proto::ids::{Incarnation, JobId, OperatorId, SubtaskId};
use ef_proto::plan::{Calc, ExchangeStrategy, OperatorKind, PlanEdge, PlanOperator};
use ef_proto::rpc::{RegionPlacement, SubtaskStallKind};
use ef_proto::schema::DataType;
use std::fs::File;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(20);
const NOW_MS: i64 = 1_772_323_200_000;

fn start(scratch: &Path) -> AgentHandle {
    DeploymentAgent::start(create_deployment_id(), create_context(scratch))
}

fn create_deployment_id() -> DeploymentId {
    DeploymentId { job: JobId("job".into()), region: 0, incarnation: Incarnation(2) }
}

fn create_context(scratch: &Path) -> AgentContext {
    let config = WorkerConfig {
        memory_bytes: 64 << 20,
        slots: 1,
        work_dir: scratch.join("work"),
        site: String::new(),
        labels: Default::default(),
        secrets: Default::default(),
        durable_dir: None,
        room: Default::default(),
        resumable: true,
        bugs: crate::config::PlantedWorkerBugs::default(),
    };
    AgentContext {
        memory: crate::state::WorkerMemory::new(config.memory_bytes),
        config,
        clock: Arc::new(|| NOW_MS),
        exchange: None,
        bridges: Default::default(),
        copies: None,
    }
}

fn deploy_from(scratch: &Path, restore: Option<Manifest>) -> AgentCommand {
    deploy_of(scratch, &plan(SinkConnector::Blackhole), restore)
}

fn deploy_of(scratch: &Path, plan: &Plan, restore: Option<Manifest>) -> AgentCommand {
    let placement = RegionPlacement::solo(plan);
    let (plan, state) = (plan.encode(), scratch.join("state").display().to_string());
    AgentCommand::Deploy(Box::new(DeployRequest {
        plan,
        placement,
        restore,
        state,
        slots: 1,
        stop: None,
        models: Default::default(),
        registry: String::new(),
    }))
}

/// A checkpoint manifest in which the first source's state is in the file `path`.
fn manifest(path: &str) -> Manifest {
    let file = StateFile { path: path.into(), name: "file".into(), bytes: 1, crc32: 0 };
    let state = SubtaskState { key_groups: 0..128, keyed: vec![file], ..SubtaskState::default() };
    let operator = OperatorState { id: OperatorId(1), name: "Source".into(), parallelism: 1, subtasks: vec![state] };
    Manifest {
        job: JobId("job".into()),
        incarnation: Incarnation(1),
        epoch: Epoch(1),
        triggered_at_ms: 0,
        terminal: false,
        max_parallelism: 128,
        operators: vec![operator],
        models: Default::default(),
        state_description: String::new(),
        losses: None,
    }
}

#[test]
fn deployment_waiting_for_its_state_is_cancelled_at_once() {
    let scratch = tempfile::tempdir().expect("a directory");
    let pipe = scratch.path().join("state/jobs/job/pipe");
    std::fs::create_dir_all(scratch.path().join("state/jobs/job")).expect("ours");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).expect("a named pipe");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut agent = start(scratch.path());
        // The checkpoint's state file is a FIFO without a writer, so the restore blocks when it opens the file.
        agent.commands.send(deploy_from(scratch.path(), Some(manifest("pipe")))).await.expect("it listens");
        agent.commands.send(AgentCommand::Cancel).await.expect("it listens");
        let event = timeout(Duration::from_secs(4), agent.reports.recv()).await.expect("nobody writes to it");
        assert_eq!(event, Some(DeploymentReport::Stopped));
    });
    // Unblock the thread that reads the FIFO, because the tokio runtime waits for that thread on shutdown.
    let open = File::options().read(true).write(true).open(&pipe).expect("opens");
    drop(runtime);
    drop(open);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_is_the_last_event_whenever_cancel_arrives() {
    // The number of times that the test deploys and cancels a job. The first run is cancelled once its tasks run, each
    // further run earlier, and the last before it starts.
    const MOMENTS: usize = 20;
    let mut looks_until_running = usize::MAX / MOMENTS;
    for moment in (0..=MOMENTS).rev() {
        let scratch = tempfile::tempdir().expect("a directory");
        let mut agent = start(scratch.path());
        agent.commands.send(deploy_from(scratch.path(), None)).await.expect("it listens");
        let (mut events, mut looks) = (Vec::new(), 0);
        let comes = async {
            while events.is_empty() && looks < looks_until_running * moment / MOMENTS {
                tokio::task::yield_now().await;
                events.extend(agent.reports.try_recv());
                looks += 1;
            }
        };
        timeout(SOON, comes).await.expect("its tasks run");
        if moment == MOMENTS {
            looks_until_running = looks;
        }
        agent.commands.send(AgentCommand::Cancel).await.expect("it listens");
        while events.last() != Some(&DeploymentReport::Stopped) {
            events.push(timeout(SOON, agent.reports.recv()).await.expect("it ends").expect("it says so"));
        }
        assert!(
            matches!(events[..], [DeploymentReport::Stopped] | [DeploymentReport::Running, DeploymentReport::Stopped]),
            "{events:?}"
        );
        let left = || std::fs::read_dir(scratch.path().join("work")).map_or(0, |work| work.count());
        assert_eq!(left(), 0, "nobody is left who could write there");
    }
}

fn create_snapshot_with_deleted_file(scratch: &Path) -> SubtaskSnapshot {
    let mut staged = MemoryStore::new("uid".into(), 0..128).snapshot().expect("memory only");
    staged.files.push(StagedFile { name: "1.sst".into(), content: StagedContent::File(scratch.join("deleted")) });

    let subtask = SubtaskId { operator: OperatorId(2), index: 0 };
    SubtaskSnapshot {
        subtask,
        blob: Vec::new(),
        staged_files: Some(staged),
        state_summary: None,
        watermark: None,
        losses: Box::default(),
    }
}

/// The test replaces the agent's loop, so that the agent has not learned of the exit when the upload fails.
#[tokio::test(flavor = "multi_thread")]
async fn broken_upload_is_not_declined_after_a_task_has_exited() {
    let scratch = tempfile::tempdir().expect("a directory");
    let (report_sender, mut reports) = mpsc::channel(QUEUE_CAPACITY);
    let (event_sender, mut task_events) = mpsc::channel(QUEUE_CAPACITY);
    let mut agent = DeploymentAgent {
        id: create_deployment_id(),
        agent_context: create_context(scratch.path()),
        reports: report_sender,
        task_event_sender: Some(event_sender),
        subtask_metrics: Arc::default(),
        is_final_run: Arc::default(),
        stage: AgentStage::Idle,
        packed_operators: Vec::new(),
        pending_model_load: None,
        is_stopping: false,
    };
    agent.handle_command(deploy_from(scratch.path(), None));
    let deployed = wait_for_tasks_to_start(&mut agent.stage).await;
    assert_eq!(agent.on_deploy_finished(deployed), [DeploymentReport::Running]);

    agent.upload_and_acknowledge(Epoch(1), create_snapshot_with_deleted_file(scratch.path()));
    let report = timeout(SOON, reports.recv()).await.expect("the upload ends");
    assert!(matches!(report, Some(DeploymentReport::Declined { .. })), "{report:?}");

    agent.send_to_all_tasks(&TaskControlMessage::Cancel);
    while timeout(SOON, task_events.recv()).await.expect("the tasks exit").is_some() {}
    agent.upload_and_acknowledge(Epoch(2), create_snapshot_with_deleted_file(scratch.path()));

    // The upload continues, and holds the last sender of reports.
    drop(agent);
    assert_eq!(timeout(SOON, reports.recv()).await.expect("the upload ends"), None);
}

#[tokio::test]
async fn unresponsive_store_is_reported_until_upload_completes() {
    let stall_reasons = crate::metrics::StallReasons::default();
    let server = stall_reasons.reporter();
    let (done, upload) = tokio::sync::oneshot::channel();
    let asked = tokio::sync::Notify::new();
    let trouble = || {
        asked.notify_one();
        Some("Connection refused".to_string())
    };
    let look = async {
        asked.notified().await;
        done.send(7).expect("it waits");
        stall_reasons.most_severe().expect("the stall is reported").what
    };
    let (uploaded, stall_message) = tokio::join!(await_reporting_stalls(upload, trouble, &server), look);
    assert_eq!(
        (uploaded, &*stall_message),
        (Ok(7), "the state store does not accept the checkpoint: Connection refused")
    );
    drop(server);
    assert_eq!(stall_reasons.most_severe(), None);
}

/// Even an operator without a connector can stall, if the checkpoint store is unreachable.
#[tokio::test(flavor = "multi_thread")]
async fn stall_reason_of_any_operator_keeps_its_start_time() {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut plan = plan(SinkConnector::Blackhole);
    let (sink, calc) = (plan.operators.pop().expect("its sink"), OperatorId(3));
    let columns = Calc { filter: None, project: vec![Expr::column(0, DataType::Int64)] };
    plan.operators.extend([PlanOperator { id: calc, kind: OperatorKind::Calc(columns), ..sink.clone() }, sink]);
    let below = PlanEdge { from: calc, exchange: ExchangeStrategy::Forward, ..plan.edges[0].clone() };
    plan.edges[0].to = calc;
    plan.edges.push(below);
    let mut agent = start(scratch.path());
    agent.commands.send(deploy_of(scratch.path(), &plan, None)).await.expect("it listens");
    assert_eq!(timeout(SOON, agent.reports.recv()).await.expect("soon"), Some(DeploymentReport::Running));
    let metered = lock(&agent.subtask_metrics).clone();
    for id in plan.operators.iter().map(|op| op.id) {
        let of = metered.iter().find(|of| of.subtask.operator == id).expect("it runs here");
        let store = of.metrics.stall_reasons.reporter();
        store.report_stall(SubtaskStallKind::Server, "away");
        assert_eq!(of.metrics.stall_reasons.most_severe().expect("it is met").since_ms, NOW_MS as u64, "{id}");
    }
    agent.commands.send(AgentCommand::Cancel).await.expect("it listens");
    while timeout(SOON, agent.reports.recv()).await.expect("soon") != Some(DeploymentReport::Stopped) {}
}
