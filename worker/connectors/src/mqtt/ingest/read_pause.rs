//! Executes the read pauses of a source's connection, whose length [`AdaptiveReadPause`] decides.
//!
//! The thread is parked outside its Tokio runtime, where every arriving packet would wake it. A report from the writer
//! unparks it, so acknowledgements do not wait for the end of a pause. A connection that shares its thread sets a timer instead.

use crate::mqtt::gather::{AdaptiveReadPause, ReadRound};
use tokio::time::{Duration, Instant};

/// Parks an MQTT connection's thread between reads, so that more messages are synced to disk together.
pub struct ReadPauseTimer {
    /// Decides how long to pause between socket reads. None: the connection never pauses.
    gather: Option<AdaptiveReadPause>,
    connected: Instant,
    /// When the connection was last ready to read again, after a pause or a disk sync.
    ready: Instant,
    until: Option<Instant>,
}

impl ReadPauseTimer {
    pub fn new(round_trip: Duration, pause_max: Option<Duration>) -> ReadPauseTimer {
        let now = Instant::now();
        ReadPauseTimer {
            gather: pause_max.map(|pause_max| AdaptiveReadPause::new(round_trip, pause_max)),
            connected: now,
            ready: now,
            until: None,
        }
    }

    /// Whether a pause is in progress, so that the socket must not be read.
    pub fn is_on(&self) -> bool {
        self.until.is_some()
    }

    pub fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Records that `bytes` of received messages were passed on for storing, with `owed` messages unacknowledged.
    pub fn after_round(&mut self, owed: usize, bytes: usize) {
        let Some(gather) = &mut self.gather else { return };
        let now = Instant::now();
        let waited = now - std::mem::replace(&mut self.ready, now);
        gather.step(ReadRound { at: now - self.connected, waited, owed, bytes });
        self.after_read();
    }

    /// Starts a pause after messages were read. A sync that takes longer than one pause spans several pauses.
    pub fn after_read(&mut self) {
        let pause = self.gather.as_ref().map(AdaptiveReadPause::pause).filter(|pause| !pause.is_zero());
        self.until = pause.map(|pause| Instant::now() + pause);
    }

    /// Ends all pauses for the rest of the connection.
    pub fn disable(&mut self) {
        self.gather = None;
        self.until = None;
    }

    pub fn after_sync(&mut self) {
        self.ready = Instant::now();
    }

    /// Blocks until the pause is over or the thread is unparked. False: there is no pause.
    pub fn park(&mut self) -> bool {
        let Some(until) = self.until else { return false };
        std::thread::park_timeout(until - Instant::now());
        if Instant::now() >= until {
            self.end();
        }
        true
    }

    pub fn end(&mut self) {
        (self.until, self.ready) = (None, Instant::now());
    }
}
