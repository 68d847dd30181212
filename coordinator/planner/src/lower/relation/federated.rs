//! Splits a federated `ML_LEARN` into its half at the sites, and its half in the top tier.

use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::SinkConnector;
use ef_proto::plan::{Federation, Learn, OperatorKind, Sink};

/// Adds a branch that learns from `rows`. It ends in a sink that gets no rows, whose name identifies the bridge between the
/// halves.
pub fn add_learner(graph: &mut OperatorGraph, learn: Learn, rows: Vec<OutputPort>, site: &str) {
    let half = |merges, site: &str| learn.federation.clone().map(|it| Federation { merges, site: site.into(), ..it });
    let sums = Learn { federation: half(false, site), ..learn.clone() };
    let merge = Learn { federation: half(true, ""), args: vec![], label: None, ..learn.clone() };
    let table = format!("model {}", learn.model.name);
    let sink = Sink { table, connector: SinkConnector::Blackhole, format: None, changelog: false, keys: vec![] };
    let branch = [OperatorKind::Learn(sums), OperatorKind::Learn(merge), OperatorKind::Sink(sink)];
    branch.into_iter().fold(rows, |ports, kind| vec![graph.add(kind, vec![ports], Federation::summary(), false)]);
}
