//! The structured form of a job's failure: its kind, and the worker and operator that reported it. Diagnostics and the list of
//! failures are derived from these fields, so the wording of a message can change freely.
//!
//! Workers, logs and snapshots of release 0.1.0 have only the message. [`FailureDetail::from_legacy_message`] is the one place
//! that searches it.

use ef_proto::error::ErrorKind;
use serde::{Deserialize, Serialize};

/// The structured details of a job's failure: its kind, and the worker and operator that reported it. They are stored
/// in the coordinator's log beside the failure's message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureDetail {
    pub kind: ErrorKind,
    /// The worker that reported the failure. Empty if no worker is involved.
    pub worker: String,
    /// The operator's name. Empty if no operator is involved.
    pub operator: String,
    /// The error message, without the prefix that names the worker and the operator.
    pub error: String,
    /// Whether a source's input does not exist. It only selects advice, so an older coordinator may drop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_input_missing: bool,
}

/// Why a job restarts or has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFailure {
    pub message: String,
    pub detail: FailureDetail,
}

impl JobFailure {
    pub fn new(kind: ErrorKind, message: String) -> JobFailure {
        let detail = FailureDetail {
            kind,
            worker: String::new(),
            operator: String::new(),
            error: message.clone(),
            is_input_missing: false,
        };
        JobFailure { message, detail }
    }

    pub fn worker_lost(worker: &impl ToString, message: String) -> JobFailure {
        let mut failure = JobFailure::new(ErrorKind::WorkerLost, message);
        failure.detail.worker = worker.to_string();
        failure
    }

    /// Builds a failure from an entry of the coordinator's log. Entries of release 0.1.0 have no `detail`.
    pub fn from_log(message: String, detail: Option<FailureDetail>) -> JobFailure {
        let detail = detail.unwrap_or_else(|| FailureDetail::from_legacy_message(&message));
        JobFailure { message, detail }
    }
}

impl FailureDetail {
    /// Extracts worker, operator and error from a failure message that release 0.1.0 stored as plain text, usually of
    /// the form ``[OPERATOR ]on worker `ID`: [in OPERATOR: ]error``.
    pub fn from_legacy_message(message: &str) -> FailureDetail {
        let worker = message.split_once("worker `").and_then(|(_, rest)| rest.split_once('`')).map_or("", |(id, _)| id);
        let (outer, rest) = message.split_once(&format!("on worker `{worker}`: ")).unwrap_or(("", message));
        let inner = rest.strip_prefix("in ").and_then(|rest| Some(rest.split_at(rest.find("): ")? + 1)));
        let (operator, error) = inner.map_or((outer.trim_end(), rest), |(name, error)| (name, &error[": ".len()..]));
        let is_of_store = error.contains("checkpoint") || error.contains("state file");

        let kind = match () {
            _ if error.contains("No space left on device") => ErrorKind::DiskFull,
            _ if operator.starts_with("Source(") => ErrorKind::Input,
            _ if is_of_store && error.contains("Connection refused") => ErrorKind::StateStoreUnreachable,
            _ if is_of_store => ErrorKind::StateStore,
            _ if !worker.is_empty() && (error.contains("is lost") || error.contains("restarted")) => {
                ErrorKind::WorkerLost
            }
            _ => ErrorKind::Other,
        };
        FailureDetail {
            kind,
            worker: worker.into(),
            operator: operator.into(),
            error: error.into(),
            is_input_missing: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_the_first_release_are_classified() {
        for (message, kind, worker, operator) in [
            ("worker `w2` is lost: no heartbeat for 10000 ms", ErrorKind::WorkerLost, "w2", ""),
            ("on worker `w1`: in Source(a: b): checkpoint-gate/in.json line 2", ErrorKind::Input, "w1", "Source(a: b)"),
            ("Calc on worker `w1`: state file `a` does not exist", ErrorKind::StateStore, "w1", "Calc"),
            ("checkpoint 3 cannot be read: Connection refused", ErrorKind::StateStoreUnreachable, "", ""),
            ("in Sink(out): No space left on device (os error 28)", ErrorKind::DiskFull, "", "Sink(out)"),
            ("division by zero", ErrorKind::Other, "", ""),
        ] {
            let detail = FailureDetail::from_legacy_message(message);
            assert_eq!((detail.kind, &*detail.worker, &*detail.operator), (kind, worker, operator), "{message}");
        }
    }
}
