//! Tests the actions and reports with which the worker's coordinator protocol responds to each event.

mod interleavings;

use super::*;
use ef_proto::checkpoint::SubtaskState;
use ef_proto::ids::{Incarnation, OperatorId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::rpc::{DeploymentPhase, RegionPlacement, WorkerMessage};

fn identity(term: u64) -> WorkerHello {
    WorkerHello {
        worker: WorkerId("w".into()),
        boot: 1,
        version: "0".into(),
        tier: Tier::Cloud,
        site: String::new(),
        labels: BTreeMap::new(),
        slots: 1,
        memory_bytes: 1,
        data_address: "127.0.0.1:1".into(),
        term,
        deployments: Vec::new(),
        prefetches: true,
    }
}

fn id(incarnation: u64) -> DeploymentId {
    DeploymentId { job: JobId("j".into()), region: 0, incarnation: Incarnation(incarnation) }
}

fn subtask(index: u32) -> SubtaskId {
    SubtaskId { operator: OperatorId(1), index }
}

fn deploy() -> AgentCommand {
    let placement = RegionPlacement::default();
    AgentCommand::Deploy(Box::new(DeployRequest {
        plan: vec![],
        placement,
        restore: None,
        state: String::new(),
        slots: 1,
        stop: None,
        models: Default::default(),
        registry: String::new(),
    }))
}

fn acked(epoch: u64, index: u32) -> rpc::DeploymentReport {
    let state = SubtaskState { index, ..SubtaskState::default() };
    rpc::DeploymentReport::Acked { epoch: Epoch(epoch), subtask: subtask(index), state }
}

/// The worker's protocol state machine under test, with helper methods.
struct SessionFixture {
    session: CoordinatorSession,
    now: u64,
}

impl SessionFixture {
    fn new() -> SessionFixture {
        let mut talk = SessionFixture { session: CoordinatorSession::new(identity(5)), now: 0 };
        talk.connect();
        talk
    }

    fn step(&mut self, event: Event) -> Vec<Action> {
        self.session.step(event, self.now)
    }

    /// Opens a new stream to the coordinator, completes the handshake and returns the reports that the worker resends.
    fn connect(&mut self) -> Vec<rpc::DeploymentReport> {
        self.step(Event::Connected);
        let hello = self.session.take_next_report();
        assert!(matches!(hello, Some(WorkerMessage::Hello(_))), "{hello:?}");
        assert_eq!(self.session.take_next_report(), None, "nothing before the Welcome");
        let welcome = CoordinatorMessageBody::Welcome {
            heartbeat_interval_ms: 1000,
            heartbeat_timeout_ms: 10_000,
            deleted_sites: vec![],
            ended_jobs: vec![],
            site_connected: false,
            held_rows_choices: vec![],
            drains: true,
            omittable_heartbeats: 0,
        };
        let actions = self.step(Event::Message(CoordinatorMessage { term: 5, body: welcome }));
        assert_eq!(actions, [Action::Welcomed { heartbeat_interval_ms: 1000 }]);
        self.said()
    }

    fn order(&mut self, incarnation: u64, command: AgentCommand) -> Vec<Action> {
        let body = CoordinatorMessageBody::Command { deployment: id(incarnation), command };
        self.step(Event::Message(CoordinatorMessage { term: 5, body }))
    }

    fn event(&mut self, incarnation: u64, event: rpc::DeploymentReport) -> Vec<Action> {
        self.step(Event::Agent { deployment: id(incarnation), event })
    }

    fn said(&mut self) -> Vec<rpc::DeploymentReport> {
        let reports = std::iter::from_fn(|| self.session.take_next_report());
        reports
            .map(|report| match report {
                WorkerMessage::Event { event, .. } => event,
                other => panic!("{other:?}"),
            })
            .collect()
    }

    fn held(&self) -> Vec<(u64, DeploymentPhase)> {
        self.session.build_hello().deployments.iter().map(|held| (held.deployment.incarnation.0, held.phase)).collect()
    }

    fn running(&mut self, incarnation: u64) {
        let actions = self.order(incarnation, deploy());
        assert!(matches!(&actions[..], [Action::StartAgent { deployment, .. }] if *deployment == id(incarnation)));
        assert_eq!(self.event(incarnation, rpc::DeploymentReport::Running), []);
        assert_eq!(self.said(), [rpc::DeploymentReport::Running]);
    }
}

fn command(incarnation: u64, command: AgentCommand) -> Action {
    Action::Command { deployment: id(incarnation), command }
}

#[test]
fn possibly_lost_reports_are_resent_on_a_new_stream() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    let committed = |epoch| rpc::DeploymentReport::Committed { epoch: Epoch(epoch), subtask: subtask(0) };
    let declined =
        rpc::DeploymentReport::Declined { epoch: Epoch(3), subtask: subtask(1), reason: "full".into(), kind: None };
    let ended = rpc::DeploymentReport::Ended { subtask: subtask(1) };
    for event in [committed(1), committed(2), acked(3, 0), declined.clone(), ended.clone()] {
        talk.event(1, event);
    }
    let repeated = [rpc::DeploymentReport::Running, ended, committed(2), acked(3, 0), declined];
    assert_eq!(talk.connect(), repeated);
    assert_eq!(talk.connect(), repeated, "and on the one after that");
    let complete = AgentCommand::Complete { epoch: Epoch(3) };
    assert_eq!(talk.order(1, complete.clone()), [command(1, complete)]);
    assert_eq!(talk.connect(), repeated[..3], "the epoch is over");
    talk.event(1, acked(3, 2));
    assert_eq!(talk.said(), [], "an ack that comes too late is of no use");
}

#[test]
fn stuck_stream_loses_nothing_and_reports_the_latest_state() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    for epoch in 1..=3 {
        talk.event(1, acked(epoch, 0));
        talk.order(1, AgentCommand::Complete { epoch: Epoch(epoch) });
        talk.event(1, rpc::DeploymentReport::Committed { epoch: Epoch(epoch), subtask: subtask(0) });
    }
    talk.event(1, acked(4, 0));
    let committed = rpc::DeploymentReport::Committed { epoch: Epoch(3), subtask: subtask(0) };
    assert_eq!(talk.said(), [committed, acked(4, 0)]);
}

#[test]
fn failure_is_repeated_until_it_is_cancelled() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    let failed = |text: &str| rpc::DeploymentReport::Failed { operator: OperatorId(7), error: Error::invalid(text) };
    talk.event(1, failed("the cause"));
    talk.event(1, failed("fallout"));
    assert_eq!(talk.event(1, rpc::DeploymentReport::Stopped), [Action::DropAgent(id(1))]);
    assert_eq!(talk.said(), [failed("the cause"), rpc::DeploymentReport::Stopped]);
    assert_eq!(talk.held(), [(1, DeploymentPhase::Leaving)]);
    assert_eq!(talk.connect(), [rpc::DeploymentReport::Running, failed("the cause"), rpc::DeploymentReport::Stopped]);
    assert_eq!(talk.order(1, AgentCommand::Cancel), []);
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped]);
    assert_eq!(talk.held(), []);
    assert_eq!(talk.connect(), []);
}

#[test]
fn unknown_deployment_answers_cancel_and_ignores_other_commands() {
    let mut talk = SessionFixture::new();
    assert_eq!(talk.order(9, AgentCommand::Cancel), []);
    assert_eq!(talk.order(9, AgentCommand::Cancel), []);
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped]);
    for other in [AgentCommand::Trigger { epoch: Epoch(1), generation: 0 }, AgentCommand::Complete { epoch: Epoch(1) }]
    {
        assert_eq!(talk.order(9, other), []);
    }
    assert_eq!(talk.said(), []);
}

#[test]
fn higher_incarnation_starts_after_the_older_one_has_stopped() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    assert_eq!(talk.order(2, deploy()), [command(1, AgentCommand::Cancel)]);
    assert_eq!(talk.order(2, deploy()), [], "said twice");
    assert_eq!(talk.held(), [(1, DeploymentPhase::Leaving), (2, DeploymentPhase::Starting)]);
    let actions = talk.event(1, rpc::DeploymentReport::Stopped);
    assert!(matches!(&actions[..], [Action::DropAgent(one), Action::StartAgent { deployment: two, .. }]
        if *one == id(1) && *two == id(2)));
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped]);
    assert_eq!(talk.held(), [(2, DeploymentPhase::Starting)]);
    let actions = talk.order(1, deploy());
    assert!(matches!(&actions[..], [Action::Warn { .. }]), "the older one does not come back: {actions:?}");
}

#[test]
fn deployment_waits_for_other_stopping_regions_of_the_job() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    talk.order(1, AgentCommand::Cancel);
    let other = DeploymentId { region: 4, ..id(2) };
    let body = CoordinatorMessageBody::Command { deployment: other.clone(), command: deploy() };
    assert_eq!(
        talk.step(Event::Message(CoordinatorMessage { term: 5, body })),
        [],
        "its operators may be those that are leaving"
    );
    let actions = talk.event(1, rpc::DeploymentReport::Stopped);
    assert!(
        matches!(&actions[..], [Action::DropAgent(_), Action::StartAgent { deployment, .. }] if *deployment == other)
    );
}

#[test]
fn tasks_that_hang_hold_up_their_successor_for_a_second_only() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    talk.now = 100;
    talk.order(2, deploy());
    assert_eq!(talk.session.next_tick_ms(), Some(1100));
    talk.now = 1099;
    assert_eq!(talk.step(Event::Tick), []);
    talk.now = 1100;
    let actions = talk.step(Event::Tick);
    assert!(
        matches!(&actions[..], [Action::Warn { .. }, Action::StartAgent { deployment, .. }] if *deployment == id(2))
    );
    assert_eq!(talk.session.next_tick_ms(), None, "told once");
    assert_eq!(talk.held(), [(1, DeploymentPhase::Leaving), (2, DeploymentPhase::Starting)], "it has not gone");
    assert_eq!(talk.event(1, rpc::DeploymentReport::Stopped), [Action::DropAgent(id(1))]);
    assert_eq!(talk.held(), [(2, DeploymentPhase::Starting)]);
}

#[test]
fn deployment_that_waits_can_be_cancelled_and_superseded() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    talk.order(2, deploy());
    assert_eq!(talk.order(3, deploy()), [], "the first is on its way out already");
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped], "the second never started");
    assert_eq!(talk.order(3, AgentCommand::Cancel), []);
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped]);
    assert_eq!(talk.event(1, rpc::DeploymentReport::Stopped), [Action::DropAgent(id(1))], "nothing is left to start");
    assert_eq!(talk.held(), []);
}

#[test]
fn older_term_is_refused_and_a_new_term_is_persisted_first() {
    let mut talk = SessionFixture::new();
    let body = |command| CoordinatorMessageBody::Command { deployment: id(1), command };
    let refused = talk.step(Event::Message(CoordinatorMessage { term: 4, body: body(deploy()) }));
    assert!(
        matches!(&refused[..], [Action::Warn { message, .. }] if message.contains("term 4") && message.contains("term 5"))
    );
    assert_eq!(talk.held(), []);
    assert_eq!(
        talk.step(Event::Message(CoordinatorMessage { term: 7, body: body(deploy()) })),
        [Action::PersistTerm(7)]
    );
    assert_eq!(talk.held(), [], "not before it is on disk");
    assert!(matches!(&talk.step(Event::TermPersisted)[..], [Action::StartAgent { .. }]));
    let refused = talk.step(Event::Message(CoordinatorMessage { term: 6, body: body(AgentCommand::Cancel) }));
    assert!(matches!(&refused[..], [Action::Warn { .. }]));
    let old = CoordinatorMessageBody::Welcome {
        heartbeat_interval_ms: 1,
        heartbeat_timeout_ms: 2,
        deleted_sites: vec![],
        ended_jobs: vec![],
        site_connected: false,
        held_rows_choices: vec![],
        drains: true,
        omittable_heartbeats: 0,
    };
    assert!(matches!(&talk.step(Event::Message(CoordinatorMessage { term: 6, body: old }))[..], [Action::Hangup(_)]));
    assert_eq!(talk.session.build_hello().term, 7);
}

#[test]
fn cancelled_job_is_deleted_once_it_has_no_deployments() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    let welcome = || CoordinatorMessageBody::Welcome {
        heartbeat_interval_ms: 1,
        heartbeat_timeout_ms: 2,
        deleted_sites: vec![],
        ended_jobs: vec!["j".into(), "other".into()],
        site_connected: false,
        held_rows_choices: vec![],
        drains: true,
        omittable_heartbeats: 0,
    };
    let welcomed = Action::Welcomed { heartbeat_interval_ms: 1 };
    let actions = talk.step(Event::Message(CoordinatorMessage { term: 5, body: welcome() }));
    assert_eq!(actions, [welcomed.clone(), Action::DeleteJobs(vec!["other".into()])]);
    talk.order(1, AgentCommand::End);
    talk.event(1, rpc::DeploymentReport::Stopped);
    let actions = talk.step(Event::Message(CoordinatorMessage { term: 5, body: welcome() }));
    assert_eq!(actions, [welcomed, Action::DeleteJobs(vec!["j".into(), "other".into()])]);
}

#[test]
fn sites_are_reported_only_on_change() {
    let mut talk = SessionFixture::new();
    let mut hears = |deleted: &[&str], connected| {
        let welcome = CoordinatorMessageBody::Welcome {
            heartbeat_interval_ms: 1,
            heartbeat_timeout_ms: 2,
            deleted_sites: deleted.iter().map(|site| site.to_string()).collect(),
            ended_jobs: vec![],
            site_connected: connected,
            held_rows_choices: vec![],
            drains: true,
            omittable_heartbeats: 0,
        };
        let actions = talk.step(Event::Message(CoordinatorMessage { term: 5, body: welcome }));
        actions.into_iter().find(|action| matches!(action, Action::Sites { .. }))
    };
    let sites = |deleted: &[&str], connected| {
        Some(Action::Sites { deleted: deleted.iter().map(|site| site.to_string()).collect(), connected })
    };
    assert_eq!([hears(&[], false), hears(&[], true), hears(&[], true)], [None, sites(&[], true), None]);
    assert_eq!([hears(&["a"], true), hears(&["a"], false)], [sites(&["a"], true), sites(&["a"], false)]);
}

#[test]
fn command_has_no_effect_if_its_term_cannot_be_persisted() {
    let mut talk = SessionFixture::new();
    let order =
        CoordinatorMessage { term: 7, body: CoordinatorMessageBody::Command { deployment: id(1), command: deploy() } };
    assert_eq!(talk.step(Event::Message(order)), [Action::PersistTerm(7)]);
    talk.step(Event::Disconnected);
    talk.connect();
    assert_eq!((talk.held(), talk.session.build_hello().term), (vec![], 5));
}

#[test]
fn duplicate_triggers_inject_one_barrier() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    let trigger = |epoch| AgentCommand::Trigger { epoch: Epoch(epoch), generation: 0 };
    assert_eq!(talk.order(1, trigger(1)), [command(1, trigger(1))]);
    assert_eq!(talk.order(1, trigger(1)), []);
    talk.order(1, AgentCommand::Abort { epoch: Epoch(2) });
    assert_eq!(talk.order(1, trigger(2)), [], "it was aborted before it began");
    assert_eq!(talk.order(1, trigger(3)), [command(1, trigger(3))]);
}

#[test]
fn early_commands_are_deferred_until_tasks_run() {
    let mut talk = SessionFixture::new();
    talk.order(1, deploy());
    let (complete, stop) = (AgentCommand::Complete { epoch: Epoch(4) }, AgentCommand::Stop { drain: true });
    for early in [complete.clone(), AgentCommand::Trigger { epoch: Epoch(5), generation: 0 }, stop.clone()] {
        assert_eq!(talk.order(1, early), []);
    }
    assert_eq!(talk.order(1, AgentCommand::Abort { epoch: Epoch(5) }), []);
    assert_eq!(talk.event(1, rpc::DeploymentReport::Running), [command(1, complete), command(1, stop)]);
}

#[test]
fn shutdown_fails_running_deployments_and_ignores_commands() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    talk.order(2, deploy());
    assert_eq!(talk.step(Event::Shutdown), [], "the first was told already, the second has not begun");
    let said = talk.said();
    assert!(
        matches!(&said[..], [rpc::DeploymentReport::Failed { error, .. }, rpc::DeploymentReport::Stopped]
        if error.message.contains("shutting down")),
        "{said:?}"
    );
    assert_eq!(talk.session.count_live_agents(), 1);
    assert_eq!(talk.order(3, deploy()), []);
    talk.event(1, rpc::DeploymentReport::Stopped);
    assert_eq!(talk.session.count_live_agents(), 0);
}

#[test]
fn lost_agent_is_a_failure() {
    let mut talk = SessionFixture::new();
    talk.running(1);
    assert_eq!(talk.step(Event::AgentLost(id(1))), [Action::DropAgent(id(1))]);
    assert!(matches!(&talk.said()[..], [rpc::DeploymentReport::Failed { .. }, rpc::DeploymentReport::Stopped]));
}

#[test]
fn draining_worker_runs_its_tasks_until_the_coordinator_has_moved_them() {
    let mut talk = SessionFixture::new();
    talk.order(1, deploy());
    assert_eq!(talk.step(Event::Drain { within_ms: 25_000 }), []);
    assert_eq!(talk.session.take_next_report(), Some(WorkerMessage::ShuttingDown { within_ms: 25_000 }));
    talk.order(1, AgentCommand::Cancel);
    assert!(!talk.session.is_shut_down());
    talk.event(1, rpc::DeploymentReport::Stopped);
    assert!(talk.session.is_shut_down());
    assert_eq!(talk.said(), [rpc::DeploymentReport::Stopped], "no failure");
}

#[test]
fn drain_ends_when_nothing_can_move_the_tasks() {
    let cancel = [Action::Command { deployment: id(1), command: AgentCommand::Cancel }];
    let draining = |coordinator_drains| {
        let mut talk = SessionFixture::new();
        talk.session.coordinator_supports_drain = coordinator_drains;
        talk.order(1, deploy());
        let actions = talk.step(Event::Drain { within_ms: 25_000 });
        (talk, actions)
    };
    let (mut old_coordinator, actions) = draining(false);
    assert_eq!(actions, cancel);
    assert!(matches!(old_coordinator.said()[..], [rpc::DeploymentReport::Failed { .. }]), "only what it understands");
    assert_eq!(draining(true).0.step(Event::Disconnected), cancel);
    let (mut late, _) = draining(true);
    late.now = late.session.next_tick_ms().expect("the deadline");
    assert_eq!((late.now, late.step(Event::Tick)), (25_000, cancel.to_vec()));
}

#[test]
fn request_for_a_checkpoint_is_resent_until_one_is_triggered() {
    use rpc::DeploymentReport::{CheckpointWanted, Running};

    let mut fixture = SessionFixture::new();
    fixture.order(1, deploy());
    fixture.event(1, Running);
    fixture.event(1, CheckpointWanted);
    assert_eq!(fixture.said(), [Running, CheckpointWanted]);
    assert_eq!(fixture.connect(), [Running, CheckpointWanted]);

    fixture.order(1, AgentCommand::Trigger { epoch: Epoch(1), generation: 0 });
    assert_eq!(fixture.connect(), [Running]);
}
