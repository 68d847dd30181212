//! Keeps a node's output active while its input is idle but its operator still awaits results, as a lookup join does.
//!
//! An idle input can still deliver rows, because windows upstream fire by the clock. Event time downstream follows the
//! clock too, and would overtake rows that wait for a slow lookup.

use super::{OperatorOrSink, TaskNode};
use crate::task::{NO_WATERMARK, TaskResult};

/// Whether a node has reported that event time follows the clock.
#[derive(Clone, Copy)]
pub(super) enum IdleStatus {
    Active,
    /// The input has had no rows since this processing time, and downstream operators know it.
    Reported {
        since_ms: i64,
    },
    /// The input is idle, but the output is active until the operator has emitted its pending results.
    Withheld {
        since_ms: i64,
    },
}

impl TaskNode {
    /// Forwards the announcement that the input is active and rows will follow.
    pub fn announce_upcoming_rows(&mut self) -> TaskResult {
        self.idle_status = IdleStatus::Active;
        self.outputs.announce_upcoming_rows()
    }

    pub(super) fn report_idle(&mut self, silent_ms: Option<u64>, now_ms: i64) -> TaskResult {
        self.idle_status = match silent_ms {
            Some(silent_ms) => IdleStatus::Reported { since_ms: now_ms.saturating_sub_unsigned(silent_ms) },
            None => IdleStatus::Active,
        };
        self.outputs.send_idle(silent_ms)
    }

    /// Withdraws the idle status if the operator has pending results, and reports it again once it has none.
    pub(super) fn update_idle_status(&mut self, now_ms: i64) -> TaskResult {
        match self.idle_status {
            IdleStatus::Reported { since_ms } if self.has_pending_results() => {
                let watermark = self.input_watermark();
                if watermark == NO_WATERMARK {
                    return Ok(());
                }

                // Any watermark ends the idleness, and this one does not advance event time.
                self.idle_status = IdleStatus::Withheld { since_ms };
                self.outputs.send_watermark(self.compute_output_watermark(watermark))
            }
            IdleStatus::Withheld { since_ms } if !self.has_pending_results() => {
                self.report_idle(Some(now_ms.saturating_sub(since_ms).max(0).cast_unsigned()), now_ms)
            }
            _ => Ok(()),
        }
    }

    fn has_pending_results(&self) -> bool {
        matches!(&self.body, OperatorOrSink::Operator(operator) if operator.time_status().has_pending_results)
    }
}
