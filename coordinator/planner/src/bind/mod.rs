//! Binds statements in order against the catalog: declarations extend it, and queries become optimised logical plans.

mod array_subquery;
pub mod bound;
pub mod changelog;
pub mod columns;
pub mod context;
pub mod declare;
mod implied_keys;
pub mod model;
pub mod multiset;
pub mod readings;
pub mod recognize;
pub mod relation;
pub mod settings;
pub mod sink_casts;
mod tracking;
mod window;

use crate::contract::inspector::ModelInspector;
use crate::logical::catalog::{CatalogTable, CatalogView, SqlCatalog};
use crate::logical::{lookup, opaque, precision, size, subquery, time, udf, unnest, using};
use crate::optimize::{analyze, optimize};
use crate::rewrite::name_spans::NameSpans;
use crate::statement::like::merge;
use crate::statement::tree::{
    ColumnDef, ColumnDefKind, CreateTable, DropTarget, ParsedStatement, ShowTarget, StatementKind,
};
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::{LengthConstraint, closed};
use crate::text::vars;
use crate::{rewrite, statement};
use bound::{BoundInsert, BoundScript, InsertTarget, SessionSetting};
use context::StatementContext;
use datafusion_common::Column;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion_sql::planner::SqlToRel;
use datafusion_sql::sqlparser::ast;
use declare::create_table;
use ef_proto::schema::{DataType, Field};
use ef_proto::zone::ZoneRules;
use model::sharing::ModelCallSharing;
use sink_casts::fit;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Parses a file, replaces its variables, and binds every statement.
pub fn bind(
    sql: &str,
    vars: &BTreeMap<String, String>,
    models: &dyn ModelInspector,
) -> Result<BoundScript, PlannerError> {
    let run = || {
        let source = vars::substitute(sql, vars)?;
        let (statements, ttls, notices) = statement::parse(&source)?;
        let mut binder =
            Binder { models, bound: BoundScript::default(), declared: BTreeMap::new(), sharing: Default::default() };
        statement::width::check(&statements)?;
        statement::expansion::check(&statements)?;
        binder.bound.notices = notices;
        binder.bound.catalog.ttls = ttls;
        binder.bound.catalog.zone = zone(&statements);

        let count = statements.len();
        for (i, statement) in statements.into_iter().enumerate() {
            let span = statement.span;
            binder.statement(statement, i + 1 == count).map_err(|error| error.or_at(span))?;
        }

        binder.sharing.finish(&mut binder.bound.inserts, binder.bound.catalog.zone.is_some())?;
        Ok(binder.bound)
    };
    run().map_err(|error| opaque::located(error, sql))
}

/// The session's time zone, from the file's last `SET 'table.local-time-zone'`. None: UTC, or an unknown zone, which is
/// reported later.
fn zone(statements: &[ParsedStatement]) -> Option<String> {
    const KEY: &str = "table.local-time-zone";
    let mut zone = None;
    for statement in statements {
        match &statement.kind {
            StatementKind::Set { key, value } if key == KEY => zone = Some(value.trim()),
            StatementKind::Reset { key } if key.as_ref().is_none_or(|key| key == KEY) => zone = None,
            _ => {}
        }
    }
    zone.filter(|zone| ZoneRules::parse(zone).is_ok_and(|zone| !zone.is_utc())).map(str::to_string)
}

struct Binder<'a> {
    models: &'a dyn ModelInspector,
    bound: BoundScript,
    /// The original table declarations, for `CREATE TABLE … LIKE`.
    declared: BTreeMap<String, CreateTable>,
    sharing: ModelCallSharing,
}

impl Binder<'_> {
    fn statement(&mut self, statement: ParsedStatement, last: bool) -> Result<(), PlannerError> {
        let span = statement.span;
        let catalog = &mut self.bound.catalog;
        match statement.kind {
            StatementKind::CreateTable(table) => {
                if taken(catalog, &table.name, table.unless_exists)? {
                    return Ok(());
                }

                let mut table = *table;
                let query = table.query.take();
                if let Some(query) = &query {
                    let columns = self.columns(query, &table, span)?;
                    table.columns.splice(0..0, columns);
                }

                let name = table.name.clone();
                let catalog = &mut self.bound.catalog;
                if let Some(like) = table.like.take() {
                    let known = self.declared.keys().map(String::as_str);
                    let base = self.declared.get(&like.table.text);
                    table = merge(table, &like, base.ok_or_else(|| like.table.unknown("table", known))?)?;
                }

                self.declared.insert(table.name.text.clone(), table.clone());
                let mut table = create_table(catalog, table, span)?;
                describe(&mut table, self.models)?;
                catalog.tables.insert(table.name.clone(), Arc::new(table));
                if let Some(query) = query {
                    self.insert(name, vec![], *query, span)?;
                }
            }
            StatementKind::CreateView { name, columns, query, unless_exists } => {
                if taken(catalog, &name, unless_exists)? {
                    return Ok(());
                }
                let (plan, places) = self.query(*query, span)?;
                let plan = rename(plan, &columns, &name).map_err(|error| error.or_at(name.span))?;
                // Analyse the view now, so that its errors point to this statement. It is planned again with each query
                // that reads it.
                analyze(plan.clone()).map_err(|error| places.error(error, span))?;
                self.bound.catalog.views.insert(name.text, CatalogView { plan: Arc::new(plan) });
            }
            StatementKind::CreateModel(statement) => {
                let name = &statement.name;
                if catalog.models.contains_key(&name.text) {
                    if statement.unless_exists {
                        return Ok(());
                    }
                    return Err(PlannerError::new(format!("model `{}` already exists", name.text), name.span));
                }

                let declared = model::create(self.models, &statement)?;
                self.bound.notices.extend(model::learner::warn_of_fixed_baseline(&statement, &declared));
                catalog.models.insert(name.text.clone(), Arc::new(declared));
            }
            StatementKind::CreateFunction { name, source, unless_exists } => {
                let key = name.text.to_lowercase();
                if catalog.functions.contains_key(&key) {
                    if unless_exists {
                        return Ok(());
                    }
                    return Err(PlannerError::new(format!("function `{}` already exists", name.text), name.span));
                }
                catalog.functions.insert(key, Arc::new(udf::create(self.models, &name, &source)?));
            }
            StatementKind::Drop { what, name, if_exists } => {
                drop_object(catalog, what, &name, if_exists)?;
                if what == DropTarget::Table {
                    self.declared.remove(&name.text);
                }
            }
            StatementKind::Describe(name) => {
                let text = described(catalog, &name)?;
                self.bound.notices.push(format!("line {}: {text}", span.line));
            }
            StatementKind::Show(shown) => {
                let list = |names: Vec<&String>| {
                    if names.is_empty() {
                        "none".to_string()
                    } else {
                        names.into_iter().cloned().collect::<Vec<_>>().join(", ")
                    }
                };

                let text = match shown {
                    ShowTarget::Tables => format!("tables: {}", list(catalog.tables.keys().collect())),
                    ShowTarget::Views => format!("views: {}", list(catalog.views.keys().collect())),
                    ShowTarget::Models => format!("models: {}", list(catalog.models.keys().collect())),
                    ShowTarget::Functions => format!("functions: {}", list(catalog.functions.keys().collect())),
                };
                self.bound.notices.push(format!("line {}: {text}", span.line));
            }
            StatementKind::Set { key, value } => {
                self.bound.config.insert(key, SessionSetting { value, span });
            }
            StatementKind::Reset { key: Some(key) } => {
                self.bound.config.remove(&key);
            }
            StatementKind::Reset { key: None } => self.bound.config.clear(),
            StatementKind::Insert { table, columns, query } => self.insert(table, columns, *query, span)?,
            StatementKind::Query(query) => {
                if !last {
                    return Err(PlannerError::new("a SELECT that is not the last statement", span)
                        .hint("accepted: INSERT INTO table SELECT …, and one bare SELECT at the end of the file"));
                }
                let (plan, places) = self.query(*query, span)?;
                let plan = precision::resolve(plan)
                    .and_then(unique_names)
                    .and_then(analyze)
                    .and_then(|plan| self.optimized(plan))
                    .map_err(|error| places.error(error, span))?;
                self.bound.inserts.push(BoundInsert { target: InsertTarget::Stdout, plan, span });
            }
        }
        Ok(())
    }

    /// Optimises the analysed plan of the next INSERT.
    fn optimized(&mut self, plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        self.sharing.add(self.bound.inserts.len(), &plan)?;
        optimize(plan, self.bound.catalog.zone.is_some())
    }

    fn query(&self, mut query: ast::Query, span: SqlSpan) -> Result<(LogicalPlan, NameSpans), PlannerError> {
        loop {
            match self.planned(&query, span) {
                Err(error) if rewrite::constant(&mut query, &error) => {}
                planned => return planned,
            }
        }
    }

    fn planned(&self, written: &ast::Query, span: SqlSpan) -> Result<(LogicalPlan, NameSpans), PlannerError> {
        let catalog = &self.bound.catalog;
        let mut query = written.clone();
        let (calls, places) = rewrite::query(&mut query, catalog)?;
        let plan_query = |query, calls| {
            SqlToRel::new(&StatementContext::new(catalog, calls, &places))
                .sql_statement_to_plan(ast::Statement::Query(Box::new(query)))
        };
        let plan = plan_query(query, calls).map_err(|error| places.error(error, span))?;
        size::plan(&plan, span)?;

        let plan = implied_keys::mark_written(plan, || {
            let mut query = written.clone();
            let (mut calls, _) = rewrite::query(&mut query, catalog)?;
            implied_keys::add_key_counts(&mut query, &mut calls);
            plan_query(query, calls)
        });
        let plan = plan.and_then(implied_keys::remove_implied).map_err(|error| places.error(error, span))?;
        let plan = using::resolve(plan).map_err(|error| places.error(error, span))?;
        let plan = array_subquery::resolve(plan).map_err(|error| places.error(error, span))?;
        let plan = unnest::resolve(lookup::resolve(plan)?)?;
        let plan = subquery::resolve(plan).map_err(|error| places.error(error, span))?;
        let plan = named_values(plan).map_err(|error| places.error(error, span))?;
        check_order(&plan, &places)?;
        Ok((plan, places))
    }

    /// Derives the columns of a `CREATE TABLE … AS SELECT` from its query.
    fn columns(&self, query: &ast::Query, table: &CreateTable, span: SqlSpan) -> Result<Vec<ColumnDef>, PlannerError> {
        if let Some(column) = table.columns.first() {
            let error = PlannerError::new("columns in a CREATE TABLE … AS SELECT", column.name.span);
            return Err(error.hint(
                "accepted: declare columns with types and then use INSERT INTO; or declare no columns, to use \
             those of the query",
            ));
        }

        let (plan, places) = self.query(query.clone(), span)?;
        let plan = unique_names(plan).and_then(analyze).map_err(|error| places.error(error, span))?;
        let column = |field: &Arc<arrow_schema::Field>| {
            let ty = closed(field.data_type()).map_err(|error| from_datafusion(error, span))?;
            if ty == DataType::Null {
                let error = PlannerError::new(format!("column `{}` has no type", field.name()), span);
                return Err(error.hint("accepted: CAST(NULL AS type)"));
            }
            let name = SpannedName { text: field.name().clone(), span };
            Ok(ColumnDef {
                kind: ColumnDefKind::Physical(Field::new(field.name(), ty, true)),
                fit: LengthConstraint::Any,
                name,
            })
        };
        plan.schema().fields().iter().map(column).collect()
    }

    fn insert(
        &mut self,
        name: SpannedName,
        columns: Vec<SpannedName>,
        query: ast::Query,
        span: SqlSpan,
    ) -> Result<(), PlannerError> {
        let Some(table) = self.bound.catalog.tables.get(&name.text).cloned() else {
            if self.bound.catalog.views.contains_key(&name.text) {
                return Err(PlannerError::new(
                    format!("`{}` is a view and cannot be written to", name.text),
                    name.span,
                )
                .hint("accepted: INSERT INTO a table"));
            }
            return Err(name.unknown("table", self.bound.catalog.tables.keys().map(String::as_str)));
        };

        let (plan, places) = self.query(query, span)?;
        let plan = precision::resolve(plan).and_then(analyze).map_err(|error| places.error(error, span))?;
        let plan = fit(plan, &table, &name, &columns)?;
        let plan = analyze(plan).and_then(|plan| self.optimized(plan)).map_err(|error| places.error(error, span))?;
        self.bound.inserts.push(BoundInsert { target: InsertTarget::Table(name.text), plan, span });
        Ok(())
    }
}

/// Names the columns of VALUES as Flink does: `EXPR$0`, `EXPR$1`, and so on.
fn named_values(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    if !matches!(plan, LogicalPlan::Values(_)) {
        return Ok(plan);
    }
    let columns = plan.schema().columns().into_iter().enumerate();
    let named: Vec<Expr> = columns.map(|(at, column)| Expr::Column(column).alias(format!("EXPR${at}"))).collect();
    LogicalPlanBuilder::from(plan).project(named)?.build()
}

/// Rejects an ORDER BY that a stream cannot support: its rows can only be sorted by their time attribute.
fn check_order(plan: &LogicalPlan, places: &NameSpans) -> Result<(), PlannerError> {
    match plan {
        LogicalPlan::Projection(projection) => check_order(&projection.input, places),
        LogicalPlan::Sort(sort) if time::order(sort).is_none() => Err(time::no_order(places.order)),
        _ => Ok(()),
    }
}

/// Renames duplicate columns as Flink does: `id` and `id0`.
fn unique_names(plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
    let fields: Vec<_> = plan.schema().iter().map(|(table, field)| (table.cloned(), field.name().clone())).collect();
    let mut taken: BTreeSet<String> = BTreeSet::new();
    let mut renamed = false;
    let columns = fields.into_iter().map(|(table, name)| {
        let mut unique = name.clone();
        let mut number = 0;
        while !taken.insert(unique.clone()) {
            unique = format!("{name}{number}");
            number += 1;
        }
        renamed |= unique != name;
        Expr::Column(Column::new(table, name)).alias(unique)
    });

    let columns: Vec<Expr> = columns.collect();
    if renamed { LogicalPlanBuilder::from(plan).project(columns)?.build() } else { Ok(plan) }
}

/// Reads the descriptor files of a table's protobuf formats, and stores the contents as an option, so that the files are
/// not needed later.
fn describe(table: &mut CatalogTable, files: &dyn ModelInspector) -> Result<(), PlannerError> {
    const FILE: &str = "protobuf.descriptor-file";
    let keys: Vec<String> = table.options.keys().filter(|key| key.ends_with(FILE)).cloned().collect();
    for key in keys {
        let prefix = key.strip_suffix(FILE).unwrap_or_default();
        // If the message name option is missing, skip the table: the protobuf format reports a better error later.
        let Some(message) = table.options.get(&format!("{prefix}protobuf.message-class-name")) else { continue };
        let path = &table.options[&key];
        let descriptor = files.descriptor(path, message).map_err(|error| {
            let place = table.place_of(&key);
            PlannerError::new(format!("table `{}`: option '{key}': file '{path}': {error}", table.name), place)
        })?;
        table.options.insert(format!("{prefix}protobuf.descriptor"), descriptor);
    }
    Ok(())
}

/// The output of DESCRIBE for a table or view.
fn described(catalog: &SqlCatalog, name: &SpannedName) -> Result<String, PlannerError> {
    let column = |field: &Field| {
        let null = if field.nullable { "" } else { " NOT NULL" };
        format!("{} {}{null}", field.name, field.ty)
    };

    if let Some(table) = catalog.tables.get(&name.text) {
        let mut parts: Vec<String> = table.schema().fields.iter().map(column).collect();
        if !table.primary_key.is_empty() {
            parts.push(format!("PRIMARY KEY ({})", table.primary_key.join(", ")));
        }
        parts.extend(table.watermark.iter().map(|watermark| format!("WATERMARK FOR {}", watermark.column)));
        return Ok(format!("table `{}`: {}", name.text, parts.join(", ")));
    }

    if let Some(view) = catalog.views.get(&name.text) {
        let schema = analyze(view.plan.as_ref().clone()).map_err(|error| from_datafusion(error, name.span))?;
        let fields = schema.schema().fields().iter().map(|field| {
            let ty = closed(field.data_type()).map_err(|error| from_datafusion(error, name.span))?;
            Ok(column(&Field::new(field.name(), ty, field.is_nullable())))
        });
        let fields = fields.collect::<Result<Vec<_>, PlannerError>>()?;
        return Ok(format!("view `{}`: {}", name.text, fields.join(", ")));
    }
    Err(name.unknown("table", catalog.tables.keys().chain(catalog.views.keys()).map(String::as_str)))
}

/// Whether to skip a `CREATE … IF NOT EXISTS` because the name exists. Without IF NOT EXISTS, an existing name is an error.
fn taken(catalog: &SqlCatalog, name: &SpannedName, unless_exists: bool) -> Result<bool, PlannerError> {
    let what = if catalog.tables.contains_key(&name.text) {
        "table"
    } else if catalog.views.contains_key(&name.text) {
        "view"
    } else {
        return Ok(false);
    };
    if unless_exists {
        return Ok(true);
    }
    Err(PlannerError::new(format!("{what} `{}` already exists", name.text), name.span)
        .hint("accepted: another name, or CREATE … IF NOT EXISTS"))
}

fn drop_object(
    catalog: &mut SqlCatalog,
    what: DropTarget,
    name: &SpannedName,
    if_exists: bool,
) -> Result<(), PlannerError> {
    let (found, word, known): (bool, &str, Vec<String>) = match what {
        DropTarget::Table => {
            (catalog.tables.remove(&name.text).is_some(), "table", catalog.tables.keys().cloned().collect())
        }
        DropTarget::View => {
            (catalog.views.remove(&name.text).is_some(), "view", catalog.views.keys().cloned().collect())
        }
        DropTarget::Model => {
            (catalog.models.remove(&name.text).is_some(), "model", catalog.models.keys().cloned().collect())
        }
        DropTarget::Function => {
            let functions = &mut catalog.functions;
            (functions.remove(&name.text.to_lowercase()).is_some(), "function", functions.keys().cloned().collect())
        }
    };

    if found || if_exists {
        return Ok(());
    }
    Err(name.unknown(word, known.iter().map(String::as_str)))
}

/// Renames the query's columns to the view's column list.
fn rename(plan: LogicalPlan, columns: &[SpannedName], view: &SpannedName) -> Result<LogicalPlan, PlannerError> {
    if columns.is_empty() {
        return Ok(plan);
    }

    let found = plan.schema().fields().len();
    if found != columns.len() {
        return Err(PlannerError::new(
            format!("view `{}` names {} columns, its query gives {found}", view.text, columns.len()),
            columns[0].span,
        ));
    }

    let exprs: Vec<Expr> =
        plan.schema().columns().into_iter().zip(columns).map(|(from, to)| Expr::Column(from).alias(&to.text)).collect();
    LogicalPlanBuilder::from(plan)
        .project(exprs)
        .and_then(LogicalPlanBuilder::build)
        .map_err(|error| from_datafusion(error, view.span))
}
