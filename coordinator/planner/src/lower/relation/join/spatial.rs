//! Lowers a join of a stream of positions with a bounded table of areas, such as `ON ST_CONTAINS(area, position)`, as a
//! broadcast join. Unlike a regular join, that keeps the positions' event time and indexes the areas.
//!
//! Joins without geometries remain regular joins, because the state of existing jobs depends on that.

use super::{JoinInputs, PreparedJoin, UNUSED_TIME_COLUMN};
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::ColumnTimeRole;
use crate::text::error::PlannerError;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan};
use ef_proto::function::{Builtin, Family};
use ef_proto::plan::{JoinKind, OperatorKind, TemporalJoin};

/// Which input of a spatial join is the table of areas.
pub enum AreasInput {
    Left,
    Right,
}

fn calls_geo_function(expr: &Expr) -> bool {
    expr.exists(|expr| Ok(matches!(expr, Expr::ScalarFunction(call) if is_geo_function(call.name())))).unwrap_or(false)
}

fn is_geo_function(name: &str) -> bool {
    Builtin::by_name(name).is_some_and(|function| function.family() == Family::Geo)
}

/// Whether a query calls a function such as ST_CONTAINS.
pub fn uses_geometries(plan: &LogicalPlan) -> bool {
    let traversal = plan.apply_with_subqueries(|node| {
        let has_geo_call = node.expressions().iter().any(calls_geo_function);
        Ok(if has_geo_call { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    matches!(traversal, Ok(TreeNodeRecursion::Stop))
}

impl RelationLowering<'_> {
    /// The input that is the table of areas. None if the join is not to be lowered as a spatial join.
    pub fn find_spatial_areas_input(&self, inputs: &JoinInputs) -> Option<AreasInput> {
        let JoinInputs { left, right, .. } = inputs;
        if !self.has_spatial_condition(inputs) {
            return None;
        }
        // Only a regular join can retract its results.
        if left.is_changelog || right.is_changelog {
            return None;
        }
        // The positions wait until the areas have been read, so the two must not come from the same source.
        if self.have_common_ancestor(left, right) {
            return None;
        }
        self.choose_static_input(inputs)
    }

    /// A join without an equality also counts if the statement uses geometries elsewhere.
    fn has_spatial_condition(&self, inputs: &JoinInputs) -> bool {
        let join = inputs.join;
        join.filter.as_ref().is_some_and(calls_geo_function) || (self.uses_geometries && join.on.is_empty())
    }

    fn have_common_ancestor(&self, left: &PendingRelation, right: &PendingRelation) -> bool {
        let left_ancestors = self.graph.list_ancestors(left.ports.iter().map(|port| port.node));
        let right_ancestors = self.graph.list_ancestors(right.ports.iter().map(|port| port.node));
        !left_ancestors.is_disjoint(&right_ancestors)
    }

    fn choose_static_input(&self, inputs: &JoinInputs) -> Option<AreasInput> {
        let is_left_static = self.is_bounded_without_event_time(&inputs.left);
        let is_right_static = self.is_bounded_without_event_time(&inputs.right);
        // With an equality, a regular join of two static tables is efficient too, and takes tables of any size.
        if is_left_static && is_right_static && !inputs.join.on.is_empty() {
            return None;
        }

        match inputs.kind {
            // Either input would do, so the condition decides.
            JoinKind::Inner if is_left_static && is_right_static => {
                Some(if has_st_contains_with_left_area(inputs) { AreasInput::Left } else { AreasInput::Right })
            }
            JoinKind::Inner if is_left_static => Some(AreasInput::Left),
            JoinKind::Inner | JoinKind::Left if is_right_static => Some(AreasInput::Right),
            _ => None,
        }
    }

    fn is_bounded_without_event_time(&self, relation: &PendingRelation) -> bool {
        self.graph.has_only_bounded_sources(&relation.ports) && !relation.roles.contains(&ColumnTimeRole::Rowtime)
    }

    /// `areas_input` is the result of [`Self::find_spatial_areas_input`]. The operator reads the areas as its right
    /// input.
    pub fn lower_spatial_join(
        &mut self,
        mut inputs: JoinInputs,
        areas_input: AreasInput,
    ) -> Result<PendingRelation, PlannerError> {
        let swaps_inputs = matches!(areas_input, AreasInput::Left);
        if swaps_inputs {
            std::mem::swap(&mut inputs.left, &mut inputs.right);
            inputs.plans.reverse();
            inputs.equalities.iter_mut().for_each(|(left, right)| std::mem::swap(left, right));
        }

        let kind = inputs.kind;
        let keys = inputs.key_pairs_over_base();
        let windowing = inputs.left.windowing.clone();
        let PreparedJoin { mut materialized, keys, filter, .. } = inputs.materialize(keys, None, &[], self)?;

        // `shared` makes this a broadcast join, which ignores the time columns. The empty key keeps all areas.
        let join = TemporalJoin {
            outer: kind == JoinKind::Left,
            keys,
            left_time: UNUSED_TIME_COLUMN,
            right_time: UNUSED_TIME_COLUMN,
            filter,
            ttl_ms: None,
            shared: Some(Vec::new()),
            copied: false,
        };

        // The operator reads its table as a changelog.
        materialized.right.ports =
            self.graph.add_insert_row_kind(std::mem::take(&mut materialized.right.ports), &materialized.right.schema);
        let is_changelog = false;
        let mut output =
            materialized.add_join_operator(kind, OperatorKind::TemporalJoin(join), is_changelog, &mut self.graph);
        // The positions keep their time attributes and windows.
        materialized.copy_left_time_roles(&mut output);

        output.windowing = windowing;
        // The inputs were swapped, so restore the query's column order.
        if swaps_inputs {
            output.columns.rotate_left(materialized.left_visible_count);
            output.names.rotate_left(materialized.left_visible_count);
        }
        Ok(output)
    }
}

/// Whether the join condition has an ST_CONTAINS whose area is of the left input.
fn has_st_contains_with_left_area(inputs: &JoinInputs) -> bool {
    let Some(filter) = &inputs.join.filter else { return false };
    let [left_plan, _] = inputs.plans;
    let left_schema = left_plan.schema();

    filter
        .exists(|expr| match expr {
            Expr::ScalarFunction(call) if call.name() == Builtin::StContains.name() => {
                let area = &call.args[0];
                Ok(area.column_refs().iter().all(|column| left_schema.has_column(column)))
            }
            _ => Ok(false),
        })
        .unwrap_or(false)
}
