//! Placement of the operators of a job that is divided among tiers.
//!
//! Tables declare their placement. An operator that handles one row at a time runs where its input is. One that
//! combines rows runs in the top tier, which receives the rows of all sites, unless its key determines the site
//! (`'site.key'`) or it feeds a table in an intermediate tier. Rows only move to higher tiers, and only insert-only rows
//! can move. The exception is the table of a broadcast join, which can be copied to lower tiers ([`broadcast`]).

pub mod bridge;
pub mod broadcast;
pub mod cut;
pub mod images;
pub mod intermediate;
pub mod placed;
pub mod residency;
pub mod row_time;
pub mod tiers;
pub mod uplink;

use super::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use crate::bind::bound::BoundInsert;
use crate::contract::options::PlanOptions;
use crate::logical::catalog::SqlCatalog;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::DataResidency;
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::plan::{
    ColumnOrigin, EdgeOutput, InputDistribution, InputRequirement, OperatorKind, OutputColumn, TimeDomain,
};
use std::collections::{BTreeMap, BTreeSet};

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

/// Everything in the SQL that restricts where operators run.
#[derive(Clone, Copy)]
pub struct PlacementInput<'a> {
    pub options: &'a PlanOptions,
    pub catalog: &'a SqlCatalog,
    /// The placement of the tables that operators read, write and look up.
    pub tables: &'a BTreeMap<NodeId, PlacementConstraint>,
    /// For each source, the columns whose values each belong to a single site (`'site.key'`).
    pub site_keys: &'a BTreeMap<NodeId, Vec<String>>,
    /// For each source, the columns that must stay in its tier.
    pub residency: &'a BTreeMap<NodeId, DataResidency>,
    /// The `'offline.max-hold'` of each source table.
    pub max_holds_ms: &'a BTreeMap<NodeId, u64>,
    /// The `'watermark.max-behind'` of each source table.
    pub max_behinds_ms: &'a BTreeMap<NodeId, u64>,
    /// The job's default tier, from `SET 'tier'`.
    pub job: Option<Tier>,
    /// `SET 'table.optimizer.merge-tier'`.
    pub merge_tier: Option<Tier>,
    /// Whether `'table.exec.sink.not-null-enforcer'` is set to `'DROP'`.
    pub drops_nulls: bool,
    pub inserts: &'a [BoundInsert],
    /// For each operator, the SQL position of the statement that it was created for.
    pub statements: &'a [SqlSpan],
}

/// Computes the placement of each operator. `tiers` is ordered from the lowest to the top tier. `limits` has
/// an entry for each operator, or is empty.
pub fn places(
    graph: &OperatorGraph,
    placement: &PlacementInput,
    tiers: &[Tier],
    limits: &[LevelLimit],
) -> Result<Vec<OperatorPlacement>, PlannerError> {
    let rules = PlacementSolver::run(graph, placement, tiers, Some(limits))?;
    rules.check_crossings()?;
    Ok(rules.places)
}

/// Like [`places`] without limits, but accepts tables that rows cannot reach.
pub fn unchecked_places(
    graph: &OperatorGraph,
    placement: &PlacementInput,
    tiers: &[Tier],
) -> Result<Vec<OperatorPlacement>, PlannerError> {
    Ok(PlacementSolver::run(graph, placement, tiers, None)?.places)
}

/// The operator outputs that feed `node`, looking through any Calc that only converts insert-only rows to a changelog.
/// Such a Calc runs in `node`'s tier, because changelogs cannot cross tiers.
pub fn feeds(graph: &OperatorGraph, node: &GraphNode) -> Vec<OutputPort> {
    node.streams().flat_map(|port| origins(graph, *port)).collect()
}

/// The port itself, or its inputs if it only converts them to a changelog.
pub fn origins(graph: &OperatorGraph, port: OutputPort) -> Vec<OutputPort> {
    if is_changelog_adapter(graph, port) { feeds(graph, &graph.nodes[port.node.0]) } else { vec![port] }
}

/// Whether the port is a Calc that only converts insert-only rows to a changelog.
pub fn is_changelog_adapter(graph: &OperatorGraph, port: OutputPort) -> bool {
    let node = &graph.nodes[port.node.0];
    let plain = |input: &OutputPort| !is_changelog(graph, *input) || is_changelog_adapter(graph, *input);
    is_changelog(graph, port) && matches!(node.kind, OperatorKind::Calc(_)) && node.inputs.iter().flatten().all(plain)
}

fn is_changelog(graph: &OperatorGraph, port: OutputPort) -> bool {
    port.output == EdgeOutput::Main && graph.nodes[port.node.0].changelog
}

struct PlacementSolver<'a> {
    graph: &'a OperatorGraph,
    placement: &'a PlacementInput<'a>,
    tiers: &'a [Tier],
    /// The placement of each operator visited so far.
    places: Vec<OperatorPlacement>,
    /// For each operator visited so far, the output columns whose value determines which site a row is from.
    site_columns: Vec<BTreeSet<usize>>,
}

impl<'a> PlacementSolver<'a> {
    /// Without `limits`, tables are placed as declared, even where their rows cannot reach them.
    fn run(
        graph: &'a OperatorGraph,
        placement: &'a PlacementInput<'a>,
        tiers: &'a [Tier],
        limits: Option<&[LevelLimit]>,
    ) -> Result<PlacementSolver<'a>, PlannerError> {
        let mut rules = PlacementSolver { graph, placement, tiers, places: Vec::new(), site_columns: Vec::new() };
        for (index, node) in graph.nodes.iter().enumerate() {
            let mut place = match (rules.place(index, node), limits) {
                (Err(_), None) => {
                    let declared = rules.declared(rules.table(index));
                    let fed = rules.meeting(node);
                    if matches!(node.kind, OperatorKind::Sink(_)) || declared.level >= fed.level {
                        declared
                    } else {
                        fed
                    }
                }
                (place, _) => place?,
            };

            if let Some(Some(level)) = limits.and_then(|limits| limits.get(index).copied())
                && place.level > level
                && rules.inputs(node).all(|(_, from)| from.level <= level)
            {
                place = OperatorPlacement { level, sites: SiteSelector::default() };
            }

            let columns = rules.site_columns(index, node)?;
            rules.places.push(place);
            rules.site_columns.push(columns);
        }
        Ok(rules)
    }

    fn table(&self, index: usize) -> Option<&'a PlacementConstraint> {
        self.placement.tables.get(&NodeId(index)).filter(|table| !table.is_any())
    }

    fn place(&self, index: usize, node: &GraphNode) -> Result<OperatorPlacement, PlannerError> {
        let table = self.table(index);
        let stays = match (&node.kind, table) {
            (OperatorKind::Source(_), _) => return Ok(self.declared(table)),
            (OperatorKind::Sink(sink), Some(_)) => return self.reached(self.declared(table), node, &sink.table),
            (OperatorKind::LookupJoin(join), Some(_)) => return self.reached(self.declared(table), node, &join.table),
            (OperatorKind::Sink(_), None) => {
                let job = self.declared(None);
                let fed = self.meeting(node);
                return Ok(if job.level > fed.level { job } else { fed });
            }
            (OperatorKind::TopN(first), _) if first.inserts && self.is_needed_at_sites(index, node) => {
                first.keys.iter().any(|key| self.input_columns(node, 0).contains(key))
            }
            (OperatorKind::GroupAggregate(group), _) if self.feeds_lowest_tier(index, node) => {
                group.keys.iter().any(|key| self.input_columns(node, 0).contains(key))
            }
            (OperatorKind::GroupAggregate(_) | OperatorKind::TopN(_), _) => false,
            (OperatorKind::Learn(learn), _) if learn.at_sites().is_some() => true,
            (kind, _) if kind.joins_copy() => true,
            (OperatorKind::Join(_), _) if self.updates_higher_tier(index, node) => false,
            (kind, _) => match kind.about().facts().inputs.as_slice() {
                [InputRequirement { rows: InputDistribution::ByKey(keys), .. }] => {
                    let columns = self.input_columns(node, 0);
                    keys.iter().any(|key| columns.contains(key))
                }
                [_, _] => {
                    let left = self.input_columns(node, 0);
                    let right = self.input_columns(node, 1);
                    kind.pairs().iter().any(|(l, r)| left.contains(l) && right.contains(r))
                }
                _ => true,
            },
        };
        Ok(if stays { self.meeting(node) } else { self.top() })
    }

    /// Whether a deduplication reads images or tracks, or feeds a table in the tier of its input. Any other one stays in the
    /// top tier, where jobs of earlier releases have its state.
    fn is_needed_at_sites(&self, index: usize, node: &GraphNode) -> bool {
        self.graph.follows_images_or_tracks(NodeId(index)) || self.feeds_lowest_tier(index, node)
    }

    /// Whether an operator's input, and a table that it feeds, are in the lowest tier.
    fn feeds_lowest_tier(&self, index: usize, node: &GraphNode) -> bool {
        let level = self.meeting(node).level;
        let is_local_sink = |NodeId(at): &NodeId| {
            matches!(self.graph.nodes[*at].kind, OperatorKind::Sink(_))
                && self.table(*at).is_some_and(|it| self.declared(Some(it)).level == level)
        };

        level == 0 && self.graph.list_downstream([NodeId(index)]).iter().any(is_local_sink)
    }

    /// Whether an operator's updates would have to leave the tier of its input, which they cannot.
    fn updates_higher_tier(&self, index: usize, node: &GraphNode) -> bool {
        let level = self.meeting(node).level;
        let downstream = self.graph.list_downstream([NodeId(index)]);

        downstream.iter().all(|NodeId(at)| match &self.graph.nodes[*at] {
            GraphNode { kind: OperatorKind::Sink(_), .. } => self.declared(self.table(*at)).level > level,
            other => other.changelog,
        })
    }

    fn top(&self) -> OperatorPlacement {
        OperatorPlacement { level: self.tiers.len() - 1, sites: SiteSelector::default() }
    }

    /// The tier and sites that a table or `SET 'tier'` declares. If the job has no site in that tier, the top tier is
    /// used instead.
    fn declared(&self, table: Option<&PlacementConstraint>) -> OperatorPlacement {
        let tier = table.and_then(|table| table.tier).or(self.placement.job);
        match self.tiers.iter().position(|known| Some(*known) == tier).filter(|level| *level + 1 < self.tiers.len()) {
            Some(level) => {
                OperatorPlacement { level, sites: table.map(|table| table.selector.clone()).unwrap_or_default() }
            }
            None => self.top(),
        }
    }

    fn inputs(&self, node: &GraphNode) -> impl Iterator<Item = (OutputPort, &OperatorPlacement)> {
        feeds(self.graph, node).into_iter().map(|port| (port, &self.places[port.node.0]))
    }

    /// The tier and sites that all inputs of an operator share, or the top tier if they differ.
    fn meeting(&self, node: &GraphNode) -> OperatorPlacement {
        let mut inputs = self.inputs(node).map(|(_, place)| place);
        let first = inputs.next();
        first.filter(|first| inputs.all(|place| place == *first)).cloned().unwrap_or_else(|| self.top())
    }

    /// The placement of a sink or lookup table. It must not be in a lower tier than its input, or at other sites. A
    /// table that names no sites is placed at the sites of its input.
    fn reached(
        &self,
        mut at: OperatorPlacement,
        node: &GraphNode,
        table: &str,
    ) -> Result<OperatorPlacement, PlannerError> {
        if let Some((port, _)) = self.inputs(node).find(|(_, from)| from.level > at.level) {
            return Err(self.below(&at, table, port));
        }
        if at == self.top() {
            return Ok(at);
        }

        if at.sites.is_empty()
            && let Some((_, near)) = self.inputs(node).find(|(_, from)| from.level == at.level)
        {
            at = near.clone();
        }

        let fits = |from: &OperatorPlacement| from.sites == at.sites || from.level < at.level && at.sites.is_empty();
        match self.inputs(node).find(|(_, from)| !fits(from)) {
            None => Ok(at),
            Some((_, from)) => {
                let sites = |place: &OperatorPlacement| {
                    if place.sites.is_empty() { "all sites".to_string() } else { format!("sites {}", place.sites) }
                };
                let message = format!(
                    "table `{table}` is at {} of tier {}, but receives rows from {}: rows cannot be sent to \
                     other sites",
                    sites(&at),
                    self.tiers[at.level],
                    sites(from)
                );

                let hint =
                    "accepted: the same 'site.selector' as the source table, or one sink table for each selector";
                Err(PlannerError::new(message, self.place_of(table, "site.selector")).hint(hint))
            }
        }
    }

    fn below(&self, at: &OperatorPlacement, table: &str, port: OutputPort) -> PlannerError {
        // Find the upstream operator that forced the rows into the higher tier.
        let mut node = port.node;
        while let Some((next, _)) = self.inputs(&self.graph.nodes[node.0]).next()
            && self.inputs(&self.graph.nodes[node.0]).all(|(_, from)| *from == self.places[node.0])
        {
            node = next.node;
        }

        let here = self.tiers[at.level];
        let above = self.tiers[self.places[node.0].level];
        let key = "or 'site.key' = 'column' in the source table, when each value of a column of the GROUP BY or of the \
         join belongs to one site";
        let copy = "or JOIN … FOR SYSTEM_TIME AS OF a column AS PROCTIME(), which copies the joined table to the sites; a \
                    PostgreSQL table needs 'scan.mode' = 'snapshot' for that";

        let (what, more) = match &self.graph.nodes[node.0].kind {
            OperatorKind::LookupJoin(join) => (format!("table `{}` is looked up", join.table), copy),
            OperatorKind::TemporalJoin(join) if join.shared.is_none() => ("the join over all sites runs".into(), copy),
            OperatorKind::Source(source) => (format!("table `{}` is", source.table), ""),
            OperatorKind::GroupAggregate(_) => ("a GROUP BY without a window runs".into(), key),
            OperatorKind::TopN(_) => ("a ROW_NUMBER over all sites runs".into(), ""),
            kind if kind.has_state() => {
                let name = kind.about().facts().sql.split_once(' ').map_or("query", |(_, name)| name);
                (format!("the {name} over all sites runs"), key)
            }
            _ => ("rows from several sites or tiers are combined".into(), ""),
        };

        let message = format!(
            "table `{table}` is at tier {here}, and {what} at tier {above}: rows cannot be sent to a lower tier"
        );
        let hint = format!("accepted: a table at tier {above}{}{more}", if more.is_empty() { "" } else { ", " });
        PlannerError::new(message, self.place_of(table, "tier")).hint(hint)
    }

    /// The SQL position of a table's option, or else of the table.
    fn place_of(&self, table: &str, option: &str) -> SqlSpan {
        self.placement.catalog.tables.get(table).map_or(SqlSpan::UNKNOWN, |table| table.place_of(option))
    }

    /// The columns of an operator's input whose value determines which site a row is from. After a UNION, that must
    /// hold in every branch.
    fn input_columns(&self, node: &GraphNode, input: usize) -> BTreeSet<usize> {
        let columns = node.inputs[input].iter().map(|port| match port.output {
            EdgeOutput::Main => self.site_columns[port.node.0].clone(),
            EdgeOutput::Late | EdgeOutput::Errors => BTreeSet::new(),
        });
        columns.reduce(|all, columns| &all & &columns).unwrap_or_default()
    }

    fn site_columns(&self, index: usize, node: &GraphNode) -> Result<BTreeSet<usize>, PlannerError> {
        if let OperatorKind::Source(_) = node.kind {
            let keys = self.placement.site_keys.get(&NodeId(index)).into_iter().flatten();
            return Ok(keys.filter_map(|key| node.schema.index_of(key)).collect());
        }
        let inputs: Vec<_> = (0..node.inputs.len()).map(|input| self.input_columns(node, input)).collect();
        // A column on the nullable side of an outer join does not identify a row's site, because NULL can occur at every site.
        let kept = |(at, column): (usize, OutputColumn)| match column.origin {
            ColumnOrigin::Input(input, from) if inputs[input].contains(&from) => Some(at),
            _ => None,
        };
        Ok(self.graph.columns(node)?.into_iter().enumerate().filter_map(kept).collect())
    }

    /// Checks rows that cross tiers: they must be insert-only, and must not feed processing-time windows, since they
    /// may arrive a day late.
    fn check_crossings(&self) -> Result<(), PlannerError> {
        // For each operator, whether its rows have come from another tier.
        let mut travelled: Vec<bool> = Vec::with_capacity(self.places.len());
        for (index, node) in self.graph.nodes.iter().enumerate() {
            let place = &self.places[index];
            if let Some((port, _)) =
                self.inputs(node).find(|(port, from)| *from != place && is_changelog(self.graph, *port))
            {
                return Err(self.updates_cross(port, place));
            }

            travelled.push(self.inputs(node).any(|(port, from)| from != place || travelled[port.node.0]));
            if travelled[index] && node.kind.about().facts().time == Some(TimeDomain::Processing) {
                let message = format!(
                    "a window on processing time runs at tier {}, and its rows come from sites: all rows \
                     that a site has buffered while its link was down would fall into one window",
                    self.tiers[place.level]
                );
                let hint = "accepted: a window over the column of a WATERMARK; or 'site.key' = 'column' in the source \
                 table, when each value of a column of the GROUP BY belongs to one site";
                return Err(PlannerError::new(message, self.placement.statements[index]).hint(hint));
            }
        }
        Ok(())
    }

    fn updates_cross(&self, port: OutputPort, to: &OperatorPlacement) -> PlannerError {
        let from = self.tiers[self.places[port.node.0].level];
        let to = self.tiers[to.level];
        // Find the changelog source that the updates come from, to name it in the error.
        let mut node = port.node;
        while let Some(input) =
            self.graph.nodes[node.0].inputs.iter().flatten().find(|input| is_changelog(self.graph, **input))
        {
            node = input.node;
        }

        let (table, span) = match &self.graph.nodes[node.0].kind {
            OperatorKind::Source(source) => {
                (format!("table `{}`", source.table), self.place_of(&source.table, "format"))
            }
            _ => ("a query".into(), self.placement.statements[node.0]),
        };

        let message = format!(
            "{table} updates rows, but only final (insert-only) rows can be sent from tier {from} to tier {to}"
        );
        let hint = format!("accepted: write the results to a table at tier {from}, or read from a table at tier {to}");
        PlannerError::new(message, span).hint(hint)
    }
}
