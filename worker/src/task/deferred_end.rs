//! The end of a sink's error output. A sink may reject a row as late as it writes it, which for an exactly-once sink is
//! after the row's checkpoint. So the output stays open when the input has ended:
//!
//! ```text
//! end of input → a checkpoint is requested → it completes → the sink has published it → rejected rows, end of output
//! ```
//!
//! The job's final checkpoint follows, because it waits for all operators to end. It commits the error table.

use ef_proto::ids::Epoch;

/// How often the request for a checkpoint is repeated, because a checkpoint can fail and a new leader forgets requests.
const REQUEST_INTERVAL_MS: u64 = 1_000;

/// Decides when a sink whose input has ended can reject no more rows. No I/O and no clock.
#[derive(Debug, Default)]
pub(super) struct DeferredEnd {
    /// The first checkpoint after the end of input. It covers all rows, and so does every later one.
    covering_epoch: Option<Epoch>,
    is_complete: bool,
    requested_at_ms: Option<i64>,
}

impl DeferredEnd {
    pub fn on_barrier(&mut self, epoch: Epoch) {
        self.covering_epoch.get_or_insert(epoch);
    }

    pub fn on_checkpoint_complete(&mut self, epoch: Epoch) {
        self.is_complete |= self.covers_all_rows(epoch);
    }

    /// Whether the checkpoint of `epoch` was taken after the end of input.
    pub fn covers_all_rows(&self, epoch: Epoch) -> bool {
        self.covering_epoch.is_some_and(|covering| covering <= epoch)
    }

    /// Whether to request a checkpoint now.
    pub fn wants_checkpoint(&mut self, now_ms: i64) -> bool {
        let is_due =
            self.requested_at_ms.is_none_or(|requested_at_ms| now_ms.abs_diff(requested_at_ms) >= REQUEST_INTERVAL_MS);
        if self.is_complete || !is_due {
            return false;
        }
        self.requested_at_ms = Some(now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_are_requested_until_one_after_the_end_completes() {
        let mut end = DeferredEnd::default();
        assert_eq!([0, 999, 1_000].map(|now_ms| end.wants_checkpoint(now_ms)), [true, false, true]);
        end.on_checkpoint_complete(Epoch(4));
        assert!(end.wants_checkpoint(2_000) && !end.covers_all_rows(Epoch(4)), "its barrier came before the end");
        end.on_barrier(Epoch(5));
        assert!(end.wants_checkpoint(3_000), "checkpoint 5 may have failed");
        end.on_barrier(Epoch(6));
        end.on_checkpoint_complete(Epoch(6));
        assert!(!end.wants_checkpoint(4_000) && end.covers_all_rows(Epoch(6)));
    }
}
