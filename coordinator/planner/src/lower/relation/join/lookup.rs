//! Lowers lookup joins: decides which comparisons form the lookup key, which remain as a filter, and which columns the
//! lookup must return.
//!
//! Expressions of both sides use one combined row: the left side's output columns, then the table's physical columns.
//! Which of the latter are used is known only at the end.

use super::side;
use crate::logical::catalog::{CatalogTable, ColumnKind};
use crate::logical::lookup::LookupSource;
use crate::lower::graph::columns::{below, build_equality, column_of};
use crate::lower::relation::expr::{self, to_type};
use crate::lower::relation::rel::{PendingRelation, ProjectionBuilder};
use crate::lower::relation::{RelationLowering, fields};
use crate::text::diagnose::datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{DFSchema, JoinType, NullEquality};
use datafusion_expr::{Join, LogicalPlan, TableScan};
use ef_proto::connector::lookup::{LookupConnector, LookupOptions};
use ef_proto::connector::{CommonTableOptions, DeferredOptions, OptionError, TableFormat};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::plan::{JoinKind, LookupJoin, LookupKey, LookupKeyValue, OperatorKind};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The right side of a lookup join: the lookup table, with the filters and projection applied to it.
pub struct LookupSide {
    table: Arc<CatalogTable>,
    /// The output columns of the lookup join's right side, as expressions over the lookup table's physical columns.
    columns: Vec<Expr>,
    names: Vec<Field>,
    /// Filters on the lookup table, as expressions over its physical columns.
    filters: Vec<Expr>,
}

/// The right side of a join if it is a lookup table, including filters and projections that the optimizer has put on
/// top of it.
#[deprecated(note = "RENAME right find_lookup_side")]
pub fn right(plan: &LogicalPlan) -> Result<Option<LookupSide>, PlannerError> {
    match plan {
        LogicalPlan::TableScan(scan) => match scan.source.downcast_ref::<LookupSource>() {
            Some(source) => LookupSide::scan(scan, &source.table).map(Some),
            None => Ok(None),
        },
        LogicalPlan::SubqueryAlias(alias) => right(&alias.input),
        LogicalPlan::Filter(filter) => {
            let Some(mut side) = right(&filter.input)? else { return Ok(None) };
            let predicate = expr::lower(&filter.predicate, filter.input.schema())?;
            side.filters.push(to_type(predicate, &DataType::Boolean).substitute(&side.columns));
            Ok(Some(side))
        }
        LogicalPlan::Projection(projection) => {
            let Some(mut side) = right(&projection.input)? else { return Ok(None) };
            side.columns = projection
                .expr
                .iter()
                .map(|expr| Ok(expr::lower(expr, projection.input.schema())?.substitute(&side.columns)))
                .collect::<Result<_, PlannerError>>()?;
            side.names = fields(&projection.schema);
            Ok(Some(side))
        }
        _ => Ok(None),
    }
}

fn unreadable_column_error(table: &CatalogTable, field: &Field, column_kind: &str) -> PlannerError {
    let message = format!("column `{}` of table `{}`, which is looked up, is {column_kind}", field.name, table.name);
    PlannerError::new(message, table.span)
        .hint("accepted: physical columns, and columns computed from physical columns")
}

impl LookupSide {
    #[deprecated(note = "RENAME scan from_scan")]
    fn scan(scan: &TableScan, table: &Arc<CatalogTable>) -> Result<LookupSide, PlannerError> {
        let physical = table.physical();
        let metadata = table.metadata().into_iter().map(|(field, _)| field);
        let readable = Schema::new(physical.fields.iter().cloned().chain(metadata).collect());
        let readable_schema = DFSchema::try_from(readable.to_arrow().as_ref().clone()).map_err(datafusion)?;
        let all_columns: Vec<usize> = (0..table.columns.len()).collect();
        let mut columns = Vec::new();
        let mut names = Vec::new();

        for column_index in scan.projection.as_ref().unwrap_or(&all_columns) {
            let column = &table.columns[*column_index];
            let field = &column.field;
            columns.push(match &column.kind {
                ColumnKind::Physical => {
                    let index = physical.index_of(&field.name).expect("declared by the same table");
                    Expr::column(index, field.ty.clone())
                }
                ColumnKind::Computed { expr, .. } => {
                    let computed = expr::lower(expr, &readable_schema).map_err(|error| error.or_at(table.span))?;
                    if !below(&computed, physical.len()) {
                        return Err(unreadable_column_error(table, field, "computed from METADATA"));
                    }
                    to_type(computed, &field.ty)
                }
                ColumnKind::Metadata { .. } => return Err(unreadable_column_error(table, field, "METADATA")),
                ColumnKind::Proctime => return Err(unreadable_column_error(table, field, "PROCTIME()")),
            });
            names.push(field.clone());
        }
        Ok(LookupSide { table: table.clone(), columns, names, filters: vec![] })
    }
}

/// The condition of a lookup join.
struct LookupCondition {
    /// The equalities on the table's columns.
    keys: Vec<KeyComparison>,
    /// The other conditions, over the combined row.
    residual: Vec<Expr>,
    /// The number of the left side's columns in the combined row.
    left_width: usize,
}

/// The parsed options of a lookup table.
struct LookupTableOptions {
    connector: LookupConnector,
    format: Option<TableFormat>,
    lookup: LookupOptions,
    common: CommonTableOptions,
    deferred: DeferredOptions,
}

/// An equality condition on a column of a lookup join's table, which can become part of the lookup key.
#[derive(Clone)]
struct KeyComparison {
    /// The index of the compared column among the lookup table's physical columns.
    column: usize,
    /// The value to compare with, of the column's type: a literal or an expression over the left side's output.
    value: Expr,
}

impl RelationLowering<'_> {
    #[deprecated(note = "RENAME lookup_join lower_lookup_join")]
    pub fn lookup_join(&mut self, join: &Join, right: LookupSide) -> Result<PendingRelation, PlannerError> {
        let span = side::span(join);
        let kind = match join.join_type {
            JoinType::Inner => JoinKind::Inner,
            JoinType::Left => JoinKind::Left,
            other => {
                let message = format!("a {other} join with FOR SYSTEM_TIME AS OF is not supported");
                return Err(PlannerError::new(message, span).hint("accepted: JOIN, LEFT JOIN"));
            }
        };

        let left = self.rows(&join.left)?;
        if join.null_equality == NullEquality::NullEqualsNull {
            return Err(
                PlannerError::new("a lookup on IS NOT DISTINCT FROM is not supported", span).hint("accepted: =")
            );
        }

        let table = &right.table;
        let mut condition = split_lookup_condition(join, &right, left.columns.len())?;
        let options = self.parse_lookup_options(table).map_err(|error| table.option_error(error))?;
        condition.retain_connector_keys(&options.connector, table).map_err(|error| error.or_at(span))?;
        check_connector_reads_value_columns(table, &options, &condition.keys)?;

        self.add_lookup_join(kind, left, right, condition, options)
    }

    fn parse_lookup_options(&self, table: &CatalogTable) -> Result<LookupTableOptions, OptionError> {
        let mut deferred = DeferredOptions::new(&table.name, &table.options, &table.physical(), &[]);
        let ((connector, format, lookup), mut remaining) = deferred.sample(|deferred, options| {
            let (connector, format) = ef_connectors::parse_lookup(deferred, options)?;
            let lookup = LookupOptions::parse(options, self.settings.lookup_capacity, self.settings.lookup_timeout_ms)?;
            Ok((connector, format, lookup))
        })?;

        let common = CommonTableOptions::parse(&mut remaining)?;
        remaining.finish()?;
        Ok(LookupTableOptions { connector, format, lookup, common, deferred })
    }

    fn add_lookup_join(
        &mut self,
        kind: JoinKind,
        mut left: PendingRelation,
        mut right: LookupSide,
        condition: LookupCondition,
        options: LookupTableOptions,
    ) -> Result<PendingRelation, PlannerError> {
        let mut physical = right.table.physical();
        let keys = self.materialize_lookup_keys(&mut left, &condition.keys, &physical)?;

        if kind == JoinKind::Left {
            let first_key = physical.column(condition.keys[0].column);
            right.columns = right.columns.into_iter().map(|column| null_unless_matched(column, &first_key)).collect();
            physical.fields.iter_mut().chain(&mut right.names).for_each(|field| field.nullable = true);
        }

        // The operator's output has the left input's columns, including the computed keys, then the fetched columns.
        let fetched_columns = list_fetched_columns(&right, &condition);
        let fetched_schema = Schema::new(fetched_columns.iter().map(|index| physical.fields[*index].clone()).collect());
        let schema = Schema::new(left.base.fields.iter().chain(&fetched_schema.fields).cloned().collect());
        let input_width = left.base.len();
        let output_index =
            |table_column: usize| input_width + fetched_columns.binary_search(&table_column).expect("used");

        let LookupCondition { residual, left_width, .. } = condition;
        let filter = residual
            .into_iter()
            .map(|expr| {
                expr.map_columns(&|index| if index < left_width { index } else { output_index(index - left_width) })
            })
            .reduce(Expr::and);

        let operator = OperatorKind::LookupJoin(LookupJoin {
            table: right.table.name.clone(),
            connector: options.connector,
            format: options.format,
            options: options.lookup,
            kind,
            keys,
            right: fetched_schema,
            filter,
            row_key: if left.changelog { (0..input_width).collect() } else { Vec::new() },
            ttl_ms: if left.changelog { self.ttl_ms(&left) } else { None },
        });
        let port = self.graph.add(operator, vec![left.ports.clone()], schema.clone(), left.changelog);
        self.graph.give(port, options.deferred);
        if !options.common.constraint.is_any() {
            self.places.insert(port.node, options.common.constraint);
        }

        let mut output = PendingRelation::of(vec![port], schema, left.changelog);
        output.inherit_time_attributes(&left);
        output.carry = left.carry;
        output.select_base_columns(0..left_width);
        output.columns.extend(right.columns.into_iter().map(|expr| expr.map_columns(&output_index)));
        output.names = left.names.into_iter().take(left_width).chain(right.names).collect();
        Ok(output)
    }

    /// Computes the values of the keys that are not constant, as further columns of the left input.
    fn materialize_lookup_keys(
        &mut self,
        left: &mut PendingRelation,
        comparisons: &[KeyComparison],
        table_schema: &Schema,
    ) -> Result<Vec<LookupKey>, PlannerError> {
        let mut projection = ProjectionBuilder::of(left);
        let mut keys = Vec::with_capacity(comparisons.len());
        for comparison in comparisons {
            let value = match &comparison.value.kind {
                ExprKind::Literal(constant) => LookupKeyValue::Constant(constant.clone()),
                _ => LookupKeyValue::Column(projection.place(comparison.value.clone(), "lookup key")),
            };
            keys.push(LookupKey { field: table_schema.fields[comparison.column].clone(), value });
        }

        left.materialize_projection(projection, &mut self.graph)?;
        Ok(keys)
    }
}

/// Checks that the connector and the format can return the columns outside the key.
fn check_connector_reads_value_columns(
    table: &CatalogTable,
    options: &LookupTableOptions,
    keys: &[KeyComparison],
) -> Result<(), PlannerError> {
    let value_fields = table
        .physical()
        .fields
        .into_iter()
        .enumerate()
        .filter(|(index, _)| keys.iter().all(|key| key.column != *index))
        .map(|(_, field)| field)
        .collect();

    options
        .connector
        .fits(options.format.as_ref(), &Schema::new(value_fields))
        .map_err(|reason| PlannerError::new(format!("table `{}`: {reason}", table.name), table.place_of("connector")))
}

/// In a LEFT lookup join, the table's computed columns must be NULL if no row matches. A NULL key column shows that
/// none did.
fn null_unless_matched(column: Expr, key_column: &Expr) -> Expr {
    if matches!(column.kind, ExprKind::Column(_)) {
        return column;
    }

    let ty = column.ty.clone();
    let has_match = Expr::unary(UnaryOp::IsNotNull, key_column.clone(), DataType::Boolean);
    Expr::case(vec![(has_match, column)], None, ty)
}

/// The physical columns of the table that the query or the residual condition reads, in ascending order.
fn list_fetched_columns(right: &LookupSide, condition: &LookupCondition) -> Vec<usize> {
    let filtered =
        condition.residual.iter().flat_map(Expr::columns).filter_map(|index| index.checked_sub(condition.left_width));
    let fetched: BTreeSet<usize> = right.columns.iter().flat_map(Expr::columns).chain(filtered).collect();
    fetched.into_iter().collect()
}

/// Splits the join condition into equalities on the table's columns and the remaining conditions.
fn split_lookup_condition(join: &Join, right: &LookupSide, left_width: usize) -> Result<LookupCondition, PlannerError> {
    let mut keys = Vec::new();
    let mut conjuncts = Vec::new();
    for (left_expr, right_expr) in &join.on {
        let left_key = expr::lower(left_expr, join.left.schema())?;
        let right_key = expr::lower(right_expr, join.right.schema())?.substitute(&right.columns);
        let value = to_type(left_key, &right_key.ty);
        match column_of(&right_key) {
            Some(column) => keys.push(KeyComparison { column, value }),
            None => conjuncts.push(build_equality(value, shift_column_indices(right_key, left_width))),
        }
    }

    for filter in &right.filters {
        split(shift_column_indices(filter.clone(), left_width), &mut conjuncts);
    }
    if let Some(filter) = lower_lookup_filter(join, right, left_width)? {
        split(filter, &mut conjuncts);
    }

    let mut residual = Vec::new();
    for conjunct in conjuncts {
        if let Some(comparison) = constant(&conjunct, left_width) {
            keys.push(comparison);
        } else if conjunct.kind != ExprKind::Literal(LiteralValue::Boolean(true)) {
            residual.push(conjunct);
        }
    }
    Ok(LookupCondition { keys, residual, left_width })
}

/// The join's non-equi condition, over the combined row.
fn lower_lookup_filter(join: &Join, right: &LookupSide, left_width: usize) -> Result<Option<Expr>, PlannerError> {
    let Some(filter) = &join.filter else { return Ok(None) };

    // Merging the two sides' schemas drops columns with duplicate names, which the join condition could not distinguish
    // anyway.
    let mut joined_schema = join.left.schema().as_ref().clone();
    joined_schema.merge(join.right.schema());
    let lowered = to_type(expr::lower(filter, &joined_schema)?, &DataType::Boolean);

    let mut columns = Vec::new();
    for (qualifier, field) in joined_schema.iter() {
        if let Some(index) = join.left.schema().index_of_column_by_name(qualifier, field.name()) {
            columns.push(Expr::column(index, DataType::from_arrow(field.data_type()).unwrap_or(DataType::Null)));
        } else if let Some(index) = join.right.schema().index_of_column_by_name(qualifier, field.name()) {
            columns.push(shift_column_indices(right.columns[index].clone(), left_width));
        } else {
            unreachable!("the column belongs to neither side of the join");
        }
    }
    Ok(Some(lowered.substitute(&columns)))
}

fn shift_column_indices(expr: Expr, offset: usize) -> Expr {
    expr.map_columns(&|index| offset + index)
}

#[deprecated(note = "RENAME split collect_conjuncts")]
fn split(expr: Expr, conjuncts: &mut Vec<Expr>) {
    match expr.kind {
        ExprKind::Binary { op: BinaryOp::And, left, right } => {
            split(*left, conjuncts);
            split(*right, conjuncts);
        }
        kind => conjuncts.push(Expr { kind, ty: expr.ty }),
    }
}

/// Matches `column = 'constant'`, in either order.
#[deprecated(note = "RENAME constant as_comparison_with_constant")]
fn constant(expr: &Expr, left_width: usize) -> Option<KeyComparison> {
    let ExprKind::Binary { op: BinaryOp::Eq, left, right } = &expr.kind else { return None };
    [(left, right), (right, left)].into_iter().find_map(|(column, value)| {
        let index = column_of(column)?.checked_sub(left_width)?;
        let ExprKind::Literal(scalar) = &value.kind else { return None };
        let is_usable = *scalar != LiteralValue::Null && value.ty == column.ty;
        is_usable.then(|| KeyComparison { column: index, value: value.as_ref().clone() })
    })
}

impl LookupCondition {
    /// Keeps the comparisons that form the connector's lookup key, in key order. The others become residual conditions.
    fn retain_connector_keys(&mut self, connector: &LookupConnector, table: &CatalogTable) -> Result<(), PlannerError> {
        let physical = table.physical();
        let mut selected = Vec::new();
        for name in self.choose_key_column_names(connector, table)? {
            let column = physical.index_of(&name).expect("a connector takes only the table's columns");
            let ty = &physical.fields[column].ty;
            if !ty.has_text() {
                let message = format!("`{name}` is {ty}, which cannot be a key of a lookup");
                return Err(PlannerError::new(message, SqlSpan::UNKNOWN)
                    .hint("accepted: strings, numbers, booleans, dates and times"));
            }
            selected.push(self.keys.iter().position(|key| key.column == column).expect("compared"));
        }

        for (index, comparison) in self.keys.iter().enumerate() {
            if !selected.contains(&index) {
                let column = Expr::column(self.left_width + comparison.column, comparison.value.ty.clone());
                self.residual.push(build_equality(comparison.value.clone(), column));
            }
        }
        self.keys = selected.into_iter().map(|index| self.keys[index].clone()).collect();
        Ok(())
    }

    fn choose_key_column_names(
        &self,
        connector: &LookupConnector,
        table: &CatalogTable,
    ) -> Result<Vec<String>, PlannerError> {
        let mut compared = Vec::new();
        let mut compared_with_left = Vec::new();
        for (column, field) in table.physical().fields.into_iter().enumerate() {
            let Some(comparison) = self.keys.iter().find(|key| key.column == column) else { continue };
            if !matches!(comparison.value.kind, ExprKind::Literal(_)) {
                compared_with_left.push(field.name.clone());
            }
            compared.push(field.name);
        }

        if compared.is_empty() {
            let message = format!(
                "a lookup of table `{}` without an equality with one of its columns is not supported",
                table.name
            );
            let error = PlannerError::new(message, SqlSpan::UNKNOWN).hint("accepted: ON o.device_id = d.id");
            return Err(self.find_cast_key_error(table, None).unwrap_or(error));
        }

        connector.keys(&table.primary_key, &compared, &compared_with_left).map_err(|missing| {
            let message = format!(
                "`{missing}` is part of the key of table `{}`, and the join does not compare it: a lookup needs \
                 every key column",
                table.name
            );
            let error = PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: … AND o.x = d.{missing}"));
            self.find_cast_key_error(table, Some(&missing)).unwrap_or(error)
        })
    }

    /// If the join condition does not cover a key column, the likely reason is that the comparison casts that column.
    /// Without a `key_name`, any column of the table counts.
    fn find_cast_key_error(&self, table: &CatalogTable, key_name: Option<&str>) -> Option<PlannerError> {
        let physical = table.physical();
        let (Field { name, ty, .. }, cast_type) =
            self.residual.iter().flat_map(Expr::children).find_map(|operand| {
                let ExprKind::Cast { input, .. } = &operand.kind else { return None };
                let field = &physical.fields[column_of(input)?.checked_sub(self.left_width)?];
                key_name.is_none_or(|name| name == field.name).then_some((field, &operand.ty))
            })?;

        let message = format!(
            "column `{name}` of table `{}` is {ty}, and is compared as {cast_type}, so it cannot be used as a key",
            table.name
        );
        Some(PlannerError::new(message, SqlSpan::UNKNOWN).hint(format!("accepted: CAST(… AS {ty}) = {name}")))
    }
}
