//! Finds the models and broadcast tables that a child site may receive: those that its parts of jobs use, or the parts of
//! its descendants.
//!
//! They are derived by planning the parts, so no job needs to store them. Sites that run the same parts share the result.

use super::Result;
use super::plan_input::PlanInput;
use crate::leader::mailbox::{AssignedJob, LeaderHandle, SqlForSite};
use crate::planner::{PlanOptions, PlannerEdition};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::SubmitRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use tokio::sync::Semaphore;

const CACHED_JOBS_MAX: usize = 20_000;

static CACHE: Mutex<BTreeMap<AssignedJob, SiteGrants>> = Mutex::new(BTreeMap::new());

/// Allows planning for one site at a time, because all sites of a new revision ask at once.
static PLANNING: Semaphore = Semaphore::const_new(1);

/// What a site may receive besides its SQL.
#[derive(Clone, Debug, Default)]
pub struct SiteGrants {
    /// References to models, such as `failure@champion`.
    pub references: BTreeSet<String>,
    /// The models that jobs of this coordinator's own parent use. Only these can come from that parent.
    pub models_of_parent: BTreeSet<String>,
    /// The streams of broadcast tables.
    streams: BTreeSet<String>,
    /// Stored jobs whose SQL the planner now refuses. Their sites continue, and their joins must not go stale.
    unplanned_jobs: BTreeSet<String>,
}

impl SiteGrants {
    pub fn has_broadcast_table(&self, stream: &str) -> bool {
        self.streams.contains(stream)
            || stream.split_once('/').is_some_and(|(job, _)| self.unplanned_jobs.contains(job))
    }

    fn add_plan(&mut self, job: &AssignedJob, plan: &Plan) {
        for reference in plan.references() {
            self.references.insert(reference.to_string());
            self.models_of_parent.extend(job.is_from_parent.then_some(reference.model));
        }

        let copies = plan.operators.iter().filter(|operator| operator.kind.copied_table().is_some());
        self.streams.extend(copies.map(|copy| format!("{}/{}", job.job, copy.id)));
    }

    fn merge(&mut self, other: SiteGrants) {
        self.references.extend(other.references);
        self.models_of_parent.extend(other.models_of_parent);
        self.streams.extend(other.streams);
        self.unplanned_jobs.extend(other.unplanned_jobs);
    }
}

/// Fails if the site has been revoked.
pub async fn list_site_grants(leader: &LeaderHandle, site: &str) -> Result<SiteGrants> {
    let mut grants = SiteGrants::default();
    for job in leader.list_jobs_of_site(site.into()).await? {
        grants.merge(match find_cached_grants(&job) {
            Some(cached) => cached,
            None => plan_and_cache_grants(leader, site, job).await?,
        });
    }
    Ok(grants)
}

fn find_cached_grants(job: &AssignedJob) -> Option<SiteGrants> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner).get(job).cloned()
}

async fn plan_and_cache_grants(leader: &LeaderHandle, site: &str, job: AssignedJob) -> Result<SiteGrants> {
    let _turn = PLANNING.acquire().await.expect("the semaphore is never closed");
    if let Some(cached) = find_cached_grants(&job) {
        return Ok(cached);
    }

    let changed = || Error::new(ErrorCode::Unavailable, format!("the jobs of site `{site}` have just changed"));
    let whole = match leader.get_revision_sql(site.into(), job.to_revision()).await {
        Err(error) if error.code == ErrorCode::NotFound => return Err(changed()),
        whole => whole?,
    };
    if whole.locations != job.locations || whole.site.as_ref().is_none_or(|part| part.here != job.tier) {
        return Err(changed());
    }
    let grants = plan_grants(&job, whole).await;

    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if cache.len() >= CACHED_JOBS_MAX {
        cache.clear();
    }
    cache.insert(job, grants.clone());
    Ok(grants)
}

/// A site keeps the planner edition with which it has started a job, so the plans of all editions count.
async fn plan_grants(job: &AssignedJob, whole: SqlForSite) -> SiteGrants {
    let parts = whole.list_parts();
    let SubmitRequest { sql, vars, models, .. } = whole.text.request.unwrap_or_default();
    let input = PlanInput { sql, vars, models, ..PlanInput::default() };

    let mut grants = SiteGrants::default();
    for part in parts {
        let options = PlanOptions { cut: Some(part), ..PlanOptions::default() };
        let mut is_planned = false;
        for edition in [PlannerEdition::default()].into_iter().chain(PlannerEdition::EARLIER) {
            let Ok(planned) = input.plan_in_edition(options.clone(), edition).await else { continue };
            grants.add_plan(job, &planned.plan);
            is_planned = true;
            if !planned.is_corrected {
                break;
            }
        }

        if !is_planned && grants.unplanned_jobs.insert(job.job.clone()) {
            tracing::warn!(
                job = job.job,
                "the job's SQL is no longer accepted, so its sites get no new model versions"
            );
        }
    }
    grants
}
