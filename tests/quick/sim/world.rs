//! One simulated cluster: virtual time, one event queue, one random number generator. No threads, no real clock.
//!
//! Each process (the coordinator, a worker) has an incarnation number, and events for an earlier incarnation are
//! dropped. A frozen process handles no events until it is resumed, and then all at once.

use super::agent::SimAgentEvent;
use super::coordinator::{SimCoordinator, SimCoordinatorEvent};
use super::faults::{SimFault, SimFaultProfile};
use super::net::{SimControlStream, SimDataChannel};
use super::sink::SimExternalSystem;
use super::store::{SimObjectStore, SimStoreRequest, SimStoreRequester, SimStoreResult};
use super::users::SimUsers;
use super::worker::{SimWorker, SimWorkerEvent};
use ef_coordinator::meta::ClusterMetadata;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

pub const HEARTBEAT_MS: u64 = 400;
pub const TIMEOUT_MS: u64 = 2_000;
/// The virtual time at which the simulation starts.
const START_MS: u64 = 1_000_000;
/// All jobs must end within this time after the last fault.
const PATIENCE_MS: u64 = 240_000;
/// Number of trace lines that a failure prints.
const TRACE_LINES: usize = 120;

/// Deliberate bugs that can be enabled. The simulator must detect each of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimInjectedBugs {
    /// A bug in the coordinator: it accepts events from a job's superseded execution attempts, and does not cancel them.
    pub skip_fence: bool,
    /// A bug in the coordinator: a new leader assigns epochs a second time.
    pub reuse_epoch: bool,
    /// A deliberate bug: sinks publish at the barrier, before the checkpoint is recorded.
    pub publish_at_barrier: bool,
    /// A deliberate bug: sources resume from their last position instead of the checkpointed one.
    pub no_rewind: bool,
    /// A deliberate bug: incremental snapshots reuse files of snapshots that are still in flight, or never complete.
    pub reuse_unconfirmed: bool,
    /// A deliberate bug: garbage collection also deletes files of the checkpoint in flight.
    pub gc_ignores_in_flight: bool,
    /// A deliberate bug: workers acknowledge a checkpoint before its files are in the store.
    pub ack_before_upload: bool,
    /// A deliberate bug: at a crash, the coordinator's disk loses log entries that it had reported as durable.
    pub lying_log: bool,
    /// A deliberate bug: the checkpoint needed to roll back a new SQL revision is discarded before that revision has
    /// completed one of its own.
    pub retire_the_way_back: bool,
    /// A deliberate bug: the watermark ignores input channels that were stopped for a savepoint, so windows fire that
    /// the next job should have continued.
    pub stopped_channels_close: bool,
    /// A deliberate bug: operators switch to a model version as soon as it is loaded, without waiting for a barrier.
    pub switch_at_once: bool,
    /// A deliberate bug: a restore does not fence the cluster that is still running.
    pub restore_without_fence: bool,
}

/// What the simulated users do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SimUserKind {
    /// They submit, change and stop jobs with commands.
    #[default]
    Imperative,
    /// They keep a job in a file.
    Declarative,
    /// They use commands, and also restore the cluster while it is running.
    Restoring,
}

/// The configuration of one run of the cluster simulation.
#[derive(Clone, Copy, Debug, Default)]
pub struct SimOptions {
    pub seed: u64,
    pub bugs: SimInjectedBugs,
    /// Whether to record a trace of events: the last lines, or all with `whole_trace`.
    pub trace: bool,
    pub whole_trace: bool,
    /// Whether to skip the checks of the coordinator's internal decisions, and check only what users can see.
    pub outside_only: bool,
    /// Whether the simulated pipeline that copies rows also scores them with a model.
    pub models: bool,
    pub users: SimUserKind,
}

/// Counts of what happened in runs of the cluster simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimStats {
    pub events: u64,
    pub faults: u64,
    pub checkpoints: u64,
    pub deployments: u64,
    pub rescales: u64,
    pub moves: u64,
    /// Number of times that a job's SQL was replaced.
    pub replaced: u64,
    /// Number of SQL replacements that were rolled back.
    pub backs: u64,
    pub savepoints: u64,
    pub resumed: u64,
    pub switches: u64,
    pub deleted: u64,
    pub virtual_ms: u64,
    /// Number of times that `apply` refused to leave state behind.
    pub refusals: u64,
    pub restores: u64,
}

impl SimStats {
    pub fn add(&mut self, other: SimStats) {
        self.events += other.events;
        self.faults += other.faults;
        self.checkpoints += other.checkpoints;
        self.deployments += other.deployments;
        self.rescales += other.rescales;
        self.moves += other.moves;
        self.replaced += other.replaced;
        self.backs += other.backs;
        self.savepoints += other.savepoints;
        self.resumed += other.resumed;
        self.refusals += other.refusals;
        self.restores += other.restores;
        self.switches += other.switches;
        self.deleted += other.deleted;
        self.virtual_ms += other.virtual_ms;
    }
}

thread_local! {
    /// The most recent trace lines. They are stored outside the simulated cluster, which a panic would drop.
    static TRACE: RefCell<VecDeque<String>> = const { RefCell::new(VecDeque::new()) };
}

/// The trace recorded on this thread.
pub fn trace() -> String {
    TRACE.with_borrow(|trace| trace.iter().map(|line| format!("{line}\n")).collect())
}

/// An entry of the cluster simulation's event queue.
pub enum SimEvent {
    Coordinator {
        life: u64,
        what: SimCoordinatorEvent,
    },
    Worker {
        worker: usize,
        boot: u64,
        what: SimWorkerEvent,
    },
    Agent {
        worker: usize,
        boot: u64,
        agent: u64,
        what: SimAgentEvent,
    },
    Store {
        op: SimStoreRequest,
        asker: SimStoreRequester,
    },
    Answer {
        asker: SimStoreRequester,
        answered: SimStoreResult,
    },
    Fault,
    Heal(SimFault),
    /// The simulation stops injecting faults.
    Calm,
    /// The simulated users check the cluster and may act.
    Look,
}

struct QueuedSimEvent {
    at: Reverse<(u64, u64)>,
    event: SimEvent,
}

impl PartialEq for QueuedSimEvent {
    fn eq(&self, other: &QueuedSimEvent) -> bool {
        self.at == other.at
    }
}

impl Eq for QueuedSimEvent {}

impl PartialOrd for QueuedSimEvent {
    fn partial_cmp(&self, other: &QueuedSimEvent) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for QueuedSimEvent {
    fn cmp(&self, other: &QueuedSimEvent) -> std::cmp::Ordering {
        self.at.cmp(&other.at)
    }
}

/// The whole simulated cluster: virtual clock, event queue, coordinator, workers, network and object store.
pub struct SimCluster {
    pub now: u64,
    pub options: SimOptions,
    pub weather: SimFaultProfile,
    pub coordinator: SimCoordinator,
    pub workers: Vec<SimWorker>,
    pub links: BTreeMap<u64, SimControlStream>,
    pub wires: BTreeMap<u64, SimDataChannel>,
    /// Network partitions: pairs of node numbers that cannot reach each other, the smaller number first.
    pub partitions: BTreeSet<(usize, usize)>,
    pub store: SimObjectStore,
    pub outside: SimExternalSystem,
    pub users: SimUsers,
    pub repository: super::repository::SimRepository,
    /// The metadata of a restored cluster that the workers have not found yet.
    pub restored: Option<ClusterMetadata>,
    pub models: super::models::SimModelRegistry,
    pub stats: SimStats,
    pub calm_at_ms: Option<u64>,
    numbers: u64,
    chance: SmallRng,
    queue: BinaryHeap<QueuedSimEvent>,
    sequence: u64,
    failure: Option<String>,
}

/// Adds a line to the trace, if tracing is enabled.
#[macro_export]
macro_rules! note {
    ($world:expr, $($words:tt)*) => {
        if $world.listens() {
            let words = format!($($words)*);
            $world.write_down(words);
        }
    };
}

impl SimCluster {
    pub fn new(options: SimOptions) -> SimCluster {
        TRACE.with_borrow_mut(VecDeque::clear);
        let mut chance = SmallRng::seed_from_u64(options.seed);
        let weather = SimFaultProfile::draw(&mut chance);
        let mut users = SimUsers::draw(&mut chance);
        if options.users == SimUserKind::Declarative {
            users.lineages.truncate(1);
        }
        let workers = chance.random_range(3..=5);
        let mut world = SimCluster {
            now: START_MS,
            options,
            weather,
            coordinator: SimCoordinator::default(),
            workers: Vec::new(),
            links: BTreeMap::new(),
            wires: BTreeMap::new(),
            partitions: BTreeSet::new(),
            store: SimObjectStore::default(),
            outside: SimExternalSystem::default(),
            users,
            models: Default::default(),
            repository: Default::default(),
            restored: None,
            stats: SimStats::default(),
            calm_at_ms: None,
            numbers: 0,
            chance,
            queue: BinaryHeap::new(),
            sequence: 0,
            failure: None,
        };
        let slots = world.users.slots_needed().div_ceil(workers) + world.between(0, 1) as u32;
        world.workers = (0..workers as usize).map(|number| SimWorker::new(number, slots)).collect();
        world.start_coordinator();
        (0..workers as usize).for_each(|worker| world.start_worker(worker));
        world.later(50, SimEvent::Look);
        let (first, last) = (world.between(500, 3_000), world.weather.lasts_ms);
        world.later(first, SimEvent::Fault);
        world.later(last, SimEvent::Calm);
        world
    }

    /// Runs until all jobs have ended, or a check fails.
    pub fn run(mut self) -> Result<SimStats, String> {
        while self.failure.is_none() {
            let Some(QueuedSimEvent { at: Reverse((at, _)), event }) = self.queue.pop() else {
                self.fail("nothing happens any more");
                break;
            };
            self.now = at;
            self.stats.events += 1;
            self.handle(event);
            if self.users.done_at_ms.is_some_and(|done| self.now >= done) {
                self.check_end();
                break;
            }
            if self.calm_at_ms.is_some_and(|calm| self.now > calm + PATIENCE_MS) {
                let jobs = self.describe_jobs();
                self.fail(format!("not at its end {PATIENCE_MS} ms after the last fault: {jobs}"));
            }
        }
        self.stats.virtual_ms = self.now - START_MS;
        self.failure.map_or(Ok(self.stats), Err)
    }

    pub fn handle(&mut self, event: SimEvent) {
        match event {
            SimEvent::Coordinator { life, what } => {
                if life == self.coordinator.life {
                    if self.coordinator.frozen {
                        self.coordinator.stash.push_back(SimEvent::Coordinator { life, what });
                    } else {
                        self.coordinator_hears(what);
                    }
                }
            }
            SimEvent::Worker { worker, boot, what } => {
                let process = &mut self.workers[worker];
                if process.up && process.boot == boot {
                    if process.frozen {
                        process.stash.push_back(SimEvent::Worker { worker, boot, what });
                    } else {
                        self.worker_hears(worker, what);
                    }
                }
            }
            SimEvent::Agent { worker, boot, agent, what } => {
                let process = &mut self.workers[worker];
                if process.up && process.boot == boot {
                    if process.frozen {
                        process.stash.push_back(SimEvent::Agent { worker, boot, agent, what });
                    } else {
                        self.agent_hears(worker, agent, what);
                    }
                }
            }
            SimEvent::Store { op, asker } => self.store(op, asker),
            SimEvent::Answer { asker, answered } => match asker {
                SimStoreRequester::Coordinator { life, work } => {
                    self.handle(SimEvent::Coordinator { life, what: SimCoordinatorEvent::Answer { work, answered } });
                }
                SimStoreRequester::Agent { worker, boot, agent, work } => {
                    self.handle(SimEvent::Agent {
                        worker,
                        boot,
                        agent,
                        what: SimAgentEvent::Answer { work, answered },
                    });
                }
            },
            SimEvent::Fault => self.fault(),
            SimEvent::Heal(fault) => self.heal(fault),
            SimEvent::Calm => self.calm(),
            SimEvent::Look => self.look(),
        }
    }

    pub fn later(&mut self, after_ms: u64, event: SimEvent) {
        self.at(self.now + after_ms, event);
    }

    pub fn at(&mut self, at_ms: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(QueuedSimEvent { at: Reverse((at_ms, self.sequence)), event });
    }

    pub fn send_to_coordinator(&mut self, after_ms: u64, what: SimCoordinatorEvent) {
        let life = self.coordinator.life;
        self.later(after_ms, SimEvent::Coordinator { life, what });
    }

    pub fn send_to_worker(&mut self, worker: usize, after_ms: u64, what: SimWorkerEvent) {
        let boot = self.workers[worker].boot;
        self.later(after_ms, SimEvent::Worker { worker, boot, what });
    }

    pub fn send_to_agent(&mut self, worker: usize, agent: u64, after_ms: u64, what: SimAgentEvent) {
        let boot = self.workers[worker].boot;
        self.later(after_ms, SimEvent::Agent { worker, boot, agent, what });
    }

    /// Whether the process that sent a store request is still alive.
    pub fn is_there(&self, asker: SimStoreRequester) -> bool {
        match asker {
            SimStoreRequester::Coordinator { life, .. } => self.coordinator.life == life,
            SimStoreRequester::Agent { worker, boot, .. } => {
                self.workers[worker].up && self.workers[worker].boot == boot
            }
        }
    }

    pub fn chance(&mut self, of: f64) -> bool {
        of > 0.0 && self.chance.random_bool(of)
    }

    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        self.chance.random_range(least..=most.max(least))
    }

    pub fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        if of.is_empty() {
            return None;
        }
        let at = self.between(0, of.len() as u64 - 1) as usize;
        Some(of[at])
    }

    pub fn seed(&mut self) -> u64 {
        self.chance.random()
    }

    pub fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Records a failure. Only the first one is reported.
    pub fn fail(&mut self, message: impl Into<String>) {
        let message = message.into();
        note!(self, "FAILURE: {message}");
        self.failure.get_or_insert(message);
    }

    pub fn listens(&self) -> bool {
        self.options.trace
    }

    pub fn write_down(&mut self, words: String) {
        let at = self.now - START_MS;
        TRACE.with_borrow_mut(|trace| {
            if trace.len() >= TRACE_LINES && !self.options.whole_trace {
                trace.pop_front();
            }
            trace.push_back(format!("{at:>7} {words}"));
        });
    }
}
