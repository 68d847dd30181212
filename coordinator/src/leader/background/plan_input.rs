//! A job's SQL as the planner takes it, and the choice of the planner edition that fits the job's existing state.

use super::Result;
use crate::leader::planning::PlannerBackend;
use crate::manifests::savepoint;
use crate::meta::{JobRecord, hex};
use crate::planner::{JobPartSpec, PlanOptions, PlannedJob, PlannerEdition, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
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
    pub fn of(job: &JobRecord, planner: PlannerBackend) -> Result<PlanInput> {
        let damaged = || Error::corrupt("a model in the coordinator's state cannot be decoded");
        let read = |(path, model): (&String, &String)| Ok((path.clone(), hex::decode(model).ok_or_else(damaged)?));
        let models = job.models.iter().map(read).collect::<Result<_>>()?;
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
    pub async fn dated(job: &JobRecord, cut: Option<JobPartSpec>, planner: PlannerBackend) -> Result<PlanInput> {
        let mut text = PlanInput::of(job, planner)?;
        let Ok(plan) = Plan::decode(&job.plan) else { return Ok(text) };
        let streams = job.part.as_ref().map_or(0, |part| part.bridges);
        let fits = |planned: &PlannedJob| {
            // A guard has no state, but its id shows whether the join before it holds rows back.
            let matters = |op: &PlanOperator| op.kind.has_state() || matches!(op.kind, OperatorKind::Guard(_));
            let has = |op: &PlanOperator| !matters(op) || planned.plan.operator(op.id).is_some();
            [0, bridges::fingerprint(&planned.bridges)].contains(&streams) && plan.operators.iter().all(has)
        };

        // Look for the version of the planning rules that reproduces the job's plan. Ignore errors: they recur when
        // the caller plans the SQL.
        let _ = text.date(&PlanOptions { cut, ..PlanOptions::default() }, fits).await;
        Ok(text)
    }

    /// Selects the newest version of the planning rules whose plan satisfies `fits`. Returns whether there is one.
    pub async fn date(&mut self, options: &PlanOptions, fits: impl Fn(&PlannedJob) -> bool) -> Result<bool> {
        let first = self.edition;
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
        self.edition = first;
        planned.map(|_| false)
    }

    /// Changed SQL keeps the planning rules of its job, but must not do what the newest rules refuse.
    pub async fn check_revision(&self, old: &PlanInput, options: &PlanOptions) -> Result<()> {
        let is_changed = self.sql != old.sql || self.vars != old.vars;
        if is_changed
            && self.edition != PlannerEdition::default()
            && options.cut.as_ref().is_none_or(JobPartSpec::is_top)
        {
            self.plan_in_edition(options.clone(), PlannerEdition::default()).await?;
        }
        Ok(())
    }

    /// Selects the newest version of the planning rules that restores all of a savepoint, preferably with its guards.
    pub async fn date_by_savepoint(&mut self, options: &PlanOptions, manifest: &Manifest) -> Result<()> {
        let fits = |planned: &PlannedJob| savepoint::check(manifest, &planned.plan, false).is_ok();
        let is_writer = |planned: &PlannedJob| planned.plan.state_description == manifest.state_description;
        if !self.date(options, is_writer).await?
            && !self.date(options, |planned| fits(planned) && savepoint::has_guards(manifest, &planned.plan)).await?
            && !self.date(options, fits).await?
        {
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
pub fn written(models: &BTreeMap<String, Vec<u8>>) -> BTreeMap<String, String> {
    models.iter().map(|(path, model)| (path.clone(), hex::encode(model))).collect()
}
