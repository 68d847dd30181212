//! Delays the response to a revocation until the copy of the metadata in the state store has it, so that no restore from
//! that copy makes the credential valid again.

use crate::group_summary::GroupSummary;
use crate::leader::LeaderHandle;
use ef_proto::error::{Error, ErrorCode};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const COPY_TIMEOUT: Duration = Duration::from_secs(15);
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the copy has all changes so far. `handle` is this process's, because a caller may have revoked itself.
pub async fn await_copy(handle: &LeaderHandle, group: &watch::Receiver<GroupSummary>) -> Result<(), Error> {
    let revocation = handle.get_audit_head().await?.index;
    let is_missing = || group.borrow().copied_audit_index.is_some_and(|copied| copied < revocation);
    let copied = async {
        while is_missing() {
            sleep(COPY_POLL_INTERVAL).await;
        }
    };

    timeout(COPY_TIMEOUT, copied).await.map_err(|_| {
        let cause = group.borrow().copy_failure.clone().unwrap_or_else(|| "the store is slow".into());
        let message = format!(
            "the revocation is in force, but has not reached the copy of the metadata in the state store, so --restore \
             would undo it until then: {cause}"
        );
        Error::new(ErrorCode::Conflict, message)
    })
}
