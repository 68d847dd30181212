//! A running job's membership in a shared session.

use super::member_directory::list_log_files;
use super::session::{RunningMember, SharedSession};
use crate::error::Result;
use crate::journal::JournalDirectory;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Keeps a shared session connected, and receives its messages.
pub struct MemberHandle {
    pub session: Arc<SharedSession>,
    pub member: Arc<RunningMember>,
    pub id: u64,
    /// The read position at the start of the job.
    pub position: u64,
    pub directory: PathBuf,
    pub(super) directory_lock: Option<JournalDirectory>,
    pub(super) is_last_run: Arc<AtomicBool>,
}

impl MemberHandle {
    pub fn find_oldest_record(&self) -> Result<u64> {
        Ok(list_log_files(&self.session.directory.path)?.first().map_or(0, |(first, _)| *first))
    }
}

impl Drop for MemberHandle {
    fn drop(&mut self) {
        // A job that is stopped without a savepoint can still resume from its last checkpoint.
        let is_cancelled = self.is_last_run.load(Ordering::Acquire) && !self.member.state.paused.get();
        self.session.stop_delivery(&self.member);
        self.session.detach_member(self.id, is_cancelled);
        self.directory_lock = None;
    }
}
