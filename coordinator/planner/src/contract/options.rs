//! Options that the caller passes to the planner.

use crate::contract::edition::PlannerEdition;
use crate::replace::meaning::ColumnNames;
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlanOptions {
    /// The job's name.
    pub name: String,
    /// Parallelism of the job's operators; None: `SET 'parallelism.default'`, or 1.
    pub parallelism: Option<u32>,
    /// Parallelism of individual operators. Operators that only follow one of them inherit it.
    pub overrides: BTreeMap<OperatorId, u32>,
    /// The part of the job to plan. None: the job is not divided among tiers.
    pub cut: Option<JobPartSpec>,
    /// The planner edition. An earlier one is used for a job that resumes from state written by it.
    pub edition: PlannerEdition,
}

/// Selects the part of a job that one tier and site runs, when the job is divided among tiers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPartSpec {
    /// The job's id at the coordinator that it was submitted to. It identifies the streams between the parts.
    pub job: String,
    /// The tiers that can run parts, lowest first. The last is the tier of the coordinator that the job was submitted to.
    pub tiers: Vec<Tier>,
    /// The tier whose part this is.
    pub here: Tier,
    /// The site whose part this is, and its labels. At the coordinator that the job was submitted to the site may be empty.
    pub site: String,
    pub labels: BTreeMap<String, String>,
    /// Whether sites send partial results to window aggregates in a parent tier, where these can be merged. If false,
    /// they send all rows.
    pub slices: bool,
    /// Bridges that continue those of an earlier revision, and so keep their ids ([`bridges::continued`]).
    pub continued: BTreeMap<OperatorId, OperatorId>,
    /// The column names of operators that continue those of an earlier revision. Rows cross bridges under these names.
    pub columns: ColumnNames,
}

impl JobPartSpec {
    /// Whether this is the part of the coordinator that the job was submitted to.
    pub fn is_top(&self) -> bool {
        self.tiers.last() == Some(&self.here)
    }

    /// Whether the plan may differ from that of an undivided job.
    pub fn affects_plan(&self) -> bool {
        self.tiers.len() > 1 || !self.site.is_empty()
    }
}
