//! The files by which a data directory belongs to a cluster: `cluster.key`, and `coordinator.json` for its own identity.

use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::Tier;
use ef_tls::{ClusterKey, TokenSecret, fingerprint, write_private};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

const KEY: &str = "cluster.key";
const MEMBER: &str = "coordinator.json";

/// The Raft node id of a coordinator that has founded its cluster. All others have random ids.
const FOUNDER: u64 = 1;

/// The contents of `coordinator.json`.
#[derive(Clone, Serialize, Deserialize)]
pub struct MemberFile {
    pub node: u64,
    pub name: String,
    /// Proves the coordinator's identity when its certificate is no longer trusted.
    pub secret: String,
    /// How often the cluster has been restored or recovered. Directories of earlier generations are refused.
    pub generation: u64,
    pub stage: MemberStage,
}

/// How far a coordinator is involved with others.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberStage {
    Alone,
    /// It has asked to join a cluster, and has not received that cluster's state yet.
    Joining,
    Member,
}

/// A coordinator's identity and its cluster's key.
#[derive(Clone)]
pub struct GroupIdentity {
    pub node: u64,
    pub name: String,
    pub key: ClusterKey,
    pub(super) file: MemberFile,
}

/// The settings that all coordinators of a cluster must share.
#[derive(Clone, Debug)]
pub struct GroupSettings {
    pub state: String,
    pub heartbeat_interval_ms: u64,
    pub heartbeat_timeout_ms: u64,
    /// None for a joining coordinator that takes its tier from the cluster.
    pub tier: Option<Tier>,
    /// Whether the gRPC listener uses TLS, and whether the certificates come from files.
    pub uses_tls: bool,
    pub has_certificate_files: bool,
}

impl GroupSettings {
    /// The settings as users write them, by flag.
    pub(super) fn by_flag(&self) -> BTreeMap<String, String> {
        let tls = match (self.uses_tls, self.has_certificate_files) {
            (false, _) => "off",
            (true, false) => "on",
            (true, true) => "on, with --tls-cert",
        };
        let always = [
            ("--state", self.state.trim_end_matches('/').to_string()),
            ("--heartbeat-interval", format!("{}ms", self.heartbeat_interval_ms)),
            ("--heartbeat-timeout", format!("{}ms", self.heartbeat_timeout_ms)),
            ("TLS (--listen, --tls, --insecure)", tls.into()),
        ];

        let all = always.into_iter().chain(self.tier.map(|tier| ("--tier", tier.name().into())));
        all.map(|(flag, value)| (flag.into(), value)).collect()
    }
}

fn read(path: &Path) -> Result<Option<String>, Error> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into())),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::new(ErrorCode::Unavailable, format!("cannot read `{}`: {e}", path.display()))),
    }
}

/// Reads a cluster key from a file. None if there is no such file.
pub fn read_key(path: &Path) -> Result<Option<ClusterKey>, Error> {
    let parse =
        |text: String| ClusterKey::parse(&text).map_err(|e| e.with_message(format!("`{}`: {e}", path.display())));
    read(path)?.map(parse).transpose()
}

pub fn load_key(data_dir: &Path) -> Result<Option<ClusterKey>, Error> {
    read_key(&data_dir.join(KEY))
}

pub fn save_key(data_dir: &Path, key: &ClusterKey) -> Result<(), Error> {
    write_private(&data_dir.join(KEY), &format!("{}\n", key.reveal()))
}

/// Whether the directory has a complete Raft log.
pub fn has_log(data_dir: &Path) -> bool {
    data_dir.join("log/log").exists()
}

pub fn check_name(name: &str) -> Result<(), Error> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if (1..=64).contains(&name.len()) && name.chars().all(is_plain) {
        return Ok(());
    }
    let shown: String = name.chars().take(64).collect();
    Err(Error::invalid(format!(
        "--id {shown:?}: 1 to 64 of the characters A-Z, a-z, 0-9, `.`, `_` and `-` are accepted"
    )))
}

impl MemberFile {
    /// A new identity with a random node id. Its name is `name`, or else the machine's.
    pub fn new(name: Option<&str>, stage: MemberStage) -> Result<MemberFile, Error> {
        name.map(check_name).transpose()?;
        let machine = || crate::security::machine_names().into_iter().find(|name| check_name(name).is_ok());
        let name = name.map(String::from).or_else(machine).unwrap_or_else(|| "coordinator".into());
        let random = u64::from_be_bytes(*TokenSecret::new()?.hash().0.first_chunk().expect("a hash has 32 bytes"));
        // Stay below 2^53, so that JSON tools show the id exactly.
        Ok(MemberFile {
            node: (random >> 12) + FOUNDER + 1,
            name,
            secret: TokenSecret::new()?.reveal(),
            generation: 0,
            stage,
        })
    }

    pub fn load(data_dir: &Path) -> Result<Option<MemberFile>, Error> {
        let path = data_dir.join(MEMBER);
        // Report only the position of the error, because the parser's message may quote the secret.
        let damaged =
            |e: serde_json::Error| Error::corrupt(format!("`{}` is damaged at line {}", path.display(), e.line()));
        read(&path)?.map(|text| serde_json::from_str(&text).map_err(damaged)).transpose()
    }

    pub fn save(&self, data_dir: &Path) -> Result<(), Error> {
        write_private(
            &data_dir.join(MEMBER),
            &serde_json::to_string_pretty(self).expect("plain data always serializes"),
        )
    }

    pub fn secret_hash(&self) -> String {
        fingerprint(self.secret.as_bytes()).to_string()
    }
}

impl GroupIdentity {
    /// Reads a data directory's identity. Creates it for a new cluster, and for a directory of an earlier release.
    pub fn open(data_dir: &Path, name: Option<&str>) -> Result<GroupIdentity, Error> {
        let stored = MemberFile::load(data_dir)?;
        let shown = data_dir.display();
        let is_new = stored.is_none();
        let mut file = match stored {
            Some(file) => file,
            None => MemberFile { node: FOUNDER, ..MemberFile::new(name, MemberStage::Alone)? },
        };
        let is_alone = file.stage == MemberStage::Alone;
        if !has_log(data_dir) && (!is_alone || file.node != FOUNDER) {
            return Err(Error::invalid(format!(
                "`{shown}` belongs to a cluster, but has no replicated log; repeat the command with --peer or --restore that \
                 was interrupted, or empty the directory"
            )));
        }

        let renamed = name.filter(|name| *name != file.name);
        if let Some(name) = renamed {
            check_name(name)?;
            if !is_alone {
                return Err(Error::invalid(format!(
                    "--id {name}: `{shown}` belongs to the coordinator `{}`",
                    file.name
                )));
            }
            file.name = name.into();
        }

        let key = match load_key(data_dir)? {
            Some(key) => key,
            None if is_alone => ClusterKey::new().and_then(|key| save_key(data_dir, &key).map(|()| key))?,
            None => {
                return Err(Error::corrupt(format!("`{shown}/{KEY}` is missing; copy it from another coordinator")));
            }
        };

        if is_new || renamed.is_some() {
            file.save(data_dir)?;
        }
        Ok(GroupIdentity { node: file.node, name: file.name.clone(), key, file })
    }

    /// Whether the coordinator of this data directory has, or has had, peers.
    pub fn has_peers(data_dir: &Path) -> Result<bool, Error> {
        Ok(MemberFile::load(data_dir)?.is_some_and(|file| file.stage != MemberStage::Alone))
    }

    pub fn generation(&self) -> u64 {
        self.file.generation
    }
}
