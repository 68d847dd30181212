//! The status of a `StreamJob`. No I/O.

use super::kubernetes::Resource;
use crate::apply::{DONE, REFUSED};
use ef_proto::error::Error;
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::{ApplyResult, Job};
use serde_json::{Value, json};

/// A new checkpoint or another wording of a reason alone changes the status at most this often, because etcd stores each change.
const MINOR_CHANGE_MS: i64 = 30_000;
const MESSAGE_CHARS_MAX: usize = 2000;

/// What the operator has learned about a resource in one round.
pub struct ObservedJob<'a> {
    /// The latest result for the resource's current generation.
    pub applied: Option<&'a ApplyResult>,
    pub job: Result<Option<&'a Job>, &'a Error>,
    pub is_suspended: bool,
}

fn timestamp(ms: u64) -> String {
    chrono::DateTime::from_timestamp_millis(ms as i64)
        .unwrap_or_default()
        .to_rfc3339_opts(chrono::SecondsFormat::Secs, true)
}

/// The resource's new status, if it is worth writing.
pub fn updated(resource: &Resource, observed: &ObservedJob<'_>, now: u64) -> Option<Value> {
    let old = &resource.status;
    let generation = resource.metadata.generation;
    let job = observed.job.ok().flatten();
    let applied = match (observed.applied, observed.job) {
        (Some(result), _) if result.outcome == REFUSED => ("False", "Refused", result.message.as_str()),
        (Some(result), _) if result.outcome == DONE => ("True", "Applied", result.message.as_str()),
        (_, Err(error)) => ("Unknown", "CoordinatorUnreachable", error.message.as_str()),
        (result, Ok(_)) => ("False", "Progressing", result.map_or("", |result| &result.message)),
    };

    let state = match job.map(|job| job.status()) {
        _ if observed.job.is_err() => "UNKNOWN",
        None | Some(JobStatus::Finished) if observed.is_suspended && applied.0 == "True" => "SUSPENDED",
        _ => job.map_or("NONE", |job| &job.state),
    };
    let reason = job.map_or("", |job| if job.reason.is_empty() { &job.cause } else { &job.reason });
    let is_as_specified =
        state == "SUSPENDED" || matches!(JobStatus::parse(state), JobStatus::Running | JobStatus::Finished);
    let ready = match observed.job {
        Err(error) => ("Unknown", "CoordinatorUnreachable", error.message.as_str()),
        _ if applied.0 != "True" => ("False", applied.1, applied.2),
        _ if is_as_specified => ("True", "AsSpecified", ""),
        _ => ("False", "NotRunning", reason),
    };

    let cut = |message: &str| message.chars().take(MESSAGE_CHARS_MAX).collect::<String>();
    let condition = |kind: &str, (status, reason, message): (&str, &str, &str)| {
        let same =
            old["conditions"].as_array().into_iter().flatten().find(|it| it["type"] == kind && it["status"] == status);
        let since = same.map_or_else(|| timestamp(now).into(), |same| same["lastTransitionTime"].clone());
        json!({
            "type": kind, "status": status, "reason": reason, "message": cut(message),
            "lastTransitionTime": since, "observedGeneration": generation,
        })
    };

    // In a merge patch, null removes a field.
    let mut status = json!({
        "observedGeneration": generation,
        "state": state,
        "reason": cut(if applied.1 == "Refused" { applied.2.lines().next().unwrap_or_default() } else { reason }),
        "conditions": [condition("Applied", applied), condition("Ready", ready)],
    });

    if observed.job.is_ok() {
        status["jobId"] = json!(job.map(|job| &job.id));
        status["revision"] = json!(job.map(|job| job.revision));
        status["parallelism"] = json!(job.map(|job| job.parallelism));
        status["restarts"] = json!(job.map(|job| job.restarts));
        let checkpointed = job.filter(|job| job.last_checkpoint > 0);
        status["lastCheckpoint"] = json!(checkpointed.map(|job| job.last_checkpoint));
        status["lastCheckpointTime"] = json!(checkpointed.map(|job| timestamp(job.last_checkpoint_at_ms)));
    }

    let written = old["updateTime"].as_str().and_then(|time| chrono::DateTime::parse_from_rfc3339(time).ok());
    let is_recent = written.is_some_and(|written| (now as i64 - written.timestamp_millis()).abs() < MINOR_CHANGE_MS);
    let is_minor = |field: &str| {
        field.starts_with("lastCheckpoint") || (field == "reason" && old[field] != "" && status[field] != "")
    };
    let mut changed = status.as_object()?.iter().filter(|(field, value)| old[field.as_str()] != **value);
    let is_due = changed.any(|(field, _)| !(is_recent && is_minor(field)));
    status["updateTime"] = timestamp(now).into();
    is_due.then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_written_for_changes_but_not_for_each_checkpoint() {
        let (mut resource, done) =
            (Resource::default(), ApplyResult { outcome: DONE.into(), ..ApplyResult::default() });
        let mut write = |state: &str, second: u64| {
            let job = Job { state: state.into(), last_checkpoint: second, ..Job::default() };
            let observed = ObservedJob { applied: Some(&done), job: Ok(Some(&job)), is_suspended: false };
            resource.status = updated(&resource, &observed, second * 1000)?;
            let ready = &resource.status["conditions"][1];
            Some(format!("{} since {}", ready["status"].as_str()?, &ready["lastTransitionTime"].as_str()?[17..19]))
        };
        let written = [write("RUNNING", 1), write("RUNNING", 20), write("RUNNING", 40), write("RESTARTING", 41)];
        assert_eq!(
            written.each_ref().map(Option::as_deref),
            [Some("True since 01"), None, Some("True since 01"), Some("False since 41")]
        );
    }
}
