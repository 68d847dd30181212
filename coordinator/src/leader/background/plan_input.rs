//! A job's SQL as the planner takes it, and the choice of the planner edition that fits the job's existing state.
//!
//! An edition is a version of the planning rules. A newer one may give the same SQL other operator ids, under which the
//! job's state would not be found. So the editions are tried from the newest (the default) to the oldest.
//!
//! For a job that is split between a cluster and edge sites, a `cut` selects the part to plan. The edition must then
//! also reproduce the streams between the parts (bridges), which are compared by a hash: the stream fingerprint.

use super::{Result, STORED_INPUT_BYTES_MAX};
use crate::leader::limits::check_size;
use crate::leader::planning::PlannerBackend;
use crate::leader::redaction::Audience;
use crate::manifests::savepoint;
use crate::meta::{JobRecord, hex};
use crate::planner::{JobPartSpec, PlanOptions, PlannedJob, PlannerEdition, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;

/// The stream fingerprint of a job for which none is recorded. It matches any streams.
pub const UNKNOWN_FINGERPRINT: u64 = 0;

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
    /// Refuses input that a cluster's log could not store.
    pub fn check_stored_size(&self) -> Result<()> {
        if !CLUSTER {
            return Ok(());
        }

        let stored_input = (&self.sql, &self.vars, hex_encode_models(&self.models));
        let stored_bytes = serde_json::to_vec(&stored_input).expect("plain data always serializes").len();
        check_size("SQL with its variables, modules and models", stored_bytes, "bytes as JSON", STORED_INPUT_BYTES_MAX)
    }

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
        let stream_fingerprint = job.part.as_ref().map_or(UNKNOWN_FINGERPRINT, |split| split.bridges);

        // The call sets `input.edition`. Ignore its errors: they recur when the caller plans the SQL.
        let options = PlanOptions { cut, ..PlanOptions::default() };
        let _ = input
            .select_newest_edition(&options, |planned| {
                matches_stream_fingerprint(planned, stream_fingerprint)
                    && has_stateful_operators_of(planned, &running_plan)
            })
            .await;
        Ok(input)
    }

    /// Keeps the current edition if its plan satisfies `fits`, and otherwise selects the newest of the old editions
    /// whose plan does. Returns whether any fits.
    pub async fn select_newest_edition(
        &mut self,
        options: &PlanOptions,
        fits: impl Fn(&PlannedJob) -> bool,
    ) -> Result<bool> {
        let original_edition = self.edition;
        let planned = self.plan(options.clone()).await;
        match &planned {
            Ok(planned) if fits(planned) => return Ok(true),
            // No rule that differs between editions applies to this SQL, so earlier ones would give the same plan.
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
        // No edition fits. Return the error of the first attempt, if it had one.
        self.edition = original_edition;
        planned.map(|_| false)
    }

    /// Changed SQL keeps the edition of its job, but must not do what the newest edition refuses. Only the coordinator
    /// that the job was submitted to (the top tier) checks this.
    pub async fn check_changed_sql_against_newest_edition(&self, old: &PlanInput, options: &PlanOptions) -> Result<()> {
        let is_changed = self.sql != old.sql || self.vars != old.vars;
        let newest_edition = PlannerEdition::default();
        let is_top_tier = options.cut.as_ref().is_none_or(JobPartSpec::is_top_tier);
        if is_changed && self.edition != newest_edition && is_top_tier {
            self.plan_in_edition(options.clone(), newest_edition).await?;
        }
        Ok(())
    }

    /// Selects the newest edition whose plan restores all of a savepoint's state.
    pub async fn select_edition_for_savepoint(&mut self, options: &PlanOptions, manifest: &Manifest) -> Result<()> {
        // The best edition is the one that wrote the savepoint.
        if self
            .select_newest_edition(options, |planned| planned.plan.state_description == manifest.state_description)
            .await?
        {
            return Ok(());
        }

        // Next best is one that restores all state and has the same guards (quality checks of ML models). The last
        // resort is one that only restores all state.
        let restores_all = |planned: &PlannedJob| savepoint::restores_all_state(manifest, &planned.plan);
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
        let planned = self.planner.plan(PlanRequest { sql, vars, models, options }).await;
        planned.map_err(|error| error.with_message(self.hide_credentials(error.message.clone())))
    }

    /// For text that is returned to an operator, who may not be the one that gave the variables.
    pub fn hide_credentials(&self, mut text: String) -> String {
        if CLUSTER {
            Audience::Operator.list_hidden_values(&self.sql, &self.vars).hide_in_place(&mut text);
        }
        text
    }
}

/// Hex-encodes the metadata of a job's ML models, for storage in the replicated log.
pub fn hex_encode_models(models: &BTreeMap<String, Vec<u8>>) -> BTreeMap<String, String> {
    models.iter().map(|(path, model)| (path.clone(), hex::encode(model))).collect()
}

/// Whether the planned streams from sites have this fingerprint.
pub fn matches_stream_fingerprint(planned: &PlannedJob, fingerprint: u64) -> bool {
    fingerprint == UNKNOWN_FINGERPRINT || fingerprint == bridges::fingerprint(&planned.bridges)
}

fn has_stateful_operators_of(planned: &PlannedJob, running_plan: &Plan) -> bool {
    running_plan
        .operators
        .iter()
        // A guard (quality check of an ML model) has no state. But editions plan the join before it differently, and
        // the guard's id shows which variant runs.
        .filter(|operator| operator.kind.has_state() || matches!(operator.kind, OperatorKind::Guard(_)))
        .all(|operator| planned.plan.operator(operator.id).is_some())
}
