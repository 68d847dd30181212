//! Adds the operators of a *federated* `ML_LEARN`, which trains a model without collecting the rows. One half runs at
//! each edge site, and sends only summaries of its rows. The other half runs in the top tier, and merges them into a
//! model.

use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::SinkConnector;
use ef_proto::plan::{Federation, Learn, OperatorKind, Sink};

/// Adds the chain `rows` → site half → merging half → sink. The sink gets no rows. It exists because a stream between
/// tiers, like the one between the halves, is named after the sink that it leads to.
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
        ports = vec![graph.get_or_add_insert_only_node(kind, vec![ports], Federation::summary())];
    }
}
