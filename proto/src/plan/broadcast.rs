//! Finds the operators of a plan that publish a broadcast table to sites, or that keep a site's copy of one.

use super::{EdgeOutput, OperatorKind, Plan, PlanOperator, Sink, Source};
use crate::connector::{BROADCAST, SinkConnector, SourceConnector};
use crate::features::Feature;
use crate::ids::OperatorId;

impl OperatorKind {
    /// The name of the stream, if this is the sink that publishes a broadcast table.
    pub fn published_stream(&self) -> Option<&str> {
        match self {
            OperatorKind::Sink(Sink { connector: SinkConnector::Described(sink), .. })
                if Feature::Site.is_built() && sink.connector.name == BROADCAST =>
            {
                Some(&sink.connector.identity)
            }
            _ => None,
        }
    }

    /// The table's name, if this is the source that keeps a site's copy of a broadcast table.
    pub fn copied_table(&self) -> Option<&str> {
        match self {
            OperatorKind::Source(Source { table, connector: SourceConnector::Described(source), .. })
                if Feature::Site.is_built() && source.connector.name == BROADCAST =>
            {
                Some(table)
            }
            _ => None,
        }
    }

    /// Whether this is a join with a site's copy of a broadcast table.
    pub fn joins_copy(&self) -> bool {
        Feature::Site.is_built() && matches!(self, OperatorKind::TemporalJoin(join) if join.copied)
    }
}

impl Plan {
    /// The operators that the rows of an operator reach, without side outputs.
    pub fn downstream(&self, id: OperatorId) -> Vec<&PlanOperator> {
        let mut found: Vec<&PlanOperator> = Vec::new();
        // Operators are in topological order.
        for op in &self.operators {
            let is_reached = |from: OperatorId| from == id || found.iter().any(|known| known.id == from);
            if self.inputs_of(op.id).any(|edge| edge.output == EdgeOutput::Main && is_reached(edge.from)) {
                found.push(op);
            }
        }
        found
    }

    /// The sources whose rows reach an operator.
    pub fn list_sources_of(&self, id: OperatorId) -> impl Iterator<Item = (OperatorId, &Source)> {
        self.operators.iter().filter_map(move |op| match &op.kind {
            OperatorKind::Source(source) if self.downstream(op.id).iter().any(|next| next.id == id) => {
                Some((op.id, source))
            }
            _ => None,
        })
    }

    /// Whether an operator's rows reach a broadcast table.
    pub fn feeds_broadcast(&self, id: OperatorId) -> bool {
        Feature::Site.is_built() && self.downstream(id).iter().any(|op| op.kind.published_stream().is_some())
    }

    /// Whether an operator's rows reach broadcast tables and no other sink.
    pub fn feeds_only_broadcasts(&self, id: OperatorId) -> bool {
        let is_other =
            |op: &&PlanOperator| matches!(op.kind, OperatorKind::Sink(_)) && op.kind.published_stream().is_none();
        self.feeds_broadcast(id) && !self.downstream(id).iter().any(is_other)
    }

    /// The sources that keep the copies with which a source's rows are joined.
    pub fn copies_joined_by(&self, source: &PlanOperator) -> Vec<OperatorId> {
        if !Feature::Site.is_built() || source.kind.copied_table().is_some() {
            return Vec::new();
        }
        let joins = self.downstream(source.id).into_iter().filter(|op| op.kind.joins_copy());
        joins.flat_map(|join| self.inputs_of(join.id)).filter(|edge| edge.input == 1).map(|edge| edge.from).collect()
    }
}
