//! The leader's requests and responses.

use super::insight::{InsightQuery, InsightResponse};
use super::management::{ApplyDecision, ManagementRequest};
use super::model_jobs::{DesiredModelVersions, ModelJob};
use super::site_channel::SiteChannel;
use crate::access::ApiCaller;
use crate::audit::AuditChainHead;
use crate::meta::ClusterMetadata;
use crate::meta::access::{MemberRecord, SealedAuthority, TokenGrant};
use crate::meta::fleet::FleetState;
use crate::meta::group::GroupChange;
use ef_proto::ids::JobId;
use ef_proto::rpc::SinkBacklog;
use ef_proto::wire::generated::access::{self, Token};
use ef_proto::wire::generated::control::*;
use ef_tls::MemberRole;
use std::collections::BTreeMap;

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
