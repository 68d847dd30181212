//! Lets checkpoints interrupt the event-time timers of a process table function.
//!
//! Its operator runs one chunk of due keys per call. While more are due, the node has a *backlog*: the output watermark
//! stays before the oldest due timer, and the task resumes the node between its control messages. The task reads no
//! input meanwhile, except to reach a barrier. The due timers are ordinary state, so a snapshot is always possible.
//!
//! The idle status and the end of input wait for the whole backlog, because they release event time downstream.

#[cfg(test)]
mod tests;

use super::{OperatorOrSink, TaskNode};
use crate::frame::END_OF_TIME;
use crate::task::TaskResult;
use ef_proto::features::PROCESS_FUNCTIONS;

/// Periodic timers of few keys fill no chunk, but can take any number of watermark steps.
const STEPS_PER_TURN: usize = 32;

/// Even with a small share of memory, a few rows in front of a barrier must not make it wait.
const ADMITTED_BYTES_MIN: usize = 1 << 20;

/// How a node fires the timers of one watermark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimerFiring {
    InOneCall,
    /// In several calls, with nothing else between them.
    InChunks,
    Interruptibly,
}

/// A watermark whose timers have not all fired.
#[derive(Clone, Copy, Default)]
pub(super) struct TimerBacklog {
    /// The newest watermark of the input.
    watermark: i64,
    /// The step towards `watermark` that was interrupted.
    step: Option<i64>,
    /// The time at which the sources have caught up, to be passed on after the backlog.
    caught_up_ms: Option<i64>,
    /// What the rows that arrived during the backlog may have added to the state.
    admitted_bytes: usize,
}

impl TaskNode {
    /// Declares that the restored operator is a process table function in event time. If the checkpoint had a backlog,
    /// the node resumes it, because a source need not repeat its watermark after a restore.
    pub fn fire_timers_in_chunks(&mut self, is_interruptible: bool) {
        self.timer_firing = if is_interruptible { TimerFiring::Interruptibly } else { TimerFiring::InChunks };
        if let OperatorOrSink::Operator(operator) = &self.body
            && let Some(watermark) = operator.time_status().watermark_to_store
        {
            self.extend_timer_backlog(watermark);
        }
    }

    #[inline]
    pub(super) fn fires_timers_in_chunks(&self) -> bool {
        PROCESS_FUNCTIONS && self.timer_firing != TimerFiring::InOneCall
    }

    /// Whether this node or a fused one downstream has a backlog.
    #[inline]
    pub fn has_timer_backlog(&self) -> bool {
        PROCESS_FUNCTIONS && (self.timer_backlog.is_some() || self.outputs.has_timer_backlog())
    }

    pub(super) fn apply_watermark_in_chunks(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        if watermark == END_OF_TIME {
            self.finish_timer_backlog(now_ms)?;
            return self.apply_watermark(END_OF_TIME, now_ms);
        }

        let had_backlog = self.timer_backlog.is_some();
        self.extend_timer_backlog(watermark);
        // A barrier may be behind many watermarks, and must not wait for a chunk after each.
        if had_backlog { Ok(()) } else { self.fire_due_timers(now_ms) }
    }

    fn extend_timer_backlog(&mut self, watermark: i64) {
        // After a restore, the input may start again below the restored watermark.
        let watermark = watermark.max(self.input_watermark());
        let backlog = self.timer_backlog.get_or_insert(TimerBacklog { watermark, ..TimerBacklog::default() });
        if watermark > backlog.watermark {
            backlog.watermark = watermark;
            backlog.caught_up_ms = None;
        }

        if let OperatorOrSink::Operator(operator) = &mut self.body {
            operator.announce_next_watermark(backlog.watermark);
        }
    }

    /// Fires some timers of this node's backlog, if it has one. A fused function downstream goes first: more rows would
    /// force it to finish its own backlog without interruption.
    pub fn resume_timer_backlog(&mut self, now_ms: i64) -> TaskResult {
        if self.outputs.has_timer_backlog() { Ok(()) } else { self.fire_due_timers(now_ms) }
    }

    fn fire_due_timers(&mut self, now_ms: i64) -> TaskResult {
        if self.timer_firing == TimerFiring::Interruptibly {
            self.run_backlog_turn(now_ms)
        } else {
            self.finish_timer_backlog(now_ms)
        }
    }

    pub(super) fn finish_timer_backlog(&mut self, now_ms: i64) -> TaskResult {
        while self.timer_backlog.is_some() {
            self.run_backlog_turn(now_ms)?;
        }
        Ok(())
    }

    fn run_backlog_turn(&mut self, now_ms: i64) -> TaskResult {
        for _ in 0..STEPS_PER_TURN {
            let Some(backlog) = self.timer_backlog else { break };
            let step = backlog.step.or_else(|| self.next_watermark_step()).unwrap_or(i64::MAX).min(backlog.watermark);
            self.pass_watermark_to_operator(step, now_ms)?;

            if let OperatorOrSink::Operator(operator) = &self.body
                && let Some(due_ms) = operator.time_status().oldest_buffered_ms.filter(|due_ms| *due_ms <= step)
            {
                self.timer_backlog = Some(TimerBacklog { step: Some(step), ..backlog });
                // A timer is due one millisecond after its time. Even an unchanged watermark must be sent: it stops
                // idle operators downstream from following the clock.
                return self.forward_watermark(due_ms.saturating_sub(1).max(self.input_watermark()));
            }

            self.timer_backlog = (step < backlog.watermark).then_some(TimerBacklog { step: None, ..backlog });
            self.forward_watermark(step)?;
            if let Some(time_ms) = backlog.caught_up_ms {
                self.report_caught_up_after_backlog(time_ms, now_ms)?;
            }
        }
        Ok(())
    }

    pub(super) fn report_caught_up_after_backlog(&mut self, time_ms: i64, now_ms: i64) -> TaskResult {
        if let Some(backlog) = &mut self.timer_backlog {
            backlog.caught_up_ms = Some(time_ms);
            return Ok(());
        }
        self.apply_sources_caught_up(time_ms.max(self.input_watermark()), now_ms)
    }

    /// Limits the rows that one backlog admits. Every checkpoint lets some in, so a function that is slower than its
    /// input would otherwise cause no backpressure.
    pub(super) fn admit_rows_during_backlog(&mut self, growth_bytes: usize, now_ms: i64) -> TaskResult {
        let Some(backlog) = &mut self.timer_backlog else { return Ok(()) };
        backlog.admitted_bytes = backlog.admitted_bytes.saturating_add(growth_bytes);
        if backlog.admitted_bytes > self.memory_share.max(ADMITTED_BYTES_MIN) {
            self.finish_timer_backlog(now_ms)?;
        }
        Ok(())
    }
}
