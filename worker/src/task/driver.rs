//! Tasks as state machines, and the driver that runs one on its own thread. The other driver is
//! `agent::SteppedDeployment`, whose caller schedules all tasks on one thread.

use super::{ProcessingTimeClock, TaskControlMessage, TaskExit, TaskResult};
use crate::exchange::GateInput;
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
}

/// Runs a task until it is cancelled or fails. After its inputs have ended, it still takes part in checkpoints.
pub fn run_on_thread(mut task: Box<dyn SteppedTask>, clock: &ProcessingTimeClock) -> TaskExit {
    let mut next_timeout = task.start(clock()).map(|()| Duration::ZERO);

    loop {
        match next_timeout {
            Ok(timeout) => {
                let input = task.receive(timeout, &|_| false);
                next_timeout = task.step(input, clock());
            }
            Err(exit) => return exit,
        }
    }
}
