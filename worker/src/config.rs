//! The worker's configuration, and validation of its command-line flags.

use crate::disk_budget::DiskBudget;
use crate::secrets::SecretResolver;
pub use ef_connectors::bugs::{KafkaBugs, PlantedWorkerBugs, ReachedPositions};
use ef_proto::connector::{MEMORY_ACCEPTED, parse_state_memory};
use ef_proto::error::Error;
pub use ef_proto::placement::{label, tier};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Upper limit for the default `worker.memory`. That default is half of the machine's memory. It is lower for 32-bit processes
/// because of their address space.
pub const MEMORY_BYTES_MAX_DEFAULT: u64 = if usize::BITS == 32 { 1 << 30 } else { 4 << 30 };

/// The most bytes that may be queued on one channel between two tasks. A job with many channels gives each less.
pub const CHANNEL_CREDIT_BYTES: usize = 4 << 20;

/// A worker's settings for running jobs: its memory, task slots, directories and site.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// Memory budget for state: the operators' in-memory tables, and RocksDB's caches and memtables. Excludes code,
    /// Arrow batches in flight and libraries.
    pub memory_bytes: u64,
    /// The number of task slots. Memory is divided equally among them, and a job is guaranteed its slots' share.
    pub slots: u32,
    /// Scratch directory private to this process: live RocksDB directories and staged snapshots. Wiped at startup.
    pub work_dir: PathBuf,
    /// The site's name and labels, which table options may reference.
    pub site: String,
    pub labels: BTreeMap<String, String>,
    pub secrets: SecretResolver,
    /// Directory for connector data that survives restarts of a job and of the process. None: nothing is persisted.
    pub durable_dir: Option<PathBuf>,
    /// The free-space budget of the disk that holds the worker's directories.
    pub room: DiskBudget,
    /// Whether checkpoints outlive this process, so that another process can resume its jobs.
    pub resumable: bool,
    /// Bugs that tests inject on purpose, to prove that their checks detect them.
    pub bugs: PlantedWorkerBugs,
}

/// Where a job keeps its keyed state, as selected by `'state.backend'`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateBackendKind {
    Memory,
    RocksDb,
}

/// Returns the state backend that a job selects with `SET 'state.backend'`. The default is memory.
pub fn backend(config: &BTreeMap<String, String>) -> Result<StateBackendKind, Error> {
    match config.get("state.backend").map(String::as_str) {
        // Flink's key never fails a job, because released SQL sets it in builds without RocksDB too.
        None if config.get("state.backend.type").is_some_and(|backend| backend == "rocksdb") => {
            if cfg!(feature = "rocksdb") {
                return Ok(StateBackendKind::RocksDb);
            }
            tracing::warn!("SET 'state.backend.type' has no effect: this binary lacks RocksDB");
            Ok(StateBackendKind::Memory)
        }
        None | Some("memory" | "hashmap") => Ok(StateBackendKind::Memory),
        Some("rocksdb") if cfg!(feature = "rocksdb") => Ok(StateBackendKind::RocksDb),
        Some("rocksdb") => Err(Error::not_built("'state.backend' = 'rocksdb': RocksDB")),
        Some(other) => Err(Error::invalid(format!("'state.backend' = '{other}'; 'memory' and 'rocksdb' are accepted"))),
    }
}

/// Parses `--shutdown-timeout`. A unit is required, because a plain number would mean milliseconds.
pub fn shutdown_timeout(text: &str) -> std::result::Result<std::time::Duration, String> {
    let ms = ef_proto::connector::parse_duration_ms(text).filter(|ms| *ms == 0 || text.contains(char::is_alphabetic));
    ms.map(std::time::Duration::from_millis)
        .ok_or_else(|| "expected a duration with a unit, such as 25s or 5min".into())
}

/// Parses `--memory` or `SET 'worker.memory'`: a size, or a share of the machine's memory. The default is half of that
/// memory, at most [`MEMORY_BYTES_MAX_DEFAULT`].
pub fn memory_bytes(text: Option<&str>, machine_bytes: u64) -> Result<u64, Error> {
    let Some(text) = text else { return Ok((machine_bytes / 2).clamp(64 << 20, MEMORY_BYTES_MAX_DEFAULT)) };
    parse_state_memory(text, machine_bytes)
        .ok_or_else(|| Error::invalid(format!("--memory: found '{text}'; accepted: {MEMORY_ACCEPTED}")))
}

/// The default `--data-dir`: under `/var/lib` for root, otherwise under the user's XDG state directory.
pub fn data_dir(root: bool, variable: impl Fn(&str) -> Option<OsString>) -> Result<PathBuf, Error> {
    let directory = |name| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = if root {
        Some("/var/lib".into())
    } else {
        directory("XDG_STATE_HOME").or_else(|| directory("HOME").map(|home| home.join(".local/state")))
    };
    let state = state.ok_or_else(|| {
        Error::invalid("HOME is not set, so there is no default data directory; set one with --data-dir DIR")
    })?;
    Ok(state.join("edgeflow/worker"))
}

/// Checks that `--data-listen`, where other workers send rows, is a loopback address unless `--insecure` is set.
pub fn check_data_listen(listen: SocketAddr, insecure: bool) -> Result<(), Error> {
    if insecure || listen.ip().is_loopback() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "--data-listen {listen}: this address is reachable from other machines, and traffic between workers \
         is neither encrypted nor authenticated; join the cluster with --join TOKEN, give --insecure if the \
         network is trusted, or listen on 127.0.0.1"
    )))
}

/// The address advertised to other workers: `--data-address`, or else the exchange's listen address.
pub fn data_address(given: Option<&str>, listens: SocketAddr) -> Result<String, Error> {
    match given {
        None if listens.ip().is_unspecified() => Err(Error::invalid(format!(
            "--data-listen {listens} is a wildcard address; set the address that other workers connect to \
             with --data-address HOST:PORT"
        ))),
        None => Ok(listens.to_string()),
        Some(given) => {
            let malformed =
                || Error::invalid(format!("--data-address {given}: not a valid address; HOST:PORT is accepted"));
            let (host, port) = given.rsplit_once(':').ok_or_else(malformed)?;
            let port: u16 = port.parse().map_err(|_| malformed())?;
            if host.is_empty() || (host.contains(':') && !host.starts_with('[')) {
                return Err(malformed());
            }
            // Port 0 in `--data-address` stands for the port that the worker actually listens on.
            let port = if port == 0 { listens.port() } else { port };
            Ok(format!("{host}:{port}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backend_type_selects_rocksdb_if_built_and_not_overridden() {
        let mut config = BTreeMap::from([("state.backend.type".to_string(), "forst".to_string())]);
        assert_eq!(backend(&config), Ok(StateBackendKind::Memory));

        config.insert("state.backend.type".into(), "rocksdb".into());
        let expected = if cfg!(feature = "rocksdb") { StateBackendKind::RocksDb } else { StateBackendKind::Memory };
        assert_eq!(backend(&config), Ok(expected));

        config.insert("state.backend".into(), "memory".into());
        assert_eq!(backend(&config), Ok(StateBackendKind::Memory));
    }

    #[test]
    fn memory_is_a_size_or_a_share() {
        let machine = 8 << 30;
        for (text, bytes) in [
            (Some("512MiB"), Some(512 << 20)),
            (Some("50%"), Some(4 << 30)),
            (Some("100 %"), Some(8 << 30)),
            (Some("12.5 %"), Some(1 << 30)),
            (None, Some(4 << 30)),
            (Some("0%"), None),
            (Some("101%"), None),
            (Some("-1%"), None),
            (Some("1kb"), None),
            (Some("lots"), None),
            (Some(""), None),
        ] {
            assert_eq!(memory_bytes(text, machine).ok(), bytes, "{text:?}");
        }
        assert_eq!(memory_bytes(None, 64 << 30), Ok(MEMORY_BYTES_MAX_DEFAULT));
        assert_eq!(memory_bytes(None, 0), Ok(64 << 20), "where it cannot be read");
    }

    #[test]
    fn default_data_directory_depends_on_the_user() {
        let of = |root, variables: &[(&str, &str)]| {
            let found = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
            data_dir(root, found).ok().map(|path| path.display().to_string())
        };
        let home = ("HOME", "/home/p");
        assert_eq!(of(true, &[home]).as_deref(), Some("/var/lib/edgeflow/worker"));
        assert_eq!(of(false, &[home]).as_deref(), Some("/home/p/.local/state/edgeflow/worker"));
        assert_eq!(of(false, &[home, ("XDG_STATE_HOME", "/s")]).as_deref(), Some("/s/edgeflow/worker"));
        assert_eq!(
            of(false, &[home, ("XDG_STATE_HOME", "s")]).as_deref(),
            Some("/home/p/.local/state/edgeflow/worker")
        );
        assert_eq!(of(false, &[]), None);
    }

    #[test]
    fn public_listener_needs_insecure_flag_and_an_address() {
        let parse = |text: &str| text.parse::<SocketAddr>().expect("an address");
        assert!(check_data_listen(parse("127.0.0.1:0"), false).is_ok());
        assert!(check_data_listen(parse("[::1]:0"), false).is_ok());
        assert!(check_data_listen(parse("0.0.0.0:7080"), true).is_ok());
        let error = check_data_listen(parse("0.0.0.0:7080"), false).expect_err("reachable");
        assert!(error.message.contains("--insecure"), "{error}");
        let bound = parse("127.0.0.1:4242");
        assert_eq!(data_address(None, bound), Ok("127.0.0.1:4242".into()));
        assert_eq!(data_address(Some("worker-1:0"), bound), Ok("worker-1:4242".into()));
        assert_eq!(data_address(Some("[fe80::1]:7"), bound), Ok("[fe80::1]:7".into()));
        let error = data_address(None, parse("0.0.0.0:4242")).expect_err("which?");
        assert!(error.message.contains("--data-address"), "{error}");
        for wrong in ["worker-1", ":7", "worker-1:x", "fe80::1:7"] {
            assert!(data_address(Some(wrong), bound).is_err(), "{wrong}");
        }
    }
}
