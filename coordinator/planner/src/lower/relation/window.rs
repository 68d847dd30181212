//! Lowers window TVFs. No operator is created yet, because a following GROUP BY may assign rows to windows itself.

use super::rel::{PendingRelation, PendingWindowAssign};
use super::roles::{ColumnTimeRole, RelationWindowing, UpdatingWindow};
use super::{RelationLowering, fields, takes_no_changelog};
use crate::logical::nodes::{TimeAttribute, WindowTvf};
use crate::lower::graph::columns::column_of;
use crate::text::diagnose::datafusion;
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::{TimeDomain, WindowKind};

impl RelationLowering<'_> {
    pub fn window(&mut self, tvf: &WindowTvf) -> Result<PendingRelation, PlannerError> {
        let name = tvf.window.name();
        let accepts_updates = std::mem::take(&mut self.updating_window) == UpdatingWindow::Accepted;
        let mut rel = self.rows(&tvf.input)?;
        let column = tvf.time_index().map_err(datafusion)?;
        let role = rel.role(column);

        // A window uses processing time if its time column does, or if its input rows come from processing-time windows.
        let processing = matches!(tvf.time, TimeAttribute::Processing(_))
            || role == ColumnTimeRole::WindowTime
                && rel.windowing.as_ref().is_some_and(|windowing| windowing.processing);
        let is_updating = rel.changelog;
        if is_updating {
            // Only by event time does a retraction reach the window of its row. It cannot split a session again.
            if !accepts_updates || processing || !role.is_time() || matches!(tvf.window, WindowKind::Session { .. }) {
                return Err(takes_no_changelog(name, tvf.span));
            }
            self.add_sign(&mut rel)?;
        }

        if !processing && !role.is_time() {
            let time = tvf.time.column();
            return Err(PlannerError::new(format!("{name}: `{}` is not a time attribute here", time.name), tvf.span).hint(
                "accepted: the column that WATERMARK FOR names, or window_time, passed on unchanged from the table or window",
            ));
        }

        // Compute the window's time column and PARTITION BY keys now if they are still expressions, because the window
        // operator needs column indices. The window columns of an earlier TVF become ordinary columns.
        let partition_by = tvf.partition_indices().map_err(datafusion)?;
        let plain = |rel: &PendingRelation, column: &usize| column_of(&rel.columns[*column]).is_some();
        if rel.assign.is_some() || !plain(&rel, &column) || !partition_by.iter().all(|key| plain(&rel, key)) {
            rel.make(&mut self.graph)?;
        }

        let in_base = |column: usize| column_of(&rel.columns[column]).expect("made a column above");
        let time = if processing { TimeDomain::Processing } else { TimeDomain::Event { column: in_base(column) } };
        let partition_by = partition_by.into_iter().map(in_base).collect();
        for role in &mut rel.roles {
            if matches!(role, ColumnTimeRole::Start | ColumnTimeRole::End | ColumnTimeRole::WindowTime) {
                *role = ColumnTimeRole::Plain;
            }
        }

        let names = fields(&tvf.schema);
        for (field, role) in names[names.len() - 3..].iter().zip([
            ColumnTimeRole::Start,
            ColumnTimeRole::End,
            ColumnTimeRole::WindowTime,
        ]) {
            rel.columns.push(Expr::column(rel.base.len(), field.ty.clone()));
            rel.base.fields.push(field.clone());
            rel.roles.push(role);
        }

        rel.names = names;
        rel.windowing = Some(RelationWindowing { window: tvf.window.clone(), processing, zone: tvf.zone.clone() });
        rel.assign = Some(PendingWindowAssign {
            window: tvf.window.clone(),
            time,
            zone: tvf.zone.clone(),
            partition_by,
            input_filter: rel.filter.clone(),
            shared: vec![],
        });

        if is_updating {
            self.updating_window = UpdatingWindow::Found;
            return self.cancel_retractions(rel);
        }
        Ok(rel)
    }
}
