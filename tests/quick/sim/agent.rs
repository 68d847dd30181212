//! Simulates, without threads, the worker component (agent) that runs the tasks of one job: it fetches their state,
//! builds them, forwards commands to them and their events to the coordinator session, and uploads snapshots.

use super::jobs::{SimPlan, decode};
use super::models::{SimLoadedAssignment, refusal};
use super::state::SimStagedSnapshot;
use super::store::{
    SimStateFileEntries, SimStoreError, SimStoreObject, SimStoreRequest, SimStoreRequester, SimStoreResponse,
    SimStoreResult, root,
};
use super::task::{SimFrame, SimOperatorSnapshot, SimTask, SimTaskCommand, SimTaskEvent};
use super::world::SimCluster;
use crate::note;
use ef_proto::checkpoint::{KeyedStateLayout, StateFile, SubtaskState, path};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::keys::range_of;
use ef_proto::rpc::{self, AgentCommand, DeployRequest};
use ef_worker::agent::rules::Event as Step;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Number of retries when the simulated object store is unavailable.
const PATIENCE: u32 = 4;

/// In the cluster simulation, an event for the worker component (agent) that runs the tasks of one job.
pub enum SimAgentEvent {
    /// The object store has responded to a request.
    Answer {
        work: u64,
        answered: SimStoreResult,
    },
    /// The job's checkpointed state has been downloaded, so its tasks can be built.
    Build,
    /// The requested set of model versions with this sequence number may have finished loading.
    Loaded(u32),
    /// A task has work to do.
    Task(usize),
    Frame {
        task: SubtaskId,
        channel: usize,
        frame: SimFrame,
    },
    Connect {
        wire: u64,
    },
    /// The channels to or from a peer have broken.
    Broken {
        peer: usize,
    },
    /// A task has exited.
    Left(usize),
    /// The job's task runner (agent) on this worker has exited, because it was cancelled before any task was built.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum SimAgentStage {
    Restoring,
    Running,
    Leaving,
}

enum AgentStoreRequest {
    Read { file: String, tries: u32 },
    Upload(Box<Upload>),
}

struct Upload {
    task: usize,
    subtask: SubtaskId,
    epoch: Epoch,
    sequence: u64,
    /// State files of a snapshot that are not uploaded yet.
    files: VecDeque<(String, SimStoreObject)>,
    state: SubtaskState,
    tries: u32,
}

/// In the cluster simulation, the worker component that runs one job's tasks on that worker.
pub struct SimAgent {
    pub id: DeploymentId,
    pub planned: Arc<SimPlan>,
    pub deploy: DeployRequest,
    pub offered: SimLoadedAssignment,
    preparing: Option<ef_proto::model::ModelAssignment>,
    stage: SimAgentStage,
    /// The job's tasks on this worker. An entry is None while the simulation runs a step of that task.
    pub tasks: Vec<Option<SimTask>>,
    pub index: BTreeMap<SubtaskId, usize>,
    left: BTreeSet<usize>,
    works: BTreeMap<u64, AgentStoreRequest>,
    to_read: VecDeque<String>,
    pub read: BTreeMap<String, Arc<SimStateFileEntries>>,
}

impl SimAgent {
    pub fn is_leaving(&self) -> bool {
        self.stage == SimAgentStage::Leaving
    }

    /// The restored subtask states whose key groups overlap those of `subtask`.
    pub fn parents(&self, subtask: SubtaskId) -> Vec<SubtaskState> {
        let plan = &self.planned.plan;
        let Some(op) = plan.operator(subtask.operator) else { return Vec::new() };
        let range = range_of(subtask.index, op.parallelism, plan.max_parallelism);
        let overlaps = |old: &&SubtaskState| old.key_groups.start < range.end && range.start < old.key_groups.end;
        self.restored(subtask.operator).iter().filter(overlaps).cloned().collect()
    }

    pub fn restored(&self, operator: OperatorId) -> &[SubtaskState] {
        let manifest = self.deploy.restore.iter();
        let found = manifest.flat_map(|manifest| &manifest.operators).find(|state| state.id == operator);
        found.map_or(&[], |state| &state.subtasks)
    }

    pub fn blobs(&self, operator: OperatorId) -> Vec<Vec<u8>> {
        self.restored(operator).iter().map(|state| state.blob.clone()).filter(|blob| !blob.is_empty()).collect()
    }
}

impl SimCluster {
    pub fn start_agent(&mut self, worker: usize, id: DeploymentId, deploy: DeployRequest) {
        self.stats.deployments += 1;
        let number = self.number();
        let planned = decode(&deploy.plan);
        let mut agent = SimAgent {
            id: id.clone(),
            planned: planned.clone(),
            offered: SimLoadedAssignment::new(deploy.models.clone().into()),
            preparing: None,
            deploy,
            stage: SimAgentStage::Restoring,
            tasks: Vec::new(),
            index: BTreeMap::new(),
            left: BTreeSet::new(),
            works: BTreeMap::new(),
            to_read: VecDeque::new(),
            read: BTreeMap::new(),
        };
        let mut files = BTreeSet::new();
        for task in planned.tasks.in_region(id.region) {
            let here: Vec<SubtaskId> = task.subtasks().filter(|task| agent.deploy.placement.is_here(*task)).collect();
            for subtask in here {
                let position = agent.tasks.len();
                agent.index.insert(subtask, position);
                agent.tasks.push(Some(SimTask::gates(subtask, &planned.plan)));
                for operator in &task.operators {
                    let parents = agent.parents(SubtaskId { operator: *operator, index: subtask.index });
                    files.extend(parents.into_iter().flat_map(|parent| parent.keyed).map(|file| file.path));
                }
            }
        }
        agent.to_read = files.into_iter().collect();
        let process = &mut self.workers[worker];
        process.numbers.insert(id, number);
        process.agents.insert(number, agent);
        self.read_next(worker, number);
    }

    fn agent(&mut self, worker: usize, number: u64) -> Option<&mut SimAgent> {
        self.workers[worker].agents.get_mut(&number)
    }

    fn ask_for(&mut self, worker: usize, number: u64, op: SimStoreRequest, work: AgentStoreRequest) {
        let id = self.number();
        let boot = self.workers[worker].boot;
        if let Some(agent) = self.agent(worker, number) {
            agent.works.insert(id, work);
            self.ask_store(op, SimStoreRequester::Agent { worker, boot, agent: number, work: id });
        }
    }

    fn read_next(&mut self, worker: usize, number: u64) {
        let Some(agent) = self.agent(worker, number) else { return };
        let Some(file) = agent.to_read.pop_front() else {
            let slow = self.workers[worker].slowness;
            let after = self.between(5, 60) * slow;
            return self.send_to_agent(worker, number, after, SimAgentEvent::Build);
        };
        let path = format!("{}{file}", root(&agent.deploy.state, &agent.id.job));
        self.ask_for(worker, number, SimStoreRequest::Get { path }, AgentStoreRequest::Read { file, tries: 0 });
    }

    pub fn agent_hears(&mut self, worker: usize, number: u64, what: SimAgentEvent) {
        let Some(agent) = self.workers[worker].agents.get_mut(&number) else { return };
        match what {
            SimAgentEvent::Answer { work, answered } => match agent.works.remove(&work) {
                Some(AgentStoreRequest::Read { file, tries }) => self.has_read(worker, number, file, tries, answered),
                Some(AgentStoreRequest::Upload(upload)) => self.has_put(worker, number, *upload, answered),
                None => {}
            },
            SimAgentEvent::Build if agent.stage == SimAgentStage::Restoring => self.build_agent(worker, number),
            SimAgentEvent::Build => {}
            SimAgentEvent::Loaded(generation) => {
                let is_due = agent.stage == SimAgentStage::Running;
                let Some(loaded) = agent.preparing.take_if(|it| is_due && it.generation == generation) else { return };
                let (deployment, refusal) = (agent.id.clone(), refusal(&loaded).map(Error::invalid));
                if refusal.is_none() {
                    agent.offered.replace(loaded);
                }
                self.step_session(
                    worker,
                    Step::Agent { deployment, event: rpc::DeploymentReport::Prepared { generation, refusal } },
                );
            }
            SimAgentEvent::Task(task) => self.step_task(worker, number, task),
            SimAgentEvent::Frame { task, channel, frame } => {
                if let Some(task) = agent.index.get(&task).copied() {
                    let found = agent.tasks[task].as_mut().expect("not in a step");
                    found.take(channel, frame);
                    self.wake_task(worker, number, task);
                }
            }
            SimAgentEvent::Connect { wire } => self.connect(wire),
            SimAgentEvent::Broken { peer } => {
                if agent.tasks.iter().flatten().any(|task| !task.has_ended()) {
                    self.fail_agent(worker, number, format!("a channel with w{peer} broke"));
                }
            }
            SimAgentEvent::Left(task) => {
                agent.left.insert(task);
                if agent.left.len() == agent.tasks.len() {
                    self.agent_gone(worker, number);
                }
            }
            SimAgentEvent::Gone => self.agent_gone(worker, number),
        }
    }

    fn agent_gone(&mut self, worker: usize, number: u64) {
        let Some(agent) = self.agent(worker, number) else { return };
        let id = agent.id.clone();
        self.drop_wires(worker, number, &id);
        self.step_session(worker, Step::Agent { deployment: id, event: rpc::DeploymentReport::Stopped });
    }

    fn has_read(&mut self, worker: usize, number: u64, file: String, tries: u32, answered: SimStoreResult) {
        let Some(agent) = self.agent(worker, number).filter(|agent| agent.stage == SimAgentStage::Restoring) else {
            return;
        };
        let id = agent.id.clone();
        match answered {
            Ok(SimStoreResponse::Object(SimStoreObject::State(entries))) => {
                agent.read.insert(file, entries);
                self.read_next(worker, number);
            }
            Err(SimStoreError::Unavailable) if tries < PATIENCE => {
                let path = format!("{}{file}", root(&agent.deploy.state, &agent.id.job));
                self.ask_for(
                    worker,
                    number,
                    SimStoreRequest::Get { path },
                    AgentStoreRequest::Read { file, tries: tries + 1 },
                );
            }
            Err(SimStoreError::Missing(path)) => {
                if self.is_current(&id) {
                    self.fail(format!("{id} on w{worker} restores from `{path}`, which is gone"));
                }
                self.fail_agent(worker, number, format!("`{path}` is gone"));
            }
            other => self.fail_agent(worker, number, format!("state file `{file}`: {other:?}")),
        }
    }

    fn build_agent(&mut self, worker: usize, number: u64) {
        let Some(agent) = self.agent(worker, number) else { return };
        let id = agent.id.clone();
        if agent.planned.is_bad() {
            return self.fail_agent(worker, number, "the text is bad".into());
        }
        if let Some(why) = refusal(&agent.deploy.models) {
            return self.fail_agent(worker, number, why);
        }
        for position in 0..agent.tasks.len() {
            if let Err(why) = self.build_task(worker, number, position) {
                if self.is_current(&id) {
                    self.fail(format!("{id} on w{worker} cannot start: {why}"));
                }
                return self.fail_agent(worker, number, why);
            }
        }
        let Some(agent) = self.agent(worker, number) else { return };
        agent.stage = SimAgentStage::Running;
        agent.read.clear();
        let tasks = agent.tasks.len();
        let restored = agent.deploy.restore.as_ref().map(|manifest| manifest.epoch);
        let sinks: Vec<SubtaskId> = agent.tasks.iter().flatten().flat_map(|task| task.sinks()).collect();
        self.step_session(worker, Step::Agent { deployment: id.clone(), event: rpc::DeploymentReport::Running });
        // Record the restored checkpoint as committed: each sink published its rows when it was opened.
        for (epoch, subtask) in restored.iter().flat_map(|epoch| sinks.iter().map(|subtask| (*epoch, *subtask))) {
            let event = rpc::DeploymentReport::Committed { epoch, subtask };
            self.step_session(worker, Step::Agent { deployment: id.clone(), event });
        }
        (0..tasks).for_each(|task| self.wake_task(worker, number, task));
    }

    pub fn command_agent(&mut self, worker: usize, id: &DeploymentId, command: AgentCommand) {
        let Some(number) = self.workers[worker].numbers.get(id).copied() else { return };
        let control = match command {
            AgentCommand::Deploy(_) | AgentCommand::Sample { .. } => return,
            AgentCommand::Cancel | AgentCommand::End => return self.leave(worker, number),
            AgentCommand::Prepare(assignment) => {
                let (loaded, after) = (SimAgentEvent::Loaded(assignment.generation), self.between(1, 150));
                self.agent(worker, number).into_iter().for_each(|agent| agent.preparing = Some(assignment.clone()));
                return self.send_to_agent(worker, number, after, loaded);
            }
            AgentCommand::Trigger { epoch, generation } => SimTaskCommand::Trigger(epoch, generation),
            AgentCommand::Complete { epoch } => SimTaskCommand::Complete(epoch),
            AgentCommand::Abort { epoch } => {
                self.abandon(worker, number, epoch);
                SimTaskCommand::Abort(epoch)
            }
            AgentCommand::Stop { drain } => SimTaskCommand::Stop { drain },
        };
        let Some(agent) = self.agent(worker, number).filter(|agent| agent.stage == SimAgentStage::Running) else {
            return;
        };
        let tasks = agent.tasks.len();
        for task in agent.tasks.iter_mut().flatten() {
            task.controls.push_back(control.clone());
        }
        (0..tasks).for_each(|task| self.wake_task(worker, number, task));
    }

    /// Cancels the uploads of epochs up to `upto`, which are no longer needed.
    fn abandon(&mut self, worker: usize, number: u64, upto: Epoch) {
        let Some(agent) = self.agent(worker, number) else { return };
        agent.works.retain(|_, work| !matches!(work, AgentStoreRequest::Upload(upload) if upload.epoch <= upto));
    }

    /// Cancels all tasks of one job on a worker; each exits when it notices.
    pub fn leave(&mut self, worker: usize, number: u64) {
        let Some(agent) = self.agent(worker, number).filter(|agent| agent.stage != SimAgentStage::Leaving) else {
            return;
        };
        let was = std::mem::replace(&mut agent.stage, SimAgentStage::Leaving);
        agent.works.clear();
        let tasks = agent.tasks.len();
        if was == SimAgentStage::Restoring || tasks == 0 {
            let after = self.between(1, 200);
            return self.send_to_agent(worker, number, after, SimAgentEvent::Gone);
        }
        for task in 0..tasks {
            // Occasionally a task hangs in a call beyond the cancellation timeout, and may still finish the work that
            // it had started.
            let after = if self.chance(0.05) { self.between(500, 3_000) } else { self.between(1, 80) };
            if self.chance(0.2) {
                self.send_to_agent(worker, number, after, SimAgentEvent::Task(task));
            }
            self.send_to_agent(worker, number, after, SimAgentEvent::Left(task));
        }
    }

    pub fn fail_agent(&mut self, worker: usize, number: u64, why: String) {
        let Some(agent) = self.agent(worker, number).filter(|agent| agent.stage != SimAgentStage::Leaving) else {
            return;
        };
        // A broken channel is not attributed to any operator.
        let operator = if why.contains("channel") { OperatorId(0) } else { agent.planned.plan.operators[0].id };
        let id = agent.id.clone();
        note!(self, "w{worker}: {id} fails: {why}");
        self.leave(worker, number);
        let event = rpc::DeploymentReport::Failed { operator, error: Error::new(ErrorCode::Unavailable, why) };
        self.step_session(worker, Step::Agent { deployment: id, event });
    }

    /// Handles an event from a task.
    pub fn on_task_event(&mut self, worker: usize, number: u64, task: usize, event: SimTaskEvent) {
        let Some(agent) = self.agent(worker, number) else { return };
        let (id, leaving) = (agent.id.clone(), agent.is_leaving());
        if leaving {
            return;
        }
        let mut say =
            |event: rpc::DeploymentReport| self.step_session(worker, Step::Agent { deployment: id.clone(), event });
        match event {
            SimTaskEvent::Failed(why) => self.fail_agent(worker, number, why),
            SimTaskEvent::Committed { epoch, subtask } => say(rpc::DeploymentReport::Committed { epoch, subtask }),
            SimTaskEvent::Ended(subtasks) => {
                subtasks.into_iter().for_each(|subtask| say(rpc::DeploymentReport::Ended { subtask }))
            }
            SimTaskEvent::Snapshot { epoch, nodes } => {
                for node in nodes {
                    self.acknowledge(worker, number, task, epoch, node);
                }
            }
        }
    }

    fn acknowledge(&mut self, worker: usize, number: u64, task: usize, epoch: Epoch, node: SimOperatorSnapshot) {
        let ahead = self.options.bugs.ack_before_upload;
        let Some(agent) = self.agent(worker, number) else { return };
        let (id, state_root) = (agent.id.clone(), agent.deploy.state.clone());
        let SimOperatorSnapshot { subtask, blob, staged } = node;
        let mut state = SubtaskState { index: subtask.index, blob, ..SubtaskState::default() };
        let Some(SimStagedSnapshot { sequence, db_uid, key_groups, files }) = staged else {
            let event = rpc::DeploymentReport::Acked { epoch, subtask, state };
            return self.step_session(worker, Step::Agent { deployment: id, event });
        };
        (state.key_groups, state.layout) = (key_groups, KeyedStateLayout::RocksDb);
        let mut puts = VecDeque::new();
        for (name, content) in files {
            state.keyed.push(match content {
                Ok(reused) => reused,
                Err(entries) => {
                    let path = path::state_file(subtask.operator, subtask.index, &db_uid, id.incarnation, epoch, &name);
                    let put = format!("{}{path}", root(&state_root, &id.job));
                    let bytes = entries.len() as u64 * 20;
                    puts.push_back((put, SimStoreObject::State(entries)));
                    StateFile { path, name, bytes, crc32: 0 }
                }
            });
        }
        if self.options.bugs.reuse_unconfirmed
            && let Some(task) = self.agent(worker, number).and_then(|agent| agent.tasks[task].as_mut())
        {
            task.controls.push_back(SimTaskCommand::Uploaded { subtask, sequence, files: state.keyed.clone() });
        }
        if ahead {
            let event = rpc::DeploymentReport::Acked { epoch, subtask, state: state.clone() };
            self.step_session(worker, Step::Agent { deployment: id, event });
        }
        let upload = Upload { task, subtask, epoch, sequence, files: puts, state, tries: 0 };
        self.put_next(worker, number, upload);
    }

    fn put_next(&mut self, worker: usize, number: u64, upload: Upload) {
        if let Some((path, object)) = upload.files.front().cloned() {
            return self.ask_for(
                worker,
                number,
                SimStoreRequest::Put { path, object },
                AgentStoreRequest::Upload(Box::new(upload)),
            );
        }
        let Upload { task, subtask, epoch, sequence, state, .. } = upload;
        let Some(agent) = self.agent(worker, number) else { return };
        let id = agent.id.clone();
        if let Some(task) = agent.tasks[task].as_mut() {
            // Tell the task that its snapshot is uploaded before acknowledging the checkpoint: its keyed state must
            // know the uploaded file names when the checkpoint completes.
            task.controls.push_back(SimTaskCommand::Uploaded { subtask, sequence, files: state.keyed.clone() });
        }
        self.wake_task(worker, number, task);
        self.step_session(
            worker,
            Step::Agent { deployment: id, event: rpc::DeploymentReport::Acked { epoch, subtask, state } },
        );
    }

    fn has_put(&mut self, worker: usize, number: u64, mut upload: Upload, answered: SimStoreResult) {
        match answered {
            Ok(_) => {
                upload.files.pop_front();
                upload.tries = 0;
                self.put_next(worker, number, upload);
            }
            Err(SimStoreError::Unavailable) if upload.tries < PATIENCE => {
                upload.tries += 1;
                self.put_next(worker, number, upload);
            }
            Err(SimStoreError::Conflict(path)) => self.fail(format!("two writers of `{path}`")),
            Err(store_error) => {
                let Some(agent) = self.agent(worker, number) else { return };
                let (id, Upload { subtask, epoch, .. }) = (agent.id.clone(), upload);
                let event =
                    rpc::DeploymentReport::Declined { epoch, subtask, reason: format!("{store_error:?}"), kind: None };
                self.step_session(worker, Step::Agent { deployment: id, event });
            }
        }
    }
}
