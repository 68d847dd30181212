//! Tests of the API layer against a scripted leader, over real connections.

mod links;

use super::*;
use crate::leader::{InsightQuery, InsightResponse, LeaderMessage, LeaderRequest, LeaderResponse};
use axum::body::Body;
use axum::http::StatusCode;
use ef_proto::wire::generated::control::control_client::ControlClient;
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tower::ServiceExt;

/// The requests that a fake leader has received.
pub(super) type RecordedRequests = Arc<Mutex<Vec<LeaderRequest>>>;

/// A fake leader that responds immediately and records the requests.
pub(super) fn leader(
    answer: impl Fn(LeaderRequest) -> Result<LeaderResponse, Error> + Send + 'static,
) -> (LeaderHandle, RecordedRequests) {
    let (sender, mut mailbox) = mpsc::channel(4);
    let asked = RecordedRequests::default();
    let kept = asked.clone();
    tokio::spawn(async move {
        while let Some(message) = mailbox.recv().await {
            // Ignore requests from the task that records chart metrics, which polls on its own schedule.
            if let LeaderMessage::Request { request, reply, .. } = message
                && request != LeaderRequest::Look(InsightQuery::Pulse)
            {
                kept.lock().expect("no panics").push(request.clone());
                // The caller may have disconnected.
                let _ = reply.send(answer(request));
            }
        }
    });
    (LeaderHandle::new(sender), asked)
}

fn open(handle: &LeaderHandle) -> AuthGuard {
    AuthGuard::new(handle.clone(), None, Arc::default())
}

pub(super) fn last(asked: &RecordedRequests) -> Option<LeaderRequest> {
    asked.lock().expect("no panics").last().cloned()
}

/// A test fixture: the gRPC and HTTP servers on free ports.
struct Rig {
    client: ControlClient<Channel>,
    asked: RecordedRequests,
    stop: oneshot::Sender<()>,
    served: tokio::task::JoinHandle<Result<(), Error>>,
}

impl Rig {
    async fn new(answer: impl Fn(LeaderRequest) -> Result<LeaderResponse, Error> + Send + 'static) -> Rig {
        let (handle, asked) = leader(answer);
        let listen = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let http = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = format!("http://{}", listen.local_addr().expect("bound"));
        let (stop, stopped) = oneshot::channel();
        let listeners = ApiListeners { grpc: listen, http, socket: None, ready: String::new() };
        let stopped = async move { stopped.await.unwrap_or(()) };
        let served = tokio::spawn(serve(listeners, ApiConfig::default(), handle, stopped));
        let client = ControlClient::connect(address).await.expect("connects");
        Rig { client, asked, stop, served }
    }
}

/// Returns a response of the request's kind that echoes part of the request.
pub(super) fn echo(request: LeaderRequest) -> Result<LeaderResponse, Error> {
    let savepoint = |id: String| LeaderResponse::Savepoint(Savepoint { id, ..Savepoint::default() });
    let state = |path: String| LeaderResponse::State(StateDescription { path, ..StateDescription::default() });
    let job = |id: String| Job { id, ..Job::default() };
    let worker = |id: String| Worker { id, ..Worker::default() };
    Ok(match request {
        LeaderRequest::Submit(r) => {
            LeaderResponse::Submit(SubmitResponse { name: r.name, ..SubmitResponse::default() })
        }
        LeaderRequest::Explain(r) => LeaderResponse::Explain(ExplainResponse { text: r.sql }),
        LeaderRequest::ListJobs => LeaderResponse::Jobs(ListJobsResponse { jobs: vec![job("a".into())] }),
        LeaderRequest::DescribeJob(r) => {
            LeaderResponse::Job(Box::new(JobDescription { job: Some(job(r.job)), ..JobDescription::default() }))
        }
        LeaderRequest::StopJob(r) => LeaderResponse::StopJob(StopJobResponse { job: r.job, savepoint: "s".into() }),
        LeaderRequest::CancelJob(r) => {
            LeaderResponse::CancelJob(CancelJobResponse { job: r.job, ..Default::default() })
        }
        LeaderRequest::RescaleJob(r) => {
            LeaderResponse::RescaleJob(RescaleJobResponse { job: r.job, ..Default::default() })
        }
        LeaderRequest::TriggerCheckpoint(r) => {
            LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: r.job })
        }
        LeaderRequest::Suspend(r) => LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: r.job }),
        LeaderRequest::ListCheckpoints(r) => {
            let checkpoint = Checkpoint { path: r.job, ..Checkpoint::default() };
            LeaderResponse::Checkpoints(ListCheckpointsResponse { checkpoints: vec![checkpoint] })
        }
        LeaderRequest::DescribeCheckpoint(r) => state(format!("{}/{}", r.job, r.epoch)),
        LeaderRequest::CreateSavepoint(r) => savepoint(r.directory),
        LeaderRequest::GetSavepoint(r) => savepoint(r.savepoint),
        LeaderRequest::DisposeSavepoint(r) => savepoint(r.savepoint),
        LeaderRequest::ListSavepoints(r) => {
            let savepoint = Savepoint { job: r.job, ..Savepoint::default() };
            LeaderResponse::Savepoints(ListSavepointsResponse { savepoints: vec![savepoint] })
        }
        LeaderRequest::DescribeSavepoint(r) => state(r.savepoint),
        LeaderRequest::ListWorkers => {
            LeaderResponse::Workers(ListWorkersResponse { pools: Vec::new(), workers: vec![worker("w".into())] })
        }
        LeaderRequest::DescribeWorker(r) => {
            LeaderResponse::WorkerDescription(WorkerDescription { worker: Some(worker(r.worker)), tasks: Vec::new() })
        }
        LeaderRequest::DeleteWorker(r) => LeaderResponse::Worker(worker(r.worker)),
        LeaderRequest::CordonWorker(r) => LeaderResponse::Worker(worker(r.worker)),
        LeaderRequest::DrainWorker(r) => {
            LeaderResponse::DrainWorker(DrainWorkerResponse { worker: Some(worker(r.worker)), jobs: Vec::new() })
        }
        LeaderRequest::Cluster => LeaderResponse::Cluster(ClusterResponse { term: 7, ..ClusterResponse::default() }),
        LeaderRequest::DeleteSite(r) => LeaderResponse::Site(Box::new(Site { name: r.site, ..Site::default() })),
        LeaderRequest::ListSites => LeaderResponse::Sites(ListSitesResponse {
            sites: vec![Site { name: "s".into(), ..Site::default() }],
            ..ListSitesResponse::default()
        }),
        LeaderRequest::Look(InsightQuery::Overview) => {
            LeaderResponse::Seen(Box::new(InsightResponse::Overview(Overview::default())))
        }
        request @ (LeaderRequest::Authenticate { .. }
        | LeaderRequest::Recognise { .. }
        | LeaderRequest::CreateToken { .. }
        | LeaderRequest::ListTokens { .. }
        | LeaderRequest::RevokeToken { .. }
        | LeaderRequest::Enrol { .. }
        | LeaderRequest::ListMembers { .. }
        | LeaderRequest::RevokeMember { .. }
        | LeaderRequest::NoteRoot { .. }
        | LeaderRequest::CheckCoordinatorToken { .. }
        | LeaderRequest::ChangeGroup { .. }
        | LeaderRequest::Manage(_)
        | LeaderRequest::Metadata
        | LeaderRequest::SourceOf { .. }
        | LeaderRequest::SiteHello { .. }
        | LeaderRequest::SiteState { .. }
        | LeaderRequest::SiteText { .. }
        | LeaderRequest::SiteLost { .. }
        | LeaderRequest::Backlogs
        | LeaderRequest::Preview(_)
        | LeaderRequest::Look(_)
        | LeaderRequest::WatchModels { .. }
        | LeaderRequest::DesireModels { .. }
        | LeaderRequest::Hold { .. }
        | LeaderRequest::AuditHead) => return Err(Error::invalid(format!("{request:?}"))),
        LeaderRequest::Events { job, after } => {
            let event = JobEvent { sequence: after + 1, message: job, ..JobEvent::default() };
            LeaderResponse::Events { events: vec![event], ended: false }
        }
        LeaderRequest::Logs { job, worker, after } => {
            let line = LogLine { message: job, worker, ..LogLine::default() };
            LeaderResponse::Logs { lines: vec![line], upto: after + 1, ended: false }
        }
    })
}

#[tokio::test]
async fn every_method_forwards_to_the_leader_and_returns_its_response() {
    let mut rig = Rig::new(echo).await;
    macro_rules! maps {
        ($method:ident($request:expr) => $ask:expr, $answer:pat if $right:expr) => {
            let answer = rig.client.$method($request).await.expect(stringify!($method)).into_inner();
            assert!(matches!(&answer, $answer if $right), "{answer:?}");
            assert_eq!(last(&rig.asked), Some($ask), stringify!($method));
        };
    }
    let job = || JobRequest { job: "j".into() };
    let savepoint = || SavepointRequest { savepoint: "/p".into() };
    let r = SubmitRequest { sql: "SELECT 1".into(), name: "n".into(), dry_run: true, ..Default::default() };
    maps!(submit(r.clone()) => LeaderRequest::Submit(r), a if a.name == "n");
    let r = ExplainRequest { sql: "SELECT 1".into(), format: "dot".into(), ..Default::default() };
    maps!(explain(r.clone()) => LeaderRequest::Explain(r), a if a.text == "SELECT 1");
    maps!(list_jobs(ListJobsRequest {}) => LeaderRequest::ListJobs, a if a.jobs[0].id == "a");
    maps!(describe_job(job()) => LeaderRequest::DescribeJob(job()), a if a.job.as_ref().is_some_and(|job| job.id == "j"));
    let r = StopJobRequest { job: "j".into(), savepoint: Some("/d".into()), drain: true, dry_run: false, force: false };
    maps!(stop_job(r.clone()) => LeaderRequest::StopJob(r), a if a.job == "j" && a.savepoint == "s");
    let r = CancelJobRequest { job: "j".into(), dry_run: true, ..CancelJobRequest::default() };
    maps!(cancel_job(r.clone()) => LeaderRequest::CancelJob(r), a if a.job == "j");
    let operators = BTreeMap::from([("o".into(), 2)]);
    let r = RescaleJobRequest { job: "j".into(), parallelism: Some(3), operators, dry_run: false };
    maps!(rescale_job(r.clone()) => LeaderRequest::RescaleJob(r), a if a.job == "j");
    let r = TriggerCheckpointRequest { job: "j".into(), dry_run: false };
    maps!(trigger_checkpoint(r.clone()) => LeaderRequest::TriggerCheckpoint(r), a if a.job == "j");
    maps!(list_checkpoints(job()) => LeaderRequest::ListCheckpoints(job()), a if a.checkpoints[0].path == "j");
    let r = CheckpointRequest { job: "j".into(), epoch: 4 };
    maps!(describe_checkpoint(r.clone()) => LeaderRequest::DescribeCheckpoint(r), a if a.path == "j/4");
    let r = CreateSavepointRequest { job: "j".into(), directory: "/d".into(), dry_run: false };
    maps!(create_savepoint(r.clone()) => LeaderRequest::CreateSavepoint(r), a if a.id == "/d");
    maps!(get_savepoint(savepoint()) => LeaderRequest::GetSavepoint(savepoint()), a if a.id == "/p");
    let r = ListSavepointsRequest { job: "j".into() };
    maps!(list_savepoints(r.clone()) => LeaderRequest::ListSavepoints(r), a if a.savepoints[0].job == "j");
    maps!(describe_savepoint(savepoint()) => LeaderRequest::DescribeSavepoint(savepoint()), a if a.path == "/p");
    let r = DisposeSavepointRequest { savepoint: "/p".into(), dry_run: true, accept_losses: Vec::new() };
    maps!(dispose_savepoint(r.clone()) => LeaderRequest::DisposeSavepoint(r), a if a.id == "/p");
    maps!(list_workers(ListWorkersRequest {}) => LeaderRequest::ListWorkers, a if a.workers[0].id == "w");
    let r = WorkerRequest { worker: "w".into() };
    maps!(describe_worker(r.clone()) => LeaderRequest::DescribeWorker(r), a if a.worker.is_some());
    let r = CordonWorkerRequest { worker: "w".into(), cordoned: true, dry_run: false };
    maps!(cordon_worker(r.clone()) => LeaderRequest::CordonWorker(r), a if a.id == "w");
    let r = DrainWorkerRequest { worker: "w".into(), dry_run: true };
    maps!(drain_worker(r.clone()) => LeaderRequest::DrainWorker(r), a if a.worker.is_some());
    maps!(cluster(ClusterRequest {}) => LeaderRequest::Cluster, a if a.term == 7);
    let r = DeleteWorkerRequest { worker: "w".into(), dry_run: true };
    maps!(delete_worker(r.clone()) => LeaderRequest::DeleteWorker(r), a if a.id == "w");
    let r = DeleteSiteRequest { site: "s".into(), dry_run: true };
    maps!(delete_site(r.clone()) => LeaderRequest::DeleteSite(r), a if a.name == "s");
    maps!(list_sites(ListSitesRequest {}) => LeaderRequest::ListSites, a if a.sites[0].name == "s");
    rig.asked.lock().expect("no panics").clear();
    let r = WatchEventsRequest { job: "j".into(), follow: false };
    let mut events = rig.client.watch_events(r).await.expect("events").into_inner();
    let event = events.message().await.expect("no status").expect("an event");
    assert_eq!((event.message.as_str(), event.sequence), ("j", 1));
    assert_eq!(events.message().await.expect("no status"), None, "nobody follows");
    let r = LogsRequest { job: "j".into(), worker: "w".into(), follow: false };
    let mut lines = rig.client.logs(r).await.expect("logs").into_inner();
    let line = lines.message().await.expect("no status").expect("a line");
    assert_eq!((line.message.as_str(), line.worker.as_str()), ("j", "w"));
    assert_eq!(lines.message().await.expect("no status"), None, "nobody follows");
    let (j, w) = ("j".to_string(), "w".to_string());
    let asked = [
        LeaderRequest::DescribeJob(job()),
        LeaderRequest::Events { job: j.clone(), after: 0 },
        LeaderRequest::DescribeJob(job()),
        LeaderRequest::Logs { job: j, worker: w, after: 0 },
    ];
    assert_eq!(*rig.asked.lock().expect("no panics"), asked);
}

#[tokio::test]
async fn errors_of_every_code_reach_the_client_unchanged() {
    use ErrorCode::*;
    let codes = [Invalid, NotFound, Conflict, NotLeader, Unavailable, Corrupt, Internal];
    let left = Mutex::new(codes.to_vec());
    let next = move || left.lock().expect("no panics").remove(0);
    let mut rig = Rig::new(move |_| Err(Error::new(next(), "line 1:\n`möglich`"))).await;
    for code in codes {
        let status = rig.client.cluster(ClusterRequest {}).await.expect_err("an error");
        assert_eq!(Error::from_status(&status), Error::new(code, "line 1:\n`möglich`"));
    }
}

#[tokio::test]
async fn requests_over_the_limits_are_refused_without_the_leader() {
    let mut rig = Rig::new(echo).await;
    macro_rules! refused {
        ($method:ident($request:expr), $named:expr) => {
            let error = Error::from_status(&rig.client.$method($request).await.map(drop).expect_err($named));
            assert!(error.code == ErrorCode::Invalid && error.message.contains($named), "{error}");
        };
    }
    let of_sql = |bytes: usize| SubmitRequest { sql: " ".repeat(bytes), ..Default::default() };
    refused!(submit(of_sql(limits::SQL_BYTES_MAX + 1)), "1048576");
    refused!(submit(of_sql(limits::REQUEST_BYTES_MAX)), "limit");
    refused!(submit(SubmitRequest { name: "é".repeat(254), ..Default::default() }), "254 characters");
    refused!(submit(SubmitRequest { from_savepoint: "/".repeat(4097), ..Default::default() }), "4097");
    refused!(explain(ExplainRequest { sql: " ".repeat(2 << 20), ..Default::default() }), "SQL");
    refused!(describe_job(JobRequest::default()), "no job");
    refused!(watch_events(WatchEventsRequest::default()), "no job");
    refused!(describe_worker(WorkerRequest::default()), "no worker");
    refused!(get_savepoint(SavepointRequest::default()), "no savepoint");
    assert_eq!(last(&rig.asked), None);
    rig.client.submit(of_sql(limits::SQL_BYTES_MAX)).await.expect("just within");
    rig.client.submit(SubmitRequest { name: "é".repeat(253), ..Default::default() }).await.expect("just within");
}

#[tokio::test]
async fn wrong_response_kind_is_an_internal_error() {
    let mut rig = Rig::new(|_| Ok(LeaderResponse::Cluster(ClusterResponse::default()))).await;
    let error = Error::from_status(&rig.client.list_jobs(ListJobsRequest {}).await.expect_err("not jobs"));
    assert!(error.code == ErrorCode::Internal && error.message.contains("`Cluster`"), "{error}");
}

/// The fake leader's responses to successive polls for job events: events 1 and 2, then none, then event 3 and the end
/// of the job.
fn history(polls: &Mutex<u32>, request: LeaderRequest) -> Result<LeaderResponse, Error> {
    let LeaderRequest::Events { job, after } = request else {
        return echo(request).map(|response| renamed(response, "id-7"));
    };
    assert_eq!(job, "id-7", "the name may mean another job by now");
    let mut polls = polls.lock().expect("no panics");
    *polls += 1;
    let event = |sequence| JobEvent { sequence, ..JobEvent::default() };
    Ok(match (*polls, after) {
        (1, 0) => LeaderResponse::Events { events: vec![event(1), event(2)], ended: false },
        (2, 2) => LeaderResponse::Events { events: vec![], ended: false },
        (3, 2) => LeaderResponse::Events { events: vec![event(3)], ended: true },
        other => panic!("asked {other:?}"),
    })
}

fn renamed(response: LeaderResponse, id: &str) -> LeaderResponse {
    match response {
        LeaderResponse::Job(mut description) => {
            description.job = description.job.map(|job| Job { id: id.into(), ..job });
            LeaderResponse::Job(description)
        }
        other => other,
    }
}

#[tokio::test]
async fn followed_events_arrive_once_until_the_job_ends() {
    let polls = Mutex::new(0);
    let mut rig = Rig::new(move |request| history(&polls, request)).await;
    let request = WatchEventsRequest { job: "pumps".into(), follow: true };
    let mut events = rig.client.watch_events(request).await.expect("events").into_inner();
    let mut sequences = Vec::new();
    while let Some(event) = events.message().await.expect("no status") {
        sequences.push(event.sequence);
    }
    assert_eq!(sequences, [1, 2, 3]);
}

#[tokio::test]
async fn stream_ends_with_its_error() {
    let mut rig = Rig::new(|request| match request {
        LeaderRequest::Logs { after: 1, .. } => Err(Error::new(ErrorCode::NotLeader, "ask node 2")),
        request => echo(request),
    })
    .await;
    let request = LogsRequest { job: "j".into(), follow: true, ..Default::default() };
    let mut lines = rig.client.logs(request).await.expect("logs").into_inner();
    assert!(lines.message().await.expect("no status").is_some());
    let status = lines.message().await.expect_err("the leader has changed");
    assert_eq!(Error::from_status(&status), Error::new(ErrorCode::NotLeader, "ask node 2"));
}

#[tokio::test]
async fn polling_stops_when_the_client_disconnects() {
    let (sender, mut mailbox) = mpsc::channel(4);
    let (_close, closing) = watch::channel(false);
    let handle = LeaderHandle::new(sender);
    let mut items = follow::stream_pages(true, closing, move |after| handle.read_job_events("j".into(), after));
    let answer = |message: Option<LeaderMessage>| match message {
        Some(LeaderMessage::Request { request, reply, .. }) => drop(reply.send(echo(request))),
        other => panic!("{other:?}"),
    };
    answer(mailbox.recv().await);
    assert!(tokio_stream::StreamExt::next(&mut items).await.is_some());
    drop(items);
    // Drain the leader's mailbox, which closes when the last handle is dropped. One request may still be queued.
    while let Some(message) = mailbox.recv().await {
        answer(Some(message));
    }
}

#[tokio::test]
async fn shutdown_ends_servers_and_notifies_streams() {
    let mut rig = Rig::new(echo).await;
    let request = LogsRequest { job: "j".into(), follow: true, ..Default::default() };
    let mut lines = rig.client.logs(request).await.expect("logs").into_inner();
    assert!(lines.message().await.expect("no status").is_some());
    rig.stop.send(()).expect("it serves");
    let status = loop {
        match lines.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("the job has not ended"),
            Err(status) => break status,
        }
    };
    assert_eq!(Error::from_status(&status).code, ErrorCode::Unavailable);
    drop(rig.client);
    assert_eq!(rig.served.await.expect("no panics"), Ok(()));
}

async fn get(handle: &LeaderHandle, path: &str) -> (StatusCode, String, String) {
    let request = axum::http::Request::get(path).body(Body::empty()).expect("a request");
    let response = router(open(handle), &ApiConfig::default()).oneshot(request).await.expect("infallible");
    let kind =
        response.headers().get("content-type").and_then(|kind| kind.to_str().ok()).unwrap_or_default().to_string();
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a body");
    (status, kind, String::from_utf8(body.to_vec()).expect("utf-8"))
}

#[tokio::test]
async fn bad_request_body_gets_a_json_error() {
    for (content_type, body, status) in
        [("application/json", "{bad", 400), ("application/json", r#"{"drain":3}"#, 422), ("text/plain", "{}", 415)]
    {
        let (handle, _) = leader(echo);
        let request = axum::http::Request::post("/api/v1/jobs/hot/stop").header("x-edgeflow", "1");
        let request = request.header("content-type", content_type).body(Body::from(body)).expect("a request");

        let response = router(open(&handle), &ApiConfig::default()).oneshot(request).await.expect("infallible");

        assert_eq!(response.status().as_u16(), status, "{body}");
        let bytes = axum::body::to_bytes(response.into_body(), 1 << 20).await.expect("a body");
        let error: serde_json::Value = serde_json::from_slice(&bytes).expect("JSON");
        assert!(error["code"].is_string() && error["message"].is_string(), "{error}");
    }
}

#[tokio::test]
async fn http_shows_the_control_messages_as_json() {
    let (handle, asked) = leader(echo);
    for (path, request, at) in [
        ("/api/v1/jobs", LeaderRequest::ListJobs, "/jobs/0/id"),
        ("/api/v1/jobs/pumps%201", LeaderRequest::DescribeJob(JobRequest { job: "pumps 1".into() }), "/job/id"),
        (
            "/api/v1/jobs/j/checkpoints",
            LeaderRequest::ListCheckpoints(JobRequest { job: "j".into() }),
            "/checkpoints/0/path",
        ),
        ("/api/v1/workers", LeaderRequest::ListWorkers, "/workers/0/id"),
        ("/api/v1/sites", LeaderRequest::ListSites, "/sites/0/name"),
        ("/api/v1/savepoints", LeaderRequest::ListSavepoints(ListSavepointsRequest::default()), "/savepoints/0/id"),
        (
            "/api/v1/savepoints?job=j",
            LeaderRequest::ListSavepoints(ListSavepointsRequest { job: "j".into() }),
            "/savepoints/0/job",
        ),
        ("/ready", LeaderRequest::Cluster, "/term"),
        ("/health", LeaderRequest::Cluster, "/status"),
    ] {
        let (status, kind, body) = get(&handle, path).await;
        assert_eq!((status, kind.as_str()), (StatusCode::OK, "application/json"), "{path}");
        let json: serde_json::Value = serde_json::from_str(&body).expect("json");
        assert!(json.pointer(at).is_some(), "{path}: {body}");
        assert_eq!(last(&asked), Some(request), "{path}");
    }
    let (status, kind, body) = get(&handle, "/metrics").await;
    assert_eq!((status, kind.as_str()), (StatusCode::OK, metrics::CONTENT_TYPE));
    assert!(body.contains("edgeflow_job_rows_in_total{job=\"a\",name=\"\"} 0\n"), "{body}");
}

#[tokio::test]
async fn http_status_is_that_of_the_error() {
    for (code, expected) in [
        (ErrorCode::Invalid, 400),
        (ErrorCode::NotFound, 404),
        (ErrorCode::Conflict, 409),
        (ErrorCode::NotLeader, 503),
        (ErrorCode::Unavailable, 503),
        (ErrorCode::Corrupt, 500),
        (ErrorCode::Internal, 500),
    ] {
        let (handle, _) = leader(move |_| Err(Error::new(code, "because")));
        for path in ["/api/v1/jobs", "/metrics", "/ready"] {
            let (status, _, body) = get(&handle, path).await;
            if (path, code) == ("/metrics", ErrorCode::NotLeader) {
                assert!(
                    status.is_success() && !body.contains("edgeflow_jobs"),
                    "a follower exports only its own: {body}"
                );
                continue;
            }
            assert_eq!(status.as_u16(), expected, "{path}");
            assert!(body.contains("because") && body.contains(ef_proto::wire::code_name(code)), "{body}");
        }
        // A coordinator that is not the leader passes the health check but fails the readiness check.
        let healthy = code == ErrorCode::NotLeader;
        assert_eq!(get(&handle, "/health").await.0.is_success(), healthy, "{code}");
    }
    let (handle, asked) = leader(echo);
    assert_eq!(get(&handle, "/api/v2").await.0, StatusCode::NOT_FOUND);
    assert_eq!(get(&handle, &format!("/api/v1/jobs/{}", "x".repeat(254))).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(last(&asked), None);
}

#[tokio::test]
async fn cross_origin_request_gets_no_cors_approval() {
    let (handle, asked) = leader(echo);
    for path in ["/api/v1/jobs", "/api/v1/jobs/j/cancel", "/metrics", "/health", "/nowhere"] {
        let request = axum::http::Request::options(path).header("host", "127.0.0.1:7071");
        let request = request.header("origin", "http://evil.example").header("access-control-request-method", "POST");
        let request = request.header("access-control-request-headers", "x-edgeflow").body(Body::empty());
        let response = router(open(&handle), &ApiConfig::default()).oneshot(request.expect("a request")).await;
        let response = response.expect("infallible");
        let consent = response.headers().keys().any(|name| name.as_str().starts_with("access-control-"));
        assert!(response.status().is_client_error() && !consent, "{path}: {response:?}");
    }
    assert_eq!(last(&asked), None);
}

#[tokio::test]
async fn leader_that_does_not_answer_is_not_healthy() {
    let (sender, _mailbox) = mpsc::channel(4);
    let handle = LeaderHandle::new(sender);
    for path in ["/health", "/ready"] {
        let (status, _, body) = get(&handle, path).await;
        assert!(status == StatusCode::SERVICE_UNAVAILABLE && body.contains("within 1 s"), "{body}");
    }
}
