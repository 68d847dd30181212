//! One key's time-series state: the readings that wait for the watermark, and the running aggregates of earlier
//! readings. This module does no I/O and reads no clock.

use super::tally::{TimeSeriesTally, take_f64};
use crate::error::Result;
use crate::operator::keyed::{KeyedStateEntry, take_i64, take_u32};
use crate::operator::slice_boundaries::{SliceBoundaries, TimeJumps};
use ef_proto::plan::TimeSeriesCall;

/// When a key's partial time-series aggregates are emitted.
pub enum TimeSeriesPeriods {
    /// Partial results are emitted at the end of each window slice in which the key has a row or a carried-forward value.
    Slices(SliceBoundaries),
    /// Partial results are emitted whenever readings are aggregated. The aggregates reset after this many milliseconds
    /// without a row.
    Sessions(i64),
    /// Partial results are emitted whenever readings are aggregated, and the aggregates never reset.
    Whole,
}

#[derive(Clone, Copy)]
struct BufferedReading {
    time_ms: i64,
    /// The reading's value; NaN if the row has none for this aggregate.
    value: f64,
    aggregate: u32,
}

/// One key's buffered readings and running time-series aggregates.
pub struct TimeSeriesState {
    /// Readings that wait for the watermark. Those with equal times keep their arrival order.
    waiting: Vec<BufferedReading>,
    is_sorted: bool,
    /// The time of the oldest waiting reading.
    least_ms: i64,
    /// The time of the newest reading that has been added to the aggregates.
    counted_ms: i64,
    /// The event time at which this key must next be processed. With windows, it is the last millisecond of the open
    /// slice; otherwise, when the next reading is aggregated or the session ends.
    due_ms: i64,
    /// Whether a row of the open window slice has been added to the aggregates.
    has_row: bool,
    /// The running state of each time-series aggregate; empty before the first row.
    tallies: Vec<TimeSeriesTally>,
}

const NEVER: i64 = i64::MAX;

impl Default for TimeSeriesState {
    fn default() -> TimeSeriesState {
        let (waiting, tallies) = Default::default();
        TimeSeriesState {
            waiting,
            is_sorted: true,
            least_ms: NEVER,
            counted_ms: i64::MIN,
            due_ms: NEVER,
            has_row: false,
            tallies,
        }
    }
}

/// The settings of a time-series aggregate operator, shared by all its keys.
pub struct TimeSeriesSettings {
    pub figures: Vec<TimeSeriesCall>,
    pub periods: TimeSeriesPeriods,
    /// 1 ms if a counter reading exactly at the end of a window slice still counts for that slice, else 0.
    pub delay_ms: i64,
}

impl TimeSeriesState {
    /// Adds a row with one value per aggregate; returns false if it is late. Readings up to `counts_ms` can be counted
    /// without waiting, and slices up to `sent_ms` have been emitted.
    #[inline]
    pub fn add(
        &mut self,
        rules: &TimeSeriesSettings,
        time_ms: i64,
        values: impl Iterator<Item = f64>,
        (counts_ms, sent_ms): (i64, i64),
    ) -> bool {
        if self.tallies.is_empty() {
            self.tallies = vec![TimeSeriesTally::EMPTY; rules.figures.len()];
        }
        if self.least_ms <= counts_ms {
            let has_slices = matches!(rules.periods, TimeSeriesPeriods::Slices(_));
            self.count(rules, if has_slices { counts_ms.min(self.due_ms) } else { counts_ms });
        }
        if time_ms < self.counted_ms || time_ms <= sent_ms {
            return false;
        }

        self.is_sorted &= self.waiting.last().is_none_or(|last| last.time_ms <= time_ms);
        self.waiting.extend(values.zip(0..).map(|(value, aggregate)| BufferedReading { time_ms, value, aggregate }));
        if time_ms < self.least_ms {
            self.least_ms = time_ms;
            self.due_ms = self.due_ms.min(self.first_due(rules, sent_ms));
        }
        true
    }

    /// When the oldest waiting reading is due.
    fn first_due(&self, rules: &TimeSeriesSettings, sent_ms: i64) -> i64 {
        match &rules.periods {
            TimeSeriesPeriods::Slices(borders) if self.least_ms != NEVER => {
                borders.after(self.least_ms.saturating_sub(rules.delay_ms).max(sent_ms.saturating_add(1))) - 1
            }
            _ => self.least_ms,
        }
    }

    fn sort(&mut self) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.waiting.sort_by_key(|reading| reading.time_ms);
        }
    }

    /// Adds the buffered readings up to this time to the aggregates, stopping early at the end of a session.
    fn count(&mut self, rules: &TimeSeriesSettings, until_ms: i64) {
        self.sort();
        let mut counted = 0;
        for BufferedReading { time_ms, value, aggregate } in
            self.waiting.iter().take_while(|reading| reading.time_ms <= until_ms)
        {
            if *time_ms > self.session_end(rules) {
                break;
            }
            if !value.is_nan() {
                self.tallies[*aggregate as usize].read(&rules.figures[*aggregate as usize], *time_ms, *value);
            }
            (self.counted_ms, self.has_row, counted) = (*time_ms, true, counted + 1);
        }

        self.waiting.drain(..counted);
        self.least_ms = self.waiting.first().map_or(NEVER, |first| first.time_ms);
    }

    /// The last time at which a row belongs to the open session.
    fn session_end(&self, rules: &TimeSeriesSettings) -> i64 {
        match rules.periods {
            TimeSeriesPeriods::Sessions(gap_ms) if self.counted_ms != i64::MIN => {
                self.counted_ms.saturating_add(gap_ms)
            }
            _ => NEVER,
        }
    }

    /// Closes the window slice or session that is due at `until_ms`, and passes its time and aggregate states to
    /// `send`. The last reading counts as still valid until `last_ms` at most.
    pub fn close(
        &mut self,
        rules: &TimeSeriesSettings,
        until_ms: i64,
        last_ms: i64,
        send: impl FnOnce(i64, &[TimeSeriesTally]),
    ) {
        let time_ms = match rules.periods {
            TimeSeriesPeriods::Slices(_) => self.close_slice(rules, last_ms),
            _ => {
                self.count(rules, until_ms);
                self.counted_ms
            }
        };

        if std::mem::take(&mut self.has_row) || self.tallies.iter().any(TimeSeriesTally::has_parts) {
            send(time_ms, &self.tallies);
        }

        self.tallies.iter_mut().for_each(TimeSeriesTally::clear_parts);
        if let TimeSeriesPeriods::Slices(borders) = &rules.periods {
            let end_ms = time_ms + 1;
            let holds =
                self.tallies.iter().zip(&rules.figures).any(|(tally, aggregate)| tally.holds_at(aggregate, end_ms));
            self.due_ms =
                if holds && end_ms < last_ms { borders.after(end_ms) - 1 } else { self.first_due(rules, time_ms) };
            self.waiting.shrink_to(2 * self.waiting.len() + SPARE_READINGS);
            return;
        }

        if self.session_end(rules) <= until_ms && self.session_end(rules) != NEVER {
            (self.counted_ms, self.tallies) = (i64::MIN, vec![TimeSeriesTally::EMPTY; rules.figures.len()]);
        }
        self.due_ms = self.least_ms.min(self.session_end(rules));
    }

    /// Called after [`TimeSeriesState::close`]: ends the validity of the key's values if event time jumps by years before
    /// its next reading. `declared`: the aggregates as in the SQL. Those with their own `max_age` keep it.
    pub fn stop_at_jump(&mut self, rules: &TimeSeriesSettings, declared: &[TimeSeriesCall], jumps: &mut TimeJumps) {
        if self.due_ms == NEVER || !jumps.is_jump(self.due_ms, self.least_ms) {
            return;
        }

        let mut expired = false;
        let mut holds = false;
        for ((tally, aggregate), declared) in self.tallies.iter_mut().zip(&rules.figures).zip(declared) {
            if declared.max_age_ms.is_some() {
                holds |= aggregate.measure.holds();
            } else if tally.holds_at(aggregate, self.due_ms) {
                (tally.read_ms, expired) = (i64::MIN, true);
            }
        }

        jumps.count += u64::from(expired);
        if expired && !holds {
            self.due_ms = self.first_due(rules, self.due_ms);
        }
    }

    /// Closes the open window slice and returns its last millisecond.
    fn close_slice(&mut self, rules: &TimeSeriesSettings, last_ms: i64) -> i64 {
        let end_ms = self.due_ms + 1;
        self.count(rules, self.due_ms);
        // A counter reading exactly at the end of a window slice reflects growth before it, so count that growth for
        // this slice. The row itself still belongs to the next one.
        for reading in self.waiting.iter_mut().take_while(|reading| reading.time_ms == end_ms) {
            let aggregate = &rules.figures[reading.aggregate as usize];
            if aggregate.measure.is_counter() && !reading.value.is_nan() {
                self.tallies[reading.aggregate as usize].read(aggregate, end_ms, reading.value);
                reading.value = f64::NAN;
            }
        }

        self.tallies
            .iter_mut()
            .zip(&rules.figures)
            .for_each(|(tally, aggregate)| tally.hold(aggregate, end_ms.min(last_ms)));
        self.due_ms
    }
}

/// The spare capacity, in readings, that a key's buffer keeps when it is shrunk.
const SPARE_READINGS: usize = 64;

impl KeyedStateEntry for TimeSeriesState {
    const OWNER: &'static str = "time-series aggregates";

    fn put(&self, out: &mut Vec<u8>) {
        out.extend([self.counted_ms, self.due_ms].into_iter().flat_map(i64::to_le_bytes));
        let counts = [self.has_row.into(), self.tallies.len() as u32, self.waiting.len() as u32];
        out.extend(counts.into_iter().flat_map(u32::to_le_bytes));
        self.tallies.iter().for_each(|tally| tally.put(out));
        for BufferedReading { time_ms, value, aggregate } in &self.waiting {
            out.extend(time_ms.to_le_bytes().into_iter().chain(value.to_le_bytes()).chain(aggregate.to_le_bytes()));
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<TimeSeriesState> {
        let counted_ms = take_i64(bytes)?;
        let due_ms = take_i64(bytes)?;
        let has_row = take_u32(bytes)? != 0;
        let tallies = take_u32(bytes)?;
        let readings = take_u32(bytes)?;
        let tallies = (0..tallies).map(|_| TimeSeriesTally::get(bytes)).collect::<Result<_>>()?;
        let reading =
            |_| Ok(BufferedReading { time_ms: take_i64(bytes)?, value: take_f64(bytes)?, aggregate: take_u32(bytes)? });
        let waiting: Vec<BufferedReading> = (0..readings).map(reading).collect::<Result<_>>()?;
        let least_ms = waiting.iter().map(|reading| reading.time_ms).min().unwrap_or(NEVER);
        Ok(TimeSeriesState { waiting, is_sorted: false, least_ms, counted_ms, due_ms, has_row, tallies })
    }

    fn is_empty(&self) -> bool {
        self.due_ms == NEVER && !self.tallies.iter().any(TimeSeriesTally::has_value)
    }

    fn heap_bytes(&self) -> usize {
        self.waiting.capacity() * size_of::<BufferedReading>() + self.tallies.capacity() * size_of::<TimeSeriesTally>()
    }

    fn due_ms(&self) -> Option<i64> {
        (self.due_ms != NEVER).then_some(self.due_ms)
    }

    fn rows(&self) -> usize {
        self.waiting.len() / self.tallies.len().max(1)
    }
}
