//! A job's SQL as the planner takes it, and the choice of the planner edition that fits the job's existing state.

use super::Result;
use crate::leader::planning::PlannerBackend;
use crate::manifests::savepoint;
use crate::meta::{JobRecord, hex};
use crate::planner::{JobPartSpec, PlanOptions, PlannedJob, PlannerEdition, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;

/// The inputs of planning: SQL, variables, model files and planner edition (the version of the planning rules).
#[derive(Default)]
pub struct PlanInput {
    pub sql: String,
    pub vars: BTreeMap<String, String>,
    pub models: BTreeMap<String, Vec<u8>>,
    pub edition: PlannerEdition,
    pub planner: PlannerBackend,
}

impl PlanInput {
    fn from_job(job: &JobRecord, planner: PlannerBackend) -> Result<PlanInput> {
        let mut models = BTreeMap::new();
        for (path, encoded) in &job.models {
            let model = hex::decode(encoded)
                .ok_or_else(|| Error::corrupt("a model in the coordinator's state cannot be decoded"))?;
            models.insert(path.clone(), model);
        }

        Ok(PlanInput {
            sql: job.sql.clone(),
            vars: job.vars.clone(),
            models,
            edition: PlannerEdition::default(),
            planner,
        })
    }

    /// Returns the input for replanning a job, with the version of the planning rules that reproduces the job's current
    /// operators and streams.
    pub async fn from_job_with_matching_edition(
        job: &JobRecord,
        cut: Option<JobPartSpec>,
        planner: PlannerBackend,
    ) -> Result<PlanInput> {
        let mut input = PlanInput::from_job(job, planner)?;
        let Ok(running_plan) = Plan::decode(&job.plan) else { return Ok(input) };
        let stream_fingerprint = job.part.as_ref().map_or(0, |split| split.bridges);

        // Ignore errors: they recur when the caller plans the SQL.
        let options = PlanOptions { cut, ..PlanOptions::default() };
        let _ = input
            .select_newest_edition(&options, |planned| {
                matches_stream_fingerprint(planned, stream_fingerprint)
                    && has_stateful_operators_of(planned, &running_plan)
            })
            .await;
        Ok(input)
    }

    /// Selects the newest version of the planning rules whose plan satisfies `fits`. Returns whether there is one.
    pub async fn select_newest_edition(
        &mut self,
        options: &PlanOptions,
        fits: impl Fn(&PlannedJob) -> bool,
    ) -> Result<bool> {
        let original_edition = self.edition;
        let planned = self.plan(options.clone()).await;
        match &planned {
            Ok(planned) if fits(planned) => return Ok(true),
            Ok(planned) if !planned.is_corrected => return Ok(false),
            // Newer rules may refuse a job that is already running.
            _ => {}
        }

        for edition in PlannerEdition::EARLIER {
            self.edition = edition;
            if self.plan(options.clone()).await.is_ok_and(|planned| fits(&planned)) {
                return Ok(true);
            }
        }
        self.edition = original_edition;
        planned.map(|_| false)
    }

    /// Changed SQL keeps the planning rules of its job, but must not do what the newest rules refuse.
    pub async fn check_changed_sql_against_newest_edition(&self, old: &PlanInput, options: &PlanOptions) -> Result<()> {
        let is_changed = self.sql != old.sql || self.vars != old.vars;
        if is_changed
            && self.edition != PlannerEdition::default()
            && options.cut.as_ref().is_none_or(JobPartSpec::is_top_tier)
        {
            self.plan_in_edition(options.clone(), PlannerEdition::default()).await?;
        }
        Ok(())
    }

    /// Selects the newest version of the planning rules that restores all of a savepoint, preferably with its guards.
    pub async fn select_edition_for_savepoint(&mut self, options: &PlanOptions, manifest: &Manifest) -> Result<()> {
        // The best edition is the one that wrote the savepoint.
        if self
            .select_newest_edition(options, |planned| planned.plan.state_description == manifest.state_description)
            .await?
        {
            return Ok(());
        }

        let restores_all = |planned: &PlannedJob| savepoint::check(manifest, &planned.plan, false).is_ok();
        if self
            .select_newest_edition(options, |planned| {
                restores_all(planned) && savepoint::has_guards(manifest, &planned.plan)
            })
            .await?
        {
            return Ok(());
        }

        if !self.select_newest_edition(options, restores_all).await? {
            self.edition = PlannerEdition::default();
        }
        Ok(())
    }

    pub async fn plan(&self, options: PlanOptions) -> Result<PlannedJob> {
        self.plan_in_edition(options, self.edition).await
    }

    pub async fn plan_in_edition(&self, options: PlanOptions, edition: PlannerEdition) -> Result<PlannedJob> {
        let options = serde_json::to_string(&PlanOptions { edition, ..options }).expect("plain data always serializes");
        let sql = self.sql.clone();
        let vars = self.vars.clone();
        let models = self.models.clone();
        self.planner.plan(PlanRequest { sql, vars, models, options }).await
    }
}

/// Hex-encodes the metadata of a job's ML models, for storage in the replicated log.
pub fn hex_encode_models(models: &BTreeMap<String, Vec<u8>>) -> BTreeMap<String, String> {
    models.iter().map(|(path, model)| (path.clone(), hex::encode(model))).collect()
}

/// Whether the planned streams from sites have this fingerprint. 0 means that it is unknown, and matches any.
pub fn matches_stream_fingerprint(planned: &PlannedJob, fingerprint: u64) -> bool {
    fingerprint == 0 || fingerprint == bridges::fingerprint(&planned.bridges)
}

fn has_stateful_operators_of(planned: &PlannedJob, running_plan: &Plan) -> bool {
    running_plan
        .operators
        .iter()
        // A guard has no state, but its id shows whether the join before it holds rows back.
        .filter(|operator| operator.kind.has_state() || matches!(operator.kind, OperatorKind::Guard(_)))
        .all(|operator| planned.plan.operator(operator.id).is_some())
}
