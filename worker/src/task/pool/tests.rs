//! The pool loses no wake-up, needs one thread for a burst of short turns, and lets no task stall another.

use super::*;
use crate::exchange::{GateInput, InputGate, create_input_gate};
use crate::task::{ProcessingTimeClock, SteppedTask, TaskControlMessage, TaskExit, TaskInput, TaskResult, run_turn};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Barrier;
use std::sync::mpsc::{SyncSender, sync_channel};

const HANG_TIMEOUT: Duration = Duration::from_secs(60);

fn create_queue(task_count: usize) -> RunQueue<()> {
    let mut queue = RunQueue::new();
    (0..task_count).for_each(|_| queue.add_task(drop, 0));
    queue
}

#[test]
fn burst_of_short_turns_calls_one_thread() {
    let mut queue = create_queue(100);
    for now_ms in (0..1_000).step_by(50) {
        let mut calls = 0;
        for id in 0..100 {
            queue.wake_task(id, now_ms);
            calls += queue.call_threads(now_ms);
        }

        let mut turns = 0;
        queue.end_call();
        while let Some((id, ())) = queue.begin_turn(now_ms) {
            calls += queue.call_threads(now_ms);
            queue.end_turn(id, (), 1_000, now_ms);
            turns += 1;
        }
        assert_eq!((calls, turns), (1, 100));
        assert!(queue.next_check_ms() > now_ms + 875);
    }
}

#[test]
fn thousand_blocking_tasks_all_begin_within_ten_checks() {
    let mut queue = create_queue(1_000);
    let mut turns = 0;
    for _ in 0..10 {
        let now_ms = queue.next_check_ms();
        assert!(now_ms < 20);
        for _ in 0..queue.call_threads(now_ms) {
            queue.end_call();
            turns += usize::from(queue.begin_turn(now_ms).is_some());
        }
    }
    assert_eq!(turns, 1_000);
}

#[test]
fn turn_follows_each_wake_up_and_timeout_however_long_other_turns_take() {
    const TASKS: usize = 20;
    for seed in 0..20 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut queue = create_queue(TASKS);
        // When each task would run next on a thread of its own.
        let mut due_ms = [0; TASKS];
        let mut turn_ends_ms = [None; TASKS];

        for now_ms in 0..2_000 {
            let woken = rng.random_range(0..4 * TASKS);
            if woken < TASKS {
                queue.wake_task(woken, now_ms);
                due_ms[woken] = due_ms[woken].min(turn_ends_ms[woken].unwrap_or(now_ms));
            }

            let mut free_threads = 0;
            for (id, end_ms) in turn_ends_ms.iter_mut().enumerate().filter(|(_, end_ms)| **end_ms == Some(now_ms)) {
                let timeout_ms = rng.random_range(1..300);
                queue.end_turn(id, (), timeout_ms, now_ms);
                due_ms[id] = due_ms[id].min(now_ms + timeout_ms);
                *end_ms = None;
                free_threads += 1;
            }

            if queue.next_check_ms() <= now_ms {
                queue.wake_due_tasks(now_ms);
                for _ in 0..queue.call_threads(now_ms) {
                    queue.end_call();
                    free_threads += 1;
                }
            }

            for (id, ()) in (0..free_threads).filter_map(|_| queue.begin_turn(now_ms)) {
                let duration_ms = if rng.random_bool(0.2) { 500 } else { 1 };
                assert_eq!(turn_ends_ms[id].replace(now_ms + duration_ms), None, "seed {seed}");
                due_ms[id] = u64::MAX;
            }
            assert!(due_ms.iter().all(|due_ms| now_ms.saturating_sub(*due_ms) <= 25), "seed {seed} at {now_ms}");
        }
    }
}

/// Echoes each input that it polls. When cancelled, it blocks until all other tasks do.
struct EchoTask {
    gate: InputGate<TaskControlMessage>,
    inputs: Arc<AtomicUsize>,
    echoes: SyncSender<()>,
    cancelled: Arc<Barrier>,
}

impl SteppedTask for EchoTask {
    fn start(&mut self, _now_ms: i64) -> TaskResult {
        Ok(())
    }

    fn receive(&self, timeout: Duration, is_delayed: &dyn Fn(usize) -> bool) -> TaskInput {
        self.gate.receive(is_delayed, timeout)
    }

    fn step(&mut self, input: TaskInput, _now_ms: i64) -> TaskResult<Duration> {
        if matches!(input, GateInput::Control(_)) {
            self.cancelled.wait();
            self.echoes.send(()).expect("the test waits");
            return Err(TaskExit::Cancelled);
        }

        (0..self.inputs.swap(0, Ordering::SeqCst)).for_each(|_| self.echoes.send(()).expect("the test waits"));
        Ok(100 * HANG_TIMEOUT)
    }

    fn parkable_gate(&self) -> Option<&InputGate<TaskControlMessage>> {
        Some(&self.gate)
    }
}

#[test]
fn pooled_tasks_get_every_input_and_can_all_block_at_once() {
    const TASKS: usize = 20;
    let pool = TaskPool::start().expect("a thread");
    let (echoes, received) = sync_channel(TASKS);
    let cancelled = Arc::new(Barrier::new(TASKS));
    let mut handles = Vec::new();
    for _ in 0..TASKS {
        let gate = create_input_gate(0, 0);
        let mut task = EchoTask { gate, inputs: Arc::default(), echoes: echoes.clone(), cancelled: cancelled.clone() };
        handles.push((task.inputs.clone(), task.gate.waker(), task.gate.sender(0)));
        let clock: ProcessingTimeClock = Arc::new(|| 0);
        pool.add_task(Box::new(move |waker| run_turn(&mut task, &clock, waker).ok()));
    }

    for round in 0..500 {
        let woken = &handles[..=round % TASKS];
        for (inputs, waker, _) in woken {
            inputs.fetch_add(1, Ordering::SeqCst);
            waker.wake_by_ref();
        }
        woken.iter().for_each(|_| received.recv_timeout(HANG_TIMEOUT).expect("no wake-up is lost"));
    }

    handles.iter().for_each(|(_, _, control)| control.cancel(TaskControlMessage::Cancel));
    handles.iter().for_each(|_| received.recv_timeout(HANG_TIMEOUT).expect("each task gets a thread"));
}

#[test]
fn timeouts_give_turns_without_a_wake_up() {
    let pool = TaskPool::start().expect("a thread");
    let (turns, received) = sync_channel(0);
    pool.add_task(Box::new(move |_| turns.send(()).ok().map(|()| Duration::from_millis(1))));
    (0..5).for_each(|_| received.recv_timeout(HANG_TIMEOUT).expect("a turn"));
}

#[test]
fn thread_limit_leaves_no_call_pending() {
    let mut queue = RunQueue::new();
    for _ in 0..100 {
        queue.add_task(|_| PooledTask { run_turn: Box::new(|_| None), waker: Waker::noop().clone() }, 0);
    }

    for now_ms in [0, 2, 4] {
        for _ in 0..queue.call_threads(now_ms) {
            queue.end_call();
            queue.begin_turn(now_ms).expect("a ready task");
        }
    }
    assert_eq!(queue.call_threads(6), 8);

    let state = PoolState { queue, idle_threads: Vec::new(), threads_to_spawn: 0, monitor_wakes_at_ms: 0 };
    let pool = TaskPool { state: Mutex::new(state), monitor: Condvar::new() };
    let mut outcomes = [Ok(()), Err(io::Error::from(io::ErrorKind::WouldBlock))].into_iter();
    assert!(pool.spawn_called_threads(8, || outcomes.next().expect("no attempt follows a failure")).is_err());

    let mut state = lock(&pool.state);
    assert_eq!(state.queue.call_threads(8), 0, "the thread that was started has not arrived");
    state.queue.end_call();
    assert!(state.queue.call_threads(8) > 0);
}
