//! Tests the worker's protocol state machine under random interleavings of commands, reconnects and events from tasks.

use super::*;
use proptest::prelude::*;

/// One random step of the test.
#[derive(Clone, Debug)]
enum Op {
    Connect,
    Disconnect,
    Welcome {
        term: u64,
    },
    /// A command from the coordinator. `kept`: whether persisting a new election term succeeds.
    Order {
        term: u64,
        region: u32,
        incarnation: u64,
        command: AgentCommand,
        kept: bool,
    },
    /// An event from the tasks of one of the deployed jobs.
    Agent {
        which: usize,
        event: rpc::DeploymentReport,
    },
    Pass {
        ms: u64,
    },
    Pull {
        reports: usize,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let epoch = || (1..6u64).prop_map(Epoch);
    let command = prop_oneof![
        6 => Just(deploy()),
        2 => Just(AgentCommand::Cancel),
        1 => Just(AgentCommand::End),
        3 => epoch().prop_map(|epoch| AgentCommand::Trigger { epoch, generation: 0 }),
        2 => epoch().prop_map(|epoch| AgentCommand::Complete { epoch }),
        1 => epoch().prop_map(|epoch| AgentCommand::Abort { epoch }),
        1 => any::<bool>().prop_map(|drain| AgentCommand::Stop { drain }),
    ];
    let order = (0..4u64, 0..2u32, 1..6u64, command, prop::bool::weighted(0.9));
    let order = order.prop_map(|(term, region, incarnation, command, kept)| {
        // Generate only two election terms, so that most commands carry the current leader's term.
        Op::Order { term: 5 + term / 2, region, incarnation, command, kept }
    });
    let event = prop_oneof![
        3 => Just(rpc::DeploymentReport::Running),
        4 => (1..6u64, 0..3u32).prop_map(|(epoch, index)| acked(epoch, index)),
        2 => (epoch(), 0..3u32).prop_map(|(epoch, index)| rpc::DeploymentReport::Committed { epoch, subtask: subtask(index) }),
        1 => (0..3u32).prop_map(|index| rpc::DeploymentReport::Ended { subtask: subtask(index) }),
        1 => Just(rpc::DeploymentReport::Failed { operator: OperatorId(1), error: Error::invalid("broken") }),
        2 => Just(rpc::DeploymentReport::Stopped),
    ];
    prop_oneof![
        2 => Just(Op::Connect),
        1 => Just(Op::Disconnect),
        3 => (5..7u64).prop_map(|term| Op::Welcome { term }),
        8 => order,
        8 => (any::<prop::sample::Index>(), event).prop_map(|(which, event)| Op::Agent { which: which.index(64), event }),
        2 => (0..700u64).prop_map(|ms| Op::Pass { ms }),
        2 => (0..4usize).prop_map(|reports| Op::Pull { reports }),
    ]
}

/// The test's reference model of a worker: which jobs' tasks are running, and which reports the coordinator must receive.
#[derive(Default)]
struct World {
    now: u64,
    up: bool,
    welcomed: bool,
    term: u64,
    /// The deployed runs of jobs, each with the time at which its tasks began to stop, if they have.
    agents: BTreeMap<DeploymentId, Option<u64>>,
    cancelled: BTreeSet<DeploymentId>,
    /// The acks that the coordinator must receive: those of checkpoints in progress, from tasks that are not cancelled.
    wanted: BTreeSet<(DeploymentId, Epoch, SubtaskId)>,
    over: BTreeMap<DeploymentId, Epoch>,
    /// The checkpoint acks that the coordinator has received since the last reconnect.
    heard: BTreeSet<(DeploymentId, Epoch, SubtaskId)>,
}

impl World {
    fn execute(&mut self, actions: &[Action]) {
        for action in actions {
            match action {
                Action::StartAgent { deployment, .. } => {
                    let others = self.agents.iter().filter(|(id, _)| id.region == deployment.region);
                    for (id, since) in others {
                        let gone = since.is_some_and(|since| since + TASK_EXIT_TIMEOUT_MS <= self.now);
                        assert!(gone, "{deployment} starts beside {id}, which leaves since {since:?}, at {}", self.now);
                        assert!(id.incarnation < deployment.incarnation, "{deployment} starts after {id}");
                    }
                    self.agents.insert(deployment.clone(), None);
                }
                Action::Command { deployment, command: AgentCommand::Cancel | AgentCommand::End } => {
                    let since = self.agents.get_mut(deployment).expect("commands go to agents");
                    since.get_or_insert(self.now);
                }
                Action::Command { deployment, .. } => assert!(self.agents.contains_key(deployment)),
                Action::DropAgent(deployment) => assert!(self.agents.remove(deployment).is_some()),
                Action::PersistTerm(_)
                | Action::Welcomed { .. }
                | Action::Sites { .. }
                | Action::ChooseHeldRows(_)
                | Action::DeleteJobs(_)
                | Action::Prefetch(_)
                | Action::Hangup(_)
                | Action::Warn { .. } => {}
            }
        }
    }

    /// Updates the test's reference model for a command that takes effect.
    fn obeyed(&mut self, id: &DeploymentId, command: &AgentCommand) {
        let region = |other: &DeploymentId| other.job == id.job && other.region == id.region;
        match command {
            AgentCommand::Deploy(_) => {
                let replaced = |of: &DeploymentId| region(of) && of.incarnation < id.incarnation;
                self.wanted.retain(|(of, ..)| !replaced(of));
                self.cancelled.extend(self.agents.keys().filter(|of| replaced(of)).cloned());
            }
            AgentCommand::Cancel | AgentCommand::End => {
                self.wanted.retain(|(of, ..)| of != id);
                self.cancelled.insert(id.clone());
            }
            AgentCommand::Complete { epoch } | AgentCommand::Abort { epoch } => {
                let over = self.over.entry(id.clone()).or_insert(*epoch);
                *over = (*over).max(*epoch);
                self.wanted.retain(|(of, epoch, _)| of != id || *epoch > self.over[id]);
            }
            AgentCommand::Trigger { .. }
            | AgentCommand::Prepare(_)
            | AgentCommand::Sample { .. }
            | AgentCommand::Stop { .. } => {}
        }
    }

    fn pull(&mut self, session: &mut CoordinatorSession) -> bool {
        match session.take_next_report() {
            None => return false,
            Some(WorkerMessage::Hello(hello)) => {
                let held: BTreeSet<&DeploymentId> = hello.deployments.iter().map(|held| &held.deployment).collect();
                assert!(self.agents.keys().all(|agent| held.contains(agent)), "the Hello names all agents");
            }
            Some(WorkerMessage::Event { deployment, event: rpc::DeploymentReport::Acked { epoch, subtask, .. } }) => {
                assert!(self.welcomed, "nothing but the Hello is said before the Welcome");
                self.heard.insert((deployment, epoch, subtask));
            }
            Some(_) => assert!(self.welcomed, "nothing but the Hello is said before the Welcome"),
        }
        true
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testing::count_seeds(512) as u32))]

    #[test]
    fn no_interleaving_loses_an_ack_or_applies_a_stale_command(ops in prop::collection::vec(op(), 1..120)) {
        let mut session = CoordinatorSession::new(identity(5));
        let mut world = World { term: 5, ..World::default() };
        for op in ops {
            match op {
                Op::Connect | Op::Disconnect => {
                    world.up = matches!(op, Op::Connect);
                    world.welcomed = false;
                    world.heard.clear();
                    let actions = session.step(if world.up { Event::Connected } else { Event::Disconnected }, world.now);
                    prop_assert_eq!(actions, []);
                }
                Op::Welcome { term } => {
                    // The coordinator sends a `Welcome` only after it has received the `WorkerHello`.
                    while world.pull(&mut session) {}
                    let body = CoordinatorMessageBody::Welcome { heartbeat_interval_ms: 1, heartbeat_timeout_ms: 1, deleted_sites: vec![], ended_jobs: vec![], site_connected: false, drains: true, omittable_heartbeats: 0, held_rows_choices: vec![] };
                    let mut actions = session.step(Event::Message(CoordinatorMessage { term, body }), world.now);
                    if actions == [Action::PersistTerm(term)] {
                        world.term = term;
                        actions = session.step(Event::TermPersisted, world.now);
                    }
                    world.welcomed |= matches!(actions[..], [Action::Welcomed { .. }]);
                    prop_assert_eq!(world.up && term == world.term, matches!(actions[..], [Action::Welcomed { .. }]));
                }
                Op::Order { term, region, incarnation, command, kept } => {
                    let id = DeploymentId { region, ..id(incarnation) };
                    let (before, newest) = (session.build_hello(), session.list_deployments_of_same_region(&id).pop());
                    let body = CoordinatorMessageBody::Command { deployment: id.clone(), command: command.clone() };
                    let mut actions = session.step(Event::Message(CoordinatorMessage { term, body }), world.now);
                    if world.up && term > world.term {
                        prop_assert_eq!(actions, [Action::PersistTerm(term)]);
                        prop_assert_eq!(&session.build_hello(), &before);
                        if !kept {
                            session.step(Event::Disconnected, world.now);
                            (world.up, world.welcomed) = (false, false);
                            world.heard.clear();
                            continue;
                        }
                        world.term = term;
                        actions = session.step(Event::TermPersisted, world.now);
                    } else if !world.up || term < world.term {
                        prop_assert!(matches!(actions[..], [] | [Action::Warn { .. }]), "{:?}", actions);
                        prop_assert_eq!(&session.build_hello(), &before);
                        continue;
                    }
                    let older = matches!(command, AgentCommand::Deploy(_)) && newest.is_some_and(|newest| newest > id);
                    if older {
                        prop_assert!(matches!(actions[..], [] | [Action::Warn { .. }]), "{:?}", actions);
                        prop_assert_eq!(&session.build_hello().deployments, &before.deployments);
                        continue;
                    }
                    world.obeyed(&id, &command);
                    world.execute(&actions);
                }
                Op::Agent { which, event } => {
                    let Some(id) = world.agents.keys().nth(which % world.agents.len().max(1)).cloned() else { continue };
                    match &event {
                        rpc::DeploymentReport::Acked { epoch, subtask, .. } => {
                            let over = world.over.get(&id).is_some_and(|over| epoch <= over);
                            if !over && !world.cancelled.contains(&id) {
                                world.wanted.insert((id.clone(), *epoch, *subtask));
                            }
                        }
                        rpc::DeploymentReport::Failed { .. } => {
                            world.agents.get_mut(&id).expect("listed").get_or_insert(world.now);
                        }
                        _ => {}
                    }
                    let actions = session.step(Event::Agent { deployment: id.clone(), event }, world.now);
                    world.execute(&actions);
                    if !session.deployments.contains_key(&id) {
                        // The worker has forgotten these tasks: if the same id is deployed again, it counts as new.
                        world.cancelled.remove(&id);
                        world.over.remove(&id);
                    }
                }
                Op::Pass { ms } => {
                    world.now += ms;
                    let actions = session.step(Event::Tick, world.now);
                    world.execute(&actions);
                }
                Op::Pull { reports } => {
                    for _ in 0..reports {
                        world.pull(&mut session);
                    }
                }
            }
            // Invariant: the newest run of each part (region) of a job has been started, or waits for cancelled tasks
            // of that job that still have time to stop.
            for held in session.build_hello().deployments.iter().filter(|held| held.phase == DeploymentPhase::Starting) {
                let id = &held.deployment;
                let waits = world.agents.values().flatten().any(|since| since + TASK_EXIT_TIMEOUT_MS > world.now);
                let late = session.next_tick_ms().is_some_and(|at| at <= world.now);
                prop_assert!(world.agents.contains_key(id) || waits || late, "{} neither starts nor waits", id);
            }
            if world.welcomed {
                // Take the pending reports from a clone of the state machine, so that they stay queued in the original.
                let mut ahead = session.clone();
                let mut heard = world.heard.clone();
                while let Some(report) = ahead.take_next_report() {
                    if let WorkerMessage::Event { deployment, event: rpc::DeploymentReport::Acked { epoch, subtask, .. } } = report {
                        heard.insert((deployment, epoch, subtask));
                    }
                }
                prop_assert!(world.wanted.is_subset(&heard), "lost: {:?}", world.wanted.difference(&heard));
            }
        }
    }
}
