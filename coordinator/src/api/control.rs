//! The gRPC service for efctl and other tools. Each method checks size limits, sends one request to the leader and
//! encodes the response. It has no state and no logic of its own.

use super::ask::ask;
use super::{follow, guard};
use crate::leader::{LeaderHandle, LeaderRequest as Ask, LeaderResponse as Answer, limits};
use ef_proto::error::Error;
use ef_proto::wire::generated::control::control_server;
use ef_proto::wire::generated::control::*;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

type Result<T> = std::result::Result<Response<T>, Status>;

/// The gRPC service through which `efctl` and other tools manage jobs, workers and sites.
#[derive(Clone, Debug)]
pub struct ControlService {
    handle: LeaderHandle,
    closing: watch::Receiver<bool>,
}

impl ControlService {
    /// Creates the gRPC control service. Its streaming responses end when `closing` becomes true.
    pub fn new(handle: LeaderHandle, closing: watch::Receiver<bool>) -> ControlService {
        ControlService { handle, closing }
    }

    /// Splits a gRPC request into its message and a handle that calls the leader with the requester's permissions.
    fn open<T>(&self, request: Request<T>) -> (LeaderHandle, T) {
        (guard::by(&self.handle, request.extensions()), request.into_inner())
    }

    /// Resolves a job name to its id before the job's events or logs are streamed, because the name may later refer to
    /// another job.
    async fn job_id(handle: &LeaderHandle, job: String) -> std::result::Result<String, Error> {
        let request = Ask::DescribeJob(JobRequest { job });
        let id = ask!(handle, request, Answer::Job(description) => description.job.map(|job| job.id))?;
        id.ok_or_else(|| {
            Error::new(
                ef_proto::error::ErrorCode::Internal,
                "the coordinator's response describes a job but lacks the job's id",
            )
        })
    }
}

#[tonic::async_trait]
impl control_server::Control for ControlService {
    async fn submit(&self, request: Request<SubmitRequest>) -> Result<SubmitResponse> {
        let (handle, request) = self.open(request);
        limits::submit(&request)?;
        Ok(Response::new(ask!(handle, Ask::Submit(request), Answer::Submit(answer) => answer)?))
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Result<ExplainResponse> {
        let (handle, request) = self.open(request);
        limits::explain(&request)?;
        Ok(Response::new(ask!(handle, Ask::Explain(request), Answer::Explain(answer) => answer)?))
    }

    async fn list_jobs(&self, request: Request<ListJobsRequest>) -> Result<ListJobsResponse> {
        let (handle, _) = self.open(request);
        Ok(Response::new(ask!(handle, Ask::ListJobs, Answer::Jobs(answer) => answer)?))
    }

    async fn describe_job(&self, request: Request<JobRequest>) -> Result<JobDescription> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::DescribeJob(request), Answer::Job(answer) => *answer)?))
    }

    async fn stop_job(&self, request: Request<StopJobRequest>) -> Result<StopJobResponse> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        limits::path("savepoint's directory", request.savepoint.as_deref().unwrap_or_default())?;
        Ok(Response::new(ask!(handle, Ask::StopJob(request), Answer::StopJob(answer) => answer)?))
    }

    async fn cancel_job(&self, request: Request<CancelJobRequest>) -> Result<CancelJobResponse> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::CancelJob(request), Answer::CancelJob(answer) => answer)?))
    }

    async fn rescale_job(&self, request: Request<RescaleJobRequest>) -> Result<RescaleJobResponse> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::RescaleJob(request), Answer::RescaleJob(answer) => answer)?))
    }

    type WatchEventsStream = ReceiverStream<std::result::Result<JobEvent, Status>>;

    async fn watch_events(&self, request: Request<WatchEventsRequest>) -> Result<Self::WatchEventsStream> {
        let (handle, WatchEventsRequest { job, follow }) = self.open(request);
        limits::named("job", &job)?;
        let job = ControlService::job_id(&handle, job).await?;
        Ok(Response::new(follow::events(handle, job, follow, self.closing.clone())))
    }

    type LogsStream = ReceiverStream<std::result::Result<LogLine, Status>>;

    async fn logs(&self, request: Request<LogsRequest>) -> Result<Self::LogsStream> {
        let (handle, LogsRequest { job, worker, follow }) = self.open(request);
        limits::named("job", &job)?;
        limits::name("worker", &worker)?;
        let job = ControlService::job_id(&handle, job).await?;
        Ok(Response::new(follow::logs(handle, job, worker, follow, self.closing.clone())))
    }

    async fn trigger_checkpoint(
        &self,
        request: Request<TriggerCheckpointRequest>,
    ) -> Result<TriggerCheckpointResponse> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        let request = Ask::TriggerCheckpoint(request);
        Ok(Response::new(ask!(handle, request, Answer::TriggerCheckpoint(answer) => answer)?))
    }

    async fn list_checkpoints(&self, request: Request<JobRequest>) -> Result<ListCheckpointsResponse> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::ListCheckpoints(request), Answer::Checkpoints(answer) => answer)?))
    }

    async fn describe_checkpoint(&self, request: Request<CheckpointRequest>) -> Result<StateDescription> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::DescribeCheckpoint(request), Answer::State(answer) => answer)?))
    }

    async fn create_savepoint(&self, request: Request<CreateSavepointRequest>) -> Result<Savepoint> {
        let (handle, request) = self.open(request);
        limits::named("job", &request.job)?;
        limits::path("savepoint's directory", &request.directory)?;
        Ok(Response::new(ask!(handle, Ask::CreateSavepoint(request), Answer::Savepoint(answer) => answer)?))
    }

    async fn get_savepoint(&self, request: Request<SavepointRequest>) -> Result<Savepoint> {
        let (handle, request) = self.open(request);
        limits::savepoint(&request.savepoint)?;
        Ok(Response::new(ask!(handle, Ask::GetSavepoint(request), Answer::Savepoint(answer) => answer)?))
    }

    async fn list_savepoints(&self, request: Request<ListSavepointsRequest>) -> Result<ListSavepointsResponse> {
        let (handle, request) = self.open(request);
        limits::name("job", &request.job)?;
        Ok(Response::new(ask!(handle, Ask::ListSavepoints(request), Answer::Savepoints(answer) => answer)?))
    }

    async fn describe_savepoint(&self, request: Request<SavepointRequest>) -> Result<StateDescription> {
        let (handle, request) = self.open(request);
        limits::savepoint(&request.savepoint)?;
        Ok(Response::new(ask!(handle, Ask::DescribeSavepoint(request), Answer::State(answer) => answer)?))
    }

    async fn dispose_savepoint(&self, request: Request<DisposeSavepointRequest>) -> Result<Savepoint> {
        let (handle, request) = self.open(request);
        limits::savepoint(&request.savepoint)?;
        Ok(Response::new(ask!(handle, Ask::DisposeSavepoint(request), Answer::Savepoint(answer) => answer)?))
    }

    async fn list_workers(&self, request: Request<ListWorkersRequest>) -> Result<ListWorkersResponse> {
        let (handle, _) = self.open(request);
        Ok(Response::new(ask!(handle, Ask::ListWorkers, Answer::Workers(answer) => answer)?))
    }

    async fn describe_worker(&self, request: Request<WorkerRequest>) -> Result<WorkerDescription> {
        let (handle, request) = self.open(request);
        limits::named("worker", &request.worker)?;
        let request = Ask::DescribeWorker(request);
        Ok(Response::new(ask!(handle, request, Answer::WorkerDescription(answer) => answer)?))
    }

    async fn cordon_worker(&self, request: Request<CordonWorkerRequest>) -> Result<Worker> {
        let (handle, request) = self.open(request);
        limits::named("worker", &request.worker)?;
        Ok(Response::new(ask!(handle, Ask::CordonWorker(request), Answer::Worker(answer) => answer)?))
    }

    async fn drain_worker(&self, request: Request<DrainWorkerRequest>) -> Result<DrainWorkerResponse> {
        let (handle, request) = self.open(request);
        limits::named("worker", &request.worker)?;
        Ok(Response::new(ask!(handle, Ask::DrainWorker(request), Answer::DrainWorker(answer) => answer)?))
    }

    async fn delete_worker(&self, request: Request<DeleteWorkerRequest>) -> Result<Worker> {
        let (handle, request) = self.open(request);
        limits::named("worker", &request.worker)?;
        Ok(Response::new(ask!(handle, Ask::DeleteWorker(request), Answer::Worker(answer) => answer)?))
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> Result<ClusterResponse> {
        let (handle, _) = self.open(request);
        Ok(Response::new(ask!(handle, Ask::Cluster, Answer::Cluster(answer) => answer)?))
    }

    async fn delete_site(&self, request: Request<DeleteSiteRequest>) -> Result<Site> {
        let (handle, request) = self.open(request);
        limits::named("site", &request.site)?;
        Ok(Response::new(ask!(handle, Ask::DeleteSite(request), Answer::Site(answer) => *answer)?))
    }

    async fn list_sites(&self, request: Request<ListSitesRequest>) -> Result<ListSitesResponse> {
        let (handle, _) = self.open(request);
        Ok(Response::new(ask!(handle, Ask::ListSites, Answer::Sites(answer) => answer)?))
    }
}
