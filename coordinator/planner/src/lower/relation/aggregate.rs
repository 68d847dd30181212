//! Lowers GROUP BY and SELECT DISTINCT. Grouping by both window bounds gives an append-only window aggregate; anything
//! else gives a changelog.

use super::expr::{self, is_non_null_literal, to_type};
use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::{ColumnTimeRole, RelationWindowing, UpdatingWindow};
use super::{RelationLowering, fields, takes_no_changelog};
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::time_series::time_series_call;
use crate::logical::nodes::WINDOW_COLUMNS;
use crate::logical::udf;
use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::{below, column_of};
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::expr::AggregateFunctionParams;
use datafusion_expr::{Aggregate as DfAggregate, Expr as DfExpr};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::function::marks::ONCE;
use ef_proto::function::module::{REMOVE, shown};
use ef_proto::plan::{
    AggregateCall, AggregateFunction, AggregationPhase, GroupAggregate, OperatorKind, TimeDomain, WindowAggregate,
    WindowKind, bound_types,
};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;

/// A call of an aggregate function, with its argument and FILTER translated to expressions over the upstream operator's columns.
pub struct LoweredAggregateCall {
    pub function: AggregateFunction,
    /// The user-defined aggregate that is called, if any; see [`AggregateCall::own`].
    pub own: Option<String>,
    pub arg: Option<Expr>,
    pub filter: Option<Expr>,
    pub distinct: bool,
    pub out: Field,
}

impl RelationLowering<'_> {
    pub fn aggregate(&mut self, aggregate: &DfAggregate) -> Result<PendingRelation, PlannerError> {
        let has_time_series = aggregate.aggr_expr.iter().any(|call| time_series_call(call).is_some());
        self.updating_window = if has_time_series { UpdatingWindow::Refused } else { UpdatingWindow::Accepted };
        let mut rel = self.plan(&aggregate.input)?;
        let has_updating_window = std::mem::take(&mut self.updating_window) == UpdatingWindow::Found;

        let schema = aggregate.input.schema();
        let out = fields(&aggregate.schema);
        if let Some(set) = aggregate.group_expr.iter().find(|expr| matches!(expr, DfExpr::GroupingSet(_))) {
            return Err(PlannerError::new("GROUPING SETS, CUBE and ROLLUP are not supported", span_of(set))
                .hint("accepted: GROUP BY with columns and expressions"));
        }
        // With a time-series aggregate, do not precompute expensive columns in a Calc. That would also create a
        // separate operator for the window TVF, but these aggregates must assign rows to windows themselves.
        if has_time_series {
            rel.plain(&mut self.graph)?
        } else {
            self.settle(&mut rel, aggregate, schema)?
        }
        let mut keys = Vec::with_capacity(aggregate.group_expr.len());
        for (key, name) in aggregate.group_expr.iter().zip(&out) {
            keys.push((rel.over_base(expr::lower(key, schema)?), name.clone()));
        }
        if has_time_series {
            return self.figures(rel, keys, aggregate);
        }
        let mut calls = Vec::with_capacity(aggregate.aggr_expr.len());
        for (call, name) in aggregate.aggr_expr.iter().zip(&out[keys.len()..]) {
            calls.push(call_of(call, name, &rel, schema)?);
        }
        if has_updating_window {
            let has_key = |role| keys.iter().any(|(key, _)| rel.role_of(key) == role);
            check_updating_window(has_key(ColumnTimeRole::Start) && has_key(ColumnTimeRole::End), &calls)?;
        }
        let place = aggregate.group_expr.iter().map(span_of).find(SqlSpan::is_known);
        self.grouped(rel, keys, calls).map_err(|error| error.or_at(place.unwrap_or(SqlSpan::UNKNOWN)))
    }

    /// Materializes costly columns that several grouping keys or aggregate arguments use. Otherwise each use would
    /// inline the column's expression and compute it again.
    fn settle(
        &mut self,
        rel: &mut PendingRelation,
        aggregate: &DfAggregate,
        schema: &DFSchema,
    ) -> Result<(), PlannerError> {
        let mut uses = vec![0; rel.columns.len()];
        for expr in aggregate.group_expr.iter().chain(&aggregate.aggr_expr) {
            for (column, count) in expr.column_refs_counts() {
                if let Some(index) = schema.maybe_index_of_column(column) {
                    uses[index] += count;
                }
            }
        }
        if !uses.iter().zip(&rel.columns).any(|(uses, column)| *uses > 1 && !expr::is_cheap(column)) {
            return Ok(());
        }

        let has_key = |role| {
            let columns = aggregate.group_expr.iter().filter_map(DfExpr::try_as_col);
            columns.filter_map(|column| schema.maybe_index_of_column(column)).any(|index| rel.role(index) == role)
        };
        let groups_by_window = has_key(ColumnTimeRole::Start) && has_key(ColumnTimeRole::End);
        if groups_by_window && rel.can_compute_before_slicing() && since(PlannerEdition::Fourth) {
            rel.share();
            return Ok(());
        }
        rel.make_costly(&mut self.graph)
    }

    /// Adds an aggregate operator. `keys` are expressions over the upstream operator's columns. The output has the keys, then
    /// the aggregate results.
    pub fn grouped(
        &mut self,
        rel: PendingRelation,
        keys: Vec<(Expr, Field)>,
        calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        let role = |role: ColumnTimeRole| keys.iter().any(|(key, _)| rel.role_of(key) == role);
        match (&rel.windowing, role(ColumnTimeRole::Start) && role(ColumnTimeRole::End)) {
            (Some(windowing), true) => {
                let windowing = windowing.clone();
                self.window_aggregate(rel, windowing, keys, calls)
            }
            _ => self.group_aggregate(rel, keys, calls),
        }
    }

    fn window_aggregate(
        &mut self,
        mut rel: PendingRelation,
        windowing: RelationWindowing,
        keys: Vec<(Expr, Field)>,
        calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        if rel.changelog {
            return Err(takes_no_changelog("a window aggregate", SqlSpan::UNKNOWN));
        }
        // Separate the window columns in the GROUP BY from the other keys, which keep their order in the output.
        let window_role = |rel: &PendingRelation, key: &Expr| {
            Some(rel.role_of(key))
                .filter(|role| matches!(role, ColumnTimeRole::Start | ColumnTimeRole::End | ColumnTimeRole::WindowTime))
        };
        let roles: Vec<Option<ColumnTimeRole>> = keys.iter().map(|(key, _)| window_role(&rel, key)).collect();
        let plain: Vec<(Expr, Field)> =
            keys.iter().zip(&roles).filter(|(_, role)| role.is_none()).map(|(key, _)| key.clone()).collect();
        let mut plain = distinct_keys(plain);
        let start = rel.with_role(ColumnTimeRole::Start).expect("a key has this role");
        let end = rel.with_role(ColumnTimeRole::End).expect("a key has this role");
        let zone = windowing.zone.clone();
        let ltz = zone.is_some() || matches!(rel.base.fields[start].ty, DataType::TimestampLtz(_));

        let delivered = rel.delivered();
        let untouched = |expr: &Expr| below(expr, delivered);
        let over_input = plain.keys.iter().all(|(key, _)| untouched(key))
            && calls.iter().flat_map(|call| call.arg.iter().chain(&call.filter)).all(untouched)
            && rel.filter.iter().all(untouched);
        let takes_over = rel.assign.clone().filter(|assign| over_input && fits_session(assign, &plain.keys));
        let mut inputs: Vec<(Expr, Field)> = plain.keys.clone();
        let column = |rel: &PendingRelation, index: usize| (rel.base.column(index), rel.base.fields[index].clone());
        // The aggregate's input columns are the grouping keys, then the window's columns, then the arguments of the
        // aggregate calls.
        let first_window = inputs.len();
        let mut calls = calls;
        if let Some(assign) = &takes_over {
            if let TimeDomain::Event { column: time } = assign.time {
                inputs.push(column(&rel, time));
            }
        } else {
            if rel.assign.is_some() {
                // The window TVF gets its own operator, which renumbers the columns. Rewrite the grouping keys and the
                // aggregates' arguments and filters to read that operator's output.
                calls = rel.rebase(&mut plain.keys, calls, [start, end], &mut self.graph)?;
                inputs.clone_from(&plain.keys);
            }
            let start = rel.with_role(ColumnTimeRole::Start).expect("the assignment made it");
            let end = rel.with_role(ColumnTimeRole::End).expect("the assignment made it");
            inputs.extend([column(&rel, start), column(&rel, end)]);
        }
        let first_call = inputs.len();
        push_calls(&mut inputs, &calls);
        let carried = rel.carry.is_some();
        let made = rel.make_columns(&inputs, &mut self.graph)?;
        let (window, time) = match takes_over {
            Some(assign) => {
                let time = match assign.time {
                    TimeDomain::Event { .. } => TimeDomain::Event { column: made.at[first_window] },
                    TimeDomain::Processing => TimeDomain::Processing,
                };
                (assign.window, time)
            }
            None => {
                let start = made.at[first_window];
                let end = made.at[first_window + 1];
                let time =
                    if windowing.processing { TimeDomain::Processing } else { TimeDomain::Event { column: end } };
                (WindowKind::Attached { start, end }, time)
            }
        };
        let key_columns: Vec<usize> = made.at[..plain.keys.len()].to_vec();
        let aggregates = aggregates(&calls, &made.at[first_call..]);
        let mut schema: Vec<Field> = plain.keys.iter().map(|(key, name)| named(name, key)).collect();
        schema.extend(calls.iter().map(|call| call.out.clone()));
        let types = bound_types(ltz, zone.is_some());
        schema.extend(WINDOW_COLUMNS.iter().zip(types).map(|(name, ty)| Field::new(*name, ty, false)));
        let schema = Schema::new(schema);
        let kind = OperatorKind::WindowAggregate(WindowAggregate {
            window,
            time,
            ltz,
            zone,
            keys: key_columns,
            aggregates,
            phase: AggregationPhase::Single,
            late_output: carried,
        });
        let port = self.graph.add(kind, vec![made.ports], schema.clone(), false);
        if let Some(carry) = made.carry {
            self.sides.late(port.node, carry, made.schema);
        }
        let first = schema.len() - 3;
        let mut out = PendingRelation::of(vec![port], schema, false);
        out.roles[first..].copy_from_slice(&[ColumnTimeRole::Start, ColumnTimeRole::End, ColumnTimeRole::WindowTime]);
        out.windowing = Some(windowing);
        let mut next_plain = plain.position.iter();
        let mut columns: Vec<usize> = Vec::with_capacity(keys.len() + calls.len());
        for role in &roles {
            columns.push(match role {
                Some(ColumnTimeRole::Start) => first,
                Some(ColumnTimeRole::End) => first + 1,
                Some(_) => first + 2,
                None => *next_plain.next().expect("one position a plain key"),
            });
        }
        columns.extend((0..calls.len()).map(|i| plain.keys.len() + i));
        out.columns = columns.into_iter().map(|i| out.base.column(i)).collect();
        out.names = keys.into_iter().map(|(_, name)| name).chain(calls.into_iter().map(|call| call.out)).collect();
        Ok(out)
    }

    fn group_aggregate(
        &mut self,
        mut rel: PendingRelation,
        keys: Vec<(Expr, Field)>,
        mut calls: Vec<LoweredAggregateCall>,
    ) -> Result<PendingRelation, PlannerError> {
        let mut plain = distinct_keys(keys.clone());
        if rel.assign.is_some() {
            calls = rel.rebase(&mut plain.keys, calls, [], &mut self.graph)?;
        }

        let retracting = rel.changelog;
        // Only window aggregates have late rows, so drop the source columns that were carried along for the
        // `'late.table'` output.
        rel.carry = None;

        let mut inputs = plain.keys.clone();
        push_calls(&mut inputs, &calls);
        let ttl_ms = self.ttl_ms(&rel);
        let made = rel.make_columns(&inputs, &mut self.graph)?;
        let mut schema: Vec<Field> = plain.keys.iter().map(|(key, name)| named(name, key)).collect();
        schema.extend(calls.iter().map(|call| call.out.clone()));

        let schema = Schema::new(schema);
        let kind = OperatorKind::GroupAggregate(GroupAggregate {
            keys: made.at[..plain.keys.len()].to_vec(),
            aggregates: aggregates(&calls, &made.at[plain.keys.len()..]),
            retracting,
            ttl_ms,
        });

        let port = self.graph.add(kind, vec![made.ports], schema.clone(), true);
        let mut out = PendingRelation::of(vec![port], schema, true);
        let columns = plain.position.iter().copied().chain((0..calls.len()).map(|i| plain.keys.len() + i));
        out.columns = columns.map(|i| out.base.column(i)).collect();
        out.names = keys.into_iter().map(|(_, name)| name).chain(calls.into_iter().map(|call| call.out)).collect();
        Ok(out)
    }
}

impl PendingRelation {
    /// Creates the operator for the pending window TVF, and rewrites the grouping keys and the aggregate calls'
    /// arguments and filters to read that operator's output. The input columns in `keep` are preserved too.
    fn rebase<const N: usize>(
        &mut self,
        keys: &mut [(Expr, Field)],
        mut calls: Vec<LoweredAggregateCall>,
        keep: [usize; N],
        graph: &mut OperatorGraph,
    ) -> Result<Vec<LoweredAggregateCall>, PlannerError> {
        let mut slots: Vec<&mut Expr> = keys.iter_mut().map(|(key, _)| key).collect();
        for call in &mut calls {
            slots.extend(call.arg.as_mut());
            slots.extend(call.filter.as_mut());
        }

        let mut columns: Vec<Expr> = slots.iter().map(|slot| (**slot).clone()).collect();
        columns.extend(keep.map(|index| self.base.column(index)));
        self.names = columns
            .iter()
            .enumerate()
            .map(|(i, column)| match column.kind {
                ExprKind::Column(index) => self.base.fields[index].clone(),
                _ => Field::new(format!("expr{i}"), column.ty.clone(), true),
            })
            .collect();

        self.columns = columns;
        self.make(graph)?;
        for (slot, column) in slots.into_iter().zip(&self.columns) {
            *slot = column.clone();
        }
        Ok(calls)
    }
}

/// The keys of a GROUP BY without duplicates, and the position of each original key among them.
struct DistinctKeys {
    keys: Vec<(Expr, Field)>,
    position: Vec<usize>,
}

fn distinct_keys(given: Vec<(Expr, Field)>) -> DistinctKeys {
    let mut keys: Vec<(Expr, Field)> = Vec::with_capacity(given.len());
    let mut position = Vec::with_capacity(given.len());
    for key in given {
        let found = keys.iter().position(|(expr, _)| *expr == key.0);
        position.push(found.unwrap_or_else(|| {
            keys.push(key);
            keys.len() - 1
        }));
    }
    DistinctKeys { keys, position }
}

fn named(name: &Field, expr: &Expr) -> Field {
    Field::new(&name.name, expr.ty.clone(), name.nullable)
}

pub fn push_calls(inputs: &mut Vec<(Expr, Field)>, calls: &[LoweredAggregateCall]) {
    for call in calls {
        if let Some(arg) = &call.arg {
            inputs.push((arg.clone(), Field::new(format!("arg of {}", call.out.name), arg.ty.clone(), true)));
        }
        if let Some(filter) = &call.filter {
            let name = format!("filter of {}", call.out.name);
            inputs.push((filter.clone(), Field::new(name, DataType::Boolean, true)));
        }
    }
}

/// Builds the plan's aggregate calls. `at` holds the column positions of their arguments and filters, in the order in
/// which [`push_calls`] added them.
pub fn aggregates(calls: &[LoweredAggregateCall], at: &[usize]) -> Vec<AggregateCall> {
    let mut at = at.iter().copied();
    let one = |call: &LoweredAggregateCall| AggregateCall {
        function: call.function,
        own: call.own.clone(),
        arg: call.arg.as_ref().and_then(|_| at.next()),
        arg_ty: call.arg.as_ref().map_or(DataType::Null, |arg| arg.ty.clone()),
        filter: call.filter.as_ref().and_then(|_| at.next()),
        distinct: call.distinct,
        ty: call.out.ty.clone(),
    };
    calls.iter().map(one).collect()
}

/// Whether the grouping keys fit the window: session windows must be grouped by exactly their PARTITION BY keys.
pub fn fits_session(assign: &PendingWindowAssign, keys: &[(Expr, Field)]) -> bool {
    let grouped: Option<BTreeSet<usize>> = keys.iter().map(|(key, _)| column_of(key)).collect();
    !matches!(assign.window, WindowKind::Session { .. })
        || grouped == Some(assign.partition_by.iter().copied().collect())
}

pub fn call_of(
    call: &DfExpr,
    name: &Field,
    rel: &PendingRelation,
    schema: &DFSchema,
) -> Result<LoweredAggregateCall, PlannerError> {
    let (call, span) = match call {
        DfExpr::Alias(alias) => (alias.expr.as_ref(), span_of(call)),
        other => (other, span_of(call)),
    };
    let DfExpr::AggregateFunction(call) = call else {
        return Err(PlannerError::new(format!("`{call}` is not an aggregate function"), span));
    };

    let fail = |message: String| PlannerError::new(message, span);
    let params = &call.params;
    if let Some(own) = udf::of_aggregate(&call.func) {
        return own_call(own, params, name, rel, schema, span);
    }

    let name_in_sql = call.func.name().to_uppercase();
    let Some(function) = AggregateFunction::by_sql(&name_in_sql) else {
        let known: Vec<&str> =
            AggregateFunction::ALL.iter().filter_map(|function| function.sql_names().first()).copied().collect();
        return Err(fail(format!("aggregate function {name_in_sql} is not supported"))
            .hint(format!("accepted: {}, LISTAGG, PERCENTILE, JSON_ARRAYAGG, JSON_OBJECTAGG", known.join(", "))));
    };

    let sql = function.sql();
    if !params.order_by.is_empty() {
        return Err(
            fail(format!("ORDER BY inside {sql} is not supported")).hint("values are aggregated in order of arrival")
        );
    }

    if params.distinct && matches!(function, AggregateFunction::FirstValue | AggregateFunction::LastValue) {
        return Err(fail(format!("{sql}(DISTINCT …) is not supported")).hint(format!("accepted: {sql}(column)")));
    }

    let arg = match params.args.as_slice() {
        [arg] if function == AggregateFunction::Count && !params.distinct && is_non_null_literal(arg) => None,
        [] if function == AggregateFunction::Count => None,
        [arg] => Some(rel.over_base(expr::lower(arg, schema)?)),
        args => {
            return Err(fail(format!("{sql} of {} columns is not supported", args.len())).hint("accepted: one column"));
        }
    };

    if let Some(arg) = &arg
        && (params.distinct || function != AggregateFunction::Count)
        && (function == AggregateFunction::Collect && arg.ty.is_nested()
            || matches!(arg.ty, DataType::Null | DataType::Interval))
    {
        let distinct = if params.distinct { "DISTINCT " } else { "" };
        return Err(fail(format!("{sql} takes one scalar value per row, found ({distinct}{})", arg.ty))
            .hint("accepted: a number, string, boolean, date or time"));
    }

    let ty = name.ty.clone();
    let arg = arg.map(|arg| match function.result(&arg.ty) {
        _ if function == AggregateFunction::Avg => exact(arg),
        Ok(made) if made == arg.ty => to_type(arg, &ty),
        Ok(DataType::Float64) if arg.ty.is_numeric() => to_type(arg, &DataType::Float64),
        _ => arg,
    });

    let filter = params.filter.as_deref().map(|filter| condition(filter, rel, schema)).transpose()?;
    let distinct = params.distinct && !function.is(ONCE);
    let text = match (&arg, params.args.first()) {
        (None, _) | (_, None) => "*".to_string(),
        (_, Some(DfExpr::Column(column))) => column.name.clone(),
        (_, Some(arg)) => arg.schema_name().to_string(),
    };
    let distinct_text = if params.distinct { "DISTINCT " } else { "" };
    let filtered = if filter.is_some() { " FILTER" } else { "" };
    let out = Field { name: format!("{sql}({distinct_text}{text}){filtered}"), ..name.clone() };
    Ok(LoweredAggregateCall { function, own: None, arg, filter, distinct, out })
}

/// Lowers the condition of an aggregate's FILTER clause.
pub fn condition(filter: &DfExpr, rel: &PendingRelation, schema: &DFSchema) -> Result<Expr, PlannerError> {
    let lowered = rel.over_base(expr::lower(filter, schema)?);
    // DataFusion's type coercion casts any value to BOOLEAN, so check the type before that cast.
    let made = match &lowered.kind {
        ExprKind::Cast { input, .. } if matches!(filter, DfExpr::Cast(_)) => &input.ty,
        _ => &lowered.ty,
    };
    if !matches!(made, DataType::Boolean | DataType::Null) {
        let message = format!("FILTER takes a condition, found ({made})");
        return Err(PlannerError::new(message, span_of(filter)).hint("accepted: FILTER (WHERE x > 1)"));
    }
    Ok(to_type(lowered, &DataType::Boolean))
}

/// Lowers a call of a user-defined aggregate. Its arguments are packed into one ROW value, which is not NULL even if
/// they all are.
fn own_call(
    own: &udf::CatalogFunction,
    params: &AggregateFunctionParams,
    name: &Field,
    rel: &PendingRelation,
    schema: &DFSchema,
    span: SqlSpan,
) -> Result<LoweredAggregateCall, PlannerError> {
    let called = &own.name;
    let refuse = |what: &str, hint: &str| Err(PlannerError::new(format!("{called}{what}"), span).hint(hint));
    if params.distinct || !params.order_by.is_empty() {
        return refuse(
            " with DISTINCT or ORDER BY is not supported",
            "accepted: a subquery with SELECT DISTINCT as its input",
        );
    }

    if rel.changelog && !own.retracts {
        let hint = format!(
            "accepted: a module that exports `{}{REMOVE}`; or rows that are only inserted",
            shown(&own.reference)
        );
        return refuse(" does not support retraction, and this query updates rows", &hint);
    }

    let args = params.args.iter().zip(&own.arguments).map(|(arg, ty)| Ok(to_type(expr::lower(arg, schema)?, ty)));
    let args = args.collect::<Result<Vec<_>, PlannerError>>()?;
    let fields = args.iter().enumerate().map(|(i, arg)| Field::new(format!("f{i}"), arg.ty.clone(), true)).collect();
    let row = Expr::call(Builtin::MakeRow.name(), args, DataType::Row(fields));
    let arg = if params.args.is_empty() { None } else { Some(rel.over_base(row)) };
    let filter = params.filter.as_deref().map(|filter| condition(filter, rel, schema)).transpose()?;
    let texts: Vec<String> = params.args.iter().map(|arg| arg.schema_name().to_string()).collect();
    let filtered = if filter.is_some() { " FILTER" } else { "" };
    let out = Field { name: format!("{called}({}){filtered}", texts.join(", ")), ..name.clone() };
    let function = AggregateFunction::Own;
    let own = Some(own.reference.clone());
    Ok(LoweredAggregateCall { function, own, arg, filter, distinct: false, out })
}

/// Undoes DataFusion's cast of integers to DOUBLE for AVG, so that the sum is exact.
fn exact(arg: Expr) -> Expr {
    match arg.kind {
        ExprKind::Cast { input, safe: false }
            if arg.ty == DataType::Float64
                && matches!(input.ty, DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64) =>
        {
            to_type(*input, &DataType::Int64)
        }
        _ if matches!(arg.ty, DataType::Int8 | DataType::Int16 | DataType::Int32) => to_type(arg, &DataType::Int64),
        _ if arg.ty == DataType::Float32 => to_type(arg, &DataType::Float64),
        _ => arg,
    }
}

/// Checks that a GROUP BY gives the same result for the rows that remain in a window as for their changelog.
fn check_updating_window(is_by_window: bool, calls: &[LoweredAggregateCall]) -> Result<(), PlannerError> {
    use AggregateFunction::{ArrayAgg, FirstValue, LastValue};

    if !is_by_window {
        return Err(takes_no_changelog("a window without GROUP BY window_start, window_end", SqlSpan::UNKNOWN));
    }
    if calls.iter().any(|call| matches!(call.function, FirstValue | LastValue | ArrayAgg)) {
        return Err(takes_no_changelog("a window aggregate that depends on the order of arrival", SqlSpan::UNKNOWN));
    }
    Ok(())
}
