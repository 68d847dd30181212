//! The fake worker of the scripted cluster.

use crate::leader::SessionId;
use ef_proto::checkpoint::{StateFile, StateSummary, SubtaskState};
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::rpc::{self, DeployRequest, DeploymentPhase};
use std::collections::BTreeMap;

/// A fake worker whose responses to the leader the test controls.
#[derive(Default)]
pub struct ScriptedWorker {
    pub session: Option<SessionId>,
    /// The highest leader term that the fake worker has seen.
    pub term: u64,
    pub boot: u64,
    pub slots: u32,
    /// The worker's tier. None means cloud.
    pub tier: Option<Tier>,
    pub held: BTreeMap<DeploymentId, (DeploymentPhase, DeployRequest)>,
    /// Whether the fake worker reports its tasks as running after a Deploy command. The next two fields control whether
    /// it acknowledges checkpoints and whether its sinks commit.
    pub runs: bool,
    pub acks: bool,
    pub commits: bool,
    /// The state that every subtask reports in a checkpoint.
    pub state: Vec<u8>,
    pub contents: Option<StateSummary>,
    /// Whether each stateful subtask reports one RocksDB file, named after its index.
    pub has_files: bool,
    /// Added to the size of each state file. A change makes it a new file.
    pub file_bytes: u64,
}

impl ScriptedWorker {
    pub(super) fn obey(&mut self, id: &DeploymentId, command: rpc::AgentCommand) -> Vec<rpc::DeploymentReport> {
        match command {
            rpc::AgentCommand::Deploy(deploy) => {
                self.held.retain(|held, _| (&held.job, held.region) != (&id.job, id.region));
                let phase = if self.runs { DeploymentPhase::Running } else { DeploymentPhase::Starting };
                // Like a real sink, the fake worker first commits the pending rows of the restored checkpoint.
                let restored = deploy.restore.as_ref().map(|manifest| manifest.epoch).filter(|_| self.commits);
                let published = restored.map_or(Vec::new(), |epoch| commits(&deploy, id.region, epoch));
                self.held.insert(id.clone(), (phase, *deploy));
                if self.runs { [vec![rpc::DeploymentReport::Running], published].concat() } else { Vec::new() }
            }
            rpc::AgentCommand::Cancel | rpc::AgentCommand::End => {
                self.held.remove(id);
                vec![rpc::DeploymentReport::Stopped]
            }
            rpc::AgentCommand::Trigger { epoch, .. } if self.acks => {
                let Some((_, deploy)) = self.held.get(id) else { return Vec::new() };
                let ack = |subtask: SubtaskId| {
                    let blob = self.state.clone();
                    let mut state =
                        SubtaskState { index: subtask.index, blob, contents: self.contents, ..SubtaskState::default() };
                    let plan = self.has_files.then(|| Plan::decode(&deploy.plan).expect("the leader's"));
                    let op =
                        plan.as_ref().and_then(|plan| Some((plan.operator(subtask.operator)?, plan.max_parallelism)));
                    if let Some((op, key_groups)) = op.filter(|(op, _)| op.kind.has_state()) {
                        let name = format!("{}.sst", subtask.index);
                        state.key_groups = ef_proto::keys::range_of(subtask.index, op.parallelism, key_groups);
                        state.keyed = vec![StateFile {
                            path: format!("{subtask}/{name}"),
                            name,
                            bytes: 1 + self.file_bytes,
                            crc32: 0,
                        }];
                    }
                    rpc::DeploymentReport::Acked { epoch, subtask, state }
                };
                here(deploy, id.region).into_iter().map(ack).collect()
            }
            rpc::AgentCommand::Complete { epoch } if self.commits => {
                let Some((_, deploy)) = self.held.get(id) else { return Vec::new() };
                commits(deploy, id.region, epoch)
            }
            _ => Vec::new(),
        }
    }
}

/// The events that the sinks deployed by `deploy` report after committing.
pub fn commits(deploy: &DeployRequest, region: u32, epoch: Epoch) -> Vec<rpc::DeploymentReport> {
    let plan = Plan::decode(&deploy.plan).expect("the leader's");
    let is_sink = |op: OperatorId| matches!(plan.operator(op).map(|op| &op.kind), Some(OperatorKind::Sink(_)));
    let sinks = here(deploy, region).into_iter().filter(|subtask| is_sink(subtask.operator));
    sinks.map(|subtask| rpc::DeploymentReport::Committed { epoch, subtask }).collect()
}

/// The subtasks of a failover region that `deploy` places on the worker that receives it.
pub(super) fn here(deploy: &DeployRequest, region: u32) -> Vec<SubtaskId> {
    let plan = Plan::decode(&deploy.plan).expect("the leader's");
    let tasks = plan.tasks();
    let placed =
        |task: &ef_proto::plan::PlanTask, index| deploy.placement.is_here(SubtaskId { operator: task.root, index });
    let mut subtasks = Vec::new();
    for task in tasks.in_region(region) {
        for index in (0..task.parallelism).filter(|index| placed(task, *index)) {
            subtasks.extend(task.operators.iter().map(|operator| SubtaskId { operator: *operator, index }));
        }
    }
    subtasks
}
