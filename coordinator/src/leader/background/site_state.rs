//! Finds the operator state at sites that a new revision of a job's SQL would lose or hand to another operator.

use super::Result;
use super::plan_input::PlanInput;
use super::tier_split::{TierSplitContext, plan_for_location};
use crate::meta::TierSplit;
use crate::planner::{self, JobPartSpec, PlannedJob};
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::SinkConnector;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::OperatorId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{OperatorKind, PlanOperator, StateInheritance};
use ef_proto::wire::generated::control::{SiteJob, StateMapping};
use std::collections::{BTreeMap, BTreeSet};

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
    cut: &JobPartSpec,
) -> Result<ChangedSiteOperators> {
    let mut changes = ChangedSiteOperators::new();
    for location in &split.places {
        // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
        let Ok(old_part) = plan_for_location(old, location, cut).await else { return Ok(ChangedSiteOperators::new()) };
        let new_part = plan_for_location(new, location, cut).await?;
        changes.push((location.clone(), list_changed_operators(old_part, &new_part)));
    }
    Ok(changes)
}

fn list_changed_operators(old: PlannedJob, new: &PlannedJob) -> Vec<ChangedOperator> {
    let mut successors = planner::predict_state_inheritances(&old, new);
    let reassigned: BTreeSet<OperatorId> = successors.iter().map(|successor| successor.new).collect();
    successors.retain(|successor| !successor.is_reset());

    // An operator drops its state if it exchanges retractions with one that starts empty.
    let restorable = old
        .plan
        .operators
        .iter()
        .map(|operator| operator.id)
        .filter(|id| !reassigned.contains(id))
        .chain(successors.iter().map(|successor| successor.new))
        .collect();
    let starting_empty = new.plan.severed(&restorable);

    let mut changed = Vec::new();
    for operator in old.plan.operators {
        let id = operator.id;
        let is_unchanged =
            new.plan.operator(id).is_some() && !starting_empty.contains(&id) && !reassigned.contains(&id);
        if has_state_to_lose(&operator) && !is_unchanged {
            let successor =
                successors.iter().find(|successor| successor.old == id && !starting_empty.contains(&successor.new));
            changed.push(ChangedOperator { operator, successor: successor.cloned() });
        }
    }
    changed
}

/// A site fetches its copy of a broadcast table again, so neither the copy nor its join has state to lose.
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

/// Rejects new SQL for a job if it would drop operator state at edge sites.
pub fn check_no_site_state_lost(changes: &ChangedSiteOperators) -> Result<()> {
    let mut lost = BTreeSet::new();
    for ChangedOperator { operator, successor } in changes.iter().flat_map(|(_, operators)| operators) {
        let loses_state = successor.as_ref().is_none_or(|successor| successor.list_redefined().next().is_some());
        // Skip the sinks that send rows to the parent: `site_streams` checks their buffered rows.
        if loses_state && !is_sink_to_parent(operator) {
            lost.insert(format!("`{}` ({})", operator.name, operator.id));
        }
    }
    if lost.is_empty() {
        return Ok(());
    }

    Err(Error::invalid(format!(
        "sites hold state of operators that the new revision does not have there: {}; keep that part of the \
         SQL as it was, or leave that state behind with --allow-non-restored-state",
        lost.into_iter().collect::<Vec<_>>().join(", ")
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Lists the state that each edge site would lose, or pass to another operator, if the job's SQL were replaced. Based
/// on each site's last report.
pub fn list_state_mappings_at_sites(
    changes: &ChangedSiteOperators,
    split_context: &TierSplitContext,
) -> Vec<StateMapping> {
    let TierSplitContext { cut, sites, .. } = split_context;
    let mut mappings: BTreeMap<(&str, OperatorId), StateMapping> = BTreeMap::new();
    for (name, site) in sites {
        let Some(site_report) = site.jobs.iter().find(|site_report| site_report.job == cut.job) else { continue };
        let changed_at_site = changes
            .iter()
            .filter(|(location, _)| location.matches(site.tier, name, &site.labels))
            .flat_map(|(_, operators)| operators);

        for ChangedOperator { operator, successor } in changed_at_site {
            let Some(summary) = reported_state_summary(site_report, operator) else { continue };
            let successor = successor.clone().unwrap_or_default();
            let mapping = StateMapping {
                operator: operator.id.to_string(),
                name: operator.name.clone(),
                old_parallelism: operator.parallelism,
                new_parallelism: if successor == StateInheritance::default() { 0 } else { operator.parallelism },
                holds: Some((&summary).into()),
                gone: successor.gone,
                fresh: successor.fresh,
                refiltered: successor.refiltered,
                site: name.clone(),
                ..StateMapping::default()
            };
            mappings.insert((name.as_str(), operator.id), mapping);
        }
    }
    mappings.into_values().collect()
}

/// Summarizes an operator's state at a site. None if dropping it would lose nothing that matters to users.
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
    let summary = StateSummary { rows, at_least: operator.kind.has_state(), ..StateSummary::default() };
    if summary.is_empty() { None } else { Some(summary) }
}
