//! Decides which task of the pool runs next, and when the pool needs more threads. No clock and no threads.
//!
//! A *turn* runs a task until it waits for input, however long that takes. One thread takes the ready tasks in order.
//! More are *called* when it is stuck in a turn or falls behind, so no task depends on the end of another's turn. A task
//! is in at most one queue, which bounds the queues and the number of threads.

use std::collections::{BTreeSet, VecDeque};

/// If no turn has begun for this long, all threads count as stuck.
const STUCK_MS: u64 = 2;

/// While a task has been ready for longer, one more thread is called at this interval.
const BACKLOG_MS: u64 = 5;

/// Identifies a task until it ends. A late wake-up only gives the next task with that id a needless turn.
pub type TaskId = usize;

enum TaskState<T> {
    Waiting { task: T, deadline_ms: u64 },
    Ready,
    Running { is_woken: bool },
    Ended,
}

struct ReadyTask<T> {
    id: TaskId,
    task: T,
    since_ms: u64,
}

/// Owns the tasks between their turns.
pub struct RunQueue<T> {
    states: Vec<TaskState<T>>,
    free_ids: Vec<TaskId>,
    ready: VecDeque<ReadyTask<T>>,
    deadlines: BTreeSet<(u64, TaskId)>,
    /// The threads that were called and have not arrived yet.
    called_threads: usize,
    last_call_ms: u64,
    /// Until then, the thread that began the latest turn is expected back.
    stuck_at_ms: u64,
    /// How many threads to call if all are stuck. It doubles, because an outage can block many tasks at once.
    relief_threads: usize,
}

impl<T> RunQueue<T> {
    pub fn new() -> RunQueue<T> {
        RunQueue {
            states: Vec::new(),
            free_ids: Vec::new(),
            ready: VecDeque::new(),
            deadlines: BTreeSet::new(),
            called_threads: 0,
            last_call_ms: 0,
            stuck_at_ms: 0,
            relief_threads: 1,
        }
    }

    /// Adds a task that is ready.
    pub fn add_task(&mut self, create_task: impl FnOnce(TaskId) -> T, now_ms: u64) {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.states.push(TaskState::Ended);
            self.states.len() - 1
        });
        self.enqueue_task(id, create_task(id), now_ms);
    }

    /// Ensures that a turn of the task begins after this call.
    pub fn wake_task(&mut self, id: TaskId, now_ms: u64) {
        match std::mem::replace(&mut self.states[id], TaskState::Ready) {
            TaskState::Waiting { task, deadline_ms } => {
                self.deadlines.remove(&(deadline_ms, id));
                self.enqueue_task(id, task, now_ms);
            }
            TaskState::Running { .. } => self.states[id] = TaskState::Running { is_woken: true },
            unchanged @ (TaskState::Ready | TaskState::Ended) => self.states[id] = unchanged,
        }
    }

    pub fn wake_due_tasks(&mut self, now_ms: u64) {
        while let Some(&(deadline_ms, id)) = self.deadlines.first()
            && deadline_ms <= now_ms
        {
            self.wake_task(id, now_ms);
        }
    }

    /// None means that the thread must wait until it is called again.
    pub fn begin_turn(&mut self, now_ms: u64) -> Option<(TaskId, T)> {
        let Some(ReadyTask { id, task, .. }) = self.ready.pop_front() else {
            self.stuck_at_ms = 0;
            return None;
        };

        self.states[id] = TaskState::Running { is_woken: false };
        self.stuck_at_ms = now_ms + STUCK_MS;
        if self.ready.is_empty() {
            self.relief_threads = 1;
        }
        Some((id, task))
    }

    /// The wait may end an eighth early, so that the deadlines of many tasks coincide.
    pub fn end_turn(&mut self, id: TaskId, task: T, timeout_ms: u64, now_ms: u64) {
        if matches!(self.states[id], TaskState::Running { is_woken: true }) {
            return self.enqueue_task(id, task, now_ms);
        }

        let grid_ms = 1 << (timeout_ms / 8).max(1).ilog2();
        // Up to a millisecond of `now_ms` has passed already.
        let deadline_ms = (now_ms + 1).saturating_add(timeout_ms) / grid_ms * grid_ms;
        self.deadlines.insert((deadline_ms, id));
        self.states[id] = TaskState::Waiting { task, deadline_ms };
    }

    /// Forgets a task that has ended in its turn.
    pub fn remove_task(&mut self, id: TaskId) {
        self.states[id] = TaskState::Ended;
        self.free_ids.push(id);
    }

    /// Returns how many more threads are needed now. [`Self::end_call`] must follow for each.
    pub fn call_threads(&mut self, now_ms: u64) -> usize {
        // A thread that has not arrived lacks a core, and so would any other.
        if self.called_threads > 0 || self.next_call_ms().is_none_or(|due_ms| now_ms < due_ms) {
            return 0;
        }

        self.last_call_ms = now_ms;
        self.called_threads = 1;
        if now_ms >= self.stuck_at_ms {
            self.called_threads = self.relief_threads.min(self.ready.len());
            self.relief_threads = 2 * self.called_threads;
        }
        self.called_threads
    }

    /// Records that a called thread has arrived, or could not be started.
    pub fn end_call(&mut self) {
        self.called_threads -= 1;
    }

    /// When [`Self::wake_due_tasks`] and [`Self::call_threads`] are due. Any other call may bring that forward.
    pub fn next_check_ms(&self) -> u64 {
        let deadline_ms = self.deadlines.first().map_or(u64::MAX, |(deadline_ms, _)| *deadline_ms);
        let call_ms = self.next_call_ms().filter(|_| self.called_threads == 0);
        deadline_ms.min(call_ms.unwrap_or(u64::MAX))
    }

    fn next_call_ms(&self) -> Option<u64> {
        let backlog_since_ms = self.ready.front()?.since_ms.max(self.last_call_ms);
        Some(self.stuck_at_ms.min(backlog_since_ms + BACKLOG_MS))
    }

    fn enqueue_task(&mut self, id: TaskId, task: T, now_ms: u64) {
        self.states[id] = TaskState::Ready;
        self.ready.push_back(ReadyTask { id, task, since_ms: now_ms });
    }
}
