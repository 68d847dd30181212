//! MATCH_RECOGNIZE: an operator that sorts the rows by event time, and one that matches them against the pattern.

use super::aggregate::{LoweredAggregateCall, call_of};
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, expr, fields};
use crate::logical::nodes::TimeAttribute;
use crate::logical::pattern::{self, MatchNode, PatternNavigation, ReadItem, TieBreakColumn};
use crate::text::diagnose::datafusion;
use crate::text::error::PlannerError;
use datafusion_expr::Expr as DfExpr;
use datafusion_expr::expr::AggregateFunction;
use ef_proto::plan::{
    AggregateCall, Match, NavigationColumn, OperatorKind, Over, PatternItem, PatternItemKind, PatternVariable,
    SortColumn, TimeDomain,
};
use ef_proto::schema::{DataType, Field, Schema};

impl RelationLowering<'_> {
    pub fn recognize(&mut self, node: &MatchNode) -> Result<PendingRelation, PlannerError> {
        let mut rel = self.final_rows(&node.input, "MATCH_RECOGNIZE", node.span)?;
        rel.carry = None;
        rel.make(&mut self.graph)?;
        let input = node.input.schema();
        let index = |column| input.index_of_column(column).map_err(datafusion);
        let time = match &node.time {
            TimeAttribute::Event(column) => TimeDomain::Event { column: index(column)? },
            TimeAttribute::Processing(_) => TimeDomain::Processing,
        };

        if let TimeDomain::Event { column } = time
            && !rel.role(column).is_time()
        {
            let what = format!(
                "MATCH_RECOGNIZE is ordered by `{}`, which is not a time attribute here",
                rel.names[column].name
            );
            return Err(PlannerError::new(what, node.span).hint("accepted: the column named in WATERMARK FOR"));
        }

        let keys: Vec<usize> = node.partition_by.iter().map(index).collect::<Result<_, _>>()?;
        let mut columns = ProjectionBuilder::of(&rel);
        let item_types = fields(&node.pattern.items);
        let mut items = Vec::with_capacity(node.items.len());

        for (ReadItem { variable, read, column, function }, field) in node.items.iter().zip(&item_types) {
            let picked = |offset: u64| {
                let column = column
                    .as_ref()
                    .ok_or_else(|| PlannerError::new("a value read by MATCH_RECOGNIZE has no column", node.span))?;
                Ok::<_, PlannerError>(NavigationColumn { column: index(column)?, offset })
            };

            let kind = match (read, function) {
                (PatternNavigation::First(offset), _) => PatternItemKind::First(picked(*offset)?),
                (PatternNavigation::Last(offset), _) => PatternItemKind::Last(picked(*offset)?),
                (PatternNavigation::Aggregate, Some((function, distinct))) => {
                    let args = column.iter().cloned().map(DfExpr::Column).collect();
                    let call = AggregateFunction::new_udf(function.clone(), args, *distinct, None, vec![], None);
                    let call = call_of(&DfExpr::AggregateFunction(call), field, &rel, input);
                    let LoweredAggregateCall { function, own, arg, distinct, out, .. } =
                        call.map_err(|error| error.or_at(node.span))?;
                    let arg_ty = arg.as_ref().map_or(DataType::Null, |arg| arg.ty.clone());
                    let arg = arg.map(|arg| columns.place(arg, "argument"));

                    PatternItemKind::Aggregate(AggregateCall {
                        function,
                        own,
                        arg,
                        arg_ty,
                        filter: None,
                        distinct,
                        ty: out.ty,
                    })
                }
                (PatternNavigation::Aggregate, None) => {
                    return Err(PlannerError::new(
                        "an aggregate in MATCH_RECOGNIZE has no aggregate function",
                        node.span,
                    ));
                }
            };
            items.push(PatternItem { variable: *variable, kind });
        }

        let mut ties = Vec::with_capacity(node.ties.len());
        for TieBreakColumn { column, descending, nulls_first } in &node.ties {
            ties.push(SortColumn { column: index(column)?, descending: *descending, nulls_first: *nulls_first });
        }

        rel.project(columns.exprs, columns.names, &mut self.graph)?;
        rel.make(&mut self.graph)?;
        let mut ports = rel.ports.clone();
        if time != TimeDomain::Processing {
            let sort = Over { keys: keys.clone(), time, calls: vec![], ttl_ms: None, ties: vec![], sorts: false };
            ports = vec![self.graph.add(OperatorKind::Over(sort), vec![ports], rel.base.clone(), false)];
        }

        let variable = |variable: &pattern::LogicalPatternVariable| {
            let condition = variable.condition.as_ref().map(|condition| expr::lower(condition, &node.pattern.items));
            let condition = condition.transpose().map_err(|error| error.or_at(node.span))?;
            Ok(PatternVariable {
                least: variable.least,
                most: variable.most,
                greedy: variable.greedy,
                condition: condition.map(|condition| expr::to_type(condition, &DataType::Boolean)),
            })
        };

        let variables = node.pattern.variables.iter().map(variable).collect::<Result<_, PlannerError>>()?;
        let names = fields(&node.schema);
        let mut measures = Vec::with_capacity(node.pattern.measures.len());
        for (measure, field) in node.pattern.measures.iter().zip(&names[keys.len()..]) {
            let measure = expr::lower(measure, &node.pattern.items).map_err(|error| error.or_at(node.span))?;
            measures.push(expr::to_type(measure, &field.ty));
        }

        let types = keys.iter().map(|key| rel.base.fields[*key].ty.clone());
        let types = types.chain(measures.iter().map(|measure| measure.ty.clone()));
        let schema = Schema::new(names.iter().zip(types).map(|(name, ty)| Field::new(&name.name, ty, true)).collect());
        let width = keys.len();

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

        let port = self.graph.add(kind, vec![ports], schema.clone(), false);
        let mut out = PendingRelation::of(vec![port], schema, false);
        for measure in 0..node.pattern.measures.len() {
            if time != TimeDomain::Processing && node.is_time(measure) {
                out.roles[width + measure] = ColumnTimeRole::Rowtime;
            }
        }
        Ok(out)
    }
}
