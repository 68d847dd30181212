//! Decides when the jobs of a shared session get new messages. No I/O and no clock.
//!
//! Waking a job costs far more than a message, so many jobs get messages in rounds, if their tables allow a delay.
//! A message after a silence is not delayed.

/// Up to this many jobs get each message at once.
const PROMPT_JOBS_MAX: usize = 16;
const INTERVAL_MS_PER_JOB: u64 = 3;

/// A round of this size is worth its wake-ups, and still fits into the memory from which a job reads.
const ROUND_BYTES: usize = 128 << 10;

/// The rounds of one session.
#[derive(Debug)]
pub struct DeliveryPace {
    interval_ms_max: u64,
    next_round_ms: u64,
    held_bytes: usize,
}

impl DeliveryPace {
    /// `linger_ms`: `'ingest.linger'`, if the table sets it.
    pub fn new(linger_ms: Option<u64>) -> DeliveryPace {
        DeliveryPace { interval_ms_max: linger_ms.unwrap_or(0), next_round_ms: 0, held_bytes: 0 }
    }

    pub fn record_chunk(&mut self, bytes: usize) {
        self.held_bytes += bytes;
    }

    /// The time until the next round. None: no message waits.
    pub fn find_wait_ms(&self, now_ms: u64) -> Option<u64> {
        match self.held_bytes {
            0 => None,
            ROUND_BYTES.. => Some(0),
            _ => Some(self.next_round_ms.saturating_sub(now_ms)),
        }
    }

    pub fn record_round(&mut self, job_count: usize, now_ms: u64) {
        let interval_ms = job_count.saturating_sub(PROMPT_JOBS_MAX) as u64 * INTERVAL_MS_PER_JOB;
        self.next_round_ms = now_ms + interval_ms.min(self.interval_ms_max);
        self.held_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rounds in a second with 20 messages.
    fn count_rounds(job_count: usize, linger_ms: Option<u64>, message_bytes: usize) -> usize {
        let mut pace = DeliveryPace::new(linger_ms);
        let mut round_count = 0;
        for now_ms in (0..1_000).step_by(50) {
            pace.record_chunk(message_bytes);
            if pace.find_wait_ms(now_ms) == Some(0) {
                pace.record_round(job_count, now_ms);
                round_count += 1;
            }
        }
        round_count
    }

    #[test]
    fn only_many_jobs_with_small_messages_wait() {
        assert_eq!(count_rounds(100, Some(100), 100), 10);
        assert_eq!(count_rounds(PROMPT_JOBS_MAX, Some(100), 100), 20);
        assert_eq!(count_rounds(100, None, 100), 20);
        assert_eq!(count_rounds(100, Some(100), ROUND_BYTES), 20);
    }
}
