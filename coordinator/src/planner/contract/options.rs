//! Options of the caller.

use crate::planner::contract::edition::Edition;
use crate::planner::replace::meaning::ColumnNames;
use ef_proto::ids::OperatorId;
use ef_proto::place::Tier;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlanOptions {
    /// The job's name.
    pub name: String,
    /// Parallelism of the job's operators; None: `SET 'parallelism.default'`, or 1.
    pub parallelism: Option<u32>,
    /// Parallelism of single operators. Operators that only follow them have the same.
    pub overrides: BTreeMap<OperatorId, u32>,
    /// None: one place runs the whole job.
    pub cut: Option<Cut>,
    /// An earlier edition for a job that continues from state of that time.
    pub edition: Edition,
}

/// The part of a job that one place runs, when the job is divided among tiers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The job's id at the coordinator that it was submitted to: it names the streams between the parts.
    pub job: String,
    /// The tiers that can run parts, from below; the last is that of the coordinator that it was submitted to.
    pub tiers: Vec<Tier>,
    /// The tier whose part this is.
    pub here: Tier,
    /// The site whose part this is, and its labels. At the coordinator that the job was submitted to the site may be empty.
    pub site: String,
    pub labels: BTreeMap<String, String>,
    /// Whether places send partial results to window aggregates above them, where these can be merged. False: they send
    /// all rows.
    pub slices: bool,
    /// Bridges that continue those of an older text, and so have their ids ([`bridges::continued`]).
    pub continued: BTreeMap<OperatorId, OperatorId>,
    /// The column names of operators that continue those of an older text: rows cross bridges under these names.
    pub columns: ColumnNames,
}

impl Cut {
    /// Whether this is the part of the coordinator that the job was submitted to.
    pub fn is_top(&self) -> bool {
        self.tiers.last() == Some(&self.here)
    }

    /// Whether the plan may differ from that of a job without a cut.
    pub fn says_something(&self) -> bool {
        self.tiers.len() > 1 || !self.site.is_empty()
    }
}
