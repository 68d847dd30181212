//! The messages that the leader accepts, and the handle for sending them. The gRPC and HTTP services decode a request,
//! make one call here, and encode the response.

use crate::access::ApiCaller;
use crate::apply::ApplyStep;
use crate::audit::AuditChainHead;
use crate::meta::access::{MemberRecord, SealedAuthority, TokenGrant};
use crate::meta::fleet::{FleetChange, FleetState};
use crate::meta::group::GroupChange;
use crate::meta::{ClusterMetadata, JobModelVersions, JobOwnership, JobRevision, OwnedSubmission};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::model::{ModelReference, ServedModel};
use ef_proto::rpc::{CoordinatorMessage, SinkBacklog, WorkerHello, WorkerMessage};
use ef_proto::wire::generated::access::{self, Token};
use ef_proto::wire::generated::control::*;
use ef_tls::MemberRole;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// Identifies a worker's control stream, numbered in the order in which this process accepted them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// The channel from the leader to an edge site's control stream. It holds the latest list of jobs that the site should
/// run, or the error that ends the stream.
#[derive(Clone, Debug)]
pub struct SiteChannel(Arc<watch::Sender<SiteJobListUpdate>>);

/// The latest list of jobs that a site should run, or an error that ends the site's subscription.
pub type SiteJobListUpdate = Result<SiteWanted, Error>;

impl SiteChannel {
    pub fn new() -> (SiteChannel, watch::Receiver<SiteJobListUpdate>) {
        let (sender, told) = watch::channel(Ok(SiteWanted::default()));
        (SiteChannel(Arc::new(sender)), told)
    }

    /// Sends an edge site a new job list without blocking. A slow site reads only the latest list.
    pub fn tell(&self, told: SiteJobListUpdate) {
        drop(self.0.send_replace(told)); // discard the previous value
    }
}

impl PartialEq for SiteChannel {
    fn eq(&self, other: &SiteChannel) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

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
    /// Asks which worker runs the source that receives a row stream from edge sites. `stream` has the form `JOB/OPERATOR`.
    SourceOf {
        stream: String,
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
    SiteState {
        site: String,
        link: SiteChannel,
        state: SiteState,
    },
    /// Asks for the SQL of a job revision that a site should run.
    SiteText(SiteRevision),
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
        /// Hash of the certificate's key. None for an externally issued certificate, for which only revocation is checked.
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
        /// Whether the worker or site has authenticated with its current certificate, which allows it to switch to a new key.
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
    Look(InsightQuery),
    /// Asks for a job's events after this sequence number. Answered immediately, even if there are none.
    Events {
        job: String,
        after: u64,
    },
    /// Asks for a job's log lines after this sequence number, from all workers if `worker` is empty. Answered immediately.
    Logs {
        job: String,
        worker: String,
        after: u64,
    },
}

/// A request for `efctl apply`, or for the management of sites.
#[derive(Clone, Debug, PartialEq)]
pub enum ManagementRequest {
    /// Asks for the next step for the job with this name. Without a specification, the job is removed if it is in `pruned`.
    DecideApply {
        owner: String,
        name: String,
        spec: Option<Box<JobSpec>>,
        pruned: Arc<[String]>,
    },
    /// Ends a job at its last checkpoint.
    Suspend {
        job: JobId,
    },
    /// Asks for the names of an owner's jobs.
    OwnedJobs {
        owner: String,
    },
    SubmitOwned {
        request: Box<SubmitRequest>,
        submission: OwnedSubmission,
    },
    Own {
        job: JobId,
        ownership: Option<JobOwnership>,
    },
    Fleet,
    ChangeFleet(Box<FleetChange>),
    /// Asks whether a job has a table with `'residency.columns'`.
    HasResidencyRules,
    /// Reports which releases these sites run.
    SiteReleases(BTreeMap<String, SiteRelease>),
}

impl From<ManagementRequest> for LeaderRequest {
    fn from(request: ManagementRequest) -> LeaderRequest {
        LeaderRequest::Manage(Box::new(request))
    }
}

/// The next step for a specification, with the job that it refers to and that job's SQL.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyDecision {
    pub step: ApplyStep,
    pub job: Option<Job>,
    pub text: Option<JobRevision>,
}

/// A read-only query from the web UI or `efctl why`. Jobs are identified by id or name, operators by id.
#[derive(Clone, Debug, PartialEq)]
pub enum InsightQuery {
    Overview,
    Graph {
        job: String,
    },
    Subtasks {
        job: String,
        operator: String,
    },
    /// The sampled rows of a source or sink. The query makes the workers keep sampling that operator for a while.
    Rows {
        job: String,
        operator: String,
    },
    Failures {
        job: String,
    },
    Logs {
        job: String,
    },
    Traces {
        job: String,
    },
    /// Asks for the timing traces of all jobs' checkpoints and changes that ended within this time range.
    EndedTraces(std::ops::Range<u64>),
    Fleet,
    /// Asks for the latest metric values for each of the web UI's charts.
    Pulse,
}

/// The result of a read-only query from the web UI or `efctl why`. Each variant answers the [`InsightQuery`] variant of
/// the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum InsightResponse {
    /// The cluster overview, with all diagnosed problems, unsorted.
    Overview(Overview),
    Graph(JobGraph),
    Subtasks(Subtasks),
    Rows(TableRows),
    Failures(Failures),
    Logs(LogLines),
    Traces(Traces),
    Fleet(Fleet),
    Pulse(Vec<(String, crate::insight::history::ChartValues)>),
}

/// The ML model versions that a job should use: for each model named in its SQL, the versions or the reason why there
/// are none. A model without an entry has not been resolved yet.
pub type DesiredModelVersions = BTreeMap<String, Result<ServedModel, String>>;

/// A job that uses ML models from the model registry.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelJob {
    pub id: JobId,
    pub name: String,
    pub is_from_above: bool,
    /// The ML models that the job's SQL refers to. The flag is true if the job runs inference with the model.
    pub references: Vec<(ModelReference, bool)>,
    pub desired: DesiredModelVersions,
    pub scoring: JobModelVersions,
    pub refusals: Vec<RejectedModelVersions>,
    /// The row counts, as of the job's latest checkpoint, of the quality checks (guards) that decide on ML model rollouts.
    pub tallies: Vec<Tally>,
}

/// ML model versions that a job should use, but that a worker could not load.
#[derive(Clone, Debug, PartialEq)]
pub struct RejectedModelVersions {
    pub served: ServedModel,
    /// The ML model version that a worker could not load. 0 if the worker did not report which.
    pub version: u32,
    pub reason: String,
    /// Whether the ML model file itself is invalid, in which case loading it is not retried.
    pub is_final: bool,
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
    SiteText(SiteText),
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
    Seen(Box<InsightResponse>),
    ApplyDecision(Box<ApplyDecision>),
    Names(Vec<String>),
    HasResidencyRules(bool),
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

/// A message in the leader's mailbox: an API request, or an event on a worker's stream.
#[derive(Debug)]
pub enum LeaderMessage {
    Request {
        request: LeaderRequest,
        caller: Arc<ApiCaller>,
        reply: oneshot::Sender<Result<LeaderResponse, Error>>,
    },
    /// A worker has connected and identified itself. The leader sends it commands through `orders`; dropping that
    /// sender ends the worker's stream.
    Connected {
        session: SessionId,
        hello: WorkerHello,
        orders: mpsc::Sender<CoordinatorMessage>,
    },
    /// Any report from a worker other than its Hello.
    Report {
        worker: WorkerId,
        session: SessionId,
        report: WorkerMessage,
    },
    Disconnected {
        worker: WorkerId,
        session: SessionId,
    },
}

/// A handle for sending requests to the leader on behalf of a caller.
#[derive(Clone, Debug)]
pub struct LeaderHandle {
    mailbox: mpsc::Sender<LeaderMessage>,
    caller: Arc<ApiCaller>,
}

impl LeaderHandle {
    pub fn new(mailbox: mpsc::Sender<LeaderMessage>) -> LeaderHandle {
        LeaderHandle { mailbox, caller: Arc::new(ApiCaller::local("the coordinator")) }
    }

    /// Returns a handle to the same leader that acts on behalf of another caller.
    pub fn by(&self, caller: Arc<ApiCaller>) -> LeaderHandle {
        LeaderHandle { mailbox: self.mailbox.clone(), caller }
    }

    pub fn caller(&self) -> &ApiCaller {
        &self.caller
    }

    pub async fn call(&self, request: LeaderRequest) -> Result<LeaderResponse, Error> {
        let gone = || Error::new(ErrorCode::Unavailable, "the coordinator is shutting down");
        let (reply, answer) = oneshot::channel();
        self.send(LeaderMessage::Request { request, caller: self.caller.clone(), reply }).await?;
        answer.await.map_err(|_| gone())?
    }

    /// Sends a message, waiting while the mailbox is full.
    pub async fn send(&self, message: LeaderMessage) -> Result<(), Error> {
        let gone = |_| Error::new(ErrorCode::Unavailable, "the coordinator is shutting down");
        self.mailbox.send(message).await.map_err(gone)
    }
}
