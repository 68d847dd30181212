//! Binds the statements of a SQL file in order, which means resolving their names and types. Declarations extend the
//! catalog, and queries become optimized logical plans.
//!
//! The `inspector` reads the files that statements name: models, function modules and protobuf descriptors.

mod array_subquery;
pub mod bound;
pub mod changelog;
pub mod columns;
pub mod context;
pub mod declare;
mod describe;
mod implied_keys;
mod mistakes;
pub mod model;
pub mod multiset;
mod operators;
mod output_names;
mod process;
mod query;
pub mod readings;
pub mod recognize;
pub mod relation;
pub mod settings;
pub mod sink_casts;
mod table_operator;
mod tracking;
mod window;

use crate::contract::inspector::ModelInspector;
use crate::logical::catalog::{CatalogTable, CatalogView, SqlCatalog};
use crate::logical::{opaque, precision, udf};
use crate::optimize::{analyze, optimize};
use crate::statement;
use crate::statement::like::apply_like_clause;
use crate::statement::tree::{
    ColumnDef, ColumnDefKind, CreateModel, CreateTable, DropTarget, ParsedStatement, StatementKind,
};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::SpannedName;
use crate::text::types::{LengthConstraint, from_arrow_type};
use crate::text::vars;
use bound::{BoundInsert, BoundScript, InsertTarget, SessionSetting};
use datafusion_expr::LogicalPlan;
use datafusion_sql::sqlparser::ast;
use declare::bind_create_table;
use describe::{describe_table_or_view, list_catalog_objects};
use ef_proto::schema::{DataType, Field};
use ef_proto::zone::ZoneRules;
use model::sharing::ModelCallSharing;
use output_names::{rename_duplicate_columns, rename_view_columns};
use query::{check_order_by_is_streamable, plan_query};
use sink_casts::cast_to_sink_schema;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Parses a file, replaces its variables, and binds every statement.
pub fn bind(
    sql: &str,
    vars: &BTreeMap<String, String>,
    file_tables: &BTreeMap<String, String>,
    inspector: &dyn ModelInspector,
) -> Result<BoundScript, PlannerError> {
    parse_and_bind_script(sql, vars, file_tables, inspector)
        .map_err(|error| opaque::prepare_error_for_display(error, sql))
}

fn parse_and_bind_script(
    sql: &str,
    vars: &BTreeMap<String, String>,
    file_tables: &BTreeMap<String, String>,
    inspector: &dyn ModelInspector,
) -> Result<BoundScript, PlannerError> {
    let source = vars::substitute_variables(sql, vars)?;
    let (statements, ttls, notices) = statement::parse_script(&source)?;
    statement::width::check_list_lengths(&statements)?;
    statement::expansion::check_expanded_size(&statements)?;

    let catalog = SqlCatalog { ttls, zone: find_session_time_zone(&statements), ..SqlCatalog::default() };
    let script = BoundScript { catalog, notices, ..BoundScript::default() };
    let mut binder =
        Binder { inspector, script, table_declarations: BTreeMap::new(), sharing: ModelCallSharing::default() };

    for (path, declaration) in file_tables {
        binder.declare_file_table(path, declaration).map_err(|error| {
            PlannerError::new(format!("cannot declare a table for '{path}': {}", error.message), SqlSpan::UNKNOWN)
        })?;
    }

    let count = statements.len();
    for (index, statement) in statements.into_iter().enumerate() {
        let span = statement.span;
        let is_last = index + 1 == count;
        binder.bind_statement(statement, is_last).map_err(|error| error.with_fallback_span(span))?;
    }

    binder.sharing.reoptimize_with_shared_calls(&mut binder.script.inserts, binder.script.catalog.zone.is_some())?;
    Ok(binder.script)
}

/// The session's time zone, from the file's last `SET 'table.local-time-zone'`. None: UTC, or an unknown zone, which is
/// reported later.
fn find_session_time_zone(statements: &[ParsedStatement]) -> Option<String> {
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
    inspector: &'a dyn ModelInspector,
    script: BoundScript,
    /// The original table declarations, for `CREATE TABLE … LIKE`.
    table_declarations: BTreeMap<String, CreateTable>,
    sharing: ModelCallSharing,
}

impl Binder<'_> {
    fn bind_statement(&mut self, statement: ParsedStatement, is_last: bool) -> Result<(), PlannerError> {
        let span = statement.span;
        let is_only_result = is_last && self.script.inserts.is_empty();
        let catalog = &mut self.script.catalog;
        match statement.kind {
            StatementKind::CreateTable(table) => self.declare_table(*table, span)?,
            StatementKind::CreateView { name, columns, query, unless_exists } => {
                if !should_skip_existing_name(catalog, &name, unless_exists)? {
                    self.declare_view(name, &columns, *query, span)?;
                }
            }
            StatementKind::CreateModel(statement) => self.declare_model(&statement)?,
            StatementKind::CreateFunction { name, source, unless_exists } => {
                self.declare_function(&name, &source, unless_exists)?
            }
            StatementKind::Drop { target, name, if_exists } => {
                drop_object(catalog, target, &name, if_exists)?;
                if target == DropTarget::Table {
                    self.table_declarations.remove(&name.text);
                }
            }
            StatementKind::Describe(name) if is_only_result => {
                let query = describe::build_describe_query(catalog, &name)?;
                self.bind_final_select(query, span)?;
            }
            StatementKind::Show(target) if is_only_result => {
                let query = describe::build_show_query(catalog, target)?;
                self.bind_final_select(query, span)?;
            }
            StatementKind::Describe(name) => {
                let text = describe_table_or_view(catalog, &name)?;
                self.script.notices.push(format!("line {}: {text}", span.line));
            }
            StatementKind::Show(target) => {
                let text = list_catalog_objects(catalog, target);
                self.script.notices.push(format!("line {}: {text}", span.line));
            }
            StatementKind::Set { key, value } => {
                self.script.config.insert(key, SessionSetting { value, span });
            }
            StatementKind::Reset { key: Some(key) } => {
                self.script.config.remove(&key);
            }
            StatementKind::Reset { key: None } => self.script.config.clear(),
            StatementKind::Insert { table, columns, query } => self.bind_insert(table, columns, *query, span)?,
            StatementKind::Query(query) => {
                if !is_last {
                    return Err(PlannerError::new("a SELECT that is not the last statement", span)
                        .hint("accepted: INSERT INTO table SELECT …, and one bare SELECT at the end of the file"));
                }
                self.bind_final_select(*query, span)?;
            }
        }
        Ok(())
    }

    /// Declares a file's table under the file's path.
    fn declare_file_table(&mut self, path: &str, declaration: &str) -> Result<(), PlannerError> {
        let (statements, ..) = statement::parse_script(&vars::SubstitutedSql::verbatim(declaration))?;
        for statement in statements {
            if let StatementKind::CreateTable(mut table) = statement.kind {
                table.name.text = path.to_owned();
                self.declare_table(*table, SqlSpan::UNKNOWN)?;
            }
        }
        Ok(())
    }

    fn declare_table(&mut self, mut statement: CreateTable, span: SqlSpan) -> Result<(), PlannerError> {
        let name = statement.name.clone();
        if should_skip_existing_name(&self.script.catalog, &name, statement.unless_exists)? {
            return Ok(());
        }

        // `CREATE TABLE … AS SELECT` takes its columns from the query, and then acts as an INSERT.
        let query = statement.query.take();
        if let Some(query) = &query {
            let columns = self.derive_columns_from_query(query, &statement, span)?;
            statement.columns.splice(0..0, columns);
        }
        if let Some(like) = statement.like.take() {
            let Some(base) = self.table_declarations.get(&like.table.text) else {
                return Err(like.table.not_found_error("table", self.table_declarations.keys().map(String::as_str)));
            };
            statement = apply_like_clause(statement, &like, base)?;
        }
        self.table_declarations.insert(name.text.clone(), statement.clone());

        let mut table = bind_create_table(&self.script.catalog, statement, span)?;
        self.script.notices.extend(mistakes::warn_of_computed_columns(&self.table_declarations[&name.text], &table));
        embed_protobuf_descriptors(&mut table, self.inspector)?;
        self.script.catalog.tables.insert(table.name.clone(), Arc::new(table));

        if let Some(query) = query {
            self.bind_insert(name, vec![], *query, span)?;
        }
        Ok(())
    }

    fn declare_view(
        &mut self,
        name: SpannedName,
        columns: &[SpannedName],
        query: ast::Query,
        span: SqlSpan,
    ) -> Result<(), PlannerError> {
        self.script.notices.extend(mistakes::warn_of_sorted_view(&query, span));
        let (plan, name_spans) = plan_query(&self.script.catalog, query, span)?;
        self.script.notices.extend_from_slice(&name_spans.notices);
        check_order_by_is_streamable(&plan, &name_spans)?;
        let plan = rename_view_columns(plan, columns, &name).map_err(|error| error.with_fallback_span(name.span))?;

        // Analyse the view now, so that its errors point to this statement. It is planned again with each query that
        // reads it.
        analyze(plan.clone()).map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        self.script.catalog.views.insert(name.text, CatalogView { plan: Arc::new(plan) });
        Ok(())
    }

    fn declare_model(&mut self, statement: &CreateModel) -> Result<(), PlannerError> {
        let name = &statement.name;
        if self.script.catalog.models.contains_key(&name.text) {
            if statement.unless_exists {
                return Ok(());
            }
            return Err(PlannerError::new(format!("model `{}` already exists", name.text), name.span));
        }

        let declared = model::bind_create_model(self.inspector, statement)?;
        self.script.notices.extend(model::learner::warn_of_fixed_baseline(statement, &declared));
        self.script.catalog.models.insert(name.text.clone(), Arc::new(declared));
        Ok(())
    }

    fn declare_function(
        &mut self,
        name: &SpannedName,
        source: &SpannedName,
        unless_exists: bool,
    ) -> Result<(), PlannerError> {
        let key = name.text.to_lowercase();
        if self.script.catalog.functions.contains_key(&key) {
            if unless_exists {
                return Ok(());
            }
            return Err(PlannerError::new(format!("function `{}` already exists", name.text), name.span));
        }

        let function = udf::load_user_function(self.inspector, name, source)?;
        self.script.catalog.functions.insert(key, Arc::new(function));
        Ok(())
    }

    /// Optimises the analysed plan of the next INSERT.
    fn optimize_insert_plan(&mut self, plan: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        self.sharing.record_model_calls(self.script.inserts.len(), &plan)?;
        optimize(plan, self.script.catalog.zone.is_some())
    }

    /// Derives the columns of a `CREATE TABLE … AS SELECT` from its query.
    fn derive_columns_from_query(
        &self,
        query: &ast::Query,
        table: &CreateTable,
        span: SqlSpan,
    ) -> Result<Vec<ColumnDef>, PlannerError> {
        if let Some(column) = table.columns.first() {
            let error = PlannerError::new("columns in a CREATE TABLE … AS SELECT", column.name.span);
            return Err(error.hint(
                "accepted: declare columns with types and then use INSERT INTO; or declare no columns, to use \
             those of the query",
            ));
        }

        let (plan, name_spans) = plan_query(&self.script.catalog, query.clone(), span)?;
        let plan = rename_duplicate_columns(plan)
            .and_then(analyze)
            .map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        let mut columns = Vec::new();
        for field in plan.schema().fields() {
            let ty = from_arrow_type(field.data_type()).map_err(|error| convert_datafusion_error(error, span))?;
            if ty == DataType::Null {
                let error = PlannerError::new(format!("column `{}` has no type", field.name()), span);
                return Err(error.hint("accepted: CAST(NULL AS type)"));
            }
            let name = SpannedName { text: field.name().clone(), span };
            columns.push(ColumnDef {
                kind: ColumnDefKind::Physical(Field::new(field.name(), ty, true)),
                length_constraint: LengthConstraint::Any,
                name,
            });
        }
        Ok(columns)
    }

    /// Binds the bare SELECT at the end of a file as an INSERT into standard output.
    fn bind_final_select(&mut self, query: ast::Query, span: SqlSpan) -> Result<(), PlannerError> {
        let (plan, name_spans) = plan_query(&self.script.catalog, query, span)?;
        self.script.notices.extend_from_slice(&name_spans.notices);
        let plan = precision::truncate_timestamp_strings_to_precision(plan)
            .and_then(rename_duplicate_columns)
            .and_then(analyze)
            .and_then(|plan| self.optimize_insert_plan(plan))
            .map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        self.script.inserts.push(BoundInsert {
            target: InsertTarget::Stdout,
            plan,
            span,
            order_span: name_spans.order,
        });
        Ok(())
    }

    fn bind_insert(
        &mut self,
        name: SpannedName,
        columns: Vec<SpannedName>,
        query: ast::Query,
        span: SqlSpan,
    ) -> Result<(), PlannerError> {
        let Some(table) = self.script.catalog.tables.get(&name.text).cloned() else {
            if self.script.catalog.views.contains_key(&name.text) {
                let message = format!("`{}` is a view and cannot be written to", name.text);
                return Err(PlannerError::new(message, name.span).hint("accepted: INSERT INTO a table"));
            }
            return Err(name.not_found_error("table", self.script.catalog.tables.keys().map(String::as_str)));
        };

        let (plan, name_spans) = plan_query(&self.script.catalog, query, span)?;
        self.script.notices.extend_from_slice(&name_spans.notices);
        let unanalyzed = precision::truncate_timestamp_strings_to_precision(plan)
            .map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        let plan = analyze(unanalyzed.clone()).map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        self.script.notices.extend(sink_casts::warn_of_misplaced_column(&plan, &table, &name, &columns));
        let plan = cast_to_sink_schema(plan, &unanalyzed, &table, &name, &columns)?;
        let plan = analyze(plan)
            .and_then(|plan| self.optimize_insert_plan(plan))
            .map_err(|error| name_spans.convert_and_locate_error(error, span))?;
        self.script.inserts.push(BoundInsert {
            target: InsertTarget::Table(name.text),
            plan,
            span,
            order_span: name_spans.order,
        });
        Ok(())
    }
}

/// Reads the descriptor files of a table's protobuf formats, and stores the contents as an option, so that the files
/// are not needed later.
fn embed_protobuf_descriptors(table: &mut CatalogTable, inspector: &dyn ModelInspector) -> Result<(), PlannerError> {
    const FILE: &str = "protobuf.descriptor-file";
    let keys: Vec<String> = table.options.keys().filter(|key| key.ends_with(FILE)).cloned().collect();
    for key in keys {
        let prefix = key.strip_suffix(FILE).unwrap_or_default();
        // If the message name option is missing, skip the table: the protobuf format reports a better error later.
        let Some(message) = table.options.get(&format!("{prefix}protobuf.message-class-name")) else { continue };
        let path = &table.options[&key];
        let descriptor = inspector.read_protobuf_descriptor(path, message).map_err(|error| {
            let option_span = table.option_span(&key);
            PlannerError::new(format!("table `{}`: option '{key}': file '{path}': {error}", table.name), option_span)
        })?;
        table.options.insert(format!("{prefix}protobuf.descriptor"), descriptor);
    }
    Ok(())
}

/// Whether to skip a `CREATE … IF NOT EXISTS` because the name exists. Without IF NOT EXISTS, an existing name is an
/// error.
fn should_skip_existing_name(
    catalog: &SqlCatalog,
    name: &SpannedName,
    unless_exists: bool,
) -> Result<bool, PlannerError> {
    let object_kind = if catalog.tables.contains_key(&name.text) {
        "table"
    } else if catalog.views.contains_key(&name.text) {
        "view"
    } else {
        return Ok(false);
    };
    if unless_exists {
        return Ok(true);
    }
    Err(PlannerError::new(format!("{object_kind} `{}` already exists", name.text), name.span)
        .hint("accepted: another name, or CREATE … IF NOT EXISTS"))
}

fn drop_object(
    catalog: &mut SqlCatalog,
    target: DropTarget,
    name: &SpannedName,
    if_exists: bool,
) -> Result<(), PlannerError> {
    let (was_removed, object_kind, remaining_names): (bool, &str, Vec<String>) = match target {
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

    if was_removed || if_exists {
        return Ok(());
    }
    Err(name.not_found_error(object_kind, remaining_names.iter().map(String::as_str)))
}
