//! Plans a running job again with another parallelism.

use super::Result;
use super::plan_input::PlanInput;
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::planning::PlannerBackend;
use crate::meta::{JobRecord, PlanBasis, PlanChange};
use crate::planner::{JobPartSpec, PlanOptions};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::OperatorId;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;

/// Plans a job's current SQL with a new parallelism.
pub async fn plan_rescale(
    id: RequestId,
    job: JobRecord,
    request: RescaleJobRequest,
    cut: Option<JobPartSpec>,
) -> Result<LeaderEvent> {
    let basis = PlanBasis::of(&job);
    let mut overrides = job.overrides.clone();
    if request.parallelism.is_some() {
        overrides.clear(); // the new parallelism applies to every operator that the request does not name
    }

    for (operator, parallelism) in &request.operators {
        let operator = u64::from_str_radix(operator, 16)
            .map_err(|_| Error::invalid(format!("`{operator}` is not an operator's id")))?;
        overrides.insert(OperatorId(operator), *parallelism);
    }

    let parallelism = request.parallelism.or(job.parallelism);
    let old_plan = Plan::decode(&job.plan)?;
    let input = PlanInput::from_job_with_matching_edition(&job, cut.clone(), PlannerBackend::default()).await?;
    let options = PlanOptions {
        name: job.name.clone(),
        parallelism,
        overrides: overrides.clone(),
        cut,
        ..PlanOptions::default()
    };

    let mut new_plan = input.plan(options).await?.plan;
    new_plan.heirs = old_plan.heirs;
    if new_plan.max_parallelism != old_plan.max_parallelism {
        return Err(Error::new(
            ErrorCode::Internal,
            "replanning has changed the job's number of key groups, which must stay the same",
        ));
    }

    let plan = new_plan.encode();
    let change = Box::new(PlanChange { plan, parallelism, overrides, text: None });
    Ok(LeaderEvent::Replanned { id, job: job.id, basis, dry_run: request.dry_run, change, response: None })
}
