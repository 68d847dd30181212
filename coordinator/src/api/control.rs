//! The gRPC service for efctl and other tools. Its unary methods are generated from the table in
//! `leader/mailbox/calls.rs`: each calls the method of [`LeaderHandle`] with the same name.

use super::revocations::await_copy;
use super::{follow, guard};
use crate::group_summary::GroupSummary;
use crate::leader::{LeaderHandle, limits, with_control_calls};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::control_server;
use ef_proto::wire::generated::control::*;
use std::any::Any;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

type GrpcResult<T> = Result<Response<T>, Status>;

/// The gRPC service through which `efctl` and other tools manage jobs, workers and sites.
#[derive(Clone, Debug)]
pub struct ControlService {
    handle: LeaderHandle,
    closing: watch::Receiver<bool>,
    /// Set if sites have certificates, which their deletion revokes.
    group: Option<watch::Receiver<GroupSummary>>,
}

impl ControlService {
    /// Creates the gRPC control service. Its streaming responses end when `closing` becomes true.
    pub fn new(handle: LeaderHandle, closing: watch::Receiver<bool>) -> ControlService {
        ControlService { handle, closing, group: None }
    }

    pub(super) fn with_group(self, group: Option<watch::Receiver<GroupSummary>>) -> ControlService {
        ControlService { group, ..self }
    }
}

macro_rules! implement_control_service {
    ($(
        fn $name:ident($parameter:ident: $request:ty) -> $response:ty,
            $(checks $checks:tt,)? sends $sent:expr, expects $expected:pat => $value:expr;
    )*) => {
        #[tonic::async_trait]
        impl control_server::Control for ControlService {
            $(async fn $name(&self, request: Request<$request>) -> GrpcResult<$response> {
                let (handle, request) = guard::split_request(&self.handle, request);
                let group = self.group.as_ref().filter(|_| is_revocation(&request));
                let response = handle.$name(request).await?;
                if let Some(group) = group {
                    await_copy(&self.handle, group).await?;
                }
                Ok(Response::new(response))
            })*

            type WatchEventsStream = ReceiverStream<Result<JobEvent, Status>>;

            async fn watch_events(&self, request: Request<WatchEventsRequest>) -> GrpcResult<Self::WatchEventsStream> {
                let (handle, WatchEventsRequest { job, follow }) = guard::split_request(&self.handle, request);
                let job = resolve_job_id(&handle, job).await?;
                Ok(Response::new(follow::stream_pages(follow, self.closing.clone(), move |after| {
                    handle.read_job_events(job.clone(), after)
                })))
            }

            type LogsStream = ReceiverStream<Result<LogLine, Status>>;

            async fn logs(&self, request: Request<LogsRequest>) -> GrpcResult<Self::LogsStream> {
                let (handle, LogsRequest { job, worker, follow }) = guard::split_request(&self.handle, request);
                // An invalid request must fail before the stream opens.
                limits::check_required_name("job", &job)?;
                limits::check_name("worker", &worker)?;

                let job = resolve_job_id(&handle, job).await?;
                Ok(Response::new(follow::stream_pages(follow, self.closing.clone(), move |after| {
                    handle.read_job_logs(job.clone(), worker.clone(), after)
                })))
            }
        }
    };
}

with_control_calls!(implement_control_service);

fn is_revocation(request: &dyn Any) -> bool {
    request.downcast_ref::<DeleteSiteRequest>().is_some_and(|request| !request.dry_run)
}

/// Resolves a job name to its id before the job's events or logs are streamed, because the name may later refer to
/// another job.
async fn resolve_job_id(handle: &LeaderHandle, job: String) -> Result<String, Error> {
    match handle.describe_job(JobRequest { job }).await?.job {
        Some(job) => Ok(job.id),
        None => {
            Err(Error::new(ErrorCode::Internal, "the coordinator's response describes a job but lacks the job's id"))
        }
    }
}
