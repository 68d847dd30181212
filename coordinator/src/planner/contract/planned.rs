//! The result of planning, and its form in a program's file and on the way to a device.

use crate::planner::replace::bridges::Bridges;
use crate::planner::replace::meaning::{self, Meanings};
use ef_proto::error::Error;
use ef_proto::place::Tier;
use ef_proto::plan::{Heir, Plan};
use ef_proto::wire::generated::control;

/// The part of a job that one place runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Planned {
    /// Has no operators if other places run the whole job.
    pub plan: Plan,
    /// A notice for each part of the file that is ignored.
    pub notices: Vec<String>,
    /// The tiers that run parts of the job, from below. Empty: it is not divided.
    pub tiers: Vec<Tier>,
    /// Between the parts.
    pub bridges: Bridges,
    /// An earlier edition may give other operators.
    pub is_corrected: bool,
    /// The meaning of each operator's state, at all places.
    pub meanings: Meanings,
}

impl Planned {
    pub fn to_wire(&self) -> control::Planned {
        let Planned { plan, notices, tiers, bridges, is_corrected, meanings } = self;
        control::Planned {
            plan: plan.encode(),
            notices: notices.clone(),
            tiers: tiers.iter().map(|tier| tier.name().into()).collect(),
            bridges: serde_json::to_string(bridges).expect("plain data"),
            is_corrected: *is_corrected,
            meanings: serde_json::to_string(meanings).expect("plain data"),
        }
    }

    pub fn from_wire(planned: control::Planned) -> Result<Planned, Error> {
        let control::Planned { plan, notices, tiers, bridges, is_corrected, meanings } = planned;
        let unknown = |what: &dyn std::fmt::Display| Error::invalid(format!("the plan does not read back: {what}"));
        let tier = |name: &String| Tier::parse(name).ok_or_else(|| unknown(&format_args!("`{name}` is no tier")));
        Ok(Planned {
            plan: Plan::decode(&plan)?,
            notices,
            tiers: tiers.iter().map(tier).collect::<Result<_, _>>()?,
            bridges: serde_json::from_str(&bridges).map_err(|error| unknown(&error))?,
            is_corrected,
            meanings: serde_json::from_str(&meanings).map_err(|error| unknown(&error))?,
        })
    }
}

/// The operators of this place that continue with state of the old text. Operators that both texts have are not listed:
/// they keep all their state.
pub fn heirs(old: &Planned, new: &Planned) -> Vec<Heir> {
    meaning::heirs((&old.plan, &old.meanings), (&new.plan, &new.meanings))
}
