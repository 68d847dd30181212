//! Plans an `ML_PREDICT`, `ML_LEARN`, `ML_RECOMMEND` or `TRACK` that a job reads in several places as one operator.
//!
//! Each query is optimised by itself, so each copy of the call would get its own filters and columns, and thus its own
//! operator. The guards would then count each row once per copy, and two learners would publish the same model.

use crate::bind::bound::BoundInsert;
use crate::contract::edition::{self, PlannerEdition};
use crate::logical::nodes::{OperatorNode, SharedCall};
use crate::optimize::optimize;
use crate::text::diagnose::from_datafusion;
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
    /// Notes the calls in the analysed plan of the INSERT at position `insert`.
    pub fn add(&mut self, insert: usize, plan: &LogicalPlan) -> Result<()> {
        let calls = calls(plan)?;
        self.queries.extend((!calls.is_empty()).then(|| (insert, plan.clone())));
        for call in calls {
            match self.calls.iter_mut().find(|(known, _)| is_same(known, &call)) {
                Some((_, copies)) => *copies += 1,
                None => self.calls.push((call, 1)),
            }
        }
        Ok(())
    }

    /// Replaces the plans of the queries that repeat a call. `local` is as in [`optimize`].
    pub fn finish(mut self, inserts: &mut [BoundInsert], local: bool) -> Result<(), PlannerError> {
        self.calls.retain(|(_, copies)| *copies > 1);
        if self.calls.is_empty() || !edition::since(PlannerEdition::Third) {
            return Ok(());
        }

        // The first pass finds the input columns that each copy needs, and the second keeps them in all copies.
        let mut needed = vec![Vec::new(); self.calls.len()];
        for _ in 0..2 {
            let kept = needed.clone();
            for (insert, plan) in &self.queries {
                let BoundInsert { plan: optimized, span, .. } = &mut inserts[*insert];
                let planned = self.marked(plan, &kept).and_then(|plan| optimize(plan, local));
                *optimized = planned.map_err(|error| from_datafusion(error, *span))?;
                add_columns(optimized, &mut needed).map_err(|error| from_datafusion(error, *span))?;
            }
        }
        Ok(())
    }

    /// Marks the repeated calls in a plan. `columns` has the input columns to keep for each.
    fn marked(&self, plan: &LogicalPlan, columns: &[Vec<Column>]) -> Result<LogicalPlan> {
        let mark = |plan: LogicalPlan| {
            let marked = model_call(&plan).and_then(|call| {
                let number = self.calls.iter().position(|(known, _)| is_same(known, call))?;
                let shared = Some(SharedCall { number, columns: columns[number].clone() });
                Some(LogicalPlan::Extension(Extension { node: Arc::new(OperatorNode { shared, ..call.clone() }) }))
            });
            Ok(marked.map_or(Transformed::no(plan), Transformed::yes))
        };
        Ok(plan.clone().transform_down_with_subqueries(mark)?.data)
    }
}

/// Adds the input columns of each marked call in an optimised plan to the list of that call.
fn add_columns(plan: &LogicalPlan, needed: &mut [Vec<Column>]) -> Result<()> {
    for call in calls(plan)? {
        let Some(needed) = call.shared.as_ref().map(|shared| &mut needed[shared.number]) else { continue };
        let mut columns = call.input.schema().columns();
        columns.retain(|column| !needed.contains(column));
        needed.extend(columns);
    }
    Ok(())
}

fn model_call(plan: &LogicalPlan) -> Option<&OperatorNode> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    let call = extension.node.as_any().downcast_ref::<OperatorNode>()?;
    matches!(
        call.kind(),
        OperatorKind::Predict(_)
            | OperatorKind::Score(_)
            | OperatorKind::Learn(_)
            | OperatorKind::Recommend(_)
            | OperatorKind::Track(_)
    )
    .then_some(call)
}

fn calls(plan: &LogicalPlan) -> Result<Vec<OperatorNode>> {
    let mut found = Vec::new();
    plan.apply_with_subqueries(|plan| {
        found.extend(model_call(plan).cloned());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(found)
}

/// Whether two calls compute the same rows, wherever they are in the SQL.
fn is_same(one: &OperatorNode, other: &OperatorNode) -> bool {
    one.args == other.args && one.kind() == other.kind() && one.input == other.input
}
