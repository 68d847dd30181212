//! An MQTT publisher that tracks which of its messages the broker has acknowledged.

use anyhow::Result;
use ef_tests::servers::mosquitto::{TestMqttLogin, TestMqttSession};
use ef_tests::wait;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Number of messages sent before waiting for their acknowledgements.
const BURST: u64 = 100;

/// Publishes `{"id":n}` at QoS 1, with n from 0. After a lost connection it rewinds to the first unacknowledged
/// message, and further to cover acknowledged messages that a killed broker may have lost.
pub struct SequencePublisher {
    messages: Arc<Messages>,
    thread: Option<JoinHandle<()>>,
}

struct Messages {
    port: u16,
    topic: &'static str,
    count: u64,
    per_second: u64,
    back: u64,
    /// Number of acknowledged messages: the broker has accepted all lower ids.
    taken: AtomicU64,
    stopped: AtomicBool,
}

impl SequencePublisher {
    /// Publishes `per_second` messages per second, `count` in total. `back` messages are resent after each lost connection.
    pub fn start(port: u16, topic: &'static str, count: u64, per_second: u64, back: u64) -> SequencePublisher {
        let (taken, stopped) = (AtomicU64::new(0), AtomicBool::new(false));
        let messages = Arc::new(Messages { port, topic, count, per_second, back, taken, stopped });
        let shared = messages.clone();
        let run = move || {
            while shared.left() {
                if shared.publish().is_err() {
                    let taken = shared.taken.load(Ordering::Relaxed);
                    shared.taken.store(taken.saturating_sub(shared.back), Ordering::Relaxed);
                    wait::nap(Duration::from_millis(20));
                }
            }
        };
        SequencePublisher { messages, thread: Some(std::thread::spawn(run)) }
    }

    /// Number of messages that the broker has acknowledged.
    pub fn taken(&self) -> u64 {
        self.messages.taken.load(Ordering::Relaxed)
    }

    /// Stops publishing, and returns the total number of acknowledged messages.
    pub fn stop(self) -> u64 {
        self.messages.stopped.store(true, Ordering::Relaxed);
        self.finish()
    }

    /// Waits until publishing has ended, and returns the total number of acknowledged messages.
    pub fn finish(mut self) -> u64 {
        self.thread.take().expect("once").join().expect("no panic");
        self.taken()
    }
}

impl Drop for SequencePublisher {
    fn drop(&mut self) {
        self.messages.stopped.store(true, Ordering::Relaxed);
    }
}

impl Messages {
    fn left(&self) -> bool {
        self.taken.load(Ordering::Relaxed) < self.count && !self.stopped.load(Ordering::Relaxed)
    }

    /// Publishes until the connection is lost or no messages are left.
    fn publish(&self) -> Result<()> {
        let mut session = TestMqttSession::open(self.port, &TestMqttLogin::new("publisher"))?;
        let (since, first) = (Instant::now(), self.taken.load(Ordering::Relaxed));
        let mut next = first;
        while self.left() {
            let until = (next + BURST).min(self.count);
            let payloads: Vec<Vec<u8>> = (next..until).map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
            session.publish(self.topic, &payloads)?;
            next = until;
            self.taken.store(next, Ordering::Relaxed);
            let due = Duration::from_secs_f64((next - first) as f64 / self.per_second as f64);
            if let Some(early) = due.checked_sub(since.elapsed()) {
                wait::nap(early);
            }
        }
        Ok(())
    }
}
