//! Garbage collection rules: which of a job's objects are no longer needed. Pure functions, evaluated from scratch every time.
//!
//! Nothing is deleted by age or by reference counting: an object may be deleted only if no retained manifest names it
//! and no future checkpoint can. Workers reuse only files of completed checkpoints, so besides its own files a newer
//! epoch can only name files in the latest manifest.
//!
//! Epochs are unique and ascending across all incarnations of a job, which keeps the rules short:
//! - A state file may be deleted iff no retained manifest names it and its epoch (in its path) is at most the last
//!   completed one. Later files belong to an in-flight checkpoint.
//! - A manifest may be deleted iff it is not retained and is older than the last completed one. Later manifests are
//!   about to be recorded.
//! - Once a job has ended, everything that no retained manifest names may be deleted, since no checkpoint will follow.
//!
//! The rules rely on these invariants. A job has at most one checkpoint in flight. A worker learns that epoch n is
//! complete before it is asked to start n + 1, even after reconnecting; so does a task that first learns of n + 1 from
//! another worker's barrier, or it would reuse files of the checkpoint before n. A job restored from another job's
//! savepoint uses only epochs higher than the savepoint's, or its own files could collide with the copied ones.

use ef_proto::checkpoint::{Manifest, path};
use ef_proto::compact::CompactCollect;
use ef_proto::ids::Epoch;
use std::collections::{BTreeSet, HashSet};

#[cfg(test)]
mod tests;

/// The checkpoint manifests and state files that are no longer needed. Manifests are deleted first, so that none ever
/// names a missing file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointGarbage {
    pub manifests: Vec<Epoch>,
    /// Paths relative to the job's root.
    pub files: Vec<String>,
}

/// Finds a job's unneeded checkpoint files. `retained` are the manifests to keep, including the last completed one and
/// those being copied to a savepoint. `objects` are the existing state files, and `on_disk` the existing manifests.
/// `last_completed` is None for a job that has ended.
pub fn sweep(
    retained: &[Manifest],
    objects: Vec<String>,
    on_disk: Vec<Epoch>,
    last_completed: Option<Epoch>,
) -> CheckpointGarbage {
    let epochs: BTreeSet<Epoch> = retained.iter().map(|manifest| manifest.epoch).compact_collect();
    // Without the latest checkpoint's manifest it is unknown which files may be reused, so delete nothing.
    if last_completed.is_some_and(|last| !epochs.contains(&last)) {
        return CheckpointGarbage::default();
    }
    let named = named(retained);
    let past = |epoch: Epoch| last_completed.is_none_or(|last| epoch <= last);
    let old = |object: &String| path::state_file_origin(object).is_some_and(|(_, epoch)| past(epoch));
    CheckpointGarbage {
        manifests: on_disk.into_iter().filter(|epoch| past(*epoch) && !epochs.contains(epoch)).collect(),
        files: objects.into_iter().filter(|object| old(object) && !named.contains(object.as_str())).collect(),
    }
}

fn named(manifests: &[Manifest]) -> HashSet<&str> {
    manifests.iter().flat_map(Manifest::files).map(|file| file.path.as_str()).collect()
}
