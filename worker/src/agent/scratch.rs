//! A separate work directory for each run of a job, so that a run that is slow to stop does not conflict with the next.

use crate::state::tempdir;
use ef_proto::ids::DeploymentId;
use std::path::Path;

/// The maximum number of characters of a job's name that are used in the directory name.
const NAME_CHARS_MAX: usize = 80;

/// Returns the work directory of one run of a job, `<work_dir>/<job>-<region>-<incarnation>`. It is created on first
/// write and removed when the value is dropped.
pub(super) fn deployment_scratch_dir(work_dir: &Path, id: &DeploymentId) -> tempdir::OwnedTempDir {
    tempdir::OwnedTempDir::new(work_dir.join(deployment_directory_name(id)))
}

fn deployment_directory_name(id: &DeploymentId) -> String {
    format!("{}-{}-{}", job_directory_name(&id.job.0), id.region, id.incarnation)
}

/// Converts a job's id to a safe path component.
pub(super) fn job_directory_name(job: &str) -> String {
    let sanitized: String = job
        .chars()
        .take(NAME_CHARS_MAX)
        .map(|c| if c.is_ascii_alphanumeric() || c == '_' || c == '-' { c } else { '_' })
        .collect();
    if sanitized == job {
        return sanitized;
    }

    // Append a hash, so that different ids stay different after sanitizing.
    format!("{sanitized}-{:08x}", crc32fast::hash(job.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::ids::{Incarnation, JobId};

    fn named(job: &str) -> String {
        deployment_directory_name(&DeploymentId { job: JobId(job.into()), region: 2, incarnation: Incarnation(7) })
    }

    #[test]
    fn directory_is_unique_and_inside_the_work_directory() {
        assert_eq!(named("6f1a-22"), "6f1a-22-2-7");
        for job in ["../x", "a/b", "/etc", "..", "", &"long".repeat(100)] {
            let name = named(job);
            assert!(!name.contains('/') && !name.contains('.') && name.len() < 120, "{name}");
        }
        assert_ne!(named("a/b"), named("a_b"));
        assert_ne!(named("a/b"), named("a.b"));
    }
}
