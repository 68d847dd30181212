//! Enforces `'residency.columns'`: values that must not leave the tier of the table that they are read from.
//!
//! A value is tracked through every expression, join, window and model. Using it in WHERE, HAVING or ON does not count
//! as leaving, although the filtered rows reveal something about it. Counts may leave, and so may aggregates over
//! enough rows: with HAVING COUNT(v) >= n, where n is at least `'residency.min-rows'`, AVG(v) does not reveal a single
//! value. The same holds for the sums of a federated learner.
//!
//! A job can be divided among *tiers*, from devices up to the cloud; a *site* is one location in a tier.
//! [`RestrictionTracer`] tracks the values. This file checks each edge that leads to a higher tier, and builds the
//! error.

use super::restrictions::{RestrictedValue, RestrictionTracer};
use super::{DividedJob, PlacementRules, list_feeding_ports};
use crate::bind::bound::{BoundInsert, InsertTarget};
use crate::logical::catalog::CatalogTable;
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::LogicalPlan;
use ef_proto::placement::Tier;
use ef_proto::plan::OperatorKind;
use std::collections::BTreeSet;

/// Rejects a job that sends a value derived from `'residency.columns'` out of its tier, to an operator or table in a
/// higher tier. `divided` holds the placement of the operators if sites run parts of the job.
pub fn check_column_residency(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    divided: Option<&DividedJob>,
) -> Result<(), PlannerError> {
    if rules.residency.values().all(|residency| residency.columns.is_empty()) {
        return Ok(());
    }

    let mut checker = ResidencyChecker { graph, rules, divided, tracer: RestrictionTracer::new(graph, rules) };
    for (index, node) in graph.nodes.iter().enumerate() {
        for port in list_feeding_ports(graph, node) {
            checker.check_edge(port, index)?;
        }
        checker.tracer.trace_next_node(node)?;
    }
    Ok(())
}

struct ResidencyChecker<'a> {
    graph: &'a OperatorGraph,
    rules: &'a PlacementRules<'a>,
    divided: Option<&'a DividedJob<'a>>,
    tracer: RestrictionTracer<'a>,
}

impl ResidencyChecker<'_> {
    fn check_edge(&self, port: OutputPort, reader: usize) -> Result<(), PlannerError> {
        let node = &self.graph.nodes[reader];
        let sent_values = match &node.kind {
            // Partial results of a two-phase window aggregate must not leave the tier if their input must not, because
            // a partial result may cover a single row.
            OperatorKind::WindowAggregate(window)
                if self.divided.is_some_and(|job| job.is_pre_aggregated_at_sites(node)) =>
            {
                self.tracer.trace_aggregate(node, &window.keys, &window.aggregates)
            }
            _ => self.tracer.list_port_restrictions(port),
        };

        for value in sent_values.into_iter().flatten() {
            if let Some((from, to)) = self.find_tier_crossing(&value, port, reader) {
                return Err(self.value_leaves_tier_error(&value, reader, from, to));
            }
        }
        Ok(())
    }

    /// The tier that a value leaves and the one that it enters, if the edge leaves a site or ends in a higher table.
    fn find_tier_crossing(&self, value: &RestrictedValue, port: OutputPort, reader: usize) -> Option<(Tier, Tier)> {
        if let Some(crossing) = self.divided.and_then(|job| job.find_tier_crossing(port, reader)) {
            return Some(crossing);
        }
        if !matches!(self.graph.nodes[reader].kind, OperatorKind::Sink(_)) {
            return None;
        }

        let source_tier = self.tracer.declared_tier(value.source)?;
        let sink_tier = self.tracer.declared_tier(reader)?;
        (sink_tier > source_tier).then_some((source_tier, sink_tier))
    }

    fn source_table(&self, source: usize) -> &CatalogTable {
        match &self.graph.nodes[source].kind {
            OperatorKind::Source(source) => &self.rules.catalog.tables[&source.table],
            OperatorKind::LookupJoin(join) => &self.rules.catalog.tables[&join.table],
            _ => unreachable!("only source and lookup tables have 'residency.columns'"),
        }
    }

    fn value_leaves_tier_error(&self, value: &RestrictedValue, reader: usize, from: Tier, to: Tier) -> PlannerError {
        let table = self.source_table(value.source);
        let kind = &self.graph.nodes[reader].kind;
        let target = match kind {
            OperatorKind::Sink(sink) => format!("table `{}`", sink.table),
            _ => kind.about().facts().sql.into(),
        };
        let message = format!(
            "`{}` would leave tier {from} for {target} at tier {to}, and column `{}` of table `{}` must \
             not leave its tier, as set by 'residency.columns'",
            value.expression, value.column, table.name
        );

        // Detect a residency violation caused by `'late.table'`: late rows are written with all their columns, in the
        // tier of the window aggregate.
        let column_span = self.find_column_span(kind, reader, &value.queried_column);
        let is_in_late_rows = combines_rows(kind) && column_span.is_none() && table.options.contains_key("late.table");

        let span = if is_in_late_rows {
            table.option_span("late.table")
        } else {
            let statement_span = self.list_inserts_of_operator(kind, reader).next().map(|insert| insert.span);
            column_span.or(statement_span).unwrap_or_else(|| table.option_span(find_option_to_blame(table, kind)))
        };
        PlannerError::new(message, span).hint(self.suggest_remedy(value, kind, from, is_in_late_rows))
    }

    fn suggest_remedy(
        &self,
        value: &RestrictedValue,
        reader: &OperatorKind,
        from: Tier,
        is_in_late_rows: bool,
    ) -> String {
        let name = &self.source_table(value.source).name;
        let min_rows = self.tracer.required_min_rows(value);

        if let Some(count) = &value.count_call
            && !combines_rows(reader)
        {
            return match min_rows {
                Some(min_rows) => format!("accepted: HAVING {count} >= {min_rows}, which leaves smaller groups out"),
                None => format!("accepted: 'residency.min-rows' = '10' in table `{name}`, with HAVING {count} >= 10"),
            };
        }

        match reader {
            OperatorKind::Learn(learn) if learn.model.takes_image() => {
                "accepted: 'residency.images' instead of 'residency.columns', which lets vectors leave".into()
            }
            OperatorKind::Learn(learn)
                if let Some(min_rows) = min_rows
                    && learn.federation.as_ref().is_some_and(|federation| federation.merges) =>
            {
                format!("accepted: a 'federated.min-rows' of {min_rows} or more, as 'residency.min-rows' demands")
            }
            OperatorKind::Learn(learn) if learn.keys.is_empty() && learn.federation.is_none() => {
                "accepted: a model with 'federated' = 'true', whose sites send only sums".into()
            }
            _ if is_in_late_rows => "accepted: no 'late.table', because late rows contain all columns".into(),
            OperatorKind::GroupAggregate(_) | OperatorKind::TopN(_) => format!(
                "accepted: a GROUP BY over a window, with a column among its keys that is the 'site.key' of \
                 table `{name}`, or METADATA `site`: such a query runs at tier {from}"
            ),
            _ if combines_rows(reader) => format!(
                "accepted: a key column that is the 'site.key' of table `{name}`, or METADATA `site`: then \
                 the operator runs at tier {from}"
            ),
            _ => format!("accepted: a table at tier {from}, or a query without this column"),
        }
    }

    /// The queries that an operator was created for.
    fn list_inserts_of_operator(&self, kind: &OperatorKind, index: usize) -> impl Iterator<Item = &BoundInsert> {
        self.rules.inserts.iter().filter(move |insert| match (kind, &insert.target) {
            (OperatorKind::Sink(sink), InsertTarget::Table(name)) => sink.table == *name,
            (OperatorKind::Sink(sink), InsertTarget::Stdout) => sink.table == "stdout",
            _ => insert.span == self.rules.statement_spans[index],
        })
    }

    /// The SQL position where an operator's queries refer to a column, preferably outside a WHERE, for an error
    /// message.
    fn find_column_span(&self, kind: &OperatorKind, index: usize, column: &str) -> Option<SqlSpan> {
        let mut in_filters = BTreeSet::<SqlSpan>::new();
        let mut outside_filters = BTreeSet::<SqlSpan>::new();
        for insert in self.list_inserts_of_operator(kind, index) {
            let _ = insert.plan.apply_with_subqueries(|plan| {
                let is_filter = matches!(plan, LogicalPlan::Filter(_));
                let references = if is_filter { &mut in_filters } else { &mut outside_filters };
                for expr in plan.expressions() {
                    let columns = expr.column_refs().into_iter().filter(|reference| reference.name == column);
                    let spans =
                        columns.map(|reference| first_column_span(&datafusion_expr::Expr::Column(reference.clone())));
                    references.extend(spans.filter(SqlSpan::is_known));
                }
                Ok(TreeNodeRecursion::Continue)
            });
        }
        outside_filters.first().or(in_filters.first()).copied()
    }
}

fn combines_rows(kind: &OperatorKind) -> bool {
    !matches!(kind, OperatorKind::Sink(_)) && kind.has_state()
}

/// The option of a source table that sends rows to `reader`, or else the one that forbids it.
fn find_option_to_blame(source: &CatalogTable, reader: &OperatorKind) -> &'static str {
    ["late.table", "error.table"]
        .into_iter()
        .find(|key| matches!(reader, OperatorKind::Sink(sink) if source.options.get(*key) == Some(&sink.table)))
        .unwrap_or("residency.columns")
}
