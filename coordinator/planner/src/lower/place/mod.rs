//! Placement of the operators of a job that is divided among tiers.
//!
//! Tables declare their placement. An operator that handles one row at a time runs where its input is. One that
//! combines rows runs in the top tier, which receives the rows of all sites, unless its key determines the site
//! (`'site.key'`) or it feeds a table in an intermediate tier. Rows only move to higher tiers, and only insert-only
//! rows can move. The exception is the table of a broadcast join, which can be copied to lower tiers ([`broadcast`]).
//!
//! *Tiers* are the layers of a deployment, from devices (the lowest) to the cloud. A *site* is one location in a tier,
//! such as one gateway. The *top tier* is the one that the job was submitted to.

pub mod bridge;
pub mod broadcast;
pub mod cut;
pub mod images;
pub mod intermediate;
mod part_builder;
pub mod placed;
pub mod residency;
mod restrictions;
pub mod row_time;
mod solver;
pub mod tiers;
pub mod uplink;
pub mod withheld;

use super::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, phases};
use crate::bind::bound::BoundInsert;
use crate::contract::options::{JobPartSpec, PlanOptions};
use crate::logical::catalog::SqlCatalog;
use crate::text::error::SqlSpan;
use ef_proto::connector::DataResidency;
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::plan::{EdgeOutput, OperatorKind};
use std::collections::BTreeMap;

/// The inputs of a broadcast join, as indices into [`GraphNode::inputs`].
const STREAM_INPUT: usize = 0;
const TABLE_INPUT: usize = 1;

/// Where an operator runs: a tier, and a selection of its sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorPlacement {
    /// The tier's index among the job's tiers, starting with the lowest.
    pub level: usize,
    /// The selected sites; empty means all sites of the tier. Always empty for the top tier.
    pub sites: SiteSelector,
}

/// The level that a copy of an operator must not exceed. None: it is placed by the usual rules.
pub type LevelLimit = Option<usize>;

/// A job of which sites run parts, with the placement of each operator.
pub struct DividedJob<'a> {
    placements: &'a [OperatorPlacement],
    spec: &'a JobPartSpec,
}

impl DividedJob<'_> {
    /// The sending and the receiving tier, if the edge from `port` to the operator `reader` leaves a site.
    fn find_tier_crossing(&self, port: OutputPort, reader: usize) -> Option<(Tier, Tier)> {
        let from = &self.placements[port.node.0];
        let to = &self.placements[reader];
        (from != to).then(|| (self.spec.tiers[from.level], self.spec.tiers[to.level]))
    }

    /// Whether sites send partial results to this operator, instead of their rows.
    fn is_pre_aggregated_at_sites(&self, node: &GraphNode) -> bool {
        let OperatorKind::WindowAggregate(window) = &node.kind else { return false };
        let sends_partial_results = self.spec.slices;
        sends_partial_results && phases::can_run_in_two_phases(window)
    }
}

/// Everything in the SQL that restricts where operators run.
#[derive(Clone, Copy)]
pub struct PlacementRules<'a> {
    pub options: &'a PlanOptions,
    pub catalog: &'a SqlCatalog,
    /// The placement of the tables that operators read, write and look up.
    pub tables: &'a BTreeMap<NodeId, PlacementConstraint>,
    /// For each source, the columns whose values each belong to a single site (`'site.key'`).
    pub site_keys: &'a BTreeMap<NodeId, Vec<String>>,
    /// For each source and lookup join, the columns that must stay in its tier.
    pub residency: &'a BTreeMap<NodeId, DataResidency>,
    /// The `'offline.max-hold'` of each source table.
    pub max_holds_ms: &'a BTreeMap<NodeId, u64>,
    /// The `'watermark.max-behind'` of each source table.
    pub max_behinds_ms: &'a BTreeMap<NodeId, u64>,
    /// The job's default tier, from `SET 'tier'`.
    pub job_tier: Option<Tier>,
    /// `SET 'table.optimizer.merge-tier'`.
    pub merge_tier: Option<Tier>,
    /// Whether `'table.exec.sink.not-null-enforcer'` is set to `'DROP'`.
    pub drops_nulls: bool,
    pub inserts: &'a [BoundInsert],
    /// For each operator, the SQL position of the statement that it was created for.
    pub statement_spans: &'a [SqlSpan],
}

/// The operator outputs that feed `node`, looking through any Calc that only converts insert-only rows to a changelog.
/// Such a Calc runs in `node`'s tier, because changelogs cannot cross tiers.
pub fn list_feeding_ports(graph: &OperatorGraph, node: &GraphNode) -> Vec<OutputPort> {
    node.stream_inputs().flat_map(|port| skip_changelog_adapters(graph, *port)).collect()
}

/// The port itself, or its inputs if it only converts them to a changelog.
pub fn skip_changelog_adapters(graph: &OperatorGraph, port: OutputPort) -> Vec<OutputPort> {
    if is_changelog_adapter(graph, port) { list_feeding_ports(graph, &graph.nodes[port.node.0]) } else { vec![port] }
}

/// Whether the port is a Calc that only converts insert-only rows to a changelog.
pub fn is_changelog_adapter(graph: &OperatorGraph, port: OutputPort) -> bool {
    let node = &graph.nodes[port.node.0];
    is_changelog(graph, port)
        && matches!(node.kind, OperatorKind::Calc(_))
        && node.inputs.iter().flatten().all(|input| !is_changelog(graph, *input) || is_changelog_adapter(graph, *input))
}

fn is_changelog(graph: &OperatorGraph, port: OutputPort) -> bool {
    port.output == EdgeOutput::Main && graph.nodes[port.node.0].changelog
}

/// None if the placements differ, or if there is none.
fn find_common_placement<'a>(
    mut placements: impl Iterator<Item = &'a OperatorPlacement>,
) -> Option<&'a OperatorPlacement> {
    let first = placements.next()?;
    placements.all(|placement| placement == first).then_some(first)
}
