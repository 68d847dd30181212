//! Splits a job between this coordinator and its edge sites: builds the stored description of the split.

use super::Result;
use super::plan_input::PlanInput;
use crate::leader::planning::PlannerBackend;
use crate::meta::{JobRecord, SiteRecord, TierSplit, everywhere};
use crate::planner::bridges::{self, PlannedBridges};
use crate::planner::{JobPartSpec, PlanOptions, PlannedJob, VERSION};
use ef_proto::connector::SITE;
use ef_proto::error::Error;
use ef_proto::ids::JobId;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{self};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of edge sites named in a heading of EXPLAIN output; the rest are only counted.
const NAMED_MAX: usize = 3;

/// The inputs that the planner needs to split a job between this coordinator and its sites.
#[derive(Clone, Debug)]
pub struct TierSplitContext {
    pub cut: JobPartSpec,
    pub sites: BTreeMap<String, SiteRecord>,
    /// The earlier job, if any, from which the new job takes over the operators and state at edge sites.
    pub before: Option<JobRecord>,
    pub planner: PlannerBackend,
}

/// The planner that this coordinator uses.
pub fn planner_of(division: Option<&TierSplitContext>) -> PlannerBackend {
    division.map(|division| division.planner.clone()).unwrap_or_default()
}

/// Describes how a job is split between this cluster and edge sites. None if all of it runs here. If this coordinator
/// is itself a site, `given` is the split that its parent sent.
pub async fn part(
    text: &PlanInput,
    division: Option<&TierSplitContext>,
    given: Option<&control::Part>,
    planned: &mut PlannedJob,
) -> Result<Option<TierSplit>> {
    let Some(TierSplitContext { cut, sites, .. }) = division else { return Ok(None) };
    let from_above = !cut.is_top();
    let mut tiers = if from_above { cut.tiers.clone() } else { std::mem::take(&mut planned.tiers) };
    if !from_above {
        tiers.retain(|tier| *tier < cut.here);
        if tiers.is_empty() {
            return Ok(None);
        }
        tiers.push(cut.here);
    }

    let mut guarantees = Vec::new();
    let (places, wants) = if tiers.first().is_some_and(|lowest| *lowest < cut.here) {
        // Plan the whole job without splitting it, to find all locations. Some of them may run nothing once the job is split.
        let whole = text.plan(PlanOptions::default()).await?;
        guarantees = whole.guarantees;
        places(text, whole.plan, cut, &tiers, &planned.bridges).await?
    } else {
        Default::default()
    };

    let fingerprint = bridges::fingerprint(&planned.bridges);
    let (bridges, version) = match given {
        Some(given) => (given.bridges, given.version.clone()),
        None => (fingerprint, VERSION.into()),
    };
    if ![0, fingerprint].contains(&bridges) {
        return Err(Error::invalid(format!(
            "this site has EdgeFlow {VERSION} and would send streams that differ from those its parent \
             coordinator expects; the parent planned this SQL with EdgeFlow {version}; update the older \
             installation, then submit the SQL to the parent again"
        )));
    }
    let continued = cut.continued.clone();
    let columns = cut.columns.clone();
    let origins = planned.bridges.iter().map(|(id, bridge)| (*id, bridge.place.clone())).collect();
    let job = JobId(cut.job.clone());
    let slices = cut.slices;
    let mut labels: BTreeMap<String, BTreeSet<PlacementConstraint>> = BTreeMap::new();
    for RequiredLabel { place, label, .. } in &wants {
        labels.entry(label.clone()).or_default().insert(place.clone());
    }
    let targets = planned.bridges.iter().filter_map(|(id, bridge)| Some((*id, bridge.ends_at?))).collect();
    let part = TierSplit {
        job,
        tiers,
        places,
        slices,
        bridges,
        version,
        continued,
        columns,
        origins,
        targets,
        labels,
        guarantees,
    };
    let stranded = sites.iter().find_map(|(name, site)| Some((name, part.stranded(name, site, cut.here)?)));
    planned.notices.extend(stranded.map(|(name, why)| format!("site `{name}`: {why}")));
    for place in &part.places {
        let alone = TierSplit { places: vec![place.clone()], ..part.clone() };
        if !sites.iter().any(|(name, site)| alone.concerns(name, site)) {
            planned.notices.push(format!(
                "no site is in {place} yet; the job's part for that location waits until such a site connects"
            ));
        }
    }
    planned.notices.extend(wants.iter().filter_map(|want| want.lacking(sites)));
    Ok(Some(part))
}

/// A label that a site must have because a table option refers to it.
struct RequiredLabel {
    place: PlacementConstraint,
    table: String,
    option: String,
    label: String,
}

impl RequiredLabel {
    /// Returns a warning that lists the edge sites that run the table but lack this required label. None if all have it.
    fn lacking(&self, sites: &BTreeMap<String, SiteRecord>) -> Option<String> {
        let RequiredLabel { place, table, option, label } = self;
        let lacks = |(name, tier, labels): &(&String, Tier, &BTreeMap<String, String>)| {
            place.matches(*tier, name, labels) && !labels.contains_key(label)
        };
        let names: Vec<&str> = everywhere(sites).filter(lacks).map(|(name, ..)| name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{}: no label `{label}`, which option '{option}' of table `{table}` requires; the job's part \
                 at such a site waits until the site has the label",
                few(&names)
            )
        })
    }
}

/// Lists the first few names and counts the rest.
pub fn few(names: &[&str]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names[..names.len() - more].join(", ");
    if more > 0 { format!("{named} and {more} more") } else { named }
}

/// Returns the edge locations (in tiers below this coordinator's) where parts of the job run, and the site labels that
/// their tables' options refer to.
async fn places(
    text: &PlanInput,
    whole: Plan,
    cut: &JobPartSpec,
    tiers: &[Tier],
    bridges: &PlannedBridges,
) -> Result<(Vec<PlacementConstraint>, Vec<RequiredLabel>)> {
    let mut places = Vec::new();
    let mut wants = Vec::new();
    for (op, given) in whole.given.iter().filter_map(|given| Some((whole.operator(given.operator)?, given))) {
        if op.constraint.tier.is_none_or(|tier| tier >= cut.here) {
            continue;
        }
        // Collect the site labels that the table's options require, except the site name, which every site has.
        let labels = given.labels().into_iter().filter(|(label, _)| *label != SITE);
        wants.extend(labels.map(|(label, option)| RequiredLabel {
            place: op.constraint.clone(),
            table: given.table.clone(),
            option: option.to_owned(),
            label: label.to_owned(),
        }));
    }

    // A tier that only merges partial results has no table.
    let senders = bridges.values().map(|bridge| bridge.place.clone());
    for place in whole.operators.into_iter().map(|op| op.constraint).chain(senders).collect::<BTreeSet<_>>() {
        let is_below = place.tier.is_some_and(|tier| tier < cut.here && tiers.contains(&tier));
        if is_below && !plan_at(text, &place, cut).await?.operators.is_empty() {
            places.push(place);
        }
    }
    Ok((places, wants))
}

/// Plans the part of the job that runs at the edge sites matching `place`.
pub async fn plan_at(text: &PlanInput, place: &PlacementConstraint, cut: &JobPartSpec) -> Result<Plan> {
    Ok(planned_at(text, place, cut).await?.plan)
}

pub async fn planned_at(text: &PlanInput, place: &PlacementConstraint, cut: &JobPartSpec) -> Result<PlannedJob> {
    let labels = place.selector.0.iter().map(|(label, pattern)| (label.clone(), pattern.replace('*', ""))).collect();
    let here = place.tier.unwrap_or(cut.here);
    let cut = Some(JobPartSpec { here, site: "any".into(), labels, ..cut.clone() });
    text.plan(PlanOptions { cut, ..PlanOptions::default() }).await
}
