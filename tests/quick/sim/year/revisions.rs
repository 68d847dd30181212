//! The SQL revisions of the fleet's job, planned by the real planner.

use super::cloud::STATE;
use ef_coordinator::access::ApiCaller;
use ef_coordinator::leader::rules::{LeaderEvent, RequestId};
use ef_coordinator::leader::texts::{self, CheckpointLocation, CheckpointStores, TierSplitContext};
use ef_coordinator::meta::ClusterMetadata;
use ef_coordinator::planner::JobPartSpec;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::SubmitRequest;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The geographic regions and their numbers of sites. Each region has its own table; the last two are small enough to
/// lose all their sites.
pub const REGIONS: [(&str, usize); 4] = [("north", 148), ("south", 48), ("west", 3), ("east", 1)];

/// The index in `REGIONS` of the geographic region that a site belongs to.
pub fn region_of(site: usize) -> usize {
    let ends = REGIONS.iter().scan(0, |end, (_, sites)| {
        *end += sites;
        Some(*end)
    });
    ends.take_while(|end| *end <= site).count()
}

/// Size of the window over all readings.
pub const WINDOW_MS: i64 = 3_600_000;

/// Number of SQL revisions. The second adds an aggregate, the third a filter, and the fourth a geographic region's table.
pub const REVISIONS: usize = 4;

/// Whether the SQL revision `text` reads the table of a geographic region. Only the last revision reads the last region.
pub fn reads(text: usize, region: usize) -> bool {
    region < 3 || text == 3
}

/// The SQL of a revision. `holds`: the watermark waits for every site that is not deleted; otherwise for at most 20 seconds.
pub fn sql(text: usize, holds: bool) -> String {
    let hold = if holds { "" } else { "'offline.max-hold' = '20 s', " };
    let mut sql = format!(
        "SET 'execution.checkpointing.interval' = '5 s';
         SET 'restart-strategy.exponential-delay.initial-backoff' = '100 ms';
         SET 'restart-strategy.exponential-delay.max-backoff' = '1 s';
         CREATE TABLE north (press STRING, parts BIGINT, heat DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'datagen', 'tier' = 'gateway', {hold}'scan.watermark.idle-timeout' = '1 s',
           'site.selector' = 'region=north');"
    );
    let regions: Vec<&str> = (0..REGIONS.len()).filter(|at| reads(text, *at)).map(|at| REGIONS[at].0).collect();
    for region in &regions[1..] {
        sql += &format!(
            "CREATE TABLE {region} WITH ('site.selector' = 'region={region}') LIKE north (OVERWRITING OPTIONS);"
        );
    }
    let all: Vec<String> = regions.iter().map(|region| format!("SELECT * FROM {region}")).collect();
    let (columns, aggregates, filter) = match text {
        0 => ("n BIGINT", "COUNT(*)", ""),
        1 => ("n BIGINT, parts BIGINT", "COUNT(*), SUM(parts)", ""),
        _ => ("n BIGINT, parts BIGINT", "COUNT(*), SUM(parts)", "WHERE parts >= 0"),
    };
    sql + &format!(
        "CREATE VIEW readings AS {};
         CREATE TABLE totals (press STRING, at TIMESTAMP(3), {columns}) WITH ('connector' = 'blackhole');
         INSERT INTO totals SELECT press, window_start, {aggregates}
           FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' HOUR)) {filter}
           GROUP BY press, window_start, window_end;",
        all.join(" UNION ALL ")
    )
}

/// Blocks on a future of the SQL planner. Those wait only for threads, never for timers, so no async runtime is needed.
fn wait<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without I/O").block_on(work)
}

fn division(meta: &ClusterMetadata, cut: Option<JobPartSpec>) -> Option<TierSplitContext> {
    cut.map(|cut| TierSplitContext {
        predecessor: meta.held(&JobId(cut.job.clone())).cloned(),
        sites: meta.sites.clone(),
        cut,
        planner: Default::default(),
    })
}

pub fn submit(
    meta: &ClusterMetadata,
    id: RequestId,
    request: SubmitRequest,
    job: JobId,
    state: String,
    cut: Option<JobPartSpec>,
    now: u64,
) -> Result<LeaderEvent, Error> {
    let (stores, caller) = (Arc::new(CheckpointStores::new(1)), Arc::new(ApiCaller::local("a person")));
    wait(texts::plan_submission(id, stores, request, job, state, now, caller, (division(meta, cut), None)))
}

pub fn replace(
    meta: &ClusterMetadata,
    id: RequestId,
    job: &JobId,
    request: SubmitRequest,
    manifest: Option<Arc<Manifest>>,
    cut: Option<JobPartSpec>,
) -> Result<LeaderEvent, Error> {
    let job = meta.jobs.get(job).cloned().ok_or_else(|| Error::new(ErrorCode::NotFound, "the job has gone"))?;
    let (stores, place) = (Arc::new(CheckpointStores::new(1)), CheckpointLocation::from_state_root(STATE, &job.plan)?);
    wait(texts::plan_replacement(id, stores, place, job, request, manifest, division(meta, cut)))
}

/// The labels of a site in `region`.
pub fn labels(region: usize) -> BTreeMap<String, String> {
    BTreeMap::from([("region".to_string(), REGIONS[region].0.to_string())])
}
