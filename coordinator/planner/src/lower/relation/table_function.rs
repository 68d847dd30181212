//! Lowers the table functions that become one operator which appends columns to its input, such as `ML_PREDICT`.
//!
//! A *learner* (`ML_LEARN`) trains a model on rows and their *labels*, the true outcomes. A [`PendingRelation`] is an
//! upstream output (its `base`) plus a filter and projection (`columns`) that have no operator yet; *materializing* it
//! creates that operator. A job with state from an older planner *edition* keeps that edition's translation.

use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
use super::{RelationLowering, convert_fields, expr, federated};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::nodes::OperatorNode;
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::OperatorKind;
use ef_proto::schema::Field;

impl RelationLowering<'_> {
    pub fn lower_table_function(&mut self, node: &OperatorNode) -> Result<PendingRelation, PlannerError> {
        let mut input = self.lower_table_function_input(node)?;
        let args = node.arg_indices().map_err(to_planner_error)?;
        let time_arg = node.operator.event_time_argument();
        if time_arg.is_some() {
            // This table function assigns a new event time. Rows that are late by the new time do not belong in the
            // source's `'late.table'`, so stop forwarding the source columns for that output.
            input.stop_forwarding_late_row_columns();
            self.check_input_has_event_time(node, &input)?;
        }

        let visible_count = input.columns.len();
        let arg_columns = self.cast_table_function_args(&mut input, node, args)?;

        let output_fields = convert_fields(&node.schema);
        let mut schema = input.base.clone();
        schema.fields.extend(output_fields.iter().skip(visible_count).cloned());
        // The new event time replaces all earlier time attributes and windows.
        if let Some(time_arg) = time_arg {
            // Such a function may also make the input's columns nullable.
            for (field, output_field) in schema.fields.iter_mut().zip(&output_fields) {
                field.nullable |= output_field.nullable;
            }
            input.roles.fill(ColumnTimeRole::Plain);
            input.roles[arg_columns[time_arg]] = ColumnTimeRole::Rowtime;
            input.windowing = None;
        }

        let kind = self.prepare_table_function_operator(node, &mut input, arg_columns);

        let port = self.graph.get_or_add_insert_only_node(kind, vec![input.ports.clone()], schema.clone());
        let result_columns = input.base.len()..schema.len();
        let mut output = PendingRelation::new_insert_only(vec![port], schema);
        output.inherit_time_attributes(&input);
        output.select_base_columns((0..visible_count).chain(result_columns));
        output.names = output_fields;
        output.late_row_columns = input.late_row_columns;
        Ok(output)
    }

    fn check_input_has_event_time(&self, node: &OperatorNode, input: &PendingRelation) -> Result<(), PlannerError> {
        if !self.graph.has_event_time(&input.ports) {
            let message =
                format!("{}: an input table is unbounded and has no watermark", node.operator.function_name());
            return Err(PlannerError::new(message, node.span)
                .hint("accepted: a WATERMARK FOR the time column of the input table"));
        }
        Ok(())
    }

    /// Returns the function's operator, after adding the other operators that a learner needs.
    fn prepare_table_function_operator(
        &mut self,
        node: &OperatorNode,
        input: &mut PendingRelation,
        arg_columns: Vec<usize>,
    ) -> OperatorKind {
        // A federated learner, which trains at the edge sites, becomes a branch of its own. The query's rows are only
        // scored with the model's newest version.
        let federated_scoring = node.operator.build_federated_scoring_operator(&arg_columns);
        let kind = match (federated_scoring, node.operator.build_operator(arg_columns, self.state_ttl_ms(input))) {
            (Some(score), OperatorKind::Learn(learn)) => {
                federated::add_federated_learner(&mut self.graph, learn, input.ports.clone(), &self.sources.site);
                OperatorKind::Score(score)
            }
            (_, kind) => kind,
        };

        // A learner that publishes or trains by event time gets sorted rows, so that its models do not depend on the
        // order of arrival.
        if let OperatorKind::Learn(learn) = &kind
            && let Some(column) = learn.time
            && is_edition_at_least(PlannerEdition::Fourth)
        {
            self.add_time_sort(input, column, Vec::new());
        }
        kind
    }

    /// Lowers the input, with `needs_labels` set if interval joins in it must hold each row until its label is final.
    fn lower_table_function_input(&mut self, node: &OperatorNode) -> Result<PendingRelation, PlannerError> {
        let outer_needs_labels = self.needs_labels;
        self.needs_labels = match node.operator_for_comparison() {
            // A learner with a policy chooses actions, which must not be delayed. Its label, the reward, arrives with
            // the row.
            OperatorKind::Learn(learn) => learn.label.is_some() && learn.learner.policy.is_none(),
            // If several queries share this call, one of them must not delay the rows of the others.
            _ if node.shared.is_some() => false,
            _ => outer_needs_labels,
        };

        let input = self.lower_requiring_insert_only(&node.input, node.operator.function_name(), node.span);
        self.needs_labels = outer_needs_labels;
        input
    }

    /// Materializes the input, and returns the column of each argument. Arguments that need a cast to the table
    /// function's declared types are appended as extra columns.
    fn cast_table_function_args(
        &mut self,
        input: &mut PendingRelation,
        node: &OperatorNode,
        mut arg_columns: Vec<usize>,
    ) -> Result<Vec<usize>, PlannerError> {
        let mut projection = ProjectionBuilder::from_relation(input);
        for (position, column) in arg_columns.iter_mut().enumerate() {
            if let Some(declared) = node.operator.arg_type(position)
                && *declared != input.columns[*column].ty
            {
                let argument = Expr::column(*column, input.columns[*column].ty.clone());
                projection.exprs.push(expr::cast_to(argument, declared));
                projection.names.push(Field::new(&input.names[*column].name, declared.clone(), true));
                *column = projection.exprs.len() - 1;
            }
        }

        input.materialize_projection(projection, &mut self.graph)?;
        Ok(arg_columns)
    }
}
