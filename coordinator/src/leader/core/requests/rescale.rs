//! Rescales a job in two steps. First it is planned with the new parallelism in the background. Then the two plans are
//! compared, and the change is proposed for the failover regions that differ.

use super::RequestHandler;
use crate::leader::core::effects::LeaderEffect;
use crate::leader::core::job::plans::highest_parallelism;
use crate::leader::core::slots::{SlotRequest, count_required_slots};
use crate::leader::core::tier_split::current_tier_split;
use crate::leader::core::views::check_job_not_owned_by_parent;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, JobState, MetaCommand, PlanChange};
use ef_proto::compact::CompactSort;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::plan::{Plan, PlanOperator, TaskGraph, reword_generated_names};
use ef_proto::wire::generated::control::{RescaleJobRequest, RescaleJobResponse, Rescaled};

/// A job's plans before and after a rescale.
pub struct PlannedRescale {
    job_id: JobId,
    change: PlanChange,
    old_plan: Plan,
    new_plan: Plan,
    new_tasks: TaskGraph,
    /// The failover regions that must be redeployed.
    regions: Vec<u32>,
}

impl RequestHandler<'_> {
    pub fn start_planning_rescale(&mut self, mut request: RescaleJobRequest) -> Result<(), Error> {
        let job = self.view.find_job_in_state(&request.job, &[JobState::Running, JobState::Pending], "rescale")?;
        check_job_not_owned_by_parent(job, "rescale")?;
        self.view.check_no_plan_change_pending(job)?;
        if request.parallelism.is_none() && request.operators.is_empty() {
            return Err(Error::invalid("cannot rescale the job: neither a parallelism nor an operator is given"));
        }

        // The planner knows operators only by id.
        let plan = Plan::decode(&job.plan)?;
        for (id_or_name, parallelism) in std::mem::take(&mut request.operators) {
            request.operators.insert(resolve_operator_id(&id_or_name, &plan, job)?.to_string(), parallelism);
        }

        let split = current_tier_split(job, self.view.config);
        self.outbox.push(LeaderEffect::Replan { id: self.request_id, job: job.id.clone(), request, part_spec: split });
        Ok(())
    }

    /// Replies with what the rescale would do, and changes nothing.
    pub fn reply_with_rescale_preview(&mut self, rescale: &PlannedRescale) -> Result<(), Error> {
        if !rescale.is_noop()
            && let Err(reason) = self.view.slot_planner().check_slots_available(rescale.to_slot_request())
        {
            return Err(Error::new(ErrorCode::Conflict, reason));
        }

        self.reply(rescale.to_response());
        Ok(())
    }

    pub fn propose_rescale(&mut self, rescale: PlannedRescale) -> Result<(), Error> {
        if let Err(reason) = self.view.slot_planner().check_slots_available(rescale.to_slot_request()) {
            let message = format!("the rescaled job would not fit on the workers: {reason}");
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let old = highest_parallelism(&rescale.old_plan).unwrap_or(0);
        let new = highest_parallelism(&rescale.new_plan).unwrap_or(0);
        let message = format!("rescaled from parallelism {old} to {new}");
        let response = rescale.to_response();
        self.propose_plan_change(rescale.job_id, rescale.change, rescale.regions, message, response);
        Ok(())
    }

    /// Proposes a new plan, for a rescale or for new SQL, that takes effect at the job's next checkpoint.
    pub(super) fn propose_plan_change(
        &mut self,
        job: JobId,
        change: PlanChange,
        regions: Vec<u32>,
        message: String,
        response: LeaderResponse,
    ) {
        let PlanChange { plan, parallelism, overrides, text } = change;
        let command = MetaCommand::Rescale {
            job,
            at_ms: self.now,
            plan,
            parallelism,
            overrides,
            text: text.map(Box::new),
            regions,
            message,
        };
        self.propose_then_reply(command, response);
    }
}

impl PlannedRescale {
    pub fn new(job: &JobRecord, change: PlanChange) -> Result<PlannedRescale, Error> {
        let old_plan = Plan::decode(&job.plan)?;
        let new_plan = Plan::decode(&change.plan)?;
        let old_tasks = old_plan.tasks();
        let new_tasks = new_plan.tasks();

        let mut regions = Vec::new();
        for new in &new_plan.operators {
            if old_plan.operator(new.id).is_none_or(|old| old.parallelism != new.parallelism) {
                regions.extend(new_tasks.of(new.id).map(|task| task.region));
            }
        }

        // A rescale may also remove an operator, such as a local pre-aggregation.
        for removed in old_plan.operators.iter().filter(|old| new_plan.operator(old.id).is_none()) {
            regions.extend(old_tasks.of(removed.id).map(|task| task.region));
        }

        regions.compact_sort();
        regions.dedup();
        Ok(PlannedRescale { job_id: job.id.clone(), change, old_plan, new_plan, new_tasks, regions })
    }

    pub fn is_noop(&self) -> bool {
        self.regions.is_empty()
    }

    pub fn count_required_slots(&self) -> u32 {
        count_required_slots(&self.new_tasks)
    }

    fn to_slot_request(&self) -> SlotRequest<'_> {
        SlotRequest { job_id: &self.job_id, tasks: &self.new_tasks, regions: &self.regions }
    }

    fn to_response(&self) -> LeaderResponse {
        let operators = self.new_plan.operators.iter().map(|new| Rescaled {
            id: new.id.to_string(),
            name: new.name.clone(),
            old_parallelism: self.old_plan.operator(new.id).map_or(0, |old| old.parallelism),
            new_parallelism: new.parallelism,
        });

        let mut restarting = 0;
        let mut untouched = 0;
        for task in &self.new_tasks.tasks {
            if self.regions.contains(&task.region) {
                restarting += task.parallelism;
            } else {
                untouched += task.parallelism;
            }
        }

        let job = self.job_id.0.clone();
        LeaderResponse::RescaleJob(RescaleJobResponse { job, operators: operators.collect(), restarting, untouched })
    }
}

fn resolve_operator_id(id_or_name: &str, plan: &Plan, job: &JobRecord) -> Result<OperatorId, Error> {
    let mut matches: Vec<&PlanOperator> = plan
        .operators
        .iter()
        .filter(|operator| operator.name == id_or_name || operator.id.to_string() == id_or_name)
        .collect();
    // Messages show the expressions in a name as SQL.
    if matches.is_empty() {
        matches.extend(plan.operators.iter().filter(|operator| reword_generated_names(&operator.name) == id_or_name));
    }

    match matches[..] {
        [operator] => Ok(operator.id),
        [] => {
            let names: Vec<String> =
                plan.operators.iter().map(|operator| format!("`{}`", reword_generated_names(&operator.name))).collect();
            let message = format!("job `{}` has no operator `{id_or_name}`; it has {}", job.name, names.join(", "));
            Err(Error::new(ErrorCode::NotFound, message))
        }
        _ => {
            let ids: Vec<String> = matches.iter().map(|operator| operator.id.to_string()).collect();
            let message = format!("several operators are called `{id_or_name}`; use one of the ids {}", ids.join(", "));
            Err(Error::invalid(message))
        }
    }
}
