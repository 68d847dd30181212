//! `CROSS JOIN UNNEST(array) AS u (x)` between the syntax tree and the logical plan.
//!
//! DataFusion plans the right side of a join on its own. So UNNEST first becomes the scan of a table that holds its
//! expression. Then [`resolve_unnest_joins`] replaces the join over that scan by one node, which pairs each row of the
//! left side with each item of its array.
//!
//! The same node has two more uses: it repeats rows ([`repeat_rows`]), and it aggregates the items of each row's array
//! ([`ItemAggregation`]).

use super::nodes::required_input_columns;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::types::from_arrow_type;
use arrow_schema::{Field as ArrowField, FieldRef, SchemaRef};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result, TableReference};
use datafusion_expr::{
    Expr, ExprSchemable, Extension, Join, JoinType, LogicalPlan, LogicalPlanBuilder, TableSource,
    UserDefinedLogicalNodeCore, lit,
};
use ef_proto::plan::Unnest;
use ef_proto::schema::{DataType, Field, Schema};
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;

/// The name of the UNNEST node's internal input column, which holds the array or the repeat count.
pub const ARRAY: &str = "__ef_unnested";

const ACCEPTED: &str = "accepted: FROM t CROSS JOIN UNNEST(t.items) AS u (item), or LEFT JOIN UNNEST(…) AS u (item) \
                        ON TRUE, or an aggregate in SELECT or WHERE, such as (SELECT MAX(u.item) FROM UNNEST(t.items) \
                        AS u (item))";

/// The placeholder table that represents an UNNEST until the join is resolved.
#[derive(Debug)]
pub struct UnnestSource {
    /// The array or map to unnest, as an expression over the tables to the left.
    pub array: Expr,
    pub with_ordinality: bool,
    schema: SchemaRef,
    pub span: SqlSpan,
}

impl TableSource for UnnestSource {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// Builds the scan of a placeholder table that stands for an UNNEST until its join is planned.
pub fn build_unnest_placeholder_scan(array: Expr, with_ordinality: bool, span: SqlSpan) -> Result<LogicalPlan> {
    let ty = from_arrow_type(&array.get_type(&DFSchema::empty())?)?;
    let Some(mut fields) = Unnest::items(&ty).filter(|fields| !fields.is_empty()) else {
        return Err(PlannerError::new(format!("UNNEST takes an array or a map, found {ty}"), span).into());
    };
    if with_ordinality {
        fields.push(Field::new("ORDINALITY", DataType::Int32, false));
    }
    let schema = Schema::new(fields).to_arrow();
    LogicalPlanBuilder::scan("UNNEST", Arc::new(UnnestSource { array, with_ordinality, schema, span }), None)?.build()
}

/// Projects `columns` and repeats each row `times` times. The node gets the count in place of an array.
pub fn repeat_rows(plan: LogicalPlan, mut columns: Vec<Expr>, times: Expr, span: SqlSpan) -> Result<LogicalPlan> {
    columns.push(times.alias(ARRAY));
    let input = LogicalPlanBuilder::from(plan).project(columns)?.build()?;
    let keeps_rows_without_items = false;
    let with_ordinality = false;
    let node = UnnestNode::try_new(
        input,
        Column::new_unqualified(ARRAY),
        vec![],
        keeps_rows_without_items,
        with_ordinality,
        None,
        span,
    )?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Replaces each join with an UNNEST by an `UnnestNode`.
pub fn resolve_unnest_joins(plan: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let resolved = plan.transform_up_with_subqueries(|plan| match plan {
        LogicalPlan::Join(join) if find_unnest_source(&join.right).is_some() => {
            join_to_unnest_node(join).map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    });
    let plan = resolved.map_err(|error| convert_datafusion_error(error, SqlSpan::UNKNOWN))?.data;
    reject_unjoined_unnest(plan)
}

/// Fails if a placeholder scan remains, which means that its UNNEST was not the right side of a join.
fn reject_unjoined_unnest(plan: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let mut unjoined_span = None;
    let search = plan.apply_with_subqueries(|plan| {
        if let LogicalPlan::TableScan(scan) = plan
            && let Some(source) = scan.source.downcast_ref::<UnnestSource>()
        {
            unjoined_span = Some(source.span);
        }
        Ok(TreeNodeRecursion::Continue)
    });

    search.map_err(|error| convert_datafusion_error(error, SqlSpan::UNKNOWN))?;
    match unjoined_span {
        Some(span) => Err(PlannerError::new("UNNEST that joins no table is not supported", span).hint(ACCEPTED)),
        None => Ok(plan),
    }
}

/// The UNNEST that a join input scans, looking through aliases and projections.
pub fn find_unnest_source(plan: &LogicalPlan) -> Option<&UnnestSource> {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => find_unnest_source(&alias.input),
        LogicalPlan::Projection(projection) => find_unnest_source(&projection.input),
        LogicalPlan::TableScan(scan) => scan.source.downcast_ref(),
        _ => None,
    }
}

/// Turns references to the enclosing query into ordinary columns.
pub fn outer_references_to_columns(expr: Expr) -> Result<Expr> {
    let replaced = expr.transform(|expr| match expr {
        Expr::OuterReferenceColumn(_, column) => Ok(Transformed::yes(Expr::Column(column))),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(replaced.data)
}

fn join_to_unnest_node(join: Join) -> Result<LogicalPlan> {
    let Join { left, right, filter, join_type, schema, .. } = join;
    let source = find_unnest_source(&right).expect("found before");
    let filter = filter.filter(|filter| *filter != lit(true));
    check_join_supported(join_type, filter.as_ref(), source.span)?;

    let keeps_rows_without_items = join_type == JoinType::Left;
    let array = outer_references_to_columns(source.array.clone())?;
    let with_ordinality = source.with_ordinality;
    let span = source.span;
    let left_width = left.schema().fields().len();
    let added = schema.iter().skip(left_width).map(|(table, field)| (table.cloned(), field.clone())).collect();

    let columns = left.schema().columns().into_iter().map(Expr::Column);
    let exprs: Vec<Expr> = columns.chain([array.alias(ARRAY)]).collect();
    let input = LogicalPlanBuilder::from(Arc::unwrap_or_clone(left)).project(exprs)?.build()?;
    let node = UnnestNode::try_new(
        input,
        Column::new_unqualified(ARRAY),
        added,
        keeps_rows_without_items,
        with_ordinality,
        None,
        span,
    )?;
    let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
    match filter {
        Some(filter) => LogicalPlanBuilder::from(plan).filter(filter)?.build(),
        None => Ok(plan),
    }
}

fn check_join_supported(join_type: JoinType, filter: Option<&Expr>, span: SqlSpan) -> Result<(), PlannerError> {
    match (join_type, filter) {
        (JoinType::Inner, _) | (JoinType::Left, None) => Ok(()),
        (JoinType::Left, Some(_)) => Err(PlannerError::new("LEFT JOIN UNNEST with a condition is not supported", span)
            .hint("accepted: ON TRUE, and a WHERE for the condition")),
        _ => Err(PlannerError::new("this join with UNNEST is not supported", span).hint(ACCEPTED)),
    }
}

/// The logical plan node of UNNEST, which pairs each row with each item of an array or entry of a map. It outputs the
/// input's columns except the array, then the columns of the item.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct UnnestNode {
    pub input: Arc<LogicalPlan>,
    /// The column to unnest, which is the last column of the input.
    array: Column,
    added: Vec<(Option<TableReference>, FieldRef)>,
    /// LEFT JOIN: a row without items is emitted once, with NULLs.
    pub keeps_rows_without_items: bool,
    /// WITH ORDINALITY: the last column is the item's position, starting at 1.
    pub with_ordinality: bool,
    /// If set, each row is emitted once, with aggregates of its items.
    pub aggregation: Option<Arc<ItemAggregation>>,
    pub schema: DFSchemaRef,
    pub span: SqlSpan,
}

/// The body of a subquery such as `(SELECT MAX(i.v) FROM UNNEST(t.items) AS i WHERE i.v > t.low)`. The node's input
/// then has the forwarded columns, the outer columns (here a copy of `t.low`), and the array, in this order.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct ItemAggregation {
    /// The number of outer columns, which the subquery reads from the enclosing query's row.
    pub outer_column_count: usize,
    /// Those columns, and then the item's.
    pub schema: DFSchemaRef,
    pub filter: Option<Expr>,
    pub calls: Vec<Expr>,
}

impl UnnestNode {
    pub fn try_new(
        input: LogicalPlan,
        array: Column,
        mut added: Vec<(Option<TableReference>, FieldRef)>,
        keeps_rows_without_items: bool,
        with_ordinality: bool,
        aggregation: Option<Arc<ItemAggregation>>,
        span: SqlSpan,
    ) -> Result<UnnestNode> {
        let array_index = input.schema().index_of_column(&array)?;
        if array_index + 1 != input.schema().fields().len() {
            return Err(DataFusionError::Internal("the array of an UNNEST is not the last column".into()));
        }
        if aggregation.is_none() {
            update_item_types(&mut added, input.schema().field(array_index))?;
        }

        let forwarded_count =
            array_index - aggregation.as_ref().map_or(0, |aggregation| aggregation.outer_column_count);
        let fields = input.schema().iter().take(forwarded_count).map(|(table, field)| (table.cloned(), field.clone()));
        let fields: Vec<(Option<TableReference>, Arc<ArrowField>)> = fields.chain(added.iter().cloned()).collect();
        let schema = Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?);
        Ok(UnnestNode {
            input: Arc::new(input),
            array,
            added,
            keeps_rows_without_items,
            with_ordinality,
            aggregation,
            schema,
            span,
        })
    }

    /// The number of input columns that are passed on.
    pub fn forwarded_column_count(&self) -> usize {
        self.schema.fields().len() - self.added.len()
    }
}

/// Sets the types of the item columns from the array's current type. That type changes when the inputs of a UNION are
/// cast to their common type.
pub fn update_item_types(items: &mut [(Option<TableReference>, FieldRef)], array: &ArrowField) -> Result<()> {
    for ((_, field), item) in
        items.iter_mut().zip(Unnest::items(&from_arrow_type(array.data_type())?).unwrap_or_default())
    {
        Arc::make_mut(field).set_data_type(item.ty.to_arrow());
    }
    Ok(())
}

impl UserDefinedLogicalNodeCore for UnnestNode {
    fn name(&self) -> &str {
        "Unnest"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        vec![Expr::Column(self.array.clone())]
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        self.added.iter().map(|(_, field)| field.name().clone()).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Unnest: {}", self.array)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<UnnestNode> {
        let (Some(Expr::Column(array)), Some(input)) = (exprs.into_iter().next(), inputs.into_iter().next()) else {
            return Err(DataFusionError::Internal("the UNNEST plan node lacks its input or its array column".into()));
        };
        UnnestNode::try_new(
            input,
            array,
            self.added.clone(),
            self.keeps_rows_without_items,
            self.with_ordinality,
            self.aggregation.clone(),
            self.span,
        )
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let forwarded_count = self.forwarded_column_count();
        let outer_columns_and_array = (forwarded_count..self.input.schema().fields().len()).collect();
        Some(vec![required_input_columns(output_columns, outer_columns_and_array, forwarded_count)])
    }
}

impl PartialOrd for UnnestNode {
    fn partial_cmp(&self, other: &UnnestNode) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}
