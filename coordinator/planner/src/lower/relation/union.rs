//! Lowers UNION ALL.

use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, expr, fields};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{LogicalPlan, Union};
use ef_proto::schema::Field;

impl RelationLowering<'_> {
    /// Lowers UNION ALL. It needs no operator: the inputs become several edges into the next one.
    #[deprecated(note = "RENAME union lower_union")]
    pub fn union(&mut self, union: &Union) -> Result<PendingRelation, PlannerError> {
        // The union's schema is older than the outer joins that replace subqueries, which make columns nullable.
        let mut output_fields = fields(&union.schema);
        for input in &union.inputs {
            for (field, input_field) in output_fields.iter_mut().zip(input.schema().fields()) {
                field.nullable |= input_field.is_nullable();
            }
        }

        let mut branches = Vec::with_capacity(union.inputs.len());
        for input in &union.inputs {
            branches.push(self.lower_union_branch(input, &output_fields)?);
        }

        let is_changelog = branches.iter().any(|branch| branch.changelog);
        let is_insert_only = branches.iter().all(|branch| branch.inserts || !branch.changelog);
        for branch in &mut branches {
            if is_changelog && !branch.changelog {
                branch.ports = self.graph.with_op(std::mem::take(&mut branch.ports), &branch.base);
                branch.changelog = true;
            }
            branch.inserts = is_insert_only;
        }

        branches
            .into_iter()
            .reduce(merge_union_branches)
            .ok_or_else(|| PlannerError::new("a UNION has no inputs", SqlSpan::UNKNOWN))
    }

    /// Lowers one input, and casts its columns to the types of the union.
    fn lower_union_branch(
        &mut self,
        input: &LogicalPlan,
        output_fields: &[Field],
    ) -> Result<PendingRelation, PlannerError> {
        let mut branch = self.plan(input)?;
        let casts = ProjectionBuilder::of(&branch)
            .exprs
            .into_iter()
            .zip(output_fields)
            .map(|(column, field)| expr::to_type(column, &field.ty))
            .collect();
        branch.project(casts, output_fields.to_vec(), &mut self.graph)?;
        branch.make(&mut self.graph)?;

        // Drop the source columns that were carried along for the `'late.table'` output, because their positions differ
        // between the UNION's inputs.
        if branch.base.len() > output_fields.len() {
            branch.carry = None;
            branch.make(&mut self.graph)?;
        }
        Ok(branch)
    }
}

/// Keeps only the time attributes, windows and late-row columns on which both branches agree.
fn merge_union_branches(mut merged: PendingRelation, branch: PendingRelation) -> PendingRelation {
    merged.ports.extend(branch.ports);
    if merged.carry != branch.carry {
        merged.carry = None;
    }

    let has_same_windows = merged.windowing == branch.windowing;
    for (role, branch_role) in merged.roles.iter_mut().zip(&branch.roles) {
        if role != branch_role || (!has_same_windows && *role != ColumnTimeRole::Rowtime) {
            *role = ColumnTimeRole::Plain;
        }
    }
    if !has_same_windows {
        merged.windowing = None;
    }
    merged
}
