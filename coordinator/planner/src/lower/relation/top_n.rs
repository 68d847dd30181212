//! Lowers Top-N and deduplication: `ROW_NUMBER() OVER (PARTITION BY … ORDER BY …)` with a condition that bounds the row
//! number.
//!
//! The condition, such as `rn <= 3`, is lowered after the ROW_NUMBER(). So the call is first recorded as a
//! [`PendingRowNumber`], with its result as the last column of the relation's `base` (its upstream columns).
//! *Materializing* the relation then creates the operator, with the limit that is known by then. LIMIT takes the same
//! path. A column's *role* marks it as a time attribute or a window bound.

mod operator;

use super::numbering::PendingRowNumber;
use super::over;
use super::rel::{PendingRelation, ProjectionBuilder};
use super::roles::{ColumnTimeRole, FinalAnswer, RelationWindowing};
use super::{RelationLowering, convert_fields, expr};
use crate::logical::time::{TimeAttributeKind, column_time_attribute, unsupported_order_by_error};
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::expr::{Sort, WindowFunction};
use datafusion_expr::{Expr as DfExpr, Limit, LogicalPlan, Window};
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{self, SortColumn, TimeDomain};
use ef_proto::schema::{DataType, Field};

impl RelationLowering<'_> {
    /// Lowers ROW_NUMBER(). `is_filtered` is whether a condition follows that may bound the row number.
    pub fn lower_row_number(&mut self, window: &Window, is_filtered: bool) -> Result<PendingRelation, PlannerError> {
        let span = window.window_expr.first().map_or(SqlSpan::UNKNOWN, first_column_span);
        let usage = "accepted: ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC)";
        let [expr] = window.window_expr.as_slice() else {
            return Err(PlannerError::new("more than one ROW_NUMBER in a SELECT is not supported", span)
                .hint("accepted: a subquery for each ROW_NUMBER"));
        };

        let unaliased = if let DfExpr::Alias(alias) = expr { alias.expr.as_ref() } else { expr };
        let DfExpr::WindowFunction(call) = unaliased else {
            return Err(PlannerError::new("this OVER window is not supported", span).hint(usage));
        };

        let input = if is_filtered {
            self.lower_plan(&window.input)?
        } else {
            self.lower_preferring_insert_only(&window.input)?
        };
        if call.params.order_by.is_empty() {
            return Err(PlannerError::new("ROW_NUMBER without ORDER BY is not supported", span).hint(usage));
        }

        let visible_count = input.columns.len();
        let is_changelog = input.is_changelog;
        let ascending_time = over::find_ascending_time_order(call, window, &input).ok();
        let descending_time = find_descending_time_order(call, window, &input);
        let mut output = self.add_pending_row_number(
            input,
            window.input.schema(),
            &call.params.partition_by,
            &call.params.order_by,
            span,
        )?;
        if !is_changelog && let Some(numbering) = &mut output.pending_row_number {
            numbering.ascending_time = ascending_time;
            numbering.descending_time = descending_time;
        }

        let row_number_column = output.pending_row_number_column();
        output.names = convert_fields(&window.schema);
        output.select_base_columns((0..visible_count).chain([row_number_column]));
        if !is_filtered && output.pending_row_number.as_ref().is_some_and(PendingRowNumber::is_operator_determined) {
            output.materialize(&mut self.graph)?;
        }
        Ok(output)
    }

    /// Lowers `ORDER BY … LIMIT n OFFSET m`. Without an order, keeps the rows that arrive first.
    pub fn lower_limit(&mut self, limit: &Limit) -> Result<PendingRelation, PlannerError> {
        let offset = limit.skip.as_deref().map_or(Ok(0), parse_row_count)?;
        let row_count = limit.fetch.as_deref().map(parse_row_count).transpose()?;

        // A projection after the sort drops sort columns that are not selected. Apply the limit before it.
        if let LogicalPlan::Projection(projection) = limit.input.as_ref()
            && matches!(projection.input.as_ref(), LogicalPlan::Sort(_))
        {
            let limited = self.lower_limit(&Limit { input: projection.input.clone(), ..limit.clone() })?;
            return self.apply_projection(limited, projection);
        }

        let (input, order) = match limit.input.as_ref() {
            LogicalPlan::Sort(sort) => (sort.input.as_ref(), sort.expr.as_slice()),
            input => (input, &[][..]),
        };
        let answer = std::mem::take(&mut self.final_answer);
        let relation = self.lower_plan(input)?;

        // A Top-N updates its rows, and needs a limit.
        let final_from = if row_count.is_some() { FinalAnswer::IfUpdating } else { FinalAnswer::IfSorted };
        if answer >= final_from && !order.is_empty() && self.is_bounded(&relation) {
            let range = plan::Sort { offset, limit: row_count, ..plan::Sort::default() };
            return self.add_final_sort(relation, input.schema(), order, range);
        }

        let row_count = row_count.ok_or_else(|| unsupported_order_by_error(self.order_span))?;
        let visible_count = relation.columns.len();
        let names = relation.names.clone();
        let mut relation = self.add_pending_row_number(relation, input.schema(), &[], order, SqlSpan::UNKNOWN)?;
        relation.columns.truncate(visible_count);
        relation.names = names;
        if let Some(numbering) = &mut relation.pending_row_number {
            numbering.limit = Some(row_count.saturating_add(offset));
        }

        if offset > 0 {
            relation.filter = Some(build_offset_filter(&relation, offset));
        }
        Ok(relation)
    }

    /// Records a ROW_NUMBER() over these keys and this order, whose operator is created later. The row number is
    /// appended to the relation's input columns.
    fn add_pending_row_number(
        &mut self,
        mut relation: PendingRelation,
        schema: &DFSchema,
        partition_by: &[DfExpr],
        order_by: &[Sort],
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        let mut projection = ProjectionBuilder::from_relation(&relation);
        let mut keys = Vec::with_capacity(partition_by.len());
        for key in partition_by {
            keys.push(projection.get_or_add_column(expr::lower_expr(key, schema)?, "order"));
        }

        let order = lower_sort_columns(order_by, schema, &mut projection)?;

        relation.stop_forwarding_late_row_columns();
        relation.materialize_projection(projection, &mut self.graph)?;

        let numbering = PendingRowNumber {
            window: relation.find_window_among_keys(&keys),
            descending_time_column: match order.as_slice() {
                [sort] if sort.descending && relation.roles[sort.column].is_time_attribute() => Some(sort.column),
                _ => None,
            },
            keys,
            order,
            retracting: relation.is_changelog,
            limit: None,
            ttl_ms: self.state_ttl_ms(&relation),
            ascending_time: None,
            descending_time: None,
            is_unordered: order_by.is_empty() && (relation.is_insert_only_changelog || !relation.is_changelog),
            span,
        };

        append_row_number(&mut relation, numbering);
        Ok(relation)
    }
}

fn parse_row_count(count: &DfExpr) -> Result<u64, PlannerError> {
    expr::as_unsigned_literal(count).ok_or_else(|| {
        PlannerError::new("this LIMIT is not supported", SqlSpan::UNKNOWN)
            .hint("accepted: LIMIT and OFFSET with numbers that are not negative")
    })
}

fn append_row_number(relation: &mut PendingRelation, numbering: PendingRowNumber) {
    // In a window Top-N the time attributes are preserved, because rows are emitted when their window closes.
    if numbering.window.is_none() {
        // The `window_time` of a processing-time window must not become an event time.
        let has_processing_time_windows =
            relation.windowing.as_ref().is_some_and(|windowing| windowing.is_processing_time);
        relation.retain_time_attributes(|role, _| role == ColumnTimeRole::Rowtime || !has_processing_time_windows);
    }

    relation.pending_row_number = Some(numbering);
    // Assume updates until the operator is chosen.
    relation.mark_as_updating();
    relation.base.fields.push(Field::new("number", DataType::Int64, false));
    relation.roles.push(ColumnTimeRole::Plain);
}

/// `row_number > offset`.
fn build_offset_filter(relation: &PendingRelation, offset: u64) -> Expr {
    let number = Expr::column(relation.pending_row_number_column(), DataType::Int64);
    let last_skipped = Expr::literal(LiteralValue::Int(i64::try_from(offset).unwrap_or(i64::MAX)), DataType::Int64);
    Expr::binary(BinaryOp::Gt, number, last_skipped, DataType::Boolean)
}

fn lower_sort_columns(
    order_by: &[Sort],
    schema: &DFSchema,
    projection: &mut ProjectionBuilder,
) -> Result<Vec<SortColumn>, PlannerError> {
    let mut order = Vec::with_capacity(order_by.len());
    for sort in order_by {
        let column = projection.get_or_add_column(expr::lower_expr(&sort.expr, schema)?, "order");
        order.push(SortColumn { column, descending: !sort.asc, nulls_first: sort.nulls_first });
    }
    if order_by.is_empty() {
        // Order by a constant, so that rows keep their arrival order.
        let column = projection.get_or_add_column(Expr::literal(LiteralValue::Int(0), DataType::Int32), "order");
        order.push(SortColumn { column, descending: false, nulls_first: true });
    }
    Ok(order)
}

/// The time attribute by which rows are ordered, if the order is descending.
fn find_descending_time_order(
    call: &WindowFunction,
    window: &Window,
    relation: &PendingRelation,
) -> Option<TimeDomain> {
    let [sort] = call.params.order_by.as_slice() else { return None };
    let DfExpr::Column(column) = &sort.expr else { return None };
    if sort.asc {
        return None;
    }

    let index = window.input.schema().maybe_index_of_column(column)?;
    match column_time_attribute(&window.input, index) {
        Ok(TimeAttributeKind::Processing) => Some(TimeDomain::Processing),
        // After a window TVF, rows may also be sorted by their original event time column.
        _ if relation.column_time_role(index).is_time_attribute() => Some(TimeDomain::Event { column: index }),
        _ => None,
    }
}

impl PendingRelation {
    /// Event time columns for which `keeps` holds remain time attributes. All other columns become plain ones.
    fn retain_time_attributes(&mut self, keeps: impl Fn(ColumnTimeRole, usize) -> bool) {
        for (index, role) in self.roles.iter_mut().enumerate() {
            *role = if role.is_time_attribute() && keeps(*role, index) {
                ColumnTimeRole::Rowtime
            } else {
                ColumnTimeRole::Plain
            };
        }
    }

    fn mark_as_updating(&mut self) {
        self.is_changelog = true;
        self.is_insert_only_changelog = false;
        self.windowing = None;
    }

    /// The `window_end` column and the windows, if the keys partition insert-only rows by their event-time window.
    fn find_window_among_keys(&self, keys: &[usize]) -> Option<(usize, RelationWindowing)> {
        let windowing = self.windowing.as_ref()?;
        let start = self.find_column_with_role(ColumnTimeRole::Start)?;
        let end = self.find_column_with_role(ColumnTimeRole::End)?;

        if self.is_changelog || windowing.is_processing_time || !keys.contains(&start) || !keys.contains(&end) {
            return None;
        }
        Some((end, windowing.clone()))
    }
}
