//! Jobs that are split across tiers, such as gateway and cloud: the part that runs in this cluster, and the row streams
//! between the parts.

use super::{LeaderCore, RequestId};
use crate::access::CallerRole;
use crate::leader::mailbox::{LeaderResponse, StreamSourceLocation};
use crate::meta::{self, JobRecord, JobState, MetaCommand};
use crate::planner::JobPartSpec;
use ef_proto::compact::CompactCollect;
use ef_proto::connector::SourceConnector;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{JobId, OperatorId, SubtaskId};
use ef_proto::keys::hash_bytes;
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::rpc::{CopyStatus, SinkBacklog};
use ef_proto::wire::generated::control::{Part, SubmitRequest, TableCopy};
use std::collections::{BTreeMap, BTreeSet};

type Result<T> = std::result::Result<T, Error>;

/// A job id at an edge site includes at most this many characters of the site's name.
const SLUG_CHARS_MAX: usize = 40;

impl LeaderCore {
    /// At an edge site, submits a job received from the parent coordinator, or replaces its SQL if the job exists. A
    /// job that has ended is restarted; it keeps its state only if it had finished normally.
    pub(super) fn submit_part(&mut self, id: RequestId, mut request: SubmitRequest) -> Result<()> {
        let Some(part) = &request.part else { return Ok(()) };
        if self.caller.right != CallerRole::Local {
            return Err(Error::new(
                ErrorCode::Denied,
                "the submit request is refused: only a site's own coordinator may set `part` in a submission",
            ));
        }

        let usable = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if part.job.is_empty() || !part.job.chars().all(usable) {
            return Err(Error::invalid(format!(
                "the submit request's field `part.job` is {:?}, which is not the id of a job",
                part.job
            )));
        }

        let job = part_id(&part.job, &self.config.site);
        if self.meta.jobs.get(&job).is_some_and(|job| !job.state.has_ended()) {
            request.replace = job.0;
            return self.replace_job(id, request);
        }
        self.plan_submission(id, request, job, None)
    }

    /// Decides how to split a job's SQL across tiers, such as gateway and cloud. None if there are no edge sites and
    /// everything runs here. `from` is the job whose state is restored.
    pub(super) fn cut(
        &self,
        job: &JobId,
        from: Option<&JobRecord>,
        from_above: Option<&Part>,
    ) -> Result<Option<JobPartSpec>> {
        let here = self.config.tier;
        if let Some(Part { job, tiers, slices, continued, columns, .. }) = from_above {
            let unknown = |tier: &String| {
                Error::invalid(format!("the submit request's field `part.tiers` has {tier:?}, which is not a tier"))
            };
            let parse = |tier: &String| Tier::parse(tier).ok_or_else(|| unknown(tier));
            let tiers = tiers.iter().map(parse).collect::<Result<Vec<Tier>>>()?;
            if tiers.last().is_none_or(|top| *top <= here) {
                let message = format!(
                    "the submit request's field `part.tiers` must end with a tier higher than that of this \
                     site, which is in tier {here}"
                );
                return Err(Error::invalid(message));
            }

            let site = self.config.site.clone();
            let labels = self.config.labels.clone();
            let continued = continued.iter().map(|(new, old)| (OperatorId(*new), OperatorId(*old))).collect();
            let names = |names: &String| names.split(' ').map(str::to_owned).collect();
            let columns = columns.iter().map(|(id, columns)| (OperatorId(*id), names(columns))).collect();

            return Ok(Some(JobPartSpec {
                job: job.clone(),
                tiers,
                here,
                site,
                labels,
                slices: *slices,
                continued,
                columns,
            }));
        }

        // Once a tier (such as gateway) has an edge site, that tier's operators run at sites rather than on this
        // cluster's workers. Operators that already run on such workers stay there.
        let kept = from.map(tiers_here).unwrap_or_default();
        let sites = self.meta.sites.values().flat_map(|site| site.below.iter().chain([&site.tier]));
        let mut tiers: BTreeSet<Tier> = sites.copied().filter(|tier| *tier < here && !kept.contains(tier)).collect();
        let part = self.meta.jobs.get(job).and_then(|job| job.part.as_ref());
        tiers.extend(part.into_iter().flat_map(|part| &part.tiers));
        tiers.insert(here);

        let cut = JobPartSpec {
            job: part.map_or(job, |part| &part.job).0.clone(),
            tiers: tiers.into_iter().collect(),
            here,
            site: self.config.rows_site.clone(),
            labels: BTreeMap::new(),
            // When a job's SQL is replaced, edge sites must keep sending what they sent before: either raw rows or
            // partial aggregates (`slices`).
            slices: part.is_none_or(|part| part.slices),
            continued: part.map(|part| part.continued.clone()).unwrap_or_default(),
            columns: part.map(|part| part.columns.clone()).unwrap_or_default(),
        };
        Ok(Some(cut).filter(JobPartSpec::affects_plan))
    }

    /// Returns the split across tiers that the job's current revision uses, for replanning.
    pub(super) fn same_cut(&self, job: &JobRecord) -> Option<JobPartSpec> {
        let here = self.config.tier;
        let part = job.part.as_ref();
        let (job, tiers, slices) = match part {
            Some(part) => (&part.job, part.tiers.clone(), part.slices),
            None => (&job.id, vec![here], true),
        };
        let (continued, columns) = part.map(|part| (part.continued.clone(), part.columns.clone())).unwrap_or_default();
        let site = self.config.rows_site.clone();
        let labels = self.config.labels.clone();
        Some(JobPartSpec { job: job.0.clone(), tiers, here, site, labels, slices, continued, columns })
            .filter(JobPartSpec::affects_plan)
    }

    /// Returns warnings about this cluster's workers that will not read their tier's tables, because edge sites of that
    /// tier read them instead.
    pub(super) fn idle_workers(&self, part: Option<&meta::TierSplit>) -> Vec<String> {
        let places = part.into_iter().flat_map(|part| &part.places);
        let tiers: BTreeSet<Tier> = places.filter_map(|place| place.tier).collect();
        let notice = |tier: Tier| {
            let there = self.workers.known.iter().filter(|(_, worker)| !worker.lost && worker.hello.tier == tier);
            let names: Vec<String> = there.map(|(id, _)| format!("`{id}`")).collect();
            let whom = match names.len() {
                0 => return None,
                1 => format!("worker {}", names[0]),
                count => format!("the {count} workers of this cluster that are in the same tier"),
            };
            Some(format!("tables in tier {tier} run at the sites of this tier, and not on {whom}"))
        };
        tiers.into_iter().filter_map(notice).collect()
    }

    /// The job that a savepoint or checkpoint belongs to, if it is still known. `from` is the savepoint's or checkpoint's path.
    pub fn job_of(&self, named: &str, from: &str) -> Option<&JobRecord> {
        if let Ok(savepoint) = self.savepoint(named) {
            return self.meta.jobs.get(&savepoint.job);
        }
        // The checkpoint's directory identifies its job, even if the checkpoint is no longer retained.
        let is_of =
            |job: &&JobRecord| from.starts_with(&format!("{}/jobs/{}/", job.state_root.trim_end_matches('/'), job.id));
        self.meta.jobs.values().find(is_of)
    }

    /// Returns the earlier job whose operators at edge sites a new job takes over by starting from the savepoint or
    /// checkpoint at path `from`. None if there is nothing to take over.
    pub(super) fn job_before(&self, named: &str, from: &str) -> Option<&JobRecord> {
        let savepoint = self.savepoint(named).ok();
        let is_before = |job: &&JobRecord| {
            job.newest().is_some_and(|newest| {
                savepoint.is_some_and(|savepoint| savepoint.job == job.id && savepoint.epoch == Some(newest.epoch))
                    || directory(&job.checkpoint_path(newest.epoch)) == directory(from)
            })
        };
        let before = self.meta.jobs.values().find(is_before)?;
        // Another job may have taken over the earlier job's operators at sites in the meantime.
        self.meta.held(&before.part.as_ref()?.job).filter(|held| held.id == before.id)
    }

    /// At an edge site, pauses a job from the parent coordinator at its next checkpoint (if `hold`), or resumes it.
    pub(super) fn hold(&mut self, id: RequestId, job: &JobId, hold: bool, now: u64) -> Result<()> {
        let Some(run) = self.runs.get(job).filter(|run| !run.is_over()) else {
            return Err(Error::new(ErrorCode::NotFound, format!("job `{job}` is not running")));
        };

        let regions = (0..run.tasks.regions).collect();
        let job = job.clone();
        let at_ms = now;
        match hold {
            // Do not pause the job while another change to it is pending. The edge site repeats the pause request later.
            true if self.meta.jobs[&job].pending.is_some() => self.reply(id, Ok(LeaderResponse::Done)),
            true => self.propose_and_reply(MetaCommand::Hold { job, at_ms, regions }, id, LeaderResponse::Done),
            false => self.propose_and_reply(MetaCommand::Resume { job, at_ms }, id, LeaderResponse::Done),
        }
        Ok(())
    }

    /// Rejects a change to a job that belongs to the parent coordinator.
    pub(super) fn check_own(&self, job: &JobRecord, what: &str) -> Result<()> {
        let Some(above) = job.above() else { return Ok(()) };
        let message = format!(
            "cannot {what} job `{}` here: it is a part of job `{above}` of this site's parent coordinator; \
             {what} it there",
            job.name
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// Rejects a checkpoint or savepoint request for a job that runs entirely at edge sites.
    pub(super) fn check_runs_here(&self, job: &JobRecord, what: &str) -> Result<()> {
        if self.runs.get(&job.id).is_some_and(|run| run.plan.operators.is_empty()) {
            let message = format!("cannot {what} job `{}`: it has no operators here; sites run all of it", job.name);
            Err(Error::new(ErrorCode::Conflict, message))
        } else {
            Ok(())
        }
    }

    /// Updates the state of a job that runs only at sites. It needs no worker, and is RUNNING until it is cancelled or stopped.
    pub(super) fn run_elsewhere(&mut self, id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(id).filter(|job| !job.is_held()) else { return };
        match job.state {
            JobState::Running => {}
            JobState::Stopping if self.stop_order(id).is_none() => {}
            JobState::Stopping => self.end(id, JobState::Finished, "stopped".into(), now),
            _ => {
                let state = JobState::Running;
                let reason = String::new();
                self.propose(MetaCommand::State { job: id.clone(), at_ms: now, state, reason, detail: None });
            }
        }
    }

    /// Finds the worker that runs the source that reads this stream from sites, or the sink that publishes it to them.
    pub(super) fn source_of(&self, stream: &str) -> Result<StreamSourceLocation> {
        let reads = |op: &&PlanOperator| match &op.kind {
            OperatorKind::Source(source) => matches!(&source.connector,
                SourceConnector::Bridge(bridge) if bridge.stream == stream && bridge.listen.is_empty()),
            kind => kind.published_stream() == Some(stream),
        };
        let runs = self.runs.iter().filter(|(_, run)| !run.is_over());
        let found = runs.filter_map(|(id, run)| Some((id, run, run.plan.operators.iter().find(reads)?))).next();
        let Some((id, run, op)) = found else { return Ok(StreamSourceLocation::Above) };
        let deployed = || {
            let task = run.tasks.of(op.id)?;
            let region = self.meta.jobs.get(id)?.regions.get(&task.region)?;
            let worker = region.tasks.get(&SubtaskId { operator: task.root, index: 0 })?;
            Some(&self.workers.known.get(worker)?.hello.data_address)
        };

        let waits =
            || Error::new(ErrorCode::Unavailable, format!("the source of stream `{stream}` is not deployed yet"));
        let address = deployed().ok_or_else(waits)?;
        Ok(if address.is_empty() { StreamSourceLocation::Here } else { StreamSourceLocation::Worker(address.clone()) })
    }

    /// For each job at this edge site, the backlog of rows not yet sent to the parent coordinator.
    pub(super) fn backlogs(&self) -> BTreeMap<JobId, SinkBacklog> {
        self.runs.iter().filter_map(|(id, run)| Some((id.clone(), backlog(run)?))).compact_collect()
    }
}

/// Returns a checkpoint's directory, given the path of the directory or of its manifest.
fn directory(path: &str) -> &str {
    path.trim_end_matches('/').trim_end_matches("/manifest")
}

/// Returns the tiers (such as gateway or cloud) in which the job has run operators on this cluster's own workers.
fn tiers_here(job: &JobRecord) -> BTreeSet<Tier> {
    let Some(plan) = job.has_run().then(|| Plan::decode(&job.plan).ok()).flatten() else { return BTreeSet::new() };
    let at_sites = |tier: &Tier| job.part.as_ref().is_some_and(|part| part.tiers.contains(tier));
    plan.operators.iter().filter_map(|op| op.constraint.tier).filter(|tier| !at_sites(tier)).collect()
}

/// The job's copies of broadcast tables.
pub(super) fn copies(run: &super::JobExecution) -> Vec<TableCopy> {
    let copy = |op: &PlanOperator| {
        let table = op.kind.copied_table()?.to_owned();
        let status = run.loads.values().find(|load| load.subtask.operator == op.id).and_then(|load| load.copy);
        let Some(CopyStatus { rows, checksum, changed_ms, current_until_ms }) = status else {
            return Some(TableCopy { table, ..TableCopy::default() });
        };
        let changed_ms = changed_ms.max(0) as u64;
        let current_until_ms = current_until_ms.map_or(0, |ms| ms.max(1) as u64);
        Some(TableCopy { table, rows, checksum: format!("{checksum:016x}"), changed_ms, current_until_ms })
    };
    run.plan.operators.iter().filter(|_| !run.is_over()).filter_map(copy).collect()
}

/// The job's backlog of rows for the parent. None if the job sends no rows or is about to end.
pub(super) fn backlog(run: &super::JobExecution) -> Option<SinkBacklog> {
    let backlogs = run.loads.values().filter_map(|load| load.backlog);
    backlogs.reduce(add).filter(|_| !run.is_over())
}

fn add(a: SinkBacklog, b: SinkBacklog) -> SinkBacklog {
    let oldest = [a.since_ms, b.since_ms].into_iter().filter(|since_ms| *since_ms > 0).min();
    SinkBacklog {
        rows: a.rows + b.rows,
        bytes: a.bytes + b.bytes,
        since_ms: oldest.unwrap_or(0),
        limit_bytes: a.limit_bytes + b.limit_bytes,
        free_bytes: a.free_bytes.min(b.free_bytes),
        dropped_rows: a.dropped_rows + b.dropped_rows,
        rows_per_hour: a.rows_per_hour + b.rows_per_hour,
        bytes_per_hour: a.bytes_per_hour + b.bytes_per_hour,
    }
}

/// Returns the job id under which an edge site runs its part of the parent's job. Connectors derive names in external
/// systems from it, so it is unique per site and never changes.
fn part_id(job: &str, site: &str) -> JobId {
    let slug = site.chars().take(SLUG_CHARS_MAX).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
    JobId(format!("{job}.{}-{:08x}", slug.collect::<String>(), hash_bytes(site.as_bytes()) as u32))
}
