//! Checks the objects that a checkpoint reuses from earlier ones. One that was deleted or damaged would otherwise be
//! noticed only by a restore, when no copy of it is left.
//!
//! The checks take turns, so that their cost per checkpoint does not grow with the state. Contents are read only in a
//! directory: object stores have checksums of their own, and a download could delay the checkpoint by minutes.

use super::upload::{compute_length_and_crc32, run_blocking};
use super::{StagedContent, StagedFile};
use crate::error::{Error, ErrorCode, Result};
use ef_proto::checkpoint::StateFile;
use ef_proto::ids::Epoch;
use ef_store::StoreRoot;

/// The requests to an object store, and the average bytes read from a directory, for each subtask and checkpoint.
const REQUESTS_MAX: u64 = 32;
const READ_BYTES_MAX: u64 = 1 << 20;

/// How thoroughly one checkpoint checks an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReuseCheck {
    Nothing,
    Length,
    Content,
}

/// Chooses a check for each file of a snapshot.
pub(super) fn choose_checks(files: &[StagedFile], is_directory: bool, epoch: Epoch) -> Vec<ReuseCheck> {
    let mut reused_count = 0u64;
    let mut reused_bytes = 0;
    for file in files {
        if let StagedContent::Reused(object, _) = &file.content {
            reused_count += 1;
            reused_bytes += object.bytes;
        }
    }

    let (period, when_due, otherwise) = if is_directory {
        (reused_bytes.div_ceil(READ_BYTES_MAX), ReuseCheck::Content, ReuseCheck::Length)
    } else {
        (reused_count.div_ceil(REQUESTS_MAX), ReuseCheck::Length, ReuseCheck::Nothing)
    };
    (epoch.0..)
        .take(files.len())
        .map(|turn| if turn.is_multiple_of(period.max(1)) { when_due } else { otherwise })
        .collect()
}

/// Returns why the object cannot be reused. A store that does not answer is no such reason.
pub(super) async fn find_damage(root: &StoreRoot, object: &StateFile, check: ReuseCheck) -> Option<Error> {
    if check == ReuseCheck::Nothing {
        return None;
    }
    if let Err(error) = ef_store::fetch_range(root, object, 0..0).await {
        return matches!(error.code, ErrorCode::NotFound | ErrorCode::Corrupt).then_some(error);
    }

    let path = root.local.as_ref().filter(|_| check == ReuseCheck::Content)?.join(&object.path);
    let (_, crc32) = run_blocking(move || compute_length_and_crc32(&path)).await.ok()?;
    (crc32 != object.crc32).then(|| Error::corrupt(format!("state file `{}` is damaged", root.show(&object.path))))
}

/// Fails if the copy that was uploaded in the place of a damaged object is damaged too. A directory store holds hard
/// links, so the two can be the same file.
pub(super) fn check_replacement(damaged: &StateFile, replacement: &StateFile, damage: &Error) -> Result<()> {
    if damaged.is_packed() || (damaged.bytes, damaged.crc32) == (replacement.bytes, replacement.crc32) {
        tracing::warn!("{damage}; it was written again. Only EdgeFlow may change files under --state-dir");
        return Ok(());
    }
    Err(add_way_back(Error::corrupt(format!("{damage}, and so is the worker's copy of it"))))
}

/// Adds to an error how a job with a damaged checkpoint can run again.
pub(super) fn add_way_back(error: Error) -> Error {
    error.with_message(format!(
        "{error}. Copy the file from a backup, or start the job with --from-savepoint from a savepoint or an older \
         checkpoint (`efctl get checkpoints JOB -o wide`), or without its state: with --fresh, or by cancelling and \
         submitting it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_object_is_checked_in_turn_at_a_bounded_cost() {
        let object = StateFile { path: "p".into(), name: "n".into(), bytes: READ_BYTES_MAX / 10, crc32: 0 };
        let content = || StagedContent::Reused(object.clone(), Box::new(StagedContent::Bytes("".into())));
        let files: Vec<_> = (0..100).map(|_| StagedFile { name: "n".into(), content: content() }).collect();

        for (is_directory, check, period) in [(false, ReuseCheck::Length, 4), (true, ReuseCheck::Content, 10)] {
            let turns: Vec<_> =
                (7..7 + period).map(|epoch| choose_checks(&files, is_directory, Epoch(epoch))).collect();
            assert!((0..files.len()).all(|file| turns.iter().filter(|checks| checks[file] == check).count() == 1));
            assert_eq!(turns[0].iter().filter(|chosen| **chosen == check).count() as u64, 100 / period);
        }
    }
}
