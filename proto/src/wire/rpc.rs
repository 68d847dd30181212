//! Conversions of the control stream's messages between coordinator and worker.

use super::enumeration::{WireEnum, enumeration, known};
use super::fault::{WireError, chosen, list, nested, required};
use super::generated::agent as wire;
use super::generated::agent::{deployment_command, deployment_event, order, report};
use super::message::message;
use crate::counters::{Counter, CounterValues};
use crate::error::{Error, ErrorCode, ErrorKind, ErrorSubject};
use crate::ids::{DeploymentId, Epoch, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use crate::rpc::*;

enumeration!(ErrorCode as Code: Invalid, NotFound, Conflict, NotLeader, Denied, Unavailable, Corrupt, Internal);
enumeration!(DeploymentPhase as Phase: Starting, Running, Leaving);
enumeration!(ResultGap: TooLarge, Restored, Unreadable, Unmatched, TooFast);
enumeration!(SubtaskStallKind as ObstacleKind: Disk, Server, Room, Camera);

message!(InputWarning as InputWarning { subject, detail, remedy, is_urgent });
message!(DeploymentId { job, region, incarnation } => Deployment {
    job: id(JobId), region, incarnation: id(Incarnation),
});
message!(SubtaskId { operator, index } => Subtask { operator: id(OperatorId), index });

/// The name of an error kind on the wire, which is the same as its serde name. Empty for `None`.
fn kind_name(kind: Option<ErrorKind>) -> String {
    serde_json::to_value(kind).ok().and_then(|name| name.as_str().map(String::from)).unwrap_or_default()
}

fn named_kind(name: String) -> Option<ErrorKind> {
    Some(name).filter(|name| !name.is_empty()).and_then(|name| serde_json::from_value(name.into()).ok())
}

impl From<&Error> for wire::Fault {
    fn from(error: &Error) -> wire::Fault {
        // The only structured detail that workers attach to an error is the ML model version that it is about.
        let (model, model_version) = match error.subject.as_deref() {
            Some(ErrorSubject::Model { name, version }) => (name.clone(), *version),
            Some(ErrorSubject::Sql { .. } | ErrorSubject::Coordinators(_)) | None => (String::new(), 0),
        };
        let code = super::enumeration::WireEnum::number(error.code);
        wire::Fault { code, message: error.message.clone(), kind: kind_name(error.kind), model, model_version }
    }
}

impl TryFrom<wire::Fault> for Error {
    type Error = WireError;

    fn try_from(fault: wire::Fault) -> Result<Error, WireError> {
        let wire::Fault { code, message, kind, model, model_version } = fault;
        let subject =
            (!model.is_empty()).then(|| Box::new(ErrorSubject::Model { name: model, version: model_version }));
        Ok(Error { code: known(code, "code")?, message, kind: named_kind(kind), subject })
    }
}

impl From<&WorkerMessage> for wire::Report {
    fn from(report: &WorkerMessage) -> wire::Report {
        let body = match report {
            WorkerMessage::Hello(hello) => report::Body::Hello(hello.into()),
            WorkerMessage::Heartbeat(load) => report::Body::Heartbeat(load.into()),
            WorkerMessage::Event { deployment, event } => report::Body::Event(wire::DeploymentEvent {
                deployment: Some(deployment.into()),
                event: Some(event.into()),
            }),
            WorkerMessage::Log { lines, lost } => {
                report::Body::Log(wire::Log { lines: lines.iter().map(Into::into).collect(), lost: *lost })
            }
            WorkerMessage::ShuttingDown { within_ms } => {
                report::Body::ShuttingDown(wire::ShuttingDown { within_ms: *within_ms })
            }
            WorkerMessage::Prefetched { job, epoch } => {
                report::Body::Prefetched(wire::Prefetched { job: job.0.clone(), epoch: epoch.0 })
            }
        };
        wire::Report { body: Some(body) }
    }
}

impl TryFrom<wire::Report> for WorkerMessage {
    type Error = WireError;

    fn try_from(report: wire::Report) -> Result<WorkerMessage, WireError> {
        Ok(match chosen(report.body, "body", "hello, heartbeat, event, log, shutting_down, prefetched")? {
            report::Body::Hello(hello) => WorkerMessage::Hello(nested(hello, "hello")?),
            report::Body::Heartbeat(load) => WorkerMessage::Heartbeat(nested(load, "heartbeat")?),
            report::Body::Event(event) => WorkerMessage::Event {
                deployment: required(event.deployment, "event.deployment")?,
                event: DeploymentReport::try_from(chosen(
                    event.event,
                    "event.event",
                    "running, acked, declined, committed, ended, failed, stopped, checkpoint_wanted, prepared",
                )?)
                .map_err(|fault| fault.within("event"))?,
            },
            report::Body::Log(log) => WorkerMessage::Log { lines: list(log.lines, "log.lines")?, lost: log.lost },
            report::Body::ShuttingDown(wire::ShuttingDown { within_ms }) => WorkerMessage::ShuttingDown { within_ms },
            report::Body::Prefetched(wire::Prefetched { job, epoch }) => {
                WorkerMessage::Prefetched { job: JobId(job), epoch: Epoch(epoch) }
            }
        })
    }
}

message!(WorkerHello as Hello {
    worker: id(WorkerId),
    boot,
    version,
    tier: known,
    site,
    labels,
    slots,
    memory_bytes,
    data_address,
    term,
    deployments: list,
    prefetches,
});
message!(HeldDeployment as Held { deployment: required, phase: known });
message!(WorkerLoad as Load { cpu_millis, resident_bytes, subtasks: list });

/// The counters that have dedicated protobuf fields instead of entries in the map of counters. Older versions write and
/// read only these.
fn fields(load: &mut wire::SubtaskLoad) -> [(Counter, &mut u64); 10] {
    let losses = load.losses.get_or_insert_default();
    [
        (Counter::RowsIn, &mut load.rows_in),
        (Counter::RowsOut, &mut load.rows_out),
        (Counter::Bytes, &mut load.bytes),
        (Counter::LateRows, &mut load.late_rows),
        (Counter::DroppedRows, &mut load.dropped_rows),
        (Counter::BadRows, &mut load.error_rows),
        (Counter::MemoryBytes, &mut load.memory_bytes),
        (Counter::NullTimeRows, &mut losses.null_time_rows),
        (Counter::FailedFields, &mut losses.field_errors),
        (Counter::LostRows, &mut losses.lost_rows),
    ]
}

impl From<&SubtaskLoad> for wire::SubtaskLoad {
    fn from(load: &SubtaskLoad) -> wire::SubtaskLoad {
        let SubtaskLoad { first_bad, first_late, .. } = load;
        let first_late = first_late.as_ref().map(Into::into);
        let mut message = wire::SubtaskLoad {
            deployment: Some((&load.deployment).into()),
            subtask: Some((&load.subtask).into()),
            watermark_ms: load.watermark_ms,
            losses: Some(wire::Losses {
                first_bad: first_bad.clone(),
                warnings: load.warnings.iter().map(Into::into).collect(),
                first_late,
                ..wire::Losses::default()
            }),
            backlog: load.backlog.as_ref().map(Into::into),
            absent: load.absent.iter().map(Into::into).collect(),
            obstacle: load.obstacle.as_ref().map(Into::into),
            idle: load.idle,
            waits_for: load.waits_for.as_ref().map(Into::into),
            work_us: load.work_us,
            sample: load.sample.as_ref().map(Into::into),
            copy: load.copy.as_ref().map(Into::into),
            runtime: load.runtime.clone(),
            clock_lead_ms: load.clock_lead_ms,
            ..wire::SubtaskLoad::default()
        };

        let mut others = load.counts;
        for (counter, field) in fields(&mut message) {
            *field = std::mem::take(&mut others[counter]);
        }

        message.counters = others.into();
        message
    }
}

impl TryFrom<wire::SubtaskLoad> for SubtaskLoad {
    type Error = WireError;

    fn try_from(mut message: wire::SubtaskLoad) -> Result<SubtaskLoad, WireError> {
        let mut counts = CounterValues::from(&message.counters);
        for (counter, field) in fields(&mut message) {
            counts[counter] = *field;
        }

        let losses = message.losses.unwrap_or_default();
        Ok(SubtaskLoad {
            deployment: required(message.deployment, "deployment")?,
            subtask: required(message.subtask, "subtask")?,
            counts,
            watermark_ms: message.watermark_ms,
            first_bad: losses.first_bad,
            warnings: list(losses.warnings, "warnings")?,
            first_late: losses.first_late.map(TryInto::try_into).transpose()?,
            backlog: message.backlog.map(TryInto::try_into).transpose()?,
            absent: list(message.absent, "absent")?,
            obstacle: message.obstacle.map(|obstacle| nested(obstacle, "obstacle")).transpose()?,
            idle: message.idle,
            waits_for: message.waits_for.map(TryInto::try_into).transpose()?,
            work_us: message.work_us,
            sample: message.sample.map(TryInto::try_into).transpose()?,
            copy: message.copy.map(TryInto::try_into).transpose()?,
            runtime: message.runtime,
            clock_lead_ms: message.clock_lead_ms,
        })
    }
}

impl From<&Box<ResultPart>> for wire::ResultPart {
    fn from(part: &Box<ResultPart>) -> wire::ResultPart {
        wire::ResultPart { rows: part.rows.clone(), gap: part.gap.map(WireEnum::number), is_final: part.is_final }
    }
}

impl TryFrom<wire::ResultPart> for Box<ResultPart> {
    type Error = WireError;

    fn try_from(part: wire::ResultPart) -> Result<Box<ResultPart>, WireError> {
        // A newer worker's reason must not invalidate its heartbeat.
        let gap = part.gap.map(|number| ResultGap::of_number(number).unwrap_or(ResultGap::Unreadable));
        Ok(Box::new(ResultPart { rows: part.rows, gap, is_final: part.is_final }))
    }
}

message!(CopyStatus { rows, checksum, changed_ms, current_until_ms });
message!(RowSample as Sample { rows, skipped, result: optional(nested) });
message!(SubtaskStall as Obstacle { kind: known, what, since_ms, is_state_store });
message!(LaggingSite as WaitsFor { site, away_since_ms, behind_ms, age_ms });
message!(SiteAbsence as Absence { site, since_ms, let_go, joined, late_rows, slow_clock, rewind: optional(nested) });
message!(SiteRewind as Rewind { is_new_disk, arrived_ms });
message!(SinkBacklog as Backlog { rows, bytes, since_ms, limit_bytes, free_bytes, dropped_rows, rows_per_hour, bytes_per_hour });

/// Converts a sink's backlog to the control API's protobuf message.
impl From<&SinkBacklog> for super::generated::control::Backlog {
    fn from(backlog: &SinkBacklog) -> super::generated::control::Backlog {
        let SinkBacklog { rows, bytes, since_ms, limit_bytes, dropped_rows, rows_per_hour, bytes_per_hour, .. } =
            *backlog;
        super::generated::control::Backlog {
            rows,
            bytes,
            since_ms,
            limit_bytes,
            dropped_rows,
            rows_per_hour,
            bytes_per_hour,
        }
    }
}

message!(LateRow { window_end_ms, event_time_ms });

impl From<&LogLine> for wire::LogLine {
    fn from(line: &LogLine) -> wire::LogLine {
        wire::LogLine {
            at_ms: line.at_ms,
            level: line.level.clone(),
            job: line.job.clone().unwrap_or_default(),
            message: line.message.clone(),
        }
    }
}

impl TryFrom<wire::LogLine> for LogLine {
    type Error = WireError;

    fn try_from(line: wire::LogLine) -> Result<LogLine, WireError> {
        let job = Some(line.job).filter(|job| !job.is_empty());
        Ok(LogLine { at_ms: line.at_ms, level: line.level, job, message: line.message })
    }
}

impl From<&DeploymentReport> for deployment_event::Event {
    fn from(event: &DeploymentReport) -> deployment_event::Event {
        use deployment_event::Event as Wire;
        match event {
            DeploymentReport::Running => Wire::Running(wire::Nothing {}),
            DeploymentReport::Acked { epoch, subtask, state } => {
                Wire::Acked(wire::Acked { epoch: epoch.0, subtask: Some(subtask.into()), state: Some(state.into()) })
            }
            DeploymentReport::Declined { epoch, subtask, reason, kind } => Wire::Declined(wire::Declined {
                epoch: epoch.0,
                subtask: Some(subtask.into()),
                reason: reason.clone(),
                kind: kind_name(*kind),
            }),
            DeploymentReport::Committed { epoch, subtask } => {
                Wire::Committed(wire::EpochOf { epoch: epoch.0, subtask: Some(subtask.into()) })
            }
            DeploymentReport::Ended { subtask } => Wire::Ended(subtask.into()),
            DeploymentReport::Failed { operator, error } => {
                Wire::Failed(wire::Failed { operator: operator.0, error: Some(error.into()) })
            }
            DeploymentReport::Stopped => Wire::Stopped(wire::Nothing {}),
            DeploymentReport::CheckpointWanted => Wire::CheckpointWanted(wire::Nothing {}),
            DeploymentReport::Prepared { generation, refusal } => {
                Wire::Prepared(wire::Prepared { generation: *generation, refusal: refusal.as_ref().map(Into::into) })
            }
        }
    }
}

impl TryFrom<deployment_event::Event> for DeploymentReport {
    type Error = WireError;

    fn try_from(event: deployment_event::Event) -> Result<DeploymentReport, WireError> {
        use deployment_event::Event as Wire;
        Ok(match event {
            Wire::Running(_) => DeploymentReport::Running,
            Wire::Acked(acked) => DeploymentReport::Acked {
                epoch: Epoch(acked.epoch),
                subtask: required(acked.subtask, "acked.subtask")?,
                state: required(acked.state, "acked.state")?,
            },
            Wire::Declined(declined) => DeploymentReport::Declined {
                epoch: Epoch(declined.epoch),
                subtask: required(declined.subtask, "declined.subtask")?,
                reason: declined.reason,
                kind: named_kind(declined.kind),
            },
            Wire::Committed(committed) => DeploymentReport::Committed {
                epoch: Epoch(committed.epoch),
                subtask: required(committed.subtask, "committed.subtask")?,
            },
            Wire::Ended(subtask) => DeploymentReport::Ended { subtask: subtask.try_into()? },
            Wire::Failed(failed) => DeploymentReport::Failed {
                operator: OperatorId(failed.operator),
                error: required(failed.error, "failed.error")?,
            },
            Wire::Stopped(_) => DeploymentReport::Stopped,
            Wire::CheckpointWanted(_) => DeploymentReport::CheckpointWanted,
            Wire::Prepared(wire::Prepared { generation, refusal }) => DeploymentReport::Prepared {
                generation,
                refusal: refusal.map(|refusal| nested(refusal, "prepared.refusal")).transpose()?,
            },
        })
    }
}

impl From<&CoordinatorMessage> for wire::Order {
    fn from(order: &CoordinatorMessage) -> wire::Order {
        let body = match &order.body {
            CoordinatorMessageBody::Welcome {
                heartbeat_interval_ms,
                heartbeat_timeout_ms,
                deleted_sites,
                ended_jobs,
                site_connected,
                drains,
                omittable_heartbeats,
                held_rows_choices,
            } => order::Body::Welcome(wire::Welcome {
                heartbeat_interval_ms: *heartbeat_interval_ms,
                heartbeat_timeout_ms: *heartbeat_timeout_ms,
                deleted_sites: deleted_sites.clone(),
                ended_jobs: ended_jobs.clone(),
                site_connected: *site_connected,
                drains: *drains,
                omittable_heartbeats: *omittable_heartbeats,
                held_rows_choices: held_rows_choices.clone(),
            }),
            CoordinatorMessageBody::Refused(error) => order::Body::Refused(error.into()),
            CoordinatorMessageBody::Prefetch(request) => order::Body::Prefetch(request.as_ref().into()),
            CoordinatorMessageBody::Command { deployment, command } => order::Body::Command(wire::DeploymentCommand {
                deployment: Some(deployment.into()),
                command: Some(command.into()),
            }),
        };
        wire::Order { term: order.term, body: Some(body) }
    }
}

impl TryFrom<wire::Order> for CoordinatorMessage {
    type Error = WireError;

    fn try_from(order: wire::Order) -> Result<CoordinatorMessage, WireError> {
        let body = match chosen(order.body, "body", "welcome, refused, command, prefetch")? {
            order::Body::Welcome(welcome) => CoordinatorMessageBody::Welcome {
                heartbeat_interval_ms: welcome.heartbeat_interval_ms,
                heartbeat_timeout_ms: welcome.heartbeat_timeout_ms,
                deleted_sites: welcome.deleted_sites,
                ended_jobs: welcome.ended_jobs,
                site_connected: welcome.site_connected,
                drains: welcome.drains,
                omittable_heartbeats: welcome.omittable_heartbeats,
                held_rows_choices: welcome.held_rows_choices,
            },
            order::Body::Refused(fault) => CoordinatorMessageBody::Refused(nested(fault, "refused")?),
            order::Body::Prefetch(request) => CoordinatorMessageBody::Prefetch(Box::new(nested(request, "prefetch")?)),
            order::Body::Command(command) => CoordinatorMessageBody::Command {
                deployment: required(command.deployment, "command.deployment")?,
                command: AgentCommand::try_from(chosen(
                    command.command,
                    "command.command",
                    "deploy, trigger, complete, abort, stop, cancel, trigger_generation, prepare, sample",
                )?)
                .map_err(|fault| fault.within("command"))?,
            },
        };
        Ok(CoordinatorMessage { term: order.term, body })
    }
}

impl From<&AgentCommand> for deployment_command::Command {
    fn from(command: &AgentCommand) -> deployment_command::Command {
        use deployment_command::Command as Wire;
        match command {
            AgentCommand::Deploy(deploy) => Wire::Deploy(deploy.as_ref().into()),
            AgentCommand::Trigger { epoch, generation: 0 } => Wire::Trigger(epoch.0),
            AgentCommand::Trigger { epoch, generation } => {
                Wire::TriggerGeneration(wire::Trigger { epoch: epoch.0, generation: *generation })
            }
            AgentCommand::Prepare(assignment) => Wire::Prepare(assignment.into()),
            AgentCommand::Complete { epoch } => Wire::Complete(epoch.0),
            AgentCommand::Abort { epoch } => Wire::Abort(epoch.0),
            AgentCommand::Sample { operator, rows } => {
                Wire::Sample(wire::SampleRows { operator: operator.0, rows: *rows })
            }
            AgentCommand::Stop { drain } => Wire::Stop(wire::Stop { drain: *drain }),
            AgentCommand::Cancel => Wire::Cancel(wire::Cancel { end: false }),
            AgentCommand::End => Wire::Cancel(wire::Cancel { end: true }),
        }
    }
}

impl TryFrom<deployment_command::Command> for AgentCommand {
    type Error = WireError;

    fn try_from(command: deployment_command::Command) -> Result<AgentCommand, WireError> {
        use deployment_command::Command as Wire;
        Ok(match command {
            Wire::Deploy(deploy) => AgentCommand::Deploy(Box::new(nested(deploy, "deploy")?)),
            Wire::Trigger(epoch) => AgentCommand::Trigger { epoch: Epoch(epoch), generation: 0 },
            Wire::TriggerGeneration(wire::Trigger { epoch, generation }) => {
                AgentCommand::Trigger { epoch: Epoch(epoch), generation }
            }
            Wire::Prepare(assignment) => AgentCommand::Prepare(nested(assignment, "prepare")?),
            Wire::Complete(epoch) => AgentCommand::Complete { epoch: Epoch(epoch) },
            Wire::Abort(epoch) => AgentCommand::Abort { epoch: Epoch(epoch) },
            Wire::Sample(wire::SampleRows { operator, rows }) => {
                AgentCommand::Sample { operator: OperatorId(operator), rows }
            }
            Wire::Stop(stop) => AgentCommand::Stop { drain: stop.drain },
            Wire::Cancel(wire::Cancel { end: true }) => AgentCommand::End,
            Wire::Cancel(_) => AgentCommand::Cancel,
        })
    }
}

message!(DeployRequest as Deploy {
    plan,
    placement: required,
    restore: optional(nested),
    state,
    slots,
    stop: optional(nested),
    registry,
    models: or_default(nested),
});
message!(PrefetchRequest as Prefetch { job: id(JobId), epoch: id(Epoch), plan, state, files: list });
message!(drain: bool => Stop { drain });

impl From<&RegionPlacement> for wire::Placement {
    fn from(placement: &RegionPlacement) -> wire::Placement {
        let tasks = placement.tasks.iter();
        wire::Placement {
            here: placement.here.0.clone(),
            peers: placement.peers.iter().map(|(worker, address)| (worker.0.clone(), address.clone())).collect(),
            tasks: tasks
                .map(|(task, worker)| wire::Placed { task: Some(task.into()), worker: worker.0.clone() })
                .collect(),
        }
    }
}

impl TryFrom<wire::Placement> for RegionPlacement {
    type Error = WireError;

    fn try_from(placement: wire::Placement) -> Result<RegionPlacement, WireError> {
        let placed = |placed: wire::Placed| Ok((required(placed.task, "task")?, WorkerId(placed.worker)));
        let tasks: Result<_, WireError> = placement.tasks.into_iter().map(placed).collect();
        Ok(RegionPlacement {
            here: WorkerId(placement.here),
            peers: placement.peers.into_iter().map(|(worker, address)| (WorkerId(worker), address)).collect(),
            tasks: tasks.map_err(|fault| fault.within("tasks"))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_job_is_a_cancel_for_a_worker_that_does_not_know_it() {
        let sent = |command: AgentCommand| deployment_command::Command::from(&command);
        assert_eq!(sent(AgentCommand::Cancel), deployment_command::Command::Cancel(wire::Cancel { end: false }));
        for command in [AgentCommand::Cancel, AgentCommand::End] {
            assert!(matches!(sent(command.clone()), deployment_command::Command::Cancel(_)));
            assert_eq!(AgentCommand::try_from(sent(command.clone())), Ok(command));
        }
        let wanted = deployment_event::Event::from(&DeploymentReport::CheckpointWanted);
        assert_eq!(DeploymentReport::try_from(wanted), Ok(DeploymentReport::CheckpointWanted));
    }
}
