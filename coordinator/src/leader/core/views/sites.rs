//! Describes sites, and the streams of rows between a site and its parent.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs.

use super::ClusterView;
use super::workers::find_worker_of_subtask;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::plans::receives_from_sites;
use crate::leader::mailbox::{AssignedJob, StreamSourceLocation};
use crate::meta::JobRecord;
use crate::meta::access::member_id;
use ef_proto::compact::CompactCollect;
use ef_proto::connector::SourceConnector;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::plan::{OperatorKind, PlanOperator};
use ef_proto::rpc::SinkBacklog;
use ef_proto::wire::generated::control::{ListSitesResponse, Site, TableCopy};
use ef_tls::MemberRole;
use std::collections::BTreeMap;

impl ClusterView<'_> {
    pub fn list_sites(&self, now: u64) -> Vec<Site> {
        let mut sites = self.sites.describe_all_sites(self.caller, now);
        if CLUSTER {
            for site in &mut sites {
                site.release = self.upgrades.describe_site_release(&site.name, self.meta);
            }
            self.redact_site_reports(&mut sites);
        }
        sites
    }

    pub fn list_existing_and_deleted_sites(&self, now: u64) -> ListSitesResponse {
        let deleted = self.meta.all_deleted_sites().into_iter().cloned().collect();
        ListSitesResponse { sites: self.list_sites(now), deleted }
    }

    /// The jobs that a child site should run or pass on. Fails if it has been revoked.
    pub fn list_jobs_of_site(&self, site: &str) -> Result<Vec<AssignedJob>, Error> {
        self.access_control().check_member_certificate(&member_id(MemberRole::Site, site), None)?;
        let Some(record) = self.sites.find_site_record(site) else { return Ok(Vec::new()) };

        let mut assigned = Vec::new();
        for job in self.meta.jobs.values() {
            let Some((revision, split)) = job.revision_and_split_for_sites() else { continue };
            let locations: Vec<_> = split.iter_places_of_site(site, record).cloned().collect();
            if !locations.is_empty() {
                let is_from_parent = job.job_id_at_parent().is_some();
                let tier = record.tier;
                assigned.push(AssignedJob { job: split.job.0.clone(), revision, tier, locations, is_from_parent });
            }
        }
        Ok(assigned)
    }

    /// A child site may send rows only over the streams of its own parts. Stream names start with the job's id. A stream of
    /// an unknown job can only be relayed to the parent, which checks this coordinator in turn.
    pub fn check_site_may_send(&self, site: &str, stream: &str) -> Result<(), Error> {
        let job_id = stream.split('/').next().unwrap_or_default();
        let all_splits = self.meta.jobs.values().flat_map(JobRecord::iter_splits);
        let splits: Vec<_> = all_splits.filter(|split| split.job.0 == job_id).collect();
        let record = self.sites.find_site_record(site);

        let is_admitted =
            record.is_some_and(|record| splits.iter().any(|split| split.admits_sender(site, record, stream)));
        if splits.is_empty() || is_admitted {
            return Ok(());
        }
        // The site tries again, because it may not have registered yet.
        Err(Error::new(ErrorCode::Unavailable, format!("no part of site `{site}` sends the stream `{stream}`")))
    }

    /// Finds the worker that runs the source that reads this stream from sites, or the sink that publishes it to them.
    pub fn locate_stream_endpoint(&self, stream: &str) -> Result<StreamSourceLocation, Error> {
        for (job_id, execution) in self.executions.iter().filter(|(_, execution)| !execution.is_over()) {
            let endpoint = execution.plan.operators.iter().find(|operator| is_endpoint_of_stream(operator, stream));
            let Some(operator) = endpoint else { continue };

            let first_subtask = 0;
            let worker_id = self
                .meta
                .jobs
                .get(job_id)
                .and_then(|job| find_worker_of_subtask(job, &execution.tasks, operator.id, first_subtask));
            let Some(worker) = worker_id.and_then(|id| self.workers.get(id)) else {
                let message = format!("the source of stream `{stream}` is not deployed yet");
                return Err(Error::new(ErrorCode::Unavailable, message));
            };

            let address = &worker.hello.data_address;
            let is_in_this_process = address.is_empty();
            return Ok(if is_in_this_process {
                StreamSourceLocation::Here
            } else {
                StreamSourceLocation::Worker(address.clone())
            });
        }

        // No job here has the stream, so it belongs to an ancestor coordinator.
        Ok(StreamSourceLocation::Above)
    }

    /// For each job at this edge site, the backlog of rows not yet sent to the parent coordinator.
    pub fn list_job_backlogs(&self) -> BTreeMap<JobId, SinkBacklog> {
        self.executions
            .iter()
            .filter_map(|(id, execution)| Some((id.clone(), unsent_backlog(execution)?)))
            .compact_collect()
    }
}

fn is_endpoint_of_stream(operator: &PlanOperator, stream: &str) -> bool {
    let OperatorKind::Source(source) = &operator.kind else { return operator.kind.published_stream() == Some(stream) };
    let SourceConnector::Bridge(bridge) = &source.connector else { return false };
    bridge.stream == stream && receives_from_sites(bridge)
}

/// The job's backlog of rows for the parent. None if the job sends no rows or is about to end.
pub(super) fn unsent_backlog(execution: &JobExecution) -> Option<SinkBacklog> {
    if execution.is_over() { None } else { execution.metrics.total_sink_backlog() }
}

/// The status of the job's copies of tables that the parent broadcasts to its sites.
pub(super) fn list_broadcast_table_copies(execution: &JobExecution) -> Vec<TableCopy> {
    if execution.is_over() {
        return Vec::new();
    }

    let mut copies = Vec::new();
    for operator in &execution.plan.operators {
        let Some(table) = operator.kind.copied_table() else { continue };
        let mut copy = TableCopy { table: table.to_owned(), ..TableCopy::default() };

        if let Some(status) = execution.metrics.iter_operator_loads(operator.id).next().and_then(|load| load.copy) {
            copy.rows = status.rows;
            copy.checksum = format!("{:016x}", status.checksum);
            copy.changed_ms = status.changed_ms.max(0) as u64;
            // In the API, 0 means that the copy is still current, so a real time is at least 1.
            copy.current_until_ms = status.current_until_ms.map_or(0, |ms| ms.max(1) as u64);
        }
        copies.push(copy);
    }
    copies
}
