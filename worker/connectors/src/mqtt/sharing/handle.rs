//! A running job's membership in a shared session, and what becomes of it when the job stops or ends.

use super::member_directory::{MemberDirectory, Membership};
use super::session::{RunningMember, SharedSession};
use crate::SubtaskContext;
use crate::error::Result;
use crate::mqtt::ingest::SharedClock;
use crate::sync::lock;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Keeps a shared session connected, and receives its messages.
pub struct MemberHandle {
    pub session: Arc<SharedSession>,
    pub member: Arc<RunningMember>,
    /// The membership and the read position at the start of the job.
    pub membership: Membership,
    pub position: u64,
    pub directory: PathBuf,
    is_last_run: Arc<AtomicBool>,
}

impl MemberHandle {
    pub(super) fn attach(
        session: Arc<SharedSession>,
        mut directory: MemberDirectory,
        position: u64,
        context: &SubtaskContext,
        clock: &SharedClock,
    ) -> Result<Box<MemberHandle>> {
        let floor = session.pin_records(&directory, position)?;
        if directory.membership.standby_from.is_some() {
            directory.update_membership(|membership| membership.standby_from = None)?;
            session.delete_standby(&directory.membership);
        }

        tracing::info!(job = context.job, "table \"{}\" shares the session of {}", context.table, session.name);
        Ok(Box::new(MemberHandle {
            membership: directory.membership.clone(),
            position,
            directory: directory.path.clone(),
            member: session.attach_member(directory, floor, context, clock),
            session,
            is_last_run: context.is_last_run.clone(),
        }))
    }

    /// Ends the member's input at a record from which its standby session has all messages. Blocks for a few round trips.
    pub fn prepare_stop(&self) {
        let mut directory = lock(&self.member.directory);
        let Some(directory) = &mut *directory else { return };

        // Once its input has ended, the member would miss the messages before a new standby session.
        let is_receiving = !self.member.state.settled.get() && self.member.state.failure().is_none();
        if is_receiving && let Err(error) = self.session.ensure_standby(directory, Some(&self.member)) {
            tracing::warn!("a savepoint of this job can be restored only on this worker: {error}");
        }

        self.session.stop_delivery(&self.member);
        self.member.state.settled.set(true);
    }

    pub fn has_standby(&self) -> bool {
        lock(&self.member.directory).as_ref().is_some_and(|directory| directory.membership.standby_from.is_some())
    }
}

impl Drop for MemberHandle {
    fn drop(&mut self) {
        let Some(mut directory) = lock(&self.member.directory).take() else { return };
        let end = self.session.stop_delivery(&self.member);
        let is_last_run = self.is_last_run.load(Ordering::Acquire);
        self.session.detach_member(self.membership.log);
        self.session.is_abandoned.set(is_last_run);
        if !is_last_run {
            return;
        }

        // The job has no savepoint, so its own log needs no records.
        directory.membership.start = end;
        match self.session.hand_over_records(&mut directory, end, end) {
            Ok(()) => self.session.remove_pin(self.membership.log),
            Err(error) => tracing::warn!("{}: the log keeps the messages of an ended job: {error}", self.session.name),
        }
        if directory.membership.standby_from.is_some() {
            self.session.delete_standby(&directory.membership);
        }
    }
}
