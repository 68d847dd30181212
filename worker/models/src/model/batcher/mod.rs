//! Gathers the inputs of all threads into batches for a device. Each session has a thread that runs the batches that the
//! [`BatchQueue`] gives it. A failed call fails each of its inputs, and the next call is a new attempt.

mod queue;
#[cfg(test)]
mod tests;

pub use queue::BatchLimits;

use ef_columns::sync::{lock, unpoisoned};
use queue::{Action, BatchQueue};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;

/// A model on a device that takes inputs `I` in batches, and gives an output `O` for each.
pub trait BatchSession<I, O>: Send + 'static {
    /// The most inputs in one call.
    fn capacity(&self) -> usize;

    fn run_batch(&mut self, inputs: &[I]) -> Result<Vec<O>, String>;
}

type Reply<O> = Box<dyn FnOnce(Result<O, String>) + Send>;

/// The sessions of one model on one device. Dropping it closes them.
pub struct Batcher<I, O> {
    shared: Arc<SharedQueue<I, O>>,
    threads: Vec<JoinHandle<()>>,
}

struct SharedQueue<I, O> {
    /// None once the batcher is closed.
    queue: Mutex<Option<BatchQueue<(I, Reply<O>)>>>,
    changed: Condvar,
    started: Instant,
}

/// The right to submit some inputs. Batches wait for them until they are submitted or this is dropped.
pub struct Announcement<I, O> {
    shared: Arc<SharedQueue<I, O>>,
    count: usize,
}

impl<I: Send + 'static, O: 'static> Batcher<I, O> {
    pub fn start(sessions: Vec<impl BatchSession<I, O>>, limits: BatchLimits) -> std::io::Result<Batcher<I, O>> {
        #[expect(clippy::disallowed_methods, reason = "the driver's clock decides only which inputs share a call")]
        let started = Instant::now();
        let queue = Mutex::new(Some(BatchQueue::new(limits)));
        let shared = Arc::new(SharedQueue { queue, changed: Condvar::new(), started });

        let mut batcher = Batcher { shared, threads: Vec::new() };
        for session in sessions {
            let shared = batcher.shared.clone();
            batcher
                .threads
                .push(std::thread::Builder::new().name("device".into()).spawn(move || shared.serve(session))?);
        }
        Ok(batcher)
    }

    pub fn announce(&self, count: usize) -> Announcement<I, O> {
        if let Some(queue) = &mut *lock(&self.shared.queue) {
            queue.announce(count);
        }
        Announcement { shared: self.shared.clone(), count }
    }
}

impl<I, O> Drop for Batcher<I, O> {
    fn drop(&mut self) {
        *lock(&self.shared.queue) = None;
        self.shared.changed.notify_all();
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl<I, O> Announcement<I, O> {
    /// `reply` is called on the session's thread, so it must not block. It is dropped if the batcher is closed first.
    pub fn submit(&mut self, input: I, reply: impl FnOnce(Result<O, String>) + Send + 'static) {
        self.count = self.count.checked_sub(1).expect("only announced inputs are submitted");
        self.shared.change(|queue| queue.push((input, Box::new(reply)), self.shared.started.elapsed()));
    }
}

impl<I, O> Drop for Announcement<I, O> {
    fn drop(&mut self) {
        if self.count > 0 {
            self.shared.change(|queue| queue.withdraw(self.count));
        }
    }
}

impl<I, O> SharedQueue<I, O> {
    fn change(&self, edit: impl FnOnce(&mut BatchQueue<(I, Reply<O>)>)) {
        lock(&self.queue).as_mut().map(edit);
        self.changed.notify_all();
    }

    fn serve(&self, mut session: impl BatchSession<I, O>) {
        while let Some(batch) = self.wait_for_batch(session.capacity()) {
            // What is left in the queue may now be for the other session.
            self.changed.notify_all();

            let (inputs, replies): (Vec<I>, Vec<Reply<O>>) = batch.into_iter().unzip();
            let outputs = catch_unwind(AssertUnwindSafe(|| session.run_batch(&inputs)));
            match outputs.unwrap_or_else(|_| Err("its session has panicked".into())) {
                Ok(outputs) => replies.into_iter().zip(outputs).for_each(|(reply, output)| reply(Ok(output))),
                Err(cause) => replies.into_iter().for_each(|reply| reply(Err(cause.clone()))),
            }
        }
    }

    /// None once the batcher is closed.
    fn wait_for_batch(&self, capacity: usize) -> Option<Vec<(I, Reply<O>)>> {
        let mut queue = lock(&self.queue);
        loop {
            let now = self.started.elapsed();
            queue = match queue.as_mut()?.step(capacity, now) {
                Action::Run(batch) => return Some(batch),
                Action::WaitUntil(deadline) => unpoisoned(self.changed.wait_timeout(queue, deadline - now)).0,
                Action::Wait => unpoisoned(self.changed.wait(queue)),
            };
        }
    }
}
