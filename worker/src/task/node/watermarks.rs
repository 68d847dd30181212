//! Passes watermarks and the idle status through one operator or sink (a node), and then downstream.
//!
//! Between nodes, watermark 1000 means that a row at 1000 is still on time. Operators use Flink's convention and get
//! 999.
//!
//! An input is *caught up* when its sources have no more rows for now. It is *idle* when it no longer holds back the
//! watermark; event time may then continue by the processing clock (see [`crate::task::IdleRelease`]).

use super::{IdleStatus, OperatorOrSink, TaskNode, update_operator_metrics};
use crate::frame::END_OF_TIME;
use crate::operator::needs_clock_ticks;
use crate::task::{NO_WATERMARK, TaskResult};
use std::sync::atomic::Ordering;

impl TaskNode {
    /// Handles a watermark from the input.
    pub fn on_watermark(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        self.idle_status = IdleStatus::Active;
        if self.fires_timers_in_chunks() {
            return self.apply_watermark_in_chunks(watermark, now_ms);
        }
        if let OperatorOrSink::Operator(operator) = &mut self.body {
            operator.announce_next_watermark(watermark);
        }

        if watermark != END_OF_TIME {
            self.apply_watermark_steps_before(watermark, now_ms)?;
        }
        self.apply_watermark(watermark, now_ms)
    }

    /// The last watermark that the node has handled. It is stored in the metrics, where other threads read it too.
    pub(super) fn input_watermark(&self) -> i64 {
        self.outputs.metrics.watermark_ms.load(Ordering::Relaxed)
    }

    /// An operator that generates rows for gaps in time gets a large jump in steps, so that its rows need not be
    /// buffered downstream.
    fn apply_watermark_steps_before(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        let mut previous_step = NO_WATERMARK;
        while let Some(step) = self.next_watermark_step() {
            if step <= previous_step || step >= watermark {
                break;
            }
            self.apply_watermark(step, now_ms)?;
            previous_step = step;
        }
        Ok(())
    }

    pub(super) fn next_watermark_step(&self) -> Option<i64> {
        let OperatorOrSink::Operator(operator) = &self.body else { return None };
        // Adding 1 converts from the operators' convention.
        Some(operator.time_status().next_watermark_step?.saturating_add(1))
    }

    pub(super) fn apply_watermark(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        self.pass_watermark_to_operator(watermark, now_ms)?;
        self.forward_watermark(watermark)
    }

    pub(super) fn pass_watermark_to_operator(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        if let Some(release) = &mut self.idle_release {
            release.end_idle_period();
        }
        self.call_operator(now_ms, |operator, context| operator.on_watermark(to_operator_watermark(watermark), context))
    }

    pub(super) fn forward_watermark(&mut self, watermark: i64) -> TaskResult {
        let previous_watermark = self.outputs.metrics.watermark_ms.swap(watermark, Ordering::Relaxed);
        if watermark == END_OF_TIME && self.announces_newest_result {
            self.send_newest_result_time(previous_watermark)?;
        }

        match &mut self.body {
            OperatorOrSink::Operator(operator) => update_operator_metrics(operator.as_ref(), &self.outputs.metrics),
            OperatorOrSink::Sink(sink) => sink.on_watermark(watermark),
        }
        // A sink may still reject rows and emit them to its error table, so it sends the final watermark later.
        if watermark == END_OF_TIME && self.has_error_table() {
            return Ok(());
        }
        self.outputs.send_watermark(self.compute_output_watermark(watermark))
    }

    /// The final watermark does not show where the data ended, which operators that fill gaps must know. So the time
    /// of the newest result is sent before it, unless an earlier watermark has reached that time.
    fn send_newest_result_time(&mut self, previous_watermark: i64) -> TaskResult {
        let OperatorOrSink::Operator(operator) = &self.body else { return Ok(()) };
        let Some(newest_ms) = operator.time_status().newest_result.compute_time_ms(previous_watermark) else {
            return Ok(());
        };
        if newest_ms > self.compute_output_watermark(previous_watermark) {
            self.outputs.send_watermark(newest_ms)?;
        }
        Ok(())
    }

    /// The watermark to send downstream, lowered because this operator's output may be older than its input.
    pub(super) fn compute_output_watermark(&self, input_watermark: i64) -> i64 {
        let input_watermark =
            self.idle_release.map_or(input_watermark, |release| release.effective_watermark(input_watermark));
        match &self.body {
            OperatorOrSink::Operator(operator) if input_watermark != END_OF_TIME => {
                let time = operator.time_status();
                input_watermark.saturating_sub_unsigned(time.watermark_delay_ms).min(time.watermark_limit)
            }
            _ => input_watermark,
        }
    }

    /// Handles the notification that the sources have no more rows for now; see
    /// [`crate::frame::StreamElement::Settled`].
    pub fn on_sources_caught_up(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        if self.fires_timers_in_chunks() {
            return self.report_caught_up_after_backlog(watermark, now_ms);
        }
        self.apply_sources_caught_up(watermark, now_ms)
    }

    pub(super) fn apply_sources_caught_up(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        self.call_operator(now_ms, |operator, context| operator.on_input_caught_up(watermark, context))?;
        // The output has not caught up while the operator holds back a result with this time.
        if matches!(&self.body, OperatorOrSink::Operator(operator) if operator.may_hold_result_at(watermark)) {
            return Ok(());
        }
        self.outputs.send_sources_caught_up(self.compute_output_watermark(watermark))
    }

    /// Handles an idle input. Buffered rows are emitted first, because downstream operators will no longer wait for
    /// this one. `silent_ms` is how long the input has had no rows, or None if event time must not follow the clock.
    pub fn on_idle(&mut self, silent_ms: Option<u64>, now_ms: i64) -> TaskResult {
        if self.fires_timers_in_chunks() {
            self.finish_timer_backlog(now_ms)?;
        }
        self.flush_operator_before_idle(silent_ms, now_ms)?;

        if let Some(release) = &mut self.idle_release
            && let Some(silent_ms) = silent_ms
        {
            // Such an operator may have to release its rows before the idle status is forwarded.
            release.begin_idle_period(now_ms.saturating_sub_unsigned(silent_ms));
            return self.release_rows_while_idle(now_ms);
        }
        if let OperatorOrSink::Sink(sink) = &mut self.body {
            sink.on_idle();
        }
        self.report_idle(silent_ms, now_ms)
    }

    fn flush_operator_before_idle(&mut self, silent_ms: Option<u64>, now_ms: i64) -> TaskResult {
        let watermark = self.input_watermark();
        self.call_operator(now_ms, |operator, context| {
            if !matches!(watermark, NO_WATERMARK | END_OF_TIME) {
                operator.on_input_caught_up(watermark, context)?;
            }
            operator.on_input_idle(silent_ms.map(|silent| context.now_ms.saturating_sub_unsigned(silent)));

            // After a long idle timeout, results may be due at once. Emit them before the idle status, which lets event
            // time downstream advance past them.
            if silent_ms.is_some() && needs_clock_ticks(operator) {
                operator.on_clock(context)?;
            }
            // There is no barrier here, but this call flushes the operator's pending output.
            operator.before_barrier(context)
        })
    }

    /// While the input is idle, emits the buffered rows that the extrapolated event time has reached. Then forwards the
    /// watermark of any windows that have fired, and the idle status once it need not wait for more rows.
    pub(super) fn release_rows_while_idle(&mut self, now_ms: i64) -> TaskResult {
        let watermark = self.input_watermark();
        if let Some(time) = self.idle_release.and_then(|release| release.extrapolate_event_time(watermark, now_ms)) {
            self.call_operator(now_ms, |operator, context| {
                operator.on_input_caught_up(to_operator_watermark(time), context)
            })?;
        }

        self.forward_idle_progress(watermark, now_ms)
    }

    fn forward_idle_progress(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        let Some(release) = &mut self.idle_release else { return Ok(()) };
        let OperatorOrSink::Operator(operator) = &self.body else { return Ok(()) };
        let time = operator.time_status();
        let has_watermark_advanced =
            time.windows_closed_until_ms.is_some_and(|until_ms| release.record_closed_windows(watermark, until_ms));
        let silent_ms = release.take_idle_duration_to_report(watermark, time.oldest_buffered_ms, now_ms);

        if has_watermark_advanced {
            self.outputs.send_watermark(self.compute_output_watermark(watermark))?;
        }
        if silent_ms.is_some() {
            self.outputs.send_idle(silent_ms)?;
        }
        Ok(())
    }
}

/// Converts a channel's watermark (the first millisecond that is not late) to an operator's (the last millisecond that
/// is late).
fn to_operator_watermark(watermark: i64) -> i64 {
    if watermark == END_OF_TIME { END_OF_TIME } else { watermark.saturating_sub(1) }
}
