//! Plans the jobs of scenarios, and remembers recent plans.

use crate::checks::{Checked, Failure, Violation};
use crate::scenario::{Feature, Job, Scenario};
use crate::sql;
use ef_coordinator::planner::{self, JobPartSpec, ModelInspector, PlanOptions};
use ef_proto::placement::Tier;
use ef_proto::plan::{ModelSpec, Plan};
use ef_proto::schema::Schema;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

const RECENT_PLANS_MAX: usize = 32;

thread_local! {
    /// Each plan with a text of its SQL, parallelism and site, newest first.
    static RECENT_PLANS: RefCell<VecDeque<(String, Plan)>> = RefCell::default();
}

/// Plans a job or a gateway's part of it, and passes the plan through its stored format.
pub fn plan_job(scenario: &Scenario, job: &Job, parallelism: u32, site: Option<usize>) -> Checked<Plan> {
    let sql = format!("SET 'state.backend' = '{}';\n{}", ef_tests::STATE_BACKEND, sql::write_job(scenario, job));
    let key = format!("{parallelism} {site:?} {sql}");
    if let Some((_, plan)) = RECENT_PLANS.with_borrow(|plans| plans.iter().find(|(known, _)| *known == key).cloned()) {
        return Ok(plan);
    }

    let cut = scenario.has(Feature::Tiers).then(|| JobPartSpec {
        job: "job".into(),
        tiers: vec![Tier::Gateway, Tier::Cloud],
        here: site.map_or(Tier::Cloud, |_| Tier::Gateway),
        site: site.map(|site| format!("site{site}")).unwrap_or_default(),
        labels: BTreeMap::new(),
        slices: true,
        continued: BTreeMap::new(),
        columns: Default::default(),
    });

    let options = PlanOptions { cut, name: "job".into(), parallelism: Some(parallelism), ..PlanOptions::default() };
    let planned = planner::plan_part(&sql, &BTreeMap::new(), options, &NoFiles);
    let planned = planned.map_err(|error| Failure(Violation::Planning, error.to_string()))?;
    let plan = Plan::decode(&planned.plan.encode())?;

    RECENT_PLANS.with_borrow_mut(|plans| {
        plans.push_front((key, plan.clone()));
        plans.truncate(RECENT_PLANS_MAX);
    });
    Ok(plan)
}

struct NoFiles;

impl ModelInspector for NoFiles {
    fn inspect(&self, path: &str, _: &Schema, _: &Schema, _: &BTreeMap<String, String>) -> Result<ModelSpec, String> {
        Err(format!("a simulation has no file `{path}`"))
    }
}
