//! The session's queue of reports for the coordinator. A queued report only refers to its content, which is looked up
//! when the report is sent.
//!
//! A new stream starts with a handshake: the worker sends its `Hello`, and other reports wait for the coordinator's
//! `Welcome`. A *deployment* is one run of a job's tasks; its *retained* reports are those the coordinator still needs.

use super::deployment::RetainedReports;
use super::{CoordinatorSession, HandshakeState, QueuedReport};
use ef_proto::ids::DeploymentId;
use ef_proto::rpc::{self, HeldDeployment, WorkerHello, WorkerMessage};

impl CoordinatorSession {
    /// Whether [`CoordinatorSession::take_next_report`] may return a report.
    pub fn has_reports(&self) -> bool {
        match self.handshake {
            // The `Hello` is due.
            HandshakeState::Open => true,
            HandshakeState::Welcomed => !self.outbox.is_empty(),
            HandshakeState::Down | HandshakeState::HelloSent => false,
        }
    }

    /// Returns the next report to send to the coordinator. The caller must already have reserved space for it in the
    /// stream.
    pub fn take_next_report(&mut self) -> Option<WorkerMessage> {
        match self.handshake {
            HandshakeState::Down | HandshakeState::HelloSent => None,
            HandshakeState::Open => {
                self.handshake = HandshakeState::HelloSent;
                Some(WorkerMessage::Hello(self.build_hello()))
            }
            HandshakeState::Welcomed => loop {
                let queued_report = self.outbox.pop_front()?;
                self.reports_in_outbox.remove(&queued_report);
                // Skip reports that have become obsolete since they were queued.
                if let Some(report) = self.build_report_message(queued_report) {
                    return Some(report);
                }
            },
        }
    }

    pub(super) fn build_hello(&self) -> WorkerHello {
        let deployments = self
            .deployments
            .iter()
            .map(|(id, tracked)| HeldDeployment { deployment: id.clone(), phase: tracked.phase() })
            .collect();
        WorkerHello { term: self.term, deployments, ..self.identity.clone() }
    }

    fn find_retained_reports(&self, id: &DeploymentId) -> Option<&RetainedReports> {
        self.deployments.get(id).map(|tracked| &tracked.retained)
    }

    /// Looks up the content of a queued report. None if it has become obsolete.
    fn build_report_message(&self, queued_report: QueuedReport) -> Option<WorkerMessage> {
        let (deployment, event) = match queued_report {
            QueuedReport::Prefetched(job, epoch) => return Some(WorkerMessage::Prefetched { job, epoch }),
            QueuedReport::ShuttingDown { within_ms } => return Some(WorkerMessage::ShuttingDown { within_ms }),
            QueuedReport::Running(id) => {
                if !self.find_retained_reports(&id)?.is_running {
                    return None;
                }
                (id, rpc::DeploymentReport::Running)
            }
            QueuedReport::Ended(id, subtask) => {
                if !self.find_retained_reports(&id)?.ended.contains(&subtask) {
                    return None;
                }
                (id, rpc::DeploymentReport::Ended { subtask })
            }
            QueuedReport::Committed(id, subtask) => {
                let epoch = *self.find_retained_reports(&id)?.committed.get(&subtask)?;
                (id, rpc::DeploymentReport::Committed { epoch, subtask })
            }
            QueuedReport::CheckpointResponse(id, epoch, subtask) => {
                let event = self.find_retained_reports(&id)?.checkpoint_responses.get(&(epoch, subtask))?.clone();
                (id, event)
            }
            QueuedReport::Failed(id) => {
                let (operator, error) = self.find_retained_reports(&id)?.failed.clone()?;
                (id, rpc::DeploymentReport::Failed { operator, error })
            }
            QueuedReport::Prepared(id) => {
                let event = self.find_retained_reports(&id)?.prepared.clone()?;
                (id, event)
            }
            // `Stopped` is the response to every `Cancel`, even if this worker does not know the tasks to cancel.
            QueuedReport::Stopped(id) => (id, rpc::DeploymentReport::Stopped),
            QueuedReport::CheckpointWanted(id) => {
                if !self.deployments.contains_key(&id) {
                    return None;
                }
                (id, rpc::DeploymentReport::CheckpointWanted)
            }
        };

        Some(WorkerMessage::Event { deployment, event })
    }

    /// Queues a report for the coordinator. Does nothing while the stream is down, because all reports are resent on
    /// the next stream.
    pub(super) fn queue_report(&mut self, queued_report: QueuedReport) {
        if self.handshake != HandshakeState::Down && self.reports_in_outbox.insert(queued_report.clone()) {
            self.outbox.push_back(queued_report);
        }
    }

    pub(super) fn queue_all_reports(&mut self) {
        let reports: Vec<QueuedReport> =
            self.deployments.iter().flat_map(|(id, tracked)| tracked.list_reports_to_resend(id)).collect();
        for queued_report in reports {
            self.queue_report(queued_report);
        }
    }
}
