//! The result of planning, and its encoding in standalone binaries and in messages to devices.
//!
//! A job may be divided among tiers, from edge sites up to the cloud, each of which plans its own part. Standalone
//! binaries and devices have no planner, so they get the result in encoded form.

use crate::replace::bridges::PlannedBridges;
use crate::replace::meaning::{self, StateMeanings};
use ef_proto::error::Error;
use ef_proto::placement::Tier;
use ef_proto::plan::{Plan, StateInheritance};
use ef_proto::state_transfer::StateOrigin;
use ef_proto::wire::generated::control;
use std::collections::BTreeMap;

/// The planner's result: the plan of a job or, if the job is divided among tiers, of the operators that run in one tier
/// and site.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedJob {
    /// The plan of the operators that run in this tier and site. It is empty if the whole job runs elsewhere.
    pub plan: Plan,
    /// A warning for each part of the SQL file that is ignored.
    pub notices: Vec<String>,
    /// The tiers that run parts of the job, lowest first. Empty if the job is not divided.
    pub tiers: Vec<Tier>,
    /// The bridges (streams between tiers) that connect the job's operators in different tiers.
    pub bridges: PlannedBridges,
    /// Whether an earlier version of the planner's rules may produce different operators for the same SQL.
    pub is_corrected: bool,
    /// A description of each operator's state, in all tiers. Used to carry state over to a new revision of the job.
    pub meanings: StateMeanings,
    /// The delivery guarantee of each path from a source to a sink of `plan`.
    pub guarantees: Vec<control::PathGuarantee>,
}

impl PlannedJob {
    pub fn to_wire(&self) -> control::Planned {
        let PlannedJob { plan, notices, tiers, bridges, is_corrected, meanings, guarantees } = self;
        control::Planned {
            plan: plan.encode(),
            notices: notices.clone(),
            tiers: tiers.iter().map(|tier| tier.name().into()).collect(),
            bridges: serde_json::to_string(bridges).expect("plain data"),
            is_corrected: *is_corrected,
            guarantees: guarantees.clone(),
            meanings: serde_json::to_string(meanings).expect("plain data"),
        }
    }

    pub fn from_wire(planned: control::Planned) -> Result<PlannedJob, Error> {
        let control::Planned { plan, notices, tiers, bridges, is_corrected, meanings, guarantees } = planned;
        Ok(PlannedJob {
            guarantees,
            plan: Plan::decode(&plan)?,
            notices,
            tiers: tiers.iter().map(|name| parse_tier(name)).collect::<Result<_, _>>()?,
            bridges: serde_json::from_str(&bridges).map_err(|error| undecodable_plan_error(&error))?,
            is_corrected,
            meanings: serde_json::from_str(&meanings).map_err(|error| undecodable_plan_error(&error))?,
        })
    }
}

/// Whether a job may have `'residency.columns'`, which plans do not keep. A false match, as in a comment, errs on the safe
/// side.
pub fn mentions_restricted_columns(sql: &str, vars: &BTreeMap<String, String>) -> bool {
    vars.values().map(String::as_str).chain([sql]).any(|text| text.contains("residency.columns"))
}

/// When a job's SQL changes from `old` to `new`, lists the operators that do not simply restore the state under their
/// own id: they inherit changed or other state, or must start empty.
pub fn list_state_inheritances(old: &PlannedJob, new: &PlannedJob) -> Vec<StateInheritance> {
    meaning::list_inheritances(&old.plan, &old.meanings, &new.plan, &new.meanings, StateOrigin::is_inheritance)
}

/// Like [`list_state_inheritances`], but also lists operators whose stored rows lose columns or whose keys are
/// reordered. A [`StateInheritance`] cannot describe those migrations, so the result must not be put into a plan. It
/// only predicts what a site will decide from its own checkpoint.
pub fn predict_state_inheritances(old: &PlannedJob, new: &PlannedJob) -> Vec<StateInheritance> {
    meaning::list_inheritances(&old.plan, &old.meanings, &new.plan, &new.meanings, |_| true)
}

fn parse_tier(name: &str) -> Result<Tier, Error> {
    Tier::parse(name).ok_or_else(|| undecodable_plan_error(&format_args!("`{name}` is not a tier")))
}

fn undecodable_plan_error(cause: &dyn std::fmt::Display) -> Error {
    Error::invalid(format!("the plan cannot be decoded: {cause}"))
}
