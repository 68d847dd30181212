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

/// Plans a job's current SQL with a new parallelism, under the planning rules (edition) that keep its operator ids.
/// For a job that is split between this cluster and edge sites, `local_part` selects the operators that run here.
pub async fn plan_rescale(
    id: RequestId,
    job: JobRecord,
    request: RescaleJobRequest,
    local_part: Option<JobPartSpec>,
) -> Result<LeaderEvent> {
    // The leader uses this to detect whether the job has changed while this task was planning.
    let basis = PlanBasis::from_job(&job);

    // Overrides set the parallelism of single operators.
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
    let input = PlanInput::from_job_with_matching_edition(&job, local_part.clone(), PlannerBackend::default()).await?;
    let options = PlanOptions {
        name: job.name.clone(),
        parallelism,
        overrides: overrides.clone(),
        cut: local_part,
        ..PlanOptions::default()
    };

    let mut new_plan = input.plan(options).await?.plan;
    // Keep the list of operators that take over state from the job's previous SQL, which planning does not reproduce.
    new_plan.heirs = old_plan.heirs;
    if new_plan.max_parallelism != old_plan.max_parallelism {
        return Err(Error::new(
            ErrorCode::Internal,
            "replanning has changed the job's number of key groups, which must stay the same",
        ));
    }

    let plan = new_plan.encode();
    let new_sql = None;
    let change = Box::new(PlanChange { plan, parallelism, overrides, text: new_sql });
    Ok(LeaderEvent::Replanned { id, job: job.id, basis, dry_run: request.dry_run, change, response: None })
}
