//! Every call that the leader accepts: its request, its response, and the typed method of [`LeaderHandle`] that pairs
//! the two. gRPC, HTTP and Flink's routes all use these methods, so a request is validated here and only here.
//!
//! To add a call, add its variants to the enums and a row to a table below, and handle the request in `core`. A row
//! reads: the method `checks` its arguments, `sends` this request, and `expects` this response (see `typed_calls.rs`).
//!
//! A site is an edge installation with its own coordinator, which runs parts of its parent coordinator's jobs. A member
//! is a machine that has a certificate of this cluster. `at_ms` is the time of the call.

use super::insight::{InsightQuery, InsightResponse};
use super::job_feed::JobFeedPage;
use super::management::{ApplyDecision, ManagementRequest};
use super::model_jobs::{DesiredModelVersions, ModelJob};
use super::site_channel::{AssignedJob, SiteChannel, SqlForSite};
use super::typed_calls::{typed_calls, unbox};
use super::{LeaderHandle, PendingResponse};
use crate::access::ApiCaller;
use crate::audit::AuditChainHead;
use crate::insight::history::ChartValues;
use crate::leader::limits::*;
use crate::meta::access::{MemberRecord, SealedAuthority, TokenGrant};
use crate::meta::fleet::{FleetChange, FleetState};
use crate::meta::group::GroupChange;
use crate::meta::{ClusterMetadata, JobOwnership, OwnedSubmission};
use ef_proto::ids::JobId;
use ef_proto::redaction::HiddenSecrets;
use ef_proto::rpc::SinkBacklog;
use ef_proto::wire::generated::access::{self, Token};
use ef_proto::wire::generated::control::*;
use ef_proto::wire::generated::results::JobResults;
use ef_tls::MemberRole;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request to the leader from a user or a tool.
#[derive(Clone, Debug, PartialEq)]
pub enum LeaderRequest {
    Submit(SubmitRequest),
    Explain(ExplainRequest),
    ListJobs,
    DescribeJob(JobRequest),
    StopJob(StopJobRequest),
    CancelJob(CancelJobRequest),
    RescaleJob(RescaleJobRequest),
    TriggerCheckpoint(TriggerCheckpointRequest),
    /// Sent when `efctl run` is about to exit: takes a final checkpoint of the job. The job's progress shows when its
    /// sinks have committed.
    Suspend(JobRequest),
    ListCheckpoints(JobRequest),
    DescribeCheckpoint(CheckpointRequest),
    CreateSavepoint(CreateSavepointRequest),
    GetSavepoint(SavepointRequest),
    ListSavepoints(ListSavepointsRequest),
    DescribeSavepoint(SavepointRequest),
    DisposeSavepoint(DisposeSavepointRequest),
    ListWorkers,
    DescribeWorker(WorkerRequest),
    CordonWorker(CordonWorkerRequest),
    DeleteWorker(DeleteWorkerRequest),
    DrainWorker(DrainWorkerRequest),
    Cluster,
    ListSites,
    DeleteSite(DeleteSiteRequest),
    /// Asks which worker runs the source that receives a row stream from edge sites. `stream` has the form
    /// `JOB/OPERATOR`.
    SourceOf {
        stream: String,
        /// The certified name of the site, if it asks to send rows.
        sender: Option<String>,
    },
    /// Asks how many rows each job at this edge site has not yet sent to the parent coordinator.
    Backlogs,
    /// Pauses a job that this site runs for its parent, keeping its state, or resumes it.
    Hold {
        job: JobId,
        hold: bool,
    },
    /// A site's coordinator has connected. The request carries the channel for sending the site its job list.
    SiteHello {
        hello: SiteHello,
        link: SiteChannel,
    },
    /// A site reports the state of its jobs.
    SiteState {
        site: String,
        link: SiteChannel,
        state: SiteState,
    },
    /// Asks for the SQL of a job revision that a site should run.
    SiteText {
        site: String,
        wanted: SiteRevision,
    },
    /// The site's stream has ended.
    SiteLost {
        site: String,
        link: SiteChannel,
    },
    /// Long-polls for the list of jobs that use ML models from the registry. The leader replies once the list has
    /// changed, or immediately with `at_once`.
    WatchModels {
        at_once: bool,
    },
    /// Sets the model versions that a job should use.
    DesireModels {
        job: JobId,
        desired: DesiredModelVersions,
    },
    /// Asks which caller a token belongs to.
    Authenticate {
        token: String,
        /// The hash of the token's secret.
        hash: String,
        at_ms: u64,
    },
    /// Asks whether a certificate is still valid for this worker or site.
    Recognise {
        /// The member's role and name, such as `worker/w1`.
        id: String,
        /// Hash of the certificate's key. None for an externally issued certificate, for which only revocation is
        /// checked.
        key: Option<String>,
    },
    CreateToken {
        grants: TokenGrant,
        hash: String,
        uses: u32,
        lifetime_ms: u64,
        at_ms: u64,
    },
    ListTokens {
        at_ms: u64,
    },
    RevokeToken {
        id: String,
        at_ms: u64,
    },
    /// Asks to issue a certificate for `member`, either with a token whose secret has this hash, or as a renewal for an
    /// existing member.
    Enrol {
        member: Box<MemberRecord>,
        hash: String,
        /// Whether the worker or site has authenticated with its current certificate, which allows it to switch to a
        /// new key.
        proven: bool,
    },
    ListMembers {
        at_ms: u64,
    },
    RevokeMember {
        role: MemberRole,
        name: String,
        /// Revoke the worker or site even if it never enrolled, as is the case with an externally issued certificate.
        unknown: bool,
        at_ms: u64,
    },
    /// Records that this root certificate signs all certificates from now on.
    NoteRoot {
        id: String,
        authority: SealedAuthority,
    },
    /// Asks whether a token lets a coordinator join.
    CheckCoordinatorToken {
        token: String,
        hash: String,
        at_ms: u64,
    },
    /// Changes the cluster's coordinators.
    ChangeGroup {
        change: Box<GroupChange>,
        dry_run: bool,
    },
    Manage(Box<ManagementRequest>),
    /// Asks for a copy of the whole replicated state.
    Metadata,
    /// Asks for the head of the audit log's hash chain.
    AuditHead,
    /// Runs SQL as a temporary job without side effects, to show its first rows.
    Preview(SubmitRequest),
    /// A read-only query from the web UI or `efctl why`.
    Look(InsightQuery),
    /// Asks for a job's events after this sequence number. Answered immediately, even if there are none.
    Events {
        job: String,
        after: u64,
    },
    /// Asks for a job's log lines after this sequence number, from all workers if `worker` is empty. Answered
    /// immediately.
    Logs {
        job: String,
        worker: String,
        after: u64,
    },
}

impl LeaderRequest {
    /// Whether the request is a change that must take effect only once when a client retries it.
    pub(in crate::leader) fn needs_deduplication(&self) -> bool {
        use LeaderRequest::*;
        matches!(
            self,
            Submit(_)
                | Preview(_)
                | StopJob(_)
                | CancelJob(_)
                | RescaleJob(_)
                | CreateSavepoint(_)
                | DisposeSavepoint(_)
                | CordonWorker(_)
                | DrainWorker(_)
                | DeleteWorker(_)
                | DeleteSite(_)
        )
    }
}

impl From<ManagementRequest> for LeaderRequest {
    fn from(request: ManagementRequest) -> LeaderRequest {
        LeaderRequest::Manage(Box::new(request))
    }
}

/// Where the source that reads a row stream from sites runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamSourceLocation {
    /// The source runs on a worker in this process, which has no network address.
    Here,
    /// The source runs on the worker that receives rows at this address.
    Worker(String),
    /// The source runs in the cluster of an ancestor coordinator.
    Above,
}

/// The leader's reply to a request from a user or a tool ([`LeaderRequest`]).
#[derive(Clone, Debug, PartialEq)]
pub enum LeaderResponse {
    Submit(SubmitResponse),
    Explain(ExplainResponse),
    Jobs(ListJobsResponse),
    Job(Box<JobDescription>),
    StopJob(StopJobResponse),
    CancelJob(CancelJobResponse),
    RescaleJob(RescaleJobResponse),
    TriggerCheckpoint(TriggerCheckpointResponse),
    Checkpoints(ListCheckpointsResponse),
    State(StateDescription),
    Savepoint(Savepoint),
    Savepoints(ListSavepointsResponse),
    Workers(ListWorkersResponse),
    WorkerDescription(WorkerDescription),
    Worker(Worker),
    DrainWorker(DrainWorkerResponse),
    Cluster(ClusterResponse),
    Sites(ListSitesResponse),
    Site(Box<Site>),
    Source(StreamSourceLocation),
    Backlogs(BTreeMap<JobId, SinkBacklog>),
    /// The SQL of a job revision, for a site.
    SiteText(Box<SqlForSite>),
    JobsOfSite(Vec<AssignedJob>),
    ModelJobs(Vec<ModelJob>),
    Caller(ApiCaller),
    Token(Token),
    Tokens(Vec<Token>),
    /// The worker or site that has just been enrolled, as recorded in the replicated log.
    Enrolled(Box<MemberRecord>),
    Member(access::Member),
    Members(Vec<access::Member>),
    AuditHead(AuditChainHead),
    Metadata(Box<ClusterMetadata>),
    /// The result of a read-only query ([`LeaderRequest::Look`]).
    Seen(Box<InsightResponse>),
    ApplyDecision(Box<ApplyDecision>),
    Names(Vec<String>),
    HasResidencyRules(bool),
    HiddenValues(HiddenSecrets),
    Fleet(Box<FleetState>),
    Done,
    Events {
        events: Vec<JobEvent>,
        /// The job has ended, so no more events will follow.
        ended: bool,
    },
    Logs {
        lines: Vec<LogLine>,
        /// The sequence number of the last log line returned.
        upto: u64,
        ended: bool,
    },
}

/// Passes the unary calls of the gRPC service `Control` to the macro `$define`. Each row becomes both a method of
/// [`LeaderHandle`], below, and the gRPC method of the same name, in `api/control.rs`.
macro_rules! with_control_calls {
    ($define:ident) => {
        $define! {
            fn submit(request: SubmitRequest) -> SubmitResponse,
                checks [check_submission(&request)],
                sends LeaderRequest::Submit(request),
                expects LeaderResponse::Submit(response) => response;
            fn explain(request: ExplainRequest) -> ExplainResponse,
                checks [check_sql(&request.sql), check_name("job name", &request.name)],
                sends LeaderRequest::Explain(request),
                expects LeaderResponse::Explain(response) => response;
            fn list_jobs(_request: ListJobsRequest) -> ListJobsResponse,
                sends LeaderRequest::ListJobs,
                expects LeaderResponse::Jobs(response) => response;
            fn describe_job(request: JobRequest) -> JobDescription,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::DescribeJob(request),
                expects LeaderResponse::Job(response) => *response;
            fn stop_job(request: StopJobRequest) -> StopJobResponse,
                checks [
                    check_required_name("job", &request.job),
                    check_savepoint_directory(request.savepoint.as_deref())
                ],
                sends LeaderRequest::StopJob(request),
                expects LeaderResponse::StopJob(response) => response;
            fn cancel_job(request: CancelJobRequest) -> CancelJobResponse,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::CancelJob(request),
                expects LeaderResponse::CancelJob(response) => response;
            fn rescale_job(request: RescaleJobRequest) -> RescaleJobResponse,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::RescaleJob(request),
                expects LeaderResponse::RescaleJob(response) => response;
            fn trigger_checkpoint(request: TriggerCheckpointRequest) -> TriggerCheckpointResponse,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::TriggerCheckpoint(request),
                expects LeaderResponse::TriggerCheckpoint(response) => response;
            fn list_checkpoints(request: JobRequest) -> ListCheckpointsResponse,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::ListCheckpoints(request),
                expects LeaderResponse::Checkpoints(response) => response;
            fn describe_checkpoint(request: CheckpointRequest) -> StateDescription,
                checks [check_required_name("job", &request.job)],
                sends LeaderRequest::DescribeCheckpoint(request),
                expects LeaderResponse::State(response) => response;
            fn create_savepoint(request: CreateSavepointRequest) -> Savepoint,
                checks [check_required_name("job", &request.job), check_savepoint_directory(Some(&request.directory))],
                sends LeaderRequest::CreateSavepoint(request),
                expects LeaderResponse::Savepoint(response) => response;
            fn get_savepoint(request: SavepointRequest) -> Savepoint,
                checks [check_savepoint(&request.savepoint)],
                sends LeaderRequest::GetSavepoint(request),
                expects LeaderResponse::Savepoint(response) => response;
            fn list_savepoints(request: ListSavepointsRequest) -> ListSavepointsResponse,
                checks [check_name("job", &request.job)],
                sends LeaderRequest::ListSavepoints(request),
                expects LeaderResponse::Savepoints(response) => response;
            fn describe_savepoint(request: SavepointRequest) -> StateDescription,
                checks [check_savepoint(&request.savepoint)],
                sends LeaderRequest::DescribeSavepoint(request),
                expects LeaderResponse::State(response) => response;
            fn dispose_savepoint(request: DisposeSavepointRequest) -> Savepoint,
                checks [check_savepoint(&request.savepoint)],
                sends LeaderRequest::DisposeSavepoint(request),
                expects LeaderResponse::Savepoint(response) => response;
            fn list_workers(_request: ListWorkersRequest) -> ListWorkersResponse,
                sends LeaderRequest::ListWorkers,
                expects LeaderResponse::Workers(response) => response;
            fn describe_worker(request: WorkerRequest) -> WorkerDescription,
                checks [check_required_name("worker", &request.worker)],
                sends LeaderRequest::DescribeWorker(request),
                expects LeaderResponse::WorkerDescription(response) => response;
            fn cordon_worker(request: CordonWorkerRequest) -> Worker,
                checks [check_required_name("worker", &request.worker)],
                sends LeaderRequest::CordonWorker(request),
                expects LeaderResponse::Worker(response) => response;
            fn drain_worker(request: DrainWorkerRequest) -> DrainWorkerResponse,
                checks [check_required_name("worker", &request.worker)],
                sends LeaderRequest::DrainWorker(request),
                expects LeaderResponse::DrainWorker(response) => response;
            fn delete_worker(request: DeleteWorkerRequest) -> Worker,
                checks [check_required_name("worker", &request.worker)],
                sends LeaderRequest::DeleteWorker(request),
                expects LeaderResponse::Worker(response) => response;
            fn cluster(_request: ClusterRequest) -> ClusterResponse,
                sends LeaderRequest::Cluster,
                expects LeaderResponse::Cluster(response) => response;
            fn list_sites(_request: ListSitesRequest) -> ListSitesResponse,
                sends LeaderRequest::ListSites,
                expects LeaderResponse::Sites(response) => response;
            fn delete_site(request: DeleteSiteRequest) -> Site,
                checks [check_required_name("site", &request.site)],
                sends LeaderRequest::DeleteSite(request),
                expects LeaderResponse::Site(response) => *response;
        }
    };
}
pub(crate) use with_control_calls;

with_control_calls!(typed_calls);

// Jobs.
typed_calls! {
    fn preview_job(request: SubmitRequest) -> SubmitResponse,
        checks [check_submission(&request)],
        sends LeaderRequest::Preview(request),
        expects LeaderResponse::Submit(response) => response;
    fn suspend_before_exit(request: JobRequest) -> (),
        sends LeaderRequest::Suspend(request),
        expects _ => ();
    fn read_job_events(job: String, after: u64) -> JobFeedPage<JobEvent>,
        checks [check_required_name("job", &job)],
        sends LeaderRequest::Events { job, after },
        expects LeaderResponse::Events { events, ended } => JobFeedPage::from_events(events, ended);
    fn read_job_logs(job: String, worker: String, after: u64) -> JobFeedPage<LogLine>,
        sends LeaderRequest::Logs { job, worker, after },
        expects LeaderResponse::Logs { lines, upto, ended } =>
            JobFeedPage { items: lines, last_sequence: upto, has_job_ended: ended };
}

// Child sites, and the jobs that this site runs for its parent.
typed_calls! {
    fn connect_site(hello: SiteHello, link: SiteChannel) -> (),
        sends LeaderRequest::SiteHello { hello, link },
        expects _ => ();
    fn report_site_state(site: String, link: SiteChannel, state: SiteState) -> (),
        sends LeaderRequest::SiteState { site, link, state },
        expects _ => ();
    fn disconnect_site(site: String, link: SiteChannel) -> (),
        sends LeaderRequest::SiteLost { site, link },
        expects _ => ();
    fn get_revision_sql(site: String, wanted: SiteRevision) -> SqlForSite,
        sends LeaderRequest::SiteText { site, wanted },
        expects LeaderResponse::SiteText(response) => *response;
    fn list_jobs_of_site(site: String) -> Vec<AssignedJob>,
        sends ManagementRequest::JobsOfSite { site }.into(),
        expects LeaderResponse::JobsOfSite(response) => response;
    fn locate_stream_source(stream: String, sender: Option<String>) -> StreamSourceLocation,
        sends LeaderRequest::SourceOf { stream, sender },
        expects LeaderResponse::Source(response) => response;
    /// Submits the parent's job at this site.
    /// The limits for users do not apply: the parent has accepted the job, whose SQL may have set a longer name.
    fn submit_for_parent(request: SubmitRequest) -> SubmitResponse,
        sends LeaderRequest::Submit(request),
        expects LeaderResponse::Submit(response) => response;
    fn set_job_paused(job: JobId, is_paused: bool) -> (),
        sends LeaderRequest::Hold { job, hold: is_paused },
        expects _ => ();
    fn list_backlogs() -> BTreeMap<JobId, SinkBacklog>,
        sends LeaderRequest::Backlogs,
        expects LeaderResponse::Backlogs(response) => response;
}

// ML models.
typed_calls! {
    fn watch_model_jobs(at_once: bool) -> Vec<ModelJob>,
        sends LeaderRequest::WatchModels { at_once },
        expects LeaderResponse::ModelJobs(response) => response;
    fn set_desired_models(job: JobId, desired: DesiredModelVersions) -> (),
        sends LeaderRequest::DesireModels { job, desired },
        expects _ => ();
}

// Tokens, certificates and the audit log.
typed_calls! {
    fn authenticate_token(token: String, hash: String, at_ms: u64) -> ApiCaller,
        sends LeaderRequest::Authenticate { token, hash, at_ms },
        expects LeaderResponse::Caller(response) => response;
    fn check_member_certificate(id: String, key: Option<String>) -> (),
        sends LeaderRequest::Recognise { id, key },
        expects LeaderResponse::Done => ();
    fn create_token(grants: TokenGrant, hash: String, uses: u32, lifetime_ms: u64, at_ms: u64) -> Token,
        sends LeaderRequest::CreateToken { grants, hash, uses, lifetime_ms, at_ms },
        expects LeaderResponse::Token(response) => response;
    fn list_tokens(at_ms: u64) -> Vec<Token>,
        sends LeaderRequest::ListTokens { at_ms },
        expects LeaderResponse::Tokens(response) => response;
    fn revoke_token(id: String, at_ms: u64) -> Token,
        sends LeaderRequest::RevokeToken { id, at_ms },
        expects LeaderResponse::Token(response) => response;
    fn enrol_member(member: Box<MemberRecord>, hash: String, proven: bool) -> Box<MemberRecord>,
        sends LeaderRequest::Enrol { member, hash, proven },
        expects LeaderResponse::Enrolled(response) => response;
    fn list_members(at_ms: u64) -> Vec<access::Member>,
        sends LeaderRequest::ListMembers { at_ms },
        expects LeaderResponse::Members(response) => response;
    fn revoke_member(role: MemberRole, name: String, unknown: bool, at_ms: u64) -> access::Member,
        sends LeaderRequest::RevokeMember { role, name, unknown, at_ms },
        expects LeaderResponse::Member(response) => response;
    fn record_root_certificate(id: String, authority: SealedAuthority) -> (),
        sends LeaderRequest::NoteRoot { id, authority },
        expects LeaderResponse::Done => ();
    fn get_audit_head() -> AuditChainHead,
        sends LeaderRequest::AuditHead,
        expects LeaderResponse::AuditHead(response) => response;
}

// Coordinators.
typed_calls! {
    /// Fails unless this process is the leader. A build without an API answers `Done`, so any response counts.
    fn confirm_leadership() -> (),
        sends LeaderRequest::Cluster,
        expects _ => ();
    fn check_coordinator_token(token: String, hash: String, at_ms: u64) -> (),
        sends LeaderRequest::CheckCoordinatorToken { token, hash, at_ms },
        expects _ => ();
    fn change_group(change: Box<GroupChange>, dry_run: bool) -> (),
        sends LeaderRequest::ChangeGroup { change, dry_run },
        expects LeaderResponse::Done => ();
    fn get_metadata() -> ClusterMetadata,
        sends LeaderRequest::Metadata,
        expects LeaderResponse::Metadata(response) => *response;
}

// `efctl apply`, and the management of sites.
typed_calls! {
    fn decide_apply(owner: String, name: String, spec: Option<Box<JobSpec>>, pruned: Arc<[String]>) -> ApplyDecision,
        sends ManagementRequest::DecideApply { owner, name, spec, pruned }.into(),
        expects LeaderResponse::ApplyDecision(response) => *response;
    fn suspend_at_last_checkpoint(job: JobId) -> (),
        sends ManagementRequest::Suspend { job }.into(),
        expects _ => ();
    fn list_owned_jobs(owner: String) -> Vec<String>,
        sends ManagementRequest::OwnedJobs { owner }.into(),
        expects LeaderResponse::Names(response) => response;
    fn submit_owned(request: SubmitRequest, submission: OwnedSubmission) -> SubmitResponse,
        sends ManagementRequest::SubmitOwned { request: Box::new(request), submission }.into(),
        expects LeaderResponse::Submit(response) => response;
    fn set_job_ownership(job: JobId, ownership: Option<JobOwnership>) -> (),
        sends ManagementRequest::Own { job, ownership }.into(),
        expects _ => ();
    fn get_fleet_state() -> FleetState,
        sends ManagementRequest::Fleet.into(),
        expects LeaderResponse::Fleet(response) => *response;
    fn change_fleet(change: FleetChange) -> (),
        sends ManagementRequest::ChangeFleet(Box::new(change)).into(),
        expects _ => ();
    fn has_residency_rules() -> bool,
        sends ManagementRequest::HasResidencyRules.into(),
        expects LeaderResponse::HasResidencyRules(response) => response;
    fn list_hidden_values() -> HiddenSecrets,
        sends ManagementRequest::HiddenValues.into(),
        expects LeaderResponse::HiddenValues(response) => response;
    fn report_site_releases(releases: BTreeMap<String, SiteRelease>) -> (),
        sends ManagementRequest::SiteReleases(releases).into(),
        expects _ => ();
}

// Read-only queries of the web UI and `efctl why`.
typed_calls! {
    fn get_overview() -> Overview,
        sends LeaderRequest::Look(InsightQuery::Overview),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Overview);
    fn get_job_graph(job: String) -> JobGraph,
        checks [check_required_name("job", &job)],
        sends LeaderRequest::Look(InsightQuery::Graph { job }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Graph);
    fn list_subtasks(job: String, operator: String) -> Subtasks,
        checks [check_required_name("job", &job), check_required_name("operator", &operator)],
        sends LeaderRequest::Look(InsightQuery::Subtasks { job, operator }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Subtasks);
    fn sample_rows(job: String, operator: String) -> TableRows,
        checks [check_required_name("job", &job), check_required_name("operator", &operator)],
        sends LeaderRequest::Look(InsightQuery::Rows { job, operator }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Rows);
    fn get_results(job: String, table: String) -> JobResults,
        checks [check_required_name("job", &job), check_name("table", &table)],
        sends LeaderRequest::Look(InsightQuery::Results { job, table }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Results);
    fn list_failures(job: String) -> Failures,
        checks [check_required_name("job", &job)],
        sends LeaderRequest::Look(InsightQuery::Failures { job }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Failures);
    fn list_recent_logs(job: String) -> LogLines,
        checks [check_required_name("job", &job)],
        sends LeaderRequest::Look(InsightQuery::Logs { job }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Logs);
    fn list_traces(job: String) -> Traces,
        checks [check_required_name("job", &job)],
        sends LeaderRequest::Look(InsightQuery::Traces { job }),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Traces);
    fn list_ended_traces(ended_ms: std::ops::Range<u64>) -> Traces,
        sends LeaderRequest::Look(InsightQuery::EndedTraces(ended_ms)),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Traces);
    fn get_fleet_overview() -> Fleet,
        sends LeaderRequest::Look(InsightQuery::Fleet),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Fleet);
    fn get_chart_values() -> Vec<(String, ChartValues)>,
        sends LeaderRequest::Look(InsightQuery::Pulse),
        expects LeaderResponse::Seen(boxed) => unbox!(boxed, InsightResponse::Pulse);
}
