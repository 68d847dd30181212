//! Chooses the tier and the sites of each operator, and rejects a job whose rows cannot reach their tables. A job can
//! be divided among *tiers*, from devices up to the cloud; a *site* is one location in a tier. A *level* is the index
//! of a tier, with 0 for the lowest.
//!
//! Tables declare their placement, and rows only move to higher tiers. An operator that handles single rows runs where
//! its input is. One that combines rows runs in the top tier, unless one of its keys is a *site key*: a column whose
//! values each occur at only one site. Operators are visited in the graph's order, so their inputs are already placed.

use super::{LevelLimit, OperatorPlacement, PlacementRules, find_common_placement, is_changelog, list_feeding_ports};
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::plan::{ColumnOrigin, EdgeOutput, InputDistribution, InputRequirement, OperatorKind, TimeDomain};
use std::collections::BTreeSet;

/// Computes the placement of each operator. `tiers` is ordered from the lowest to the top tier. `limits` has the
/// highest allowed level of each operator, or is empty.
pub fn place_operators(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    tiers: &[Tier],
    limits: &[LevelLimit],
) -> Result<Vec<OperatorPlacement>, PlannerError> {
    let solver = PlacementSolver::solve(graph, rules, tiers, limits, UnreachableTables::Reject)?;
    solver.check_tier_crossings()?;
    Ok(solver.placements)
}

/// Like [`place_operators`] without limits, but accepts tables that rows cannot reach.
pub fn place_operators_unchecked(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    tiers: &[Tier],
) -> Result<Vec<OperatorPlacement>, PlannerError> {
    Ok(PlacementSolver::solve(graph, rules, tiers, &[], UnreachableTables::Accept)?.placements)
}

fn format_sites(sites: &SiteSelector) -> String {
    if sites.is_empty() { "all sites".to_string() } else { format!("sites {sites}") }
}

/// How to treat a table that is declared where its rows cannot reach it.
enum UnreachableTables {
    Reject,
    Accept,
}

struct PlacementSolver<'a> {
    graph: &'a OperatorGraph,
    rules: &'a PlacementRules<'a>,
    tiers: &'a [Tier],
    /// The placement of each operator visited so far.
    placements: Vec<OperatorPlacement>,
    /// For each operator visited so far, the output columns whose value determines which site a row is from.
    site_columns: Vec<BTreeSet<usize>>,
}

impl<'a> PlacementSolver<'a> {
    fn solve(
        graph: &'a OperatorGraph,
        rules: &'a PlacementRules<'a>,
        tiers: &'a [Tier],
        limits: &[LevelLimit],
        unreachable_tables: UnreachableTables,
    ) -> Result<PlacementSolver<'a>, PlannerError> {
        let mut solver = PlacementSolver { graph, rules, tiers, placements: Vec::new(), site_columns: Vec::new() };
        let accepts_unreachable_tables = matches!(unreachable_tables, UnreachableTables::Accept);

        for (index, node) in graph.nodes.iter().enumerate() {
            let mut placement = match solver.place_operator(index, node) {
                Ok(placement) => placement,
                Err(_) if accepts_unreachable_tables => solver.place_unreachable_table(index, node),
                Err(error) => return Err(error),
            };

            // Move the operator down to its limit, provided that no input is higher than that.
            if let Some(level) = limits.get(index).copied().flatten()
                && placement.level > level
                && solver.input_placements(node).all(|(_, input)| input.level <= level)
            {
                placement = OperatorPlacement { level, sites: SiteSelector::default() };
            }

            let site_columns = solver.derive_site_key_columns(index, node)?;
            solver.placements.push(placement);
            solver.site_columns.push(site_columns);
        }
        Ok(solver)
    }

    /// A sink stays where its table is declared, but a lookup runs no lower than its input.
    fn place_unreachable_table(&self, index: usize, node: &GraphNode) -> OperatorPlacement {
        let declared = self.declared_placement(self.table_constraint(index));
        let input = self.common_input_placement(node);
        if matches!(node.kind, OperatorKind::Sink(_)) || declared.level >= input.level { declared } else { input }
    }

    fn table_constraint(&self, index: usize) -> Option<&'a PlacementConstraint> {
        self.rules.tables.get(&NodeId(index)).filter(|table| !table.is_any())
    }

    fn place_operator(&self, index: usize, node: &GraphNode) -> Result<OperatorPlacement, PlannerError> {
        let table = self.table_constraint(index);

        match (&node.kind, table) {
            (OperatorKind::Source(_), _) => Ok(self.declared_placement(table)),
            (OperatorKind::Sink(sink), Some(_)) => {
                self.place_sink_or_lookup(self.declared_placement(table), node, &sink.table)
            }
            (OperatorKind::LookupJoin(join), Some(_)) => {
                self.place_sink_or_lookup(self.declared_placement(table), node, &join.table)
            }
            (OperatorKind::Sink(_), None) => {
                let job_default = self.declared_placement(None);
                let input = self.common_input_placement(node);
                Ok(if job_default.level > input.level { job_default } else { input })
            }
            _ if self.runs_where_its_input_is(index, node) => Ok(self.common_input_placement(node)),
            _ => Ok(self.top_tier_placement()),
        }
    }

    fn runs_where_its_input_is(&self, index: usize, node: &GraphNode) -> bool {
        match &node.kind {
            // Only a Top-N that never retracts (`inserts`), such as a first-row deduplication, can run at the sites.
            OperatorKind::TopN(top) => {
                top.inserts
                    && self.is_deduplication_needed_at_sites(index, node)
                    && self.keys_determine_site(node, &top.keys)
            }
            OperatorKind::GroupAggregate(group) => {
                self.feeds_lowest_tier(index, node) && self.keys_determine_site(node, &group.keys)
            }
            // The sites' half of a federated learner, and a join with a site's own copy of a broadcast table.
            OperatorKind::Learn(learn) if learn.at_sites().is_some() => true,
            kind if kind.joins_copy() => true,
            OperatorKind::Join(_) if self.sends_updates_to_higher_tier(index, node) => false,

            kind => match kind.about().facts().inputs.as_slice() {
                [InputRequirement { rows: InputDistribution::ByKey(keys), .. }] => self.keys_determine_site(node, keys),
                // A join can run at the sites if it compares the site keys of both inputs.
                [_left, _right] => self.joins_on_site_keys(node),
                _ => true,
            },
        }
    }

    fn keys_determine_site(&self, node: &GraphNode, keys: &[usize]) -> bool {
        let site_columns = self.input_site_key_columns(node, 0);
        keys.iter().any(|key| site_columns.contains(key))
    }

    fn joins_on_site_keys(&self, node: &GraphNode) -> bool {
        let left_columns = self.input_site_key_columns(node, 0);
        let right_columns = self.input_site_key_columns(node, 1);
        let join_keys = node.kind.pairs();
        join_keys.iter().any(|(left, right)| left_columns.contains(left) && right_columns.contains(right))
    }

    /// Whether a deduplication reads images or tracked objects, or feeds a table in the tier of its input. Any other
    /// one stays in the top tier, where jobs of earlier releases have its state.
    fn is_deduplication_needed_at_sites(&self, index: usize, node: &GraphNode) -> bool {
        self.graph.is_downstream_of_images_or_tracks(NodeId(index)) || self.feeds_lowest_tier(index, node)
    }

    /// Whether an operator's input, and a table that it feeds, are in the lowest tier.
    fn feeds_lowest_tier(&self, index: usize, node: &GraphNode) -> bool {
        if self.common_input_placement(node).level != 0 {
            return false;
        }

        self.graph.list_downstream([NodeId(index)]).into_iter().any(|NodeId(reader)| {
            matches!(self.graph.nodes[reader].kind, OperatorKind::Sink(_))
                && self.table_constraint(reader).is_some_and(|table| self.declared_placement(Some(table)).level == 0)
        })
    }

    /// Whether an operator's updates would have to leave the tier of its input, which they cannot.
    fn sends_updates_to_higher_tier(&self, index: usize, node: &GraphNode) -> bool {
        let level = self.common_input_placement(node).level;
        let downstream = self.graph.list_downstream([NodeId(index)]);

        downstream.iter().all(|NodeId(reader)| match &self.graph.nodes[*reader] {
            GraphNode { kind: OperatorKind::Sink(_), .. } => {
                self.declared_placement(self.table_constraint(*reader)).level > level
            }
            other => other.changelog,
        })
    }

    fn top_tier_placement(&self) -> OperatorPlacement {
        OperatorPlacement { level: self.tiers.len() - 1, sites: SiteSelector::default() }
    }

    /// The tier and sites that a table or `SET 'tier'` declares. If the job has no site in that tier, the top tier is
    /// used instead.
    fn declared_placement(&self, table: Option<&PlacementConstraint>) -> OperatorPlacement {
        let tier = table.and_then(|table| table.tier).or(self.rules.job_tier);
        let tiers_below_top = &self.tiers[..self.tiers.len() - 1];
        match tiers_below_top.iter().position(|known| Some(*known) == tier) {
            Some(level) => {
                OperatorPlacement { level, sites: table.map(|table| table.selector.clone()).unwrap_or_default() }
            }
            None => self.top_tier_placement(),
        }
    }

    fn input_placements(&self, node: &GraphNode) -> impl Iterator<Item = (OutputPort, &OperatorPlacement)> {
        list_feeding_ports(self.graph, node).into_iter().map(|port| (port, &self.placements[port.node.0]))
    }

    /// The tier and sites that all inputs of an operator share, or the top tier if they differ.
    fn common_input_placement(&self, node: &GraphNode) -> OperatorPlacement {
        let inputs = self.input_placements(node).map(|(_, placement)| placement);
        find_common_placement(inputs).cloned().unwrap_or_else(|| self.top_tier_placement())
    }

    /// The placement of a sink or lookup table. It must not be in a lower tier than its input, or at other sites. A
    /// table that names no sites is placed at the sites of its input.
    fn place_sink_or_lookup(
        &self,
        mut declared: OperatorPlacement,
        node: &GraphNode,
        table: &str,
    ) -> Result<OperatorPlacement, PlannerError> {
        if let Some((port, _)) = self.input_placements(node).find(|(_, input)| input.level > declared.level) {
            return Err(self.table_below_input_error(&declared, table, port));
        }
        if declared == self.top_tier_placement() {
            return Ok(declared);
        }

        if declared.sites.is_empty()
            && let Some((_, input)) = self.input_placements(node).find(|(_, input)| input.level == declared.level)
        {
            declared = input.clone();
        }

        for (_, input) in self.input_placements(node) {
            let reaches_table =
                input.sites == declared.sites || (input.level < declared.level && declared.sites.is_empty());
            if !reaches_table {
                return Err(self.table_at_other_sites_error(&declared, table, input));
            }
        }
        Ok(declared)
    }

    fn table_at_other_sites_error(
        &self,
        declared: &OperatorPlacement,
        table: &str,
        input: &OperatorPlacement,
    ) -> PlannerError {
        let message = format!(
            "table `{table}` is at {} of tier {}, but receives rows from {}: rows cannot be sent to other sites",
            format_sites(&declared.sites),
            self.tiers[declared.level],
            format_sites(&input.sites)
        );

        let hint = "accepted: the same 'site.selector' as the source table, or one sink table for each selector";
        PlannerError::new(message, self.table_option_span(table, "site.selector")).hint(hint)
    }

    fn table_below_input_error(&self, declared: &OperatorPlacement, table: &str, port: OutputPort) -> PlannerError {
        let node = self.find_first_operator_in_tier(port.node);
        let lower = self.tiers[declared.level];
        let higher = self.tiers[self.placements[node.0].level];
        let key_hint = "or 'site.key' = 'column' in the source table, when each value of a column of the GROUP BY \
                        or of the join belongs to one site";
        let copy_hint = "or JOIN … FOR SYSTEM_TIME AS OF a column AS PROCTIME(), which copies the joined table to \
                         the sites; a PostgreSQL table needs 'scan.mode' = 'snapshot' for that";

        let (cause, alternative) = match &self.graph.nodes[node.0].kind {
            OperatorKind::LookupJoin(join) => (format!("table `{}` is looked up", join.table), copy_hint),
            OperatorKind::TemporalJoin(join) if join.shared.is_none() => {
                ("the join over all sites runs".into(), copy_hint)
            }
            OperatorKind::Source(source) => (format!("table `{}` is", source.table), ""),
            OperatorKind::GroupAggregate(_) => ("a GROUP BY without a window runs".into(), key_hint),
            OperatorKind::TopN(_) => ("a ROW_NUMBER over all sites runs".into(), ""),
            kind if kind.has_state() => {
                // Drop the article from a name such as "a join".
                let name = kind.about().facts().sql.split_once(' ').map_or("query", |(_, name)| name);
                (format!("the {name} over all sites runs"), key_hint)
            }
            _ => ("rows from several sites or tiers are combined".into(), ""),
        };

        let message = format!(
            "table `{table}` is at tier {lower}, and {cause} at tier {higher}: rows cannot be sent to a lower tier"
        );
        let hint = format!(
            "accepted: a table at tier {higher}{}{alternative}",
            if alternative.is_empty() { "" } else { ", " }
        );
        PlannerError::new(message, self.table_option_span(table, "tier")).hint(hint)
    }

    /// Walks upstream from `node` to the operator that forced the rows into its tier.
    fn find_first_operator_in_tier(&self, mut node: NodeId) -> NodeId {
        while let Some((next, _)) = self.input_placements(&self.graph.nodes[node.0]).next()
            && self.input_placements(&self.graph.nodes[node.0]).all(|(_, from)| *from == self.placements[node.0])
        {
            node = next.node;
        }
        node
    }

    /// The SQL position of a table's option, or else of the table.
    fn table_option_span(&self, table: &str, option: &str) -> SqlSpan {
        self.rules.catalog.tables.get(table).map_or(SqlSpan::UNKNOWN, |table| table.option_span(option))
    }

    /// The columns of an operator's input whose value determines which site a row is from. After a UNION, that must
    /// hold in every branch.
    fn input_site_key_columns(&self, node: &GraphNode, input: usize) -> BTreeSet<usize> {
        let columns = node.inputs[input].iter().map(|port| match port.output {
            EdgeOutput::Main => self.site_columns[port.node.0].clone(),
            EdgeOutput::Late | EdgeOutput::Errors => BTreeSet::new(),
        });
        columns.reduce(|common, columns| &common & &columns).unwrap_or_default()
    }

    fn derive_site_key_columns(&self, index: usize, node: &GraphNode) -> Result<BTreeSet<usize>, PlannerError> {
        if let OperatorKind::Source(_) = node.kind {
            let keys = self.rules.site_keys.get(&NodeId(index)).into_iter().flatten();
            return Ok(keys.filter_map(|key| node.schema.index_of(key)).collect());
        }

        let inputs: Vec<_> = (0..node.inputs.len()).map(|input| self.input_site_key_columns(node, input)).collect();
        let mut site_columns = BTreeSet::new();
        for (position, column) in self.graph.describe_output_columns(node)?.into_iter().enumerate() {
            // A column on the nullable side of an outer join does not identify a row's site, because NULL can occur at
            // every site.
            if let ColumnOrigin::Input(input, input_column) = column.origin
                && inputs[input].contains(&input_column)
            {
                site_columns.insert(position);
            }
        }
        Ok(site_columns)
    }

    /// Checks rows that cross tiers: they must be insert-only, and must not feed processing-time windows, since they
    /// may arrive a day late.
    fn check_tier_crossings(&self) -> Result<(), PlannerError> {
        // For each operator, whether its rows have come from another tier.
        let mut has_crossed: Vec<bool> = Vec::with_capacity(self.placements.len());
        for (index, node) in self.graph.nodes.iter().enumerate() {
            let placement = &self.placements[index];
            if let Some((port, _)) =
                self.input_placements(node).find(|(port, from)| *from != placement && is_changelog(self.graph, *port))
            {
                return Err(self.updates_cross_tiers_error(port, placement));
            }

            has_crossed
                .push(self.input_placements(node).any(|(port, from)| from != placement || has_crossed[port.node.0]));
            if has_crossed[index] && node.kind.about().facts().time == Some(TimeDomain::Processing) {
                return Err(self.processing_time_window_error(index));
            }
        }
        Ok(())
    }

    fn processing_time_window_error(&self, index: usize) -> PlannerError {
        let message = format!(
            "a window on processing time runs at tier {}, and its rows come from sites: all rows \
             that a site has buffered while its link was down would fall into one window",
            self.tiers[self.placements[index].level]
        );
        let hint = "accepted: a window over the column of a WATERMARK; or 'site.key' = 'column' in the source \
                 table, when each value of a column of the GROUP BY belongs to one site";
        PlannerError::new(message, self.rules.statement_spans[index]).hint(hint)
    }

    fn updates_cross_tiers_error(&self, port: OutputPort, to: &OperatorPlacement) -> PlannerError {
        let from = self.tiers[self.placements[port.node.0].level];
        let to = self.tiers[to.level];
        let node = self.find_origin_of_updates(port.node);

        let (table, span) = match &self.graph.nodes[node.0].kind {
            OperatorKind::Source(source) => {
                (format!("table `{}`", source.table), self.table_option_span(&source.table, "format"))
            }
            _ => ("a query".into(), self.rules.statement_spans[node.0]),
        };

        let message = format!(
            "{table} updates rows, but only final (insert-only) rows can be sent from tier {from} to tier {to}"
        );
        let hint = format!("accepted: write the results to a table at tier {from}, or read from a table at tier {to}");
        PlannerError::new(message, span).hint(hint)
    }

    /// Walks upstream from `node` to the first operator that emits a changelog.
    fn find_origin_of_updates(&self, mut node: NodeId) -> NodeId {
        while let Some(input) =
            self.graph.nodes[node.0].inputs.iter().flatten().find(|input| is_changelog(self.graph, **input))
        {
            node = input.node;
        }
        node
    }
}
