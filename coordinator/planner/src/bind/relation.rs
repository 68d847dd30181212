//! Plans table functions in FROM as extension nodes on top of their planned input.

use super::window::window;
use super::{changelog, model, multiset, readings, recognize, tracking};
use crate::logical::catalog::CatalogTable;
use crate::logical::lookup::LookupSource;
use crate::logical::models::CatalogModel;
use crate::logical::ttl;
use crate::logical::unnest::scan;
use crate::rewrite::sets::{EXCEPT_ALL, INTERSECT_ALL};
use crate::rewrite::table_call::{ArgumentValue, TableCall, TableCallArgument};
use crate::statement::table_functions::{TableFunction, TableFunctionOutput};
use crate::statement::ttl::STATE_TTL;
use crate::text::build::string;
use crate::text::error::{PlannerError, near};
use crate::text::token::span;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{ExprSchemable, LogicalPlan, LogicalPlanBuilder};
use datafusion_sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, ObjectName, ObjectNamePart, Spanned, TableFactor, visit_expressions_mut,
};
use ef_connectors::connector::TableUse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The table function calls that were extracted from one query's syntax tree, to be planned separately.
#[derive(Debug)]
pub struct TableCalls {
    pub calls: Vec<TableCall>,
    pub models: BTreeMap<String, Arc<CatalogModel>>,
    /// The declared tables by name, for resolving the right side of a lookup join.
    pub tables: BTreeMap<String, Arc<CatalogTable>>,
    /// The session's time zone (`SET 'table.local-time-zone'`). None: UTC.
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
            let array = unnested(array, context)?;
            let plan = scan(array, *with_ordinality, at)?;
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))));
        }

        let TableFactor::Table { name, alias, args: None, version, .. } = &relation else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };

        if version.is_some() {
            let plan = if self.is_looked_up(name) {
                self.lookup(name)?
            } else {
                let mut plain = relation.clone();
                if let TableFactor::Table { version, alias, .. } = &mut plain {
                    (*version, *alias) = (None, None);
                }
                context.plan(plain)?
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
                None => Err(PlannerError::new("MATCH_RECOGNIZE without a pattern is not allowed", call.span)),
            },
            STATE_TTL => match call.args.as_slice() {
                [TableCallArgument { value: ArgumentValue::Number(ms), .. }] => Ok(ttl::node(input, *ms)),
                _ => Err(PlannerError::new("a STATE_TTL hint without a duration is not allowed", call.span)),
            },
            EXCEPT_ALL | INTERSECT_ALL => {
                let other = call.other.clone().map(|other| context.plan(other)).transpose()?;
                let other = other.unwrap_or_else(|| input.clone());
                let plan = multiset::plan(&call.function, input, other, call.span)?;
                return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias.clone()))));
            }
            name => match TableFunction::of(name) {
                Some(TableFunction { gives: TableFunctionOutput::Windows(make), parameters, .. }) => {
                    window(call, parameters, *make, input, self.zone.clone())
                }
                Some(TableFunction { gives: TableFunctionOutput::Model(function), .. }) => {
                    model::calls::plan(*function, call, input, &self.models, self.zone.clone())
                }
                Some(TableFunction { gives: TableFunctionOutput::Changelog, .. }) => changelog::plan(call, input),
                Some(TableFunction { gives: TableFunctionOutput::Resampled, .. }) => {
                    readings::resample(call, input, self.zone.clone())
                }
                Some(TableFunction { gives: TableFunctionOutput::EventTime, .. }) => {
                    readings::set_event_time(call, input)
                }
                Some(TableFunction { gives: TableFunctionOutput::Recommendations, .. }) => {
                    model::recommend::plan(call, input)
                }
                Some(TableFunction { gives: TableFunctionOutput::Tracks, .. }) => tracking::track(call, input),
                Some(TableFunction { gives: TableFunctionOutput::Crossings, .. }) => tracking::crossings(call, input),
                None => Err(PlannerError::new(format!("table function `{name}` does not exist"), call.span)),
            },
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(planned?, alias.clone()))))
    }
}

/// Plans the argument of UNNEST. DataFusion resolves only `table.column` or `column` of the tables to the left, so the
/// remaining parts of a longer name become field accesses.
fn unnested(array: &Expr, context: &mut dyn RelationPlannerContext) -> Result<datafusion_expr::Expr> {
    let as_written = context.sql_expr_to_logical_expr(array.clone(), &DFSchema::empty());
    if as_written.as_ref().is_ok_and(|planned| planned.get_type(&DFSchema::empty()).is_ok()) {
        return as_written;
    }

    let mut split = array.clone();
    let _ = visit_expressions_mut(&mut split, |expr| {
        let is_unresolved = |expr: &Expr, context: &mut dyn RelationPlannerContext| {
            let planned = context.sql_expr_to_logical_expr(expr.clone(), &DFSchema::empty());
            planned.and_then(|planned| planned.get_type(&DFSchema::empty())).is_err()
        };

        if let Expr::CompoundIdentifier(parts) = &*expr
            && is_unresolved(expr, context)
        {
            let mut forms =
                [2, 1].into_iter().filter(|length| *length < parts.len()).map(|length| fields_of(parts, length));
            if let Some(form) = forms.find(|form| !is_unresolved(form, context)) {
                *expr = form;
            }
        }
        ControlFlow::<()>::Continue(())
    });
    context.sql_expr_to_logical_expr(split, &DFSchema::empty())
}

/// Splits a dotted name into a column of `length` parts and accesses of its fields.
fn fields_of(parts: &[Ident], length: usize) -> Expr {
    let (column, fields) = parts.split_at(length);
    let root =
        if let [name] = column { Expr::Identifier(name.clone()) } else { Expr::CompoundIdentifier(column.to_vec()) };
    let access_chain = fields.iter().map(|field| AccessExpr::Dot(string(&field.value))).collect();
    Expr::CompoundFieldAccess { root: Box::new(Expr::Nested(Box::new(root))), access_chain }
}

fn can_be_looked_up(connector: &str) -> bool {
    ef_connectors::names(TableUse::LookedUp).any(|name| name == connector)
}

impl TableCalls {
    /// Whether FOR SYSTEM_TIME AS OF on this table is a lookup join against an external server, rather than a temporal join.
    fn is_looked_up(&self, name: &ObjectName) -> bool {
        let [ObjectNamePart::Identifier(ident)] = name.0.as_slice() else { return true };
        self.tables.get(&ident.value).is_some_and(|table| can_be_looked_up(table.connector()) && !table.is_snapshot())
    }

    /// Plans the right side of a lookup join.
    fn lookup(&self, name: &ObjectName) -> Result<LogicalPlan> {
        let at = span(name.span());
        let text = match name.0.as_slice() {
            [ObjectNamePart::Identifier(ident)] => ident.value.clone(),
            _ => name.to_string(),
        };
        let Some(table) = self.tables.get(&text) else {
            let error = PlannerError::new(format!("`{text}` is not a table that can be looked up"), at);
            return Err(error.hint(near(&text, self.tables.keys().map(String::as_str))).into());
        };

        let connector = table.connector();
        if !can_be_looked_up(connector) {
            let known: Vec<String> =
                ef_connectors::names(TableUse::LookedUp).map(|known| format!("'{known}'")).collect();
            let message = format!("table `{text}` with 'connector' = '{connector}' cannot be looked up");
            let hint = format!("accepted: FOR SYSTEM_TIME AS OF with a table on {}", known.join(" or "));
            return Err(PlannerError::new(message, at).hint(hint).into());
        }
        LogicalPlanBuilder::scan(text, Arc::new(LookupSource::new(table.clone())), None)?.build()
    }
}
