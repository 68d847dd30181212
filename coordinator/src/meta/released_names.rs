//! Released names of methods, which applications reach through the `LeaderHandle` of `ef_client`.

use super::access::{AccessState, TokenRecord};
use super::group::{CoordinatorGroup, CoordinatorRole, GroupChange};
use super::*;
use crate::failure::JobFailure;
use ef_proto::checkpoint::Manifest;
use ef_proto::wire::generated::control::SiteRevision;

impl TokenRecord {
    #[deprecated(note = "renamed to `check_token_is_usable`")]
    pub fn check(&self, hash: &str, now_ms: u64) -> Result<(), Error> {
        self.check_token_is_usable(hash, now_ms)
    }
}

impl PendingJobChange {
    #[deprecated(note = "renamed to `pending_sql_revision`")]
    pub fn text(&self) -> Option<&JobRevision> {
        self.pending_sql_revision()
    }
}

impl JobRecord {
    #[deprecated(note = "renamed to `add_pending_change`")]
    pub fn pend(&mut self, at_ms: u64, more: PendingJobChange) {
        self.add_pending_change(at_ms, more)
    }

    #[deprecated(note = "renamed to `apply_pending_change`")]
    pub fn proceed(&mut self, at_ms: u64, epoch: Epoch) {
        self.apply_pending_change(at_ms, epoch)
    }

    #[deprecated(note = "renamed to `confirm_new_revision`")]
    pub fn confirm(&mut self, at_ms: u64, epoch: Epoch) {
        self.confirm_new_revision(at_ms, epoch)
    }

    #[deprecated(note = "renamed to `current_sql_revision`")]
    pub fn text(&self) -> JobRevision {
        self.current_sql_revision()
    }

    #[deprecated(note = "renamed to `latest_checkpoint`")]
    pub fn newest(&self) -> Option<&CheckpointRecord> {
        self.latest_checkpoint()
    }

    #[deprecated(note = "renamed to `append_event`")]
    pub fn event(&mut self, at_ms: u64, kind: &str, message: impl Into<String>) {
        self.append_event(at_ms, kind, message)
    }

    #[deprecated(note = "renamed to `sql_revision_for_sites`")]
    pub fn settled(&self) -> JobRevision {
        self.sql_revision_for_sites()
    }

    #[deprecated(note = "renamed to `revision_and_split_for_sites`")]
    pub fn offered(&self) -> Option<(u32, &TierSplit)> {
        self.revision_and_split_for_sites()
    }

    #[deprecated(note = "renamed to `build_site_job_list_entry`")]
    pub fn told(&self) -> Option<SiteRevision> {
        self.build_site_job_list_entry()
    }

    #[deprecated(note = "renamed to `job_id_at_parent`")]
    pub fn above(&self) -> Option<&JobId> {
        self.job_id_at_parent()
    }

    #[deprecated(note = "renamed to `is_paused_for_parent`")]
    pub fn is_held(&self) -> bool {
        self.is_paused_for_parent()
    }
}

impl PlanBasis {
    #[deprecated(note = "renamed to `from_job`")]
    pub fn of(job: &JobRecord) -> PlanBasis {
        Self::from_job(job)
    }
}

impl MetaCommand {
    #[deprecated(note = "renamed to `for_job_failure`")]
    pub fn failure(job: &JobId, at_ms: u64, state: JobState, failure: JobFailure) -> MetaCommand {
        Self::for_job_failure(job, at_ms, state, failure)
    }
}

impl CoordinatorGroup {
    #[deprecated(note = "renamed to `list_node_ids_with_role`")]
    pub fn nodes(&self, role: CoordinatorRole) -> BTreeSet<u64> {
        self.list_node_ids_with_role(role)
    }

    #[deprecated(note = "renamed to `check_group_change`")]
    pub fn check(&self, change: &GroupChange, access: &AccessState) -> Result<(), Error> {
        self.check_group_change(change, access)
    }
}

impl CheckpointRecord {
    #[deprecated(note = "renamed to `from_restored_manifest`")]
    pub fn restored(manifest: &Manifest, now: u64) -> CheckpointRecord {
        Self::from_restored_manifest(manifest, now)
    }
}

impl TierSplit {
    #[deprecated(note = "renamed to `involves_site`")]
    pub fn concerns(&self, name: &str, site: &SiteRecord) -> bool {
        self.involves_site(name, site)
    }

    #[deprecated(note = "renamed to `explain_undeliverable_rows`")]
    pub fn stranded(&self, name: &str, site: &SiteRecord, here: Tier) -> Option<String> {
        self.explain_undeliverable_rows(name, site, here)
    }
}
