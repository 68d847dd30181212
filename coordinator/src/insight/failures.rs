//! A job's failures and their causes, parsed from the job's events, which are in the replicated log and so survive a
//! leader change.

use crate::failure::{FailureDetail, JobFailure};
use crate::meta::{EventDetail, JobEventRecord, JobRecord};
use ef_proto::wire::generated::control::Failure;

/// Lists the failures, newest first. Consecutive identical failures are merged into one entry.
pub fn list_failures_from_events<'a>(events: impl IntoIterator<Item = &'a JobEventRecord>) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    for event in events {
        let (JobFailure { message, detail }, is_final) = match event.detail() {
            Some(EventDetail::Failed { failure, is_final }) => (*failure, is_final),
            Some(EventDetail::Deployed { epoch }) => {
                let open = failures.iter_mut().rev().take_while(|failure| failure.restored_epoch.is_none());
                open.for_each(|failure| failure.restored_epoch = Some(epoch));
                continue;
            }
            None => continue,
        };

        let FailureDetail { worker, operator, error, .. } = detail;
        let at_ms = event.at_ms;
        let causes = parts(&error).into_iter().map(String::from).collect();
        let mut failure = Failure {
            at_ms,
            first_at_ms: at_ms,
            times: 1,
            worker,
            operator,
            message,
            causes,
            restored_epoch: None,
            is_final,
        };

        if let Some(same) = failures.pop_if(|last| last.message == failure.message) {
            (failure.first_at_ms, failure.times) = (same.first_at_ms, same.times + 1);
        }
        failures.push(failure);
    }

    failures.reverse();
    failures
}

/// Whether the job's latest failure is that of a source whose input does not exist.
pub fn is_input_missing(job: &JobRecord) -> bool {
    let latest = job.events.iter().rev().find_map(|event| match event.detail()? {
        EventDetail::Failed { failure, .. } => Some(failure),
        EventDetail::Deployed { .. } => None,
    });
    latest.is_some_and(|failure| failure.detail.is_input_missing)
}

/// Splits an error message into its chain of causes at each `: `, except inside quotes and brackets, which may contain
/// a row or a name.
fn parts(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut depth = 0u32;
    let mut quote = None;

    for (at, c) in text.char_indices() {
        match (quote, c) {
            (Some(open), _) => quote = (c != open).then_some(open),
            (None, '`' | '"') => quote = Some(c),
            (None, '(' | '{' | '[') => depth += 1,
            (None, ')' | '}' | ']') => depth = depth.saturating_sub(1),
            (None, ':') if depth == 0 && text[at..].starts_with(": ") => {
                parts.push(&text[start..at]);
                start = at + 2;
            }
            (None, _) => {}
        }
    }

    parts.push(&text[start..]);
    parts
}
