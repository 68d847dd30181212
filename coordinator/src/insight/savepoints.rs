//! Diagnoses the savepoint of a stopped job. It is copied after the job has ended, so the job's state does not show it.

use super::finding::{FindingSeverity, FindingSubject};
use crate::meta::{SavepointRecord, SavepointState};
use ef_proto::wire::generated::control::Finding;

/// `last_error` is set while the copy is being retried. None if the savepoint has completed.
pub fn diagnose_savepoint_of_stop(
    job: FindingSubject<'_>,
    savepoint: &SavepointRecord,
    last_error: Option<&str>,
) -> Option<Finding> {
    let (severity, progress, remedy) = match (savepoint.state, last_error) {
        (SavepointState::Completed | SavepointState::Disposed, _) => return None,
        (SavepointState::InProgress, None) => {
            (FindingSeverity::Notice, "is still being written".into(), "Wait for it before you start a job from it.")
        }
        (SavepointState::InProgress, Some(error)) => (
            FindingSeverity::Critical,
            format!("cannot be written, and is being retried: {error}"),
            "Make the savepoint's directory writable, or free space there. The job's last checkpoint is kept.",
        ),
        (SavepointState::Failed, _) => (
            FindingSeverity::Warning,
            format!("has failed: {}", savepoint.reason),
            "Start the next job from the last checkpoint instead.",
        ),
    };

    let text = format!("The job has stopped, but its savepoint `{}` {progress}.", savepoint.path);
    let commands = ["efctl get savepoints".into(), format!("efctl get checkpoints {} -o wide", job.id)];
    Some(job.build_finding(severity, "savepoint", text, remedy, &commands))
}
