//! Finds the operator state at sites that a new revision of a job's SQL would lose or hand to another operator.
//!
//! A site is an edge installation that runs a part of this coordinator's job and keeps that part's checkpoints itself.
//! A location is a tier with a selector for some of its sites. For each location, the plans of the old and the new SQL
//! are compared. An old operator either continues unchanged, or passes its state to a successor, or loses it.

use super::Result;
use super::plan_input::PlanInput;
use super::tier_split::{TierSplitContext, plan_for_location};
use crate::consent::{ExpectedLoss, LossKind};
use crate::manifests::savepoint::{describe_changed_aggregates, describe_reset_aggregates};
use crate::meta::{SiteRecord, TierSplit};
use crate::planner::{self, JobPartSpec, PlanOptions, PlannedBridges, PlannedJob};
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::SinkConnector;
use ef_proto::ids::OperatorId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{OperatorKind, PlanOperator, StateInheritance};
use ef_proto::wire::generated::control::{SiteJob, StateMapping};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The `new_parallelism` by which a [`StateMapping`] reports that the state is dropped.
const PARALLELISM_OF_REMOVED_OPERATOR: u32 = 0;

/// The operators at sites that a new revision of a job's SQL changes, grouped by location.
pub type ChangedSiteOperators = Vec<(PlacementConstraint, Vec<ChangedOperator>)>;

/// A stateful operator of the old revision that does not continue as it is.
pub struct ChangedOperator {
    pub operator: PlanOperator,
    /// How an operator of the new revision takes over the state. None if the state is dropped.
    successor: Option<StateInheritance>,
}

/// Finds the operators at edge sites that a job's new SQL changes. Compares plans instead of asking the sites, which
/// may be offline.
pub async fn find_changed_site_operators(
    old: &PlanInput,
    new: &PlanInput,
    split: &TierSplit,
    local_part: &JobPartSpec,
) -> Result<ChangedSiteOperators> {
    let mut changes = ChangedSiteOperators::new();
    for location in &split.places {
        // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
        let Ok(old_part) = plan_for_location(old, location, local_part).await else {
            return Ok(ChangedSiteOperators::new());
        };
        let new_part = plan_for_location(new, location, local_part).await?;
        changes.push((location.clone(), list_changed_operators(&old_part, &new_part)));
    }
    Ok(changes)
}

/// Lists the stateful operators of `old` that do not continue unchanged in `new`.
fn list_changed_operators(old: &PlannedJob, new: &PlannedJob) -> Vec<ChangedOperator> {
    let restore = PredictedRestore::from_plans(old, new);

    let mut changed = Vec::new();
    for operator in old.plan.operators.iter().filter(|operator| has_state_to_lose(operator)) {
        // Queries that have shared an operator may each change it in their own way, or leave it as it is.
        let mut successors: Vec<_> = restore.list_successors(operator.id).cloned().map(Some).collect();
        let is_unchanged = new.plan.operator(operator.id).is_some() && restore.keeps_own_state(operator.id);
        if successors.is_empty() && !is_unchanged {
            successors.push(None);
        }
        for successor in successors {
            changed.push(ChangedOperator { operator: operator.clone(), successor });
        }
    }
    changed
}

/// How a site would restore the new plan from a checkpoint of the old one. By default, an operator restores the state
/// that is stored under its own id. The fields list the exceptions.
struct PredictedRestore {
    /// Each entry moves the state of an `old` operator to a `new` one.
    transfers: Vec<StateInheritance>,
    /// New operators that do not restore their own state as it is: they get a transfer, or are reset.
    reassigned: BTreeSet<OperatorId>,
    /// New operators that would get state but must drop it: they exchange retractions with one that starts empty.
    forced_empty: BTreeSet<OperatorId>,
}

impl PredictedRestore {
    fn from_plans(old: &PlannedJob, new: &PlannedJob) -> PredictedRestore {
        // The planner lists resets (an operator must start empty) among the transfers.
        let mut transfers = planner::predict_state_inheritances(old, new);
        let reassigned: BTreeSet<OperatorId> = transfers.iter().map(|transfer| transfer.new).collect();
        transfers.retain(|transfer| !transfer.is_reset());

        let with_own_state =
            old.plan.operators.iter().map(|operator| operator.id).filter(|id| !reassigned.contains(id));
        let with_transferred_state = transfers.iter().map(|transfer| transfer.new);
        let with_state: BTreeSet<OperatorId> = with_own_state.chain(with_transferred_state).collect();
        let forced_empty = new.plan.severed(&with_state);

        PredictedRestore { transfers, reassigned, forced_empty }
    }

    fn keeps_own_state(&self, operator: OperatorId) -> bool {
        !self.forced_empty.contains(&operator) && !self.reassigned.contains(&operator)
    }

    fn list_successors(&self, old_operator: OperatorId) -> impl Iterator<Item = &StateInheritance> {
        self.transfers
            .iter()
            .filter(move |transfer| transfer.old == old_operator && !self.forced_empty.contains(&transfer.new))
    }
}

/// A site fetches its copy of a broadcast table again, so neither the copy nor its join has state to lose. An upsert
/// materializer, which only orders the changes for a sink, does not count either.
fn has_state_to_lose(operator: &PlanOperator) -> bool {
    let kind = &operator.kind;
    match kind {
        OperatorKind::Source(_) => kind.copied_table().is_none(),
        _ => (kind.has_state() && !kind.joins_copy() && !kind.is_materializer()) || is_sink_to_parent(operator),
    }
}

/// Whether the operator is a sink that sends rows to the parent. Its rows may be buffered at the site.
fn is_sink_to_parent(operator: &PlanOperator) -> bool {
    matches!(&operator.kind, OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)))
}

/// Lists the state that a job's new SQL drops or spoils at edge sites. `new_bridges` are the streams of that SQL.
pub fn list_site_losses(changes: &ChangedSiteOperators, new_bridges: &PlannedBridges) -> Vec<ExpectedLoss> {
    let mut losses = Vec::new();
    for (location, operators) in changes {
        for ChangedOperator { operator, successor } in operators {
            let name = format!("`{}` ({})", operator.name, operator.id);
            let state_loss = |text| ExpectedLoss::new(LossKind::OperatorState, text);

            if let Some(successor) = successor {
                let name = format!("{name} at sites");
                losses.extend(describe_reset_aggregates(successor, &name).into_iter().map(state_loss));
                losses.extend(describe_changed_aggregates(successor, &name).into_iter().map(state_loss));
            } else if !is_sink_to_parent(operator) {
                losses.push(state_loss(format!(
                    "the state of {name} at sites is dropped: the new SQL has no such operator there"
                )));
            } else if new_bridges.contains_key(&operator.id) {
                // `site_streams` lists the streams that end at all sites.
                let text = format!("the rows that wait in {name} are deleted at the sites that leave {location}");
                losses.push(ExpectedLoss::new(LossKind::UnsentRows, text));
            }
        }
    }
    losses
}

/// Lists the operator state that the new plan of one edge site drops or spoils there.
pub fn list_losses_at_site(old: &PlannedJob, new: &PlannedJob) -> Vec<ExpectedLoss> {
    list_site_losses(&vec![(PlacementConstraint::default(), list_changed_operators(old, new))], &new.bridges)
}

/// Lists the state that each edge site would lose, or pass to another operator, if the job's SQL were replaced. Based
/// on each site's last report.
pub fn list_state_mappings_at_sites(
    changes: &ChangedSiteOperators,
    split_context: &TierSplitContext,
) -> Vec<StateMapping> {
    let TierSplitContext { cut: local_part, sites, .. } = split_context;
    let mut mappings: BTreeMap<(&str, OperatorId), StateMapping> = BTreeMap::new();
    for (name, site) in sites {
        let Some(site_report) = site.jobs.iter().find(|site_report| site_report.job == local_part.job) else {
            continue;
        };
        let changed_at_site = changes
            .iter()
            .filter(|(location, _)| location.matches(site.tier, name, &site.labels))
            .flat_map(|(_, operators)| operators);

        for ChangedOperator { operator, successor } in changed_at_site {
            let Some(state_summary) = reported_state_summary(site_report, operator) else { continue };
            let new_parallelism =
                if successor.is_some() { operator.parallelism } else { PARALLELISM_OF_REMOVED_OPERATOR };
            let StateInheritance {
                gone: removed_aggregates,
                fresh: added_aggregates,
                refiltered: has_changed_filter,
                ..
            } = successor.clone().unwrap_or_default();
            let mapping = StateMapping {
                operator: operator.id.to_string(),
                name: operator.name.clone(),
                old_parallelism: operator.parallelism,
                new_parallelism,
                holds: Some((&state_summary).into()),
                gone: removed_aggregates,
                fresh: added_aggregates,
                refiltered: has_changed_filter,
                site: name.clone(),
                ..StateMapping::default()
            };
            mappings.insert((name.as_str(), operator.id), mapping);
        }
    }
    mappings.into_values().collect()
}

/// Removes the mappings of operators that continue at their site, as they do if a narrower selector still selects it.
/// `locations` are those of both revisions. Sites that match the same locations have the same plans, so one of them is
/// planned for all.
pub async fn remove_mappings_of_unchanged_operators(
    mappings: Vec<StateMapping>,
    old: &PlanInput,
    new: &PlanInput,
    locations: &BTreeSet<&PlacementConstraint>,
    split_context: &TierSplitContext,
) -> Vec<StateMapping> {
    let mut changed_by_locations = BTreeMap::new();
    let mut remaining = Vec::new();

    for mapping in mappings {
        let name = &mapping.site;
        let site = &split_context.sites[name];
        let matches: Vec<bool> =
            locations.iter().map(|location| location.matches(site.tier, name, &site.labels)).collect();

        let changed = match changed_by_locations.entry((site.tier, matches)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(find_changes_at_site(old, new, name, site, &split_context.cut).await),
        };

        // If the site cannot be planned, its state may be lost.
        let is_unchanged = changed.as_ref().is_ok_and(|changed| !changed.contains(&mapping.operator));
        if !is_unchanged {
            remaining.push(mapping);
        }
    }
    remaining
}

/// Returns the ids of the stateful operators that do not continue unchanged at one site.
async fn find_changes_at_site(
    old: &PlanInput,
    new: &PlanInput,
    name: &str,
    site: &SiteRecord,
    local_part: &JobPartSpec,
) -> Result<Vec<String>> {
    let site_part =
        JobPartSpec { here: site.tier, site: name.into(), labels: site.labels.clone(), ..local_part.clone() };
    let options = PlanOptions { cut: Some(site_part), ..PlanOptions::default() };
    let old_part = old.plan(options.clone()).await?;
    let new_part = new.plan(options).await?;

    Ok(list_changed_operators(&old_part, &new_part).iter().map(|changed| changed.operator.id.to_string()).collect())
}

/// Returns how many keys, windows and rows an operator holds at a site. None if dropping them would lose nothing that
/// matters to users.
fn reported_state_summary(site_report: &SiteJob, operator: &PlanOperator) -> Option<StateSummary> {
    if let Some(summaries) = &site_report.holdings {
        let reported = summaries.operators.iter().find(|reported| reported.operator == operator.id.to_string())?;
        return reported.holds.map(StateSummary::from);
    }

    // A site with an older EdgeFlow version reports only the number of its buffered rows.
    let rows = match site_report.backlog {
        Some(backlog) if is_sink_to_parent(operator) => backlog.rows,
        _ => 0,
    };
    let has_uncounted_state = operator.kind.has_state();
    let summary = StateSummary { rows, at_least: has_uncounted_state, ..StateSummary::default() };
    if summary.is_empty() { None } else { Some(summary) }
}
