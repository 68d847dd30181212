//! Detects commands that were valid when they were proposed, but have no effect because an earlier entry of the
//! replicated log conflicts with them. Their callers get an error instead of the prepared response.
//!
//! For example, two requests submit the same job at once. Both pass validation, but only the first one in the log
//! creates the job. A standalone binary (`CLUSTER` is false) leaves out the checks that only a cluster needs.

use crate::meta::access::AccessChange;
use crate::meta::{ClusterMetadata, MetaCommand, SubmittedJob};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;

/// Must be called before `command` is applied to `meta`.
pub fn check_for_conflict(command: &MetaCommand, meta: &ClusterMetadata) -> Result<(), Error> {
    match command {
        MetaCommand::Access(change) => match &**change {
            AccessChange::Enrol(member) => meta.access.check_enrol(member),
            _ => Ok(()),
        },
        MetaCommand::Group(change) if CLUSTER => meta.group.check_group_change(change, &meta.access),
        MetaCommand::Fleet(change) if CLUSTER => meta.fleet.as_deref().unwrap_or(&Default::default()).check(change),
        MetaCommand::Submit(submitted) => check_for_concurrent_submission(submitted, meta),
        _ => Ok(()),
    }
}

fn check_for_concurrent_submission(submitted: &SubmittedJob, meta: &ClusterMetadata) -> Result<(), Error> {
    // `owned` is set for a job that `efctl apply` or the Kubernetes operator manages by its name.
    if CLUSTER && submitted.owned.as_ref().is_some_and(|owned| meta.is_overtaken(&submitted.name, owned)) {
        let message = format!("another job named `{}` has been submitted meanwhile", submitted.name);
        return Err(Error::new(ErrorCode::Conflict, message));
    }

    if is_inherited_site_state_gone(submitted, meta) {
        let message = "another job has started from this savepoint meanwhile, or it was disposed of";
        return Err(Error::new(ErrorCode::Conflict, message));
    }

    if let Some(existing) = meta.jobs.get(&submitted.job)
        && !existing.state.has_ended()
    {
        let message = format!("job `{}` has been submitted by another request meanwhile", existing.id);
        return Err(Error::new(ErrorCode::Conflict, message));
    }
    Ok(())
}

/// Whether the job continues an ended one whose state at edge sites is no longer available. Only one successor can
/// have that state.
fn is_inherited_site_state_gone(submitted: &SubmittedJob, meta: &ClusterMetadata) -> bool {
    let Some(tier_split) = &submitted.part else { return false };
    if !tier_split.is_inherited(&submitted.job) {
        return false;
    }

    let predecessor_with_state = meta.held(&tier_split.job);
    predecessor_with_state.is_none()
}
