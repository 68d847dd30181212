//! The id under which Flink's routes and metric names show a job.

use ef_proto::keys::hash_bytes;

/// Derives a Flink job id, which has 32 hexadecimal digits, from our job id.
pub(super) fn job_id(id: &str) -> String {
    format!("{:016x}{:016x}", hash_bytes(id.as_bytes()), hash_bytes(format!("job {id}").as_bytes()))
}
