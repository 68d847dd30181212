//! One poll of a source connector: computes the table's columns, counts the rows, and emits them with their watermarks.

use super::{SourceLoopStep, SourceTask, elapsed_ms};
use crate::connector::sync::lock;
use crate::connector::{PollResult, SourceBatch};
use crate::expr::EvalContext;
use crate::task::node::{add_operator_name, error_to_task_exit};
use crate::task::{OperatorOrSink, TaskResult};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, RecordBatch};
use ef_proto::counters::Counter;
use ef_proto::features::Feature;
use ef_proto::plan::EdgeOutput;
use std::fmt::Write;
use std::sync::atomic::Ordering;

impl SourceTask {
    pub(super) fn poll_source(&mut self, now_ms: i64) -> TaskResult<SourceLoopStep> {
        // Buffer debloating shrinks batches under backpressure. A bounded input is exempt: batch boundaries affect
        // which updates a changelog contains, and its results must not depend on timing.
        if !self.source.is_bounded() {
            self.source.limit_rows(self.debloater.batch_rows(now_ms));
        }

        let polled = self.source.poll(self.event_time.partition_watermarks());
        self.log_new_notices();

        let mut polled = polled.map_err(|e| self.exit_for_error(e))?;
        self.emit_poll_result(&mut polled, now_ms)?;
        self.update_future_row_metrics();
        self.remember_position_for_injected_bug()?;

        Ok(match polled {
            PollResult::Wait(wait_ms) => {
                self.event_time.add_time_without_input(elapsed_ms(now_ms, (self.clock)()));
                SourceLoopStep::Wait(wait_ms)
            }
            PollResult::End => SourceLoopStep::Ended,
            _ => SourceLoopStep::Continue,
        })
    }

    fn log_new_notices(&mut self) {
        for notice in self.source.take_notices() {
            if self.outputs.metrics.record_notice_if_new(&notice) {
                tracing::info!("{}: {}: {}", self.name, notice.location, notice.message);
            }
        }
    }

    fn emit_poll_result(&mut self, polled: &mut PollResult, now_ms: i64) -> TaskResult {
        let rows = match polled {
            PollResult::Batch(batch) => self.count_and_project_batch(batch, now_ms)?,
            _ => None,
        };

        let partition_times = self.source.partition_times().map(|times| &*times);
        let emissions = self
            .event_time
            .on_poll_result(polled, rows, partition_times, now_ms)
            .map_err(|e| error_to_task_exit(self.subtask, &self.name, e))?;
        self.outputs.send_source_emissions(emissions).map_err(|exit| add_operator_name(self.subtask, &self.name, exit))
    }

    /// Publishes how many rows were too far in the future to advance the watermark.
    fn update_future_row_metrics(&self) {
        if let (future_rows, Some(first_ms)) = self.event_time.future_row_count_and_first_time() {
            self.outputs.metrics.set(Counter::AheadRows, future_rows);
            self.outputs.metrics.first_future_time_ms.store(first_ms, Ordering::Relaxed);
        }
    }

    /// Only in tests that inject a bug: remember the position, so that a restart fails to rewind.
    fn remember_position_for_injected_bug(&mut self) -> TaskResult {
        if let Some((positions, job)) = &self.skip_replay_bug {
            let position = self.source.position().map_err(|e| self.exit_for_error(e))?;
            lock(positions).insert((job.clone(), self.subtask), position);
        }
        Ok(())
    }

    /// Computes all table columns for a batch; None if it is empty. Undecodable rows are sent to the error table.
    fn count_and_project_batch(&mut self, batch: &mut SourceBatch, now_ms: i64) -> TaskResult<Option<RecordBatch>> {
        if let Some(load) = &mut self.table_load {
            load.record_rows();
        }
        self.debloater.record(batch.batch.num_rows(), now_ms);
        // Only binaries that can run as an edge site have such sinks.
        if Feature::Site.is_built() && !self.sinks_needing_positions.is_empty() {
            self.send_read_position_to_sinks()?;
        }

        #[cfg(all(feature = "failpoints", feature = "program"))]
        crate::faults::delay_rows(batch.batch.num_rows());
        self.update_batch_metrics(batch);
        if let Some(errors) = batch.errors.take() {
            self.emit_undecodable_rows(errors)?;
        }
        self.projection.run(&batch.batch, &EvalContext::at(now_ms)).map_err(|e| self.exit_for_error(e))
    }

    fn update_batch_metrics(&self, batch: &mut SourceBatch) {
        let metrics = &self.outputs.metrics;
        metrics.add(Counter::Bytes, batch.bytes);
        metrics.add(Counter::RowsIn, batch.batch.num_rows() as u64);
        metrics.add(Counter::FailedFields, batch.field_errors);
        if let Some(first) = batch.field_error.take() {
            metrics.field_error.get_or_init(|| first);
        }
    }

    fn emit_undecodable_rows(&mut self, errors: RecordBatch) -> TaskResult {
        self.outputs.metrics.add(Counter::BadRows, errors.num_rows() as u64);
        self.outputs.metrics.first_error.get_or_init(|| describe_first_error(&errors));
        self.outputs
            .send_batch(EdgeOutput::Errors, errors)
            .map_err(|exit| add_operator_name(self.subtask, &self.name, exit))
    }

    /// Passes the range of the input (span) that the batch was read from to the chained sinks that send it to the
    /// parent site along with the rows.
    fn send_read_position_to_sinks(&mut self) -> TaskResult {
        let span = self.source.last_span();
        self.outputs.visit_downstream_nodes(&mut |node| match &mut node.body {
            OperatorOrSink::Sink(sink) if self.sinks_needing_positions.contains(&node.subtask.operator) => {
                sink.begin_span(span).map_err(|error| node.exit_for_sink_error(error))
            }
            _ => Ok(()),
        })
    }
}

/// Formats the location and error of the first undecodable row ([`ef_proto::plan::error_schema`]).
fn describe_first_error(errors: &RecordBatch) -> String {
    const FILE_COLUMN: usize = 1;
    const LINE_COLUMN: usize = 2;
    const MESSAGE_COLUMN: usize = 4;

    let mut location = first_string_or_empty(errors, FILE_COLUMN).to_string();
    if let Some(lines) = errors.column(LINE_COLUMN).as_primitive_opt::<Int64Type>()
        && lines.is_valid(0)
    {
        let _ = write!(location, ":{}", lines.value(0));
    }

    let message = first_string_or_empty(errors, MESSAGE_COLUMN);
    if location.is_empty() { message.to_string() } else { format!("{location}: {message}") }
}

fn first_string_or_empty(batch: &RecordBatch, column: usize) -> &str {
    match batch.column(column).as_string_opt::<i32>() {
        Some(strings) if strings.is_valid(0) => strings.value(0),
        _ => "",
    }
}
