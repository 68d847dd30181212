//! The metrics about the cluster's coordinators, which every coordinator exports from its own point of view.

use super::MetricsWriter;
use crate::group_summary::{GroupSummary, LEARNER, LeaderRoute, READY};

pub fn render_group(group: &GroupSummary) -> String {
    let mut page = MetricsWriter::default();
    let listing = &group.listing;
    let voters = listing.coordinators.iter().filter(|it| it.role != LEARNER).count();
    let mut gauge =
        |name: &str, help, value: u64| page.one(&format!("edgeflow_coordinator_{name}"), "gauge", help, value);
    gauge("is_leader", "Whether this coordinator is the leader.", (group.route == LeaderRoute::Here).into());
    gauge("has_leader", "Whether this coordinator knows a leader.", (group.route != LeaderRoute::Unknown).into());
    gauge("voters", "Coordinators that vote.", voters as u64);
    gauge(
        "tolerated_failures",
        "How many more coordinators may fail before the majority is lost.",
        listing.tolerated_failures.into(),
    );

    gauge(
        "metadata_copy_failing",
        "Whether the metadata cannot be copied to the state store.",
        group.copy_failure.is_some().into(),
    );

    page.family(
        "edgeflow_coordinator_peer_ready",
        "gauge",
        "Whether a coordinator answers this one and has caught up.",
    );

    for peer in &listing.coordinators {
        page.sample("edgeflow_coordinator_peer_ready", &[("coordinator", &peer.name)], u64::from(peer.state == READY));
    }
    page.text
}
