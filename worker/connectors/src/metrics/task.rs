//! Measures a task's time: how long its thread is busy, idle or blocked, and how long each phase of a checkpoint takes.
//!
//! The clock is read when the thread begins or ends a wait, and a few times for each checkpoint; never for a batch.

use super::OperatorMetrics;
use crate::sync::lock;
use ef_proto::counters::{Counter, CounterValues};
use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Instant;

thread_local! {
    /// The first operator of the task that this thread runs.
    static TASK: RefCell<Option<Arc<OperatorMetrics>>> = const { RefCell::new(None) };
}

/// A guard that marks this thread as running a task until it is dropped.
#[must_use]
pub struct TaskThreadGuard {
    first: Arc<OperatorMetrics>,
    /// What the task does after it has left this thread. None: it ends.
    next_activity: Option<Counter>,
}

impl TaskThreadGuard {
    /// Counts the task as idle until a thread registers for it again.
    pub fn park_task(mut self) {
        self.next_activity = Some(Counter::Idle);
    }
}

/// Marks this thread as running the task that begins with this operator.
pub fn register_task_thread(first: Arc<OperatorMetrics>) -> TaskThreadGuard {
    lock(&first.time.0).turn(Some(Counter::Busy), now());
    TASK.set(Some(first.clone()));
    #[cfg(feature = "vision")]
    ef_columns::images::set_fault_handler(count_image_fault);
    TaskThreadGuard { first, next_activity: None }
}

/// Counts a fault for this thread's task, and logs the first of its kind.
#[cfg(feature = "vision")]
fn count_image_fault(fault: ef_columns::images::ImageFault) {
    use ef_columns::images::ImageFault;

    let Some(task) = TASK.with_borrow(Clone::clone) else { return };
    let (counter, message) = match fault {
        ImageFault::Unreadable(cause) => {
            (Counter::UnreadableImages, format!("{cause}; the result for such images is NULL"))
        }
        ImageFault::Flat(cause) => (Counter::FlatImages, format!("an image is nearly flat: {cause}")),
    };

    if task.get(counter) == 0 {
        tracing::warn!("{message}");
    }
    task.add(counter, 1);
}

impl Drop for TaskThreadGuard {
    fn drop(&mut self) {
        lock(&self.first.time.0).turn(self.next_activity, now());
        TASK.set(None);
    }
}

/// Runs `wait`, and counts its duration as idle or blocked time (`as_what`) of this thread's task. Nested calls count
/// as the outermost one.
pub fn measure_wait<T>(as_what: Counter, wait: impl FnOnce() -> T) -> T {
    let task = TASK.with_borrow(Clone::clone).filter(|task| task.time.turn_from_busy(as_what));
    let waited = wait();
    task.inspect(|task| lock(&task.time.0).turn(Some(Counter::Busy), now()));
    waited
}

/// Records the end of a checkpoint phase in this thread's task.
pub fn end_checkpoint_phase(epoch: u64, part: Counter) {
    TASK.with_borrow(|task| task.iter().for_each(|task| task.time.end_checkpoint_phase(epoch, part)));
}

/// Measures how long a task is busy, idle or blocked, and how long its checkpoints take. Only the task's first operator
/// has these times.
#[derive(Debug, Default)]
pub struct TaskClock(Mutex<Times>);

/// The time that a task has spent on each activity, and on the phases of its checkpoints.
#[derive(Debug, Default)]
struct Times {
    /// The thread's current activity, and since when. None: it does not run yet.
    doing: Option<(Counter, Instant)>,
    /// Time per activity, in microseconds, because most waits are shorter than a millisecond.
    spent_us: CounterValues,
    checkpoint: Option<Checkpoint>,
    /// The phase durations of the newest checkpoint whose snapshot is taken.
    parts: CounterValues,
}

/// The durations of the phases of one checkpoint in a task.
#[derive(Debug)]
struct Checkpoint {
    epoch: u64,
    /// The last checkpoint phase that has ended, and when.
    passed: Option<Counter>,
    at: Instant,
    parts: CounterValues,
}

impl TaskClock {
    /// Switches from busy to a waiting state. False: the thread is already waiting.
    fn turn_from_busy(&self, to: Counter) -> bool {
        let mut times = lock(&self.0);
        let is_busy = times.doing.is_some_and(|(what, _)| what == Counter::Busy);
        if is_busy {
            times.turn(Some(to), now());
        }
        is_busy
    }

    /// Records that the checkpoint was triggered on this worker.
    pub fn record_checkpoint_trigger(&self, epoch: u64) {
        let parts = CounterValues::from_iter([(Counter::Epoch, epoch)]);
        lock(&self.0).checkpoint = Some(Checkpoint { epoch, passed: None, at: now(), parts });
    }

    pub fn end_checkpoint_phase(&self, epoch: u64, part: Counter) {
        lock(&self.0).passed(epoch, part, now());
    }

    /// The times in milliseconds, including the thread's current activity.
    pub fn counts(&self) -> CounterValues {
        let mut times = lock(&self.0);
        let doing = times.doing.map(|(what, _)| what);
        times.turn(doing, now());
        let mut counts = times.parts;
        counts.add(&times.spent_us.iter().map(|(part, us)| (part, us / 1000)).collect());
        counts
    }
}

impl Times {
    /// Switches the thread's activity. None: the thread ends.
    fn turn(&mut self, to: Option<Counter>, now: Instant) {
        if let Some((what, since)) = std::mem::replace(&mut self.doing, to.map(|to| (to, now))) {
            self.spent_us[what] += now.saturating_duration_since(since).as_micros() as u64;
        }
    }

    fn passed(&mut self, epoch: u64, part: Counter, now: Instant) {
        let Some(checkpoint) = self.checkpoint.as_mut().filter(|checkpoint| checkpoint.epoch == epoch) else { return };
        let took_ms = now.saturating_duration_since(checkpoint.at).as_millis() as u64;
        // The operators of a task upload concurrently, so the last upload to finish counts.
        if part != Counter::Upload {
            // The barrier arrives on each input; only the first arrival counts.
            if checkpoint.passed >= Some(part) {
                return;
            }
            (checkpoint.passed, checkpoint.at) = (Some(part), now);
        }

        checkpoint.parts[part] = took_ms;
        if checkpoint.passed == Some(Counter::Snapshot) {
            self.parts = checkpoint.parts;
        }
    }
}

/// A monotonic clock for the throughput of queues, in milliseconds since its first use.
pub fn steady_ms() -> i64 {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(now);
    now().saturating_duration_since(*ORIGIN).as_millis() as i64
}

#[expect(
    clippy::disallowed_methods,
    reason = "these times are shown to users or size buffers; no result depends on them"
)]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn parts_of_the_time_add_up() {
        let (start, mut times) = (now(), Times::default());
        let at = |ms| start + Duration::from_millis(ms);
        for (to, ms) in [(Counter::Busy, 5), (Counter::Idle, 15), (Counter::Busy, 40), (Counter::Blocked, 41)] {
            times.turn(Some(to), at(ms));
        }
        times.turn(None, at(100));
        times.turn(None, at(200));
        let spent: Vec<(Counter, u64)> = times.spent_us.iter().collect();
        assert_eq!(spent, [(Counter::Busy, 11_000), (Counter::Idle, 25_000), (Counter::Blocked, 59_000)]);
    }

    #[test]
    fn checkpoint_is_reported_at_its_snapshot_and_again_after_its_uploads() {
        let (start, mut times) = (now(), Times::default());
        let at = |ms| start + Duration::from_millis(ms);
        let parts = CounterValues::from_iter([(Counter::Epoch, 7)]);
        times.checkpoint = Some(Checkpoint { epoch: 7, passed: None, at: start, parts });
        times.passed(6, Counter::StartDelay, at(1));
        times.passed(7, Counter::StartDelay, at(10));
        times.passed(7, Counter::StartDelay, at(20));
        times.passed(7, Counter::Alignment, at(30));
        assert_eq!(times.parts, CounterValues::default());
        times.passed(7, Counter::Snapshot, at(33));
        times.passed(7, Counter::Upload, at(40));
        times.passed(7, Counter::Upload, at(53));
        let told: Vec<u64> = times.parts.iter().map(|(_, value)| value).collect();
        assert_eq!(told, [7, 10, 20, 3, 20]);
    }
}
