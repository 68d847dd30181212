//! Starts a thread for each task of a deployment, and reports a task's failure or panic to the agent.

use super::{Builder, BuiltTask, OperatorFailure, StartedTask};
use crate::agent::run::panicked;
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::metrics::{LabelledMetrics, OperatorMetrics, WithheldMessages, runs_task};
use crate::task::{TaskExit, TaskToAgentEvent, run_on_thread};
use ef_proto::features::Feature;
use ef_proto::ids::OperatorId;

impl<'a> Builder<'a> {
    pub(super) fn start_threads(
        mut self,
    ) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>), OperatorFailure> {
        let mut started: Vec<StartedTask> = Vec::new();
        for BuiltTask { root, control, task, subtasks } in self.build_tasks()? {
            let clock = self.with.clock.clone();
            let events = self.with.events.clone();
            let held = self.held.clone();
            let hidden = self.values.hidden();
            let name = self.plan.operator(root.operator).map_or("", |op| op.name.as_str());
            let thread = std::thread::Builder::new().name(format!("{name}/{}", root.index));

            // The `job` field of this tracing span routes the task's log lines to the job's log.
            let span = tracing::info_span!("task", job = %self.with.id.job, operator = name, subtask = root.index);
            let metrics = self.metered.iter().find(|of| of.subtask == root).map(|of| of.metrics.clone());
            let metrics = metrics.unwrap_or_else(OperatorMetrics::new);
            let first = metrics.clone();
            let priority = self.priority;
            let private_operators = self.list_private_operators();

            let run = move || {
                crate::resources::prioritize_thread(priority);
                let _inside = span.entered();
                let _running = runs_task(first);
                let exit = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run_on_thread(task, &clock)))
                    .unwrap_or_else(|payload| TaskExit::Failed(root.operator, panicked(payload.as_ref())));
                drop(held);

                // A send error is ignored: it means that the receiver of task events has already stopped.
                if let TaskExit::Failed(operator, mut error) = exit {
                    error.message = hidden.hide(&error.message);
                    // A panic is attributed to the task's first operator, whichever has caused it.
                    let is_private = private_operators.contains(&operator)
                        || error.code == ErrorCode::Internal && !private_operators.is_empty();
                    if Feature::Site.is_built() && is_private && error.kind != Some(ErrorKind::DiskFull) {
                        WithheldMessages::new(&operator.to_string()).replace_message(&mut error.message);
                    }
                    let _ = events.blocking_send(TaskToAgentEvent::Failed { operator, error });
                }
            };

            // On error, dropping `started` cancels the tasks that are already running.
            thread.spawn(run).map_err(|e| {
                (root.operator, Error::new(ErrorCode::Unavailable, format!("cannot start a thread for {name}: {e}")))
            })?;
            started.push(StartedTask { control, subtasks, metrics });
        }
        Ok((started, self.metered))
    }

    /// The operators whose error messages must not leave this machine.
    fn list_private_operators(&self) -> Vec<OperatorId> {
        if !Feature::Site.is_built() {
            return Vec::new();
        }
        self.plan.operators.iter().map(|op| op.id).filter(|id| self.plan.has_withheld_errors(*id)).collect()
    }
}
