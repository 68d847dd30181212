//! Renders the plans of a job for EXPLAIN and for dry runs, as text, JSON or DOT.
//!
//! A job may be split across tiers, from edge sites up to the cloud, and then has several plans. A location is a tier
//! with a selector for some of its sites. A `cut` ([`JobPartSpec`]) selects the tier and site to plan for.

use super::Result;
use super::plan_input::PlanInput;
use super::site_labels::abbreviate_names;
use super::tier_split::{self, TierSplitContext, plan_for_location, select_planner};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{SiteRecord, TierSplit};
use crate::planner::{JobPartSpec, PlanOptions, PlannerEdition};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{self, Plan};
use ef_proto::wire::generated::control::{ExplainRequest, ExplainResponse};
use std::collections::BTreeMap;

const UNSPECIFIED_FORMAT: &str = "";

pub async fn explain(request: ExplainRequest, split_context: Option<TierSplitContext>) -> Result<LeaderResponse> {
    let ExplainRequest { sql, name, vars, parallelism, format, models } = request;
    let split_context = split_context.as_ref();
    let cut = split_context.map(|context| context.cut.clone());
    let options = PlanOptions { name, parallelism, cut, ..PlanOptions::default() };
    let input =
        PlanInput { sql, vars, models, edition: PlannerEdition::default(), planner: select_planner(split_context) };

    let mut planned = input.plan(options.clone()).await?;
    let parent_split = None;
    let split = tier_split::build_tier_split(&input, split_context, parent_split, &mut planned).await?;

    let mut text = render_job_plans(&input, &options, &planned.plan, split.as_ref(), split_context, &format).await?;
    if matches!(format.as_str(), UNSPECIFIED_FORMAT | "text") {
        let guarantees = split.as_ref().map_or(&planned.guarantees, |split| &split.guarantees);
        text = ef_proto::guarantees::append_paths(&text, guarantees);
    }
    Ok(LeaderResponse::Explain(ExplainResponse { text }))
}

/// Renders the EXPLAIN output of a job that is split across tiers: one plan per location, from the edge to the cloud.
/// Sites that run the same tables share one plan.
pub async fn render_job_plans(
    input: &PlanInput,
    options: &PlanOptions,
    local_plan: &Plan,
    split: Option<&TierSplit>,
    split_context: Option<&TierSplitContext>,
    format: &str,
) -> Result<String> {
    let text = render_plans_of_locations(input, options, local_plan, split, split_context, format).await?;
    Ok(input.hide_credentials(text))
}

async fn render_plans_of_locations(
    input: &PlanInput,
    options: &PlanOptions,
    local_plan: &Plan,
    split: Option<&TierSplit>,
    split_context: Option<&TierSplitContext>,
    format: &str,
) -> Result<String> {
    let (Some(split), Some(TierSplitContext { cut, sites, .. })) = (split, split_context) else {
        return render_plan(local_plan, format);
    };

    let job_locations = &split.places;
    let groups = group_sites_by_locations(sites, job_locations);

    let mut plans = Vec::new();
    // Also show a plan for each table location that no directly connected site matches. It belongs to sites that
    // connect through another site, or have not connected yet.
    for location in job_locations {
        let has_direct_site = groups.keys().any(|(_, matched)| matched.contains(&location));
        if !has_direct_site {
            plans.push((location.to_string(), plan_for_location(input, location, cut).await?.plan));
        }
    }

    for ((tier, _), group) in groups {
        // The first site stands for its group.
        let (name, site) = group[0];
        let cut = JobPartSpec {
            tiers: split.tiers.clone(),
            here: tier,
            site: name.clone(),
            labels: site.labels.clone(),
            ..cut.clone()
        };
        let options = PlanOptions { name: options.name.clone(), cut: Some(cut), ..PlanOptions::default() };
        let names: Vec<&str> = group.iter().map(|(name, _)| name.as_str()).collect();
        plans.push((format!("{tier}: {}", abbreviate_names(&names)), input.plan(options).await?.plan));
    }

    let local_tier = cut.here;
    plans.push((format!("{local_tier}: here"), local_plan.clone()));
    render_plans_with_headings(&plans, format)
}

/// Sites with their names, grouped by their tier and by the locations that they match.
type SiteGroups<'a> = BTreeMap<(Tier, Vec<&'a PlacementConstraint>), Vec<(&'a String, &'a SiteRecord)>>;

fn group_sites_by_locations<'a>(
    sites: &'a BTreeMap<String, SiteRecord>,
    job_locations: &'a [PlacementConstraint],
) -> SiteGroups<'a> {
    let mut groups = SiteGroups::new();
    for (name, site) in sites {
        let locations =
            job_locations.iter().filter(|location| location.matches(site.tier, name, &site.labels)).collect::<Vec<_>>();
        if !locations.is_empty() {
            groups.entry((site.tier, locations)).or_default().push((name, site));
        }
    }
    groups
}

fn render_plans_with_headings(plans: &[(String, Plan)], format: &str) -> Result<String> {
    if format == "json" {
        let entries: Vec<_> =
            plans.iter().map(|(heading, plan)| serde_json::json!({ "place": heading, "plan": plan })).collect();
        return render_json(&entries);
    }

    let comment_marker = if format == "dot" { "//" } else { "--" };
    let mut sections = Vec::new();
    for (heading, plan) in plans {
        sections.push(format!("{comment_marker} {heading}\n{}", render_plan(plan, format)?));
    }
    Ok(sections.join("\n"))
}

fn render_plan(plan: &Plan, format: &str) -> Result<String> {
    match format {
        UNSPECIFIED_FORMAT | "text" => Ok(plan::text(plan)),
        "json" => render_json(plan),
        "dot" => Ok(plan::dot(plan)),
        other => Err(Error::invalid(format!("unknown format `{other}`; text, json and dot are accepted"))),
    }
}

fn render_json(plans: &impl serde::Serialize) -> Result<String> {
    serde_json::to_string_pretty(plans)
        .map_err(|e| Error::new(ErrorCode::Internal, format!("cannot write the plan as JSON: {e}")))
}
