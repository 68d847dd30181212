//! Keeps a file or Parquet sink from writing rows again when its job starts from an older checkpoint.
//!
//! A *lineage* names a sink across all jobs that continue each other: it is the digest of the first one, and is passed on in
//! their state. Those jobs also continue each other's epochs. The output directory records the newest epoch that the lineage
//! has published, so a restore from an earlier one is a rewind. A sink that may rewind starts a lineage of its own, because
//! the job that it has branched off may still be running.

use super::options::ALLOW_REWIND;
use crate::error::{Error, Result};
use ef_proto::error::ErrorCode;

/// Returns whether the sink rewinds, or refuses that.
pub(super) fn check_rewind(path: &str, restored: u64, published: Option<u64>, is_allowed: bool) -> Result<bool> {
    let Some(published) = published.filter(|published| *published > restored) else { return Ok(false) };
    if is_allowed {
        return Ok(true);
    }

    let message = format!(
        "the job starts from the checkpoint of epoch {restored}, but its rows up to epoch {published} are in `{path}` \
         already and would be written again: start from a newer checkpoint, or set '{}' to 'true'",
        ALLOW_REWIND.name
    );
    Err(Error::new(ErrorCode::Conflict, message))
}
