//! Tasks as state machines, and the drivers that run one on its own thread or in turns on a pool. The other driver is
//! `agent::SteppedDeployment`, whose caller schedules all tasks on one thread.

use super::{ProcessingTimeClock, TaskControlMessage, TaskResult};
use crate::exchange::{GateInput, InputGate};
use ef_proto::features::CLUSTER;
use std::task::Waker;
use std::time::Duration;

/// A frame, a control message, or the end of a wait.
pub type TaskInput = GateInput<TaskControlMessage>;

/// A task that advances one input at a time.
pub trait SteppedTask: Send {
    /// Prepares the operators. Called once, before the first step.
    fn start(&mut self, now_ms: i64) -> TaskResult;

    /// Takes the next input that the task accepts. Only this call waits for input. `is_delayed` lets a simulation hold
    /// back channels, by their index.
    fn receive(&self, timeout: Duration, is_delayed: &dyn Fn(usize) -> bool) -> TaskInput;

    /// Handles one input, and returns how long the driver may wait for the next.
    fn step(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration>;

    /// Decides whether the next step at this time ticks. A simulation uses it to tick its tasks in order.
    fn set_tick_due(&mut self, _is_due: bool, _now_ms: i64) {}

    /// The gate at which the task can currently wait without a thread. It must have no channels.
    fn parkable_gate(&self) -> Option<&InputGate<TaskControlMessage>> {
        None
    }
}

/// Starts a task, and runs it until it is cancelled, fails, or could wait in the pool that `find_pool` returns. After its
/// inputs have ended, it still takes part in checkpoints.
pub fn run_on_thread_until<P>(
    task: &mut dyn SteppedTask,
    clock: &ProcessingTimeClock,
    mut find_pool: impl FnMut() -> Option<P>,
) -> TaskResult<P> {
    task.start(clock())?;

    let mut timeout = Duration::ZERO;
    loop {
        let input = task.receive(timeout, &|_| false);
        timeout = task.step(input, clock())?;

        if CLUSTER
            && !timeout.is_zero()
            && task.parkable_gate().is_some()
            && let Some(pool) = find_pool()
        {
            return Ok(pool);
        }
    }
}

/// Resumes a waiting task, and runs it until it waits for `waker`. Returns the timeout of that wait.
pub fn run_turn(task: &mut dyn SteppedTask, clock: &ProcessingTimeClock, waker: &Waker) -> TaskResult<Duration> {
    let mut input = task.parkable_gate().map_or(GateInput::Timeout, |gate| gate.receive(&|_| true, Duration::ZERO));
    loop {
        let timeout = task.step(input, clock())?;
        if !timeout.is_zero() && task.parkable_gate().is_some_and(|gate| gate.park_task(waker)) {
            return Ok(timeout);
        }
        input = task.receive(timeout, &|_| false);
    }
}

#[cfg(test)]
pub fn run_on_thread(mut task: Box<dyn SteppedTask>, clock: &ProcessingTimeClock) -> super::TaskExit {
    run_on_thread_until(task.as_mut(), clock, || None::<()>).expect_err("there is no pool")
}
