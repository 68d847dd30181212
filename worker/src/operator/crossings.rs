//! `CROSSINGS`: emits a row when a tracked object, such as a car in a video, moves across a counting line. Each key is
//! one object and one line. Positions within a margin around the line are ignored, so that jitter counts no crossings.
//! Rows are taken as they arrive; one that is older than the last of its key is late.
//!
//! State: see [`KeyedEntryState`]; an entry is a protobuf-encoded [`LastPosition`].

use super::batches::gather_rows;
use super::keyed::{KeyedEntryState, KeyedStateEntry};
use super::state::AnyKeyedState;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Int32Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, CountingLine};
use ef_proto::schema::Schema;
use prost::Message;
use std::sync::Arc;

/// Where the object of one key was last seen.
#[derive(Clone, PartialEq, Message)]
struct LastPosition {
    /// The last position outside the margin.
    #[prost(double, tag = "1")]
    x: f64,
    #[prost(double, tag = "2")]
    y: f64,
    /// The time of the key's last row, which may have been inside the margin.
    #[prost(sint64, tag = "3")]
    seen_ms: i64,
    /// The event time at which the position is forgotten. None: there is no position.
    #[prost(sint64, optional, tag = "4")]
    expires_ms: Option<i64>,
}

impl KeyedStateEntry for LastPosition {
    const OWNER: &'static str = "a CROSSINGS";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<LastPosition> {
        LastPosition::decode(bytes).corrupt(|| "cannot decode the state of a CROSSINGS".into())
    }

    fn is_empty(&self) -> bool {
        self.expires_ms.is_none()
    }

    fn heap_bytes(&self) -> usize {
        0
    }

    fn next_timer_ms(&self) -> Option<i64> {
        self.expires_ms
    }
}

impl LastPosition {
    /// Takes the key's next position, and returns the direction if it has crossed the line.
    fn move_and_detect_crossing(
        &mut self,
        line: &CountingLine,
        point: [f64; 2],
        time_ms: i64,
        plan: &plan::Crossings,
    ) -> Option<i32> {
        let has_position = self.expires_ms.is_some_and(|expires_ms| time_ms < expires_ms);
        let is_outside_margin = line.distance(point) >= plan.margin;

        // A point near the line only keeps the last position from expiring.
        if has_position || is_outside_margin {
            self.seen_ms = time_ms;

            // The position is still valid after exactly `keep_ms`. The cap keeps the timer before the end of time.
            self.expires_ms = Some(time_ms.saturating_add_unsigned(plan.keep_ms + 1).min(i64::MAX - 1));
        }
        if !is_outside_margin {
            return None;
        }

        let previous = [self.x, self.y];
        [self.x, self.y] = point;
        if has_position { line.crossing(previous, point) } else { None }
    }
}

/// The `CROSSINGS` operator, which counts tracks at a line.
pub struct CrossingsOperator {
    plan: plan::Crossings,
    positions: KeyedEntryState<LastPosition>,
    schema: SchemaRef,
    untimely: UntimelyRowCounts,
    /// The number of rows whose line cannot be parsed. They are skipped, because lines may come from a table, and one
    /// mistake there must not fail the job at all sites.
    bad_rows: u64,
    first_error: Option<String>,
}

impl CrossingsOperator {
    pub fn new(
        plan: &plan::Crossings,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<CrossingsOperator> {
        Ok(CrossingsOperator {
            plan: plan.clone(),
            positions: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            schema: output.to_arrow(),
            untimely: UntimelyRowCounts::default(),
            bad_rows: 0,
            first_error: None,
        })
    }

    /// Moves the key in `slot` to `point`, and returns the direction if it has crossed the line. A row that is late or
    /// has no time is only counted.
    #[inline]
    fn detect_crossing(
        &mut self,
        slot: u32,
        line: &CountingLine,
        point: [f64; 2],
        time_ms: Option<i64>,
    ) -> Option<i32> {
        let Some(time_ms) = time_ms else {
            self.untimely.null_time_rows += 1;
            return None;
        };

        let last = self.positions.entry(slot);
        if !last.is_empty() && time_ms < last.seen_ms {
            self.untimely.count_late(1, time_ms, last.seen_ms);
            return None;
        }

        self.positions.update_entry(slot, |last| last.move_and_detect_crossing(line, point, time_ms, &self.plan))
    }
}

impl StreamOperator for CrossingsOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let xs = batch.column(self.plan.x).as_primitive::<Float64Type>();
        let ys = batch.column(self.plan.y).as_primitive::<Float64Type>();
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.plan.time), &mut times)?;

        self.positions.advance_ttl_clock(context.now_ms);
        let slots = self.positions.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        // The key ends with a string that defines the row's line. It is parsed again only when it changes.
        let line_column = &keys[keys.len() - 1];
        let definitions = line_column.as_string::<i32>();
        let mut parsed_definition = "";
        let mut parsed_line = CountingLine::parse(parsed_definition);

        let mut crossing_rows = Vec::new();
        let mut directions = Vec::new();
        for (row, (definition, (x, y))) in definitions.iter().zip(xs.iter().zip(ys)).enumerate() {
            let (Some(definition), Some(x), Some(y)) = (definition, x, y) else { continue };
            if !x.is_finite() || !y.is_finite() {
                continue;
            }

            if parsed_definition != definition {
                parsed_definition = definition;
                parsed_line = CountingLine::parse(definition);
            }
            let line = match &parsed_line {
                Ok(line) => line,
                Err(error) => {
                    self.bad_rows += 1;
                    self.first_error.get_or_insert_with(|| format!("CROSSINGS: {error}"));
                    continue;
                }
            };

            if let Some(direction) = self.detect_crossing(slots[row], line, [x, y], times[row]) {
                crossing_rows.push(row as u32);
                directions.push(direction);
            }
        }
        self.positions.remove_empty_keys();

        let mut columns =
            gather_rows(batch.columns(), &UInt32Array::from(crossing_rows), "cannot select the rows of a CROSSINGS")?;
        columns.push(Arc::new(Int32Array::from(directions)));
        context.emit(&self.schema, columns, "cannot build the output of a CROSSINGS")
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.positions.remove_due_entries(watermark, context.store)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.positions)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.positions)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { untimely: self.untimely, ..TimeStatus::default() }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::BadRows, self.bad_rows);
        if let Some(error) = &self.first_error {
            metrics.first_error.get_or_init(|| error.clone());
        }
    }
}
