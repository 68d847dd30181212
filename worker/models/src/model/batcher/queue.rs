//! Decides when a device's sessions run, and on which of the waiting inputs. No clock and no threads.
//!
//! A session has one batch size, and a call costs the same however much of the batch is filled. So the largest session runs
//! once enough inputs wait to be worth a call, and a smaller one takes the others. Inputs wait only for those that have been
//! announced, and only for a limited time: an input that comes alone runs at once.

use std::collections::VecDeque;
use std::time::Duration;

/// When a batch is worth running.
#[derive(Clone, Copy, Debug)]
pub struct BatchLimits {
    /// The most inputs that the largest session takes.
    pub capacity: usize,
    /// From this number of inputs, one call of the largest session is faster than calls of the smaller one.
    pub break_even: usize,
    /// The longest time that an input waits for announced ones.
    pub wait: Duration,
}

/// The inputs that wait for a session, the oldest first. Those who submit inputs bound their number.
pub struct BatchQueue<T> {
    limits: BatchLimits,
    /// Each input with the time of its arrival.
    waiting: VecDeque<(Duration, T)>,
    announced: usize,
}

/// What an idle session does next.
#[derive(Debug, PartialEq)]
pub enum Action<T> {
    Run(Vec<T>),
    /// Ask again at this time, or when the queue has changed.
    WaitUntil(Duration),
    /// Ask again when the queue has changed.
    Wait,
}

impl<T> BatchQueue<T> {
    pub fn new(limits: BatchLimits) -> BatchQueue<T> {
        BatchQueue { limits, waiting: VecDeque::new(), announced: 0 }
    }

    /// These inputs will soon be pushed or withdrawn.
    pub fn announce(&mut self, count: usize) {
        self.announced += count;
    }

    pub fn withdraw(&mut self, count: usize) {
        self.announced -= count;
    }

    /// Adds an announced input.
    pub fn push(&mut self, input: T, now: Duration) {
        self.announced -= 1;
        self.waiting.push_back((now, input));
    }

    /// Returns the next action of an idle session that takes up to `capacity` inputs.
    pub fn step(&mut self, capacity: usize, now: Duration) -> Action<T> {
        let Some((oldest, _)) = self.waiting.front() else { return Action::Wait };
        let deadline = oldest.saturating_add(self.limits.wait);
        let count = self.waiting.len();
        let is_due = self.announced == 0 || now >= deadline;

        let runs = match capacity == self.limits.capacity {
            true => count >= capacity || is_due && count >= self.limits.break_even,
            false => count + if is_due { 0 } else { self.announced } < self.limits.break_even,
        };
        match (runs, is_due) {
            (true, _) => Action::Run(self.waiting.drain(..count.min(capacity)).map(|(_, input)| input).collect()),
            (false, false) => Action::WaitUntil(deadline),
            (false, true) => Action::Wait,
        }
    }
}
