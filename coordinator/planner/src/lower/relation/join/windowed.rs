//! Lowers window joins: the rows of equal windows of two inputs are joined when the window closes.

use super::side::span;
use super::{JoinInputs, PreparedJoin};
use crate::lower::relation::RelationLowering;
use crate::lower::relation::rel::PendingRelation;
use crate::lower::relation::roles::{ColumnTimeRole, RelationWindowing};
use crate::text::error::PlannerError;
use datafusion_common::NullEquality;
use ef_proto::plan::{JoinKind, OperatorKind, WindowJoin};

impl JoinInputs<'_> {
    /// The windows that the join compares. None if it is not a window join.
    pub fn windowing(&self) -> Result<Option<RelationWindowing>, PlannerError> {
        let keys = self.keys();
        let has = |wanted: ColumnTimeRole| keys.iter().any(|pair| self.role(pair) == Some(wanted));
        let is_windowed =
            has(ColumnTimeRole::Start) && has(ColumnTimeRole::End) && !self.left.changelog && !self.right.changelog;
        let (Some(l), Some(r)) = (&self.left.windowing, &self.right.windowing) else { return Ok(None) };
        if !is_windowed || self.join.null_equality == NullEquality::NullEqualsNull {
            return Ok(None);
        }

        let refuse = |message: String, hint: &str| Err(PlannerError::new(message, span(self.join)).hint(hint));
        if l.window != r.window {
            return refuse(
                format!(
                    "a window join of different windows: {} and {}; both sides must use the same windows",
                    l.window, r.window
                ),
                "accepted: the same window function on both sides",
            );
        }

        let clocks = |windowing: &RelationWindowing| windowing.zone.clone().unwrap_or_else(|| "UTC".into());
        if clocks(l) != clocks(r) {
            return refuse(
                "a window join of windows over TIMESTAMP_LTZ and over TIMESTAMP is not supported".into(),
                "accepted: time columns of one type on both sides",
            );
        }

        if l.processing || r.processing {
            return refuse(
                "a window join on processing time is not supported".into(),
                "accepted: windows over a column with a WATERMARK",
            );
        }
        Ok(Some(l.clone()))
    }
}

impl RelationLowering<'_> {
    pub fn window_join(
        &mut self,
        inputs: JoinInputs,
        windowing: RelationWindowing,
    ) -> Result<PendingRelation, PlannerError> {
        let kind = inputs.kind;
        let mut keys = inputs.keys();
        keys.retain(|pair| {
            !matches!(inputs.role(pair), Some(ColumnTimeRole::Start | ColumnTimeRole::End | ColumnTimeRole::WindowTime))
        });

        let excluding = inputs.excluding(&mut keys)?;
        let bound = |role: ColumnTimeRole| {
            let place = |rel: &PendingRelation| rel.with_role(role).expect("checked to carry windows");
            (place(&inputs.left), place(&inputs.right))
        };
        let bounds = [bound(ColumnTimeRole::Start), bound(ColumnTimeRole::End)];
        let PreparedJoin { both, keys, others: bounds, filter } = inputs.paired(keys, excluding, &bounds, self)?;

        let node = OperatorKind::WindowJoin(WindowJoin {
            kind,
            keys,
            left_window: (bounds[0].0, bounds[1].0),
            right_window: (bounds[0].1, bounds[1].1),
            filter,
            zone: windowing.zone.clone(),
        });

        let mut out = both.joined(kind, node, false, &mut self.graph);
        // A window join's output takes its window columns from the side that is never padded with NULLs.
        let columns = match kind {
            JoinKind::Full => return Ok(out),
            JoinKind::Right => both.of_left..both.visible.len(),
            _ => 0..both.of_left,
        };
        for column in columns {
            let role = both.roles[column];
            out.roles[both.visible[column]] =
                if role == ColumnTimeRole::Rowtime { ColumnTimeRole::Plain } else { role };
        }

        out.windowing = Some(windowing);
        Ok(out)
    }
}
