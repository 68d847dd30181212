//! The checkpoint manifest: the contents of a completed checkpoint, and the paths of its objects.
//!
//! A manifest is written once, with a create-only put, after all its files. Readers verify the CRC in its last four
//! bytes. Garbage collection derives its references only from manifests.

use crate::error::Error;
use crate::ids::{Epoch, Incarnation, JobId, OperatorId};
use crate::model::ModelAssignment;
use crate::wire::generated::checkpoint as wire;
use crate::wire::{MessageFraming, WireError};
use serde::{Deserialize, Serialize};
use std::ops::Range;

mod contents;
mod losses;
pub mod pack;
#[cfg(test)]
mod tests;

pub use contents::StateSummary;
pub use losses::LossCounts;

/// The metadata of one completed checkpoint: everything that is needed to restore it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub job: JobId,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    /// Trigger time in milliseconds since the Unix epoch. Used for display and retention, never for ordering.
    pub triggered_at_ms: i64,
    /// All of the job's sources had ended, so a job restored from this checkpoint has nothing left to do.
    pub terminal: bool,
    pub max_parallelism: u16,
    pub operators: Vec<OperatorState>,
    /// The ML model versions that the job uses for the rows after this checkpoint.
    #[serde(default, skip_serializing_if = "ModelAssignment::is_empty")]
    pub models: ModelAssignment,
    /// The [`crate::plan::Plan::state_description`] of the plan that took the checkpoint.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub state_description: String,
    /// What the job had lost up to this checkpoint, over all of its restarts. `None`: nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Box<LossCounts>>,
}

/// The checkpointed state of all subtasks of one operator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OperatorState {
    pub id: OperatorId,
    pub name: String,
    pub parallelism: u32,
    pub subtasks: Vec<SubtaskState>,
}

/// The state of one subtask of one operator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SubtaskState {
    pub index: u32,
    /// The key groups that the subtask's keyed state files hold; empty if it has no keyed state.
    pub key_groups: Range<u16>,
    /// The storage format of the subtask's keyed state files.
    pub layout: KeyedStateLayout,
    pub keyed: Vec<StateFile>,
    /// Non-keyed state: split offsets, pending sink files, watermarks. Only its operator can interpret it. On rescale,
    /// every new subtask receives the blobs of all old subtasks.
    pub blob: Vec<u8>,
    /// The subtask had ended before the checkpoint.
    pub ended: bool,
    /// Counts of what the state holds, such as keys and open windows. `None` if an older version wrote the checkpoint.
    /// A source has a summary, which is empty, once it has read all of its input.
    #[serde(default)]
    pub contents: Option<StateSummary>,
    /// The greatest watermark of a source's partitions. A source that stores their watermarks with its position has it only if
    /// time-series functions may need it. For a window Top-N, an interval join or a temporal join, the watermark that it
    /// has reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watermark: Option<i64>,
    /// What the subtask has lost between its deployment and the barrier. Only acknowledgements have it, unless their
    /// worker is of an older version: the leader moves it into [`Manifest::losses`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Box<LossCounts>>,
}

/// The file format of a subtask's keyed state in a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum KeyedStateLayout {
    /// The keyed state is one file of key-value entries, in the format of `worker/src/state/snapshot.rs`.
    #[default]
    Entries,
    /// The keyed state is a set of RocksDB files, named as in the database directory.
    RocksDb,
}

/// An immutable file of keyed state in the store. For a small file that shares its object with others, see [`pack`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateFile {
    /// Path relative to the job's root in the store.
    pub path: String,
    /// The local name under which the state file is restored (RocksDB: `000012.sst`, `CURRENT`, …).
    pub name: String,
    pub bytes: u64,
    pub crc32: u32,
}

impl StateFile {
    /// Whether this is one of RocksDB's sorted files, which later checkpoints reuse and which are never written to.
    /// A packed file does not count, because it has no object of its own to reuse or link.
    pub fn is_sst(&self) -> bool {
        self.name.ends_with(".sst") && !self.is_packed()
    }
}

/// Paths relative to a job's root (`<state-dir>/jobs/<job>/`, or the same in an object store).
pub mod path {
    use super::*;

    /// The path of a checkpoint's manifest, `chk/<epoch, 20 digits>/manifest`. The padding makes listings sort by epoch.
    pub fn manifest(epoch: Epoch) -> String {
        format!("chk/{:020}/manifest", epoch.0)
    }

    /// The epoch of a manifest's path; None for any other path.
    pub fn manifest_epoch(path: &str) -> Option<Epoch> {
        let digits = path.strip_prefix("chk/")?.strip_suffix("/manifest")?;
        (digits.len() == 20).then(|| digits.parse().ok().map(Epoch)).flatten()
    }

    /// The path of a state file in the checkpoint store,
    /// `shared/<operator>/<subtask>/<db_uid>/<incarnation>-<epoch>-<name>`. `db_uid` is new
    /// each time a local state store is opened, because two databases restored from one checkpoint continue with the
    /// same file numbers.
    pub fn state_file(
        operator: OperatorId,
        subtask: u32,
        db_uid: &str,
        incarnation: Incarnation,
        epoch: Epoch,
        name: &str,
    ) -> String {
        format!("shared/{operator}/{subtask}/{db_uid}/{}-{}-{name}", incarnation.0, epoch.0)
    }

    /// Parses a state file's path into the execution attempt (incarnation) and checkpoint epoch that created it. `None`
    /// for any other path.
    pub fn state_file_origin(path: &str) -> Option<(Incarnation, Epoch)> {
        let mut parts = path.strip_prefix("shared/")?.splitn(4, '/');
        let name = parts.nth(3)?;
        let mut numbers = name.splitn(3, '-');
        let incarnation = numbers.next()?.parse().ok()?;
        let epoch = numbers.next()?.parse().ok()?;
        numbers.next()?;
        Some((Incarnation(incarnation), Epoch(epoch)))
    }
}

impl Manifest {
    /// Every object that must exist for this manifest to be restored, once: after scaling out, subtasks share objects.
    pub fn files(&self) -> impl Iterator<Item = &StateFile> {
        let subtasks = self.operators.iter().flat_map(|op| &op.subtasks);
        let mut files: Vec<&StateFile> = subtasks.flat_map(|subtask| &subtask.keyed).collect();
        let mut seen = std::collections::HashSet::new();
        files.retain(|file| seen.insert(&file.path));
        files.into_iter()
    }

    /// Encodes the manifest in its stored format.
    pub fn encode(&self) -> Vec<u8> {
        FRAME.seal(&wire::Manifest::from(self))
    }

    /// Decodes a manifest. Rejects anything but the complete output of `encode`.
    pub fn decode(bytes: &[u8]) -> Result<Manifest, Error> {
        let manifest: wire::Manifest = FRAME.open(bytes).map_err(Error::corrupt)?;
        manifest.try_into().map_err(|fault: WireError| Error::corrupt(format!("manifest.{fault}")))
    }
}

const FRAME: MessageFraming = MessageFraming { what: "checkpoint manifest", magic: "EFCK", version: 1 };
