//! MATCH_RECOGNIZE: an operator that sorts the rows by event time, and one that matches them against the pattern.
//!
//! An *item* is a value that DEFINE or MEASURES reads from the matched rows, such as `LAST(A.price)`. Their expressions
//! refer to items instead of input columns. *Materializing* the input creates the operator that computes its columns.

use super::aggregate_call::lower_aggregate_call;
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, convert_fields, expr};
use crate::logical::nodes::TimeAttribute;
use crate::logical::pattern::{MatchNode, PatternNavigation, ReadItem, TieBreakColumn};
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use datafusion_common::Column;
use datafusion_expr::Expr as DfExpr;
use datafusion_expr::expr::AggregateFunction;
use ef_proto::expr::Expr;
use ef_proto::plan::{
    Match, NavigationColumn, OperatorKind, Over, PatternItem, PatternItemKind, PatternVariable, SortColumn, TimeDomain,
};
use ef_proto::schema::{DataType, Field, Schema};

impl RelationLowering<'_> {
    pub fn lower_match_recognize(&mut self, node: &MatchNode) -> Result<PendingRelation, PlannerError> {
        let mut input = self.lower_requiring_insert_only(&node.input, "MATCH_RECOGNIZE", node.span)?;
        input.stop_forwarding_late_row_columns();
        input.materialize(&mut self.graph)?;

        let time = resolve_time_domain(node, &input)?;
        let keys: Vec<usize> =
            node.partition_by.iter().map(|column| input_column_index(node, column)).collect::<Result<_, _>>()?;
        let key_count = keys.len();

        let mut projection = ProjectionBuilder::from_relation(&input);
        let mut items = Vec::with_capacity(node.items.len());
        for (item, field) in node.items.iter().zip(&convert_fields(&node.pattern.item_schema)) {
            items.push(lower_pattern_item(node, item, field, &input, &mut projection)?);
        }

        let ties = lower_tie_break_columns(node)?;

        input.materialize_projection(projection, &mut self.graph)?;
        let mut ports = input.ports.clone();
        if time != TimeDomain::Processing {
            // An OVER operator without functions emits each key's rows in time order. `sorts` is only for a query's
            // ORDER BY.
            let sort = Over { keys: keys.clone(), time, calls: vec![], ttl_ms: None, ties: vec![], sorts: false };
            ports =
                vec![self.graph.get_or_add_insert_only_node(OperatorKind::Over(sort), vec![ports], input.base.clone())];
        }

        let variables = lower_pattern_variables(node)?;
        let output_fields = convert_fields(&node.schema);
        let measures = lower_measures(node, &output_fields[key_count..])?;

        let schema = build_output_schema(&input, &keys, &measures, &output_fields);
        let kind = OperatorKind::Match(Match {
            keys,
            time,
            variables,
            items,
            measures,
            skip: node.pattern.skip,
            skip_variable: node.pattern.skip_variable,
            within_ms: node.pattern.within_ms,
            // As in Flink, only WITHIN limits how long a partial match is kept.
            ttl_ms: None,
            ties,
        });

        let port = self.graph.get_or_add_insert_only_node(kind, vec![ports], schema.clone());
        let mut output = PendingRelation::new_insert_only(vec![port], schema);
        for measure in 0..node.pattern.measures.len() {
            if time != TimeDomain::Processing && node.is_time_attribute_measure(measure) {
                output.roles[key_count + measure] = ColumnTimeRole::Rowtime;
            }
        }
        Ok(output)
    }
}

/// The further ORDER BY columns order rows with equal times.
fn lower_tie_break_columns(node: &MatchNode) -> Result<Vec<SortColumn>, PlannerError> {
    let mut ties = Vec::with_capacity(node.ties.len());
    for TieBreakColumn { column, descending, nulls_first } in &node.ties {
        ties.push(SortColumn {
            column: input_column_index(node, column)?,
            descending: *descending,
            nulls_first: *nulls_first,
        });
    }
    Ok(ties)
}

fn lower_measures(node: &MatchNode, fields: &[Field]) -> Result<Vec<Expr>, PlannerError> {
    let mut measures = Vec::with_capacity(node.pattern.measures.len());
    for (measure, field) in node.pattern.measures.iter().zip(fields) {
        measures.push(lower_pattern_expr(node, measure, &field.ty)?);
    }
    Ok(measures)
}

/// The output has the partition keys, then the measures.
fn build_output_schema(input: &PendingRelation, keys: &[usize], measures: &[Expr], output_fields: &[Field]) -> Schema {
    let types = keys.iter().map(|key| &input.base.fields[*key].ty).chain(measures.iter().map(|measure| &measure.ty));
    Schema::new(output_fields.iter().zip(types).map(|(field, ty)| Field::new(&field.name, ty.clone(), true)).collect())
}

fn input_column_index(node: &MatchNode, column: &Column) -> Result<usize, PlannerError> {
    node.input.schema().index_of_column(column).map_err(to_planner_error)
}

fn resolve_time_domain(node: &MatchNode, input: &PendingRelation) -> Result<TimeDomain, PlannerError> {
    let column = match &node.time {
        TimeAttribute::Event(column) => input_column_index(node, column)?,
        TimeAttribute::Processing(_) => return Ok(TimeDomain::Processing),
    };

    if !input.column_time_role(column).is_time_attribute() {
        let message =
            format!("MATCH_RECOGNIZE is ordered by `{}`, which is not a time attribute here", input.names[column].name);
        return Err(PlannerError::new(message, node.span).hint("accepted: the column named in WATERMARK FOR"));
    }
    Ok(TimeDomain::Event { column })
}

/// An item is a value that DEFINE or MEASURES reads from the matched rows, such as `LAST(A.price)` or `SUM(B.amount)`.
fn lower_pattern_item(
    node: &MatchNode,
    item: &ReadItem,
    field: &Field,
    input: &PendingRelation,
    projection: &mut ProjectionBuilder,
) -> Result<PatternItem, PlannerError> {
    let kind = match item.navigation {
        PatternNavigation::First(offset) => PatternItemKind::First(resolve_navigation_column(node, item, offset)?),
        PatternNavigation::Last(offset) => PatternItemKind::Last(resolve_navigation_column(node, item, offset)?),
        PatternNavigation::Aggregate => {
            let Some((function, distinct)) = &item.function else {
                return Err(PlannerError::new("an aggregate in MATCH_RECOGNIZE has no aggregate function", node.span));
            };

            let args = item.column.iter().cloned().map(DfExpr::Column).collect();
            let call = AggregateFunction::new_udf(function.clone(), args, *distinct, None, vec![], None);
            let lowered = lower_aggregate_call(&DfExpr::AggregateFunction(call), field, input, node.input.schema())
                .map_err(|error| error.with_fallback_span(node.span))?;
            PatternItemKind::Aggregate(lowered.into_plan_call(projection))
        }
    };
    Ok(PatternItem { variable: item.variable, kind })
}

fn resolve_navigation_column(node: &MatchNode, item: &ReadItem, offset: u64) -> Result<NavigationColumn, PlannerError> {
    let Some(column) = &item.column else {
        return Err(PlannerError::new("a value read by MATCH_RECOGNIZE has no column", node.span));
    };
    Ok(NavigationColumn { column: input_column_index(node, column)?, offset })
}

fn lower_pattern_variables(node: &MatchNode) -> Result<Vec<PatternVariable>, PlannerError> {
    let mut variables = Vec::with_capacity(node.pattern.variables.len());
    for variable in &node.pattern.variables {
        let condition = match &variable.condition {
            Some(condition) => Some(lower_pattern_expr(node, condition, &DataType::Boolean)?),
            None => None,
        };
        variables.push(PatternVariable {
            least: variable.min_rows,
            most: variable.max_rows,
            greedy: variable.greedy,
            condition,
        });
    }
    Ok(variables)
}

/// Lowers an expression over the pattern's items, and casts it to `ty`.
fn lower_pattern_expr(node: &MatchNode, expr: &DfExpr, ty: &DataType) -> Result<Expr, PlannerError> {
    let lowered =
        expr::lower_expr(expr, &node.pattern.item_schema).map_err(|error| error.with_fallback_span(node.span))?;
    Ok(expr::cast_to(lowered, ty))
}
