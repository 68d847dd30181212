//! The fake coordinator's `Control` service: jobs, checkpoints, savepoints, workers and sites.

use super::{Answer, Service, World};
use ef_proto::wire::generated::control::control_server::Control;
use ef_proto::wire::generated::control::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

impl Service {
    /// Streams a job's existing events or log lines and, with `follow`, new ones until the job has ended.
    pub(super) fn stream<T: Clone + Send + 'static>(
        &self,
        follow: bool,
        items: impl Fn(&World) -> Vec<T> + Send + 'static,
    ) -> ReceiverStream<Result<T, Status>> {
        let (sender, receiver) = mpsc::channel(16);
        let shared = self.shared.clone();
        let cut = shared.lock().cuts.pop_front();
        tokio::spawn(async move {
            let mut changes = shared.changed.subscribe();
            let mut sent = 0;
            loop {
                let (new, ended) = {
                    let world = shared.lock();
                    let ended = world
                        .jobs
                        .iter()
                        .flat_map(|job| &job.job)
                        .all(|job| ["FINISHED", "CANCELLED", "FAILED"].contains(&job.state.as_str()));
                    (items(&world)[sent..].to_vec(), ended)
                };

                for item in new {
                    if cut == Some(sent) {
                        let _ = sender.send(Err(Status::unavailable("cut"))).await;
                        return;
                    }
                    sent += 1;
                    if sender.send(Ok(item)).await.is_err() {
                        return;
                    }
                }

                if !follow || ended || changes.changed().await.is_err() {
                    return;
                }
            }
        });
        ReceiverStream::new(receiver)
    }
}

#[tonic::async_trait]
impl Control for Service {
    async fn submit(&self, request: Request<SubmitRequest>) -> Answer<SubmitResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("submit", &request)?;
        if !request.from_savepoint.is_empty() {
            world.find_savepoint(&request.from_savepoint)?;
        }

        let mut response = SubmitResponse {
            name: request.name.clone(),
            plan: format!("Job {}\nSink(out)", request.name),
            mapping: world.mapping.clone(),
            ..SubmitResponse::default()
        };

        if !request.replace.is_empty() {
            let description = world.find(&request.replace)?;
            let job = description.job.get_or_insert_default();
            response.job.clone_from(&job.id);
            response.unchanged = description.sql == request.sql;
            response.revision = job.revision + u32::from(!response.unchanged);
            if !request.dry_run && !response.unchanged {
                let state = "WAITING".into();
                job.replacement = Some(Replacement { revision: response.revision, state, reason: String::new() });
            }
        } else if !request.dry_run {
            response.job = format!("{}-1", request.name);
            world.job(&response.job, &request.name, "PENDING");
        }
        Ok(Response::new(response))
    }

    async fn explain(&self, request: Request<ExplainRequest>) -> Answer<ExplainResponse> {
        let request = request.into_inner();
        drop(self.shared.called("explain", &request)?);
        Ok(Response::new(ExplainResponse { text: format!("Job {}", request.name) }))
    }

    async fn list_jobs(&self, request: Request<ListJobsRequest>) -> Answer<ListJobsResponse> {
        let world = self.shared.called("list_jobs", request.get_ref())?;
        Ok(Response::new(ListJobsResponse { jobs: world.jobs.iter().flat_map(|job| job.job.clone()).collect() }))
    }

    async fn describe_job(&self, request: Request<JobRequest>) -> Answer<JobDescription> {
        let mut world = self.shared.called("describe_job", request.get_ref())?;
        let next = world.states.pop_front();
        let replaced = world.replacement_states.pop_front();
        let description = world.find(&request.get_ref().job)?;

        if let Some((state, reason)) = replaced
            && let Some(job) = &mut description.job
            && let Some(last) = &mut job.replacement
        {
            last.state = state.into();
            last.reason = reason.into();
            // While a job's replacement is waiting, or after it was rolled back, the job still reports the previous
            // revision number.
            job.revision = last.revision - u32::from(["WAITING", "GIVEN_UP"].contains(&state));
        }

        if let Some(next) = next
            && let Some(job) = &mut description.job
        {
            job.state = next.into();
        }

        let answer = description.clone();
        drop(world);
        self.shared.changed.send_modify(|count| *count += 1);
        Ok(Response::new(answer))
    }

    async fn stop_job(&self, request: Request<StopJobRequest>) -> Answer<StopJobResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("stop_job", &request)?;
        let id = world.find(&request.job)?.job.clone().unwrap_or_default().id;
        let savepoint = match &request.savepoint {
            Some(directory) if !request.dry_run => world.new_savepoint(&id, directory).id,
            _ => String::new(),
        };
        Ok(Response::new(StopJobResponse { job: id, savepoint }))
    }

    async fn cancel_job(&self, request: Request<CancelJobRequest>) -> Answer<CancelJobResponse> {
        let mut world = self.shared.called("cancel_job", request.get_ref())?;
        let job = world.find(&request.get_ref().job)?.job.clone().unwrap_or_default();
        Ok(Response::new(CancelJobResponse { job: job.id, lost: world.lost.clone(), losses: Vec::new() }))
    }

    async fn rescale_job(&self, request: Request<RescaleJobRequest>) -> Answer<RescaleJobResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("rescale_job", &request)?;
        let operators = world.rescaled.clone();
        let description = world.find(&request.job)?;

        if !request.dry_run {
            let now = |operator: &Rescaled| OperatorStatus {
                id: operator.id.clone(),
                name: operator.name.clone(),
                parallelism: operator.new_parallelism,
                ..OperatorStatus::default()
            };
            description.operators = operators.iter().map(now).collect();
        }

        let job = description.job.clone().unwrap_or_default().id;
        Ok(Response::new(RescaleJobResponse { job, operators, restarting: 6, untouched: 2 }))
    }

    type WatchEventsStream = ReceiverStream<Result<JobEvent, Status>>;

    async fn watch_events(&self, request: Request<WatchEventsRequest>) -> Answer<Self::WatchEventsStream> {
        let request = request.into_inner();
        self.shared.called("watch_events", &request)?.find(&request.job)?;
        Ok(Response::new(self.stream(request.follow, |world| world.events.clone())))
    }

    type LogsStream = ReceiverStream<Result<LogLine, Status>>;

    async fn logs(&self, request: Request<LogsRequest>) -> Answer<Self::LogsStream> {
        let request = request.into_inner();
        self.shared.called("logs", &request)?.find(&request.job)?;
        let worker = request.worker;
        let lines = move |world: &World| {
            let of = |line: &&LogLine| worker.is_empty() || line.worker == worker;
            world.logs.iter().filter(of).cloned().collect()
        };
        Ok(Response::new(self.stream(request.follow, lines)))
    }

    async fn trigger_checkpoint(
        &self,
        request: Request<TriggerCheckpointRequest>,
    ) -> Answer<TriggerCheckpointResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("trigger_checkpoint", &request)?;
        let job = world.find(&request.job)?.job.clone().unwrap_or_default();
        if let Some(checkpoint) = world.next_checkpoint.take_if(|_| !request.dry_run) {
            world.checkpoints.push(checkpoint);
        }
        Ok(Response::new(TriggerCheckpointResponse { job: job.id }))
    }

    async fn list_checkpoints(&self, request: Request<JobRequest>) -> Answer<ListCheckpointsResponse> {
        let mut world = self.shared.called("list_checkpoints", request.get_ref())?;
        world.find(&request.get_ref().job)?;
        Ok(Response::new(ListCheckpointsResponse { checkpoints: world.checkpoints.clone() }))
    }

    async fn describe_checkpoint(&self, request: Request<CheckpointRequest>) -> Answer<StateDescription> {
        let request = request.into_inner();
        let mut world = self.shared.called("describe_checkpoint", &request)?;
        let job = world.find(&request.job)?.job.clone().unwrap_or_default();
        if !world.checkpoints.iter().any(|checkpoint| checkpoint.epoch == request.epoch) {
            return Err(Status::not_found(format!("job `{}` has no checkpoint {}", job.id, request.epoch)));
        }
        Ok(Response::new(StateDescription {
            job: job.id,
            job_name: job.name,
            epoch: request.epoch,
            ..StateDescription::default()
        }))
    }

    async fn create_savepoint(&self, request: Request<CreateSavepointRequest>) -> Answer<Savepoint> {
        let request = request.into_inner();
        let mut world = self.shared.called("create_savepoint", &request)?;
        let job = world.find(&request.job)?.job.clone().unwrap_or_default();
        if request.dry_run {
            return Ok(Response::new(Savepoint { job: job.id, job_name: job.name, ..Savepoint::default() }));
        }
        Ok(Response::new(world.new_savepoint(&job.id, &request.directory)))
    }

    async fn get_savepoint(&self, request: Request<SavepointRequest>) -> Answer<Savepoint> {
        let mut world = self.shared.called("get_savepoint", request.get_ref())?;
        let next = world.savepoint_states.pop_front();
        let savepoint = world.find_savepoint(&request.get_ref().savepoint)?;
        if let Some(next) = next {
            savepoint.state = next.into();
            savepoint.completed_at_ms = 9_000;
        }
        Ok(Response::new(savepoint.clone()))
    }

    async fn list_savepoints(&self, request: Request<ListSavepointsRequest>) -> Answer<ListSavepointsResponse> {
        let mut world = self.shared.called("list_savepoints", request.get_ref())?;
        let job = request.get_ref().job.clone();
        if !job.is_empty() {
            world.find(&job)?;
        }
        let of = |savepoint: &&Savepoint| job.is_empty() || savepoint.job == job || savepoint.job_name == job;
        let savepoints = world.savepoints.iter().filter(of).cloned().collect();
        Ok(Response::new(ListSavepointsResponse { savepoints }))
    }

    async fn describe_savepoint(&self, request: Request<SavepointRequest>) -> Answer<StateDescription> {
        let mut world = self.shared.called("describe_savepoint", request.get_ref())?;
        let savepoint = world.find_savepoint(&request.get_ref().savepoint)?;
        Ok(Response::new(StateDescription {
            path: savepoint.path.clone(),
            job: savepoint.job.clone(),
            job_name: savepoint.job_name.clone(),
            epoch: savepoint.epoch,
            bytes: savepoint.bytes,
            ..StateDescription::default()
        }))
    }

    async fn dispose_savepoint(&self, request: Request<DisposeSavepointRequest>) -> Answer<Savepoint> {
        let request = request.into_inner();
        let mut world = self.shared.called("dispose_savepoint", &request)?;
        let savepoint = world.find_savepoint(&request.savepoint)?;
        if !request.dry_run {
            savepoint.state = "DISPOSED".into();
        }
        Ok(Response::new(savepoint.clone()))
    }

    async fn list_workers(&self, request: Request<ListWorkersRequest>) -> Answer<ListWorkersResponse> {
        let world = self.shared.called("list_workers", request.get_ref())?;
        Ok(Response::new(ListWorkersResponse {
            workers: world.workers.iter().flat_map(|w| w.worker.clone()).collect(),
            pools: Vec::new(),
        }))
    }

    async fn describe_worker(&self, request: Request<WorkerRequest>) -> Answer<WorkerDescription> {
        let mut world = self.shared.called("describe_worker", request.get_ref())?;
        Ok(Response::new(world.find_worker(&request.get_ref().worker)?.clone()))
    }

    async fn cordon_worker(&self, request: Request<CordonWorkerRequest>) -> Answer<Worker> {
        let request = request.into_inner();
        let mut world = self.shared.called("cordon_worker", &request)?;
        let worker = world.find_worker(&request.worker)?.worker.get_or_insert_default();
        if !request.dry_run {
            worker.cordoned = request.cordoned;
        }
        Ok(Response::new(Worker { cordoned: request.cordoned, ..worker.clone() }))
    }

    async fn drain_worker(&self, request: Request<DrainWorkerRequest>) -> Answer<DrainWorkerResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("drain_worker", &request)?;
        let found = world.find_worker(&request.worker)?;
        let jobs: Vec<String> = found.tasks.iter().map(|task| task.job.clone()).collect();
        if !request.dry_run {
            found.tasks.clear();
        }
        Ok(Response::new(DrainWorkerResponse { worker: found.worker.clone(), jobs }))
    }

    async fn delete_worker(&self, request: Request<DeleteWorkerRequest>) -> Answer<Worker> {
        let world = self.shared.called("delete_worker", request.get_ref())?;
        let found =
            world.workers.iter().flat_map(|worker| &worker.worker).find(|worker| worker.id == request.get_ref().worker);
        Ok(Response::new(found.cloned().ok_or_else(|| Status::not_found("there is no such worker"))?))
    }

    async fn delete_site(&self, request: Request<DeleteSiteRequest>) -> Answer<Site> {
        let DeleteSiteRequest { site: name, dry_run } = request.get_ref();
        let mut world = self.shared.called("delete_site", request.get_ref())?;
        let found = world.sites.iter().position(|site| site.name == *name);
        let found = found.ok_or_else(|| Status::not_found(format!("there is no site `{name}`")))?;
        Ok(Response::new(if *dry_run { world.sites[found].clone() } else { world.sites.remove(found) }))
    }

    async fn list_sites(&self, request: Request<ListSitesRequest>) -> Answer<ListSitesResponse> {
        let world = self.shared.called("list_sites", request.get_ref())?;
        Ok(Response::new(ListSitesResponse { sites: world.sites.clone(), deleted: Vec::new() }))
    }

    async fn cluster(&self, request: Request<ClusterRequest>) -> Answer<ClusterResponse> {
        drop(self.shared.called("cluster", request.get_ref())?);
        Ok(Response::new(ClusterResponse {
            version: "0.1.0".into(),
            term: 3,
            started_at_ms: 1_000,
            state: "/state".into(),
        }))
    }
}
