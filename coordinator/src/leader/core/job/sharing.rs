//! What the leader remembers about a job's competition with other jobs for workers. Not in the decision log.
//!
//! - Preemption: a job of higher priority suspends this one to get its slots.
//! - Crashes: a job that keeps losing workers is suspected of crashing them.
//! - Demand: the slots that the job would need for a rescale.

use ef_proto::ids::JobId;

/// How often a job that waits for slots looks for jobs to preempt.
pub const PREEMPTION_INTERVAL_MS: u64 = 1_000;

/// A job that loses two workers within this time may be the cause, for example by exhausting their memory.
const CRASH_WINDOW_MS: u64 = 10 * 60_000;

/// How long the slots that a rescale needs count as wanted, even if it was refused.
const SLOT_DEMAND_MS: u64 = 60_000;

/// One job's preemption, worker crashes and demand for slots.
#[derive(Default)]
pub struct SharingState {
    preemption: Option<Preemption>,
    /// When this job may next look for jobs to preempt.
    next_preemption_attempt_ms: u64,
    last_crash_ms: Option<u64>,
    second_last_crash_ms: Option<u64>,
    wanted_slots: u32,
    wanted_until_ms: u64,
}

/// The suspension of a low-priority job.
pub struct Preemption {
    /// The high-priority job that gets the slots.
    pub by: JobId,
    pub at_ms: u64,
}

impl SharingState {
    pub fn preemption(&self) -> Option<&Preemption> {
        self.preemption.as_ref()
    }

    pub fn mark_preempted(&mut self, by: &JobId, now: u64) {
        self.preemption = Some(Preemption { by: by.clone(), at_ms: now });
    }

    pub fn clear_preemption(&mut self) {
        self.preemption = None;
    }

    /// Returns false if the last attempt was too recent.
    pub fn start_preemption_attempt_if_due(&mut self, now: u64) -> bool {
        let is_due = now >= self.next_preemption_attempt_ms;
        if is_due {
            self.next_preemption_attempt_ms = now + PREEMPTION_INTERVAL_MS;
        }
        is_due
    }

    /// The regions that one crash takes down count once.
    pub fn record_worker_crash(&mut self, now: u64) {
        if self.last_crash_ms != Some(now) {
            self.second_last_crash_ms = self.last_crash_ms.replace(now);
        }
    }

    pub fn is_suspected_of_crashing_workers(&self, now: u64) -> bool {
        self.second_last_crash_ms.is_some_and(|crash_ms| now < crash_ms + CRASH_WINDOW_MS)
    }

    pub fn record_slot_demand(&mut self, slots: u32, now: u64) {
        self.wanted_slots = slots;
        self.wanted_until_ms = now + SLOT_DEMAND_MS;
    }

    pub fn current_slot_demand(&self, now: u64) -> u32 {
        if now < self.wanted_until_ms { self.wanted_slots } else { 0 }
    }
}
