//! Splits a job between this coordinator and its edge sites: builds the stored description of the split.
//!
//! Tiers are the levels of a deployment, ordered from the edge (lowest) to the cloud. A site is an installation in a
//! lower tier with its own coordinator. A location is a tier with a selector for some of its sites. A bridge is a
//! stream of rows between tiers. Every coordinator plans the same SQL, and keeps the part that its `cut` selects.

use super::Result;
use super::plan_input::{PlanInput, matches_stream_fingerprint};
use super::site_labels::{group_locations_by_label, list_required_labels};
use crate::leader::planning::PlannerBackend;
use crate::meta::{JobRecord, SiteRecord, TierSplit};
use crate::planner::bridges::{self, PlannedBridges};
use crate::planner::{JobPartSpec, PlanOptions, PlannedJob, VERSION};
use ef_proto::error::Error;
use ef_proto::ids::JobId;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control;
use std::collections::{BTreeMap, BTreeSet};

/// The inputs that the planner needs to split a job between this coordinator and its sites.
#[derive(Clone, Debug)]
pub struct TierSplitContext {
    /// Selects the part of the job that runs at this coordinator.
    pub cut: JobPartSpec,
    pub sites: BTreeMap<String, SiteRecord>,
    /// The earlier job, if any, from which the new job takes over the operators and state at edge sites.
    pub predecessor: Option<JobRecord>,
    pub planner: PlannerBackend,
}

/// The planner that this coordinator uses.
pub fn select_planner(context: Option<&TierSplitContext>) -> PlannerBackend {
    context.map(|context| context.planner.clone()).unwrap_or_default()
}

/// Describes how a job is split between this cluster and edge sites, and adds notices about those sites to `planned`.
/// None if all of the job runs here. If this coordinator is itself a site, its parent has sent `parent_split`.
pub async fn build_tier_split(
    input: &PlanInput,
    split_context: Option<&TierSplitContext>,
    parent_split: Option<&control::Part>,
    planned: &mut PlannedJob,
) -> Result<Option<TierSplit>> {
    let Some(TierSplitContext { cut: local_part, sites, .. }) = split_context else { return Ok(None) };

    let Some(tiers) = take_participating_tiers(planned, local_part) else { return Ok(None) };

    let mut guarantees = Vec::new();
    let mut required_labels = Vec::new();
    let mut locations = Vec::new();
    let local_tier = local_part.here;
    let runs_in_lower_tiers = tiers.first().is_some_and(|lowest| *lowest < local_tier);
    if runs_in_lower_tiers {
        // Plan the whole job without splitting it, to find all locations. Some may run nothing once it is split.
        let unsplit = input.plan(PlanOptions::default()).await?;
        guarantees = unsplit.guarantees;
        required_labels = list_required_labels(&unsplit.plan, local_tier);
        locations = find_edge_locations(input, unsplit.plan, local_part, &tiers, &planned.bridges).await?;
    }

    // Parent and sites compare a hash (fingerprint) of the bridges, because different versions may plan differently.
    let (fingerprint, version) = match parent_split {
        Some(parent_split) => {
            check_streams_match_parent(planned, parent_split)?;
            (parent_split.bridges, parent_split.version.clone())
        }
        None => (bridges::fingerprint(&planned.bridges), VERSION.into()),
    };

    let split = TierSplit {
        job: JobId(local_part.job.clone()),
        tiers,
        places: locations,
        // Whether sites send partial window aggregates instead of rows.
        slices: local_part.slices,
        bridges: fingerprint,
        version,
        // The bridge ids and column names that are kept from the job's previous SQL.
        continued: local_part.continued.clone(),
        columns: local_part.columns.clone(),
        // The location that sends each bridge, and the tier that reads it unless that is the top tier.
        origins: planned.bridges.iter().map(|(id, bridge)| (*id, bridge.place.clone())).collect(),
        targets: planned.bridges.iter().filter_map(|(id, bridge)| Some((*id, bridge.ends_at?))).collect(),
        labels: group_locations_by_label(&required_labels),
        guarantees,
    };

    add_placement_notices(&split, sites, local_tier, &mut planned.notices);
    planned.notices.extend(required_labels.iter().filter_map(|required| required.describe_sites_without_label(sites)));
    Ok(Some(split))
}

/// The tiers that run parts of the job. None if all of it runs here.
fn take_participating_tiers(planned: &mut PlannedJob, local_part: &JobPartSpec) -> Option<Vec<Tier>> {
    // The coordinator that the job was submitted to (the top tier) decides which tiers take part. Sites follow it.
    if !local_part.is_top_tier() {
        return Some(local_part.tiers.clone());
    }

    let mut tiers = std::mem::take(&mut planned.tiers);
    tiers.retain(|tier| *tier < local_part.here);
    if tiers.is_empty() {
        return None;
    }
    tiers.push(local_part.here);
    Some(tiers)
}

fn check_streams_match_parent(planned: &PlannedJob, parent_split: &control::Part) -> Result<()> {
    if matches_stream_fingerprint(planned, parent_split.bridges) {
        return Ok(());
    }

    let version = &parent_split.version;
    Err(Error::invalid(format!(
        "this site has EdgeFlow {VERSION} and would send streams that differ from those its parent \
         coordinator expects; the parent planned this SQL with EdgeFlow {version}; update the older \
         installation, then submit the SQL to the parent again"
    )))
}

/// Warns about the first site whose rows cannot reach their target tier, and about each location without a site.
fn add_placement_notices(
    split: &TierSplit,
    sites: &BTreeMap<String, SiteRecord>,
    local_tier: Tier,
    notices: &mut Vec<String>,
) {
    for (name, site) in sites {
        if let Some(reason) = split.explain_undeliverable_rows(name, site, local_tier) {
            notices.push(format!("site `{name}`: {reason}"));
            break;
        }
    }

    for location in &split.places {
        let single_location = TierSplit { places: vec![location.clone()], ..split.clone() };
        if !sites.iter().any(|(name, site)| single_location.involves_site(name, site)) {
            notices.push(format!(
                "no site is in {location} yet; the job's part for that location waits until such a site connects"
            ));
        }
    }
}

/// Returns the locations in lower tiers than this coordinator's where parts of the job run.
async fn find_edge_locations(
    input: &PlanInput,
    unsplit_plan: Plan,
    local_part: &JobPartSpec,
    tiers: &[Tier],
    bridges: &PlannedBridges,
) -> Result<Vec<PlacementConstraint>> {
    // A tier that only merges partial results has no table, but it sends a stream.
    let senders = bridges.values().map(|bridge| bridge.place.clone());
    let candidates: BTreeSet<_> =
        unsplit_plan.operators.into_iter().map(|operator| operator.constraint).chain(senders).collect();

    let mut locations = Vec::new();
    for location in candidates {
        let is_in_lower_tier = location.tier.is_some_and(|tier| tier < local_part.here && tiers.contains(&tier));
        if is_in_lower_tier && !plan_for_location(input, &location, local_part).await?.plan.operators.is_empty() {
            locations.push(location);
        }
    }
    Ok(locations)
}

/// Plans the part of the job that runs at `location`, for an imaginary site whose labels match it.
pub async fn plan_for_location(
    input: &PlanInput,
    location: &PlacementConstraint,
    local_part: &JobPartSpec,
) -> Result<PlannedJob> {
    input.plan(build_options_for_location(location, local_part)).await
}

pub fn build_options_for_location(location: &PlacementConstraint, local_part: &JobPartSpec) -> PlanOptions {
    PlanOptions { cut: Some(local_part.for_location(location)), ..PlanOptions::default() }
}
