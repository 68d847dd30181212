//! Passes one key's rows and timers to the function, applies its actions, and enforces its limits.
//!
//! The key's state is loaded into the function before its first event, and saved after its last.

use super::key_state::{ProcessKeyState, WaitingRow};
use super::output::ProcessOutput;
use crate::error::{Error, ErrorCode, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::module::ModuleFunction;
use crate::module::process::{NO_STATE, NO_TIME, ProcessAction, ProcessEvent, ProcessInstance, ProcessRowEncoder};
use crate::operator::OutputCollector;
use crate::operator::keyed::take_slice;
use crate::operator::slice_boundaries::TimeJumps;
use crate::operator::time_segments::SegmentStore;
use ef_proto::clock::format_timestamp;
use ef_proto::function::module;
use ef_proto::plan::{Process, TimeDomain};
use ef_proto::schema::Schema;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const STATE_BYTES_MAX: usize = 1 << 20;
const TIMERS_MAX: usize = 1_000;
const TIMER_NAME_BYTES_MAX: usize = 255;
/// The end of the year 9999.
const TIMER_MS_MAX: i64 = 253_402_300_799_999;

/// Runs a process table function for one key after another.
pub struct ProcessRunner {
    plan: Process,
    instance: Box<dyn ProcessInstance>,
    /// Whether the instance holds the state of the current key.
    is_state_loaded: bool,
    due_rows: Vec<WaitingRow>,
    pub clock: TimerClock,
    pub output: ProcessOutput,
    pub cancelled: Arc<AtomicBool>,
}

/// Decides when the timers that a function sets will fire.
pub struct TimerClock {
    /// The time of the current event.
    event_ms: i64,
    /// While a timer fires: the time of the key's next row, or `i64::MAX`.
    next_row_ms: i64,
    /// The time that the input has reached, which the operator may approach in steps.
    pub input_ms: i64,
    /// The time of the latest timer that has set another one.
    pub last_repeat_ms: Option<i64>,
    pub repeat_count: u64,
    pub jump_count: u64,
}

impl ProcessRunner {
    pub fn new(plan: &Process, output: &Schema) -> Result<ProcessRunner> {
        let mut arguments = Vec::new();
        for argument in &plan.arguments {
            let mut argument = CompiledExpr::compile(argument, &Schema::default())?;
            arguments.push(argument.evaluate_columns(&[], 1, &EvalContext::default())?);
        }

        let fail = |reason: String| function_error(plan, NO_TIME, &reason);
        let mut argument_row = Vec::new();
        ProcessRowEncoder::new(&arguments).map_err(fail)?.encode_row(0, &mut argument_row);
        let mut instance = ModuleFunction::find(&plan.function)?.instantiate_process().map_err(fail)?;
        instance.handle_event(ProcessEvent::Open, &argument_row, 0).map_err(fail)?;

        Ok(ProcessRunner {
            plan: plan.clone(),
            instance,
            is_state_loaded: false,
            due_rows: Vec::new(),
            clock: TimerClock {
                event_ms: NO_TIME,
                next_row_ms: i64::MAX,
                input_ms: i64::MIN,
                last_repeat_ms: None,
                repeat_count: 0,
                jump_count: 0,
            },
            output: ProcessOutput::new(&plan.results, output),
            cancelled: Arc::default(),
        })
    }

    /// Passes the rows that are due by `frontier_ms` and the timers before it, in time order.
    pub fn run_due_events(
        &mut self,
        key: &mut ProcessKeyState,
        frontier_ms: i64,
        mut segments: Option<SegmentStore<'_>>,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        let has_ties = !self.plan.ties.is_empty();
        let mut rows = std::mem::take(&mut self.due_rows);

        while key.first_row_due_ms().is_some_and(|due_ms| due_ms <= frontier_ms) {
            key.take_due_rows(frontier_ms, &mut rows, segments.as_mut())?;
            if has_ties {
                rows.sort_by(|left, right| read_sort_key(left).cmp(&read_sort_key(right)));
            }

            for row in &rows {
                let mut values: &[u8] = &row.bytes;
                if has_ties {
                    take_slice(&mut values)?;
                }

                let time_ms = row.due_ms - i64::from(has_ties);
                self.clock.next_row_ms = time_ms;
                self.fire_timers_before(key, time_ms, out)?;
                self.run_callback(key, ProcessEvent::Row, values, time_ms, out)?;
            }
            rows.clear();
        }

        self.due_rows = rows;
        key.free_unused_capacity();
        self.clock.next_row_ms = key.first_row_due_ms().map_or(i64::MAX, |due_ms| due_ms - i64::from(has_ties));
        self.fire_timers_before(key, frontier_ms, out)
    }

    /// Fires the timers that remain at the end of the input. Those that they set beyond the last of them are dropped,
    /// because a periodic function would never end. The state stays, for a job that starts from a drained one's savepoint.
    pub fn fire_final_timers(&mut self, key: &mut ProcessKeyState, out: &mut dyn OutputCollector) -> Result<()> {
        if let Some(latest_ms) = key.latest_timer_ms() {
            self.fire_timers_before(key, latest_ms + 1, out)?;
        }

        key.clear_all_timers();
        Ok(())
    }

    #[inline]
    fn fire_timers_before(
        &mut self,
        key: &mut ProcessKeyState,
        end_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        while let Some(timer) = key.take_timer_before(end_ms) {
            self.run_callback(key, ProcessEvent::Timer, &timer.name, timer.time_ms, out)?;
        }
        Ok(())
    }

    /// Passes a row or a timer to the function.
    pub fn run_callback(
        &mut self,
        key: &mut ProcessKeyState,
        event: ProcessEvent,
        bytes: &[u8],
        time_ms: i64,
        out: &mut dyn OutputCollector,
    ) -> Result<()> {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorCode::Unavailable, "the task was cancelled"));
        }

        let plan = &self.plan;
        let fail = |reason: String| function_error(plan, time_ms, &reason);
        self.clock.event_ms = time_ms;
        if !std::mem::replace(&mut self.is_state_loaded, true) {
            self.instance.handle_event(ProcessEvent::Load, &key.state, key.state_version.into()).map_err(fail)?;
        }

        for (action, bytes, number) in self.instance.handle_event(event, bytes, time_ms).map_err(fail)?.iter() {
            match action {
                ProcessAction::Emit => {
                    self.output.push_row(bytes, time_ms).map_err(fail)?;
                    if self.output.is_full() {
                        self.output.flush(out)?;
                    }
                }
                ProcessAction::SetTimer => {
                    key.set_timer(bytes, self.clock.schedule_timer(event, number).map_err(fail)?);
                    check_timer_limits(plan, key, bytes).map_err(fail)?;
                }
                ProcessAction::ClearTimer => key.clear_timer(bytes),
                ProcessAction::ClearAllTimers => key.clear_all_timers(),
                ProcessAction::ClearState => {
                    key.state = Default::default();
                    key.state_version = NO_STATE;
                    self.is_state_loaded = false;
                }
                ProcessAction::Save => return Err(fail("it saved its state without a request".into())),
            }
        }
        Ok(())
    }

    /// Must follow the last event of a key.
    pub fn save_state(&mut self, key: &mut ProcessKeyState) -> Result<()> {
        if !std::mem::take(&mut self.is_state_loaded) {
            return Ok(());
        }

        let fail = |reason: String| function_error(&self.plan, self.clock.event_ms, &reason);
        let actions = self.instance.handle_event(ProcessEvent::Save, &[], 0).map_err(fail)?;
        let Some((ProcessAction::Save, state, _)) = actions.iter().next() else {
            return Err(fail("it did not save its state".into()));
        };
        if state.len() > STATE_BYTES_MAX {
            return Err(fail(format!("a key's state has {} bytes; the maximum is {STATE_BYTES_MAX}", state.len())));
        }

        key.state = state.into();
        key.state_version = if state.is_empty() { NO_STATE } else { self.plan.state_version };
        Ok(())
    }
}

impl TimerClock {
    /// Returns the time at which a timer fires that the function has set while it handled `event`.
    #[inline]
    fn schedule_timer(&mut self, event: ProcessEvent, time_ms: i64) -> std::result::Result<i64, String> {
        // An earlier timer would emit rows behind the watermark.
        let time_ms = time_ms.max(self.event_ms);
        if time_ms > TIMER_MS_MAX {
            return Err(format!("it set a timer at {time_ms} ms, which is after the year 9999"));
        }
        if !matches!(event, ProcessEvent::Timer) {
            return Ok(time_ms);
        }
        if time_ms == self.event_ms {
            return Err("a timer that is set in on_timer must be later than the current one".into());
        }

        self.repeat_count += 1;
        self.last_repeat_ms = self.last_repeat_ms.max(Some(self.event_ms));

        // When a device's clock is set from 1970 to the present, a periodic timer skips those years.
        let mut jumps = TimeJumps::new(Some(time_ms.saturating_sub(self.event_ms)));
        jumps.record_input_complete_until(self.input_ms);
        if !jumps.is_jump_between(self.event_ms, self.next_row_ms) {
            return Ok(time_ms);
        }
        self.jump_count += 1;
        Ok(self.next_row_ms.min(self.input_ms).min(TIMER_MS_MAX))
    }
}

#[inline]
fn check_timer_limits(plan: &Process, key: &ProcessKeyState, name: &[u8]) -> std::result::Result<(), String> {
    if !plan.has_timers {
        Err("it sets a timer, so its call needs on_time => DESCRIPTOR(…)".into())
    } else if name.len() > TIMER_NAME_BYTES_MAX {
        Err(format!("a timer's name has {} bytes; the maximum is {TIMER_NAME_BYTES_MAX}", name.len()))
    } else if key.timer_count() > TIMERS_MAX {
        Err(format!("a key has more than {TIMERS_MAX} timers"))
    } else {
        Ok(())
    }
}

fn read_sort_key(row: &WaitingRow) -> (i64, &[u8]) {
    (row.due_ms, take_slice(&mut &*row.bytes).unwrap_or_default())
}

#[cold]
pub fn function_error(plan: &Process, time_ms: i64, reason: &str) -> Error {
    let time = match plan.time {
        _ if time_ms == NO_TIME => String::new(),
        Some(TimeDomain::Processing) => format!(" at processing time {}", format_timestamp(time_ms)),
        _ => format!(" at event time {}", format_timestamp(time_ms)),
    };
    Error::invalid(format!("function `{}` failed{time}: {reason}", module::shown(&plan.function)))
}
