//! Translates nodes of the logical plan to operators, with one file per kind of node. A [`rel::PendingRelation`] describes
//! the rows between them.

pub mod aggregate;
pub mod changelog;
pub mod expr;
pub mod federated;
pub mod join;
pub mod numbering;
pub mod over;
pub mod recognize;
pub mod rel;
pub mod roles;
pub mod scalar_subquery;
pub mod session;
pub mod side_outputs;
pub mod side_table;
pub mod sink;
pub mod source;
pub mod time_series;
pub mod top_n;
pub mod unnest;
mod updating_window;
pub mod values;
mod versions;
pub mod window;

use super::config::PlannerSettings;
use super::graph::{NodeId, OperatorGraph};
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::changelog::ChangelogNode;
use crate::logical::nodes::{OperatorNode, WindowTvf};
use crate::logical::pattern::MatchNode;
use crate::logical::subquery;
use crate::logical::temporal::TemporalNode;
use crate::logical::temporal::TemporalVersion;
use crate::logical::ttl::TtlNode;
use crate::logical::unnest::UnnestNode;
use crate::text::diagnose::datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::{Distinct, Expr as DfExpr, LogicalPlan, Union};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::OperatorKind;
use ef_proto::schema::{DataType, Field};
use numbering::PendingRowNumber;
use rel::{PendingRelation, ProjectionBuilder};
use roles::{ColumnTimeRole, UpdatingWindow};
use side_outputs::SideOutputs;
use source::SourceLowering;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The translator from a job's logical plans to one operator graph, with its working state.
pub struct RelationLowering<'a> {
    pub settings: &'a PlannerSettings,
    pub graph: OperatorGraph,
    pub sources: SourceLowering,
    pub sides: SideOutputs,
    /// The placement of lookup tables, by lookup operator.
    pub places: BTreeMap<NodeId, PlacementConstraint>,
    /// Whether the plan node being lowered is the input of a filter, with only projections in between.
    pub filtered: bool,
    /// The right side (the versioned table) of the FOR SYSTEM_TIME AS OF join that is being lowered.
    pub versions: Option<Arc<LogicalPlan>>,
    /// Whether the plan node being translated is the right side of a temporal join, or feeds one only through nodes
    /// that pass row updates on unchanged.
    pub versioned: bool,
    /// Whether that temporal join is a broadcast join.
    pub is_broadcast: bool,
    /// Whether an expression reads a STRING or BYTES column between the current node and that join.
    pub computes_versions: bool,
    /// Whether the current node feeds a model guard or a learner. They may see a row only once its label is final, so
    /// an interval join holds the row until its horizon has passed.
    pub needs_labels: bool,
    /// Whether the current statement calls a function such as ST_CONTAINS.
    pub uses_geometries: bool,
    pub updating_window: UpdatingWindow,
}

impl RelationLowering<'_> {
    /// The state TTL for an input's rows: from a hint, or else the job's. None: unlimited.
    pub fn ttl_ms(&self, rel: &PendingRelation) -> Option<u64> {
        rel.ttl_ms.or(self.settings.state_ttl_ms).filter(|ms| *ms > 0)
    }

    pub fn plan(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        use LogicalPlan::{Filter, Projection, SubqueryAlias, Window};
        let above = (self.filtered, self.versioned, self.computes_versions);
        self.filtered &= matches!(plan, Filter(_) | Projection(_) | SubqueryAlias(_) | Window(_));
        let is_side = self.versions.as_deref().is_some_and(|side| std::ptr::eq(side, plan));
        self.versioned = (self.versioned || is_side) && versions::keeps_versions(plan);
        self.computes_versions = self.versioned && (self.computes_versions || versions::computes_from_text(plan));

        let is_tvf = matches!(plan, LogicalPlan::Extension(extension) if extension.node.as_any().is::<WindowTvf>());
        if !is_tvf && !matches!(plan, Filter(_) | Projection(_) | SubqueryAlias(_)) {
            self.updating_window = UpdatingWindow::Refused;
        }

        let planned = self.node(plan);
        (self.filtered, self.versioned, self.computes_versions) = above;
        planned
    }

    /// Translates a plan node for a consumer that accepts no updates. If its output is a changelog with only
    /// insertions, the row kind column is removed.
    pub fn rows(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        let mut rel = self.plan(plan)?;
        rel.plain(&mut self.graph)?;
        Ok(rel)
    }

    /// Like [`RelationLowering::rows`], but fails if the rows have updates. `what` names the consumer in the error.
    pub fn final_rows(
        &mut self,
        plan: &LogicalPlan,
        what: &str,
        span: SqlSpan,
    ) -> Result<PendingRelation, PlannerError> {
        let rel = self.rows(plan)?;
        if rel.changelog { Err(takes_no_changelog(what, span)) } else { Ok(rel) }
    }

    pub fn node(&mut self, plan: &LogicalPlan) -> Result<PendingRelation, PlannerError> {
        match plan {
            LogicalPlan::TableScan(scan) => {
                let usage = match self.versioned {
                    true if self.is_broadcast && self.filtered => source::ScanUsage::FilteredCopy,
                    true if self.computes_versions => source::ScanUsage::ComputedVersions,
                    true => source::ScanUsage::Versions,
                    false => source::ScanUsage::Rows,
                };
                self.sources.scan(scan, usage, &mut self.graph)
            }
            LogicalPlan::Projection(projection) => {
                let mut rel = self.plan(&projection.input)?;
                let exprs = self.exprs(&projection.expr, projection.input.schema())?;
                rel.project(exprs, fields(&projection.schema), &mut self.graph)?;
                Ok(rel)
            }
            LogicalPlan::Filter(filter) => {
                let above = std::mem::replace(&mut self.filtered, true);
                let mut rel = self.plan(&filter.input)?;
                let predicate = expr::lower(&filter.predicate, filter.input.schema())?;
                if predicate.kind == ExprKind::Literal(LiteralValue::Boolean(true)) {
                    return Ok(rel);
                }
                rel.restrict(expr::to_type(predicate, &DataType::Boolean), &mut self.graph)?;
                if !above && rel.numbering.as_ref().is_some_and(PendingRowNumber::is_certain) {
                    rel.make(&mut self.graph)?;
                }
                Ok(rel)
            }
            LogicalPlan::SubqueryAlias(alias) => self.plan(&alias.input),
            LogicalPlan::Subquery(subquery) => self.plan(&subquery.subquery),
            LogicalPlan::Union(union) => self.union(union),
            LogicalPlan::Aggregate(aggregate) => match subquery::value(aggregate) {
                Some(value) => self.only_row(aggregate, value),
                None => self.aggregate(aggregate),
            },
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let rel = self.plan(input)?;
                let keys = (0..rel.columns.len()).map(|i| (rel.columns[i].clone(), rel.names[i].clone())).collect();
                self.grouped(rel, keys, vec![])
            }
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Window(window) => self.windows(window),
            LogicalPlan::Limit(limit) => self.limited(limit),
            LogicalPlan::Sort(sort) => self.sorted(sort),
            LogicalPlan::Values(values) => self.values(values),
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => Ok(self.numbered_rows(1)),
            LogicalPlan::Extension(extension) => {
                let node = extension.node.as_any();
                if let Some(tvf) = node.downcast_ref::<WindowTvf>() {
                    self.window(tvf)
                } else if let Some(call) = node.downcast_ref::<OperatorNode>() {
                    self.operator(call)
                } else if let Some(unnest) = node.downcast_ref::<UnnestNode>() {
                    self.unnest(unnest)
                } else if let Some(pattern) = node.downcast_ref::<MatchNode>() {
                    self.recognize(pattern)
                } else if let Some(join) = node.downcast_ref::<TemporalNode>() {
                    let above = self.versions.replace(join.right.clone());
                    let was_broadcast =
                        std::mem::replace(&mut self.is_broadcast, matches!(join.versions, TemporalVersion::Newest(_)));
                    let joined = self.temporal_join(join);
                    self.is_broadcast = was_broadcast;
                    self.versions = above;
                    joined
                } else if let Some(changelog) = node.downcast_ref::<ChangelogNode>() {
                    self.changelog(changelog)
                } else if let Some(kept) = node.downcast_ref::<TtlNode>() {
                    let mut rel = self.plan(&kept.input)?;
                    rel.ttl_ms = Some(kept.ms.unsigned_abs());
                    Ok(rel)
                } else {
                    Err(PlannerError::new(format!("{} is not supported", extension.node.name()), SqlSpan::UNKNOWN))
                }
            }
            other => Err(unsupported(other)),
        }
    }

    pub fn exprs(&self, exprs: &[DfExpr], schema: &DFSchema) -> Result<Vec<Expr>, PlannerError> {
        exprs.iter().map(|expr| expr::lower(expr, schema)).collect()
    }

    /// Lowers UNION ALL. It needs no operator: the inputs become several edges into the next one.
    pub fn union(&mut self, union: &Union) -> Result<PendingRelation, PlannerError> {
        let mut names = fields(&union.schema);
        // The union's schema is older than the outer joins that replace subqueries, which make columns nullable.
        for input in &union.inputs {
            names
                .iter_mut()
                .zip(input.schema().fields())
                .for_each(|(name, field)| name.nullable |= field.is_nullable());
        }

        let mut rels = Vec::with_capacity(union.inputs.len());
        for input in &union.inputs {
            let mut rel = self.plan(input)?;
            let columns = ProjectionBuilder::of(&rel).exprs.into_iter();
            let typed = columns.zip(&names).map(|(column, name)| expr::to_type(column, &name.ty)).collect();
            rel.project(typed, names.clone(), &mut self.graph)?;
            rel.make(&mut self.graph)?;
            // Drop the source columns that were carried along for the `'late.table'` output, because their positions
            // differ between the UNION's inputs.
            if rel.base.len() > names.len() {
                rel.carry = None;
                rel.make(&mut self.graph)?;
            }
            rels.push(rel);
        }

        let changelog = rels.iter().any(|rel| rel.changelog);
        let inserts = rels.iter().all(|rel| rel.inserts || !rel.changelog);
        let mut all: Option<PendingRelation> = None;
        for mut rel in rels {
            if changelog && !rel.changelog {
                rel.ports = self.graph.with_op(rel.ports, &rel.base);
                rel.changelog = true;
            }

            rel.inserts = inserts;
            match &mut all {
                None => all = Some(rel),
                Some(first) => {
                    first.ports.extend(rel.ports);
                    first.carry = first.carry.take().filter(|carry| rel.carry.as_ref() == Some(carry));
                    let same = first.windowing == rel.windowing;
                    for (role, other) in first.roles.iter_mut().zip(&rel.roles) {
                        if role != other || !same && *role != ColumnTimeRole::Rowtime {
                            *role = ColumnTimeRole::Plain;
                        }
                    }
                    if !same {
                        first.windowing = None;
                    }
                }
            }
        }
        all.ok_or_else(|| PlannerError::new("a UNION has no inputs", SqlSpan::UNKNOWN))
    }

    pub fn operator(&mut self, node: &OperatorNode) -> Result<PendingRelation, PlannerError> {
        let needs_labels = match node.kind() {
            // A reward arrives with its row, and the action must not wait.
            OperatorKind::Learn(learn) => learn.label.is_some() && learn.learner.policy.is_none(),
            // The other readers of a shared call must not wait.
            _ => self.needs_labels && node.shared.is_none(),
        };
        let above = std::mem::replace(&mut self.needs_labels, needs_labels);
        let rel = self.final_rows(&node.input, node.operator.function(), node.span);
        self.needs_labels = above;
        let mut rel = rel?;
        let args = node.arg_indices().map_err(datafusion)?;
        let time = node.operator.time_arg();
        if time.is_some() {
            // This table function assigns a new event time. Rows that are late by the new time do not belong in the
            // source's `'late.table'`, so stop forwarding the source columns for that output.
            rel.carry = None;
            if !self.graph.has_event_time(&rel.ports) {
                let message = format!("{}: an input table is unbounded and has no watermark", node.operator.function());
                return Err(PlannerError::new(message, node.span)
                    .hint("accepted: a WATERMARK FOR the time column of the input table"));
            }
        }
        // Arguments that need a cast to the table function's declared types are appended as extra columns after the
        // input columns.
        let visible = rel.columns.len();
        let ProjectionBuilder { mut exprs, mut names } = ProjectionBuilder::of(&rel);
        let mut at = Vec::with_capacity(args.len());
        for (number, arg) in args.into_iter().enumerate() {
            let Some(declared) = node.operator.arg_type(number).filter(|ty| **ty != rel.columns[arg].ty) else {
                at.push(arg);
                continue;
            };
            at.push(exprs.len());
            exprs.push(expr::to_type(Expr::column(arg, rel.columns[arg].ty.clone()), declared));
            names.push(Field::new(&rel.names[arg].name, declared.clone(), true));
        }
        rel.project(exprs, names, &mut self.graph)?;
        rel.make(&mut self.graph)?;
        let mut schema = rel.base.clone();
        schema.fields.extend(fields(&node.schema).into_iter().skip(visible));
        if let Some(time) = time {
            schema
                .fields
                .iter_mut()
                .zip(fields(&node.schema))
                .for_each(|(field, made)| field.nullable |= made.nullable);
            rel.roles.fill(ColumnTimeRole::Plain);
            (rel.roles[at[time]], rel.windowing) = (ColumnTimeRole::Rowtime, None);
        }
        let kind = match (node.operator.federated_scoring(&at), node.operator.make(at, self.ttl_ms(&rel))) {
            (Some(score), OperatorKind::Learn(learn)) => {
                federated::add_learner(&mut self.graph, learn, rel.ports.clone(), &self.sources.site);
                OperatorKind::Score(score)
            }
            (_, kind) => kind,
        };

        // The versions of periods and training windows must not depend on the order of arrival.
        if let OperatorKind::Learn(learn) = &kind
            && let Some(column) = learn.time
            && since(PlannerEdition::Fourth)
        {
            self.add_time_sort(&mut rel, column, Vec::new());
        }

        let port = self.graph.add(kind, vec![rel.ports.clone()], schema.clone(), false);
        let mut out = PendingRelation::of(vec![port], schema, false);
        out.roles[..rel.roles.len()].copy_from_slice(&rel.roles);
        out.windowing = rel.windowing;
        let outputs = rel.base.len()..out.base.len();
        out.columns = (0..visible).chain(outputs).map(|i| out.base.column(i)).collect();
        out.names = fields(&node.schema);
        out.carry = rel.carry;
        Ok(out)
    }
}

/// The output columns of a plan node. Types that only DataFusion has are replaced by their counterpart; the lowered
/// expressions determine the final types.
pub fn fields(schema: &DFSchema) -> Vec<Field> {
    let field = |field: &arrow_schema::FieldRef| {
        let ty = DataType::from_arrow(field.data_type()).unwrap_or(DataType::Null);
        Field::new(field.name(), ty, field.is_nullable())
    };
    schema.fields().iter().map(field).collect()
}

pub fn takes_no_changelog(what: &str, span: SqlSpan) -> PlannerError {
    PlannerError::new(format!("{what} over rows that are updated later is not supported"), span).hint(
        "only rows that are never updated are accepted, such as the results of a GROUP BY on window_start \
         and window_end, or of a query without GROUP BY",
    )
}

fn unsupported(plan: &LogicalPlan) -> PlannerError {
    let (what, hint) = match plan {
        LogicalPlan::EmptyRelation(_) => {
            ("a query that reads no table", "a FROM with a table, and a WHERE that can be true")
        }
        LogicalPlan::RecursiveQuery(_) => ("WITH RECURSIVE", "a plain WITH"),
        LogicalPlan::Distinct(_) => ("SELECT DISTINCT ON", "SELECT DISTINCT, or GROUP BY with FIRST_VALUE"),
        _ => ("this statement", "a SELECT over tables and views"),
    };
    PlannerError::new(format!("{what} is not supported"), SqlSpan::UNKNOWN).hint(format!("accepted: {hint}"))
}
