//! Lowers Top-N and deduplication: `ROW_NUMBER() OVER (PARTITION BY … ORDER BY …)` with a condition that bounds the row
//! number.

use super::numbering::PendingRowNumber;
use super::over::{self, row_number};
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::{ColumnTimeRole, RelationWindowing};
use super::{RelationLowering, expr, fields};
use crate::logical::time::{TimeAttributeKind, attribute};
use crate::lower::graph::OperatorGraph;
use crate::lower::graph::columns::below;
use crate::text::diagnose::span_of;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::expr::{Sort, WindowFunction};
use datafusion_expr::{Expr as DfExpr, Limit, LogicalPlan, Window};
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{OperatorKind, Over, SortColumn, TimeDomain, TopN};
use ef_proto::schema::{DataType, Field};

impl RelationLowering<'_> {
    /// Lowers ROW_NUMBER(). `is_filtered` is whether a condition follows that may bound the row number.
    #[deprecated(note = "RENAME numbered lower_row_number")]
    pub fn numbered(&mut self, window: &Window, is_filtered: bool) -> Result<PendingRelation, PlannerError> {
        let span = window.window_expr.first().map_or(SqlSpan::UNKNOWN, span_of);
        let usage = "accepted: ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC)";
        let [expr] = window.window_expr.as_slice() else {
            return Err(PlannerError::new("more than one ROW_NUMBER in a SELECT is not supported", span)
                .hint("accepted: a subquery for each ROW_NUMBER"));
        };

        let unaliased = if let DfExpr::Alias(alias) = expr { alias.expr.as_ref() } else { expr };
        let DfExpr::WindowFunction(call) = unaliased else {
            return Err(PlannerError::new("this OVER window is not supported", span).hint(usage));
        };

        let input = if is_filtered { self.plan(&window.input)? } else { self.rows(&window.input)? };
        if call.params.order_by.is_empty() {
            return Err(PlannerError::new("ROW_NUMBER without ORDER BY is not supported", span).hint(usage));
        }

        let visible_count = input.columns.len();
        let is_changelog = input.changelog;
        let ascending_time = over::find_ascending_time_order(call, window, &input).ok();
        let descending_time = newest(call, window, &input);
        let mut output =
            self.first(input, window.input.schema(), &call.params.partition_by, &call.params.order_by, span)?;
        if !is_changelog && let Some(numbering) = &mut output.numbering {
            numbering.time = ascending_time;
            numbering.newest = descending_time;
        }

        let row_number_column = output.base.len() - 1;
        output.names = fields(&window.schema);
        output.select_base_columns((0..visible_count).chain([row_number_column]));
        if !is_filtered && output.numbering.as_ref().is_some_and(PendingRowNumber::is_certain) {
            output.make(&mut self.graph)?;
        }
        Ok(output)
    }

    /// Lowers `ORDER BY … LIMIT n OFFSET m`. Without an order, keeps the rows that arrive first.
    #[deprecated(note = "RENAME limited lower_limit")]
    pub fn limited(&mut self, limit: &Limit) -> Result<PendingRelation, PlannerError> {
        let offset = limit.skip.as_deref().map_or(Some(0), expr::literal);
        let (Some(offset), Some(Some(row_count))) = (offset, limit.fetch.as_deref().map(expr::literal)) else {
            return Err(PlannerError::new("this LIMIT is not supported", SqlSpan::UNKNOWN)
                .hint("accepted: LIMIT and OFFSET with numbers"));
        };

        // A projection after the sort drops sort columns that are not selected. Apply the limit before it.
        if let LogicalPlan::Projection(projection) = limit.input.as_ref()
            && matches!(projection.input.as_ref(), LogicalPlan::Sort(_))
        {
            let limited = self.limited(&Limit { input: projection.input.clone(), ..limit.clone() })?;
            return self.apply_projection(limited, projection);
        }

        let (input, order) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) => (sort.input.as_ref(), sort.expr.as_slice()),
            input => (input, &[][..]),
        };
        let relation = self.plan(input)?;
        let visible_count = relation.columns.len();
        let names = relation.names.clone();
        let mut relation = self.first(relation, input.schema(), &[], order, SqlSpan::UNKNOWN)?;
        relation.columns.truncate(visible_count);
        relation.names = names;
        if let Some(numbering) = &mut relation.numbering {
            numbering.limit = Some(row_count.saturating_add(offset));
        }

        if offset > 0 {
            let number = Expr::column(relation.base.len() - 1, DataType::Int64);
            let last_skipped =
                Expr::literal(LiteralValue::Int(i64::try_from(offset).unwrap_or(i64::MAX)), DataType::Int64);
            relation.filter = Some(Expr::binary(BinaryOp::Gt, number, last_skipped, DataType::Boolean));
        }
        Ok(relation)
    }

    /// Records a ROW_NUMBER() over these keys and this order, whose operator is created later. The row number is
    /// appended to the relation's input columns.
    #[deprecated(note = "RENAME first add_pending_row_number")]
    fn first(
        &mut self,
        mut relation: PendingRelation,
        schema: &DFSchema,
        partition_by: &[DfExpr],
        order_by: &[Sort],
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        let mut projection = ProjectionBuilder::of(&relation);
        let mut keys = Vec::with_capacity(partition_by.len());
        for key in partition_by {
            keys.push(projection.place(expr::lower(key, schema)?, "order"));
        }

        let mut order = Vec::with_capacity(order_by.len());
        for sort in order_by {
            let column = projection.place(expr::lower(&sort.expr, schema)?, "order");
            order.push(SortColumn { column, descending: !sort.asc, nulls_first: sort.nulls_first });
        }
        if order_by.is_empty() {
            // Order by a constant, so that rows keep their arrival order.
            let column = projection.place(Expr::literal(LiteralValue::Int(0), DataType::Int32), "order");
            order.push(SortColumn { column, descending: false, nulls_first: true });
        }

        relation.carry = None;
        relation.materialize_projection(projection, &mut self.graph)?;

        let numbering = PendingRowNumber {
            window: relation.find_window_among_keys(&keys),
            latest: match order.as_slice() {
                [sort] if sort.descending && relation.roles[sort.column].is_time() => Some(sort.column),
                _ => None,
            },
            keys,
            order,
            retracting: relation.changelog,
            limit: None,
            ttl_ms: self.ttl_ms(&relation),
            time: None,
            newest: None,
            any: order_by.is_empty() && (relation.inserts || !relation.changelog),
            span,
        };

        // In a window Top-N the time attributes are preserved, because rows are emitted when their window closes.
        if numbering.window.is_none() {
            let has_event_time = relation.windowing.as_ref().is_none_or(|windowing| !windowing.processing);
            relation.keep_time(|role, _| role == ColumnTimeRole::Rowtime || has_event_time);
        }

        relation.numbering = Some(numbering);
        relation.mark_as_updating();
        relation.base.fields.push(Field::new("number", DataType::Int64, false));
        relation.roles.push(ColumnTimeRole::Plain);
        Ok(relation)
    }
}

/// The time attribute by which rows are ordered, if the order is descending.
#[deprecated(note = "RENAME newest find_descending_time_order")]
fn newest(call: &WindowFunction, window: &Window, relation: &PendingRelation) -> Option<TimeDomain> {
    let [sort] = call.params.order_by.as_slice() else { return None };
    let DfExpr::Column(column) = &sort.expr else { return None };
    if sort.asc {
        return None;
    }

    let index = window.input.schema().maybe_index_of_column(column)?;
    match attribute(&window.input, index) {
        Ok(TimeAttributeKind::Processing) => Some(TimeDomain::Processing),
        // After a window TVF, rows may also be sorted by their original event time column.
        _ if relation.role(index).is_time() => Some(TimeDomain::Event { column: index }),
        _ => None,
    }
}

impl PendingRelation {
    /// Event time columns for which `keeps` holds remain time attributes. All other columns become plain ones.
    #[deprecated(note = "RENAME keep_time retain_time_attributes")]
    fn keep_time(&mut self, keeps: impl Fn(ColumnTimeRole, usize) -> bool) {
        for (index, role) in self.roles.iter_mut().enumerate() {
            *role = if role.is_time() && keeps(*role, index) { ColumnTimeRole::Rowtime } else { ColumnTimeRole::Plain };
        }
    }

    fn mark_as_updating(&mut self) {
        self.changelog = true;
        self.inserts = false;
        self.windowing = None;
    }

    /// The `window_end` column and the windows, if the keys partition insert-only rows by their event-time window.
    fn find_window_among_keys(&self, keys: &[usize]) -> Option<(usize, RelationWindowing)> {
        let windowing = self.windowing.as_ref()?;
        let start = self.with_role(ColumnTimeRole::Start)?;
        let end = self.with_role(ColumnTimeRole::End)?;

        if self.changelog || windowing.processing || !keys.contains(&start) || !keys.contains(&end) {
            return None;
        }
        Some((end, windowing.clone()))
    }

    /// Materializes the pending ROW_NUMBER() as an operator.
    #[deprecated(note = "RENAME make_numbering materialize_row_number")]
    pub fn make_numbering(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(numbering) = self.numbering.take() else { return Ok(()) };

        match numbering.limit {
            Some(limit) => self.add_top_n(numbering, limit, graph),
            None => self.add_unlimited_row_number(numbering, graph),
        }
    }

    fn add_unlimited_row_number(
        &mut self,
        numbering: PendingRowNumber,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let PendingRowNumber { keys, order, retracting, ttl_ms, span, .. } = numbering;

        if let Some(time) = numbering.time {
            let over = Over { keys, time, calls: vec![row_number()], ttl_ms, ties: vec![], sorts: false };
            self.ports = vec![graph.add(OperatorKind::Over(over), vec![self.ports.clone()], self.base.clone(), false)];
            self.changelog = false;
            self.keep_time(|_, column| time == TimeDomain::Event { column });
            return Ok(());
        }

        // Without a limit such as `rn <= 3`, only one ascending sort column is supported, as in Flink.
        let is_supported =
            matches!(&order[..], [sort] if !sort.descending && !self.base.fields[sort.column].ty.is_timestamp());
        if !is_supported {
            let message = "ROW_NUMBER without a condition that limits the row number is not supported";
            return Err(PlannerError::new(message, span).hint(
                "accepted: SELECT … FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM t) \
                 WHERE n <= 3",
            ));
        }

        let ranking =
            TopN { keys, order, limit: u64::MAX, retracting, ttl_ms, calls: vec![row_number()], ..TopN::default() };
        self.ports = vec![graph.add(OperatorKind::TopN(ranking), vec![self.ports.clone()], self.base.clone(), true)];
        self.mark_as_updating();
        self.keep_time(|_, _| false);
        Ok(())
    }

    fn add_top_n(
        &mut self,
        numbering: PendingRowNumber,
        limit: u64,
        graph: &mut OperatorGraph,
    ) -> Result<(), PlannerError> {
        let row_number_column = self.base.len() - 1;
        let reads_row_number = !self.columns.iter().chain(&self.filter).all(|expr| below(expr, row_number_column));
        if !reads_row_number {
            self.base.fields.pop();
            self.roles.pop();
        }

        // With a limit of 1 and an order by time, the Top-N is a deduplication that keeps the first or the last row.
        let first_row_time = if limit == 1 && numbering.window.is_none() { numbering.time } else { None };
        let last_row_time = if limit == 1 { numbering.newest } else { None };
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
            top_n.window_end = Some(window_end);
            top_n.zone.clone_from(&windowing.zone);
            self.changelog = false;
            self.windowing = Some(windowing);
        } else {
            // A Top-N's output is insert-only if it has no sort order, or if it keeps only the earliest row by time.
            top_n.inserts = numbering.any || (!numbering.retracting && first_row_time.is_some());
            top_n.ttl_ms = numbering.ttl_ms;
            self.changelog = true;
            self.windowing = None;
            self.keep_time(|_, column| match first_row_time {
                Some(TimeDomain::Event { column: sort_column }) => column == sort_column,
                // Insert-only rows are emitted on arrival, so their time attributes stay valid.
                _ => top_n.inserts,
            });
        }

        self.inserts = top_n.inserts;
        let port = graph.add(OperatorKind::TopN(top_n), vec![self.ports.clone()], self.base.clone(), self.changelog);
        self.ports = vec![port];

        // Such a deduplication runs at the sites, and only rows without a row kind can be sent from there.
        if self.inserts && graph.follows_images_or_tracks(port.node) {
            self.plain(graph)?;
        }
        Ok(())
    }
}
