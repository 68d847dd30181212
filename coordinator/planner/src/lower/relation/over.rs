//! Lowers `f(…) OVER (PARTITION BY … ORDER BY time …)`, which appends to each row the results over its preceding rows.
//!
//! An OVER window that is ordered by another column runs as a Top-N without a limit. A query's `ORDER BY ts` runs as an
//! OVER operator without functions.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator.

use super::aggregate_call::lower_aggregate_call;
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::FinalAnswer;
use super::{RelationLowering, convert_fields, expr};
use crate::functions::LIBRARY;
use crate::logical::time::{TimeAttributeKind, column_time_attribute, sort_time_attribute, unsupported_order_by_error};
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::expr::{AggregateFunction, Sort as SortExpr, WindowFunction};
use datafusion_expr::{Expr as DfExpr, Sort, Window, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition};
use ef_proto::expr::{ExprKind, LiteralValue};
use ef_proto::plan::{
    self, FrameUnit, FramedAggregate, LagCall, OperatorKind, Over, OverCall, OverFrame, SortColumn, TimeDomain, TopN,
};
use ef_proto::schema::{DataType, Field};

/// The name of a helper column that holds the computed argument of an OVER aggregate.
const ARGUMENT: &str = "argument";

/// The limit of a Top-N operator that keeps all rows.
pub const NO_ROW_LIMIT: u64 = u64::MAX;

/// The offset of LAG must be less than this.
const LAG_OFFSET_LIMIT: i64 = 1 << 20;

/// What the rows of an OVER window are ordered by.
enum OverOrder {
    /// A time attribute: each row's results are final.
    Time(TimeDomain),
    /// Another column: a new row updates the results of the rows after it.
    Value(SortColumn),
}

impl RelationLowering<'_> {
    pub fn lower_over_window(&mut self, window: &Window) -> Result<PendingRelation, PlannerError> {
        let calls: Vec<&WindowFunction> = window.window_expr.iter().filter_map(as_window_function).collect();
        let span = window.window_expr.first().map_or(SqlSpan::UNKNOWN, first_column_span);
        // A lone ROW_NUMBER() may be a Top-N, if a filter on its result follows.
        let is_filtered = std::mem::take(&mut self.feeds_filter);
        if let [call] = calls.as_slice()
            && call.fun.name() == "row_number"
        {
            return self.lower_row_number(window, is_filtered);
        }

        let Some(first_call) = calls.first() else {
            return Err(PlannerError::new("an OVER window without a function is not allowed", span));
        };
        let value_sort = find_non_time_sort_key(first_call, window);
        let mut input = if value_sort.is_some() {
            self.lower_plan(&window.input)?
        } else {
            self.lower_requiring_insert_only(&window.input, "an OVER window", span)?
        };
        input.stop_forwarding_late_row_columns();
        input.materialize(&mut self.graph)?;

        self.lower_over_calls(window, &calls, input, value_sort, span)
    }

    /// The calls share one PARTITION BY and ORDER BY. `value_sort` is None if they are ordered by time.
    fn lower_over_calls(
        &mut self,
        window: &Window,
        calls: &[&WindowFunction],
        mut input: PendingRelation,
        value_sort: Option<&SortExpr>,
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        let first_call = calls[0];
        let schema = window.input.schema();
        let mut projection = ProjectionBuilder::from_relation(&input);
        let order = match value_sort {
            Some(sort) => {
                let column = projection.get_or_add_column(expr::lower_expr(&sort.expr, schema)?, ARGUMENT);
                OverOrder::Value(SortColumn { column, descending: false, nulls_first: sort.nulls_first })
            }
            None => OverOrder::Time(require_ascending_time_order(first_call, window, &input, span)?),
        };

        let mut keys = Vec::new();
        for key in &first_call.params.partition_by {
            keys.push(projection.get_or_add_column(expr::lower_expr(key, schema)?, ARGUMENT));
        }

        let visible_count = input.columns.len();
        let result_fields = convert_fields(&window.schema).split_off(visible_count);
        let mut over_calls = Vec::with_capacity(calls.len());
        for (call, field) in calls.iter().zip(&result_fields) {
            over_calls.push(lower_over_call(call, field, &input, schema, &mut projection, span)?);
        }

        input.materialize_projection(projection, &mut self.graph)?;
        if matches!(order, OverOrder::Value(_)) {
            check_frames_are_unbounded(&over_calls, span)?;
        }

        let mut output = self.add_over_operator(&input, keys, order, over_calls, result_fields);
        // Hide the helper columns for keys and arguments, which lie between the input's columns and the results.
        let result_columns = input.base.len()..output.base.len();
        output.select_base_columns((0..visible_count).chain(result_columns));
        output.names = convert_fields(&window.schema);
        Ok(output)
    }

    fn add_over_operator(
        &mut self,
        input: &PendingRelation,
        keys: Vec<usize>,
        order: OverOrder,
        calls: Vec<OverCall>,
        result_fields: Vec<Field>,
    ) -> PendingRelation {
        let mut schema = input.base.clone();
        schema.fields.extend(result_fields);

        match order {
            OverOrder::Time(time) => {
                let over = Over { keys, time, calls, ttl_ms: self.settings.state_ttl_ms, ties: vec![], sorts: false };
                let port = self.graph.get_or_add_insert_only_node(
                    OperatorKind::Over(over),
                    vec![input.ports.clone()],
                    schema.clone(),
                );

                let mut output = PendingRelation::new_insert_only(vec![port], schema);
                output.inherit_time_attributes(input);
                output
            }
            OverOrder::Value(sort) => {
                let kind = OperatorKind::TopN(TopN {
                    keys,
                    order: vec![sort],
                    limit: NO_ROW_LIMIT,
                    retracting: input.is_changelog,
                    ttl_ms: self.state_ttl_ms(input),
                    calls,
                    ..TopN::default()
                });

                let port = self.graph.get_or_add_changelog_node(kind, vec![input.ports.clone()], schema.clone());
                PendingRelation::new_changelog(vec![port], schema)
            }
        }
    }

    /// Lowers `ORDER BY ts, …`: a row is emitted when the watermark reaches it. Rows of equal time are ordered by the
    /// other columns.
    pub fn lower_sort(&mut self, sort: &Sort) -> Result<PendingRelation, PlannerError> {
        let answer = std::mem::take(&mut self.final_answer);
        let order = sort_time_attribute(sort);
        if matches!(order, Some((_, TimeAttributeKind::Processing))) {
            // Rows already arrive in this order.
            return self.lower_plan(&sort.input);
        }

        let mut relation = self.lower_preferring_insert_only(&sort.input)?;
        let time_column = order
            .map(|(column, _)| column)
            .filter(|column| !relation.is_changelog && relation.column_time_role(*column).is_time_attribute());

        let final_from = if time_column.is_some() { FinalAnswer::Requested } else { FinalAnswer::IfSorted };
        if answer >= final_from && self.is_bounded(&relation) {
            return self.add_final_sort(relation, sort.input.schema(), &sort.expr, plan::Sort::default());
        }

        let time_column = time_column.ok_or_else(|| unsupported_order_by_error(self.order_span))?;
        relation.stop_forwarding_late_row_columns();

        let visible_count = relation.columns.len();
        let names = relation.names.clone();
        let mut projection = ProjectionBuilder::from_relation(&relation);
        let ties = lower_tie_break_columns(sort, &mut projection)?;

        if !ties.is_empty() {
            relation.apply_projection(projection.exprs, projection.names, &mut self.graph)?;
        }

        relation.materialize(&mut self.graph)?;
        self.add_time_sort(&mut relation, time_column, ties);
        relation.columns.truncate(visible_count);
        relation.names = names;
        Ok(relation)
    }

    /// Sorts the rows of a relation without a pending Calc by the event time in `column`.
    pub fn add_time_sort(&mut self, relation: &mut PendingRelation, column: usize, ties: Vec<SortColumn>) {
        let time = TimeDomain::Event { column };
        let over = Over { keys: vec![], time, calls: vec![], ttl_ms: None, ties, sorts: true };
        relation.ports = vec![self.graph.get_or_add_insert_only_node(
            OperatorKind::Over(over),
            vec![relation.ports.clone()],
            relation.base.clone(),
        )];
    }
}

/// The ORDER BY keys after the first, which is the time.
fn lower_tie_break_columns(sort: &Sort, projection: &mut ProjectionBuilder) -> Result<Vec<SortColumn>, PlannerError> {
    let mut ties = Vec::with_capacity(sort.expr.len() - 1);
    for key in &sort.expr[1..] {
        let column = projection.get_or_add_column(expr::lower_expr(&key.expr, sort.input.schema())?, ARGUMENT);
        ties.push(SortColumn { column, descending: !key.asc, nulls_first: key.nulls_first });
    }
    Ok(ties)
}

fn as_window_function(expr: &DfExpr) -> Option<&WindowFunction> {
    match expr {
        DfExpr::Alias(alias) => as_window_function(&alias.expr),
        DfExpr::WindowFunction(call) => Some(call),
        _ => None,
    }
}

/// ROW_NUMBER() as an OVER aggregate: the count of the rows up to the current one.
pub fn build_row_number_call() -> OverCall {
    let frame = OverFrame { unit: FrameUnit::Rows, preceding: None };
    let function = plan::AggregateFunction::Count;
    let arg_ty = DataType::Null;
    let ty = DataType::Int64;
    let aggregate = plan::AggregateCall { function, own: None, arg: None, arg_ty, filter: None, distinct: false, ty };
    OverCall::Framed(FramedAggregate { aggregate, frame })
}

/// The ORDER BY column if it is not a time attribute. As in Flink, it must be a single ascending column.
fn find_non_time_sort_key<'a>(call: &'a WindowFunction, window: &Window) -> Option<&'a SortExpr> {
    let [sort] = call.params.order_by.as_slice() else { return None };
    let DfExpr::Column(column) = &sort.expr else { return None };
    if !sort.asc {
        return None;
    }

    let index = window.input.schema().maybe_index_of_column(column)?;
    // Exclude timestamps: ordering by a timestamp that is not a time attribute suggests a missing or lost WATERMARK,
    // which must be reported as an error.
    let is_timestamp = matches!(window.input.schema().field(index).data_type(), arrow_schema::DataType::Timestamp(..));
    (!is_timestamp && column_time_attribute(&window.input, index).is_err()).then_some(sort)
}

/// The time attribute that the rows are ordered by.
fn require_ascending_time_order(
    call: &WindowFunction,
    window: &Window,
    relation: &PendingRelation,
    span: SqlSpan,
) -> Result<TimeDomain, PlannerError> {
    let hint = "accepted: OVER (PARTITION BY k ORDER BY ts) with the column of a WATERMARK, ascending; for a Top-N \
                in another order, ROW_NUMBER with a condition that limits the row number";
    find_ascending_time_order(call, window, relation)
        .map_err(|reason| PlannerError::new(format!("an OVER window {reason}"), span).hint(hint))
}

/// The error completes the sentence "an OVER window …".
pub fn find_ascending_time_order(
    call: &WindowFunction,
    window: &Window,
    relation: &PendingRelation,
) -> Result<TimeDomain, String> {
    let [sort] = call.params.order_by.as_slice() else { return Err("needs one column in ORDER BY".into()) };
    let DfExpr::Column(column) = &sort.expr else { return Err(format!("is ordered by `{}`", sort.expr)) };
    let Ok(index) = window.input.schema().index_of_column(column) else {
        return Err(format!("is ordered by `{}`", column.name));
    };

    if !sort.asc {
        return Err("is ordered from the last row to the first (DESC), but must be ascending".into());
    }

    match column_time_attribute(&window.input, index) {
        Ok(TimeAttributeKind::Processing) => Ok(TimeDomain::Processing),
        Ok(TimeAttributeKind::Event) if relation.column_time_role(index).is_time_attribute() => {
            Ok(TimeDomain::Event { column: index })
        }
        Ok(TimeAttributeKind::Event) => {
            Err(format!("is ordered by `{}`, which is not a time attribute here", column.name))
        }
        Err(reason) => Err(format!("is ordered by `{}`, which is not a time attribute: {reason}", column.name)),
    }
}

/// Converts the frame of an OVER window. A RANGE frame arrives as a GROUPS frame with bounds in milliseconds, because
/// the planner rewrote it that way for DataFusion.
fn lower_frame(call: &WindowFunction, span: SqlSpan) -> Result<OverFrame, PlannerError> {
    let frame = &call.params.window_frame;
    let unit = if frame.units == WindowFrameUnits::Rows { FrameUnit::Rows } else { FrameUnit::Range };
    let preceding = match &frame.start_bound {
        WindowFrameBound::Preceding(bound) if bound.is_null() => None,
        WindowFrameBound::Preceding(ScalarValue::UInt64(bound)) => *bound,
        _ => return Err(PlannerError::new("this frame of an OVER window is not supported", span)),
    };
    Ok(OverFrame { unit, preceding })
}

fn check_frames_are_unbounded(calls: &[OverCall], span: SqlSpan) -> Result<(), PlannerError> {
    if calls.iter().all(|call| matches!(call, OverCall::Framed(call) if call.frame.preceding.is_none())) {
        return Ok(());
    }

    let message = "an OVER window ordered by a column that is not a time attribute cannot have a bounded frame";
    Err(PlannerError::new(message, span).hint(
        "accepted: COUNT, SUM and others over UNBOUNDED PRECEDING; for bounded frames and LAG, ORDER BY the column \
         of a WATERMARK",
    ))
}

/// Adds the call's arguments to `projection`, which computes the operator's input.
fn lower_over_call(
    call: &WindowFunction,
    output_field: &Field,
    input: &PendingRelation,
    schema: &DFSchema,
    projection: &mut ProjectionBuilder,
    span: SqlSpan,
) -> Result<OverCall, PlannerError> {
    let aggregate_expr = match &call.fun {
        WindowFunctionDefinition::AggregateUDF(udf) => {
            let mut params = call.params.clone();
            // COUNT(*) has no argument.
            #[expect(deprecated)]
            params.args.retain(|arg| !matches!(arg, DfExpr::Wildcard { .. }));
            DfExpr::AggregateFunction(AggregateFunction::new_udf(
                udf.clone(),
                params.args,
                params.distinct,
                params.filter,
                vec![],
                params.null_treatment,
            ))
        }
        WindowFunctionDefinition::WindowUDF(udf) => match LIBRARY.aggregates.get(udf.name()) {
            Some(aggregate) => aggregate.call(call.params.args.clone()),
            None if udf.name() == "row_number" => return Ok(build_row_number_call()),
            None => return Ok(OverCall::Lag(lower_lag_call(call, schema, projection, span)?)),
        },
    };

    let lowered = lower_aggregate_call(&aggregate_expr, output_field, input, schema)
        .map_err(|error| error.with_fallback_span(span))?;
    // User-defined aggregates are not supported here.
    if lowered.function == plan::AggregateFunction::Own {
        let message = format!("{} over an OVER window is not supported", lowered.function.sql());
        return Err(PlannerError::new(message, span).hint(
            "accepted: COUNT, SUM, AVG, MIN, MAX, STDDEV_…, VAR_…, FIRST_VALUE, LAST_VALUE, LISTAGG, PERCENTILE, LAG",
        ));
    }

    let aggregate = lowered.into_plan_call(projection);
    Ok(OverCall::Framed(FramedAggregate { aggregate, frame: lower_frame(call, span)? }))
}

fn lower_lag_call(
    call: &WindowFunction,
    schema: &DFSchema,
    projection: &mut ProjectionBuilder,
    span: SqlSpan,
) -> Result<LagCall, PlannerError> {
    let usage_error = PlannerError::new("wrong arguments of LAG", span).hint("accepted: LAG(value [, 1 [, default]])");
    let mut args = call.params.args.iter().map(|arg| expr::lower_expr(arg, schema));

    let Some(value) = args.next().transpose()? else { return Err(usage_error) };
    let offset = match args.next().transpose()?.map(|offset| offset.kind) {
        None => 1,
        Some(ExprKind::Literal(LiteralValue::Int(offset))) if (0..LAG_OFFSET_LIMIT).contains(&offset) => offset as u64,
        Some(_) => return Err(usage_error),
    };
    let default = args
        .next()
        .transpose()?
        .map(|default| projection.get_or_add_column(expr::cast_to(default, &value.ty), ARGUMENT));
    Ok(LagCall { column: projection.get_or_add_column(value, ARGUMENT), offset, default })
}
