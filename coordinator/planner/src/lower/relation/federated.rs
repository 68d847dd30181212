//! Splits a federated `ML_LEARN` into its half at the sites, and its half in the top tier.

use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::SinkConnector;
use ef_proto::plan::{Federation, Learn, OperatorKind, Sink};

/// Adds a branch that learns from `rows`. It ends in a sink that gets no rows, whose name identifies the bridge between
/// the halves.
pub fn add_federated_learner(graph: &mut OperatorGraph, learn: Learn, rows: Vec<OutputPort>, site: &str) {
    let site_half = Learn {
        federation: learn.federation.clone().map(|federation| Federation {
            merges: false,
            site: site.into(),
            ..federation
        }),
        ..learn.clone()
    };
    let merging_half = Learn {
        federation: learn.federation.clone().map(|federation| Federation {
            merges: true,
            site: String::new(),
            ..federation
        }),
        args: vec![],
        label: None,
        ..learn.clone()
    };

    let table = format!("model {}", learn.model.name);
    let sink = Sink { table, connector: SinkConnector::Blackhole, format: None, changelog: false, keys: vec![] };

    let mut ports = rows;
    for kind in [OperatorKind::Learn(site_half), OperatorKind::Learn(merging_half), OperatorKind::Sink(sink)] {
        ports = vec![graph.get_or_add_node(kind, vec![ports], Federation::summary(), false)];
    }
}
