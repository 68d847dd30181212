//! Translates nodes of the logical plan to operators, with one file per kind of node.
//!
//! The translation recurses from the sink to the sources. Each node returns a [`rel::PendingRelation`]: an operator's
//! output, plus filters and projections that get their operator only when they are *materialized*. Some nodes depend on
//! what consumes them, so the flags of [`RelationLowering`] pass that down the recursion. For example, a ROW_NUMBER()
//! under a filter may become a Top-N, and a table under a temporal join is read as *versions*: changes by key.

pub mod aggregate;
mod aggregate_call;
pub mod changelog;
pub mod expr;
pub mod federated;
pub mod final_answer;
pub mod join;
mod model_guard;
mod mqtt_deletion;
pub mod numbering;
pub mod over;
mod pending_window;
mod process;
pub mod recognize;
pub mod rel;
pub mod roles;
pub mod scalar_subquery;
pub mod session;
pub mod side_outputs;
pub mod side_table;
pub mod sink;
pub mod source;
mod table_function;
pub mod time_series;
pub mod top_n;
mod union;
pub mod unnest;
mod updating_window;
pub mod values;
mod versions;
pub mod window;

use super::config::PlannerSettings;
use super::graph::{NodeId, OperatorGraph};
use crate::logical::changelog::ChangelogNode;
use crate::logical::nodes::{OperatorNode, WindowTvf};
use crate::logical::pattern::MatchNode;
use crate::logical::process::ProcessNode;
use crate::logical::subquery;
use crate::logical::temporal::TemporalNode;
use crate::logical::ttl::TtlNode;
use crate::logical::unnest::UnnestNode;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::{Distinct, Extension, Filter, LogicalPlan, Projection};
use ef_proto::connector::DataResidency;
use ef_proto::expr::{ExprKind, LiteralValue};
use ef_proto::placement::PlacementConstraint;
use ef_proto::schema::{DataType, Field};
use numbering::PendingRowNumber;
use rel::PendingRelation;
use roles::{FinalAnswer, UpdatingWindow};
use side_outputs::SideOutputs;
use source::SourceLowering;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The translator from a job's logical plans to one operator graph, with its working state.
pub struct RelationLowering<'a> {
    pub settings: &'a PlannerSettings,
    pub graph: OperatorGraph,
    pub sources: SourceLowering,
    pub side_outputs: SideOutputs,
    /// The placement of lookup tables, by lookup operator.
    pub lookup_constraints: BTreeMap<NodeId, PlacementConstraint>,
    /// For each lookup join, the columns of its table that must stay in their tier.
    pub lookup_residency: BTreeMap<NodeId, DataResidency>,
    /// Whether the plan node being lowered is the input of a filter, with only projections in between.
    pub feeds_filter: bool,
    /// The right side (the versioned table) of the FOR SYSTEM_TIME AS OF join that is being lowered.
    pub versioned_side: Option<Arc<LogicalPlan>>,
    /// Whether the plan node being translated is the right side of a temporal join, or feeds one only through nodes
    /// that pass row updates on unchanged.
    pub feeds_versioned_side: bool,
    /// Whether that temporal join is a broadcast join.
    pub in_broadcast_join: bool,
    /// Whether an expression reads a STRING or BYTES column between the current node and that join. Debezium may omit
    /// such a value, which must then be restored first.
    pub reads_omittable_values: bool,
    /// Whether the current node feeds an operator that trains or judges a model. That may see a row only once its label
    /// (the true outcome) is final, so an interval join holds the row until its time bound has passed.
    pub needs_labels: bool,
    /// Whether the current statement calls a function such as ST_CONTAINS.
    pub uses_geometries: bool,
    /// Whether a window TVF may read a changelog here, which requires a GROUP BY directly after it.
    pub updating_window: UpdatingWindow,
    /// Applies to the outermost ORDER BY or LIMIT of the current statement, which takes it.
    pub final_answer: FinalAnswer,
    /// Whether the current statement is known to write only its final answer.
    pub has_final_answer: bool,
    /// The position of the current statement's outermost ORDER BY.
    pub order_span: SqlSpan,
    /// The position and the operator of the first call of a process table function with each uid.
    process_calls: BTreeMap<String, (SqlSpan, NodeId)>,
}

impl<'a> RelationLowering<'a> {
    pub fn new(settings: &'a PlannerSettings, sources: SourceLowering) -> RelationLowering<'a> {
        RelationLowering {
            settings,
            graph: OperatorGraph::default(),
            sources,
            side_outputs: SideOutputs::default(),
            lookup_constraints: BTreeMap::new(),
            lookup_residency: BTreeMap::new(),
            feeds_filter: false,
            versioned_side: None,
            feeds_versioned_side: false,
            in_broadcast_join: false,
            reads_omittable_values: false,
            needs_labels: false,
            uses_geometries: false,
            updating_window: UpdatingWindow::default(),
            final_answer: FinalAnswer::Never,
            has_final_answer: false,
            order_span: SqlSpan::UNKNOWN,
            process_calls: BTreeMap::new(),
        }
    }

    /// The state TTL for an input's rows: from a hint, or else the job's. None: unlimited.
    pub fn state_ttl_ms(&self, relation: &PendingRelation) -> Option<u64> {
        relation.ttl_ms.or(self.settings.state_ttl_ms).filter(|ms| *ms > 0)
    }

    /// Lowers a plan node and its inputs.
    pub fn lower_plan(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        let outer_feeds_filter = self.feeds_filter;
        let outer_feeds_versioned_side = self.feeds_versioned_side;
        let outer_reads_omittable_values = self.reads_omittable_values;

        self.update_consumer_flags(plan);
        let lowered = self.lower_node_by_kind(plan);

        // `updating_window` is not restored: the GROUP BY that set it reads back whether a window TVF has used it.
        self.feeds_filter = outer_feeds_filter;
        self.feeds_versioned_side = outer_feeds_versioned_side;
        self.reads_omittable_values = outer_reads_omittable_values;
        lowered
    }

    /// A flag about the consumer stays set through nodes such as filters and projections. Any other node clears it.
    fn update_consumer_flags(&mut self, plan: &LogicalPlan) {
        let is_row_wise =
            matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_));
        self.feeds_filter &= is_row_wise || matches!(plan, LogicalPlan::Window(_));

        let is_versioned_side = self.versioned_side.as_deref().is_some_and(|side| std::ptr::eq(side, plan));
        if (is_versioned_side || self.feeds_versioned_side) && versions::passes_row_versions_through(plan) {
            self.feeds_versioned_side = true;
            self.reads_omittable_values = self.reads_omittable_values || versions::computes_from_string_or_bytes(plan);
        } else {
            self.feeds_versioned_side = false;
            self.reads_omittable_values = false;
        }

        let only_selects = matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_));
        if !only_selects && !matches!(plan, LogicalPlan::Limit(_) | LogicalPlan::Sort(_)) {
            self.final_answer = FinalAnswer::Never;
        }

        let is_window_tvf =
            matches!(plan, LogicalPlan::Extension(extension) if extension.node.as_any().is::<WindowTvf>());
        if !is_window_tvf && !is_row_wise {
            self.updating_window = UpdatingWindow::Refused;
        }
    }

    /// Translates a plan node for a consumer that accepts no updates. If its output is a changelog with only
    /// insertions, the row kind column is removed.
    pub fn lower_preferring_insert_only(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        let mut relation = self.lower_plan(plan)?;
        relation.drop_needless_row_kind(&mut self.graph)?;
        Ok(relation)
    }

    /// Like [`Self::lower_preferring_insert_only`], but fails if the rows have updates. The error names `consumer`.
    pub fn lower_requiring_insert_only(
        &mut self,
        plan: &LogicalPlan,
        consumer: &str,
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        let relation = self.lower_preferring_insert_only(plan)?;
        if relation.is_changelog { Err(updating_input_error(consumer, span)) } else { Ok(relation) }
    }

    fn lower_node_by_kind(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        match plan {
            LogicalPlan::TableScan(scan) => self.sources.lower_scan(scan, self.current_scan_usage(), &mut self.graph),
            LogicalPlan::Values(values) => self.lower_values(values),
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => Ok(self.add_sequence_source(1)),

            LogicalPlan::Projection(projection) => {
                let input = self.lower_plan(&projection.input)?;
                self.apply_projection(input, projection)
            }
            LogicalPlan::Filter(filter) => self.lower_filter(filter),
            LogicalPlan::SubqueryAlias(alias) => self.lower_plan(&alias.input),
            LogicalPlan::Subquery(subquery) => self.lower_plan(&subquery.subquery),
            LogicalPlan::Union(union) => self.lower_union(union),

            LogicalPlan::Aggregate(aggregate) => match subquery::only_row_aggregate_argument(aggregate) {
                Some(value) => self.lower_scalar_subquery(aggregate, value),
                None => self.lower_aggregate(aggregate),
            },
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let relation = self.lower_plan(input)?;
                let keys = relation.named_columns();
                self.add_aggregate(relation, keys, vec![])
            }
            LogicalPlan::Join(join) => self.lower_join(join),
            LogicalPlan::Window(window) => self.lower_over_window(window),
            LogicalPlan::Limit(limit) => self.lower_limit(limit),
            LogicalPlan::Sort(sort) => self.lower_sort(sort),

            LogicalPlan::Extension(extension) => self.lower_extension(extension),
            other => Err(unsupported_plan_error(other)),
        }
    }

    fn current_scan_usage(&self) -> source::ScanUsage {
        if !self.feeds_versioned_side {
            source::ScanUsage::Rows
        } else if self.in_broadcast_join && self.feeds_filter {
            source::ScanUsage::FilteredCopy
        } else if self.reads_omittable_values {
            source::ScanUsage::ComputedVersions
        } else {
            source::ScanUsage::Versions
        }
    }

    fn lower_filter(&mut self, filter: &Filter) -> Result<PendingRelation, PlannerError> {
        let has_outer_filter = std::mem::replace(&mut self.feeds_filter, true);
        let mut relation = self.lower_plan(&filter.input)?;

        let predicate = expr::lower_expr(&filter.predicate, filter.input.schema())?;
        if predicate.kind == ExprKind::Literal(LiteralValue::Boolean(true)) {
            return Ok(relation);
        }

        relation.apply_filter(expr::cast_to(predicate, &DataType::Boolean), &mut self.graph)?;
        // After the outermost filter, no further condition can tighten the limit of a pending ROW_NUMBER().
        if !has_outer_filter
            && relation.pending_row_number.as_ref().is_some_and(PendingRowNumber::is_operator_determined)
        {
            relation.materialize(&mut self.graph)?;
        }
        Ok(relation)
    }

    /// Lowers one of the nodes that this planner adds to DataFusion's.
    fn lower_extension(&mut self, extension: &Extension) -> Result<PendingRelation, PlannerError> {
        let node = extension.node.as_any();

        if let Some(tvf) = node.downcast_ref::<WindowTvf>() {
            self.lower_window_tvf(tvf)
        } else if let Some(call) = node.downcast_ref::<OperatorNode>() {
            self.lower_table_function(call)
        } else if let Some(unnest) = node.downcast_ref::<UnnestNode>() {
            self.lower_unnest(unnest)
        } else if let Some(pattern) = node.downcast_ref::<MatchNode>() {
            self.lower_match_recognize(pattern)
        } else if let Some(process) = node.downcast_ref::<ProcessNode>() {
            self.lower_process_call(process)
        } else if let Some(join) = node.downcast_ref::<TemporalNode>() {
            self.lower_temporal_join(join)
        } else if let Some(changelog) = node.downcast_ref::<ChangelogNode>() {
            self.lower_changelog_conversion(changelog)
        } else if let Some(hint) = node.downcast_ref::<TtlNode>() {
            let mut relation = self.lower_plan(&hint.input)?;
            relation.ttl_ms = Some(hint.ms.unsigned_abs());
            Ok(relation)
        } else {
            Err(PlannerError::new(format!("{} is not supported", extension.node.name()), SqlSpan::UNKNOWN))
        }
    }

    fn apply_projection(
        &mut self,
        mut relation: PendingRelation,
        projection: &Projection,
    ) -> Result<PendingRelation, PlannerError> {
        let input_schema = projection.input.schema();
        let exprs =
            projection.expr.iter().map(|expr| expr::lower_expr(expr, input_schema)).collect::<Result<_, _>>()?;

        relation.apply_projection(exprs, convert_fields(&projection.schema), &mut self.graph)?;
        Ok(relation)
    }
}

/// The output columns of a plan node. Types that only DataFusion has are replaced by their counterpart; the lowered
/// expressions determine the final types.
pub fn convert_fields(schema: &DFSchema) -> Vec<Field> {
    schema
        .fields()
        .iter()
        .map(|field| {
            let ty = DataType::from_arrow(field.data_type()).unwrap_or(DataType::Null);
            Field::new(field.name(), ty, field.is_nullable())
        })
        .collect()
}

pub fn updating_input_error(consumer: &str, span: SqlSpan) -> PlannerError {
    PlannerError::new(format!("{consumer} over rows that are updated later is not supported"), span).hint(
        "only rows that are never updated are accepted, such as the results of a GROUP BY on window_start \
         and window_end, or of a query without GROUP BY",
    )
}

fn unsupported_plan_error(plan: &LogicalPlan) -> PlannerError {
    let (feature, hint) = match plan {
        LogicalPlan::EmptyRelation(_) => {
            ("a query that reads no table", "a FROM with a table, and a WHERE that can be true")
        }
        LogicalPlan::RecursiveQuery(_) => ("WITH RECURSIVE", "a plain WITH"),
        LogicalPlan::Distinct(_) => ("SELECT DISTINCT ON", "SELECT DISTINCT, or GROUP BY with FIRST_VALUE"),
        _ => ("this statement", "a SELECT over tables and views"),
    };
    PlannerError::new(format!("{feature} is not supported"), SqlSpan::UNKNOWN).hint(format!("accepted: {hint}"))
}
