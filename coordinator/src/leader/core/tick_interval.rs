//! Decides when the leader needs its next tick, so that a process whose jobs just run can sleep.

use super::LeaderCore;
use super::run::{ChangePhase, JobEndPhase, JobExecution, RegionPhase, SuspendPhase};

/// The usual tick interval, which bounds how late a trigger, a timeout or a restart can be.
pub const TICK_MS: u64 = 20;

/// The interval while only periodic checkpoints are expected. It must be shorter than the gap between two ticks that
/// counts as a suspension of the process.
const IDLE_TICK_MS: u64 = 400;

impl LeaderCore {
    /// The time from `now` until a tick is needed. Any other event may shorten it.
    pub fn tick_interval_ms(&self, now: u64) -> u64 {
        let interval = |run: &JobExecution| {
            if is_steady(run) {
                run.machine.next_periodic_ms().map_or(IDLE_TICK_MS, |due_ms| due_ms.saturating_sub(now))
            } else {
                TICK_MS
            }
        };
        self.runs.values().map(interval).min().unwrap_or(TICK_MS).clamp(TICK_MS, IDLE_TICK_MS)
    }
}

fn is_steady(run: &JobExecution) -> bool {
    run.regions.iter().all(|region| matches!(region.phase, RegionPhase::Running))
        && (run.in_flight.is_none() && !run.machine.is_ending() && !run.rescaling)
        && (run.change, run.end, run.suspension) == (ChangePhase::None, JobEndPhase::None, SuspendPhase::None)
}
