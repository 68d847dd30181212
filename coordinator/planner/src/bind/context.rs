//! The context for DataFusion's SQL planner while it plans one statement: the catalog's tables and views, functions,
//! types, and Flink's rules for operators and field access.

use super::operators::FlinkExpressions;
use super::relation::TableCalls;
use crate::functions::LIBRARY;
use crate::logical::catalog::{PlannerTable, SqlCatalog};
use crate::logical::{lookup, opaque, udf, using, window_functions};
use crate::optimize::OPTIONS;
use crate::rewrite::name_spans::NameSpans;
use crate::rewrite::table_call::TableCall;
use crate::text::error::missing_table_error;
use crate::text::types::FlinkTypes;
use arrow_schema::{DataType as Arrow, SchemaRef};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{Result, TableReference, plan_err};
use datafusion_expr::planner::{ContextProvider, ExprPlanner, RelationPlanner, TypePlanner};
use datafusion_expr::{AggregateUDF, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource, WindowUDF};
use std::borrow::Cow;
use std::sync::Arc;

/// The tables, views, functions and types that DataFusion's SQL planner can look up while it plans one statement.
pub struct StatementContext<'a> {
    catalog: &'a SqlCatalog,
    name_spans: &'a NameSpans,
    relation_planners: Vec<Arc<dyn RelationPlanner>>,
    expr_planners: Vec<Arc<dyn ExprPlanner>>,
}

impl<'a> StatementContext<'a> {
    pub fn new(catalog: &'a SqlCatalog, calls: Vec<TableCall>, name_spans: &'a NameSpans) -> StatementContext<'a> {
        let relation_planners: Vec<Arc<dyn RelationPlanner>> = vec![Arc::new(TableCalls {
            calls,
            models: catalog.models.clone(),
            tables: catalog.tables.clone(),
            zone: catalog.zone.clone(),
        })];
        StatementContext { catalog, name_spans, relation_planners, expr_planners: vec![Arc::new(FlinkExpressions)] }
    }
}

impl ContextProvider for StatementContext<'_> {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        let TableReference::Bare { table } = &name else {
            return plan_err!(
                "`{name}` is not a plain name: there are no catalogs and databases; a file needs quotes: '{name}'"
            );
        };
        if let Some(table) = self.catalog.tables.get(table.as_ref()) {
            return Ok(Arc::new(PlannerTable::new(table.clone())));
        }
        if let Some(view) = self.catalog.views.get(table.as_ref()) {
            return Ok(Arc::new(ViewSource { plan: view.plan.clone() }));
        }
        let known = self.catalog.tables.keys().chain(self.catalog.views.keys()).map(String::as_str);
        Err(missing_table_error(table, self.name_spans.table_span(table), known).into())
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.expr_planners
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.relation_planners
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(Arc::new(FlinkTypes))
    }

    /// Looks among the built-in functions, then the dummy functions that carry Flink's syntax through DataFusion's
    /// planner, then the user-defined ones.
    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        LIBRARY
            .scalars
            .get(name)
            .cloned()
            .or_else(|| opaque::find_opaque_udf(name))
            .or_else(|| lookup::find_as_of_marker_udf(name))
            .or_else(|| using::find_qualified_column_marker_udf(name))
            .or_else(|| udf::find_scalar_udf(name, &self.catalog.functions))
    }

    fn get_higher_order_meta(&self, _name: &str) -> Option<Arc<HigherOrderUDF>> {
        None
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        LIBRARY.aggregates.get(name).cloned().or_else(|| udf::find_aggregate_udf(name, &self.catalog.functions))
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        window_functions::find_window_function(name)
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<Arrow> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        &OPTIONS
    }

    fn udf_names(&self) -> Vec<String> {
        LIBRARY.scalars.keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        vec![]
    }

    fn udaf_names(&self) -> Vec<String> {
        LIBRARY.aggregates.keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        vec![]
    }
}

/// A SQL view as a DataFusion table source. A scan of the view is replaced by the view's plan.
struct ViewSource {
    plan: Arc<LogicalPlan>,
}

impl TableSource for ViewSource {
    fn schema(&self) -> SchemaRef {
        Arc::new(self.plan.schema().as_arrow().clone())
    }

    fn get_logical_plan(&self) -> Option<Cow<'_, LogicalPlan>> {
        Some(Cow::Borrowed(&self.plan))
    }
}
