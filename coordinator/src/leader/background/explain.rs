//! Renders the plans of a job for EXPLAIN and for dry runs, as text, JSON or DOT.

use super::Result;
use super::plan_input::PlanInput;
use super::tier_split::{self, TierSplitContext, few, plan_at, planner_of};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{SiteRecord, TierSplit};
use crate::planner::{JobPartSpec, PlanOptions, PlannerEdition};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{self, Plan};
use ef_proto::wire::generated::control::{ExplainRequest, ExplainResponse};
use std::collections::BTreeMap;

pub async fn explain(request: ExplainRequest, division: Option<TierSplitContext>) -> Result<LeaderResponse> {
    let ExplainRequest { sql, name, vars, parallelism, format, models } = request;
    let cut = division.as_ref().map(|division| division.cut.clone());
    let options = PlanOptions { name, parallelism, cut, ..PlanOptions::default() };
    let source =
        PlanInput { sql, vars, models, edition: PlannerEdition::default(), planner: planner_of(division.as_ref()) };
    let mut made = source.plan(options.clone()).await?;
    let part = tier_split::part(&source, division.as_ref(), None, &mut made).await?;
    let mut text = show(&source, &options, &made.plan, part.as_ref(), division.as_ref(), &format).await?;
    if matches!(format.as_str(), "" | "text") {
        text =
            ef_proto::guarantees::append_paths(&text, part.as_ref().map_or(&made.guarantees, |part| &part.guarantees));
    }
    Ok(LeaderResponse::Explain(ExplainResponse { text }))
}

/// Renders the EXPLAIN output of a job that is split across tiers: one plan per location, from the edge to the cloud.
/// Sites that run the same tables share one plan.
pub async fn show(
    text: &PlanInput,
    options: &PlanOptions,
    here: &Plan,
    part: Option<&TierSplit>,
    division: Option<&TierSplitContext>,
    format: &str,
) -> Result<String> {
    let (Some(part), Some(TierSplitContext { cut, sites, .. })) = (part, division) else { return write(here, format) };
    let mut groups: BTreeMap<(Tier, Vec<&PlacementConstraint>), Vec<(&String, &SiteRecord)>> = BTreeMap::new();
    for (name, site) in sites {
        let places =
            part.places.iter().filter(|place| place.matches(site.tier, name, &site.labels)).collect::<Vec<_>>();
        if !places.is_empty() {
            groups.entry((site.tier, places)).or_default().push((name, site));
        }
    }

    let mut plans = Vec::new();
    // Also show a plan for each table location that no directly connected site matches. It belongs to sites that
    // connect through another site, or have not connected yet.
    for place in part.places.iter().filter(|place| !groups.keys().any(|(_, known)| known.contains(place))) {
        plans.push((place.to_string(), plan_at(text, place, cut).await?));
    }

    for ((tier, _), group) in groups {
        let (name, site) = group[0];
        let cut = JobPartSpec {
            tiers: part.tiers.clone(),
            here: tier,
            site: name.clone(),
            labels: site.labels.clone(),
            ..cut.clone()
        };
        let options = PlanOptions { name: options.name.clone(), cut: Some(cut), ..PlanOptions::default() };
        let names: Vec<&str> = group.iter().map(|(name, _)| name.as_str()).collect();
        plans.push((format!("{tier}: {}", few(&names)), text.plan(options).await?.plan));
    }

    plans.push((format!("{}: here", cut.here), here.clone()));
    if format == "json" {
        let places = plans.iter().map(|(place, plan)| serde_json::json!({ "place": place, "plan": plan }));
        return json(&places.collect::<Vec<_>>());
    }

    let heading = if format == "dot" { "//" } else { "--" };
    let shown = plans.iter().map(|(place, plan)| Ok(format!("{heading} {place}\n{}", write(plan, format)?)));
    Ok(shown.collect::<Result<Vec<String>>>()?.join("\n"))
}

fn write(plan: &Plan, format: &str) -> Result<String> {
    match format {
        "" | "text" => Ok(plan::text(plan)),
        "json" => json(plan),
        "dot" => Ok(plan::dot(plan)),
        other => Err(Error::invalid(format!("unknown format `{other}`; text, json and dot are accepted"))),
    }
}

fn json(plans: &impl serde::Serialize) -> Result<String> {
    serde_json::to_string_pretty(plans)
        .map_err(|e| Error::new(ErrorCode::Internal, format!("cannot write the plan as JSON: {e}")))
}
