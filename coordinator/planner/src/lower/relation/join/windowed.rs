//! Lowers window joins: the rows of equal windows of two inputs are joined when the window closes.
//!
//! A column's *role* marks it as event time, `window_start`, `window_end` or `window_time`. *Materializing* the inputs
//! creates the operators that compute their keys. The *visible* columns are those that the query can select.

use super::side::condition_span;
use super::{JoinInputs, PreparedJoin};
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::{ColumnTimeRole, RelationWindowing};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::NullEquality;
use ef_proto::plan::{JoinKind, OperatorKind, WindowJoin};

impl JoinInputs<'_> {
    /// The windows that the join compares. None if it is not a window join.
    pub fn find_joined_windows(&self) -> Result<Option<RelationWindowing>, PlannerError> {
        let (Some(left), Some(right)) = (&self.left.windowing, &self.right.windowing) else { return Ok(None) };

        let key_roles: Vec<ColumnTimeRole> =
            self.key_pairs_over_base().iter().filter_map(|pair| self.common_time_role(pair)).collect();
        let compares_bounds = key_roles.contains(&ColumnTimeRole::Start) && key_roles.contains(&ColumnTimeRole::End);
        let has_changelog = self.left.is_changelog || self.right.is_changelog;
        if !compares_bounds || has_changelog || self.join.null_equality == NullEquality::NullEqualsNull {
            return Ok(None);
        }

        check_windows_can_be_joined(left, right, condition_span(self.join))?;
        Ok(Some(left.clone()))
    }
}

fn check_windows_can_be_joined(
    left: &RelationWindowing,
    right: &RelationWindowing,
    span: SqlSpan,
) -> Result<(), PlannerError> {
    if left.window != right.window {
        let message = format!(
            "a window join of different windows: {} and {}; both sides must use the same windows",
            left.window, right.window
        );
        return Err(PlannerError::new(message, span).hint("accepted: the same window function on both sides"));
    }

    if left.zone.as_deref().unwrap_or("UTC") != right.zone.as_deref().unwrap_or("UTC") {
        let message = "a window join of windows over TIMESTAMP_LTZ and over TIMESTAMP is not supported";
        return Err(PlannerError::new(message, span).hint("accepted: time columns of one type on both sides"));
    }

    if left.is_processing_time || right.is_processing_time {
        let message = "a window join on processing time is not supported";
        return Err(PlannerError::new(message, span).hint("accepted: windows over a column with a WATERMARK"));
    }
    Ok(())
}

impl RelationLowering<'_> {
    pub fn lower_window_join(
        &mut self,
        inputs: JoinInputs,
        windowing: RelationWindowing,
    ) -> Result<PendingRelation, PlannerError> {
        let kind = inputs.kind;
        let mut keys = inputs.key_pairs_over_base();
        // The operator matches windows itself, so their bounds are passed separately from the keys.
        keys.retain(|pair| !inputs.common_time_role(pair).is_some_and(ColumnTimeRole::is_window_column));

        let not_in_operands = inputs.take_not_in_operands(&mut keys)?;
        let bounds = [ColumnTimeRole::Start, ColumnTimeRole::End].map(|role| {
            inputs
                .left
                .find_column_with_role(role)
                .zip(inputs.right.find_column_with_role(role))
                .expect("checked to carry windows")
        });
        let PreparedJoin { materialized, keys, extra_columns: bounds, filter } =
            inputs.materialize(keys, not_in_operands, &bounds, self)?;

        let (left_start, right_start) = bounds[0];
        let (left_end, right_end) = bounds[1];
        let operator = OperatorKind::WindowJoin(WindowJoin {
            kind,
            keys,
            left_window: (left_start, left_end),
            right_window: (right_start, right_end),
            filter,
            zone: windowing.zone.clone(),
        });

        let is_changelog = false;
        let mut output = materialized.add_join_operator(kind, operator, is_changelog, &mut self.graph);
        // A window join's output takes its window columns from the side that is never padded with NULLs.
        let columns = match kind {
            JoinKind::Full => return Ok(output),
            JoinKind::Right => materialized.left_visible_count..materialized.visible.len(),
            _ => 0..materialized.left_visible_count,
        };
        for column in columns {
            let role = materialized.roles[column];
            // Rows are emitted when their window closes, so their own event time is behind the watermark.
            output.roles[materialized.visible[column]] =
                if role == ColumnTimeRole::Rowtime { ColumnTimeRole::Plain } else { role };
        }

        output.windowing = Some(windowing);
        Ok(output)
    }
}
