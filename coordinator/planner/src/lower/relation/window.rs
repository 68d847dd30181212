//! Lowers window TVFs. No operator is created yet, because a following GROUP BY may assign rows to windows itself.
//!
//! A [`PendingRelation`] is an upstream output (its `base`) plus a filter and projection (`columns`) that have no
//! operator yet; *materializing* it creates that operator. The window is recorded there as pending too. A column's
//! *role* marks it as a time attribute or a window bound.

use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::{ColumnTimeRole, RelationWindowing, UpdatingWindow, WINDOW_ROLES};
use super::{RelationLowering, convert_fields, updating_input_error};
use crate::logical::nodes::{TimeAttribute, WindowTvf};
use crate::lower::graph::columns::as_column_index;
use crate::text::diagnose::to_planner_error;
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::{TimeDomain, WindowKind};

impl RelationLowering<'_> {
    pub fn lower_window_tvf(&mut self, tvf: &WindowTvf) -> Result<PendingRelation, PlannerError> {
        let name = tvf.window.name();
        // Only a GROUP BY directly after this TVF permits a changelog as its input, by setting `updating_window`.
        // Clear that permission, so that it does not extend to TVFs further upstream.
        let accepts_updates = std::mem::take(&mut self.updating_window) == UpdatingWindow::Accepted;
        let mut relation = self.lower_preferring_insert_only(&tvf.input)?;
        let time_column = tvf.time_index().map_err(to_planner_error)?;
        let role = relation.column_time_role(time_column);

        // A window uses processing time if its time column does, or if its input rows come from processing-time
        // windows.
        let uses_processing_time = matches!(tvf.time, TimeAttribute::Processing(_))
            || (role == ColumnTimeRole::WindowTime
                && relation.windowing.as_ref().is_some_and(|windowing| windowing.is_processing_time));

        let is_updating = relation.is_changelog;
        if is_updating {
            // A retraction finds the window of its row only by event time, and cannot split a session that the row has
            // merged.
            let is_session = matches!(tvf.window, WindowKind::Session { .. });
            let uses_event_time = role.is_time_attribute() && !uses_processing_time;
            let can_retract = uses_event_time && !is_session;
            if !accepts_updates || !can_retract {
                return Err(updating_input_error(name, tvf.span));
            }
            self.replace_row_kind_with_sign(&mut relation)?;
        }

        if !uses_processing_time && !role.is_time_attribute() {
            return Err(not_a_time_attribute_error(tvf));
        }

        self.record_pending_window(&mut relation, tvf, time_column, uses_processing_time)?;

        if is_updating {
            // Report the changelog to the GROUP BY, which checks that its calls support one.
            self.updating_window = UpdatingWindow::Found;
            return self.drop_retracted_rows_per_window(relation);
        }
        Ok(relation)
    }

    fn record_pending_window(
        &mut self,
        relation: &mut PendingRelation,
        tvf: &WindowTvf,
        time_column: usize,
        uses_processing_time: bool,
    ) -> Result<(), PlannerError> {
        // Compute the window's time column and PARTITION BY keys now if they are still expressions, because the window
        // operator needs column indices.
        let keys = tvf.partition_indices().map_err(to_planner_error)?;
        let reads_computed_column =
            keys.iter().chain([&time_column]).any(|column| as_column_index(&relation.columns[*column]).is_none());
        if relation.pending_window.is_some() || reads_computed_column {
            relation.materialize(&mut self.graph)?;
        }

        let time = if uses_processing_time {
            TimeDomain::Processing
        } else {
            TimeDomain::Event { column: base_column_index(relation, time_column) }
        };
        let partition_by = keys.into_iter().map(|key| base_column_index(relation, key)).collect();
        attach_pending_window(relation, tvf, time, partition_by);
        Ok(())
    }
}

fn not_a_time_attribute_error(tvf: &WindowTvf) -> PlannerError {
    let name = tvf.window.name();
    let message = format!("{name}: `{}` is not a time attribute here", tvf.time.column().name);
    let hint = "accepted: the column that WATERMARK FOR names, or window_time, passed on unchanged from the \
                        table or window";
    PlannerError::new(message, tvf.span).hint(hint)
}

fn base_column_index(relation: &PendingRelation, output_column: usize) -> usize {
    as_column_index(&relation.columns[output_column]).expect("made a column above")
}

/// Appends the window columns, and records how they will be computed.
fn attach_pending_window(relation: &mut PendingRelation, tvf: &WindowTvf, time: TimeDomain, partition_by: Vec<usize>) {
    // The window columns of an earlier TVF become ordinary columns.
    for role in relation.roles.iter_mut().filter(|role| role.is_window_column()) {
        *role = ColumnTimeRole::Plain;
    }

    relation.names = convert_fields(&tvf.schema);
    let window_fields = &relation.names[relation.names.len() - WINDOW_ROLES.len()..];
    for (field, role) in window_fields.iter().zip(WINDOW_ROLES) {
        relation.columns.push(Expr::column(relation.base.len(), field.ty.clone()));
        relation.base.fields.push(field.clone());
        relation.roles.push(role);
    }

    relation.windowing = Some(RelationWindowing {
        window: tvf.window.clone(),
        is_processing_time: time == TimeDomain::Processing,
        zone: tvf.zone.clone(),
    });
    relation.pending_window = Some(PendingWindowAssign {
        window: tvf.window.clone(),
        time,
        zone: tvf.zone.clone(),
        partition_by,
        input_filter: relation.filter.clone(),
        pending_calcs: vec![],
    });
}
