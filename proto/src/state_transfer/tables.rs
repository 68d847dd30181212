//! Operators that need all rows of a table, such as a join with a file. If one starts empty while the table's source
//! keeps its position, the table is read again, or the change needs consent.

use super::{RowProjection, StateDescription, StateMeanings, StateOrigin};
use crate::checkpoint::OperatorState;
use crate::connector::{KafkaStartupMode, SourceConnector};
use crate::ids::OperatorId;
use crate::plan::{EdgeOutput, OperatorKind, Plan, PlanEdge, PlanOperator, StateInheritance};

/// The tables that a job reads again after a change of its SQL.
#[derive(Debug, Default)]
pub struct TableRebuild {
    /// The sources that start from their beginning.
    pub sources: Vec<OperatorId>,
    /// Edges that carry no rows, because their receivers have the whole table already. Their sources take no checkpoint
    /// before their end.
    pub muted: Vec<PlanEdge>,
    /// The sources and stateful operators whose earlier rows a new operator needs, and cannot get.
    pub incomplete: Vec<OperatorId>,
    /// The new streams from sites of which a join needs all rows.
    new_streams: Vec<OperatorId>,
}

impl TableRebuild {
    /// Marks the new streams as incomplete whose tables the sites have read before. `origins` are those of all tiers.
    pub(super) fn check_new_streams(&mut self, plan: &Plan, meanings: &StateMeanings, origins: &[StateOrigin]) {
        for stream in &self.new_streams {
            let joins = plan.downstream(*stream).into_iter().filter_map(|operator| meanings.get(&operator.id));
            let mut remote_sources =
                joins.flat_map(|join| &join.table_sources).filter(|id| plan.operator(**id).is_none());

            if remote_sources.any(|source| origins.iter().any(|origin| origin.inheritance.new == *source)) {
                self.incomplete.push(*stream);
            }
        }
    }
}

pub(super) fn plan_rebuild<'a>(
    plan: &Plan,
    find_state: &dyn Fn(OperatorId) -> Option<&'a OperatorState>,
) -> TableRebuild {
    let mut rebuild = TableRebuild::default();

    // The edges on which all rows must flow, found from the sinks towards the sources.
    let mut needed: Vec<&PlanEdge> = Vec::new();
    // The edges into a new regular join, on which all rows of bounded tables must flow.
    let mut joined: Vec<&PlanEdge> = Vec::new();
    for operator in plan.operators.iter().rev() {
        let is_joined = joined.iter().any(|edge| edge.from == operator.id);
        let is_needed = needed.iter().any(|edge| edge.from == operator.id) || is_joined && plan.is_bounded(operator.id);
        let state = find_state(operator.id).filter(|_| operator.kind.keeps_state());

        match (&operator.kind, state) {
            (OperatorKind::Source(source), Some(state)) if is_needed => {
                let others = list_other_edges(plan, operator.id, &[needed.as_slice(), &joined].concat());

                if !is_replayable(&source.connector) {
                    rebuild.incomplete.push(operator.id);
                } else if has_finished(state) && others.iter().all(|edge| has_one_source(plan, edge.from)) {
                    rebuild.sources.push(operator.id);
                    rebuild.muted.extend(others.into_iter().cloned());
                } else if others.iter().all(|edge| absorbs_repeats(plan, edge)) {
                    rebuild.sources.push(operator.id);
                } else {
                    rebuild.incomplete.push(operator.id);
                }
            }
            (_, Some(_)) if is_needed => rebuild.incomplete.push(operator.id),
            (_, Some(_)) => {}
            (OperatorKind::Source(source), None)
                if is_needed && matches!(source.connector, SourceConnector::Bridge(_)) =>
            {
                rebuild.new_streams.push(operator.id)
            }
            (kind, None) => {
                // A new aggregate of a stream begins with the change, as it does anywhere else.
                let passes_need = is_needed
                    && (!kind.has_state() || matches!(kind, OperatorKind::TopN(_)) || plan.is_bounded(operator.id));

                for edge in plan.inputs_of(operator.id).filter(|edge| edge.output == EdgeOutput::Main) {
                    if passes_need || needs_all_rows(operator, edge) {
                        needed.push(edge);
                    } else if is_joined && !kind.has_state() || meets_stream(plan, operator, edge) {
                        joined.push(edge);
                    }
                }
            }
        }
    }
    rebuild
}

/// Finds a published table of the old revision that has all rows and columns of the one that `sink` publishes.
pub(super) fn find_wider_table(
    old: &StateDescription,
    new: &StateDescription,
    sink: OperatorId,
) -> Option<StateOrigin> {
    let wanted = new.published.get(&sink)?;

    old.published.iter().filter(|(_, table)| table.rows == wanted.rows).find_map(|(id, table)| {
        let find_column = |column| table.columns.iter().position(|stored| stored == column);
        let kept = wanted.columns.iter().map(find_column).collect::<Option<_>>()?;
        let written = table.columns.iter().map(|(_, ty)| ty.clone()).collect();

        Some(StateOrigin {
            inheritance: StateInheritance { old: *id, new: sink, ..StateInheritance::default() },
            projections: vec![RowProjection { written, kept }],
            key_order: Vec::new(),
        })
    })
}

/// Whether a source had read all of its input at the checkpoint.
pub(super) fn has_finished(source: &OperatorState) -> bool {
    source.subtasks.iter().all(|subtask| subtask.contents.is_some())
}

/// Whether the edge enters a regular join whose other input is unbounded.
fn meets_stream(plan: &Plan, operator: &PlanOperator, edge: &PlanEdge) -> bool {
    matches!(&operator.kind, OperatorKind::Join(join) if join.interval.is_none())
        && plan.inputs_of(operator.id).any(|other| other.input != edge.input && !plan.is_bounded(other.from))
}

fn needs_all_rows(operator: &PlanOperator, edge: &PlanEdge) -> bool {
    match &operator.kind {
        // The source of a site's copy sends all of it at each start.
        OperatorKind::TemporalJoin(join) => edge.input == 1 && !join.copied,
        OperatorKind::Sort(_) => true,
        kind => kind.published_stream().is_some(),
    }
}

/// Whether a source without a position delivers the rows that the job has read before.
pub fn is_replayable(connector: &SourceConnector) -> bool {
    match connector {
        SourceConnector::Filesystem(_) | SourceConnector::Datagen(_) | SourceConnector::Nexmark(_) => true,
        SourceConnector::Kafka(kafka) => !matches!(kafka.startup, KafkaStartupMode::Latest | KafkaStartupMode::Group),
        SourceConnector::Described(source) => {
            source.bounded || matches!(source.connector.name.as_str(), "postgres" | "jdbc")
        }
        SourceConnector::Mqtt(_) | SourceConnector::Bridge(_) => false,
    }
}

/// The edges downstream of an operator that branch off the `needed` ones.
fn list_other_edges<'a>(plan: &'a Plan, from: OperatorId, needed: &[&PlanEdge]) -> Vec<&'a PlanEdge> {
    let mut reached = vec![from];
    let mut others = Vec::new();
    for operator in &plan.operators {
        if reached.contains(&operator.id) && needed.iter().any(|edge| edge.from == operator.id) {
            for edge in plan.outputs_of(operator.id) {
                if needed.contains(&edge) { reached.push(edge.to) } else { others.push(edge) }
            }
        }
    }
    others
}

fn has_one_source(plan: &Plan, id: OperatorId) -> bool {
    plan.inputs_of(id).count() <= 1 && plan.inputs_of(id).all(|edge| has_one_source(plan, edge.from))
}

/// Whether the edge leads only to broadcast tables that keep the last row of each key.
fn absorbs_repeats(plan: &Plan, edge: &PlanEdge) -> bool {
    match plan.operator(edge.to).map(|operator| &operator.kind) {
        Some(OperatorKind::Calc(_)) => plan.outputs_of(edge.to).all(|edge| absorbs_repeats(plan, edge)),
        Some(OperatorKind::TemporalJoin(join)) => {
            edge.input == 1 && join.shared.as_ref().is_some_and(|key| !key.is_empty())
        }
        Some(kind @ OperatorKind::Sink(sink)) => kind.published_stream().is_some() && !sink.keys.is_empty(),
        _ => false,
    }
}
