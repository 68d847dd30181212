//! How the Parquet sink publishes each file exactly once, on a disk or in an object store.
//!
//! A file is durable in the hidden folder `.staging` before a checkpoint lists it. It gets its final name only after that
//! checkpoint has completed, and every restore repeats this step. Consumers may remove published files, so an empty marker
//! file names the last file that a subtask has published: a listed file that is nowhere, and newer than that, is lost.

use super::store::FileStore;
use crate::error::{Error, ErrorContext, Result};
use crate::{SubtaskContext, check_version};
use ef_proto::keys::hash_bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const STAGING: &str = ".staging";
const VERSION: u32 = 1;

/// Identifies a file among all that are ever written to a table. The files of a subtask are ordered by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartId {
    /// A digest of the job and the operator.
    pub sink: u64,
    pub subtask: u32,
    pub incarnation: u64,
    pub counter: u64,
}

impl PartId {
    pub fn first(place: &SubtaskContext) -> PartId {
        // A job whose checkpoints end with its process has no lasting id, so its start time distinguishes its runs.
        let run = if place.is_last() { place.now_ms } else { 0 };
        let sink = hash_bytes(format!("{}/{}/{run}", place.job, place.operator).as_bytes()) >> 16;
        PartId { sink, subtask: place.index, incarnation: place.incarnation, counter: 0 }
    }

    fn stem(self) -> String {
        format!("part-{:012x}-{}-{}-{}", self.sink, self.incarnation, self.subtask, self.counter)
    }

    pub fn staged(self) -> String {
        format!("{STAGING}/{}.inprogress", self.stem())
    }

    fn published(self, folder: &str) -> String {
        format!("{folder}{}.parquet", self.stem())
    }

    fn marker(self) -> String {
        format!("{STAGING}/{}.published", self.stem())
    }

    /// Parses the result of [`PartId::staged`] or [`PartId::marker`].
    fn of(name: &str) -> Option<PartId> {
        let (stem, _) = name.rsplit_once("/part-")?.1.split_once('.')?;
        let [sink, incarnation, subtask, counter] = stem.split('-').collect::<Vec<_>>()[..] else { return None };
        let sink = u64::from_str_radix(sink, 16).ok()?;
        Some(PartId {
            sink,
            subtask: subtask.parse().ok()?,
            incarnation: incarnation.parse().ok()?,
            counter: counter.parse().ok()?,
        })
    }

    fn writer(self) -> (u64, u32) {
        (self.sink, self.subtask)
    }
}

/// A complete file that waits for its checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StagedFile {
    pub id: PartId,
    /// Its partition folders, each with a slash.
    pub folder: String,
    pub epoch: u64,
}

/// The checkpointed state of a subtask.
#[derive(Serialize, Deserialize)]
pub struct StagingState {
    version: u32,
    pub path: String,
    /// See `epoch_markers`. None in checkpoints of older EdgeFlow versions.
    #[serde(default)]
    pub lineage: Option<u64>,
    pub files: Vec<StagedFile>,
}

impl StagingState {
    pub fn new(path: &str, lineage: u64) -> StagingState {
        StagingState { version: VERSION, path: path.into(), lineage: Some(lineage), files: Vec::new() }
    }

    pub fn find_lineage(&self) -> Option<u64> {
        self.lineage.or(self.files.first().map(|file| file.id.sink))
    }

    pub fn encode(&self) -> Result<Vec<u8>> {
        serde_json::to_vec(self).internal(|| "cannot encode the state of a Parquet sink".into())
    }

    pub fn decode(blob: &[u8]) -> Result<StagingState> {
        let state: StagingState =
            serde_json::from_slice(blob).corrupt(|| "cannot decode the state of a Parquet sink".into())?;
        check_version("a Parquet sink", state.version, VERSION).map(|()| state)
    }
}

/// The staging folder of a table.
pub struct StagingArea {
    pub store: FileStore,
    /// The last published file of each sink and subtask.
    markers: BTreeMap<(u64, u32), PartId>,
    /// The files that were in the folder when it was opened.
    found: BTreeSet<PartId>,
}

impl StagingArea {
    pub fn open(store: FileStore) -> Result<StagingArea> {
        let mut markers = BTreeMap::new();
        let mut found = BTreeSet::new();
        for file in store.list(STAGING)? {
            match PartId::of(&file.name) {
                Some(id) if file.name == id.marker() => {
                    let last: &mut PartId = markers.entry(id.writer()).or_insert(id);
                    *last = id.max(*last);
                }
                id => found.extend(id),
            }
        }
        Ok(StagingArea { store, markers, found })
    }

    /// Returns `id`, or a later one if a file in `folder` or in the staging folder has it already. That happens after a restore
    /// from an older copy of the job's state, which repeats the number of a run.
    pub fn find_unused_id(&self, mut id: PartId, folder: &str) -> Result<PartId> {
        // A consumer may have removed the files up to the marker, and remember their names.
        if let Some(last) = self.markers.get(&id.writer()).filter(|last| last.incarnation == id.incarnation) {
            id.counter = id.counter.max(last.counter + 1);
        }

        // Each step may be a request, and the repeated run may have written millions of files.
        let mut stride = 1;
        while self.found.contains(&id) || self.store.exists(&id.published(folder))? {
            id.counter += stride;
            stride *= 2;
        }
        Ok(id)
    }

    /// Publishes files whose checkpoint has completed. Idempotent.
    pub fn publish(&mut self, files: &[StagedFile]) -> Result<()> {
        let mut newest = BTreeMap::new();
        for StagedFile { id, folder, epoch } in files {
            let name = id.published(folder);
            let is_marked = self.markers.get(&id.writer()).is_some_and(|last| last >= id);
            if !self.store.rename(&id.staged(), &name)? && !is_marked && !self.store.exists(&name)? {
                return Err(Error::corrupt(format!(
                    "lost pending file: neither `{}` nor `{}` exists, and the checkpoint of epoch {epoch} needs it",
                    self.store.show(&id.staged()),
                    self.store.show(&name)
                )));
            }
            if !is_marked {
                newest.insert(id.writer(), *id.max(newest.get(&id.writer()).unwrap_or(id)));
            }
        }

        for (writer, id) in newest {
            self.store.touch(&id.marker())?;
            self.markers.insert(writer, id).map(|old| self.store.delete(&old.marker())).transpose()?;
        }
        Ok(())
    }

    /// Deletes the files that earlier runs of this sink have left, after the restored ones were published.
    pub fn clean(&self, current: PartId, is_mine: impl Fn(u32) -> bool) -> Result<()> {
        let is_stale =
            |id: &PartId| id.sink == current.sink && id.incarnation < current.incarnation && is_mine(id.subtask);
        self.found.iter().copied().filter(is_stale).try_for_each(|id| self.store.delete(&id.staged()))
    }
}
