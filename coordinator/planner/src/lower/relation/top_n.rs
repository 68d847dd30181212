//! Lowers Top-N and deduplication: `ROW_NUMBER() OVER (PARTITION BY … ORDER BY …)` with a condition that bounds the row number.

use super::numbering::PendingRowNumber;
use super::over::{self, row_number};
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::ColumnTimeRole;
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
    pub fn numbered(&mut self, window: &Window, is_filtered: bool) -> Result<PendingRelation, PlannerError> {
        let span = window.window_expr.first().map_or(SqlSpan::UNKNOWN, span_of);
        let refuse =
            |what: &str, hint: &str| Err(PlannerError::new(format!("{what} is not supported"), span).hint(hint));
        let [call] = window.window_expr.as_slice() else {
            return refuse("more than one ROW_NUMBER in a SELECT", "accepted: a subquery for each ROW_NUMBER");
        };

        let call = if let DfExpr::Alias(alias) = call { alias.expr.as_ref() } else { call };
        let DfExpr::WindowFunction(call) = call else {
            return refuse("this OVER window", "accepted: ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC)");
        };

        let rel = if is_filtered { self.plan(&window.input)? } else { self.rows(&window.input)? };
        let visible = rel.columns.len();
        if call.params.order_by.is_empty() {
            return refuse(
                "ROW_NUMBER without ORDER BY",
                "accepted: ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC)",
            );
        }

        let time = over::time(call, window, &rel, span).ok().filter(|_| !rel.changelog);
        let newest = newest(call, window, &rel).filter(|_| !rel.changelog);
        let mut rel =
            self.first(rel, window.input.schema(), (&call.params.partition_by, &call.params.order_by), span)?;
        if let Some(numbering) = &mut rel.numbering {
            (numbering.time, numbering.newest) = (time, newest);
        }

        let number = rel.base.len() - 1;
        rel.names = fields(&window.schema);
        rel.columns = (0..visible).chain([number]).map(|at| rel.base.column(at)).collect();
        if !is_filtered && rel.numbering.as_ref().is_some_and(PendingRowNumber::is_certain) {
            rel.make(&mut self.graph)?;
        }
        Ok(rel)
    }

    /// Lowers `ORDER BY … LIMIT n OFFSET m`. Without an order, keeps the rows that arrive first.
    pub fn limited(&mut self, limit: &Limit) -> Result<PendingRelation, PlannerError> {
        let skipped = limit.skip.as_deref().map_or(Some(0), expr::literal);
        let (Some(skipped), Some(Some(rows))) = (skipped, limit.fetch.as_deref().map(expr::literal)) else {
            return Err(PlannerError::new("this LIMIT is not supported", SqlSpan::UNKNOWN)
                .hint("accepted: LIMIT and OFFSET with numbers"));
        };

        // A projection after the sort drops sort columns that are not selected. Apply the limit before it.
        if let LogicalPlan::Projection(projection) = limit.input.as_ref()
            && matches!(projection.input.as_ref(), LogicalPlan::Sort(_))
        {
            let below = Limit { input: projection.input.clone(), ..limit.clone() };
            let mut rel = self.limited(&below)?;
            let exprs = self.exprs(&projection.expr, projection.input.schema())?;
            rel.project(exprs, fields(&projection.schema), &mut self.graph)?;
            return Ok(rel);
        }

        let (input, order) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) => (sort.input.as_ref(), sort.expr.as_slice()),
            input => (input, &[][..]),
        };
        let rel = self.plan(input)?;
        let visible = rel.columns.len();
        let names = rel.names.clone();
        let mut rel = self.first(rel, input.schema(), (&[], order), SqlSpan::UNKNOWN)?;
        rel.columns.truncate(visible);
        rel.names = names;
        if let Some(numbering) = &mut rel.numbering {
            numbering.limit = Some(rows.saturating_add(skipped));
        }

        if skipped > 0 {
            let number = Expr::column(rel.base.len() - 1, DataType::Int64);
            let skipped = LiteralValue::Int(i64::try_from(skipped).unwrap_or(i64::MAX));
            let skipped = Expr::literal(skipped, DataType::Int64);
            rel.filter = Some(Expr::binary(BinaryOp::Gt, number, skipped, DataType::Boolean));
        }
        Ok(rel)
    }

    /// Records a ROW_NUMBER() over these keys and this order, whose operator is created later. The row number is
    /// appended to the relation's input columns.
    fn first(
        &mut self,
        mut rel: PendingRelation,
        schema: &DFSchema,
        (keys, order): (&[DfExpr], &[Sort]),
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        rel.carry = None;
        let mut columns = ProjectionBuilder::of(&rel);
        let mut place = |expr: Expr| columns.place(expr, "order");
        let keys = keys.iter().map(|key| Ok(place(expr::lower(key, schema)?)));
        let keys = keys.collect::<Result<Vec<usize>, PlannerError>>()?;
        let by = |sort: &Sort| {
            let column = place(expr::lower(&sort.expr, schema)?);
            Ok(SortColumn { column, descending: !sort.asc, nulls_first: sort.nulls_first })
        };
        let mut order = order.iter().map(by).collect::<Result<Vec<_>, PlannerError>>()?;
        let is_any = order.is_empty();
        if is_any {
            // Order by a constant, so that rows keep their arrival order.
            let column = place(Expr::literal(LiteralValue::Int(0), DataType::Int32));
            order.push(SortColumn { column, descending: false, nulls_first: true });
        }

        rel.project(columns.exprs, columns.names, &mut self.graph)?;
        rel.make(&mut self.graph)?;
        let retracting = rel.changelog;
        let ttl_ms = self.ttl_ms(&rel);
        let any = is_any && (rel.inserts || !rel.changelog);
        let latest = match order.as_slice() {
            [by] if by.descending && rel.roles[by.column].is_time() => Some(by.column),
            _ => None,
        };
        let keyed = |role: ColumnTimeRole| rel.with_role(role).filter(|column| keys.contains(column));
        let window = match (&rel.windowing, keyed(ColumnTimeRole::Start), keyed(ColumnTimeRole::End)) {
            (Some(windowing), Some(_), Some(end)) if !retracting && !windowing.processing => {
                Some((end, windowing.clone()))
            }
            _ => None,
        };

        let numbering = PendingRowNumber {
            keys,
            order,
            retracting,
            limit: None,
            ttl_ms,
            time: None,
            newest: None,
            any,
            window,
            latest,
            span,
        };

        // In a window Top-N the time attributes are preserved, because rows are emitted when their window closes.
        if numbering.window.is_none() {
            let has_event_time = rel.windowing.as_ref().is_none_or(|windowing| !windowing.processing);
            rel.keep_time(|role, _| role == ColumnTimeRole::Rowtime || has_event_time);
        }

        rel.numbering = Some(numbering);
        (rel.changelog, rel.inserts, rel.windowing) = (true, false, None);
        rel.base.fields.push(Field::new("number", DataType::Int64, false));
        rel.roles.push(ColumnTimeRole::Plain);
        Ok(rel)
    }
}

/// The time attribute by which rows are ordered, if the order is descending.
fn newest(call: &WindowFunction, window: &Window, rel: &PendingRelation) -> Option<TimeDomain> {
    let [sort] = call.params.order_by.as_slice() else { return None };
    let DfExpr::Column(column) = &sort.expr else { return None };
    let at = window.input.schema().maybe_index_of_column(column).filter(|_| !sort.asc)?;
    match attribute(&window.input, at) {
        Ok(TimeAttributeKind::Processing) => Some(TimeDomain::Processing),
        // After a window TVF, rows may also be sorted by their original event time column.
        _ if rel.role(at).is_time() => Some(TimeDomain::Event { column: at }),
        _ => None,
    }
}

impl PendingRelation {
    /// Event time columns for which `keeps` holds remain time attributes. All other columns become plain ones.
    fn keep_time(&mut self, keeps: impl Fn(ColumnTimeRole, usize) -> bool) {
        for (at, role) in self.roles.iter_mut().enumerate() {
            *role = if role.is_time() && keeps(*role, at) { ColumnTimeRole::Rowtime } else { ColumnTimeRole::Plain };
        }
    }

    /// Materializes the pending ROW_NUMBER() as an operator.
    pub fn make_numbering(&mut self, graph: &mut OperatorGraph) -> Result<(), PlannerError> {
        let Some(numbering) = self.numbering.take() else {
            return Ok(());
        };

        let PendingRowNumber { keys, order, retracting, limit, ttl_ms, time, newest, any, window, span, .. } =
            numbering;
        if let (None, Some(time)) = (limit, time) {
            let over = Over { keys, time, calls: vec![row_number()], ttl_ms, ties: vec![], sorts: false };
            self.ports = vec![graph.add(OperatorKind::Over(over), vec![self.ports.clone()], self.base.clone(), false)];
            self.changelog = false;
            self.keep_time(|_, column| time == TimeDomain::Event { column });
            return Ok(());
        }

        // For a ROW_NUMBER() without a limit such as `rn <= 3`, only one ascending sort column is supported, as in Flink.
        if limit.is_none()
            && let [by] = order.as_slice()
            && !by.descending
            && !self.base.fields[by.column].ty.is_timestamp()
        {
            let all =
                TopN { keys, order, limit: u64::MAX, retracting, ttl_ms, calls: vec![row_number()], ..TopN::default() };
            self.ports = vec![graph.add(OperatorKind::TopN(all), vec![self.ports.clone()], self.base.clone(), true)];
            (self.changelog, self.inserts, self.windowing) = (true, false, None);
            self.keep_time(|_, _| false);
            return Ok(());
        }

        let Some(limit) = limit else {
            let message = "ROW_NUMBER without a condition that limits the row number is not supported";
            return Err(PlannerError::new(message, span).hint(
                "accepted: SELECT … FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM t) WHERE n <= 3",
            ));
        };

        let number = self.base.len() - 1;
        let numbered = !self.columns.iter().chain(&self.filter).all(|expr| below(expr, number));
        if !numbered {
            self.base.fields.pop();
            self.roles.pop();
        }

        self.changelog = window.is_none();
        let (window_end, zone) = match &window {
            Some((end, windowing)) => (Some(*end), windowing.zone.clone()),
            None => (None, None),
        };

        // A Top-N's output is insert-only if it has no sort order, or if it keeps only the earliest row by time.
        let is_final = time.filter(|_| limit == 1 && window.is_none());
        self.inserts = (any || !retracting && is_final.is_some()) && window.is_none();
        if window.is_none() {
            let inserts = self.inserts;
            self.keep_time(|_, column| match is_final {
                Some(TimeDomain::Event { column: by }) => column == by,
                // Insert-only rows are emitted on arrival, so their time attributes stay valid.
                _ => inserts,
            });
        }

        self.windowing = window.map(|(_, windowing)| windowing);
        let ttl_ms = ttl_ms.filter(|_| window_end.is_none());
        let kind = OperatorKind::TopN(TopN {
            keys,
            order,
            limit,
            numbered,
            retracting,
            ttl_ms,
            window_end,
            zone,
            time: is_final.or(newest).filter(|_| limit == 1),
            inserts: self.inserts,
            ..TopN::default()
        });

        self.ports = vec![graph.add(kind, vec![self.ports.clone()], self.base.clone(), self.changelog)];
        // Such a deduplication runs at the sites, and only rows without a row kind can be sent from there.
        if self.inserts && graph.follows_images_or_tracks(self.ports[0].node) { self.plain(graph) } else { Ok(()) }
    }
}
