//! Plans an `ML_PREDICT`, `ML_LEARN`, `ML_RECOMMEND` or `TRACK` that a job reads in several places as one operator.
//!
//! Each query is optimized by itself, so each copy of the call would get its own filters and columns, and thus its own
//! operator. A model's quality checks would then count each row once per copy, and two learners would publish the same
//! model. So the copies are marked as shared, which keeps them identical, and identical nodes become one operator.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use crate::bind::bound::BoundInsert;
use crate::contract::edition::{self, PlannerEdition};
use crate::logical::nodes::{OperatorNode, SharedCall};
use crate::optimize::optimize;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use datafusion_common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::{Extension, LogicalPlan};
use ef_proto::plan::OperatorKind;
use std::sync::Arc;

/// Collects a job's queries that call a model, and optimises them again if they repeat a call.
#[derive(Default)]
pub struct ModelCallSharing {
    /// Each query's position among the job's INSERTs, and its plan before optimisation.
    queries: Vec<(usize, LogicalPlan)>,
    /// The distinct calls, each with its number of copies.
    calls: Vec<(OperatorNode, usize)>,
}

impl ModelCallSharing {
    /// Notes the calls in the analysed plan of the INSERT at `insert_index`.
    pub fn record_model_calls(&mut self, insert_index: usize, plan: &LogicalPlan) -> Result<()> {
        let calls = find_model_calls(plan)?;
        if !calls.is_empty() {
            self.queries.push((insert_index, plan.clone()));
        }

        for call in calls {
            match self.calls.iter_mut().find(|(known, _)| is_same_call(known, &call)) {
                Some((_, copies)) => *copies += 1,
                None => self.calls.push((call, 1)),
            }
        }
        Ok(())
    }

    /// Replaces the plans of the queries that repeat a call.
    pub fn reoptimize_with_shared_calls(
        mut self,
        inserts: &mut [BoundInsert],
        has_session_time_zone: bool,
    ) -> Result<(), PlannerError> {
        self.calls.retain(|(_, copies)| *copies > 1);
        if self.calls.is_empty() || !edition::is_edition_at_least(PlannerEdition::Third) {
            return Ok(());
        }

        // The first pass finds the input columns that each copy needs, and the second keeps them in all copies.
        let no_columns = vec![Vec::new(); self.calls.len()];
        let needed_columns = self.reoptimize_queries(inserts, &no_columns, has_session_time_zone)?;
        self.reoptimize_queries(inserts, &needed_columns, has_session_time_zone)?;
        Ok(())
    }

    /// Optimizes the queries without pruning each call's `columns_to_keep`. Returns, for each call, the input columns
    /// that remain in any of its copies.
    fn reoptimize_queries(
        &self,
        inserts: &mut [BoundInsert],
        columns_to_keep: &[Vec<Column>],
        has_session_time_zone: bool,
    ) -> Result<Vec<Vec<Column>>, PlannerError> {
        let mut needed = columns_to_keep.to_vec();
        for (insert_index, plan) in &self.queries {
            let BoundInsert { plan: optimized, span, .. } = &mut inserts[*insert_index];
            let planned =
                self.mark_shared_calls(plan, columns_to_keep).and_then(|plan| optimize(plan, has_session_time_zone));
            *optimized = planned.map_err(|error| convert_datafusion_error(error, *span))?;
            collect_needed_input_columns(optimized, &mut needed)
                .map_err(|error| convert_datafusion_error(error, *span))?;
        }
        Ok(needed)
    }

    /// Marks the repeated calls in a plan. `columns` has the input columns to keep for each.
    fn mark_shared_calls(&self, plan: &LogicalPlan, columns: &[Vec<Column>]) -> Result<LogicalPlan> {
        let marked = plan.clone().transform_down_with_subqueries(|plan| {
            let Some(call) = as_model_call(&plan) else { return Ok(Transformed::no(plan)) };
            let Some(number) = self.calls.iter().position(|(known, _)| is_same_call(known, call)) else {
                return Ok(Transformed::no(plan));
            };

            let shared = Some(SharedCall { number, columns: columns[number].clone() });
            let node = Arc::new(OperatorNode { shared, ..call.clone() });
            Ok(Transformed::yes(LogicalPlan::Extension(Extension { node })))
        })?;
        Ok(marked.data)
    }
}

/// Adds the input columns of each marked call in an optimised plan to the list of that call.
fn collect_needed_input_columns(plan: &LogicalPlan, needed: &mut [Vec<Column>]) -> Result<()> {
    for call in find_model_calls(plan)? {
        let Some(needed) = call.shared.as_ref().map(|shared| &mut needed[shared.number]) else { continue };
        let mut columns = call.input.schema().columns();
        columns.retain(|column| !needed.contains(column));
        needed.extend(columns);
    }
    Ok(())
}

fn as_model_call(plan: &LogicalPlan) -> Option<&OperatorNode> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    let call = extension.node.as_any().downcast_ref::<OperatorNode>()?;
    matches!(
        call.operator_for_comparison(),
        OperatorKind::Predict(_)
            | OperatorKind::Score(_)
            | OperatorKind::Learn(_)
            | OperatorKind::Recommend(_)
            | OperatorKind::Track(_)
    )
    .then_some(call)
}

fn find_model_calls(plan: &LogicalPlan) -> Result<Vec<OperatorNode>> {
    let mut calls = Vec::new();
    plan.apply_with_subqueries(|plan| {
        calls.extend(as_model_call(plan).cloned());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(calls)
}

/// Whether two calls compute the same rows, wherever they are in the SQL.
fn is_same_call(one: &OperatorNode, other: &OperatorNode) -> bool {
    one.args == other.args
        && one.operator_for_comparison() == other.operator_for_comparison()
        && one.input == other.input
}
