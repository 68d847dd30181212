//! Plans the jobs of scenarios, and remembers recent plans.

use crate::checks::{Checked, Failure, Violation};
use crate::files::SimulatedFiles;
use crate::scenario::{Feature, Job, Scenario};
use crate::sql;
use ef_coordinator::planner::{self, JobPartSpec, PlanOptions, PlannedJob};
use ef_job_test::harness::{StreamLineage, TOP_SITE};
use ef_proto::placement::Tier;
use ef_proto::plan::{Plan, StateInheritance};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

const RECENT_PLANS_MAX: usize = 128;

thread_local! {
    /// Each plan with a text of its SQL and options, newest first.
    static RECENT_PLANS: RefCell<VecDeque<(String, Rc<PlannedJob>)>> = RefCell::default();
}

/// Where a part of the job runs, in the order in which rows travel. Without tiers, everything runs in the cloud.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// The gateway that reads the partition of this number.
    Gateway(usize),
    Region,
    Cloud,
}

impl Location {
    pub fn name_site(self) -> String {
        match self {
            Location::Gateway(number) => format!("north/{number}"),
            Location::Region => "north".into(),
            Location::Cloud => TOP_SITE.into(),
        }
    }

    pub fn tier(self) -> Tier {
        match self {
            Location::Gateway(_) => Tier::Gateway,
            Location::Region => Tier::Regional,
            Location::Cloud => Tier::Cloud,
        }
    }
}

pub fn list_locations(scenario: &Scenario) -> Vec<Location> {
    let mut locations = Vec::new();
    if scenario.has(Feature::Tiers) {
        locations.extend((0..scenario.partitions).map(Location::Gateway));
        locations.extend(scenario.has(Feature::Region).then_some(Location::Region));
    }
    locations.push(Location::Cloud);
    locations
}

/// A job's SQL, and what its streams between tiers have inherited from earlier SQL.
#[derive(Clone)]
pub struct Revision {
    pub job: Job,
    lineage: StreamLineage,
}

impl Revision {
    pub fn new(job: Job) -> Revision {
        Revision { job, lineage: StreamLineage::default() }
    }

    /// The next revision, whose streams continue those of this one.
    pub fn replace_job(&self, scenario: &Scenario, job: Job, parallelism: u32) -> Checked<Revision> {
        let mut next = Revision { job, ..self.clone() };
        if !scenario.has(Feature::Tiers) {
            return Ok(next);
        }

        let old = self.plan_part(scenario, parallelism, Location::Cloud)?;
        let new = next.plan_part(scenario, parallelism, Location::Cloud)?;
        next.lineage.continue_streams(&old, &new);
        Ok(next)
    }

    /// What a replacement derives from the SQL of both revisions, for a checkpoint without a description.
    pub fn list_heirs(
        &self,
        next: &Revision,
        scenario: &Scenario,
        parallelism: u32,
        location: Location,
    ) -> Checked<Vec<StateInheritance>> {
        let old = self.plan_part(scenario, parallelism, location)?;
        let new = next.plan_part(scenario, parallelism, location)?;
        Ok(planner::list_state_inheritances(&old, &new))
    }

    /// The plan of the operators at one location, which may be none.
    pub fn plan(&self, scenario: &Scenario, parallelism: u32, location: Location) -> Checked<Plan> {
        Ok(self.plan_part(scenario, parallelism, location)?.plan.clone())
    }

    /// Plans a part of the job, and passes the plan through its stored format.
    fn plan_part(&self, scenario: &Scenario, parallelism: u32, location: Location) -> Checked<Rc<PlannedJob>> {
        let sql =
            format!("SET 'state.backend' = '{}';\n{}", ef_tests::STATE_BACKEND, sql::write_job(scenario, &self.job));
        let cut = scenario.has(Feature::Tiers).then(|| self.describe_part(scenario, location));
        let key = format!("{parallelism} {cut:?} {sql}");
        if let Some((_, planned)) = RECENT_PLANS.with_borrow(|all| all.iter().find(|(known, _)| *known == key).cloned())
        {
            return Ok(planned);
        }

        let options = PlanOptions { cut, name: "job".into(), parallelism: Some(parallelism), ..PlanOptions::default() };
        let planned = planner::plan_part(&sql, &BTreeMap::new(), options, &SimulatedFiles);
        let mut planned = planned.map_err(|error| Failure(Violation::Planning, error.to_string()))?;
        if !planned.plan.operators.is_empty() {
            planned.plan = Plan::decode(&planned.plan.encode())?;
        }

        let planned = Rc::new(planned);
        RECENT_PLANS.with_borrow_mut(|plans| {
            plans.push_front((key, planned.clone()));
            plans.truncate(RECENT_PLANS_MAX);
        });
        Ok(planned)
    }

    fn describe_part(&self, scenario: &Scenario, location: Location) -> JobPartSpec {
        let mut tiers = vec![Tier::Gateway, Tier::Regional, Tier::Cloud];
        tiers.retain(|tier| *tier != Tier::Regional || scenario.has(Feature::Region));

        // Only a federated learner reads its site's name. Other gateways share one plan.
        let site = match location {
            Location::Gateway(_) if !scenario.is_federated() => "north/gateway".into(),
            _ => location.name_site(),
        };
        self.lineage.describe_part(tiers, location.tier(), site)
    }
}
