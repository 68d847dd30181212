//! Prepares what a site receives of a job: only the SQL, variables and files that it needs for its own part and for those
//! of its descendants.
//!
//! This takes several runs of the planner. Sites that run the same parts get the same SQL, so the results are cached.

use super::Result;
use super::plan_input::{PlanInput, UNKNOWN_FINGERPRINT};
use super::tier_split::{TierSplitContext, build_options_for_location};
use crate::leader::mailbox::SqlForSite;
use crate::leader::planning::SubmittedFiles;
use crate::meta::TierSplit;
use crate::planner::{self, JobPartSpec, PlanOptions, PlannerEdition, ReducedSql, bridges};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::keys::hash_bytes;
use ef_proto::placement::PlacementConstraint;
use ef_proto::wire::generated::control::{SiteText, SubmitRequest};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use tokio::sync::Semaphore;

const CACHED_BYTES_MAX: usize = 64 << 20;

/// The latest results, oldest first.
static CACHE: Mutex<VecDeque<(CacheKey, SubmitRequest)>> = Mutex::new(VecDeque::new());

/// Allows one reduction at a time, because a new revision of a job is sent to all its sites at once.
static REDUCING: Semaphore = Semaphore::const_new(1);

/// The job's id and revision, and a hash of all else that determines the result.
type CacheKey = (String, u32, u64);

pub async fn reduce_sql_for_site(job: SqlForSite) -> Result<SiteText> {
    let parts = job.list_parts();
    let SqlForSite { mut text, site, locations } = job;
    let (Some(whole), Some(site)) = (text.request.take(), site) else { return Ok(text) };
    let inputs = serde_json::to_vec(&(&whole, site.here, &locations)).expect("plain data always serializes");
    let key = (text.job.clone(), text.revision, hash_bytes(&inputs));

    text.request = find_cached_request(&key);
    if text.request.is_none() {
        let turn = REDUCING.acquire().await.expect("the semaphore is never closed");

        // The result is cached even if the site disconnects meanwhile.
        let reducing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            find_cached_request(&key)
                .map_or_else(|| reduce_request(whole, parts).inspect(|it| cache_request(key, it)), Ok)
        });
        text.request = Some(reducing.await.map_err(|e| Error::new(ErrorCode::Internal, format!("planning: {e}")))??);
    }
    Ok(text)
}

/// Refuses new SQL that would give a site a credential of another part. Only the coordinator that the job was submitted to
/// checks this, so that sites run whatever it has accepted.
pub async fn check_sites_get_no_foreign_credential(
    input: &PlanInput,
    split: Option<&TierSplit>,
    split_context: Option<&TierSplitContext>,
) -> Result<()> {
    let (Some(split), Some(context)) = (split, split_context.filter(|context| context.cut.is_top_tier())) else {
        return Ok(());
    };

    let select_part = |location: &PlacementConstraint| PlanOptions {
        edition: input.edition,
        is_for_cluster: true,
        ..build_options_for_location(location, &context.cut)
    };
    let mut parts_by_location = Vec::new();
    for location in &split.places {
        let lower_locations = split.places.iter().filter(|other| other.tier < location.tier);
        parts_by_location.push([location].into_iter().chain(lower_locations).map(select_part).collect::<Vec<_>>());
    }

    let sql = input.sql.clone();
    let vars = input.vars.clone();
    let files = SubmittedFiles::new(input.models.clone());
    let checking = tokio::task::spawn_blocking(move || {
        let mut sites = parts_by_location.iter();
        sites.try_for_each(|parts| planner::check_site_gets_no_foreign_credential(&sql, &vars, parts, &files))
    });
    let checked = checking.await.map_err(|e| Error::new(ErrorCode::Internal, format!("planning: {e}")))?;
    checked.map_err(|error| Error::invalid(input.hide_credentials(error.to_string())))
}

fn find_cached_request(key: &CacheKey) -> Option<SubmitRequest> {
    let cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.iter().find(|(cached, _)| cached == key).map(|(_, request)| request.clone())
}

fn cache_request(key: CacheKey, request: &SubmitRequest) {
    let measure = |request: &SubmitRequest| {
        let values = request.vars.values().map(String::len).chain(request.models.values().map(Vec::len));
        request.sql.len() + values.sum::<usize>()
    };

    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    cache.retain(|((job, revision, _), _)| *job != key.0 || *revision == key.1);
    let mut bytes: usize = cache.iter().map(|(_, cached)| measure(cached)).sum();
    while bytes > CACHED_BYTES_MAX
        && let Some((_, oldest)) = cache.pop_front()
    {
        bytes -= measure(&oldest);
    }
    cache.push_back((key, request.clone()));
}

/// The first of `parts` is the site's own.
fn reduce_request(mut request: SubmitRequest, parts: Vec<JobPartSpec>) -> Result<SubmitRequest> {
    let select_part = |part: &JobPartSpec, edition| PlanOptions {
        cut: Some(part.clone()),
        edition,
        is_for_cluster: true,
        ..PlanOptions::default()
    };
    let compute_fingerprint = |sql: &str, vars: &BTreeMap<String, String>, edition, files: &SubmittedFiles| {
        planner::plan_part(sql, vars, select_part(&parts[0], edition), files)
            .map(|planned| bridges::fingerprint(&planned.bridges))
    };

    // Choose the edition as the site would for the whole SQL: the newest that gives the streams which its parent expects.
    let files = SubmittedFiles::new(std::mem::take(&mut request.models));
    let expected = request.part.as_ref().map_or(UNKNOWN_FINGERPRINT, |split| split.bridges);
    let mut editions = [PlannerEdition::default()].into_iter().chain(PlannerEdition::EARLIER);
    let matching_edition = editions.find(|edition| {
        compute_fingerprint(&request.sql, &request.vars, *edition, &files)
            .is_ok_and(|fingerprint| fingerprint == expected || expected == UNKNOWN_FINGERPRINT)
    });
    let edition = matching_edition.unwrap_or_default();

    let options: Vec<PlanOptions> = parts.iter().map(|part| select_part(part, edition)).collect();
    let ReducedSql { sql, vars } = planner::reduce_sql_to_parts(&request.sql, &request.vars, &options, &files)?;

    // The reduced SQL lacks the streams of other sites. If no edition matches, the site must still notice that.
    files.forget_reads();
    let fingerprint = compute_fingerprint(&sql, &vars, edition, &files)?;
    if let Some(split) = request.part.as_mut().filter(|_| matching_edition.is_some() && expected != UNKNOWN_FINGERPRINT)
    {
        split.bridges = fingerprint;
    }
    Ok(SubmitRequest { sql, vars, models: files.into_read_files(), ..request })
}
