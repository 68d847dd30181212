//! The session's queue of reports for the coordinator. A queued report only refers to its content, which is looked up
//! when the report is sent.

use super::deployment::TrackedDeployment;
use super::{CoordinatorSession, HandshakeState, QueuedReport};
use ef_proto::ids::DeploymentId;
use ef_proto::rpc::{self, HeldDeployment, WorkerHello, WorkerMessage};

impl CoordinatorSession {
    /// Whether [`CoordinatorSession::pull`] may return a report.
    pub fn has_reports(&self) -> bool {
        match self.stream {
            HandshakeState::Open => true,
            HandshakeState::Welcomed => !self.outbox.is_empty(),
            HandshakeState::Down | HandshakeState::Greeted => false,
        }
    }

    /// Returns the next report to send to the coordinator. The caller must already have reserved space for it in the stream.
    pub fn pull(&mut self) -> Option<WorkerMessage> {
        match self.stream {
            HandshakeState::Down | HandshakeState::Greeted => None,
            HandshakeState::Open => {
                self.stream = HandshakeState::Greeted;
                Some(WorkerMessage::Hello(self.hello()))
            }
            HandshakeState::Welcomed => loop {
                let item = self.outbox.pop_front()?;
                self.queued.remove(&item);
                // Skip reports that have become obsolete since they were queued.
                if let Some(report) = self.report(item) {
                    return Some(report);
                }
            },
        }
    }

    fn hello(&self) -> WorkerHello {
        let held = |(id, held): (&DeploymentId, &TrackedDeployment)| HeldDeployment {
            deployment: id.clone(),
            phase: held.phase(),
        };
        WorkerHello {
            term: self.term,
            deployments: self.deployments.iter().map(held).collect(),
            ..self.identity.clone()
        }
    }

    fn report(&self, item: QueuedReport) -> Option<WorkerMessage> {
        let held = |id: &DeploymentId| self.deployments.get(id).map(|held| &held.said);
        let (deployment, event) = match item {
            QueuedReport::Prefetched(job, epoch) => return Some(WorkerMessage::Prefetched { job, epoch }),
            QueuedReport::ShuttingDown { within_ms } => return Some(WorkerMessage::ShuttingDown { within_ms }),
            QueuedReport::Running(id) => held(&id)?.running.then_some((id, rpc::DeploymentReport::Running))?,
            QueuedReport::Ended(id, subtask) => {
                let ended = held(&id)?.ended.contains(&subtask);
                ended.then_some((id, rpc::DeploymentReport::Ended { subtask }))?
            }
            QueuedReport::Committed(id, subtask) => {
                let epoch = *held(&id)?.committed.get(&subtask)?;
                (id, rpc::DeploymentReport::Committed { epoch, subtask })
            }
            QueuedReport::Answer(id, epoch, subtask) => {
                let event = held(&id)?.answers.get(&(epoch, subtask))?.clone();
                (id, event)
            }
            QueuedReport::Failed(id) => {
                let (operator, error) = held(&id)?.failed.clone()?;
                (id, rpc::DeploymentReport::Failed { operator, error })
            }
            QueuedReport::Prepared(id) => {
                let event = held(&id)?.prepared.clone()?;
                (id, event)
            }
            // `Stopped` is the response to every `Cancel`, even if this worker does not know the tasks to cancel.
            QueuedReport::Stopped(id) => (id, rpc::DeploymentReport::Stopped),
            // A task's request for an early checkpoint is not resent after a reconnect: the regular checkpoint schedule
            // still applies.
            QueuedReport::CheckpointWanted(id) => {
                held(&id)?;
                (id, rpc::DeploymentReport::CheckpointWanted)
            }
        };
        Some(WorkerMessage::Event { deployment, event })
    }

    /// Queues a report for the coordinator. Does nothing while the stream is down, because all reports are resent on
    /// the next stream.
    pub(super) fn queue_report(&mut self, item: QueuedReport) {
        if self.stream != HandshakeState::Down && self.queued.insert(item.clone()) {
            self.outbox.push_back(item);
        }
    }

    pub(super) fn queue_all_reports(&mut self) {
        let items: Vec<QueuedReport> = self.deployments.iter().flat_map(|(id, held)| held.items(id)).collect();
        items.into_iter().for_each(|item| self.queue_report(item));
    }
}
