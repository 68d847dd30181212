//! Options that the caller passes to the planner.
//!
//! A job may be divided among tiers, ordered from the edge (lowest) to the cloud. The operators of a lower tier run
//! either at sites, which are installations with their own coordinator, or on remote workers of the top coordinator.
//! Each coordinator plans the same SQL, and selects its own part with a [`JobPartSpec`].

use crate::contract::edition::PlannerEdition;
use crate::replace::meaning::ColumnNames;
use ef_proto::ids::OperatorId;
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The caller's settings for planning a job, in addition to its SQL.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlanOptions {
    /// The job's name.
    pub name: String,
    /// Parallelism of the job's operators; None: `SET 'parallelism.default'`, or 1.
    pub parallelism: Option<u32>,
    /// Parallelism of individual operators. Downstream operators that take their parallelism from their input inherit
    /// it.
    pub overrides: BTreeMap<OperatorId, u32>,
    /// The part of the job to plan. None: the job is not divided among tiers.
    pub cut: Option<JobPartSpec>,
    /// The version of the planner's translation rules. A job that resumes from state is planned with the version that
    /// wrote the state, so that its operator ids stay the same.
    pub edition: PlannerEdition,
    /// Whether to refuse a lookup that runs at this site although no option places its table there. It is off for jobs that
    /// have been accepted already.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_unplaced_lookups: bool,
    /// Whether a coordinator plans the job for its workers. Otherwise it runs in one process, or is only checked.
    #[serde(skip)]
    pub is_for_cluster: bool,
    /// Whether a bare SELECT over bounded tables emits only its final rows, instead of their changes.
    #[serde(skip)]
    pub wants_final_answer: bool,
    /// A `CREATE TABLE` for each file that the SQL names in place of a table, by its path.
    #[serde(skip)]
    pub file_tables: BTreeMap<String, String>,
}

impl PlanOptions {
    /// Whether sites run the operators of this tier.
    pub fn has_sites(&self, tier: Tier) -> bool {
        let Some(part) = &self.cut else { return false };
        part.tiers.split_last().is_some_and(|(_top_tier, site_tiers)| site_tiers.contains(&tier))
    }

    /// Whether workers run the operators of this tier for a coordinator in a higher one.
    pub fn has_remote_workers(&self, tier: Tier) -> bool {
        let top_tier = self.cut.as_ref().and_then(|part| part.tiers.last()).unwrap_or(&Tier::Cloud);
        self.is_for_cluster && tier < *top_tier && !self.has_sites(tier)
    }

    /// Whether the errors of this tier's operators reach a higher tier.
    pub fn reports_errors_to_higher_tier(&self, tier: Tier) -> bool {
        self.has_sites(tier) || self.has_remote_workers(tier)
    }
}

/// Selects which operators to plan when a job is divided among tiers: those that run in one tier, at one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPartSpec {
    /// The job's id at the coordinator that it was submitted to. It identifies the streams that carry the job's rows
    /// between tiers.
    pub job: String,
    /// The tiers that can run operators of the job, from the edge upwards. The last is the tier of the coordinator that
    /// the job was submitted to.
    pub tiers: Vec<Tier>,
    /// The tier that runs this part of the job.
    pub here: Tier,
    /// The name of the site for which the job is planned. It may be empty at the coordinator that the job was submitted
    /// to.
    pub site: String,
    pub labels: BTreeMap<String, String>,
    /// Whether sites send partial results to window aggregates in a parent tier, where these can be merged. If false,
    /// they send all rows.
    pub slices: bool,
    /// When a job is replaced, its bridges (streams between tiers) keep their old ids, so that buffered rows are still
    /// delivered. Maps each newly computed bridge id to the old id to use instead.
    pub continued: BTreeMap<OperatorId, OperatorId>,
    /// The output column names of operators that inherit state from the job's previous revision. They keep these names
    /// when their rows are sent between tiers.
    pub columns: ColumnNames,
}

impl JobPartSpec {
    /// Whether this is the part of the job that runs in the top tier, at the coordinator that the job was submitted to.
    pub fn is_top_tier(&self) -> bool {
        self.tiers.last() == Some(&self.here)
    }

    /// The part of the job that runs at `location`, for an imaginary site that matches it.
    pub fn for_location(&self, location: &PlacementConstraint) -> JobPartSpec {
        // `plant-*` becomes `plant-anyvalue`, which a narrower selector does not match. `plant-` would match itself.
        let patterns = location.selector.0.iter();
        let labels: BTreeMap<String, String> =
            patterns.map(|(label, pattern)| (label.clone(), pattern.replace('*', "anyvalue"))).collect();
        let site = labels.get(SiteSelector::NAME).map_or("any", String::as_str).to_owned();
        JobPartSpec { here: location.tier.unwrap_or(self.here), site, labels, ..self.clone() }
    }

    /// Whether the plan for this tier and site may differ from the plan of a job that runs in one place.
    pub fn affects_plan(&self) -> bool {
        self.tiers.len() > 1 || !self.site.is_empty()
    }
}
