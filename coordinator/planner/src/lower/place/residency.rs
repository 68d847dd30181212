//! Enforces `'residency.columns'`: values that must not leave the tier of the table that they are read from.
//!
//! A value is tracked through every expression, join, window and model. Using it in WHERE, HAVING or ON does not count
//! as leaving, although the filtered rows reveal something about it. Counts may leave, and so may aggregates over
//! enough rows: with HAVING COUNT(v) >= n, where n is at least `'residency.min-rows'`, AVG(v) does not reveal a single
//! value. The same holds for the sums of a federated learner.

use super::{OperatorPlacement, PlacementInput, feeds};
use crate::bind::bound::InsertTarget;
use crate::contract::options::JobPartSpec;
use crate::logical::catalog::CatalogTable;
use crate::lower::graph::id::named;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, phases};
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::LogicalPlan;
use ef_proto::connector::DataResidency;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::function::marks::BLENDED;
use ef_proto::placement::Tier;
use ef_proto::plan::{
    AggregateCall, AggregateFunction, ColumnOrigin, EdgeOutput, OperatorKind, OutputColumn, error_schema,
};
use ef_proto::schema::Field;
use std::collections::BTreeSet;

/// A value that `'residency.columns'` forbids to leave its tier, and the table column that it comes from.
#[derive(Clone, Debug)]
struct RestrictedValue {
    /// The index of the source node.
    source: usize,
    column: String,
    /// The column that queries read: either a column listed in `'residency.columns'`, or a computed column derived from one.
    read: String,
    /// The expression that computes this value from a column listed in `'residency.columns'`.
    expression: String,
    /// If the value is an aggregate: the COUNT call that counts its input rows, which `'residency.min-rows'` requires
    /// to be large enough. The next field lists the output columns that hold this count.
    count: Option<String>,
    counts: BTreeSet<usize>,
}

impl RestrictedValue {
    fn new(source: usize, column: &str, expression: String) -> RestrictedValue {
        let (column, read) = (column.to_owned(), column.to_owned());
        RestrictedValue { source, column, read, expression, count: None, counts: BTreeSet::new() }
    }
}

/// For each output column of an operator, the value in it that must not leave its tier (`'residency.columns'`), if any.
type RestrictedColumns = Vec<Option<RestrictedValue>>;

/// Rejects a job that sends a value derived from `'residency.columns'` out of its tier, to an operator or table in a
/// higher tier. `divided` holds the placement of the operators if sites run parts of the job.
pub fn check(
    graph: &OperatorGraph,
    placement: &PlacementInput,
    divided: Option<(&[OperatorPlacement], &JobPartSpec)>,
) -> Result<(), PlannerError> {
    if placement.residency.values().all(|residency| residency.columns.is_empty()) {
        return Ok(());
    }

    let mut rules = ResidencyChecker { graph, placement, values: Vec::with_capacity(graph.nodes.len()) };
    for (index, node) in graph.nodes.iter().enumerate() {
        let bridged = |port: &OutputPort| {
            let (places, cut) = divided.filter(|(places, _)| places[port.node.0] != places[index])?;
            Some((cut.tiers[places[port.node.0].level], cut.tiers[places[index].level]))
        };
        let table = rules.tier(index).filter(|_| matches!(node.kind, OperatorKind::Sink(_)));

        for port in feeds(graph, node) {
            let sent = match &node.kind {
                // Partial results of a two-phase window aggregate must not leave the tier if their input must not,
                // because a partial result may cover a single row.
                OperatorKind::WindowAggregate(window)
                    if divided.is_some_and(|(_, cut)| cut.slices) && phases::splits(window) =>
                {
                    rules.aggregated(node, &window.keys, &window.aggregates)
                }
                _ => rules.values_of(port),
            };

            for kept in sent.into_iter().flatten() {
                let own = rules.tier(kept.source);
                let left = bridged(&port).or_else(|| own.zip(table).filter(|(own, table)| table > own));
                if let Some((from, to)) = left {
                    return Err(rules.leaves(&kept, index, from, to));
                }
            }
        }

        let values = rules.values(index, node)?;
        rules.values.push(values);
    }
    Ok(())
}

struct ResidencyChecker<'a> {
    graph: &'a OperatorGraph,
    placement: &'a PlacementInput<'a>,
    /// For each operator visited so far, its output values that must not leave their tier (`'residency.columns'`).
    values: Vec<RestrictedColumns>,
}

impl ResidencyChecker<'_> {
    /// The tier that a node's table declares, or else the job's tier.
    fn tier(&self, node: usize) -> Option<Tier> {
        self.placement.tables.get(&NodeId(node)).and_then(|table| table.tier).or(self.placement.job)
    }

    fn residency(&self, source: usize) -> Option<&DataResidency> {
        self.placement.residency.get(&NodeId(source))
    }

    fn table(&self, source: usize) -> &CatalogTable {
        match &self.graph.nodes[source].kind {
            OperatorKind::Source(source) => &self.placement.catalog.tables[&source.table],
            _ => unreachable!("only source tables have 'residency.columns'"),
        }
    }

    fn values_of(&self, port: OutputPort) -> RestrictedColumns {
        let node = &self.graph.nodes[port.node.0];
        match port.output {
            EdgeOutput::Main => self.values[port.node.0].clone(),
            EdgeOutput::Late => self.values_of(node.inputs[0][0]),
            // An error output has the raw row, and an error message that may quote it. Both must stay where any of the
            // row's values must.
            EdgeOutput::Errors => {
                let (restricted, row) = match node.kind {
                    OperatorKind::Sink(_) | OperatorKind::Calc(_) | OperatorKind::TemporalJoin(_) => {
                        let values = (0..node.inputs.len()).flat_map(|input| self.input(node, input));
                        let lowest = values.fold(None, |a, b| self.both(a, b));
                        (lowest.map(|value| (value.source, value.column)), "a rejected row")
                    }
                    _ => {
                        let column = self.residency(port.node.0).and_then(|residency| residency.columns.first());
                        (column.map(|column| (port.node.0, column.clone())), "an undecodable row")
                    }
                };

                let kept = |expression: &str| {
                    let (source, column) = restricted.as_ref()?;
                    Some(RestrictedValue::new(*source, column, format!("{expression} of {row}")))
                };
                let fields = error_schema().fields.into_iter();
                fields.map(|field| kept(&field.name).filter(|_| field.name == "raw" || field.name == "error")).collect()
            }
        }
    }

    /// The values in an operator's input that must not leave their tier (`'residency.columns'`), merged over all of the
    /// input's edges.
    fn input(&self, node: &GraphNode, input: usize) -> RestrictedColumns {
        let edges = node.inputs[input].iter().map(|port| self.values_of(*port));
        edges.reduce(|all, edge| all.into_iter().zip(edge).map(|(a, b)| self.both(a, b)).collect()).unwrap_or_default()
    }

    /// Merges the `'residency.columns'` restrictions of two values. The lower tier's restriction applies, and a COUNT
    /// column can satisfy `'residency.min-rows'` only if it counts the rows of both.
    fn both(&self, a: Option<RestrictedValue>, b: Option<RestrictedValue>) -> Option<RestrictedValue> {
        match (a, b) {
            (Some(a), Some(b)) => {
                let counts = &a.counts & &b.counts;
                let lower = if self.tier(b.source) < self.tier(a.source) { b } else { a };
                Some(RestrictedValue { counts, ..lower })
            }
            (a, b) => a.or(b),
        }
    }

    fn values(&self, index: usize, node: &GraphNode) -> Result<RestrictedColumns, PlannerError> {
        Ok(match &node.kind {
            OperatorKind::Source(source) => {
                let residency = self.residency(index);
                let stays = |name: &String| residency.is_some_and(|residency| residency.columns.contains(name));
                let kept = |field: &Field| {
                    stays(&field.name).then(|| RestrictedValue::new(index, &field.name, field.name.clone()))
                };
                let physical: RestrictedColumns = source.physical.fields.iter().map(kept).collect();
                let names = |column: usize| source.physical.fields[column].name.clone();
                let computed = |(expr, field): (&Expr, &Field)| {
                    let made = self.made(expr, &physical, &names)?;
                    Some(RestrictedValue { read: field.name.clone(), ..made })
                };
                let columns = source.project.iter().zip(&node.schema.fields);
                columns.map(|column| kept(column.1).or_else(|| computed(column))).collect()
            }
            OperatorKind::Calc(calc) => {
                let mut input = self.input(node, 0);
                for value in &mut input {
                    let Some(kept) = value else { continue };
                    let least = self.residency(kept.source).and_then(|residency| residency.min_rows);
                    if let (Some(filter), Some(least)) = (&calc.filter, least)
                        && kept.counts.iter().any(|count| is_at_least(filter, *count, least))
                    {
                        *value = None;
                    }
                }

                let schema = self.graph.schema(node.inputs[0][0]);
                let names =
                    |column: usize| schema.fields.get(column).map(|field| field.name.clone()).unwrap_or_default();
                let moved = |kept: RestrictedValue| {
                    let counts = calc.project.iter().enumerate().filter(|(_, expr)| {
                        matches!(bare(expr).kind, ExprKind::Column(column) if kept.counts.contains(&column))
                    });
                    RestrictedValue { counts: counts.map(|(at, _)| at).collect(), ..kept }
                };
                calc.project.iter().map(|expr| self.made(expr, &input, &names).map(moved)).collect()
            }
            kind @ OperatorKind::Learn(learn)
                if let Some(federation) = learn.at_sites()
                    && !learn.model.takes_image() =>
            {
                let input = self.input(node, 0);
                let least = |kept: &RestrictedValue| self.residency(kept.source)?.min_rows;
                let learned = learn.args.iter().chain(&learn.label).filter_map(|column| input[*column].as_ref());
                let has_enough_rows = learned.filter_map(least).all(|least| least <= federation.min_rows);
                self.passed(node, kind)?.into_iter().map(|value| value.filter(|_| !has_enough_rows)).collect()
            }
            kind => self.passed(node, kind)?,
        })
    }

    /// Propagates `'residency.columns'` restrictions from an operator's input columns to the output columns that come from them.
    fn passed(&self, node: &GraphNode, kind: &OperatorKind) -> Result<RestrictedColumns, PlannerError> {
        let columns = self.graph.columns(node)?;
        let moved = |input: usize, kept: RestrictedValue| {
            let is_count = |column: &OutputColumn| match column.origin {
                ColumnOrigin::Input(at, from) | ColumnOrigin::Outer(at, from) => {
                    at == input && kept.counts.contains(&from)
                }
                ColumnOrigin::Made(..) => false,
            };
            let counts = (0..columns.len()).filter(|at| is_count(&columns[*at])).collect();
            RestrictedValue { counts, ..kept }
        };

        let input = |input| self.input(node, input).into_iter().map(|value| Some(moved(input, value?))).collect();
        let mut inputs: Vec<RestrictedColumns> = (0..node.inputs.len()).map(input).collect();
        // The two columns of an equi-join key have the same value, so if one must not leave its tier, neither may the other.
        for (l, r) in kind.pairs() {
            let both = self.both(inputs[0][*l].clone(), inputs[1][*r].clone());
            (inputs[0][*l], inputs[1][*r]) = (both.clone(), both);
        }

        let value = |column: &OutputColumn| match &column.origin {
            ColumnOrigin::Input(input, from) | ColumnOrigin::Outer(input, from) => inputs[*input][*from].clone(),
            ColumnOrigin::Made(from, text) => {
                let of = from.iter().map(|from| inputs[0][*from].clone()).reduce(|a, b| self.both(a, b)).flatten()?;
                Some(RestrictedValue {
                    expression: text.replacen("{}", &of.expression, 1),
                    counts: BTreeSet::new(),
                    ..of
                })
            }
        };

        let mut values: RestrictedColumns = columns.iter().map(value).collect();
        if let Some((keys, calls)) = kind.grouped() {
            let aggregated = self.aggregated(node, keys, calls);
            values.splice(..aggregated.len(), aggregated);
        }
        Ok(values)
    }

    /// The value restricted by `'residency.columns'` that an expression over these columns would reveal, if any.
    fn made(&self, expr: &Expr, input: &RestrictedColumns, names: &dyn Fn(usize) -> String) -> Option<RestrictedValue> {
        let expr = bare(expr);
        if let ExprKind::Column(column) = expr.kind {
            return input[column].clone();
        }
        let mut read = None;
        expr.visit_columns(&mut |column| read = self.both(read.take(), input[column].clone()));
        let name =
            |column: usize| Some(input.get(column)?.as_ref().map_or_else(|| names(column), |k| k.expression.clone()));
        let mut shown = expr.clone();
        as_written(&mut shown);
        read.map(|kept| RestrictedValue { expression: named(&shown.to_string(), name), ..kept })
    }

    /// The values in an aggregate's output that must not leave their tier (`'residency.columns'`): first for the
    /// grouping keys, then for the aggregate calls.
    fn aggregated(&self, node: &GraphNode, keys: &[usize], calls: &[AggregateCall]) -> RestrictedColumns {
        let input = self.input(node, 0);
        let key = |key: &usize| input[*key].clone().map(|kept| RestrictedValue { counts: BTreeSet::new(), ..kept });
        let of = |call: &AggregateCall| {
            let kept = input[call.arg?].clone().filter(|_| call.function != AggregateFunction::Count)?;
            let is_single = !call.function.is(BLENDED);
            let counts = calls.iter().enumerate().filter(|(_, count)| !is_single && self.counts(node, count, call));
            let distinct = if call.distinct { "DISTINCT " } else { "" };
            Some(RestrictedValue {
                counts: counts.map(|(at, _)| keys.len() + at).collect(),
                count: (!is_single).then(|| format!("COUNT({distinct}{})", kept.expression)),
                expression: format!("{}({distinct}{})", call.sql(), kept.expression),
                ..kept
            })
        };
        keys.iter().map(key).chain(calls.iter().map(of)).collect()
    }

    /// Whether `count` is a lower bound for the number of values that `call` aggregates.
    fn counts(&self, node: &GraphNode, count: &AggregateCall, call: &AggregateCall) -> bool {
        let (AggregateFunction::Count, Some(counted), Some(arg)) = (count.function, count.arg, call.arg) else {
            return false;
        };
        // Ignore casts when comparing the arguments of COUNT and the other aggregate: `AVG(v)` reads a cast copy of
        // `v`, unlike `COUNT(v)`.
        let meaning = |port: &OutputPort, column: usize| match &self.graph.nodes[port.node.0].kind {
            OperatorKind::Calc(calc) if port.output == EdgeOutput::Main => bare(&calc.project[column]).clone(),
            _ => Expr::column(column, count.arg_ty.clone()),
        };
        let same = node.inputs[0].iter().all(|port| meaning(port, counted).kind == meaning(port, arg).kind);
        same && (count.distinct || !call.distinct) && (call.filter.is_none() || count.filter == call.filter)
    }

    fn leaves(&self, kept: &RestrictedValue, reader: usize, from: Tier, to: Tier) -> PlannerError {
        let table = self.table(kept.source);
        let kind = &self.graph.nodes[reader].kind;
        let (what, gathers) = match kind {
            OperatorKind::Sink(sink) => (format!("table `{}`", sink.table), false),
            kind => (kind.about().facts().sql.into(), kind.has_state()),
        };
        let name = &table.name;
        let message = format!(
            "`{}` would leave tier {from} for {what} at tier {to}, and column `{}` of table `{name}` must \
             not leave its tier, as set by 'residency.columns'",
            kept.expression, kept.column
        );
        let least = self.residency(kept.source).and_then(|residency| residency.min_rows);
        let found = self.find(kind, reader, &kept.read);

        // Detect a residency violation caused by `'late.table'`: late rows are written with all their columns, in the
        // tier of the window aggregate.
        let is_late = gathers && found.is_none() && table.options.contains_key("late.table");
        let hint = match (&kept.count, least) {
            (Some(count), Some(least)) if !gathers => {
                format!("accepted: HAVING {count} >= {least}, which leaves smaller groups out")
            }
            (Some(count), None) if !gathers => {
                format!("accepted: 'residency.min-rows' = '10' in table `{name}`, with HAVING {count} >= 10")
            }
            _ if matches!(kind, OperatorKind::Learn(learn) if learn.model.takes_image()) => {
                "accepted: 'residency.images' instead of 'residency.columns', which lets vectors leave".into()
            }
            (_, Some(least)) if matches!(kind, OperatorKind::Learn(learn) if learn.federation.as_ref().is_some_and(|it| it.merges)) =>
            {
                format!("accepted: a 'federated.min-rows' of {least} or more, as 'residency.min-rows' demands")
            }
            _ if matches!(kind, OperatorKind::Learn(learn) if learn.keys.is_empty() && learn.federation.is_none()) => {
                "accepted: a model with 'federated' = 'true', whose sites send only sums".into()
            }
            _ if is_late => "accepted: no 'late.table', because late rows contain all columns".into(),
            _ if matches!(kind, OperatorKind::GroupAggregate(_) | OperatorKind::TopN(_)) => format!(
                "accepted: a GROUP BY over a window, with a column among its keys that is the 'site.key' of \
                 table `{name}`, or METADATA `site`: such a query runs at tier {from}"
            ),
            _ if gathers => format!(
                "accepted: a key column that is the 'site.key' of table `{name}`, or METADATA `site`: then \
                 the operator runs at tier {from}"
            ),
            _ => format!("accepted: a table at tier {from}, or a query without this column"),
        };

        let side = ["late.table", "error.table"].into_iter().find(|key| match kind {
            OperatorKind::Sink(sink) => table.options.get(*key) == Some(&sink.table),
            _ => is_late && *key == "late.table",
        });
        let statement = self.queries(kind, reader).next().map(|(_, span)| span).filter(|_| !is_late);
        let option = || table.place_of(side.unwrap_or("residency.columns"));
        PlannerError::new(message, found.or(statement).unwrap_or_else(option)).hint(hint)
    }

    /// The queries that an operator was created for.
    fn queries(&self, kind: &OperatorKind, index: usize) -> impl Iterator<Item = (&LogicalPlan, SqlSpan)> {
        let written = match kind {
            OperatorKind::Sink(sink) => Some(sink.table.clone()),
            _ => None,
        };
        let placement = self.placement;
        let is_for = move |target: &InsertTarget, span: SqlSpan| match (target, &written) {
            (_, None) => span == placement.statements[index],
            (InsertTarget::Table(name), Some(table)) => name == table,
            (InsertTarget::Stdout, Some(table)) => table == "stdout",
        };
        placement.inserts.iter().filter(move |insert| is_for(&insert.target, insert.span)).map(|i| (&i.plan, i.span))
    }

    /// The SQL position where an operator's queries refer to a column, preferably outside a WHERE, for an error message.
    fn find(&self, kind: &OperatorKind, index: usize, column: &str) -> Option<SqlSpan> {
        let mut found = BTreeSet::new();
        for (plan, _) in self.queries(kind, index) {
            let _ = plan.apply_with_subqueries(|plan| {
                let is_filter = matches!(plan, LogicalPlan::Filter(_));
                for expr in plan.expressions() {
                    let columns = expr.column_refs().into_iter().filter(|read| read.name == column);
                    let spans = columns.map(|read| span_of(&datafusion_expr::Expr::Column(read.clone())));
                    found.extend(spans.filter(SqlSpan::is_known).map(|span| (is_filter, span)));
                }
                Ok(TreeNodeRecursion::Continue)
            });
        }
        found.first().map(|(_, span)| *span)
    }
}

/// The expression without casts, which change neither the origin of a value nor whether it is NULL.
fn bare(expr: &Expr) -> &Expr {
    match &expr.kind {
        ExprKind::Cast { input, safe: false } => bare(input),
        _ => expr,
    }
}

/// Renames the functions in an expression to their SQL names, for use in error messages.
fn as_written(expr: &mut Expr) {
    if let ExprKind::Call { function, .. } = &mut expr.kind {
        *function = function.trim_start_matches(Builtin::PREFIX).to_uppercase();
    }
    expr.children_mut().into_iter().for_each(as_written);
}

/// Whether a filter passes only rows in which this column is at least `least`.
fn is_at_least(filter: &Expr, column: usize, least: u64) -> bool {
    let ExprKind::Binary { op, left, right } = &filter.kind else { return false };
    let is_column = |expr: &Expr| matches!(bare(expr).kind, ExprKind::Column(found) if found == column);
    let literal = |expr: &Expr| match bare(expr).kind {
        ExprKind::Literal(LiteralValue::Int(value)) => u64::try_from(value).ok(),
        _ => None,
    };

    match op {
        BinaryOp::And => is_at_least(left, column, least) || is_at_least(right, column, least),
        BinaryOp::GtEq | BinaryOp::Eq if is_column(left) => literal(right).is_some_and(|value| value >= least),
        BinaryOp::Gt if is_column(left) => literal(right).is_some_and(|value| value >= least - 1),
        BinaryOp::LtEq if is_column(right) => literal(left).is_some_and(|value| value >= least),
        BinaryOp::Lt if is_column(right) => literal(left).is_some_and(|value| value >= least - 1),
        _ => false,
    }
}
