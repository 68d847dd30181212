//! Joins a running cluster as a new coordinator, and prepares the data directory from the cluster's answer.
//!
//! The request is first checked without changing anything. The node id is stored before the real request, and the Raft log
//! is created last, so a join that is interrupted at any point can be repeated.

use super::copy_store::{MetadataStore, replicated_clusters};
use super::identity::{GroupSettings, MemberFile, MemberStage, has_log, save_key};
use super::{parent, peers};
use crate::meta::group::CoordinatorProcess;
use crate::raft;
use crate::security::{SEALED_AUTHORITY, load_authority, store_authority, unseal};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::peers::{JoinRequest, Joined, PeerStatus};
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use ef_tls::member::{CoordinatorFlags, StoredIdentity, passes};
use ef_tls::{ClientTransport, ClusterKey, MemberRole, OTHER_ROOT, PinnedTransport, ReloadableCredentials, TlsFiles};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a coordinator tries to join a cluster that does not answer, or has no leader.
const PATIENCE: Duration = Duration::from_secs(60);
const ANSWER: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(250);

const RESTORE_HINT: &str = "If all coordinators have lost their disks, start the first one with --restore; with Helm, set coordinator.restore=true";

/// The command-line flags with which a coordinator joins a cluster.
pub struct JoinFlags<'a> {
    pub peers: &'a [String],
    /// A token, or the path of a file that holds it.
    pub token: Option<&'a str>,
    pub name: Option<&'a str>,
    pub certificates: Option<TlsFiles>,
    pub insecure: bool,
}

/// Whether the coordinator that is named as the founder must join instead, because it has lost its data directory.
pub async fn founder_must_join(data_dir: &Path, state: &str) -> Result<bool, Error> {
    if let Some(file) = MemberFile::load(data_dir)? {
        return Ok(file.stage != MemberStage::Alone);
    }
    if has_log(data_dir) {
        return Ok(false);
    }
    let root = StoreRoot::open(&StoreLocation::parse(state)?, &StoreOptions::default(), RetryBudget::Brief)?;
    let unknown =
        |error: Error| error.with_message(format!("--founder: cannot check whether `{state}` has a cluster: {error}"));
    Ok(!replicated_clusters(&root).await.map_err(unknown)?.is_empty())
}

/// Joins the cluster, unless the data directory is a member of one already.
pub async fn join(
    data_dir: &Path,
    flags: JoinFlags<'_>,
    process: CoordinatorProcess,
    settings: &GroupSettings,
) -> Result<(), Error> {
    let stored = MemberFile::load(data_dir)?;
    let mut file = match stored {
        Some(file) if file.stage == MemberStage::Joining => file,
        _ if !has_log(data_dir) => MemberFile::new(flags.name, MemberStage::Joining)?,
        Some(file) if file.stage == MemberStage::Member => return Ok(()),
        _ => {
            return Err(Error::invalid(format!(
                "--peer: `{}` belongs to a cluster of its own; a coordinator joins with an empty data directory",
                data_dir.display()
            )));
        }
    };

    let (urls, token, way) = connection(data_dir, &flags)?;
    let CoordinatorProcess { address, version, feature_level, hosts } = process;
    let request = JoinRequest {
        token,
        node: file.node,
        name: file.name.clone(),
        address,
        secret_hash: file.secret_hash(),
        status: Some(PeerStatus { version, feature_level, hosts, ..PeerStatus::default() }),
        settings: settings.by_flag(),
        dry_run: false,
    };

    let refused = |error: Error| error.with_message(format!("coordinator `{}` cannot join: {error}", request.name));
    let checked = ask(&urls, &way, JoinRequest { dry_run: true, ..request.clone() }).await.map_err(refused)?;
    check_store(&settings.state, &checked.cluster).await.map_err(refused)?;
    file.save(data_dir)?;

    let joined = ask(&urls, &way, request.clone()).await.map_err(refused)?;
    let key = ClusterKey::parse(&joined.cluster_key)?;
    save_key(data_dir, &key)?;
    if !joined.authority.is_empty() {
        store_authority(data_dir, &unseal(&key, SEALED_AUTHORITY, &joined.authority)?)?;
    }

    parent::write_files(data_dir, &parent::unseal_files(&key, &joined.parent)?)?;
    file.generation = joined.generation;
    file.save(data_dir)?;
    tracing::info!("coordinator `{}` has joined the cluster, and will vote once it has caught up", file.name);
    raft::create_empty(&data_dir.join("log"), file.node)
}

/// The peers' URLs, the token, and the transport that verifies the peers.
fn connection(data_dir: &Path, flags: &JoinFlags<'_>) -> Result<(Vec<String>, String, ClientTransport), Error> {
    // A join that was interrupted has already fetched the authority, and needs no token.
    let known = load_authority(data_dir)?
        .filter(|_| flags.token.is_none() && flags.peers.iter().all(|it| !it.starts_with("http:")));
    let reach = CoordinatorFlags {
        role: MemberRole::Coordinator,
        flag: "--peer",
        coordinators: flags.peers,
        join: flags.token,
        files: flags.certificates.is_some() || known.is_some(),
        insecure: flags.insecure,
    };

    let (urls, token) = reach.check(&StoredIdentity::default())?;
    let verified = match (&token, known) {
        (Some(token), _) => token.transport()?,
        (None, Some(known)) => Some(PinnedTransport::new(known.root()?)?.way),
        (None, None) => None,
    };

    let way = match (&flags.certificates, verified) {
        (Some(files), _) => {
            let credentials = files.read()?;
            credentials.check_client_usage()?;
            ReloadableCredentials::new(credentials)?.way(MemberRole::Coordinator)
        }
        (None, Some(way)) => way,
        (None, None) if token.is_some() => {
            return Err(Error::invalid(
                "--join: this cluster uses its own certificates; give --tls-cert, --tls-key and --tls-ca",
            ));
        }
        (None, None) => ClientTransport::Plain,
    };
    Ok((urls, token.map(|token| token.reveal()).unwrap_or_default(), way))
}

async fn ask(urls: &[String], way: &ClientTransport, request: JoinRequest) -> Result<Joined, Error> {
    let deadline = Instant::now() + PATIENCE;
    let mut logged = false;
    for url in urls.iter().cycle() {
        let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
        let endpoint = peers::endpoint(address)?;
        let mut peer = peers::client(way.connect_lazy(&endpoint));
        let error = match timeout(ANSWER, peer.join(request.clone())).await {
            Ok(Ok(joined)) => return Ok(joined.into_inner()),
            Ok(Err(status)) => Error::from_status(&status),
            Err(_) => Error::new(ErrorCode::Unavailable, format!("no answer within {} s", ANSWER.as_secs())),
        };

        // rustls passes on only the message of the verifier's error.
        if error.message.contains(OTHER_ROOT) {
            return Err(Error::new(ErrorCode::Denied, format!("{url}: {OTHER_ROOT}")));
        }
        if !passes(&error) {
            return Err(error);
        }

        let host = endpoint.uri().host().unwrap_or_default();
        let port = endpoint.uri().port_u16().unwrap_or_default();
        match (ef_tls::speaks_tls(host, port).await, matches!(way, ClientTransport::Plain)) {
            (Some(true), true) => {
                let remedy = "give --join with a token from `efctl token create --role coordinator`";
                return Err(Error::invalid(format!("{address} uses TLS; {remedy}")));
            }
            (Some(false), false) => return Err(Error::invalid(format!("{address} uses no TLS; join without a token"))),
            _ => {}
        }

        if Instant::now() >= deadline {
            return Err(error.with_message(format!("{url}: {error}. {RESTORE_HINT}")));
        }
        if !std::mem::replace(&mut logged, true) {
            tracing::warn!("cannot join the cluster yet: {url}: {error}; retrying. {RESTORE_HINT}");
        }
        sleep(PAUSE).await;
    }
    Err(Error::invalid("--peer: no address is given"))
}

/// Checks that this machine sees the cluster's state store, and not merely a directory with the same path.
async fn check_store(state: &str, cluster: &str) -> Result<(), Error> {
    let store = MetadataStore::open(state, &StoreOptions::default(), cluster)?;
    // A cluster that has just started may not have written its first copy yet.
    for _ in 0..20 {
        if store.newest().await?.is_some() {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
    Err(Error::invalid(format!(
        "`{state}` has no copy of the cluster's metadata; --state-dir must be an object store or a shared \
         directory that all coordinators can write, outside their data directories"
    )))
}
