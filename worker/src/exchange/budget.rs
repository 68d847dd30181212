//! Divides a deployment's memory for rows in flight equally among its input gates and output buffers on one worker.
//!
//! An empty channel accepts a batch of any size, and barriers need no credit, so progress and alignment do not depend on
//! the budget. The lower limits only keep the throughput.

use crate::config::CHANNEL_CREDIT_BYTES;
use crate::frame::BATCH_BYTES;

/// Lets the senders of a narrow job work some batches ahead of their receivers.
const TOTAL_BYTES_MIN: u64 = 8 << 20;
const CHANNEL_BYTES_MIN: usize = 4 << 10;
const BUFFER_BYTES_MIN: usize = 128 << 10;

/// The memory of one input gate or output buffer.
#[derive(Clone, Copy, Debug)]
pub struct ExchangeBudget {
    share_bytes: usize,
}

impl ExchangeBudget {
    /// Divides an eighth of the job's memory.
    pub fn new(job_memory_bytes: u64, gates_and_buffers: usize) -> ExchangeBudget {
        let total_bytes = usize::try_from((job_memory_bytes / 8).max(TOTAL_BYTES_MIN)).unwrap_or(usize::MAX);
        ExchangeBudget { share_bytes: total_bytes / gates_and_buffers.max(1) }
    }

    /// The credit of each channel in a gate with this many.
    pub fn channel_credit_bytes(self, channels: usize) -> usize {
        (self.share_bytes / channels.max(1)).clamp(CHANNEL_BYTES_MIN, CHANNEL_CREDIT_BYTES)
    }

    pub fn output_buffer_bytes(self) -> usize {
        self.share_bytes.clamp(BUFFER_BYTES_MIN, BATCH_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_exchange_fits_in_an_eighth_and_narrow_one_keeps_its_credit() {
        for parallelism in [1, 2, 8, 64, 128] {
            let budget = ExchangeBudget::new(1 << 30, 2 * parallelism);
            let subtask_bytes = parallelism * budget.channel_credit_bytes(parallelism) + budget.output_buffer_bytes();
            assert!(parallelism * subtask_bytes <= 1 << 27);
        }
        assert_eq!(ExchangeBudget::new(1 << 20, 1).channel_credit_bytes(2), CHANNEL_CREDIT_BYTES);
    }
}
