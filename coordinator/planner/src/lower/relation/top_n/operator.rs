//! Creates the operator for a ROW_NUMBER() once it is known whether a condition such as `rn <= 3` limits it: a Top-N,
//! a deduplication, or a numbering of all rows.
//!
//! The relation's `base` is the operator's output, and `columns` and `filter` are what the query computes from that.

use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::reads_only_columns_before;
use crate::lower::relation::numbering::PendingRowNumber;
use crate::lower::relation::over::{self, build_row_number_call};
use crate::lower::relation::rel::PendingRelation;
use crate::text::error::PlannerError;
use ef_proto::plan::{OperatorKind, Over, TimeDomain, TopN};

impl PendingRelation {
    /// Materializes the pending ROW_NUMBER() as an operator.
    pub fn materialize_row_number(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(numbering) = self.pending_row_number.take() else { return Ok(()) };

        if let Some(limit) = numbering.limit {
            return self.add_top_n(numbering, limit, graph);
        }
        if let Some(time) = numbering.ascending_time {
            self.add_row_number_by_time(numbering, time, graph);
            return Ok(());
        }
        self.add_row_number_by_value(numbering, graph)
    }

    fn add_row_number_by_value(
        &mut self,
        numbering: PendingRowNumber,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let PendingRowNumber { keys, order, retracting, ttl_ms, span, .. } = numbering;

        // Without a limit such as `rn <= 3`, only one ascending sort column is supported, as in Flink.
        let is_supported =
            matches!(&order[..], [sort] if !sort.descending && !self.base.fields[sort.column].ty.is_timestamp());
        if !is_supported {
            let message = "ROW_NUMBER without a condition that limits the row number is not supported";
            return Err(PlannerError::new(message, span).hint(
                "accepted: SELECT … FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM t) \
                 WHERE n <= 3, or QUALIFY; compute other OVER windows in a subquery before it",
            ));
        }

        let ranking = TopN {
            keys,
            order,
            limit: over::NO_ROW_LIMIT,
            retracting,
            ttl_ms,
            calls: vec![build_row_number_call()],
            ..TopN::default()
        };
        self.ports = vec![graph.get_or_add_changelog_node(
            OperatorKind::TopN(ranking),
            vec![self.ports.clone()],
            self.base.clone(),
        )];
        self.mark_as_updating();
        // Renumbered rows are emitted again, behind the watermark, so no column remains a time attribute.
        self.retain_time_attributes(|_, _| false);
        Ok(())
    }

    /// Rows in time order never change their number, so the output is insert-only.
    fn add_row_number_by_time(&mut self, numbering: PendingRowNumber, time: TimeDomain, graph: &mut OperatorGraph) {
        let PendingRowNumber { keys, ttl_ms, .. } = numbering;
        let over = Over { keys, time, calls: vec![build_row_number_call()], ttl_ms, ties: vec![], sorts: false };
        self.ports = vec![graph.get_or_add_insert_only_node(
            OperatorKind::Over(over),
            vec![self.ports.clone()],
            self.base.clone(),
        )];
        self.is_changelog = false;
        self.retain_time_attributes(|_, column| time == TimeDomain::Event { column });
    }

    fn add_top_n(
        &mut self,
        numbering: PendingRowNumber,
        limit: u64,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let row_number_column = self.base.len() - 1;
        let reads_row_number =
            !self.columns.iter().chain(&self.filter).all(|expr| reads_only_columns_before(expr, row_number_column));
        if !reads_row_number {
            self.remove_row_number_column();
        }

        // With a limit of 1 and an order by time, the Top-N is a deduplication that keeps the first or the last row.
        let first_row_time = if limit == 1 && numbering.window.is_none() { numbering.ascending_time } else { None };
        let last_row_time = if limit == 1 { numbering.descending_time } else { None };
        let mut top_n = TopN {
            keys: numbering.keys,
            order: numbering.order,
            limit,
            numbered: reads_row_number,
            retracting: numbering.retracting,
            time: first_row_time.or(last_row_time),
            ..TopN::default()
        };

        if let Some((window_end, windowing)) = numbering.window {
            // A window Top-N emits its rows once, when the window closes.
            top_n.window_end = Some(window_end);
            top_n.zone.clone_from(&windowing.zone);
            self.is_changelog = false;
            self.windowing = Some(windowing);
        } else {
            // A Top-N's output is insert-only if it has no sort order, or if it keeps only the earliest row by time.
            let keeps_earliest_row = !numbering.retracting && first_row_time.is_some();
            let is_insert_only = numbering.is_unordered || keeps_earliest_row;
            top_n.inserts = is_insert_only;
            top_n.ttl_ms = numbering.ttl_ms;
            // Even insert-only output has a row kind column, and so counts as a changelog.
            self.is_changelog = true;
            self.windowing = None;
            self.retain_time_attributes(|_, column| match first_row_time {
                Some(TimeDomain::Event { column: sort_column }) => column == sort_column,
                // Insert-only rows are emitted on arrival, so their time attributes stay valid.
                _ => is_insert_only,
            });
        }

        self.is_insert_only_changelog = top_n.inserts;
        let port = graph.get_or_add_node(
            OperatorKind::TopN(top_n),
            vec![self.ports.clone()],
            self.base.clone(),
            self.is_changelog,
        );
        self.ports = vec![port];

        // Camera images and the objects tracked in them are deduplicated on edge devices. Those can only send rows
        // without a row kind column, so remove it if it is always INSERT.
        if self.is_insert_only_changelog && graph.is_downstream_of_images_or_tracks(port.node) {
            self.drop_needless_row_kind(graph)?;
        }
        Ok(())
    }

    /// The result of a ROW_NUMBER() without an operator is the last column of `base`.
    pub fn remove_row_number_column(&mut self) {
        self.base.fields.pop();
        self.roles.pop();
    }
}
