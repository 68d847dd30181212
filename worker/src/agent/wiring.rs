//! Creates the input gates of this worker's tasks and the channels between tasks, local or remote.
//!
//! A placement maps each subtask of each task to a worker. Gates are created and registered with the network exchange
//! before any state is downloaded, so that a worker that is ready earlier can connect to them.
//!
//! A task is identified by its *root*, the subtask of its first operator. `placement.here` is this worker's id.
//! `CLUSTER` is false in a standalone binary, and checking it lets the compiler omit the network code.

use super::buffering::{choose_buffer_limits, choose_gate_pause, choose_simulated_buffer_limits};
use super::deploy::DeploymentContext;
use crate::config::CHANNEL_CREDIT_BYTES;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::exchange::{
    self, BatchCompression, BufferLimits, ExchangeBudget, GateRegistration, GateSender, InboundGate, InputGate,
    IpcBatchEncoder, OutputChannel, RemoteChannelTarget, RemoteInputChannel, RemoteSendQueue, create_input_gate,
};
use crate::task::{FlushingTask, SharedExchange, SteppedTask, TaskControlMessage};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{OperatorId, SubtaskId, WorkerId};
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{self, EdgeOutput, Plan, PlanEdge, PlanOperator, TaskGraph};
use ef_proto::rpc::RegionPlacement;
use ef_proto::schema::Schema;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex};

const DEBLOATING_OFF: u64 = 0;

/// A task's input gate, and a list that maps each of the gate's channels to an input number of the task's first
/// operator.
type TaskGate = (InputGate<TaskControlMessage>, Vec<usize>);

/// The input gates and channels that connect a job's tasks on this worker to each other and to other workers.
pub(super) struct TaskWiring {
    pub tasks: TaskGraph,
    placement: RegionPlacement,
    /// The input gates of this worker's tasks, until each task takes its gate.
    gates: BTreeMap<SubtaskId, TaskGate>,
    /// A sender into each task's input gate, which stays valid after the task has taken the gate.
    senders: HashMap<SubtaskId, GateSender<TaskControlMessage>>,
    /// The target of buffer debloating, as in Flink, or [`DEBLOATING_OFF`].
    pub debloat_target_ms: u64,
    /// The credit of all input channels on this worker, plus the size of its output buffers.
    pub total_credit_bytes: usize,
    /// For each edge of the plan, the limits of its output buffers, if it has any. Empty in a standalone binary.
    pub buffer_limits: Vec<Option<BufferLimits>>,
    /// The buffered exchanges with their sending subtasks, until each task takes its own.
    pub buffered_exchanges: Vec<(SubtaskId, SharedExchange)>,
}

/// Describes the channels into one task. Both lists have one item per channel.
struct InputChannels {
    /// The operator input that the channel feeds.
    input_numbers: Vec<usize>,
    /// None if the sender is on this worker.
    remote_senders: Vec<Option<RemoteInputChannel>>,
}

/// A handle for sending control messages to a task and cancelling it, even while it is blocked on a channel to another
/// worker.
#[derive(Clone)]
pub(super) struct TaskControlHandle {
    gate: GateSender<TaskControlMessage>,
    send_queues: Vec<Arc<RemoteSendQueue>>,
}

impl TaskControlHandle {
    pub fn send_control(&self, message: TaskControlMessage) {
        self.gate.send_control(message);
    }

    pub fn wake_task(&self) {
        self.gate.wake_receiver();
    }

    /// Cancels the task at once. This unblocks its upstream senders, and the task itself if it is waiting for credit
    /// from another worker, which may be unreachable.
    pub fn cancel(&self) {
        self.gate.cancel(TaskControlMessage::Cancel);
        self.send_queues.iter().for_each(|send_queue| send_queue.cancel());
    }
}

impl TaskWiring {
    /// Creates the input gates of this worker's tasks, and registers them with the network exchange if other workers
    /// may send to them.
    pub fn new(
        context: &DeploymentContext,
        plan: &Plan,
        placement: RegionPlacement,
        job_memory_bytes: u64,
    ) -> Result<(TaskWiring, Option<GateRegistration>)> {
        let job = JobConfig::parse(&plan.config).map_err(|error| Error::invalid(error.to_string()))?;
        let tasks = plan.tasks();
        let debloat_target_ms = job.debloat_target_ms;
        let mut wiring = TaskWiring {
            tasks,
            placement,
            gates: BTreeMap::new(),
            senders: HashMap::new(),
            debloat_target_ms,
            total_credit_bytes: 0,
            buffer_limits: Vec::new(),
            buffered_exchanges: Vec::new(),
        };
        let mut inbound = HashMap::new();
        let roots: Vec<SubtaskId> = wiring.tasks.tasks.iter().flat_map(plan::PlanTask::subtasks).collect();

        for root in roots.into_iter().filter(|root| wiring.placement.is_here(*root)) {
            let InputChannels { input_numbers, remote_senders } = wiring.describe_input_channels(plan, root)?;
            // The tasks of a simulation share a thread, so a send must never block.
            let is_simulated = context.stand_ins.is_some();
            let gate =
                create_input_gate(input_numbers.len(), if is_simulated { usize::MAX } else { CHANNEL_CREDIT_BYTES });
            gate.enable_debloating(if is_simulated { DEBLOATING_OFF } else { debloat_target_ms });
            if remote_senders.iter().any(Option::is_some) {
                inbound.insert(root, InboundGate { inlet: gate.inlet(), channels: remote_senders });
            }
            // Any channel serves here: senders for the other channels are derived from this one.
            wiring.senders.insert(root, gate.sender(0));
            wiring.gates.insert(root, (gate, input_numbers));
        }

        if CLUSTER {
            wiring.set_up_buffering(context, plan);
            if context.stand_ins.is_none() {
                wiring.divide_memory(plan, job_memory_bytes)?;
            }
        }

        let registration = match &context.exchange {
            Some(exchange) if CLUSTER => Some(exchange.register_gates(&context.id, inbound)?),
            _ => None,
        };
        Ok((wiring, registration))
    }

    fn set_up_buffering(&mut self, context: &DeploymentContext, plan: &Plan) {
        for edge in &plan.edges {
            self.buffer_limits.push(match context.stand_ins {
                Some(_) => choose_simulated_buffer_limits(plan, edge, context.id.incarnation),
                None => choose_buffer_limits(plan, edge, self.debloat_target_ms),
            });
        }

        for (root, (gate, _)) in &self.gates {
            let inputs = plan.edges.iter().zip(&self.buffer_limits).filter(|(edge, _)| edge.to == root.operator);
            gate.set_pause(inputs.filter_map(|(_, limits)| limits.map(choose_gate_pause)).max().unwrap_or_default());
        }
    }

    /// Sets the credit of the input channels and the size of the output buffers.
    fn divide_memory(&mut self, plan: &Plan, job_memory_bytes: u64) -> Result<()> {
        let mut buffers = 0;
        for (edge, _) in plan.edges.iter().zip(&self.buffer_limits).filter(|(_, limits)| limits.is_some()) {
            let senders = 0..find_operator(plan, edge.from)?.parallelism;
            buffers +=
                senders.filter(|&index| self.is_on_this_worker(SubtaskId { operator: edge.from, index })).count();
        }
        let gates = self.gates.values().filter(|(_, channels)| !channels.is_empty()).count();
        let budget = ExchangeBudget::new(job_memory_bytes, gates + buffers);

        self.buffer_limits.iter_mut().flatten().for_each(|limits| limits.bytes_max = budget.output_buffer_bytes());
        self.total_credit_bytes = buffers * budget.output_buffer_bytes();
        for (gate, channels) in self.gates.values() {
            let credit_bytes = budget.channel_credit_bytes(channels.len());
            gate.limit_credit(credit_bytes);
            self.total_credit_bytes += channels.len() * credit_bytes;
        }
        Ok(())
    }

    /// Makes a task flush the output buffers of its `subtasks`, if they have any.
    pub fn attach_output_buffers(
        &mut self,
        task: Box<dyn SteppedTask>,
        subtasks: &[SubtaskId],
    ) -> Box<dyn SteppedTask> {
        if !CLUSTER {
            return task;
        }

        let own = self.buffered_exchanges.extract_if(.., |(sender, _)| subtasks.contains(sender));
        let exchanges: Vec<SharedExchange> = own.map(|(_, exchange)| exchange).collect();
        if exchanges.is_empty() { task } else { Box::new(FlushingTask { task, exchanges }) }
    }

    /// The first (root) operator subtask of each task on this worker.
    pub fn list_task_roots(&self) -> Vec<SubtaskId> {
        self.gates.keys().copied().collect()
    }

    /// Whether this subtask, of any operator in a chain, runs on this worker.
    pub fn is_on_this_worker(&self, subtask: SubtaskId) -> bool {
        self.tasks
            .of(subtask.operator)
            .is_some_and(|task| self.placement.is_here(SubtaskId { operator: task.root, index: subtask.index }))
    }

    /// Takes the input gate of the task whose first operator subtask is `root`. Panics if called twice for the same
    /// task.
    pub fn take_gate(&mut self, root: SubtaskId) -> TaskGate {
        self.gates.remove(&root).expect("a gate for every root that runs here")
    }

    pub fn create_control_handle(&self, root: SubtaskId, send_queues: Vec<Arc<RemoteSendQueue>>) -> TaskControlHandle {
        let gate = self.senders[&root].clone();
        for send_queue in &send_queues {
            let gate = gate.clone();
            // A broken connection to a receiver fails the sending task, by way of its own input gate.
            send_queue.on_break(Box::new(move |error| gate.fail(error)));
        }
        TaskControlHandle { gate, send_queues }
    }

    /// Describes the input channels of the task that starts at `root`.
    fn describe_input_channels(&self, plan: &Plan, root: SubtaskId) -> Result<InputChannels> {
        let mut input_numbers = Vec::new();
        let mut remote_senders = Vec::new();
        for edge in plan.inputs_of(root.operator) {
            let from = find_operator(plan, edge.from)?;
            for index in sending_subtask_range(edge, from, root.index) {
                input_numbers.push(edge.input);
                remote_senders.push(self.describe_input_if_remote(plan, edge, from, index)?);
            }
        }
        Ok(InputChannels { input_numbers, remote_senders })
    }

    fn describe_input_if_remote(
        &self,
        plan: &Plan,
        edge: &PlanEdge,
        from: &PlanOperator,
        index: u32,
    ) -> Result<Option<RemoteInputChannel>> {
        let root = self.tasks.of(from.id).map_or(from.id, |task| task.root);
        let worker = self.find_assigned_worker(SubtaskId { operator: root, index })?;
        if *worker == self.placement.here {
            return Ok(None);
        }

        let schema = output_schema(plan, from, edge.output)?.to_arrow();
        let from = format!("{}/{index} on worker {worker}", from.name);
        Ok(Some(RemoteInputChannel { schema, worker: worker.clone(), from }))
    }

    fn find_assigned_worker(&self, task: SubtaskId) -> Result<&WorkerId> {
        self.placement
            .tasks
            .get(&task)
            .ok_or_else(|| Error::invalid(format!("task {task} is not placed on any worker")))
    }

    /// Returns the channels on which subtask `sender_index` sends along an edge of the plan, one for each
    /// receiving subtask in `targets`.
    pub fn open_output_channels(
        &self,
        context: &DeploymentContext,
        plan: &Plan,
        edge_index: usize,
        sender_index: u32,
        targets: Range<u32>,
        send_queues: &mut Vec<Arc<RemoteSendQueue>>,
    ) -> Result<Vec<OutputChannel<TaskControlMessage>>> {
        let edge = &plan.edges[edge_index];
        let from = find_operator(plan, edge.from)?;
        let to = find_operator(plan, edge.to)?;

        // All channels of this edge share one batch encoder, so that scratch space is needed for only one batch.
        let mut encoders: HashMap<BatchCompression, Arc<Mutex<IpcBatchEncoder>>> = HashMap::new();
        let mut channels = Vec::new();
        for target in targets {
            let task = SubtaskId { operator: to.id, index: target };
            let channel = find_gate_channel_index(plan, edge_index, sender_index, target)?;
            let worker = self.find_assigned_worker(task)?;
            if *worker == self.placement.here {
                channels.push(OutputChannel::Local(self.senders[&task].for_channel(channel)));
                continue;
            }

            let network = if CLUSTER { context.exchange.as_ref() } else { None };
            let Some(exchange) = network else {
                return Err(Error::new(
                    ErrorCode::Internal,
                    format!("task {task} is placed on worker {worker}, but this worker has no network exchange"),
                ));
            };

            let local_address = self.placement.peers.get(&self.placement.here).map_or("", String::as_str);
            let compression =
                exchange::choose_compression(&plan.config, local_address, self.find_worker_address(worker)?)?;
            let encoder = match encoders.get(&compression) {
                Some(encoder) => encoder.clone(),
                None => {
                    let schema = output_schema(plan, from, edge.output)?.to_arrow();
                    let encoder = Arc::new(Mutex::new(IpcBatchEncoder::new(schema, compression)?));
                    encoders.insert(compression, encoder.clone());
                    encoder
                }
            };

            let remote_target = RemoteChannelTarget {
                deployment: context.id.clone(),
                to: task,
                channel,
                address: self.find_worker_address(worker)?.to_string(),
                name: format!("{}/{target} on worker {worker}", to.name),
            };

            let remote = exchange.open_channel(remote_target, encoder);
            remote.send_queue().enable_debloating(self.debloat_target_ms);
            send_queues.push(remote.send_queue());
            channels.push(OutputChannel::Remote(remote));
        }
        Ok(channels)
    }

    fn find_worker_address(&self, worker: &WorkerId) -> Result<&str> {
        match self.placement.peers.get(worker) {
            Some(address) => Ok(address),
            None => Err(Error::invalid(format!("worker {worker} has tasks but no address"))),
        }
    }
}

/// The subtasks of `from` that send to subtask `receiver_index`, in the order of their channels.
pub(super) fn sending_subtask_range(edge: &PlanEdge, from: &PlanOperator, receiver_index: u32) -> Range<u32> {
    match edge.exchange {
        plan::ExchangeStrategy::Forward => receiver_index..receiver_index + 1,
        // A `Gather` edge sends all rows to subtask 0. The other subtasks get no input channels, because they would
        // wait forever for the end of a channel that has no sender.
        plan::ExchangeStrategy::Gather if receiver_index > 0 => 0..0,
        plan::ExchangeStrategy::Hash(_)
        | plan::ExchangeStrategy::Rebalance
        | plan::ExchangeStrategy::Gather
        | plan::ExchangeStrategy::Broadcast => 0..from.parallelism,
    }
}

/// Returns the channel number that a sending subtask has in the input gate of a receiving subtask, on an edge
/// of the plan. Channels of earlier edges come first.
fn find_gate_channel_index(plan: &Plan, edge_index: usize, sender_index: u32, receiver_index: u32) -> Result<usize> {
    let edge = &plan.edges[edge_index];
    let mut first_channel = 0;
    for earlier_edge in plan.edges[..edge_index].iter().filter(|earlier_edge| earlier_edge.to == edge.to) {
        first_channel +=
            sending_subtask_range(earlier_edge, find_operator(plan, earlier_edge.from)?, receiver_index).len();
    }

    let offset_in_edge = sending_subtask_range(edge, find_operator(plan, edge.from)?, receiver_index)
        .position(|sender| sender == sender_index);
    Ok(first_channel + offset_in_edge.unwrap_or_default())
}

pub(super) fn find_operator(plan: &Plan, id: OperatorId) -> Result<&PlanOperator> {
    plan.operator(id).ok_or_else(|| Error::new(ErrorCode::Internal, format!("operator {id} is not in the plan")))
}

/// The schema of each input of `op`, by number.
pub(super) fn input_schemas(plan: &Plan, op: &PlanOperator) -> Result<Vec<Schema>> {
    let mut schemas = Vec::new();
    for edge in plan.inputs_of(op.id) {
        let from = find_operator(plan, edge.from)?;
        if schemas.len() <= edge.input {
            schemas.resize(edge.input + 1, Schema::default());
        }
        schemas[edge.input] = output_schema(plan, from, edge.output)?;
    }
    Ok(schemas)
}

fn output_schema(plan: &Plan, op: &PlanOperator, output: EdgeOutput) -> Result<Schema> {
    plan.output_schema(op, output).internal(|| format!("in {}", op.name))
}
