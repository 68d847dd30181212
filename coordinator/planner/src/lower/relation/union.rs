//! Lowers UNION ALL. Each branch is *materialized*: its pending filter and projection get an operator, so that all
//! branches emit the same columns. Their outputs (`ports`) then feed the next operator together.

use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, convert_fields, expr};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{LogicalPlan, Union};
use ef_proto::schema::Field;

impl RelationLowering<'_> {
    /// Lowers UNION ALL. It needs no operator: the inputs become several edges into the next one.
    pub fn lower_union(&mut self, union: &Union) -> Result<PendingRelation, PlannerError> {
        let output_fields = derive_output_fields(union);

        let mut branches = Vec::with_capacity(union.inputs.len());
        for input in &union.inputs {
            branches.push(self.lower_union_branch(input, &output_fields)?);
        }

        self.align_row_kind_columns(&mut branches);

        branches
            .into_iter()
            .reduce(merge_union_branches)
            .ok_or_else(|| PlannerError::new("a UNION has no inputs", SqlSpan::UNKNOWN))
    }

    fn align_row_kind_columns(&mut self, branches: &mut [PendingRelation]) {
        // If one branch has a row kind column, all need one.
        let is_changelog = branches.iter().any(|branch| branch.is_changelog);
        let is_insert_only = branches.iter().all(|branch| branch.is_insert_only_changelog || !branch.is_changelog);
        for branch in branches {
            if is_changelog && !branch.is_changelog {
                branch.ports = self.graph.add_insert_row_kind(std::mem::take(&mut branch.ports), &branch.base);
                branch.is_changelog = true;
            }
            branch.is_insert_only_changelog = is_insert_only;
        }
    }

    /// Lowers one input, and casts its columns to the types of the union.
    fn lower_union_branch(
        &mut self,
        input: &LogicalPlan,
        output_fields: &[Field],
    ) -> Result<PendingRelation, PlannerError> {
        let mut branch = self.lower_plan(input)?;
        let casts = ProjectionBuilder::from_relation(&branch)
            .exprs
            .into_iter()
            .zip(output_fields)
            .map(|(column, field)| expr::cast_to(column, &field.ty))
            .collect();
        branch.apply_projection(casts, output_fields.to_vec(), &mut self.graph)?;
        branch.materialize(&mut self.graph)?;

        // Drop the source columns that were carried along for the `'late.table'` output, because their positions differ
        // between the UNION's inputs.
        if branch.base.len() > output_fields.len() {
            branch.late_row_columns = None;
            branch.materialize(&mut self.graph)?;
        }
        Ok(branch)
    }
}

fn derive_output_fields(union: &Union) -> Vec<Field> {
    // The union's schema was computed before subqueries were rewritten to outer joins, which can make columns
    // nullable.
    let mut output_fields = convert_fields(&union.schema);
    for input in &union.inputs {
        for (field, input_field) in output_fields.iter_mut().zip(input.schema().fields()) {
            field.nullable |= input_field.is_nullable();
        }
    }
    output_fields
}

/// Keeps only the time attributes, windows and late-row columns on which both branches agree.
fn merge_union_branches(mut merged: PendingRelation, branch: PendingRelation) -> PendingRelation {
    merged.ports.extend(branch.ports);
    if merged.late_row_columns != branch.late_row_columns {
        merged.late_row_columns = None;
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
