//! Starts a thread for each task of a deployment, and reports a task's failure or panic to the agent. In a process
//! with many small jobs, source tasks soon move from their threads to the pool.
//!
//! The agent controls the tasks and forwards errors to the coordinator. So secrets are removed from a message first. An
//! error is *private* if it may quote an image or a column that must stay in this tier; its message is only logged locally.

use super::{BuiltTask, OperatorFailure, StartedTask, TaskBuilder};
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::metrics::{LabelledMetrics, OperatorMetrics, WithheldMessages, register_task_thread};
use crate::task::{
    PoolCandidate, ProcessingTimeClock, SteppedTask, TaskExit, TaskPool, TaskToAgentEvent, run_on_thread_until,
    run_turn,
};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{OperatorId, SubtaskId};
use ef_proto::job_config::JobPriority;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

impl TaskBuilder<'_> {
    pub(super) fn start_threads(
        mut self,
    ) -> std::result::Result<(Vec<StartedTask>, Vec<LabelledMetrics>), OperatorFailure> {
        let has_any_exited = Arc::new(AtomicBool::new(false));
        let mut started = Vec::new();
        for task in self.build_tasks()? {
            // On error, dropping `started` cancels the tasks that are already running.
            started.push(self.spawn_task_thread(task, has_any_exited.clone())?);
        }
        Ok((started, self.subtask_metrics))
    }

    fn spawn_task_thread(
        &self,
        built: BuiltTask,
        has_any_exited: Arc<AtomicBool>,
    ) -> std::result::Result<StartedTask, OperatorFailure> {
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
        let secrets = self.option_resolver.secrets().clone();
        let priority = self.priority;
        let private_operators = self.list_operators_with_private_errors();

        let report_exit = Box::new(move |exit| {
            // Release the shared resources before `events`: the agent takes the closing of that channel as the end.
            drop(resources);

            if let TaskExit::Failed(operator, mut error) = exit {
                secrets.hide_in_place(&mut error.message);
                withhold_message_if_private(&mut error, operator, &private_operators);
                // A send error is ignored: it means that the receiver of task events has already stopped.
                let _ = events.blocking_send(TaskToAgentEvent::Failed { operator, error });
            }
        });

        let task = LiveTask { task, has_any_exited: has_any_exited.clone() };
        let runner = TaskRunner { root, clock, span, metrics: metrics.clone(), live: Some((task, report_exit)) };
        let thread = std::thread::Builder::new().name(format!("{name}/{}", root.index));
        if let Err(error) = thread.spawn(move || runner.run(priority)) {
            let message = format!("cannot start a thread for {name}: {error}");
            return Err((root.operator, Error::new(ErrorCode::Unavailable, message)));
        }
        Ok(StartedTask { control, subtasks, metrics, has_any_exited })
    }

    /// Prepares the error of a task that could not be built. It can quote rows only from the state that was restored.
    pub(super) fn redact_start_failure(&self, root: OperatorId, mut error: Error) -> OperatorFailure {
        self.option_resolver.secrets().hide_in_place(&mut error.message);

        if Feature::Site.is_built() && self.request.restore.is_some() && !self.option_resolver.has_missing_reference() {
            let private_operators = self.list_operators_with_private_errors();
            let tasks = self.plan.tasks();
            let mut operators = tasks.of(root).into_iter().flat_map(|task| &task.operators);
            if let Some(operator) = operators.find(|operator| private_operators.contains(operator)) {
                withhold_message_if_private(&mut error, *operator, &private_operators);
            }
        }
        (root, error)
    }

    /// The operators whose error messages must not leave this machine.
    fn list_operators_with_private_errors(&self) -> Vec<OperatorId> {
        if !Feature::Site.is_built() {
            return Vec::new();
        }
        self.plan.operators.iter().map(|op| op.id).filter(|id| self.plan.has_withheld_errors(*id)).collect()
    }
}

type ReportExit = Box<dyn FnOnce(TaskExit) + Send>;

/// A task that announces its exit before it closes its channels and deletes its files.
struct LiveTask {
    task: Box<dyn SteppedTask>,
    has_any_exited: Arc<AtomicBool>,
}

impl Drop for LiveTask {
    fn drop(&mut self) {
        self.has_any_exited.store(true, Ordering::SeqCst);
    }
}

/// A task with everything that a thread needs to run it.
struct TaskRunner {
    root: SubtaskId,
    clock: ProcessingTimeClock,
    span: tracing::Span,
    metrics: Arc<OperatorMetrics>,
    /// None once the task has ended.
    live: Option<(LiveTask, ReportExit)>,
}

impl TaskRunner {
    fn run(mut self, priority: JobPriority) {
        crate::resources::prioritize_thread(priority);

        // A source counts once, so that a single wide job keeps its threads.
        let is_counted = self.root.index == 0;
        let mut candidate = None;
        let pool = self.drive_task(|task, clock| {
            run_on_thread_until(task, clock, || {
                // The nice value belongs to the thread.
                if priority != JobPriority::Normal {
                    return None;
                }
                if is_counted {
                    candidate.get_or_insert_with(PoolCandidate::register);
                }
                TaskPool::find_if_worthwhile()
            })
        });

        if CLUSTER && let Some(pool) = pool {
            pool.add_task(Box::new(move |waker| {
                let _counted_until_the_end = &candidate;
                self.drive_task(|task, clock| run_turn(task, clock, waker))
            }));
        }
    }

    /// Runs `driver` on this thread. If the task ends, drops it, reports its exit and returns None.
    fn drive_task<T>(
        &mut self,
        driver: impl FnOnce(&mut dyn SteppedTask, &ProcessingTimeClock) -> std::result::Result<T, TaskExit>,
    ) -> Option<T> {
        let (mut live, report_exit) = self.live.take()?;
        let _span_guard = self.span.enter();
        let running = register_task_thread(self.metrics.clone());

        let clock = &self.clock;
        let driven =
            catch_unwind(AssertUnwindSafe(move || driver(live.task.as_mut(), clock).map(|output| (live, output))))
                .unwrap_or_else(|payload| {
                    Err(TaskExit::Failed(self.root.operator, error_from_panic(payload.as_ref())))
                });

        match driven {
            Ok((live, output)) => {
                running.park_task();
                self.live = Some((live, report_exit));
                Some(output)
            }
            Err(exit) => {
                drop(running);
                report_exit(exit);
                None
            }
        }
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
