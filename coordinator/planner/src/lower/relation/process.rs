//! Lowers a process table function to one operator, whose input has only the columns that the call reads.

use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, convert_fields, expr, updating_input_error};
use crate::logical::process::{LogicalProcessCall, ProcessNode};
use crate::lower::graph::NodeId;
use crate::lower::graph::materialize::is_volatile_expr;
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use datafusion_common::{Column, DFSchema};
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{OperatorKind, Process, SortColumn, TimeDomain};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;

impl RelationLowering<'_> {
    pub fn lower_process_call(&mut self, node: &ProcessNode) -> Result<PendingRelation, PlannerError> {
        let mut input = self.lower_process_input(node)?;
        let mut columns =
            ProcessColumns { node, input: &input, projection: ProjectionBuilder { exprs: vec![], names: vec![] } };
        let process = columns.build_operator(self.state_ttl_ms(&input))?;

        let mut projection = columns.projection;
        if projection.exprs.is_empty() {
            // Rows need a column to be counted.
            projection.get_or_add_column(Expr::literal(LiteralValue::Boolean(true), DataType::Boolean), "row");
        }
        input.materialize_projection(projection, &mut self.graph)?;

        if let Some(column) = process.event_time_column()
            && !input.column_time_role(column).is_time_attribute()
        {
            let message = format!("{}: `{}` is not a time attribute here", node.call.name, input.names[column].name);
            return Err(PlannerError::new(message, node.call.span).hint("accepted: the column named in WATERMARK FOR"));
        }

        let mut schema = Schema::new(convert_fields(&node.schema));
        for (field, key) in schema.fields.iter_mut().zip(&process.keys) {
            *field = Field::new(&field.name, input.base.fields[*key].ty.clone(), true);
        }
        let kind = OperatorKind::Process(process);
        let port = self.graph.get_or_add_insert_only_node(kind, vec![input.ports], schema.clone());
        self.claim_uid(&node.call, port.node)?;

        let mut output = PendingRelation::new_insert_only(vec![port], schema);
        if let Some(rowtime) = node.rowtime_index()
            && node.event_time.is_some()
        {
            output.roles[rowtime] = ColumnTimeRole::Rowtime;
        }
        Ok(output)
    }

    fn lower_process_input(&mut self, node: &ProcessNode) -> Result<PendingRelation, PlannerError> {
        let mut input = self.lower_preferring_insert_only(&node.input)?;
        if input.is_changelog {
            return Err(updating_input_error(&node.call.name, node.call.span)
                .hint("accepted: an insert-only table; TO_CHANGELOG turns each update into a row"));
        }

        input.stop_forwarding_late_row_columns();
        Ok(input)
    }

    /// A view repeats its call wherever it is read, and equal calls share one operator. Neither is a conflict.
    fn claim_uid(&mut self, call: &LogicalProcessCall, operator: NodeId) -> Result<(), PlannerError> {
        let (first_span, first_operator) = *self.process_calls.entry(call.uid.clone()).or_insert((call.span, operator));
        if first_span == call.span || first_operator == operator {
            return Ok(());
        }

        let message = format!("two calls of process table functions have the uid '{}'", call.uid);
        Err(PlannerError::new(message, call.span)
            .hint("accepted: uid => 'name' with another name in each call; it identifies the call's state"))
    }
}

/// Collects the operator's input columns.
struct ProcessColumns<'a> {
    node: &'a ProcessNode,
    input: &'a PendingRelation,
    projection: ProjectionBuilder,
}

impl ProcessColumns<'_> {
    fn build_operator(&mut self, ttl_ms: Option<u64>) -> Result<Process, PlannerError> {
        let node = self.node;
        let call = &node.call;
        let keys = node.keys.iter().map(|key| self.add_column(key, None)).collect::<Result<_, _>>()?;
        let time = match &node.event_time {
            Some(time) => Some(TimeDomain::Event { column: self.add_column(time, None)? }),
            None => call.has_timers.then_some(TimeDomain::Processing),
        };

        let ties = self.add_tie_columns(time)?;
        let declared = node.columns.iter().zip(&call.signature.inputs);
        let inputs =
            declared.map(|(column, field)| self.add_column(column, Some(&field.ty))).collect::<Result<_, _>>()?;

        Ok(Process {
            function: call.reference.clone(),
            uid: call.uid.clone(),
            state_version: call.signature.state_version,
            keys,
            time,
            has_timers: call.has_timers,
            is_ordered: call.is_ordered,
            ties,
            inputs,
            input_names: call.signature.inputs.iter().map(|field| field.name.clone()).collect(),
            arguments: lower_arguments(call)?,
            results: Schema::new(call.signature.results.clone()),
            ttl_ms,
        })
    }

    fn add_tie_columns(&mut self, time: Option<TimeDomain>) -> Result<Vec<SortColumn>, PlannerError> {
        let node = self.node;
        let mut ties = Vec::new();

        // The operator orders by milliseconds, so a finer time is also the first tie.
        if node.call.is_ordered
            && let Some(TimeDomain::Event { column }) = time
            && let DataType::Timestamp(unit) | DataType::TimestampLtz(unit) = self.projection.exprs[column].ty
            && unit.per_milli() > 1
        {
            ties.push(SortColumn { column, descending: false, nulls_first: true });
        }

        for tie in &node.ties {
            let column = self.add_column(&tie.column, None)?;
            ties.push(SortColumn { column, descending: tie.descending, nulls_first: tie.nulls_first });
        }
        Ok(ties)
    }

    fn add_column(&mut self, column: &Column, declared: Option<&DataType>) -> Result<usize, PlannerError> {
        let index = self.node.input.schema().index_of_column(column).map_err(to_planner_error)?;
        let ty = &self.input.columns[index].ty;
        let value = expr::cast_to(Expr::column(index, ty.clone()), declared.unwrap_or(ty));
        Ok(self.projection.get_or_add_column(value, &column.name))
    }
}

fn lower_arguments(call: &LogicalProcessCall) -> Result<Vec<Expr>, PlannerError> {
    let mut arguments = Vec::new();
    for (argument, declared) in call.arguments.iter().zip(&call.signature.arguments) {
        let value =
            expr::lower_expr(argument, &DFSchema::empty()).map_err(|error| error.with_fallback_span(call.span))?;
        let ty = if declared.ty == DataType::Interval { DataType::Int64 } else { declared.ty.clone() };

        let found = if is_volatile_expr(&value, &BTreeSet::new()) {
            "a value that changes".to_owned()
        } else if !value.ty.casts_implicitly(&ty) {
            value.ty.to_string()
        } else {
            arguments.push(expr::cast_to(value, &ty));
            continue;
        };
        let message = format!("the argument {} of {} must be a constant {ty}, found {found}", declared.name, call.name);
        return Err(PlannerError::new(message, call.span));
    }
    Ok(arguments)
}
