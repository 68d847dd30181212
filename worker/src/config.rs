//! What a worker is given to work with, and the checks of what a person gives it on the command line.

use crate::room::Room;
use crate::secrets::Secrets;
pub use ef_connectors::bugs::{Bugs, KafkaBugs, Positions};
use ef_proto::connector::{MEMORY_ACCEPTED, parse_state_memory};
use ef_proto::error::Error;
pub use ef_proto::place::{label, tier};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `worker.memory` when nobody says otherwise: half of the machine's memory, at most this. A process with 32 bits has addresses
/// for less.
pub const MEMORY_BYTES_MAX_DEFAULT: u64 = if usize::BITS == 32 { 1 << 30 } else { 4 << 30 };

/// Bytes that may wait on one channel between two tasks before its sender waits.
pub const CHANNEL_CREDIT_BYTES: usize = 4 << 20;

#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// For state: hot tables, RocksDB's caches and memtables. Not for code, Arrow batches in flight and libraries.
    pub memory_bytes: u64,
    /// Shares that the memory is divided into; a deployment has as many as it takes slots.
    pub slots: u32,
    /// Scratch space of this process alone: live RocksDB directories, staged snapshots. Wiped at the start.
    pub work_dir: PathBuf,
    /// The name and the labels of the place, which options of tables may name.
    pub site: String,
    pub labels: BTreeMap<String, String>,
    pub secrets: Secrets,
    /// What connectors keep across deployments and restarts of the process; None: it keeps nothing.
    pub durable_dir: Option<PathBuf>,
    /// On the disk of its directories.
    pub room: Room,
    /// Checkpoints outlive this process, so that another one can go on with its jobs.
    pub resumable: bool,
    /// Negative controls of the tests.
    pub bugs: Bugs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Memory,
    RocksDb,
}

/// `SET 'state.backend'` of a job; memory unless set.
pub fn backend(config: &BTreeMap<String, String>) -> Result<Backend, Error> {
    match config.get("state.backend").map(String::as_str) {
        None | Some("memory" | "hashmap") => Ok(Backend::Memory),
        Some("rocksdb") if cfg!(feature = "rocksdb") => Ok(Backend::RocksDb),
        Some("rocksdb") => Err(Error::not_built("'state.backend' = 'rocksdb': RocksDB")),
        Some(other) => Err(Error::invalid(format!("'state.backend' = '{other}'; 'memory' and 'rocksdb' are accepted"))),
    }
}

/// `--memory` or `SET 'worker.memory'`: a size, or a share of what the machine has. None: half of it,
/// [`MEMORY_BYTES_MAX_DEFAULT`] at most.
pub fn memory_bytes(text: Option<&str>, machine_bytes: u64) -> Result<u64, Error> {
    let Some(text) = text else { return Ok((machine_bytes / 2).clamp(64 << 20, MEMORY_BYTES_MAX_DEFAULT)) };
    parse_state_memory(text, machine_bytes)
        .ok_or_else(|| Error::invalid(format!("--memory: found '{text}'; accepted: {MEMORY_ACCEPTED}")))
}

/// `--data-dir` unless given: where services keep their state, or where programs of this person do.
pub fn data_dir(root: bool, variable: impl Fn(&str) -> Option<OsString>) -> Result<PathBuf, Error> {
    let directory = |name| variable(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = match root {
        true => Some("/var/lib".into()),
        false => directory("XDG_STATE_HOME").or_else(|| directory("HOME").map(|home| home.join(".local/state"))),
    };
    let state =
        state.ok_or_else(|| Error::invalid("there is no HOME to keep data in; say with --data-dir DIR where"))?;
    Ok(state.join("edgeflow/worker"))
}

/// `--data-listen`: where other workers send rows to.
pub fn check_data_listen(listen: SocketAddr, insecure: bool) -> Result<(), Error> {
    if insecure || listen.ip().is_loopback() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "--data-listen {listen}: other machines reach it, and what workers send each other is neither encrypted nor \
         authenticated; join the cluster with --join TOKEN, give --insecure if the network is trusted, or listen on \
         127.0.0.1"
    )))
}

/// What other workers are told to dial: `--data-address`, or the address that the exchange listens at.
pub fn data_address(given: Option<&str>, listens: SocketAddr) -> Result<String, Error> {
    match given {
        None if listens.ip().is_unspecified() => Err(Error::invalid(format!(
            "--data-listen {listens} is every address of this machine; say with --data-address HOST:PORT which one \
             other workers are to dial"
        ))),
        None => Ok(listens.to_string()),
        Some(given) => {
            let malformed = || Error::invalid(format!("--data-address {given}: HOST:PORT is accepted"));
            let (host, port) = given.rsplit_once(':').ok_or_else(malformed)?;
            let port: u16 = port.parse().map_err(|_| malformed())?;
            if host.is_empty() || (host.contains(':') && !host.starts_with('[')) {
                return Err(malformed());
            }
            // Port 0 stands for the one that was free, as in --data-listen.
            let port = if port == 0 { listens.port() } else { port };
            Ok(format!("{host}:{port}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn data_directory_is_the_service_s_or_the_person_s() {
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
    fn listening_for_other_machines_needs_the_word_and_an_address() {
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
