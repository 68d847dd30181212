//! The client library for a cluster. [`Client`] has one method per call of the coordinator's API, streams that survive
//! a lost connection, and waits with a time limit. `efctl` is built on it.
//!
//! With several coordinators, the one that answered last is tried first. A read-only call is retried when the
//! connection breaks. A mutating call is retried if it was certainly not received, or if the cluster has several
//! coordinators, which recognize the repetition. Otherwise the error states that the outcome is unknown.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = ef_client::remote::Client::connect("http://127.0.0.1:7070", false)?;
//! for job in client.list_jobs(Default::default()).await?.jobs {
//!     println!("{} is {}", job.name, job.state);
//! }
//! # Ok(())
//! # }
//! ```

mod address;
mod fault;
mod follow;
mod models;
mod peer;
mod seen;
mod wait;

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;

pub use fault::{error_of, is_unreachable};
pub use follow::Follow;
pub use models::Models;
pub use peer::{Options, SOCKET};
pub use wait::Waited;

use address::CoordinatorAddress;
use ef_proto::error::Error;
use ef_proto::job_state::JobState;
use ef_proto::wire::generated::access::access_client::AccessClient;
use ef_proto::wire::generated::control::control_client::ControlClient;
use ef_proto::wire::generated::control::coordinators_client::CoordinatorsClient;
use ef_proto::wire::generated::control::insight_client::InsightClient;
use ef_proto::wire::generated::control::job_specs_client::JobSpecsClient;
use ef_proto::wire::generated::control::site_admin_client::SiteAdminClient;
use ef_proto::wire::generated::results::{JobResults, ResultsRequest, results_client::ResultsClient};
use ef_proto::wire::generated::{access, control::*};
use ef_tls::member::CoordinatorList;
use ef_tls::{Fingerprint, TokenSecret};
use fault::CallFailure;
use models::service as models;
use peer::{Connection, CoordinatorPeer, ServerVerification};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status};

/// The coordinator URL that `efctl` uses by default.
pub const URL_DEFAULT: &str = "http://127.0.0.1:7070";

/// Names of the terminal job states.
pub const ENDED: [&str; 3] = [JobState::Finished.name(), JobState::Cancelled.name(), JobState::Failed.name()];

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A submission includes copying its savepoint. A coordinator that has stopped responding is noticed by the keep-alive.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// A connection that is silent for this long is considered dead: a broken network link does not close it.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// How long to wait for an election when coordinators are reachable but none is the leader.
const ELECTION: Duration = Duration::from_secs(15);
/// Size limit of a gRPC message. Large, because a job description contains the plan and SQL, and a job list contains
/// all jobs of a cluster.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Whether a call to the coordinator only reads or makes a change, which decides when it may be retried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Read,
    Change,
    /// A change that may take as long as copying a job's state.
    Submit,
    /// A change whose repetition the cluster would not recognize.
    Once,
}

/// A client for a cluster's coordinators. Cheap to clone; clones share the connections.
#[derive(Clone)]
pub struct Client {
    peers: Arc<[CoordinatorPeer]>,
    known: ServerVerification,
    /// The index of the coordinator that answered last, which is tried first.
    current: Arc<AtomicUsize>,
    /// Where the addresses that the cluster advertises are kept for later clients.
    advertised: Option<CoordinatorList>,
}

fn control(connection: Connection) -> ControlClient<Connection> {
    ControlClient::new(connection)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn insight(connection: Connection) -> InsightClient<Connection> {
    InsightClient::new(connection)
}

fn results(connection: Connection) -> ResultsClient<Connection> {
    ResultsClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn coordinators(connection: Connection) -> CoordinatorsClient<Connection> {
    CoordinatorsClient::new(connection)
}

fn specs(connection: Connection) -> JobSpecsClient<Connection> {
    JobSpecsClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn site_admin(connection: Connection) -> SiteAdminClient<Connection> {
    SiteAdminClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn access(connection: Connection) -> AccessClient<Connection> {
    AccessClient::new(connection).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Normalizes coordinator addresses to URLs with scheme and port. Those with `https` require a login.
pub fn urls(text: &str, insecure: bool) -> Result<String, Error> {
    Ok(joined(CoordinatorAddress::parse_all(text, insecure, &Path::exists)?.iter()))
}

fn joined(items: impl Iterator<Item: ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// The next backoff delay when polling or retrying.
fn longer(pause: Duration) -> Duration {
    (pause * 3 / 2).min(PAUSE_MAX)
}

impl Client {
    /// Creates a client for the coordinators at `urls`, without a login token. See [`Client::open`].
    pub fn connect(urls: &str, insecure: bool) -> Result<Client, Error> {
        Client::open(urls, Options { insecure, ..Options::default() })
    }

    /// `urls` is a comma-separated list of `https://HOST:PORT`, or the path of a local data directory, whose owner
    /// needs no login. Connections are opened lazily, so an error means invalid arguments. Must be called within a
    /// tokio runtime.
    ///
    /// Plain HTTP to another machine is refused unless `insecure` is set, because the traffic could be read and altered
    /// in transit.
    pub fn open(urls: &str, options: Options) -> Result<Client, Error> {
        let (peers, known) = peer::peers(urls, options)?;
        Ok(Client { peers: peers.into(), known, current: Arc::new(AtomicUsize::new(0)), advertised: None })
    }

    /// Like [`Client::open`], but also uses the addresses that the cluster has advertised to earlier clients, which are
    /// kept below the directory `cache`. Only for `https`, where another cluster at such an address is recognized.
    pub fn open_remembering(urls: &str, options: Options, cache: &Path) -> Result<Client, Error> {
        let given = self::urls(urls, options.insecure)?;
        let directory = cache.join(ef_tls::fingerprint(given.as_bytes()).to_string());
        if !given.split(',').all(|url| url.starts_with("https://")) {
            return Client::open(urls, options);
        }
        let list = CoordinatorList::open(&directory, given.split(',').map(String::from).collect());
        Ok(Client { advertised: Some(list.clone()), ..Client::open(&list.urls().join(","), options)? })
    }

    /// The coordinators' URLs, comma-separated.
    pub fn urls(&self) -> String {
        joined(self.peers.iter().map(|peer| &peer.url))
    }

    /// The `HOST:PORT` of each coordinator, for use on another machine. None if an address is valid only on this machine.
    pub fn for_others(&self) -> Option<String> {
        let hosts: Option<Vec<String>> = self.peers.iter().map(|peer| peer.address.for_others()).collect();
        hosts.map(|hosts| joined(hosts.iter()))
    }

    /// The cluster's new root certificate, if a call has shown that it has replaced the root that the login token
    /// trusts. The token must be updated before the old root is dropped.
    pub fn newer_root(&self) -> Option<Fingerprint> {
        self.known.newer_root()
    }

    async fn call<T, F>(&self, kind: CallKind, call: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut deadline = Instant::now() + ELECTION;
        let limit = if kind == CallKind::Submit { SUBMIT_TIMEOUT } else { CALL_TIMEOUT };
        let mut pause = PAUSE_MIN;

        // A connection may have gone stale since the last call, so a read is retried once.
        let mut once_more = kind == CallKind::Read;
        let key = matches!(kind, CallKind::Change | CallKind::Submit)
            .then(TokenSecret::new)
            .transpose()?
            .map(|key| key.reveal());

        // The error to return if no retry succeeds, once an attempt may have taken effect.
        let mut unknown = None;
        loop {
            let first = self.current.load(Ordering::Relaxed);
            let mut faults = vec![];
            for index in (0..self.peers.len()).map(|offset| (first + offset) % self.peers.len()) {
                let peer = &self.peers[index];
                let found = match timeout(limit, call(peer.connection(key.as_deref()))).await {
                    Ok(Ok(response)) => {
                        self.current.store(index, Ordering::Relaxed);
                        self.advertised.iter().for_each(|list| list.learn(response.metadata()));
                        return Ok(response.into_inner());
                    }
                    Ok(Err(status)) => peer.fault(&status).await,
                    Err(_) => CallFailure::Lost(format!("no answer within {} s", limit.as_secs())),
                };

                match found {
                    CallFailure::Answer(error) => {
                        self.current.store(index, Ordering::Relaxed);
                        return Err(error);
                    }
                    CallFailure::Lost(_) | CallFailure::Deposed if kind != CallKind::Read => {
                        let error = fault::interrupted(&peer.url, &found);
                        if key.is_none() || (unknown.is_none() && !self.has_several_coordinators(index).await) {
                            return Err(error);
                        }
                        if unknown.replace(error).is_none() {
                            deadline = Instant::now() + ELECTION;
                        }
                        faults.push((peer.url.as_str(), CallFailure::Deposed));
                    }
                    found => faults.push((peer.url.as_str(), found)),
                }
            }

            let electing = faults.iter().any(|(_, fault)| fault.is_election());
            let lost = faults.iter().any(|(_, fault)| matches!(fault, CallFailure::Lost(_)));
            if electing && Instant::now() < deadline {
                sleep(pause).await;
                pause = longer(pause);
            } else if lost && once_more {
                once_more = false;
            } else {
                return Err(unknown.unwrap_or_else(|| fault::all_failed(&faults)));
            }
        }
    }

    /// Whether the cluster has several coordinators, and so recognizes a repeated change. The peer `failed` is asked last.
    async fn has_several_coordinators(&self, failed: usize) -> bool {
        for offset in 1..=self.peers.len() {
            let mut peer = coordinators(self.peers[(failed + offset) % self.peers.len()].connection(None));
            if let Ok(Ok(listed)) = timeout(CONNECT_TIMEOUT, peer.list_coordinators(ListCoordinatorsRequest {})).await {
                return listed.get_ref().coordinators.len() > 1;
            }
        }
        false
    }
}

/// Generates one method for each unary call.
macro_rules! calls {
    ($service:ident: $($(#[$doc:meta])* $kind:ident $name:ident($request:ty) -> $response:ty;)*) => {
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, request: $request) -> Result<$response, Error> {
                self.call(CallKind::$kind, |connection| {
                    let request = request.clone();
                    async move { $service(connection).$name(request).await }
                })
                .await
            })*
        }
    };
}

calls! { control:
    /// Submits a job, which runs as soon as workers have free slots for it. With `dry_run`, no job is created.
    Submit submit(SubmitRequest) -> SubmitResponse;
    Read explain(ExplainRequest) -> ExplainResponse;
    Read list_jobs(ListJobsRequest) -> ListJobsResponse;
    Read describe_job(JobRequest) -> JobDescription;
    Change stop_job(StopJobRequest) -> StopJobResponse;
    Change cancel_job(CancelJobRequest) -> CancelJobResponse;
    Change rescale_job(RescaleJobRequest) -> RescaleJobResponse;
    Change trigger_checkpoint(TriggerCheckpointRequest) -> TriggerCheckpointResponse;
    Read list_checkpoints(JobRequest) -> ListCheckpointsResponse;
    Read describe_checkpoint(CheckpointRequest) -> StateDescription;
    /// Starts a savepoint and returns immediately; use [`Client::wait_savepoint`] to wait for completion.
    Change create_savepoint(CreateSavepointRequest) -> Savepoint;
    Read get_savepoint(SavepointRequest) -> Savepoint;
    Read list_savepoints(ListSavepointsRequest) -> ListSavepointsResponse;
    Read describe_savepoint(SavepointRequest) -> StateDescription;
    Change dispose_savepoint(DisposeSavepointRequest) -> Savepoint;
    Read list_workers(ListWorkersRequest) -> ListWorkersResponse;
    Read describe_worker(WorkerRequest) -> WorkerDescription;
    Change cordon_worker(CordonWorkerRequest) -> Worker;
    Change drain_worker(DrainWorkerRequest) -> DrainWorkerResponse;
    Read cluster(ClusterRequest) -> ClusterResponse;
    Read list_sites(ListSitesRequest) -> ListSitesResponse;
    /// Forgets a lost worker, and revokes its certificate.
    Change delete_worker(DeleteWorkerRequest) -> Worker;
    /// Deletes a site, and returns its last known state.
    Change delete_site(DeleteSiteRequest) -> Site;
}

calls! { coordinators:
    /// Lists the coordinators as the answering one sees them. Needs no leader.
    Read list_coordinators(ListCoordinatorsRequest) -> ListCoordinatorsResponse;
    /// Removes a coordinator from the cluster.
    Once delete_coordinator(DeleteCoordinatorRequest) -> Coordinator;
}

// A change that is safe to repeat is retried like a read.
calls! { specs:
    /// Takes the next step that makes each job equal to its specification. Repeat it until no result is `IN_PROGRESS`.
    Read apply(ApplyRequest) -> ApplyResponse;
}

calls! { site_admin:
    /// Uploads one part of a release, and returns the offset of the next.
    Read add_release(AddReleaseRequest) -> AddReleaseResponse;
    Read list_releases(ListReleasesRequest) -> ListReleasesResponse;
    Once delete_release(DeleteReleaseRequest) -> ListReleasesResponse;
    /// Starts an upgrade of sites, and returns immediately.
    Once upgrade_sites(UpgradeSitesRequest) -> SiteUpgrade;
    Read get_upgrade(GetUpgradeRequest) -> SiteUpgrade;
    Once cancel_upgrade(CancelUpgradeRequest) -> SiteUpgrade;
    /// Changes a site's labels, log level or disk budget. An offline site gets them when it reconnects.
    Read configure_site(ConfigureSiteRequest) -> SiteSettings;
    Read site_logs(SiteLogsRequest) -> SiteLogLines;
}

calls! { insight:
    /// Returns the problems diagnosed in the cluster or in one job, each with its fix.
    Read why(WhyRequest) -> Findings;
}

calls! { results:
    /// For `efctl tail`; not a stable part of this library.
    #[doc(hidden)]
    Read get_results(ResultsRequest) -> JobResults;
}

calls! { models:
    Read list_models(ListModelsRequest) -> ListModelsResponse;
    Read describe_model(ModelRequest) -> ModelDescription;
    Read get_version(VersionRequest) -> ModelVersion;
    Read history(HistoryRequest) -> HistoryResponse;
    /// Changes which version of a model is used, as by a promotion, rollout or rollback. Returns once the model
    /// registry has stored the change; jobs switch to the new version afterwards.
    Once change_model(ChangeModelRequest) -> ModelChange;
}

calls! { access:
    Read who_am_i(access::WhoAmIRequest) -> access::Caller;
    /// Creates a join or login token. The response contains its secret, which cannot be retrieved again.
    Once create_token(access::CreateTokenRequest) -> access::CreateTokenResponse;
    Read list_tokens(access::ListTokensRequest) -> access::ListTokensResponse;
    Change revoke_token(access::RevokeTokenRequest) -> access::Token;
    /// Makes the tokens and certificates valid again that are suspended after a restore from a backup.
    Once confirm_credentials(access::ConfirmCredentialsRequest) -> access::ConfirmCredentialsResponse;
    Read list_members(access::ListMembersRequest) -> access::ListMembersResponse;
    Change revoke_member(access::RevokeMemberRequest) -> access::Member;
    Read describe_authority(access::DescribeAuthorityRequest) -> access::Authority;
    /// Starts replacing the root certificate, or drops the old one once all members have renewed.
    Once replace_root(access::ReplaceRootRequest) -> access::Authority;
}
