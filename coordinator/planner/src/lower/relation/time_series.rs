//! Lowers a GROUP BY with time-series aggregates: the operator [`Figures`] computes their partial values, a regular
//! aggregate downstream sums these, and a projection computes each result from its sums.

mod grouping;

use super::aggregate::{LoweredAggregateCall, call_of, condition, fits_session};
use super::expr::{self, to_type};
use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, fields, takes_no_changelog};
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::time_series::time_series_call;
use crate::lower::graph::columns::{below, column_of};
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::Aggregate as DfAggregate;
use datafusion_expr::expr::AggregateFunctionParams;
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{
    AggregateFunction, Figures, OperatorKind, TimeDomain, TimeSeriesCall, TimeSeriesFunction, TimeSeriesPart,
};
use ef_proto::schema::{DataType, Field, Schema};

/// A call of a time-series aggregate function, with its value and time translated to expressions over the upstream
/// operator's columns.
struct LoweredTimeSeriesCall {
    spec: TimeSeriesCall,
    value: Expr,
    time: Expr,
    span: SqlSpan,
}

impl RelationLowering<'_> {
    /// Lowers a GROUP BY with time-series aggregates. `keys` are expressions over the upstream operator's columns. The output
    /// has the keys, then the aggregate results.
    pub fn figures(
        &mut self,
        rel: PendingRelation,
        keys: Vec<(Expr, Field)>,
        group: &DfAggregate,
    ) -> Result<PendingRelation, PlannerError> {
        let schema = group.input.schema();
        let out = fields(&group.schema);
        let first = keys.len();
        let mut wanted = Vec::new();
        let mut calls = Vec::new();
        for (call, name) in group.aggr_expr.iter().zip(&out[first..]) {
            match time_series_call(call) {
                Some((spec, params)) => wanted.push(wanted_of(spec, params, &rel, schema)?),
                None => calls.push(call_of(call, name, &rel, schema)?),
            }
        }

        check(&rel, &keys, &calls, &wanted)?;
        if since(PlannerEdition::Third) {
            let is_bound = |key: &Expr| !below(key, rel.delivered());
            let series: Vec<&(Expr, Field)> = keys.iter().filter(|(key, _)| !is_bound(key)).collect();
            wanted.iter().try_for_each(|call| grouping::check(&self.graph, &rel.ports, &series, call))?;
        }

        let mut next_sum = first + calls.len();
        let (parts, keys, calls) = self.parts(rel, keys, calls, &wanted)?;
        let mut sums = self.grouped(parts, keys, calls)?;
        let column = |at: usize| Expr::column(at, sums.columns[at].ty.clone());
        let mut results: Vec<Expr> = (0..first).map(column).collect();
        let mut next_call = first;

        for call in &group.aggr_expr {
            let (next, count) = match time_series_call(call) {
                Some((spec, _)) => (&mut next_sum, spec.measure.parts().len()),
                None => (&mut next_call, 1),
            };
            results.push(result((*next..*next + count).map(column).collect()));
            *next += count;
        }

        sums.project(results, out, &mut self.graph)?;
        Ok(sums)
    }

    /// Adds the operator that computes the per-row partial values of time-series aggregates. Returns its output, and
    /// the grouping keys and aggregate calls rewritten to read it, with a SUM call appended for each partial value.
    fn parts(
        &mut self,
        rel: PendingRelation,
        mut keys: Vec<(Expr, Field)>,
        mut calls: Vec<LoweredAggregateCall>,
        wanted: &[LoweredTimeSeriesCall],
    ) -> Result<(PendingRelation, Vec<(Expr, Field)>, Vec<LoweredAggregateCall>), PlannerError> {
        let delivered = rel.delivered();
        let assign = rel.assign.clone();
        let windowing = rel.windowing.clone();
        let bounds = rel.base.fields[delivered..].to_vec();
        let hinted_ms = rel.ttl_ms;
        let ttl_ms = self.ttl_ms(&rel);
        let mut inputs: Vec<(Expr, Field)> = keys.iter().filter(|(key, _)| below(key, delivered)).cloned().collect();
        let count = inputs.len();
        let named = |expr: &Expr, name: &str| (expr.clone(), Field::new(name, expr.ty.clone(), true));
        inputs.push(named(&wanted[0].time, "time"));
        inputs.extend(wanted.iter().map(|wanted| named(&wanted.value, "value")));
        inputs.extend(
            calls.iter().flat_map(|call| call.arg.iter().chain(&call.filter)).map(|arg| named(arg, "argument")),
        );
        let made = rel.make_columns(&inputs, &mut self.graph)?;
        let mut key_columns = made.at[..count].to_vec();
        let time = made.at[count];
        key_columns.sort_unstable();
        key_columns.dedup();
        let figures = wanted.iter().zip(&made.at[count + 1..]);
        let figures = figures.map(|(wanted, value)| TimeSeriesCall { value: *value, ..wanted.spec.clone() }).collect();
        let window = assign.as_ref().map(|assign| assign.window.clone());
        let has_slices = window.as_ref().is_some_and(|window| window.grid().is_some());
        let passes = !has_slices || !calls.is_empty() || made.carry.is_some();
        let zone = assign.as_ref().and_then(|assign| assign.zone.clone());

        let mut columns: Vec<Field> =
            made.schema.fields.iter().map(|field| Field { nullable: true, ..field.clone() }).collect();
        let is_row = Expr::column(columns.len(), DataType::Boolean);
        columns.push(Field::new("is_row", DataType::Boolean, true));
        let moved = |expr: &Expr| {
            let at = inputs.iter().position(|(input, _)| input == expr).expect("it is among the inputs");
            Expr::column(made.at[at], expr.ty.clone())
        };
        for call in &mut calls {
            call.arg = call.arg.as_ref().map(moved);
            call.filter = Some(call.filter.as_ref().map_or(is_row.clone(), |filter| is_row.clone().and(moved(filter))));
        }
        for (measure, part) in
            wanted.iter().flat_map(|w| w.spec.measure.parts().iter().map(|part| (w.spec.measure, part)))
        {
            let function = match part {
                // A time-series aggregate falls back to the raw value only if all rows of a window have the same time,
                // so only one window slice holds it. MAX then selects it and, unlike LAST_VALUE, can run in two phases.
                TimeSeriesPart::Value if has_slices => AggregateFunction::Max,
                TimeSeriesPart::Value => AggregateFunction::LastValue,
                TimeSeriesPart::Amount | TimeSeriesPart::Time => AggregateFunction::Sum,
            };

            let out = Field::new(
                format!("{}.{}", measure.sql(), format!("{part:?}").to_lowercase()),
                DataType::Float64,
                true,
            );
            let arg = Some(Expr::column(columns.len(), DataType::Float64));
            columns.push(out.clone());
            calls.push(LoweredAggregateCall { function, own: None, arg, filter: None, distinct: false, out });
        }
        let width = columns.len();
        for (key, _) in &mut keys {
            *key =
                if below(key, delivered) { moved(key) } else { key.clone().map_columns(&|at| at + width - delivered) };
        }
        let operator = Figures { keys: key_columns.clone(), time, window, zone, figures, passes, ttl_ms };
        let port =
            self.graph.add(OperatorKind::Figures(operator), vec![made.ports], Schema::new(columns.clone()), false);
        let mut parts = PendingRelation::of(vec![port], Schema::new([columns, bounds].concat()), false);
        (parts.carry, parts.ttl_ms) = (made.carry, hinted_ms);
        if let Some(assign) = assign {
            parts.roles[width..].copy_from_slice(&[
                ColumnTimeRole::Start,
                ColumnTimeRole::End,
                ColumnTimeRole::WindowTime,
            ]);

            let time = TimeDomain::Event { column: time };
            parts.assign = Some(PendingWindowAssign {
                time,
                partition_by: key_columns,
                input_filter: None,
                shared: vec![],
                ..assign
            });
            parts.windowing = windowing;
        }
        Ok((parts, keys, calls))
    }
}

fn wanted_of(
    spec: TimeSeriesCall,
    params: &AggregateFunctionParams,
    rel: &PendingRelation,
    schema: &DFSchema,
) -> Result<LoweredTimeSeriesCall, PlannerError> {
    let name = spec.measure.sql();
    let span = span_of(&params.args[1]);
    let value = rel.over_base(expr::lower(&params.args[0], schema)?);
    let (fits, accepted) = match spec.measure {
        TimeSeriesFunction::InState => (value.ty == DataType::Boolean, "a condition"),
        TimeSeriesFunction::Changes => {
            (!value.ty.is_nested() && value.ty != DataType::Null, "a number, string, boolean, date or time")
        }
        _ => (value.ty.is_numeric(), "a number"),
    };

    if !fits {
        return Err(PlannerError::new(
            format!("{name} takes {accepted}, found ({})", value.ty),
            span_of(&params.args[0]),
        ));
    }

    let mut value = match spec.measure {
        TimeSeriesFunction::Changes => value,
        TimeSeriesFunction::InState => to_type(value.cast(DataType::Int32), &DataType::Float64),
        _ => to_type(value, &DataType::Float64),
    };
    if let Some(filter) = params.filter.as_deref() {
        value = Expr::case(vec![(condition(filter, rel, schema)?, value.clone())], None, value.ty);
    }
    Ok(LoweredTimeSeriesCall { spec, value, time: rel.over_base(expr::lower(&params.args[1], schema)?), span })
}

/// Rejects time-series aggregates whose input cannot be ordered by event time, or cannot be divided among the windows.
fn check(
    rel: &PendingRelation,
    keys: &[(Expr, Field)],
    calls: &[LoweredAggregateCall],
    wanted: &[LoweredTimeSeriesCall],
) -> Result<(), PlannerError> {
    let name = wanted[0].spec.measure.sql();
    let span = wanted[0].span;
    if rel.changelog {
        return Err(takes_no_changelog(name, span));
    }

    let groups_by = |role: ColumnTimeRole| keys.iter().any(|(key, _)| rel.role_of(key) == role);
    let is_windowed = groups_by(ColumnTimeRole::Start) && groups_by(ColumnTimeRole::End);
    let plain: Vec<(Expr, Field)> = keys.iter().filter(|(key, _)| below(key, rel.delivered())).cloned().collect();
    let computed = keys.iter().map(|(key, _)| key).filter(|key| column_of(key).is_none());
    let args = calls.iter().flat_map(|call| call.arg.iter().chain(&call.filter));
    let mut read = computed.chain(args).chain(wanted.iter().map(|wanted| &wanted.value)).chain(&rel.filter);
    let fits = match &rel.assign {
        Some(assign) => is_windowed && fits_session(assign, &plain) && read.all(|expr| below(expr, rel.delivered())),
        None => !is_windowed,
    };
    if !fits {
        let hint = "accepted: GROUP BY window_start, window_end and keys directly over the window function; for a \
         SESSION, the keys of its PARTITION BY. Joins and conditions belong in the table that the window \
         function reads";
        return Err(PlannerError::new(format!("{name} over these windows is not supported"), span).hint(hint));
    }

    let is_time = |time: &Expr| match &rel.assign {
        Some(assign) => column_of(time).is_some_and(|column| assign.time == TimeDomain::Event { column }),
        None => rel.role_of(time).is_time() && *time == wanted[0].time,
    };

    match wanted.iter().find(|wanted| !is_time(&wanted.time)) {
        None => Ok(()),
        Some(LoweredTimeSeriesCall { spec, span, .. }) => {
            let message = format!("{}: its second argument is not the event time column", spec.measure.sql());
            Err(PlannerError::new(message, *span)
                .hint("accepted: the column named in both WATERMARK FOR and the window's DESCRIPTOR"))
        }
    }
}

/// The result of a time-series aggregate from the sums of its partial values, given in the order of
/// [`TimeSeriesFunction::parts`].
fn result(sums: Vec<Expr>) -> Expr {
    let [amount, time, value @ ..] = sums.as_slice() else { return sums[0].clone() };
    let zero = Expr::literal(LiteralValue::Float(0.0), DataType::Float64);
    let has_passed = Expr::binary(BinaryOp::Gt, time.clone(), zero, DataType::Boolean);
    let quotient = Expr::binary(BinaryOp::Div, amount.clone(), time.clone(), DataType::Float64);
    Expr::case(vec![(has_passed, quotient)], value.first().cloned(), DataType::Float64)
}
