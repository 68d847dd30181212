//! Finds the operator state at sites that a new revision of a job's SQL would lose or hand to another operator.

use super::Result;
use super::plan_input::PlanInput;
use super::tier_split::{TierSplitContext, planned_at};
use crate::meta::TierSplit;
use crate::planner::{self, JobPartSpec};
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::SinkConnector;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::OperatorId;
use ef_proto::placement::PlacementConstraint;
use ef_proto::plan::{OperatorKind, PlanOperator, StateInheritance};
use ef_proto::wire::generated::control::{SiteJob, StateMapping};
use std::collections::{BTreeMap, BTreeSet};

/// The operators at sites that a new revision of a job's SQL changes, grouped by placement constraint. Each is paired
/// with the operator that takes over its state, if any.
pub type ChangedSiteOperators = Vec<(PlacementConstraint, Vec<(PlanOperator, Option<StateInheritance>)>)>;

/// Finds the operators at edge sites that a job's new SQL changes. Compares plans instead of asking the sites, which
/// may be offline.
pub async fn left(
    old: &PlanInput,
    new: &PlanInput,
    part: &TierSplit,
    cut: &JobPartSpec,
) -> Result<ChangedSiteOperators> {
    let mut left = ChangedSiteOperators::new();
    for place in &part.places {
        // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
        let Ok(before) = planned_at(old, place, cut).await else { return Ok(ChangedSiteOperators::new()) };
        let after = planned_at(new, place, cut).await?;
        let mut heirs = planner::predict_heirs(&before, &after);
        let reassigned: BTreeSet<OperatorId> = heirs.iter().map(|heir| heir.new).collect();
        heirs.retain(|heir| !heir.is_reset());

        let ids = before.plan.operators.iter().map(|op| op.id).filter(|id| !reassigned.contains(id));
        let severed = after.plan.severed(&ids.chain(heirs.iter().map(|heir| heir.new)).collect());
        let heir =
            |op: &PlanOperator| heirs.iter().find(|heir| heir.old == op.id && !severed.contains(&heir.new)).cloned();
        let stays =
            |id: OperatorId| after.plan.operator(id).is_some() && !severed.contains(&id) && !reassigned.contains(&id);

        // A site fetches its copy of a broadcast table again, so neither the copy nor its join has state to lose.
        let holds = |op: &PlanOperator| match op.kind {
            OperatorKind::Source(_) => op.kind.copied_table().is_none(),
            _ => op.kind.has_state() && !op.kind.joins_copy() && !op.kind.is_materializer() || sends_up(op),
        };
        let changed = before.plan.operators.into_iter().filter(|op| holds(op) && !stays(op.id));
        left.push((place.clone(), changed.map(|op| (op.clone(), heir(&op))).collect()));
    }
    Ok(left)
}

/// Whether the operator is a sink that sends rows to the parent. Its rows may be buffered at the site.
fn sends_up(op: &PlanOperator) -> bool {
    matches!(&op.kind, OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)))
}

/// Rejects new SQL for a job if it would drop operator state at edge sites.
pub fn check_state(left: &ChangedSiteOperators) -> Result<()> {
    // Skip the sinks that send rows to the parent: `check_tables` checks their buffered rows.
    let loses_state =
        |heir: &Option<StateInheritance>| heir.as_ref().is_none_or(|heir| heir.list_redefined().next().is_some());
    let lost = left.iter().flat_map(|(_, left)| left).filter(|(op, heir)| loses_state(heir) && !sends_up(op));
    let lost: BTreeSet<String> = lost.map(|(op, _)| format!("`{}` ({})", op.name, op.id)).collect();
    if lost.is_empty() {
        return Ok(());
    }

    let lost: Vec<String> = lost.into_iter().collect();
    Err(Error::invalid(format!(
        "sites hold state of operators that the new revision does not have there: {}; keep that part of the \
         SQL as it was, or leave that state behind with --allow-non-restored-state",
        lost.join(", ")
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Lists the state that each edge site would lose, or pass to another operator, if the job's SQL were replaced. Based
/// on each site's last report.
pub fn at_sites(left: &ChangedSiteOperators, division: &TierSplitContext) -> Vec<StateMapping> {
    let TierSplitContext { cut, sites, .. } = division;
    let mut lost: BTreeMap<(&str, OperatorId), StateMapping> = BTreeMap::new();
    for (name, site) in sites {
        let Some(site_report) = site.jobs.iter().find(|site_report| site_report.job == cut.job) else { continue };
        let here = left.iter().filter(|(place, _)| place.matches(site.tier, name, &site.labels));
        for (op, heir) in here.flat_map(|(_, left)| left) {
            let Some(holds) = held(site_report, op) else { continue };
            let heir = heir.clone().unwrap_or_default();
            let one = StateMapping {
                operator: op.id.to_string(),
                name: op.name.clone(),
                old_parallelism: op.parallelism,
                new_parallelism: if heir == StateInheritance::default() { 0 } else { op.parallelism },
                holds: Some((&holds).into()),
                gone: heir.gone,
                fresh: heir.fresh,
                refiltered: heir.refiltered,
                site: name.clone(),
                ..StateMapping::default()
            };
            lost.insert((name.as_str(), op.id), one);
        }
    }
    lost.into_values().collect()
}

/// Summarizes the state that an operator holds at an edge site. None if dropping it would lose nothing that matters to users.
fn held(site_report: &SiteJob, op: &PlanOperator) -> Option<StateSummary> {
    let Some(holdings) = &site_report.holdings else {
        // Fall back to the count of buffered rows, which is all that an edge site with an older EdgeFlow version reports.
        let rows = site_report.backlog.filter(|_| sends_up(op)).map_or(0, |backlog| backlog.rows);
        let contents = StateSummary { rows, at_least: op.kind.has_state(), ..StateSummary::default() };
        return Some(contents).filter(|contents| !contents.is_empty());
    };
    let holding = holdings.operators.iter().find(|holding| holding.operator == op.id.to_string())?;
    holding.holds.map(StateSummary::from)
}
