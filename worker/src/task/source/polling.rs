//! One poll of a source connector: computes the table's columns, counts the rows, and emits them with their watermarks.

use super::{SourceLoopStep, SourceTask, since};
use crate::connector::sync::lock;
use crate::connector::{PollResult, SourceBatch};
use crate::expr::EvalContext;
use crate::task::node::{failed, named};
use crate::task::{OperatorOrSink, TableLoad, TaskResult};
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
        // Batch boundaries show in a changelog, and the results of a bounded input must not depend on timing.
        if !self.source.bounded() {
            self.source.limit_rows(self.debloater.batch_rows(now_ms));
        }

        let polled = self.source.poll(self.event_time.watermarks());
        for note in self.source.notes() {
            if self.outputs.metrics.note(&note) {
                tracing::info!("{}: {}: {}", self.name, note.place, note.what);
            }
        }

        let mut polled = polled.map_err(|e| self.fail(e))?;
        let rows = match &mut polled {
            PollResult::Batch(batch) => self.rows(batch, now_ms)?,
            _ => None,
        };
        let times = self.source.partition_times().map(|times| &*times);
        let steps = self.event_time.next(&polled, rows, times, now_ms);
        let steps = steps.map_err(|e| failed(self.subtask, &self.name, e))?;
        self.outputs.follow(steps).map_err(|exit| named(self.subtask, &self.name, exit))?;
        if let (rows, Some(first_ms)) = self.event_time.ahead_rows() {
            self.outputs.metrics.set(Counter::AheadRows, rows);
            self.outputs.metrics.ahead_ms.store(first_ms, Ordering::Relaxed);
        }
        if let Some((positions, job)) = &self.bug {
            let position = self.source.position().map_err(|e| self.fail(e))?;
            lock(positions).insert((job.clone(), self.subtask), position);
        }

        Ok(match polled {
            PollResult::Wait(ms) => {
                self.event_time.dry(since(now_ms, (self.clock)()));
                SourceLoopStep::Wait(ms)
            }
            PollResult::End => SourceLoopStep::Ended,
            _ => SourceLoopStep::Go,
        })
    }

    /// Computes all table columns for a batch; None if it is empty. Undecodable rows are sent to the error table.
    fn rows(&mut self, batch: &mut SourceBatch, now_ms: i64) -> TaskResult<Option<RecordBatch>> {
        self.table_load.iter_mut().for_each(TableLoad::record_rows);
        self.debloater.record(batch.batch.num_rows(), now_ms);
        if Feature::Site.is_built() && !self.position_readers.is_empty() {
            self.announce_span()?;
        }

        #[cfg(all(feature = "failpoints", feature = "program"))]
        crate::faults::delay_rows(batch.batch.num_rows());
        let metrics = &self.outputs.metrics;
        metrics.add(Counter::Bytes, batch.bytes);
        metrics.add(Counter::RowsIn, batch.batch.num_rows() as u64);
        metrics.add(Counter::FailedFields, batch.field_errors);
        if let Some(first) = batch.field_error.take() {
            metrics.field_error.get_or_init(|| first);
        }

        if let Some(errors) = batch.errors.take() {
            metrics.add(Counter::BadRows, errors.num_rows() as u64);
            metrics.first_error.get_or_init(|| first_error(&errors));
            let sent = self.outputs.send(EdgeOutput::Errors, errors);
            sent.map_err(|exit| named(self.subtask, &self.name, exit))?;
        }
        self.project.run(&batch.batch, &EvalContext::at(now_ms)).map_err(|e| self.fail(e))
    }

    /// Reports to the sinks that send positions where the next rows were read.
    fn announce_span(&mut self) -> TaskResult {
        let span = self.source.last_span();
        self.outputs.visit(&mut |node| match &mut node.body {
            OperatorOrSink::Sink(sink) if self.position_readers.contains(&node.subtask.operator) => {
                sink.begin_span(span).map_err(|error| node.sink_failed(error))
            }
            _ => Ok(()),
        })
    }
}

/// Formats the location and error of the first undecodable row ([`ef_proto::plan::error_schema`]).
fn first_error(errors: &RecordBatch) -> String {
    let text = |column: usize| errors.column(column).as_string_opt::<i32>().filter(|texts| texts.is_valid(0));
    let mut place = text(1).map_or_else(String::new, |file| file.value(0).to_string());
    let lines = errors.column(2).as_primitive_opt::<Int64Type>();
    if let Some(lines) = lines.filter(|lines| lines.is_valid(0)) {
        let _ = write!(place, ":{}", lines.value(0));
    }
    let error = text(4).map_or("", |error| error.value(0));
    if place.is_empty() { error.to_string() } else { format!("{place}: {error}") }
}
