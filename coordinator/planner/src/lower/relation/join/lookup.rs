//! Lowers lookup joins: each row of the left side fetches its matching rows from an external table, by key.
//!
//! The *residual* condition is what remains of ON besides the key. It first refers to a combined row: the left side's
//! `left_width` columns, then all physical columns of the table. The operator fetches only the columns that are used,
//! so they are renumbered at the end.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator.

use super::lookup_condition::{KeyComparison, LookupCondition, split_lookup_condition};
use super::lookup_side::LookupSide;
use super::side;
use crate::logical::catalog::CatalogTable;
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::{PendingRelation, ProjectionBuilder};
use crate::text::error::PlannerError;
use datafusion_common::{JoinType, NullEquality};
use datafusion_expr::Join;
use ef_proto::connector::lookup::{LookupConnector, LookupOptions};
use ef_proto::connector::{CommonTableOptions, DeferredOptions, OptionError, TableFormat};
use ef_proto::expr::{Expr, ExprKind, UnaryOp};
use ef_proto::plan::{JoinKind, LookupJoin, LookupKey, LookupKeyValue, OperatorKind};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeSet;

/// The parsed options of a lookup table.
struct LookupTableOptions {
    connector: LookupConnector,
    format: Option<TableFormat>,
    lookup: LookupOptions,
    common: CommonTableOptions,
    deferred: DeferredOptions,
}

impl RelationLowering<'_> {
    pub fn lower_lookup_join(&mut self, join: &Join, right: LookupSide) -> Result<PendingRelation, PlannerError> {
        let span = side::condition_span(join);
        let kind = match join.join_type {
            JoinType::Inner => JoinKind::Inner,
            JoinType::Left => JoinKind::Left,
            other => {
                let message = format!("a {other} join with FOR SYSTEM_TIME AS OF is not supported");
                return Err(PlannerError::new(message, span).hint("accepted: JOIN, LEFT JOIN"));
            }
        };

        let left = self.lower_preferring_insert_only(&join.left)?;
        if join.null_equality == NullEquality::NullEqualsNull {
            return Err(
                PlannerError::new("a lookup on IS NOT DISTINCT FROM is not supported", span).hint("accepted: =")
            );
        }

        let table = &right.table;
        let mut condition = split_lookup_condition(join, &right, left.columns.len())?;
        let options = self.parse_lookup_options(table).map_err(|error| table.option_error(error))?;
        condition.retain_connector_keys(&options.connector, table).map_err(|error| error.with_fallback_span(span))?;
        check_connector_reads_value_columns(table, &options, &condition.keys)?;

        self.add_lookup_join(kind, left, right, condition, options)
    }

    fn parse_lookup_options(&self, table: &CatalogTable) -> Result<LookupTableOptions, OptionError> {
        // Only workers know site labels and secrets, so `sample` validates the options with stand-ins for them.
        let mut deferred = DeferredOptions::new(&table.name, &table.options, &table.physical_schema(), &[]);
        let ((connector, format, lookup), mut remaining) = deferred.sample(|deferred, options| {
            let (connector, format) = ef_connectors::parse_lookup(deferred, options)?;
            let lookup = LookupOptions::parse(options, self.settings.lookup_capacity, self.settings.lookup_timeout_ms)?;
            Ok((connector, format, lookup))
        })?;

        let common = CommonTableOptions::parse(&mut remaining)?;
        remaining.finish()?;

        let physical = table.physical_schema();
        if let Some(column) = common.residency.columns.iter().find(|column| physical.index_of(column).is_none()) {
            let message = format!(
                "table `{}`: 'residency.columns': `{column}` is not a physical column of this lookup table",
                table.name
            );
            return Err(OptionError::new("residency.columns", message));
        }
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
        let mut physical = right.table.physical_schema();
        let keys = self.materialize_lookup_keys(&mut left, &condition.keys, &physical)?;

        if kind == JoinKind::Left {
            allow_unmatched_rows(&mut right, &mut physical, &condition);
        }

        // The operator's output has the left input's columns, including the computed keys, then the fetched columns.
        let fetched_columns = list_fetched_columns(&right, &condition);
        let fetched_schema = Schema::new(fetched_columns.iter().map(|index| physical.fields[*index].clone()).collect());
        let schema = Schema::new(left.base.fields.iter().chain(&fetched_schema.fields).cloned().collect());
        let input_width = left.base.len();
        let output_index =
            |table_column: usize| input_width + fetched_columns.binary_search(&table_column).expect("used");

        let left_width = condition.left_width;
        let filter = build_residual_filter(condition, &output_index);

        let operator = OperatorKind::LookupJoin(LookupJoin {
            table: right.table.name.clone(),
            connector: options.connector,
            format: options.format,
            options: options.lookup,
            kind,
            keys,
            right: fetched_schema,
            filter,
            // Over a changelog, the operator stores what it has joined to each row, so that it can retract exactly
            // that.
            row_key: if left.is_changelog { (0..input_width).collect() } else { Vec::new() },
            ttl_ms: if left.is_changelog { self.state_ttl_ms(&left) } else { None },
        });
        let port = self.graph.get_or_add_node(operator, vec![left.ports.clone()], schema.clone(), left.is_changelog);
        self.graph.record_deferred_options(port, options.deferred);
        self.lookup_residency.insert(port.node, options.common.residency);
        if !options.common.constraint.is_any() {
            self.lookup_constraints.insert(port.node, options.common.constraint);
        }

        let mut output = PendingRelation::new(vec![port], schema, left.is_changelog);
        output.inherit_time_attributes(&left);
        output.late_row_columns = left.late_row_columns;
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
        let mut projection = ProjectionBuilder::from_relation(left);
        let mut keys = Vec::with_capacity(comparisons.len());
        for comparison in comparisons {
            let value = match &comparison.value.kind {
                ExprKind::Literal(constant) => LookupKeyValue::Constant(constant.clone()),
                _ => LookupKeyValue::Column(projection.get_or_add_column(comparison.value.clone(), "lookup key")),
            };
            keys.push(LookupKey { field: table_schema.fields[comparison.column].clone(), value });
        }

        left.materialize_projection(projection, &mut self.graph)?;
        Ok(keys)
    }
}

/// `output_index` maps a physical column of the table to its position in the operator's output.
fn build_residual_filter(condition: LookupCondition, output_index: &dyn Fn(usize) -> usize) -> Option<Expr> {
    let LookupCondition { residual, left_width, .. } = condition;
    residual
        .into_iter()
        .map(|expr| {
            expr.map_columns(&|index| if index < left_width { index } else { output_index(index - left_width) })
        })
        .reduce(Expr::and)
}

/// Makes all of the table's columns NULL for a left row without a match.
fn allow_unmatched_rows(right: &mut LookupSide, physical: &mut Schema, condition: &LookupCondition) {
    let first_key = physical.column(condition.keys[0].column);
    right.columns =
        std::mem::take(&mut right.columns).into_iter().map(|column| null_unless_matched(column, &first_key)).collect();
    physical.fields.iter_mut().chain(&mut right.names).for_each(|field| field.nullable = true);
}

/// Checks that the connector and the format can return the columns outside the key.
fn check_connector_reads_value_columns(
    table: &CatalogTable,
    options: &LookupTableOptions,
    keys: &[KeyComparison],
) -> Result<(), PlannerError> {
    let value_fields = table
        .physical_schema()
        .fields
        .into_iter()
        .enumerate()
        .filter(|(index, _)| keys.iter().all(|key| key.column != *index))
        .map(|(_, field)| field)
        .collect();

    options.connector.fits(options.format.as_ref(), &Schema::new(value_fields)).map_err(|reason| {
        PlannerError::new(format!("table `{}`: {reason}", table.name), table.option_span("connector"))
    })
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
