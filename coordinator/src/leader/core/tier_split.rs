//! Decides across which tiers, such as gateway and cloud, a job is split. From the resulting [`JobPartSpec`], the
//! planner derives the part of the job that runs in this cluster.
//!
//! Tiers are ordered from the edge up to the cloud. A site is a child cluster in a lower tier. With the tiers
//! `[gateway, cloud]`, for example, each gateway site runs the first operators, and sends their output to the cloud.
//! [`TierSplit`] is the stored form of a split (`job.part`), and [`Part`] is the form that is sent to sites.
//!
//! When a job's SQL is replaced, rows may still be buffered in its streams between tiers. So a split also records the
//! old id that each stream keeps (`continued`), and the stream's column names (`columns`).

use super::config::LeaderConfig;
use crate::meta::{ClusterMetadata, JobRecord, SiteRecord, TierSplit};
use crate::planner::JobPartSpec;
use ef_proto::error::Error;
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::Part;
use std::collections::{BTreeMap, BTreeSet};

/// Splits a job that was submitted to this coordinator. None if there are no edge sites and everything runs here.
pub fn choose_tier_split(
    job_id: &JobId,
    restored_job: Option<&JobRecord>,
    meta: &ClusterMetadata,
    config: &LeaderConfig,
) -> Option<JobPartSpec> {
    // Once a tier has an edge site, that tier's operators run at sites rather than on this cluster's workers.
    // Operators that already run on such workers stay there.
    let local_tiers = restored_job.map(list_tiers_run_on_local_workers).unwrap_or_default();
    let mut tiers: BTreeSet<Tier> = meta
        .sites
        .values()
        .flat_map(|SiteRecord { tier, below: descendant_tiers, .. }| descendant_tiers.iter().chain([tier]))
        .copied()
        .filter(|tier| *tier < config.tier && !local_tiers.contains(tier))
        .collect();

    let current_split = meta.jobs.get(job_id).and_then(|job| job.part.as_ref());
    if let Some(split) = current_split {
        tiers.extend(&split.tiers);
    }
    tiers.insert(config.tier);

    let spec = build_part_spec(job_id, current_split, tiers.into_iter().collect(), config);
    spec.affects_plan().then_some(spec)
}

/// Returns the split that the job's current revision uses, for replanning.
pub fn current_tier_split(job: &JobRecord, config: &LeaderConfig) -> Option<JobPartSpec> {
    let tiers = match &job.part {
        Some(split) => split.tiers.clone(),
        None => vec![config.tier],
    };

    let mut spec = build_part_spec(&job.id, job.part.as_ref(), tiers, config);
    spec.labels = config.labels.clone();
    spec.affects_plan().then_some(spec)
}

fn build_part_spec(
    job_id: &JobId,
    current_split: Option<&TierSplit>,
    tiers: Vec<Tier>,
    config: &LeaderConfig,
) -> JobPartSpec {
    JobPartSpec {
        // Sites keep knowing a job by the id in its split, which may be that of a predecessor.
        job: current_split.map_or(job_id, |split| &split.job).0.clone(),
        tiers,
        here: config.tier,
        site: config.rows_site.clone(),
        labels: BTreeMap::new(),
        // When a job's SQL is replaced, edge sites must keep sending what they sent before: either raw rows or
        // partial aggregates (`slices`).
        slices: current_split.is_none_or(|split| split.slices),
        continued: current_split.map(|split| split.continued.clone()).unwrap_or_default(),
        columns: current_split.map(|split| split.columns.clone()).unwrap_or_default(),
    }
}

fn list_tiers_run_on_local_workers(job: &JobRecord) -> BTreeSet<Tier> {
    if !job.has_run() {
        return BTreeSet::new();
    }
    let Ok(plan) = Plan::decode(&job.plan) else { return BTreeSet::new() };

    plan.operators
        .iter()
        .filter_map(|operator| operator.constraint.tier)
        .filter(|tier| job.part.as_ref().is_none_or(|split| !split.tiers.contains(tier)))
        .collect()
}

/// At a site, validates the split that the parent coordinator has sent with a job.
pub fn parse_tier_split_from_parent(part: &Part, config: &LeaderConfig) -> Result<JobPartSpec, Error> {
    let mut tiers = Vec::new();
    for tier in &part.tiers {
        let Some(parsed) = Tier::parse(tier) else {
            let message = format!("the submit request's field `part.tiers` has {tier:?}, which is not a tier");
            return Err(Error::invalid(message));
        };
        tiers.push(parsed);
    }

    let here = config.tier;
    if tiers.last().is_none_or(|top| *top <= here) {
        return Err(Error::invalid(format!(
            "the submit request's field `part.tiers` must end with a tier higher than that of this \
             site, which is in tier {here}"
        )));
    }

    Ok(JobPartSpec {
        job: part.job.clone(),
        tiers,
        here,
        site: config.site.clone(),
        labels: config.labels.clone(),
        slices: part.slices,
        continued: part.continued.iter().map(|(new, old)| (OperatorId(*new), OperatorId(*old))).collect(),
        columns: part
            .columns
            .iter()
            .map(|(id, names)| (OperatorId(*id), names.split(' ').map(str::to_owned).collect()))
            .collect(),
    })
}

pub fn tier_split_to_wire(split: &TierSplit) -> Part {
    Part {
        job: split.job.0.clone(),
        tiers: split.tiers.iter().map(|tier| tier.name().into()).collect(),
        slices: split.slices,
        bridges: split.bridges,
        version: split.version.clone(),
        continued: split.continued.iter().map(|(new, old)| (new.0, old.0)).collect(),
        columns: split.columns.iter().map(|(id, names)| (id.0, names.join(" "))).collect(),
    }
}
