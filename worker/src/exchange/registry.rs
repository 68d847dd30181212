//! A registry of all input gates on this worker, in which incoming gRPC calls from other workers look them up.
//!
//! A call may arrive before its gate exists, because workers deploy concurrently; it then waits. A call from an older
//! incarnation (run) of the job is refused: its data belongs to a run that the job has rolled back.

use super::inlet::GateInlet;
use crate::connector::sync::lock;
use crate::error::{Error, ErrorCode, Result};
use arrow_schema::SchemaRef;
use ef_proto::ids::{DeploymentId, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use ef_proto::wire::generated::exchange::Open;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::Status;

/// A receiving task's input gate and its remote channels, as registered with the exchange.
pub struct InboundGate {
    pub inlet: Arc<dyn GateInlet>,
    /// The task's input channels by number. An entry is None if that channel's sender is in this process.
    pub channels: Vec<Option<RemoteInputChannel>>,
}

/// An input channel whose sender is on another worker.
#[derive(Clone, Debug)]
pub struct RemoteInputChannel {
    pub schema: SchemaRef,
    /// The worker that runs the sending task, by the job's placement.
    pub worker: WorkerId,
    /// The sending subtask and its worker, for error messages.
    pub from: String,
}

/// An input channel to which its remote sender has connected.
pub(super) struct ClaimedChannel {
    pub inlet: Arc<dyn GateInlet>,
    pub channel: usize,
    pub incoming: RemoteInputChannel,
}

/// The input gates of all tasks on this worker, where channels from other workers look them up.
#[derive(Default)]
pub(super) struct GateRegistry {
    deployments: Mutex<HashMap<DeploymentId, HashMap<SubtaskId, RegisteredGate>>>,
    changed: Notify,
}

struct RegisteredGate {
    inbound: InboundGate,
    claimed: Vec<bool>,
}

/// A guard that keeps a job's input gates reachable for other workers until it is dropped. Dropping the gates closes
/// the channels.
pub struct GateRegistration {
    registry: Arc<GateRegistry>,
    id: DeploymentId,
}

impl Drop for GateRegistration {
    fn drop(&mut self) {
        self.registry.lock().remove(&self.id);
    }
}

impl GateRegistry {
    fn lock(&self) -> MutexGuard<'_, HashMap<DeploymentId, HashMap<SubtaskId, RegisteredGate>>> {
        lock(&self.deployments)
    }

    pub fn register(
        self: &Arc<Self>,
        id: &DeploymentId,
        gates: HashMap<SubtaskId, InboundGate>,
    ) -> Result<GateRegistration> {
        let mut deployments = self.lock();
        if let Some(newest) = newest_incarnation(&deployments, id)
            && newest >= id.incarnation
        {
            let message = format!(
                "deployment {id} is registered too late: the job was restarted, and this worker already has \
                 the job's newer deployment, incarnation {newest}"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let gates = gates.into_iter().map(|(task, inbound)| {
            let claimed = vec![false; inbound.channels.len()];
            (task, RegisteredGate { inbound, claimed })
        });
        deployments.insert(id.clone(), gates.collect());
        drop(deployments);
        self.changed.notify_waiters();
        Ok(GateRegistration { registry: self.clone(), id: id.clone() })
    }

    /// Assigns an input channel to the worker that connects to it, waiting at most `patience` for the receiving task's
    /// input gate to be registered. `caller` is known only on TLS connections.
    pub async fn claim_channel(
        &self,
        open: &Open,
        caller: Option<&WorkerId>,
        patience: Duration,
    ) -> std::result::Result<ClaimedChannel, Status> {
        let id = DeploymentId {
            job: JobId(open.job.clone()),
            region: open.region,
            incarnation: Incarnation(open.incarnation),
        };
        let task = SubtaskId { operator: OperatorId(open.operator), index: open.index };

        let found = tokio::time::timeout(patience, async {
            loop {
                let mut changed = std::pin::pin!(self.changed.notified());
                // Subscribe to registry changes before looking for the gate, so that a gate registered in between is not missed.
                changed.as_mut().enable();
                if let Some(found) = self.try_claim_channel(&id, task, open.channel as usize, caller) {
                    return found;
                }
                changed.await;
            }
        });

        found.await.unwrap_or_else(|_| {
            let waited = patience.as_secs_f32();
            Err(refusal_status(format!("deployment {id} has not started on this worker within {waited} s")))
        })
    }

    /// Looks up an input channel and marks it as connected. None if the receiving task's input gate is not registered yet.
    fn try_claim_channel(
        &self,
        id: &DeploymentId,
        task: SubtaskId,
        channel: usize,
        caller: Option<&WorkerId>,
    ) -> Option<std::result::Result<ClaimedChannel, Status>> {
        let mut deployments = self.lock();
        if let Some(newest) = newest_incarnation(&deployments, id)
            && newest > id.incarnation
        {
            return Some(Err(refusal_status(format!(
                "deployment {id} is over: the job was restarted, and this worker already has the job's newer \
                 deployment, incarnation {newest}"
            ))));
        }

        let gate = deployments.get_mut(id)?.get_mut(&task);
        let found = gate.and_then(|gate| {
            let incoming = gate.inbound.channels.get(channel)?.clone()?;
            Some((gate.inbound.inlet.clone(), incoming, gate.claimed.get_mut(channel)?))
        });
        let Some((inlet, incoming, claimed)) = found else {
            return Some(Err(refusal_status(format!(
                "task {task} of deployment {id} on this worker has no input channel {channel} that comes \
                 from another worker"
            ))));
        };

        if let Some(caller) = caller.filter(|caller| **caller != incoming.worker) {
            return Some(Err(refusal_status(format!(
                "channel {channel} of task {task} of deployment {id} expects rows from worker {}, not from \
                 {caller}",
                incoming.worker
            ))));
        }

        if std::mem::replace(claimed, true) {
            return Some(Err(refusal_status(format!(
                "channel {channel} of task {task} of deployment {id} is open already"
            ))));
        }

        inlet.open_channel(channel);
        Some(Ok(ClaimedChannel { inlet, channel, incoming }))
    }
}

/// The highest restart count (incarnation) among the registered runs of the same part (region) of the same job as `id`.
fn newest_incarnation<V>(deployments: &HashMap<DeploymentId, V>, id: &DeploymentId) -> Option<Incarnation> {
    let same = deployments.keys().filter(|other| other.job == id.job && other.region == id.region);
    same.map(|other| other.incarnation).max()
}

/// Builds the gRPC status for a permanent refusal, after which the caller does not try again.
fn refusal_status(message: String) -> Status {
    Status::failed_precondition(message)
}
