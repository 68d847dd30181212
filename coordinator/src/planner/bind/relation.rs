//! Table functions in FROM: the window functions and ML_PREDICT become extension nodes over their planned input.

use super::columns::{find, place};
use super::window::window;
use super::{changelog, multiset, recognize};
use crate::planner::logical::catalog::Table;
use crate::planner::logical::lookup::LookupSource;
use crate::planner::logical::nodes::OperatorNode;
use crate::planner::logical::ttl;
use crate::planner::logical::unnest::scan;
use crate::planner::rewrite::sets::{EXCEPT_ALL, INTERSECT_ALL};
use crate::planner::rewrite::table_call::{Argument, ArgumentValue, TableCall};
use crate::planner::statement::table_functions::{Gives, TableFunction};
use crate::planner::statement::ttl::STATE_TTL;
use crate::planner::text::diagnose::from_datafusion;
use crate::planner::text::error::{PlannerError, near};
use crate::planner::text::token::span;
use crate::planner::text::types::closed;
use datafusion_common::{Column, DFSchema, DataFusionError, Result};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{Cast, Expr, Extension, LogicalPlan, LogicalPlanBuilder};
use datafusion_sql::sqlparser::ast::{ObjectName, ObjectNamePart, Spanned, TableFactor};
use ef_connectors::connector::Use;
use ef_proto::plan::Model;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The table calls of one query, as its rewrite found them.
#[derive(Debug)]
pub struct TableCalls {
    pub calls: Vec<TableCall>,
    pub models: BTreeMap<String, Arc<Model>>,
    /// The tables that a lookup join may name.
    pub tables: BTreeMap<String, Arc<Table>>,
    /// The catalog's time zone.
    pub zone: Option<String>,
}

impl RelationPlanner for TableCalls {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::UNNEST { alias, array_exprs, with_ordinality, .. } = &relation {
            let at = span(relation.span());
            let [array] = array_exprs.as_slice() else {
                return Err(PlannerError::new("UNNEST takes one array or map", at).into());
            };
            let array = context.sql_expr_to_logical_expr(array.clone(), &DFSchema::empty())?;
            let plan = scan(array, *with_ordinality, at)?;
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))));
        }
        let TableFactor::Table { name, alias, args: None, version, .. } = &relation else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        if version.is_some() {
            let plan = match self.is_looked_up(name) {
                true => self.lookup(name)?,
                false => {
                    let mut plain = relation.clone();
                    if let TableFactor::Table { version, alias, .. } = &mut plain {
                        (*version, *alias) = (None, None);
                    }
                    context.plan(plain)?
                }
            };
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))));
        }
        let Some(call) = TableCall::by_reference(name).and_then(|n| self.calls.get(n)) else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let input = context.plan(call.input.clone())?;
        let planned = match call.function.as_str() {
            "MATCH_RECOGNIZE" => match &call.recognize {
                Some(recognize) => recognize::plan(call, recognize, input, context),
                None => Err(PlannerError::new("MATCH_RECOGNIZE without a pattern", call.span)),
            },
            STATE_TTL => match call.args.as_slice() {
                [Argument { value: ArgumentValue::Number(ms), .. }] => Ok(ttl::node(input, *ms)),
                _ => Err(PlannerError::new("a hint without its time", call.span)),
            },
            EXCEPT_ALL | INTERSECT_ALL => {
                let other = call.other.clone().map(|other| context.plan(other)).transpose()?;
                let other = other.unwrap_or_else(|| input.clone());
                let plan = multiset::plan(&call.function, input, other, call.span)?;
                return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))));
            }
            name => match TableFunction::of(name) {
                Some(TableFunction { gives: Gives::Windows(make), parameters, .. }) => {
                    window(call, parameters, *make, input, self.zone.clone())
                }
                Some(TableFunction { gives: Gives::Predictions, .. }) => self.predict(call, input),
                Some(TableFunction { gives: Gives::Changelog, .. }) => changelog::plan(call, input),
                None => Err(PlannerError::new(format!("table function `{name}` does not exist"), call.span)),
            },
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(planned?, alias.clone()))))
    }
}

fn can_be_looked_up(connector: &str) -> bool {
    ef_connectors::names(Use::LookedUp).any(|name| name == connector)
}

impl TableCalls {
    /// Whether FOR SYSTEM_TIME AS OF queries an external server, and not a version.
    fn is_looked_up(&self, name: &ObjectName) -> bool {
        let [ObjectNamePart::Identifier(ident)] = name.0.as_slice() else { return true };
        self.tables.get(&ident.value).is_some_and(|table| can_be_looked_up(table.connector()))
    }

    /// The right side of a join with FOR SYSTEM_TIME AS OF.
    fn lookup(&self, name: &ObjectName) -> Result<LogicalPlan> {
        let at = span(name.span());
        let text = match name.0.as_slice() {
            [ObjectNamePart::Identifier(ident)] => ident.value.clone(),
            _ => name.to_string(),
        };
        let Some(table) = self.tables.get(&text) else {
            let error = PlannerError::new(format!("`{text}` is no table that can be looked up"), at);
            return Err(error.hint(near(&text, self.tables.keys().map(String::as_str))).into());
        };
        let connector = table.connector();
        if !can_be_looked_up(connector) {
            let known: Vec<String> = ef_connectors::names(Use::LookedUp).map(|known| format!("'{known}'")).collect();
            let message = format!("table `{text}` with 'connector' = '{connector}' cannot be looked up");
            let hint = format!("accepted: FOR SYSTEM_TIME AS OF with a table on {}", known.join(" or "));
            return Err(PlannerError::new(message, at).hint(hint).into());
        }
        LogicalPlanBuilder::scan(text, Arc::new(LookupSource::new(table.clone())), None)?.build()
    }

    fn predict(&self, call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
        let (mut model, mut columns) = (None, None);
        for arg in &call.args {
            match &arg.value {
                ArgumentValue::Model(name) => model = Some((name, arg.span)),
                ArgumentValue::Descriptor(idents) => columns = Some((idents, arg.span)),
                ArgumentValue::Number(_) | ArgumentValue::Words(_) => {}
            }
        }
        let (Some((name, model_at)), Some((idents, at))) = (model, columns) else {
            return Err(PlannerError::new("ML_PREDICT without its model or its descriptor", call.span));
        };
        let Some(model) = self.models.get(name) else {
            return Err(PlannerError::new(format!("model `{name}` does not exist"), model_at)
                .hint(near(name, self.models.keys().map(String::as_str))));
        };
        let wanted = &model.inputs.fields;
        if wanted.len() != idents.len() {
            let listed: Vec<String> = wanted.iter().map(|field| format!("{} {}", field.name, field.ty)).collect();
            return Err(PlannerError::new(
                format!("model `{name}` has {} inputs, the descriptor {} columns", wanted.len(), idents.len()),
                at,
            )
            .hint(format!("accepted: columns for {}", listed.join(", "))));
        }
        let mut args = Vec::with_capacity(idents.len());
        let mut casts: Vec<Expr> = Vec::new();
        for (ident, field) in idents.iter().zip(wanted) {
            let column = find(&input, ident)?;
            let fail = |error: DataFusionError| from_datafusion(error, place(ident));
            let index = input.schema().index_of_column(&column).map_err(fail)?;
            let found = closed(input.schema().field(index).data_type()).map_err(fail)?;
            if found == field.ty {
                args.push(column);
                continue;
            }
            // Models are trained on floats; a DOUBLE column may feed a FLOAT input.
            let fits = found.casts_implicitly(&field.ty) || found.is_numeric() && field.ty.is_numeric();
            if !fits {
                return Err(PlannerError::new(
                    format!(
                        "input `{}` of model `{name}` is {}, column `{}` is {found}",
                        field.name, field.ty, ident.value
                    ),
                    place(ident),
                )
                .hint("accepted: a column of the input's type; CAST it in a subquery"));
            }
            let alias = format!("__ef_model_input_{}", args.len());
            casts.push(Expr::Cast(Cast::new(Box::new(Expr::Column(column)), field.ty.to_arrow())).alias(&alias));
            args.push(Column::new_unqualified(alias));
        }
        self.with_casts(call, input, model, args, casts).map_err(|error| from_datafusion(error, call.span))
    }

    /// Casts go below the node, and their columns away above it.
    fn with_casts(
        &self,
        call: &TableCall,
        input: LogicalPlan,
        model: &Arc<Model>,
        args: Vec<Column>,
        casts: Vec<Expr>,
    ) -> Result<LogicalPlan> {
        debug_assert_eq!(call.function, "ML_PREDICT");
        let columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
        let input = match casts.is_empty() {
            true => input,
            false => LogicalPlanBuilder::from(input).project(columns.iter().cloned().chain(casts.clone()))?.build()?,
        };
        let node = OperatorNode::try_new(input, model.clone(), args, call.span)?;
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
        if casts.is_empty() {
            return Ok(plan);
        }
        let kept = plan.schema().columns().into_iter().enumerate();
        let kept = kept
            .filter(|(i, _)| !(columns.len()..columns.len() + casts.len()).contains(i))
            .map(|(_, column)| Expr::Column(column));
        LogicalPlanBuilder::from(plan).project(kept.collect::<Vec<_>>())?.build()
    }
}
