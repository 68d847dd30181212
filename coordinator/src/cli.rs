//! The `ef-coordinator` command: validates the flags, then runs `process` until a signal ends it.

use crate::flags::{SiteFlags, TlsFlags};
use crate::group::{self, GroupIdentity, GroupSettings, JoinFlags};
use crate::leader::LeaderConfig;
use crate::meta::group::FEATURE_LEVEL;
use crate::process::{CoordinatorOptions, MembershipOptions, RunningCoordinator, state_place};
use crate::security::remembers_tls;
use crate::shared_secrets::SharedSecrets;
use crate::system_clock::read_system_ms;
use crate::uplink::ParentFlags;
use anyhow::{Context, bail};
use clap::Parser;
use ef_logs::LogFlags;
use ef_proto::error::ErrorCode;
use ef_proto::placement::Tier;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::prelude::*;

#[derive(Parser)]
#[command(
    name = "ef-coordinator",
    version,
    about = "EdgeFlow's coordinator: plans jobs, places them on workers, drives checkpoints",
    after_help = "Each flag can also be set in the environment: --data-dir as EDGEFLOW_DATA_DIR.\n\
                  After the majority of the coordinators is lost for good, see `ef-coordinator recover --help`.\n\
                  To test a restore, see `ef-coordinator check-restore --help`."
)]
struct Args {
    /// The address that workers and efctl connect to; port 0 picks a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7070")]
    listen: SocketAddr,
    /// The address of the web UI, the HTTP API and metrics (default: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<SocketAddr>,
    /// The directory for the coordinator's durable state
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Where checkpoints are stored: a directory that all workers can access, or s3://, gs://, az://, abfs://, hdfs://
    #[arg(long, alias = "state", value_name = "DIR|URL")]
    state_dir: PathBuf,
    /// Start with a new data directory although --state-dir has checkpoints of jobs
    #[arg(long)]
    new_cluster: bool,
    /// Fill an empty data directory from the copy of the metadata in --state-dir; FILE is a copy of `cluster.key`
    #[arg(long, value_name = "FILE", conflicts_with = "new_cluster")]
    restore: Option<PathBuf>,
    /// Restore even if the cluster is still running; its coordinators then stop
    #[arg(long, requires = "restore")]
    force_restore: bool,
    /// Join the cluster of this running coordinator; several are tried in turn. With TLS, --join gives a token from
    /// `efctl token create --role coordinator`
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "new_cluster")]
    peer: Vec<String>,
    /// Lets all coordinators start with the same flags: the one with this --id starts the cluster instead of joining it,
    /// unless --state-dir has one already
    #[arg(long, value_name = "NAME", requires_all = ["peer", "id"])]
    founder: Option<String>,
    /// This coordinator's name in the cluster (default: the machine's name). Joining with the name of a lost coordinator
    /// replaces it
    #[arg(long, value_name = "NAME")]
    id: Option<String>,
    /// The address at which coordinators, workers and sites reach this coordinator (default: --listen, with the machine's
    /// name in place of 0.0.0.0)
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    advertise: Option<String>,
    /// How often workers send a heartbeat
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    heartbeat_interval: u64,
    /// After this long without a heartbeat a worker is lost, and its tasks restart elsewhere
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    heartbeat_timeout: u64,
    /// Listen on non-loopback addresses without TLS and login; only for a network that you trust
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    place: SiteFlags,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    log: LogFlags,
    /// For the project's own tests: do not cancel the deployment that a new one replaces
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    #[cfg_attr(not(feature = "failpoints"), arg(skip))]
    test_skip_fence: bool,
    /// For the project's own tests: reuse epochs
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    #[cfg_attr(not(feature = "failpoints"), arg(skip))]
    test_reuse_epoch: bool,
    /// For the project's own tests: behave like an older version
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    #[cfg_attr(not(feature = "failpoints"), arg(skip))]
    test_feature_level: Option<u32>,
}

#[derive(Parser)]
#[command(
    name = "ef-coordinator recover",
    about = "Makes one stopped coordinator the only voter of its cluster, after the majority is lost for good"
)]
struct RecoverArgs {
    /// The data directory of the surviving coordinator
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The cluster's state store
    #[arg(long = "state-dir", alias = "state", value_name = "DIR|URL")]
    state: PathBuf,
    /// Recover even if the cluster has a running leader, or the state store has newer changes than this directory
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    log: LogFlags,
}

#[derive(Parser)]
#[command(
    name = "ef-coordinator check-restore",
    about = "Checks whether --restore would work, without changing anything"
)]
struct CheckRestoreArgs {
    /// A copy of `cluster.key`
    #[arg(value_name = "FILE")]
    key: PathBuf,
    /// The cluster's state store, or a replica of it
    #[arg(long = "state-dir", alias = "state", value_name = "DIR|URL")]
    state: String,
    #[command(flatten)]
    log: LogFlags,
}

fn address(text: &str) -> Result<String, String> {
    let authority = text.parse::<tonic::codegen::http::uri::Authority>().ok();
    let is_valid = authority.is_some_and(|at| at.port_u16().is_some_and(|port| port > 0) && !at.host().is_empty());
    if is_valid && !text.contains(['@', ',']) {
        Ok(text.into())
    } else {
        Err(format!("`{text}` is not an address; use a value such as `coordinator-2:7070`"))
    }
}

fn duration(text: &str) -> Result<u64, String> {
    let parsed = ef_proto::connector::parse_duration_ms(text).filter(|ms| *ms > 0);
    parsed.ok_or_else(|| format!("`{text}` is not a duration; use a value such as `1s` or `500ms`"))
}

pub fn main() -> std::process::ExitCode {
    if std::env::args_os().nth(1).is_some_and(|first| first == "recover") {
        let args = RecoverArgs::parse_from(std::env::args_os().skip(1));
        return execute(args.log, recover(args));
    }
    if std::env::args_os().nth(1).is_some_and(|first| first == "check-restore") {
        let args = CheckRestoreArgs::parse_from(std::env::args_os().skip(1));
        return execute(args.log, check_restore(args));
    }
    let args: Args = ef_logs::parse_with_environment(None);
    execute(args.log, run(args))
}

fn execute(log: LogFlags, command: impl Future<Output = anyhow::Result<()>>) -> std::process::ExitCode {
    tracing_subscriber::registry().with(log.layer("info")).init();
    match ef_store::raise_descriptors() {
        Ok(most) => tracing::info!("this process may have up to {most} files and connections open at a time"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }

    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "cannot start the runtime for async tasks (tokio)");
            return std::process::ExitCode::FAILURE;
        }
    };

    let ended = runtime.block_on(command);
    runtime.shutdown_timeout(Duration::from_millis(500));
    match ended {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            log.fatal(format_args!("{error:#}"));
            std::process::ExitCode::FAILURE
        }
    }
}

async fn recover(args: RecoverArgs) -> anyhow::Result<()> {
    let report = group::recover(&args.data_dir, &state_place(&args.state)?, args.force, read_system_ms()).await?;
    Ok(std::io::stdout().write_all(report.as_bytes())?)
}

async fn check_restore(args: CheckRestoreArgs) -> anyhow::Result<()> {
    let report = group::check_restore(&args.state, &args.key, read_system_ms()).await?;
    Ok(std::io::stdout().write_all(report.as_bytes())?)
}

/// Joins the cluster at `--peer`.
async fn join(args: &Args, membership: &MembershipOptions, state: &str) -> anyhow::Result<()> {
    if args.listen.port() == 0 && args.advertise.is_none() {
        bail!("--peer needs a fixed port in --listen, at which the other coordinators reach this one");
    }

    let certificates = args.tls.files();
    let always = args.tls.tls || certificates.is_some() || remembers_tls(&args.data_dir);
    let settings = GroupSettings {
        state: state.into(),
        heartbeat_interval_ms: args.heartbeat_interval,
        heartbeat_timeout_ms: args.heartbeat_timeout,
        tier: args.place.tier,
        uses_tls: !args.insecure && (always || !args.listen.ip().is_loopback()),
        has_certificate_files: certificates.is_some(),
    };

    let process = membership.process(args.listen, &args.tls.name, args.test_feature_level.unwrap_or(FEATURE_LEVEL));
    let token = args.place.join.as_deref();
    let name = args.id.as_deref();
    let flags = JoinFlags { peers: &args.peer, token, name, certificates, insecure: args.insecure };
    Ok(group::join(&args.data_dir, flags, process, &settings).await?)
}

async fn run(args: Args) -> anyhow::Result<()> {
    if args.heartbeat_timeout <= args.heartbeat_interval {
        bail!("--heartbeat-timeout must be longer than --heartbeat-interval");
    }

    ef_store::claim_data_directory(&args.data_dir)
        .with_context(|| format!("cannot create the data directory {}", args.data_dir.display()))?;
    let nonce = RandomState::new().hash_one(std::process::id());
    let labels = args.place.labels.read()?;
    let tier = args.place.tier;
    let has_place = args.place.site.is_some() || !labels.is_empty();
    let membership =
        MembershipOptions { name: args.id.clone(), advertise: args.advertise.clone(), seeds: args.peer.clone() };
    let state = state_place(&args.state_dir)?;
    let mut flags = args.place.given(labels, args.tls.files(), args.insecure);
    let is_founder = args.founder.is_some() && args.founder == args.id;
    if args.restore.is_some() && !args.peer.is_empty() && args.founder.is_none() {
        bail!("--restore and --peer contradict each other: restore one coordinator, and let the others join it");
    }

    if let Some(key) = args.restore.as_ref().filter(|_| is_founder || args.founder.is_none()) {
        match group::restore(&args.data_dir, &state, key, args.id.as_deref(), args.force_restore, read_system_ms())
            .await
        {
            Err(error) if is_founder && error.code == ErrorCode::Conflict => {
                tracing::warn!("--restore is ignored, because the cluster is running; joining it instead");
            }
            restored => restored?,
        }
    }

    if !args.peer.is_empty() {
        if !is_founder || group::founder_must_join(&args.data_dir, &state).await? {
            join(&args, &membership, &state).await?;
        }
        flags.join = None; // the token was for the peers, not for the parent
    }

    if let Some(key) = args.tls.find_cluster_key().filter(|_| !args.new_cluster) {
        group::found_with_key(&args.data_dir, &state, &key, args.id.as_deref(), read_system_ms()).await?;
    }

    // A coordinator with peers does not enrol at its parent here: the leader's uplink does that, once for all of them.
    let join = flags.join.clone().filter(|_| GroupIdentity::has_peers(&args.data_dir) != Ok(true));
    let parent = ParentFlags { join, ..flags.clone() }.settle(&args.data_dir, nonce).await?;
    if parent.is_none() && has_place {
        bail!("--site and --label are for a coordinator that has a parent; name the parent with --parent URL");
    }

    let (site, labels) = parent.as_ref().map(|parent| (parent.site.clone(), parent.labels.clone())).unwrap_or_default();
    let config = LeaderConfig {
        heartbeat_interval_ms: args.heartbeat_interval,
        heartbeat_timeout_ms: args.heartbeat_timeout,
        tier: parent.as_ref().map(|parent| parent.tier).or(tier).unwrap_or(Tier::Cloud),
        rows_site: site.clone(),
        site,
        labels,
        skip_fence: args.test_skip_fence,
        reuse_epoch: args.test_reuse_epoch,
        feature_level: args.test_feature_level.unwrap_or(FEATURE_LEVEL),
        ..LeaderConfig::new(state)
    };

    let mut coordinator = RunningCoordinator::start(CoordinatorOptions {
        listen: args.listen,
        http: args.http,
        insecure: args.insecure,
        tls: args.tls.tls,
        certificates: args.tls.files(),
        lives: args.tls.lives(),
        shared_secrets: SharedSecrets::read(args.tls.access_secrets.as_deref())?,
        upgrades: None,
        names: args.tls.name,
        data_dir: args.data_dir,
        new_cluster: args.new_cluster,
        membership,
        config,
        clock: Arc::new(clock()),
        wall: Arc::new(read_system_ms),
        nonce,
        parent: parent.map(|parent| (flags, parent)),
        local: None,
        inside: None,
    })
    .await?;

    let _ = writeln!(std::io::stdout(), "{}", coordinator.ready).and_then(|()| std::io::stdout().flush());
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = tokio::select! {
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        error = coordinator.ended() => Err(error.into()),
    };
    coordinator.stop().await;
    ended
}

/// A monotonic clock: the wall time at startup plus the elapsed time, so that a wall clock jump triggers no timeout.
fn clock() -> impl Fn() -> u64 + Send + Sync {
    #[expect(clippy::disallowed_methods, reason = "the driver's clock, handed to everything below as an argument")]
    let (wall, started) = (SystemTime::now(), Instant::now());
    let wall = wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    move || (wall + started.elapsed()).as_millis() as u64
}
