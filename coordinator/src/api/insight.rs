//! Diagnostics for the web UI, Prometheus and `efctl why`: combines the problems that the leader has diagnosed with
//! those that only the API layer knows, such as refused calls.

use super::calls::CallTracker;
use super::guard::{self, AuthGuard};
use super::{ApiConfig, now_ms};
use crate::insight::cluster;
use crate::insight::finding::{self, FindingSubject};
use crate::leader::LeaderHandle;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::{Finding, Findings, Overview, WhyRequest, insight_server};
use ef_proto::wire::generated::results::{JobResults, ResultsRequest, results_server};
use std::sync::Arc;

/// The data that an API request handler can read directly, without a request to the coordinator's state machine.
pub struct ApiContext {
    pub api_config: ApiConfig,
    pub calls: Arc<CallTracker>,
    pub started_at_ms: u64,
}

impl ApiContext {
    pub fn new(gate: &AuthGuard, api_config: &ApiConfig) -> Arc<ApiContext> {
        Arc::new(ApiContext { api_config: api_config.clone(), calls: gate.calls.clone(), started_at_ms: now_ms() })
    }

    /// Returns the cluster overview and, separately, all findings (diagnosed problems): the leader's and the API layer's.
    pub async fn collect_overview_and_findings(
        &self,
        handle: &LeaderHandle,
    ) -> Result<(Overview, Vec<Finding>), Error> {
        let mut overview = handle.get_overview().await?;
        let mut findings = overview.findings.take().unwrap_or_default().findings;
        let now_ms = now_ms();
        let sees_all = handle.caller().jobs.is_empty();
        let directory = match &self.api_config.data_dir {
            Some(data_dir) if sees_all => std::path::absolute(data_dir).ok(),
            _ => None,
        };
        findings
            .extend(self.read_disk_space().and_then(|disk| cluster::disk(directory.as_deref(), disk.free, disk.total)));
        if let Some(security) = &self.api_config.security {
            let (issued_at_ms, expires_at_ms) = security.current.get().credentials.read_validity_ms();
            findings.extend(cluster::diagnose_certificate_expiry(
                FindingSubject::COORDINATOR,
                issued_at_ms,
                expires_at_ms,
                now_ms,
            ));
        }

        findings.extend(crate::insight::coordinators::diagnose_coordinator_group(
            &self.api_config.group().borrow(),
            sees_all,
            now_ms,
        ));
        let outage = self.api_config.parent_outage.as_ref().and_then(|outage| outage.borrow().clone());
        findings.extend(outage.and_then(|outage| cluster::no_parent(outage.since_ms, &outage.reason, now_ms)));

        // The reason why an API call was refused may mention any job, so it is shown only to callers who may see all jobs.
        if sees_all {
            findings.extend(cluster::diagnose_refused_calls(&self.calls.refused(), now_ms));
        }
        Ok((overview, findings))
    }

    pub async fn overview(&self, handle: &LeaderHandle) -> Result<Overview, Error> {
        let (overview, findings) = self.collect_overview_and_findings(handle).await?;
        Ok(Overview { findings: Some(finding::listed(findings)), ..overview })
    }

    pub fn read_disk_space(&self) -> Option<ef_store::DiskSpace> {
        ef_store::space(self.api_config.data_dir.as_deref()?)
    }
}

/// The gRPC service for a job's rows, used by `efctl tail`.
pub struct ResultsService {
    pub handle: LeaderHandle,
}

#[tonic::async_trait]
impl results_server::Results for ResultsService {
    async fn get_results(
        &self,
        request: tonic::Request<ResultsRequest>,
    ) -> Result<tonic::Response<JobResults>, tonic::Status> {
        let handle = guard::by(&self.handle, request.extensions());
        let ResultsRequest { job, table } = request.into_inner();
        Ok(tonic::Response::new(handle.get_results(job, table).await?))
    }
}

/// The gRPC service for diagnostics, used by `efctl why`.
pub struct InsightService {
    pub handle: LeaderHandle,
    pub context: Arc<ApiContext>,
}

#[tonic::async_trait]
impl insight_server::Insight for InsightService {
    async fn why(&self, request: tonic::Request<WhyRequest>) -> Result<tonic::Response<Findings>, tonic::Status> {
        let handle = guard::by(&self.handle, request.extensions());
        let findings = match request.into_inner().job {
            job if job.is_empty() => self.context.collect_overview_and_findings(&handle).await?.1,
            job => handle.get_job_graph(job).await?.findings,
        };
        Ok(tonic::Response::new(finding::listed(findings)))
    }
}
