//! Finds the output columns of each operator that reveal a *restricted* value: one that `'residency.columns'` forbids
//! to leave its tier. [`super::residency`] states the rules, and rejects the jobs that break them.
//!
//! If `v` is restricted, so are `v + 1` and `AVG(v)`, but not `COUNT(v)`. `HAVING COUNT(v) >= n` lifts the restriction
//! of `AVG(v)` if `n` is at least `'residency.min-rows'`. To recognize that filter, each restricted aggregate tracks
//! the columns that hold its count.

use super::PlacementRules;
use crate::lower::graph::columns::as_column_index;
use crate::lower::graph::id::replace_positions_with_names;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::connector::DataResidency;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::function::marks::BLENDED;
use ef_proto::placement::Tier;
use ef_proto::plan::{
    AggregateCall, AggregateFunction, Calc, ColumnOrigin, EdgeOutput, LookupJoin, LookupKeyValue, OperatorKind,
    OutputColumn, Source, error_schema,
};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

/// A value that `'residency.columns'` forbids to leave its tier, and the table column that it comes from.
#[derive(Clone, Debug)]
pub struct RestrictedValue {
    /// The index of the node that reads the table: a source or a lookup join.
    pub source: usize,
    /// The column that `'residency.columns'` lists.
    pub column: String,
    /// The column that queries read: either `column`, or a computed column derived from it.
    pub queried_column: String,
    /// The expression that computes this value from `column`.
    pub expression: String,
    /// If the value is an aggregate: the COUNT call that counts its input rows, which `'residency.min-rows'` requires
    /// to be large enough.
    pub count_call: Option<String>,
    /// The output columns that hold this count.
    count_columns: BTreeSet<usize>,
}

impl RestrictedValue {
    fn new(source: usize, column: &str, expression: String) -> RestrictedValue {
        RestrictedValue {
            source,
            column: column.to_owned(),
            queried_column: column.to_owned(),
            expression,
            count_call: None,
            count_columns: BTreeSet::new(),
        }
    }
}

/// For each output column of an operator, the value in it that must not leave its tier (`'residency.columns'`), if any.
type RestrictedColumns = Vec<Option<RestrictedValue>>;

/// Follows restricted values through a job's operators, in the graph's order.
pub struct RestrictionTracer<'a> {
    graph: &'a OperatorGraph,
    rules: &'a PlacementRules<'a>,
    /// The restricted values in the output of each operator visited so far.
    outputs: Vec<RestrictedColumns>,
}

impl<'a> RestrictionTracer<'a> {
    pub fn new(graph: &'a OperatorGraph, rules: &'a PlacementRules<'a>) -> RestrictionTracer<'a> {
        RestrictionTracer { graph, rules, outputs: Vec::with_capacity(graph.nodes.len()) }
    }

    /// The tier that a node's table declares, or else the job's tier.
    pub fn declared_tier(&self, node: usize) -> Option<Tier> {
        self.rules.tables.get(&NodeId(node)).and_then(|table| table.tier).or(self.rules.job_tier)
    }

    fn source_residency(&self, source: usize) -> Option<&DataResidency> {
        self.rules.residency.get(&NodeId(source))
    }

    pub fn required_min_rows(&self, value: &RestrictedValue) -> Option<u64> {
        self.source_residency(value.source)?.min_rows
    }

    pub fn list_port_restrictions(&self, port: OutputPort) -> RestrictedColumns {
        match port.output {
            EdgeOutput::Main => self.outputs[port.node.0].clone(),
            EdgeOutput::Late => self.list_port_restrictions(self.graph.nodes[port.node.0].inputs[0][0]),
            EdgeOutput::Errors => self.trace_error_output(port.node.0),
        }
    }

    /// An error output has the raw row, and an error message that may quote it. Both must stay where any of the row's
    /// values must.
    fn trace_error_output(&self, index: usize) -> RestrictedColumns {
        let node = &self.graph.nodes[index];
        let (origin, row_description) = match node.kind {
            OperatorKind::Sink(_) | OperatorKind::Calc(_) | OperatorKind::TemporalJoin(_) => {
                let strictest = (0..node.inputs.len())
                    .flat_map(|input| self.list_input_restrictions(node, input))
                    .fold(None, |merged, value| self.merge_restrictions(merged, value));
                (strictest.map(|value| (value.source, value.column)), "a rejected row")
            }
            _ => {
                let column = self.source_residency(index).and_then(|residency| residency.columns.first());
                (column.map(|column| (index, column.clone())), "an undecodable row")
            }
        };

        let mut restrictions = Vec::new();
        for Field { name, .. } in error_schema().fields {
            restrictions.push(match &origin {
                Some((source, column)) if name == "raw" || name == "error" => {
                    Some(RestrictedValue::new(*source, column, format!("{name} of {row_description}")))
                }
                _ => None,
            });
        }
        restrictions
    }

    /// The values in an operator's input that must not leave their tier (`'residency.columns'`), merged over all of the
    /// input's edges.
    pub fn list_input_restrictions(&self, node: &GraphNode, input: usize) -> RestrictedColumns {
        node.inputs[input]
            .iter()
            .map(|port| self.list_port_restrictions(*port))
            .reduce(|merged, edge| {
                merged.into_iter().zip(edge).map(|(left, right)| self.merge_restrictions(left, right)).collect()
            })
            .unwrap_or_default()
    }

    /// Merges the `'residency.columns'` restrictions of two values. The lower tier's restriction applies, and a COUNT
    /// column can satisfy `'residency.min-rows'` only if it counts the rows of both.
    fn merge_restrictions(
        &self,
        left: Option<RestrictedValue>,
        right: Option<RestrictedValue>,
    ) -> Option<RestrictedValue> {
        match (left, right) {
            (Some(left), Some(right)) => {
                let count_columns = &left.count_columns & &right.count_columns;
                let stricter =
                    if self.declared_tier(right.source) < self.declared_tier(left.source) { right } else { left };
                Some(RestrictedValue { count_columns, ..stricter })
            }
            (left, right) => left.or(right),
        }
    }

    pub fn trace_next_node(&mut self, node: &GraphNode) -> Result<(), PlannerError> {
        let index = self.outputs.len();
        let mut restrictions = match &node.kind {
            OperatorKind::Source(source) => self.trace_source(index, source, &node.schema),
            OperatorKind::Calc(calc) => self.trace_calc(node, calc),
            _ => self.trace_by_column_origins(node)?,
        };

        if let OperatorKind::LookupJoin(join) = &node.kind {
            self.restrict_looked_up_columns(index, node, join, &mut restrictions);
        }
        if self.is_federated_sum_of_enough_rows(node) {
            restrictions.fill(None);
        }
        self.outputs.push(restrictions);
        Ok(())
    }

    fn trace_source(&self, index: usize, source: &Source, output: &Schema) -> RestrictedColumns {
        let physical: RestrictedColumns =
            source.physical.fields.iter().map(|field| self.find_declared_restriction(index, &field.name)).collect();

        let mut restrictions = Vec::new();
        for (expr, field) in source.project.iter().zip(&output.fields) {
            restrictions.push(self.find_declared_restriction(index, &field.name).or_else(|| {
                let computed = self.trace_expr(expr, &physical, &source.physical)?;
                Some(RestrictedValue { queried_column: field.name.clone(), ..computed })
            }));
        }
        restrictions
    }

    /// Adds the restrictions of a lookup table: to its fetched columns, and to the columns that equal its keys.
    fn restrict_looked_up_columns(
        &self,
        index: usize,
        node: &GraphNode,
        join: &LookupJoin,
        output: &mut RestrictedColumns,
    ) {
        let first_fetched = self.graph.schema(node.inputs[0][0]).len() - usize::from(node.changelog);
        let keys = join.keys.iter().filter_map(|key| match key.value {
            LookupKeyValue::Column(column) => Some((column, &key.field)),
            LookupKeyValue::Constant(_) => None,
        });

        for (column, field) in (first_fetched..).zip(&join.right.fields).chain(keys) {
            let declared = self.find_declared_restriction(index, &field.name);
            output[column] = self.merge_restrictions(output[column].take(), declared);
        }
    }

    fn find_declared_restriction(&self, source: usize, column: &str) -> Option<RestrictedValue> {
        let listed = self.source_residency(source)?.columns.iter().find(|name| *name == column)?;
        Some(RestrictedValue::new(source, listed, listed.clone()))
    }

    fn trace_calc(&self, node: &GraphNode, calc: &Calc) -> RestrictedColumns {
        // A filter like `HAVING COUNT(v) >= 10` lifts the restriction of the aggregates over `v`.
        let mut input = self.list_input_restrictions(node, 0);
        for restriction in &mut input {
            if let Some(value) = restriction
                && let Some(filter) = &calc.filter
                && let Some(min_rows) = self.required_min_rows(value)
                && value.count_columns.iter().any(|count| filter_guarantees_minimum(filter, *count, min_rows))
            {
                *restriction = None;
            }
        }

        let input_schema = self.graph.schema(node.inputs[0][0]);
        let mut output: RestrictedColumns =
            calc.project.iter().map(|expr| self.trace_expr(expr, &input, &input_schema)).collect();

        // The projection may move or drop the counts.
        for value in output.iter_mut().flatten() {
            value.count_columns = (0..calc.project.len())
                .filter(|index| {
                    as_column_index(strip_casts(&calc.project[*index]))
                        .is_some_and(|column| value.count_columns.contains(&column))
                })
                .collect();
        }
        output
    }

    /// Whether the node is the half of a federated learner at the sites, and its sums satisfy `'residency.min-rows'`.
    fn is_federated_sum_of_enough_rows(&self, node: &GraphNode) -> bool {
        let OperatorKind::Learn(learn) = &node.kind else { return false };
        let Some(federation) = learn.at_sites() else { return false };
        if learn.model.takes_image() {
            return false;
        }

        let input = self.list_input_restrictions(node, 0);
        learn
            .args
            .iter()
            .chain(&learn.label)
            .filter_map(|column| self.required_min_rows(input[*column].as_ref()?))
            .all(|min_rows| min_rows <= federation.min_rows)
    }

    /// Propagates `'residency.columns'` restrictions from an operator's input columns to the output columns that come
    /// from them.
    fn trace_by_column_origins(&self, node: &GraphNode) -> Result<RestrictedColumns, PlannerError> {
        let columns = self.graph.describe_output_columns(node)?;

        let mut inputs: Vec<RestrictedColumns> =
            (0..node.inputs.len()).map(|input| self.list_input_restrictions(node, input)).collect();
        // The operator may move or drop the count columns.
        for (input, restrictions) in inputs.iter_mut().enumerate() {
            for value in restrictions.iter_mut().flatten() {
                value.count_columns = find_output_positions(&columns, input, &value.count_columns);
            }
        }

        // The two columns of an equi-join key have the same value, so if one must not leave its tier, neither may the
        // other.
        let join_keys = node.kind.pairs();
        for (left, right) in join_keys {
            let merged = self.merge_restrictions(inputs[0][*left].clone(), inputs[1][*right].clone());
            inputs[0][*left] = merged.clone();
            inputs[1][*right] = merged;
        }

        let mut output: RestrictedColumns =
            columns.iter().map(|column| self.trace_column(&column.origin, &inputs)).collect();
        if let Some((keys, calls)) = node.kind.grouped() {
            let aggregated = self.trace_aggregate(node, keys, calls);
            output.splice(..aggregated.len(), aggregated);
        }
        Ok(output)
    }

    fn trace_column(&self, origin: &ColumnOrigin, inputs: &[RestrictedColumns]) -> Option<RestrictedValue> {
        match origin {
            ColumnOrigin::Input(input, column) | ColumnOrigin::Outer(input, column) => inputs[*input][*column].clone(),
            // A computed column. `template` is its SQL for error messages, such as `UNNEST({})`.
            ColumnOrigin::Made(operands, template) => {
                let operand = operands
                    .iter()
                    .fold(None, |merged, column| self.merge_restrictions(merged, inputs[0][*column].clone()))?;
                let expression = template.replacen("{}", &operand.expression, 1);
                Some(RestrictedValue { expression, count_columns: BTreeSet::new(), ..operand })
            }
        }
    }

    /// The value restricted by `'residency.columns'` that an expression over these columns would reveal, if any.
    fn trace_expr(&self, expr: &Expr, input: &RestrictedColumns, input_schema: &Schema) -> Option<RestrictedValue> {
        let expr = strip_casts(expr);
        if let ExprKind::Column(column) = expr.kind {
            return input[column].clone();
        }

        let mut restriction = None;
        expr.visit_columns(&mut |column| {
            restriction = self.merge_restrictions(restriction.take(), input[column].clone())
        });
        let operand = restriction?;

        let mut displayed = expr.clone();
        restore_sql_function_names(&mut displayed);
        let expression = replace_positions_with_names(&displayed.to_string(), |column| match input.get(column)? {
            Some(value) => Some(value.expression.clone()),
            None => Some(input_schema.fields.get(column).map(|field| field.name.clone()).unwrap_or_default()),
        });
        Some(RestrictedValue { expression, ..operand })
    }

    /// The values in an aggregate's output that must not leave their tier (`'residency.columns'`): first for the
    /// grouping keys, then for the aggregate calls.
    pub fn trace_aggregate(&self, node: &GraphNode, keys: &[usize], calls: &[AggregateCall]) -> RestrictedColumns {
        let input = self.list_input_restrictions(node, 0);

        let mut output = Vec::new();
        for key in keys {
            output.push(input[*key].clone().map(|value| RestrictedValue { count_columns: BTreeSet::new(), ..value }));
        }

        for call in calls {
            let revealed_column = if call.function == AggregateFunction::Count { None } else { call.arg };
            let Some(argument) = revealed_column.and_then(|column| input[column].clone()) else {
                output.push(None);
                continue;
            };

            output.push(Some(self.trace_aggregate_call(node, keys.len(), calls, call, argument)));
        }
        output
    }

    /// The result of `call`, which is one of `calls` and reads the restricted value `argument`.
    fn trace_aggregate_call(
        &self,
        node: &GraphNode,
        key_count: usize,
        calls: &[AggregateCall],
        call: &AggregateCall,
        argument: RestrictedValue,
    ) -> RestrictedValue {
        let distinct = if call.distinct { "DISTINCT " } else { "" };
        let expression = format!("{}({distinct}{})", call.sql(), argument.expression);
        let mut result = RestrictedValue { expression, count_call: None, count_columns: BTreeSet::new(), ..argument };

        // Only a function that blends its inputs, such as AVG, can hide them. Others, such as MAX, reveal a single
        // value however many rows they read.
        if call.function.is(BLENDED) {
            result.count_call = Some(format!("COUNT({distinct}{})", argument.expression));
            result.count_columns = (0..calls.len())
                .filter(|index| self.counts_values_of_call(node, &calls[*index], call))
                .map(|index| key_count + index)
                .collect();
        }
        result
    }

    /// Whether `count` is a lower bound for the number of values that `call` aggregates.
    fn counts_values_of_call(&self, node: &GraphNode, count: &AggregateCall, call: &AggregateCall) -> bool {
        let (AggregateFunction::Count, Some(counted), Some(aggregated)) = (count.function, count.arg, call.arg) else {
            return false;
        };

        // Ignore casts when comparing the arguments of COUNT and the other aggregate: `AVG(v)` reads a cast copy of
        // `v`, unlike `COUNT(v)`.
        let has_same_argument = node.inputs[0].iter().all(|port| match &self.graph.nodes[port.node.0].kind {
            OperatorKind::Calc(calc) if port.output == EdgeOutput::Main => {
                strip_casts(&calc.project[counted]).kind == strip_casts(&calc.project[aggregated]).kind
            }
            _ => counted == aggregated,
        });
        let counts_extra_duplicates = call.distinct && !count.distinct;
        let counts_filtered_rows = call.filter.is_some() && count.filter != call.filter;
        has_same_argument && !counts_extra_duplicates && !counts_filtered_rows
    }
}

/// The expression without casts, which change neither the origin of a value nor whether it is NULL.
fn strip_casts(expr: &Expr) -> &Expr {
    match &expr.kind {
        ExprKind::Cast { input, safe: false } => strip_casts(input),
        _ => expr,
    }
}

/// Renames the functions in an expression to their SQL names, for use in error messages.
fn restore_sql_function_names(expr: &mut Expr) {
    if let ExprKind::Call { function, .. } = &mut expr.kind {
        *function = function.trim_start_matches(Builtin::PREFIX).to_uppercase();
    }
    expr.children_mut().into_iter().for_each(restore_sql_function_names);
}

/// Whether a filter passes only rows in which this column is at least `minimum`.
fn filter_guarantees_minimum(filter: &Expr, column: usize, minimum: u64) -> bool {
    let ExprKind::Binary { op, left, right } = &filter.kind else { return false };
    let is_column_left = as_column_index(strip_casts(left)) == Some(column);
    let is_column_right = as_column_index(strip_casts(right)) == Some(column);

    match op {
        BinaryOp::And => {
            filter_guarantees_minimum(left, column, minimum) || filter_guarantees_minimum(right, column, minimum)
        }
        BinaryOp::GtEq | BinaryOp::Eq if is_column_left => {
            as_unsigned_literal(right).is_some_and(|value| value >= minimum)
        }
        // For integers, `count > 9` means `count >= 10`.
        BinaryOp::Gt if is_column_left => as_unsigned_literal(right).is_some_and(|value| value >= minimum - 1),
        BinaryOp::LtEq if is_column_right => as_unsigned_literal(left).is_some_and(|value| value >= minimum),
        BinaryOp::Lt if is_column_right => as_unsigned_literal(left).is_some_and(|value| value >= minimum - 1),
        _ => false,
    }
}

fn as_unsigned_literal(expr: &Expr) -> Option<u64> {
    match strip_casts(expr).kind {
        ExprKind::Literal(LiteralValue::Int(value)) => u64::try_from(value).ok(),
        _ => None,
    }
}

/// The positions of the output columns that are copies of these columns of an input.
fn find_output_positions(output: &[OutputColumn], input: usize, input_columns: &BTreeSet<usize>) -> BTreeSet<usize> {
    (0..output.len())
        .filter(|position| match output[*position].origin {
            ColumnOrigin::Input(side, column) | ColumnOrigin::Outer(side, column) => {
                side == input && input_columns.contains(&column)
            }
            ColumnOrigin::Made(..) => false,
        })
        .collect()
}
