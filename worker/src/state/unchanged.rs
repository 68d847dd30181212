//! Lets a snapshot that is written in full reuse the objects of the previous one, for the files that have not changed.
//!
//! An *object* is a file's uploaded copy in the checkpoint store. Files are matched by their position in the snapshot.
//! To save CPU time, a file is hashed only once its length repeats. So of three equal snapshots, the first records the
//! length, the second the hash, and the third reuses the object.

use super::{StagedContent, StagedFile};
use ef_proto::checkpoint::StateFile;
use ef_proto::keys::hash_bytes;

/// The files of the previous snapshot. Only these can be reused, and only if its checkpoint has completed: the objects
/// of any other may be deleted.
#[derive(Default)]
pub struct UnchangedFiles {
    /// The snapshot's number. Notifications about other snapshots are ignored.
    sequence: u64,
    digests: Vec<FileDigest>,
    objects: Vec<StateFile>,
    /// Whether the snapshot's checkpoint has completed.
    is_confirmed: bool,
}

#[derive(Clone, Copy, PartialEq)]
struct FileDigest {
    length: usize,
    /// None unless the file had the same length in the snapshot before. State that grows is never hashed.
    hash: Option<u64>,
}

impl UnchangedFiles {
    /// Replaces the content of each unchanged file of snapshot `sequence` by its object.
    pub fn reuse_unchanged_files(&mut self, sequence: u64, files: &mut [StagedFile]) {
        let previous = std::mem::replace(self, UnchangedFiles { sequence, ..UnchangedFiles::default() });
        for (index, file) in files.iter_mut().enumerate() {
            // Only snapshots that are held in memory can be compared.
            let StagedContent::Bytes(bytes) = &file.content else { return };
            let previous_digest = previous.digests.get(index);
            let has_same_length = previous_digest.is_some_and(|digest| digest.length == bytes.len());
            let hash = if has_same_length { Some(hash_bytes(bytes)) } else { None };
            let digest = FileDigest { length: bytes.len(), hash };
            self.digests.push(digest);

            if let Some(object) = previous.objects.get(index)
                && previous.is_confirmed
                && previous_digest == Some(&digest)
                && object.crc32 == crc32fast::hash(bytes)
            {
                file.content = StagedContent::Bytes(bytes.clone()).or_reuse(Some(object.clone()));
            }
        }
    }

    pub fn record_upload(&mut self, sequence: u64, objects: Vec<StateFile>) {
        if sequence == self.sequence {
            self.objects = objects;
        }
    }

    pub fn confirm_snapshot(&mut self, sequence: u64) {
        self.is_confirmed |= sequence == self.sequence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_files_of_a_completed_checkpoint_are_reused() {
        let mut unchanged = UnchangedFiles::default();
        let snapshots = [("a", true), ("a", true), ("a", false), ("a", true), ("a", true), ("b", true), ("b", true)];
        let reused = (1..).zip(snapshots).map(|(sequence, (content, completes))| {
            let mut files = [StagedFile { name: "0".into(), content: StagedContent::Bytes(content.into()) }];
            unchanged.reuse_unchanged_files(sequence, &mut files);

            let crc32 = crc32fast::hash(content.as_bytes());
            unchanged.record_upload(sequence, vec![StateFile { path: "p".into(), name: "0".into(), bytes: 1, crc32 }]);
            unchanged.confirm_snapshot(if completes { sequence } else { sequence - 1 });
            matches!(files[0].content, StagedContent::Reused(..))
        });
        assert!(reused.eq([false, false, true, false, true, false, true]));
    }
}
