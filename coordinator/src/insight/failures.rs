//! A job's failures and their causes, parsed from its events, which are in the replicated log and so survive a leader change.

use ef_proto::wire::generated::control::{Failure, JobEvent};

/// Lists the failures, newest first. Consecutive identical failures are merged into one entry.
pub fn failures(events: impl Iterator<Item = JobEvent>) -> Vec<Failure> {
    let mut failures: Vec<Failure> = Vec::new();
    for JobEvent { at_ms, kind, message, .. } in events {
        let (text, is_final) = match kind.as_str() {
            "FAILURE" => (message.rsplit_once("; restarts in ").map_or(&*message, |(cause, _)| cause), false),
            "STATE" if message.starts_with("FAILED: ") => (&message["FAILED: ".len()..], true),
            "DEPLOY" => {
                let epoch = message.rsplit_once("from checkpoint ").and_then(|(_, epoch)| epoch.parse().ok());
                let open = failures.iter_mut().rev().take_while(|failure| failure.restored_epoch.is_none());
                open.for_each(|failure| failure.restored_epoch = Some(epoch.unwrap_or(0)));
                continue;
            }
            _ => continue,
        };
        let mut failure = Failure { at_ms, first_at_ms: at_ms, times: 1, is_final, ..parsed(text) };
        if let Some(same) = failures.pop_if(|last| last.message == failure.message) {
            (failure.first_at_ms, failure.times) = (same.first_at_ms, same.times + 1);
        }
        failures.push(failure);
    }
    failures.reverse();
    failures
}

/// Parses a failure message of the form ``[OPERATOR ]on worker `ID`: [in OPERATOR: ]effect: …: root cause``, or one
/// that names a worker in another way.
fn parsed(text: &str) -> Failure {
    let worker = text.split_once("worker `").and_then(|(_, rest)| rest.split_once('`')).map_or("", |(id, _)| id);
    let (operator, rest) = text.split_once(&format!("on worker `{worker}`: ")).unwrap_or(("", text));
    let mut causes = parts(rest);
    let inside = causes.first().and_then(|first| first.strip_prefix("in ")).filter(|name| name.ends_with(')'));
    let operator = inside.unwrap_or(operator.trim_end()).to_string();
    causes.drain(..usize::from(inside.is_some()));
    let causes = causes.into_iter().map(String::from).collect();
    Failure { worker: worker.into(), operator, message: text.into(), causes, ..Failure::default() }
}

/// Splits at each `: ` outside of quotes and brackets, which may contain a row or a name.
fn parts(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut depth, mut quote) = (Vec::new(), 0, 0u32, None);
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
