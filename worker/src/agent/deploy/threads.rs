//! Starts a thread for each task of a deployment, and reports a task's failure or panic to the agent.
//!
//! The agent controls the tasks and forwards errors to the coordinator. So secrets are removed from a message first. An
//! error is *private* if it may quote an image that must stay at this edge site; its message is only logged locally.

use super::{BuiltTask, OperatorFailure, StartedTask, TaskBuilder};
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::metrics::{LabelledMetrics, OperatorMetrics, WithheldMessages, register_task_thread};
use crate::task::{TaskExit, TaskToAgentEvent, run_on_thread};
use ef_proto::features::Feature;
use ef_proto::ids::OperatorId;

impl TaskBuilder<'_> {
    pub(super) fn start_threads(
        mut self,
    ) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>), OperatorFailure> {
        let mut started = Vec::new();
        for task in self.build_tasks()? {
            // On error, dropping `started` cancels the tasks that are already running.
            started.push(self.spawn_task_thread(task)?);
        }
        Ok((started, self.subtask_metrics))
    }

    fn spawn_task_thread(&self, built: BuiltTask) -> std::result::Result<StartedTask, OperatorFailure> {
        let BuiltTask { root, control, task, subtasks } = built;
        let name = self.plan.operator(root.operator).map_or("", |op| op.name.as_str());
        let metrics = match self.subtask_metrics.iter().find(|labelled| labelled.subtask == root) {
            Some(labelled) => labelled.metrics.clone(),
            None => OperatorMetrics::new(),
        };

        // The `job` field of this tracing span routes the task's log lines to the job's log.
        let span = tracing::info_span!("task", job = %self.context.id.job, operator = name, subtask = root.index);
        let clock = self.context.clock.clone();
        let events = self.context.events.clone();
        let resources = self.resources.clone();
        let secrets = self.option_resolver.secrets_to_redact();
        let task_metrics = metrics.clone();
        let priority = self.priority;
        let private_operators = self.list_operators_with_private_errors();

        let thread = std::thread::Builder::new().name(format!("{name}/{}", root.index));
        let spawned = thread.spawn(move || {
            crate::resources::prioritize_thread(priority);
            let _span_guard = span.entered();
            let _running = register_task_thread(task_metrics);
            let exit = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_on_thread(task, &clock)))
                .unwrap_or_else(|payload| TaskExit::Failed(root.operator, error_from_panic(payload.as_ref())));
            // Release the shared resources before `events`: the agent takes the closing of that channel as the end.
            drop(resources);

            if let TaskExit::Failed(operator, mut error) = exit {
                error.message = secrets.hide(&error.message);
                withhold_message_if_private(&mut error, operator, &private_operators);
                // A send error is ignored: it means that the receiver of task events has already stopped.
                let _ = events.blocking_send(TaskToAgentEvent::Failed { operator, error });
            }
        });

        if let Err(error) = spawned {
            let message = format!("cannot start a thread for {name}: {error}");
            return Err((root.operator, Error::new(ErrorCode::Unavailable, message)));
        }
        Ok(StartedTask { control, subtasks, metrics })
    }

    /// The operators whose error messages must not leave this machine.
    fn list_operators_with_private_errors(&self) -> Vec<OperatorId> {
        if !Feature::Site.is_built() {
            return Vec::new();
        }
        self.plan.operators.iter().map(|op| op.id).filter(|id| self.plan.has_withheld_errors(*id)).collect()
    }
}

fn withhold_message_if_private(error: &mut Error, operator: OperatorId, private_operators: &[OperatorId]) {
    if Feature::Site.is_built() && is_error_private(error, operator, private_operators) {
        WithheldMessages::new(&operator.to_string()).replace_message(&mut error.message);
    }
}

fn is_error_private(error: &Error, operator: OperatorId, private_operators: &[OperatorId]) -> bool {
    // The message about a full disk quotes no rows.
    if error.kind == Some(ErrorKind::DiskFull) {
        return false;
    }
    // A panic (an internal error) is attributed to the task's first operator, so any private one may have caused it.
    if error.code == ErrorCode::Internal {
        return !private_operators.is_empty();
    }
    private_operators.contains(&operator)
}

/// Converts a task's panic, which is a bug in EdgeFlow, to an error that fails the job.
fn error_from_panic(payload: &(dyn std::any::Any + Send)) -> Error {
    let message = payload
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| payload.downcast_ref::<&str>().copied())
        .unwrap_or("no message");
    Error::new(ErrorCode::Internal, format!("a task panicked: {message}"))
}
