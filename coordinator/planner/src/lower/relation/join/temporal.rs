//! Lowers event-time temporal joins (`FOR SYSTEM_TIME AS OF l.ts`), which join each left row with the version of the
//! right row that was valid at its time. The right side is a table with a primary key, or a view that keeps the last
//! row of each key. Processing-time (broadcast) joins share the helpers here.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator.

use super::side::{JoinSides, MaterializedJoinInputs};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::catalog::scanned_table;
use crate::logical::temporal::{TemporalNode, TemporalVersion};
use crate::lower::graph::columns::{as_column_index, reads_only_columns_before};
use crate::lower::relation::numbering::PendingRowNumber;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::{ColumnTimeRole, RelationWindowing};
use crate::lower::relation::{RelationLowering, convert_fields, expr};
use crate::text::diagnose::to_planner_error;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::Column;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_expr::{Expr as DfExpr, LogicalPlan};
use ef_proto::expr::Expr;
use ef_proto::plan::{JoinKind, OperatorKind, TemporalJoin};
use ef_proto::schema::DataType;

impl RelationLowering<'_> {
    pub fn lower_temporal_join(&mut self, node: &TemporalNode) -> Result<PendingRelation, PlannerError> {
        // The scan of the right table must know that it feeds this join. Joins can nest, so restore the fields
        // afterwards.
        let outer_versioned_side = self.versioned_side.replace(node.right.clone());
        let outer_in_broadcast_join = self.in_broadcast_join;
        self.in_broadcast_join = matches!(node.versions, TemporalVersion::Newest(_));

        let joined = match &node.versions {
            TemporalVersion::ByTime(left_time, _) => self.lower_event_time_temporal_join(node, left_time),
            TemporalVersion::Newest(key) => self.lower_broadcast_join(node, key),
        };

        self.in_broadcast_join = outer_in_broadcast_join;
        self.versioned_side = outer_versioned_side;
        joined
    }

    fn lower_event_time_temporal_join(
        &mut self,
        node: &TemporalNode,
        left_time_column: &Column,
    ) -> Result<PendingRelation, PlannerError> {
        let mut left = self.lower_requiring_insert_only(&node.left, "a join with FOR SYSTEM_TIME AS OF", node.span)?;
        self.materialize_window_before_join(&mut left)?;
        let left_time_index = node.left.schema().index_of_column(left_time_column).map_err(to_planner_error)?;
        let left_time = left.columns[left_time_index].clone();

        let mut right = self.lower_plan(&node.right)?;
        let key_exprs = lower_temporal_keys(node, &left, &right)?;
        let version_time_column = prepare_versioned_side(node, &mut right, &key_exprs)?;
        let version_time = right.base.column(version_time_column);

        // In a temporal join, apply the right side's filter only after the row version is chosen: a version that fails
        // the filter must still supersede the older one.
        let right_filter = right.filter.take();
        let is_right_changelog = right.is_changelog;
        let windowing = left.windowing.clone();

        let mut sides = JoinSides::new(left, right);
        let key_positions: Vec<_> = key_exprs.into_iter().map(|pair| sides.add_key_pair(pair)).collect();
        let left_time_position = sides.left.get_or_add_expr(left_time);
        let right_time_position = sides.right.get_or_add_expr(version_time);
        let filter_position =
            right_filter.map(|filter| sides.right.get_or_add_expr(expr::cast_to(filter, &DataType::Boolean)));
        let materialized = MaterializedJoinInputs::materialize(sides, self)?;

        let passes_right_filter = filter_position.map(|position| {
            Expr::column(materialized.left_width() + materialized.right.positions[position], DataType::Boolean)
        });
        let join = TemporalJoin {
            outer: node.outer,
            keys: key_positions.into_iter().map(|pair| materialized.resolve_column_pair(pair)).collect(),
            left_time: materialized.left.positions[left_time_position],
            right_time: materialized.right.positions[right_time_position],
            filter: lower_temporal_filter(node, &materialized)?
                .into_iter()
                .chain(passes_right_filter)
                .reduce(Expr::and),
            ttl_ms: self.settings.state_ttl_ms,
            // These two apply only to broadcast joins.
            shared: None,
            copied: false,
        };
        Ok(self.add_temporal_join(node, materialized, is_right_changelog, windowing, join))
    }

    /// Creates the operator for a window TVF that a temporal join reads.
    pub fn materialize_window_before_join(&mut self, left: &mut PendingRelation) -> Result<(), PlannerError> {
        if left.pending_window.is_none() {
            return Ok(());
        }

        // Jobs that keep an older edition of the planner's rules have no such operator, unless the window columns are
        // read.
        let reads_windows = !left
            .columns
            .iter()
            .chain(&left.filter)
            .all(|expr| reads_only_columns_before(expr, left.upstream_column_count()));
        if reads_windows || is_edition_at_least(PlannerEdition::Fourth) {
            left.materialize(&mut self.graph)
        } else {
            Ok(())
        }
    }

    /// Adds a temporal join operator. `windowing` describes the windows assigned to the left side's rows.
    pub fn add_temporal_join(
        &mut self,
        node: &TemporalNode,
        mut materialized: MaterializedJoinInputs,
        is_right_changelog: bool,
        windowing: Option<RelationWindowing>,
        join: TemporalJoin,
    ) -> PendingRelation {
        // The operator always reads its right input as a changelog.
        let ports = std::mem::take(&mut materialized.right.ports);
        materialized.right.ports = if is_right_changelog {
            self.graph.ensure_changelog(ports, &materialized.right.schema)
        } else {
            self.graph.add_insert_row_kind(ports, &materialized.right.schema)
        };

        let kind = if node.outer { JoinKind::Left } else { JoinKind::Inner };
        let is_changelog = false;
        let mut output =
            materialized.add_join_operator(kind, OperatorKind::TemporalJoin(join), is_changelog, &mut self.graph);
        // Only the left side's columns remain time attributes.
        materialized.copy_left_time_roles(&mut output);

        output.windowing = windowing;
        for (name, output_field) in output.names.iter_mut().zip(convert_fields(&node.schema)) {
            name.nullable = output_field.nullable;
        }
        output
    }
}

/// Returns the column of `right` that holds the time of each version.
fn prepare_versioned_side(
    node: &TemporalNode,
    right: &mut PendingRelation,
    key_exprs: &[(Expr, Expr)],
) -> Result<usize, PlannerError> {
    let Some(row_number) = right.pending_row_number.take() else {
        return find_version_time_of_table(node, right);
    };

    // The join keeps the versions itself, so the view's deduplication gets no operator. Drop its ROW_NUMBER
    // column, which is always 1.
    right.remove_row_number_column();
    right.is_changelog = false;
    find_version_time_of_view(&row_number, key_exprs, node.span)
}

/// The equi-join keys, as expressions over the columns of each side's upstream operator.
pub fn lower_temporal_keys(
    node: &TemporalNode,
    left: &PendingRelation,
    right: &PendingRelation,
) -> Result<Vec<(Expr, Expr)>, PlannerError> {
    let mut pairs = Vec::with_capacity(node.on.len());
    for (left_expr, right_expr) in &node.on {
        let left_key = left.inline_projection(expr::lower_expr(left_expr, node.left.schema())?);
        let right_key = right.inline_projection(expr::lower_expr(right_expr, node.right.schema())?);
        pairs.push((left_key, right_key));
    }
    Ok(pairs)
}

/// The join's non-equi condition, over the columns of both sides.
pub fn lower_temporal_filter(
    node: &TemporalNode,
    materialized: &MaterializedJoinInputs,
) -> Result<Option<Expr>, PlannerError> {
    let Some(filter) = &node.filter else { return Ok(None) };
    let lowered = expr::cast_to(expr::lower_expr(filter, &node.schema)?, &DataType::Boolean);
    Ok(Some(lowered.map_columns(&|column| materialized.visible[column])))
}

/// The time column of a view that keeps the last row of each key. The join must compare exactly that key.
fn find_version_time_of_view(
    row_number: &PendingRowNumber,
    join_keys: &[(Expr, Expr)],
    span: SqlSpan,
) -> Result<usize, PlannerError> {
    let Some((time_column, partition_keys)) = row_number.latest_row_time_and_keys() else {
        let message = "FOR SYSTEM_TIME AS OF a view that is not the last row of each key is not supported";
        return Err(PlannerError::new(message, span)
            .hint("accepted: ROW_NUMBER() OVER (PARTITION BY key ORDER BY ts DESC) AS n … WHERE n = 1"));
    };

    let mut compared: Vec<usize> = join_keys.iter().filter_map(|(_, right)| as_column_index(right)).collect();
    let mut required = partition_keys.to_vec();
    compared.sort_unstable();
    required.sort_unstable();
    if compared != required || compared.len() != join_keys.len() {
        return Err(not_joined_on_key_error(span));
    }
    Ok(time_column)
}

/// The event time column of a versioned table. The join must compare exactly the table's primary key.
fn find_version_time_of_table(node: &TemporalNode, right: &PendingRelation) -> Result<usize, PlannerError> {
    let compared: Vec<&str> =
        node.on.iter().filter_map(|(_, right_key)| column_name_ignoring_casts(right_key)).collect();
    let key = find_scanned_primary_key(&node.right);
    let is_joined_on_key = key.len() == compared.len() && key.iter().all(|column| compared.contains(&column.as_str()));
    if key.is_empty() || !is_joined_on_key {
        return Err(not_joined_on_key_error(node.span));
    }

    right.find_column_with_role(ColumnTimeRole::Rowtime).ok_or_else(|| {
        let message = "FOR SYSTEM_TIME AS OF a table whose rows have no event time is not supported";
        PlannerError::new(message, node.span).hint("accepted: a WATERMARK")
    })
}

fn not_joined_on_key_error(span: SqlSpan) -> PlannerError {
    let message = "FOR SYSTEM_TIME AS OF on columns other than the table's key is not supported: join on the \
                   versioned table's key";
    let hint = "accepted: ON with `=` for each column of the versioned table's PRIMARY KEY (or PARTITION BY), and \
                for no other column";
    PlannerError::new(message, span).hint(hint)
}

fn column_name_ignoring_casts(expr: &DfExpr) -> Option<&str> {
    match expr {
        DfExpr::Column(column) => Some(&column.name),
        DfExpr::Cast(cast) => column_name_ignoring_casts(&cast.expr),
        _ => None,
    }
}

/// The primary key of the table that a plan scans.
fn find_scanned_primary_key(plan: &LogicalPlan) -> Vec<String> {
    let mut key = Vec::new();
    let _ = plan.apply_with_subqueries(|plan| {
        if let Some(table) = scanned_table(plan) {
            key = table.primary_key.clone();
        }
        Ok(TreeNodeRecursion::Continue)
    });
    key
}
