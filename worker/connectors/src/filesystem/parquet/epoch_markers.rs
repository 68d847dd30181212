//! Records the newest epoch that a Parquet sink has published, for the rule in `filesystem/rewind.rs`.
//!
//! Each subtask has an empty file `.staging/epoch-<lineage>-<subtask>-<epoch>`. The next is written before it is deleted.

use super::staging::STAGING;
use super::store::FileStore;
use crate::SubtaskContext;
use crate::error::Result;
use crate::filesystem::rewind::check_rewind;

/// The markers that one subtask maintains.
pub struct EpochMarkers {
    pub lineage: u64,
    subtask: u32,
    /// The subtask and epoch of each.
    written: Vec<(u32, u64)>,
}

/// The checkpoint that a sink starts from.
pub struct RestoredLineage {
    pub lineage: u64,
    pub epoch: u64,
    pub allows_rewind: bool,
}

impl EpochMarkers {
    /// `own_lineage` is used by a sink that starts from scratch, or rewinds.
    pub fn open(
        store: &FileStore,
        path: &str,
        own_lineage: u64,
        restored: Option<&RestoredLineage>,
        place: &SubtaskContext,
    ) -> Result<EpochMarkers> {
        let found: Vec<[u64; 3]> = store.list(STAGING)?.iter().filter_map(|file| parse_name(&file.name)).collect();

        let mut lineage = own_lineage;
        if let Some(restored) = restored {
            let published = found.iter().filter(|[of, ..]| *of == restored.lineage).map(|[.., epoch]| *epoch).max();
            if !check_rewind(path, restored.epoch, published, restored.allows_rewind)? {
                lineage = restored.lineage;
            }
        }

        let mut markers = EpochMarkers { lineage, subtask: place.index, written: Vec::new() };
        for [of, subtask, epoch] in found {
            if of == lineage && subtask as u32 % place.parallelism.max(1) == place.index {
                markers.written.push((subtask as u32, epoch));
            }
        }

        let restored_epoch = restored.map(|restored| restored.epoch);
        if markers.written.iter().any(|(_, epoch)| Some(*epoch) > restored_epoch) {
            markers.record(store, restored_epoch)?;
        }
        Ok(markers)
    }

    /// Makes `epoch` the newest that this subtask has published. None: it has published nothing.
    fn record(&mut self, store: &FileStore, epoch: Option<u64>) -> Result<()> {
        let marker = epoch.map(|epoch| (self.subtask, epoch));
        if let Some(marker) = marker {
            store.touch(&self.format_name(marker))?;
        }

        for old in std::mem::replace(&mut self.written, Vec::from_iter(marker)) {
            if Some(old) != marker {
                store.delete(&self.format_name(old))?;
            }
        }
        Ok(())
    }

    /// Records that files of `epoch` are being published, if there are any.
    pub fn advance(&mut self, store: &FileStore, epoch: Option<u64>) -> Result<()> {
        let newest = self.written.iter().map(|(_, epoch)| *epoch).max();
        if epoch > newest { self.record(store, epoch) } else { Ok(()) }
    }

    fn format_name(&self, (subtask, epoch): (u32, u64)) -> String {
        format!("{STAGING}/epoch-{}-{subtask}-{epoch}", self.lineage)
    }
}

fn parse_name(name: &str) -> Option<[u64; 3]> {
    let numbers = name.rsplit_once("/epoch-")?.1.split('-').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}
