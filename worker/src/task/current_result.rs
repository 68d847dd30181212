//! Reports a subtask's part of a sink's *current result*, its rows with all updates applied, for users to view.
//!
//! The result of a plain GROUP BY is read from its state on request. That costs nothing until a user asks, and is
//! complete after a restore. For any other query, the sink applies its changes to a small table within a fixed budget.
//! A part that may differ from the true result always carries the reason.

mod change_table;
mod part_encoder;
mod state_reader;

use crate::error::Result;
use crate::metrics::{OperatorMetrics, steady_ms};
use crate::operator::StreamOperator;
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use change_table::ChangeTable;
use ef_proto::counters::Counter;
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator, ResultOrigin};
use ef_proto::rpc::{ResultGap, ResultPart};
use part_encoder::PartEncoder;
use state_reader::StateReader;

const REPORT_INTERVAL_MS: i64 = 250;
/// After building a report, a task works this many times as long before it builds the next.
const PAUSE_FACTOR: i64 = 100;
/// A thread that was descheduled during a report must not leave the user without one for minutes.
const PAUSE_MS_MAX: i64 = 10_000;

/// The calls from a task to the reporter of a result. It is a trait so that standalone binaries, which create no
/// reporter, contain none of its code.
pub trait ReportResult: Send {
    fn record_sink_batch(&mut self, batch: &RecordBatch, metrics: &OperatorMetrics, now_ms: i64);

    /// Publishes the subtask's part if that is due, or `is_final`. `operator` is None for a sink. Fails only if the
    /// state store does.
    fn publish_part(
        &mut self,
        operator: Option<&mut Box<dyn StreamOperator>>,
        store: &mut dyn KeyedStateStore,
        metrics: &OperatorMetrics,
        is_final: bool,
    ) -> Result<()>;
}

enum ResultRows {
    State(StateReader),
    Changes(Box<ChangeTable>),
}

struct ResultReporter {
    rows: ResultRows,
    encoder: PartEncoder,
    /// The last part, and the number of input rows that it covers.
    last_part: Option<(u64, ResultPart)>,
    next_report_ms: i64,
    has_ended: bool,
    /// Whether even the final part is sent only while a user watches.
    needs_request: bool,
}

/// None unless `operator` reports the result of a sink. `lacks_earlier_rows`: the job had results before this start,
/// which the operator has not restored.
pub fn create_result_reporter(
    plan: &Plan,
    operator: &PlanOperator,
    lacks_earlier_rows: bool,
) -> Option<Box<dyn ReportResult>> {
    if !matches!(operator.kind, OperatorKind::Sink(_) | OperatorKind::GroupAggregate(_)) {
        return None;
    }

    let mut sink = operator;
    while !matches!(sink.kind, OperatorKind::Sink(_)) {
        sink = plan.operator(plan.outputs_of(sink.id).next()?.to)?;
    }
    let origin = ResultOrigin::find(plan, sink).filter(|origin| origin.reporter.id == operator.id)?;

    let gap = lacks_earlier_rows.then_some(ResultGap::Restored);
    let (_row_kind, fields) = sink.schema.fields.split_last()?;
    let rows = match &operator.kind {
        OperatorKind::Sink(sink) => ResultRows::Changes(Box::new(ChangeTable::new(fields, &sink.keys, gap)?)),
        _ => ResultRows::State(StateReader::new(&origin, gap).ok()?),
    };
    let encoder = PartEncoder::new(fields, plan.list_withheld_columns(sink.id));

    // Rows must not leave a lower tier unasked, because a plan from an older coordinator withholds no columns.
    let needs_request = plan.operators.iter().filter_map(|other| other.constraint.tier).any(|tier| tier != Tier::Cloud);
    Some(Box::new(ResultReporter {
        rows,
        encoder,
        last_part: None,
        next_report_ms: 0,
        has_ended: false,
        needs_request,
    }))
}

impl ResultReporter {
    fn build_part(
        &mut self,
        operator: Option<&mut Box<dyn StreamOperator>>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<ResultPart> {
        match &mut self.rows {
            ResultRows::Changes(table) => table.encode_rows(&mut self.encoder),
            ResultRows::State(reader) => {
                let aggregate = operator.expect("only an operator gets a state reader");
                reader.encode_rows(aggregate.as_mut(), store, &mut self.encoder)?;
            }
        }
        Ok(self.encoder.take_part())
    }
}

impl ReportResult for ResultReporter {
    fn record_sink_batch(&mut self, batch: &RecordBatch, metrics: &OperatorMetrics, now_ms: i64) {
        if let ResultRows::Changes(table) = &mut self.rows {
            table.apply_within_budget(batch, metrics.result.is_watched(), now_ms);
        }
    }

    fn publish_part(
        &mut self,
        operator: Option<&mut Box<dyn StreamOperator>>,
        store: &mut dyn KeyedStateStore,
        metrics: &OperatorMetrics,
        is_final: bool,
    ) -> Result<()> {
        let start_ms = steady_ms();
        let input_rows = metrics.get(Counter::RowsIn);
        if self.has_ended || (!is_final && start_ms < self.next_report_ms) {
            return Ok(());
        }

        let part = match self.last_part.take() {
            Some((covered_rows, part)) if covered_rows == input_rows => part,
            _ => self.build_part(operator, store)?,
        };
        metrics.result.publish_part(ResultPart { is_final, ..part.clone() }, is_final && !self.needs_request);
        self.last_part = Some((input_rows, part));
        self.has_ended = is_final;

        let end_ms = steady_ms();
        self.next_report_ms = end_ms + ((end_ms - start_ms) * PAUSE_FACTOR).clamp(REPORT_INTERVAL_MS, PAUSE_MS_MAX);
        Ok(())
    }
}
