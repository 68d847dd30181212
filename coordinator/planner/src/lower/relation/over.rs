//! Lowers `f(…) OVER (PARTITION BY … ORDER BY time …)`, which appends to each row the results over its preceding rows.

use super::aggregate::{LoweredAggregateCall, call_of};
use super::rel::{PendingRelation, ProjectionBuilder};
use super::{RelationLowering, expr, fields, takes_no_changelog};
use crate::functions::LIBRARY;
use crate::logical::time::{TimeAttributeKind, attribute, no_order, order};
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::{AggregateFunction, Sort as SortExpr, WindowFunction};
use datafusion_expr::{Expr as DfExpr, Sort, Window, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition};
use ef_proto::expr::{ExprKind, LiteralValue};
use ef_proto::plan::{
    self, FrameUnit, FramedAggregate, LagCall, OperatorKind, Over, OverCall, OverFrame, SortColumn, TimeDomain, TopN,
};
use ef_proto::schema::DataType;

/// The name of a helper column that holds the computed argument of an OVER aggregate.
const ARGUMENT: &str = "argument";

impl RelationLowering<'_> {
    pub fn windows(&mut self, window: &Window) -> Result<PendingRelation, PlannerError> {
        let calls: Vec<&WindowFunction> = window.window_expr.iter().filter_map(function).collect();
        let span = window.window_expr.first().map_or(SqlSpan::UNKNOWN, span_of);
        let is_filtered = std::mem::take(&mut self.filtered);
        if let [call] = calls.as_slice()
            && call.fun.name() == "row_number"
        {
            return self.numbered(window, is_filtered);
        }

        let first =
            calls.first().ok_or_else(|| PlannerError::new("an OVER window without a function is not allowed", span))?;
        let value = value(first, window);
        let mut rel = if value.is_some() { self.plan(&window.input)? } else { self.rows(&window.input)? };
        if rel.changelog && value.is_none() {
            return Err(takes_no_changelog("an OVER window", span));
        }

        rel.carry = None;
        rel.make(&mut self.graph)?;
        let visible = rel.columns.len();
        let schema = window.input.schema();
        let mut columns = ProjectionBuilder::of(&rel);
        let order = match value {
            Some(sort) => {
                let column = columns.place(expr::lower(&sort.expr, schema)?, ARGUMENT);
                Ok(SortColumn { column, descending: false, nulls_first: sort.nulls_first })
            }
            None => Err(time(first, window, &rel, span)?),
        };

        let keys = first.params.partition_by.iter();
        let keys = keys
            .map(|key| Ok(columns.place(expr::lower(key, schema)?, ARGUMENT)))
            .collect::<Result<_, PlannerError>>()?;
        let names = fields(&window.schema).split_off(visible);
        let mut made = Vec::with_capacity(calls.len());

        for (call, name) in calls.iter().zip(&names) {
            let framed = match &call.fun {
                WindowFunctionDefinition::AggregateUDF(of) => {
                    let mut params = call.params.clone();
                    #[expect(deprecated)]
                    params.args.retain(|arg| !matches!(arg, DfExpr::Wildcard { .. }));
                    DfExpr::AggregateFunction(AggregateFunction::new_udf(
                        of.clone(),
                        params.args,
                        params.distinct,
                        params.filter,
                        vec![],
                        params.null_treatment,
                    ))
                }
                WindowFunctionDefinition::WindowUDF(of) if let Some(function) = LIBRARY.aggregates.get(of.name()) => {
                    function.call(call.params.args.clone())
                }
                WindowFunctionDefinition::WindowUDF(of) => {
                    made.push(if of.name() == "row_number" {
                        row_number()
                    } else {
                        OverCall::Lag(lag(call, schema, &mut columns, span)?)
                    });
                    continue;
                }
            };

            let found = call_of(&framed, name, &rel, schema).map_err(|error| error.or_at(span))?;
            let aggregate = aggregate(found, &mut columns, span)?;
            made.push(OverCall::Framed(FramedAggregate { aggregate, frame: frame(call, span)? }));
        }

        rel.project(columns.exprs, columns.names, &mut self.graph)?;
        rel.make(&mut self.graph)?;
        let mut base = rel.base.clone();
        base.fields.extend(names.iter().cloned());

        let results = rel.base.len()..base.len();
        let mut out = match order {
            Err(time) => {
                let ttl_ms = self.settings.state_ttl_ms;
                let over = Over { keys, time, calls: made, ttl_ms, ties: vec![], sorts: false };
                let port = self.graph.add(OperatorKind::Over(over), vec![rel.ports.clone()], base.clone(), false);
                let mut out = PendingRelation::of(vec![port], base, false);
                out.roles[..rel.roles.len()].copy_from_slice(&rel.roles);
                out.windowing = rel.windowing;
                out
            }
            Ok(order) => {
                let is_total =
                    |call: &OverCall| matches!(call, OverCall::Framed(call) if call.frame.preceding.is_none());
                if !made.iter().all(is_total) {
                    let message =
                        "an OVER window ordered by a column that is not a time attribute cannot have a bounded frame";
                    return Err(PlannerError::new(message, span).hint(
                        "accepted: COUNT, SUM and others over UNBOUNDED PRECEDING; for bounded frames and \
                         LAG, ORDER BY the column of a WATERMARK",
                    ));
                }

                let kind = OperatorKind::TopN(TopN {
                    keys,
                    order: vec![order],
                    limit: u64::MAX,
                    retracting: rel.changelog,
                    ttl_ms: self.ttl_ms(&rel),
                    calls: made,
                    ..TopN::default()
                });

                let port = self.graph.add(kind, vec![rel.ports.clone()], base.clone(), true);
                PendingRelation::of(vec![port], base, true)
            }
        };

        out.columns = (0..visible).chain(results).map(|at| out.base.column(at)).collect();
        out.names = fields(&window.schema);
        Ok(out)
    }

    /// Lowers `ORDER BY ts, …`: a row is emitted when the watermark reaches it. Rows of equal time are ordered by the
    /// other columns.
    pub fn sorted(&mut self, sort: &Sort) -> Result<PendingRelation, PlannerError> {
        let order = order(sort);
        let mut rel = match order {
            Some((_, TimeAttributeKind::Processing)) => self.plan(&sort.input)?,
            _ => self.rows(&sort.input)?,
        };
        let at = match order {
            Some((_, TimeAttributeKind::Processing)) => return Ok(rel),
            Some((at, TimeAttributeKind::Event)) if !rel.changelog && rel.role(at).is_time() => at,
            _ => return Err(no_order(sort.expr.first().map_or(SqlSpan::UNKNOWN, |by| span_of(&by.expr)))),
        };
        rel.carry = None;

        let visible = rel.columns.len();
        let names = rel.names.clone();
        let mut columns = ProjectionBuilder::of(&rel);
        let mut ties = Vec::with_capacity(sort.expr.len() - 1);
        for by in &sort.expr[1..] {
            let column = columns.place(expr::lower(&by.expr, sort.input.schema())?, ARGUMENT);
            ties.push(SortColumn { column, descending: !by.asc, nulls_first: by.nulls_first });
        }

        if !ties.is_empty() {
            rel.project(columns.exprs, columns.names, &mut self.graph)?;
        }

        rel.make(&mut self.graph)?;
        self.add_time_sort(&mut rel, at, ties);
        rel.columns.truncate(visible);
        rel.names = names;
        Ok(rel)
    }

    /// Sorts the rows of a relation without a pending Calc by the event time in `column`.
    pub fn add_time_sort(&mut self, rel: &mut PendingRelation, column: usize, ties: Vec<SortColumn>) {
        let time = TimeDomain::Event { column };
        let over = Over { keys: vec![], time, calls: vec![], ttl_ms: None, ties, sorts: true };
        rel.ports = vec![self.graph.add(OperatorKind::Over(over), vec![rel.ports.clone()], rel.base.clone(), false)];
    }
}

fn function(expr: &DfExpr) -> Option<&WindowFunction> {
    match expr {
        DfExpr::Alias(alias) => function(&alias.expr),
        DfExpr::WindowFunction(call) => Some(call),
        _ => None,
    }
}

/// ROW_NUMBER() as an OVER aggregate: the count of the rows up to the current one.
pub fn row_number() -> OverCall {
    let frame = OverFrame { unit: FrameUnit::Rows, preceding: None };
    let function = plan::AggregateFunction::Count;
    let arg_ty = DataType::Null;
    let ty = DataType::Int64;
    let aggregate = plan::AggregateCall { function, own: None, arg: None, arg_ty, filter: None, distinct: false, ty };
    OverCall::Framed(FramedAggregate { aggregate, frame })
}

/// The ORDER BY column if it is not a time attribute. As in Flink, it must be a single ascending column.
fn value<'a>(call: &'a WindowFunction, window: &Window) -> Option<&'a SortExpr> {
    let [sort] = call.params.order_by.as_slice() else { return None };
    let DfExpr::Column(column) = &sort.expr else { return None };
    let at = window.input.schema().maybe_index_of_column(column).filter(|_| sort.asc)?;
    // Exclude timestamps: ordering by a timestamp that is not a time attribute suggests a missing or lost WATERMARK,
    // which must be reported as an error.
    let is_time = matches!(window.input.schema().field(at).data_type(), arrow_schema::DataType::Timestamp(..));
    (!is_time && attribute(&window.input, at).is_err()).then_some(sort)
}

/// The time attribute that the rows are ordered by.
pub fn time(
    call: &WindowFunction,
    window: &Window,
    rel: &PendingRelation,
    span: SqlSpan,
) -> Result<TimeDomain, PlannerError> {
    let refuse = |why: String| {
        let hint = "accepted: OVER (PARTITION BY k ORDER BY ts) with the column of a WATERMARK, ascending; for a Top-N \
         in another order, ROW_NUMBER with a condition that limits the row number";
        Err(PlannerError::new(format!("an OVER window {why}"), span).hint(hint))
    };
    let [sort] = call.params.order_by.as_slice() else { return refuse("needs one column in ORDER BY".into()) };
    let DfExpr::Column(column) = &sort.expr else { return refuse(format!("is ordered by `{}`", sort.expr)) };
    let Ok(at) = window.input.schema().index_of_column(column) else {
        return refuse(format!("is ordered by `{}`", column.name));
    };

    if !sort.asc {
        return refuse("is ordered from the last row to the first (DESC), but must be ascending".into());
    }

    match attribute(&window.input, at) {
        Ok(TimeAttributeKind::Processing) => Ok(TimeDomain::Processing),
        Ok(TimeAttributeKind::Event) if rel.role(at).is_time() => Ok(TimeDomain::Event { column: at }),
        Ok(TimeAttributeKind::Event) => {
            refuse(format!("is ordered by `{}`, which is not a time attribute here", column.name))
        }
        Err(why) => refuse(format!("is ordered by `{}`, which is not a time attribute: {why}", column.name)),
    }
}

/// Converts the frame of an OVER window. A RANGE frame arrives as a GROUPS frame with bounds in milliseconds, because
/// the planner rewrote it that way for DataFusion.
fn frame(call: &WindowFunction, span: SqlSpan) -> Result<OverFrame, PlannerError> {
    let frame = &call.params.window_frame;
    let unit = if frame.units == WindowFrameUnits::Rows { FrameUnit::Rows } else { FrameUnit::Range };
    let preceding = match &frame.start_bound {
        WindowFrameBound::Preceding(bound) if bound.is_null() => None,
        WindowFrameBound::Preceding(ScalarValue::UInt64(bound)) => *bound,
        _ => return Err(PlannerError::new("this frame of an OVER window is not supported", span)),
    };
    Ok(OverFrame { unit, preceding })
}

fn aggregate(
    call: LoweredAggregateCall,
    columns: &mut ProjectionBuilder,
    span: SqlSpan,
) -> Result<plan::AggregateCall, PlannerError> {
    let LoweredAggregateCall { function, own, arg, filter, distinct, out } = call;
    if function == plan::AggregateFunction::Own {
        let message = format!("{} over an OVER window is not supported", function.sql());
        return Err(PlannerError::new(message, span).hint(
            "accepted: COUNT, SUM, AVG, MIN, MAX, STDDEV_…, VAR_…, FIRST_VALUE, LAST_VALUE, LISTAGG, PERCENTILE, LAG",
        ));
    }
    let arg_ty = arg.as_ref().map_or(DataType::Null, |arg| arg.ty.clone());
    let arg = arg.map(|arg| columns.place(arg, ARGUMENT));
    let filter = filter.map(|filter| columns.place(filter, ARGUMENT));
    Ok(plan::AggregateCall { function, own, arg, arg_ty, filter, distinct, ty: out.ty })
}

fn lag(
    call: &WindowFunction,
    schema: &datafusion_common::DFSchema,
    columns: &mut ProjectionBuilder,
    span: SqlSpan,
) -> Result<LagCall, PlannerError> {
    let usage = || PlannerError::new("wrong arguments of LAG", span).hint("accepted: LAG(value [, 1 [, default]])");
    let mut args = call.params.args.iter().map(|arg| expr::lower(arg, schema));
    let value = args.next().ok_or_else(usage)??;
    let offset = match args.next().transpose()?.map(|offset| offset.kind) {
        None => 1,
        Some(ExprKind::Literal(LiteralValue::Int(offset))) if (0..1 << 20).contains(&offset) => offset as u64,
        Some(_) => return Err(usage()),
    };
    let default = args.next().transpose()?.map(|default| columns.place(expr::to_type(default, &value.ty), ARGUMENT));
    Ok(LagCall { column: columns.place(value, ARGUMENT), offset, default })
}
