//! Builds the request that makes a worker run its tasks of a failover region: the plan, the placement, and the part
//! of a checkpoint to restore.

use super::JobController;
use crate::leader::core::job::plans::receives_from_sites;
use crate::leader::core::job::residency::{has_uncovered_columns, withhold_errors_of_lower_tiers};
use crate::leader::redaction::Audience;
use ef_proto::checkpoint::Manifest;
use ef_proto::connector::SourceConnector;
use ef_proto::expr::Expr;
use ef_proto::features::CLUSTER;
use ef_proto::ids::WorkerId;
use ef_proto::plan::{ON_TRIAL, OperatorKind, Plan};
use ef_proto::redaction::{HiddenSecrets, MASK};
use ef_proto::rpc::{AgentCommand, DeployRequest, RegionPlacement};
use ef_proto::schema::{DataType, Field};
use ef_proto::state_transfer::plan_state_transfer;
use std::collections::BTreeMap;

impl JobController<'_> {
    /// Returns None if the region's placement is gone or outdated.
    pub(super) fn build_deploy_request(&self, region: u32, worker: &WorkerId) -> Option<DeployRequest> {
        let job = self.context.job;
        let deployed = job.regions.get(&region)?;
        let restore = match (deployed.restore, self.execution.checkpoints.latest_manifest()) {
            (None, _) => None,
            (Some(epoch), Some(manifest)) if manifest.epoch == epoch => {
                Some(self.restrict_manifest_to_region(manifest, region))
            }
            // There is a newer checkpoint, which the region will start from instead.
            (Some(_), _) => return None,
        };

        let mut peers = BTreeMap::new();
        for peer in deployed.slots.keys() {
            let address = self.context.workers.get(peer).map(|peer| peer.hello.data_address.clone());
            peers.insert(peer.clone(), address.unwrap_or_default());
        }

        // Set only if the job is stopping, so that the new tasks stop too: whether they drain first.
        let stop_with_drain = self.stop_command_if_due().map(|stop| matches!(stop, AgentCommand::Stop { drain: true }));

        Some(DeployRequest {
            plan: self.encode_plan_for_workers(),
            placement: RegionPlacement { here: worker.clone(), peers, tasks: deployed.tasks.clone() },
            restore,
            state: job.state_root.clone(),
            slots: deployed.slots.get(worker).copied().unwrap_or(1),
            stop: stop_with_drain,
            registry: self.model_registry_location(),
            models: job.scoring.current.clone(),
        })
    }

    /// Keeps the operator states that have an heir in the region: an operator of the current plan that restores them.
    fn restrict_manifest_to_region(&self, manifest: &Manifest, region: u32) -> Manifest {
        let transfer = plan_state_transfer(manifest, &self.execution.plan);
        let operators = manifest.operators.iter().filter(|state| {
            transfer
                .list_heirs(state.id)
                .filter_map(|heir| self.execution.tasks.of(heir))
                .any(|task| task.region == region)
        });
        Manifest { operators: operators.cloned().collect(), ..manifest.clone() }
    }

    /// The credentials that workers must hide. None if there are none, or if the only user has just given them.
    fn list_credentials_in_plan(&self) -> Option<HiddenSecrets> {
        if !CLUSTER || self.context.config.is_single_job_process() {
            return None;
        }

        let job = self.context.job;
        let credentials = Audience::Operator.list_hidden_values(&job.sql, &job.vars);
        credentials.iter().next()?;

        // A worker must not learn a value only in order to hide it. The spellings of one value share their replacement.
        let plan = String::from_utf8_lossy(&job.plan);
        let used: Vec<&str> =
            credentials.iter().filter(|(value, _)| plan.contains(value)).map(|(_, replacement)| replacement).collect();
        let mut hidden = HiddenSecrets::default();
        for (value, replacement) in credentials.iter() {
            if plan.contains(value) || (replacement != MASK && used.contains(&replacement)) {
                hidden.add(value, replacement);
            }
        }
        Some(hidden)
    }

    /// Adds to the stored plan whether the job's SQL can still be rolled back, which sites its windows wait for, and
    /// what its workers must not report.
    fn encode_plan_for_workers(&self) -> Vec<u8> {
        let job = self.context.job;
        let is_on_trial = self.context.can_roll_back_revision();
        let has_sites = job.part.is_some();
        let is_uncovered =
            !self.context.config.is_single_job_process() && has_uncovered_columns(job, &self.execution.plan);
        let credentials = self.list_credentials_in_plan();
        let needs_additions = is_on_trial || has_sites || is_uncovered || credentials.is_some();
        if !needs_additions {
            return job.plan.clone();
        }
        let Ok(mut plan) = Plan::decode(&job.plan) else { return job.plan.clone() };

        if is_uncovered {
            withhold_errors_of_lower_tiers(&mut plan, job, self.context.config.tier);
        }
        if let Some(credentials) = &credentials {
            plan.set_hidden_values(credentials);
        }
        if is_on_trial {
            plan.config.insert(ON_TRIAL.into(), "true".into());
        }
        for operator in &mut plan.operators {
            if let OperatorKind::Source(source) = &mut operator.kind
                && let SourceConnector::Bridge(bridge) = &mut source.connector
                && receives_from_sites(bridge)
            {
                self.sites.fill_in_awaited_sites(bridge, job, operator.id);
            }
        }
        if CLUSTER && has_sites {
            attribute_sums_to_their_senders(&mut plan);
        }
        plan.encode()
    }
}

/// A federated learner keeps the newest sums of each site, by the name in their first column. That name must be the one with
/// which the site has connected, or a site could replace the sums of others.
fn attribute_sums_to_their_senders(plan: &mut Plan) {
    const SITE_COLUMN: usize = 0;

    let merges_sums = |id| match plan.operator(id).map(|operator| &operator.kind) {
        Some(OperatorKind::Learn(learn)) => learn.federation.as_ref().is_some_and(|federation| federation.merges),
        _ => false,
    };
    let producers: Vec<_> = plan.edges.iter().filter(|edge| merges_sums(edge.to)).map(|edge| edge.from).collect();

    for operator in plan.operators.iter_mut().filter(|operator| producers.contains(&operator.id)) {
        if let OperatorKind::Source(source) = &mut operator.kind
            && matches!(source.connector, SourceConnector::Bridge(_))
        {
            let sender_column = source.physical.len();
            source.physical.fields.push(Field::new("sender", DataType::String, true));
            source.metadata.push((sender_column, "site".into()));
            source.project[SITE_COLUMN] = Expr::column(sender_column, DataType::String);
        }
    }
}

#[cfg(all(test, feature = "sql"))]
mod tests {
    use super::*;
    use crate::no_models::NoModels;
    use crate::planner::{JobPartSpec, PlanOptions, plan};
    use ef_proto::placement::Tier;

    #[test]
    fn sums_have_the_name_of_their_sender_whatever_they_claim() {
        let sql = "CREATE TABLE t (x DOUBLE, y INT) WITH ('connector' = 'datagen', 'tier' = 'gateway');
            CREATE MODEL m INPUT (x DOUBLE) OUTPUT (p DOUBLE) WITH ('provider' = 'learn',
              'algorithm' = 'logistic-regression', 'federated' = 'true', 'publish.interval' = '1 s');
            CREATE TABLE o WITH ('connector' = 'blackhole', 'tier' = 'gateway') AS
            SELECT p FROM ML_LEARN(TABLE t, MODEL m, DESCRIPTOR(y), DESCRIPTOR(x));";
        let cloud = JobPartSpec {
            job: "j".into(),
            tiers: vec![Tier::Gateway, Tier::Cloud],
            here: Tier::Cloud,
            site: String::new(),
            labels: BTreeMap::new(),
            slices: true,
            continued: BTreeMap::new(),
            columns: BTreeMap::new(),
        };
        let options = PlanOptions { cut: Some(cloud), ..PlanOptions::default() };
        let mut planned = plan(sql, &BTreeMap::new(), options, &NoModels).expect("it is accepted");

        attribute_sums_to_their_senders(&mut planned);

        let deployed = Plan::decode(&planned.encode()).expect("it is still valid");
        let OperatorKind::Source(source) = &deployed.operators[0].kind else { panic!("{deployed:?}") };
        assert_eq!(source.metadata, [(4, "site".to_string())]);
        assert_eq!(source.project[0], Expr::column(4, DataType::String));
    }
}
