//! Formats tokens, members, coordinators, the audit log and the cluster's certificate authority.

use super::describe::DescriptionBuilder;
use super::human::{self, NOTHING, age, or_nothing, since, timestamp};
use super::table::{Cell, Table, fixed, moving};
use ef_proto::status::CredentialStatus;
use ef_proto::wire::generated::access::{Authority, Caller, Member, Token};
use ef_proto::wire::generated::control::Coordinator;
use serde_json::Value;

/// Builds a table with one row per item, keyed by its first two cells. Unless `wide`, only the first `narrow` columns
/// are shown. The headings are taken from the default item's row.
fn table<T: Default>(items: &[T], narrow: usize, wide: bool, row: impl Fn(&T) -> Vec<Cell>) -> Table {
    let cells = |item: &T| row(item).into_iter().take(if wide { usize::MAX } else { narrow });
    let mut table = Table::new(cells(&T::default()).map(|(column, _)| column).collect());
    for item in items {
        let cells: Vec<String> = cells(item).map(|(_, cell)| cell).collect();
        table.push(cells[..2].join("/"), cells);
    }
    table
}

/// Formats the time until expiry.
fn left(now_ms: u64, expires_at_ms: u64) -> String {
    if expires_at_ms == 0 { NOTHING.into() } else { age(expires_at_ms.saturating_sub(now_ms)) }
}

pub fn tokens(tokens: &[Token], now_ms: u64, wide: bool) -> Table {
    table(tokens, 7, wide, |token| {
        let uses = match token.uses_left {
            0 if token.status() != CredentialStatus::Used => "any".into(),
            left => (token.used + left).to_string(),
        };

        vec![
            fixed("ID", &token.id),
            fixed("ROLE", &token.role),
            fixed("NAME", or_nothing(&token.name)),
            fixed("STATE", &token.state),
            fixed("USED", format_args!("{}/{uses}", token.used)),
            moving("EXPIRES-IN", left(now_ms, token.expires_at_ms)),
            moving("AGE", since(now_ms, token.created_at_ms)),
            fixed("TIER", or_nothing(&token.tier)),
            fixed("SITE", or_nothing(&token.site)),
            fixed("JOBS", or_nothing(&token.jobs.join(","))),
            fixed("CREATED-BY", or_nothing(&token.created_by)),
            fixed("LABELS", super::views::labels(&token.labels)),
        ]
    })
}

pub fn members(members: &[Member], now_ms: u64, wide: bool) -> Table {
    table(members, 6, wide, |member| {
        vec![
            fixed("ROLE", &member.role),
            fixed("NAME", &member.name),
            fixed("STATE", &member.state),
            fixed("TIER", or_nothing(&member.tier)),
            fixed("SITE", or_nothing(&member.site)),
            moving("EXPIRES-IN", left(now_ms, member.expires_at_ms)),
            moving("RENEWED", since(now_ms, member.issued_at_ms)),
            fixed("ROOT", or_nothing(&member.root)),
            fixed("LABELS", super::views::labels(&member.labels)),
        ]
    })
}

pub fn coordinators(coordinators: &[Coordinator], now_ms: u64, wide: bool) -> Table {
    let has_reason = coordinators.iter().any(|coordinator| !coordinator.reason.is_empty());
    table(coordinators, 6, wide || has_reason, |coordinator| {
        vec![
            fixed("NAME", &coordinator.name),
            fixed("ROLE", &coordinator.role),
            fixed("STATE", &coordinator.state),
            moving("BEHIND", coordinator.behind),
            fixed("VERSION", &coordinator.version),
            moving("SEEN", since(now_ms, coordinator.seen_at_ms)),
            fixed("ADDRESS", &coordinator.address),
            fixed("FEATURE-LEVEL", coordinator.feature_level),
            fixed("REASON", or_nothing(&coordinator.reason)),
        ]
    })
}

/// Formats audit log lines, each given as its number and its stored text.
pub fn audit(lines: &[(u64, String)], wide: bool) -> Table {
    table(lines, 5, wide, |(number, text)| {
        // An audit log line that is not valid JSON is shown with empty cells; the error is reported separately.
        let line: Value = serde_json::from_str(text).unwrap_or_default();
        let cell = |name: &str| match &line[name] {
            Value::Null => NOTHING.into(),
            Value::String(text) => or_nothing(text),
            other => other.to_string(),
        };

        // An audit log entry's `call` field is either an API call or `call/action`. In the second case, show the action
        // in the `what` column.
        let call = cell("call");
        let (call, what) =
            call.split_once('/').map_or((call.clone(), cell("what")), |(call, what)| (call.into(), what.into()));

        vec![
            fixed("LINE", number),
            fixed("AT", timestamp(line["at_ms"].as_u64().unwrap_or_default())),
            fixed("WHO", cell("who")),
            fixed("WHAT", what),
            fixed("ON", cell("on")),
            fixed("CALL", call),
            fixed("INDEX", cell("index")),
            fixed("BEFORE", cell("before")),
        ]
    })
}

pub fn authority(authority: &Authority, now_ms: u64) -> String {
    let Authority { cluster, root, old_root, waiting_for, .. } = authority;
    let mut page = DescriptionBuilder::default();
    page.fields([
        ("Cluster", human::line(cluster)),
        ("Root", or_nothing(root)),
        ("Replaces", or_nothing(old_root)),
        ("Certificate expires in", left(now_ms, authority.certificate_expires_at_ms)),
    ]);

    if !old_root.is_empty() {
        let waiting: Vec<String> = waiting_for.iter().map(|member| human::line(member)).collect();
        if waiting.is_empty() {
            page.section(
                "Waiting for",
                "all members have renewed their certificates; `efctl ca replace` drops the old root",
            )
        } else {
            page.section("Waiting for", waiting.join("\n"))
        }
    }
    page.into()
}

/// Describes the caller's permissions.
pub fn rights(caller: &Caller) -> String {
    let may = match caller.role.as_str() {
        "viewer" => "may look at",
        "operator" => "may look at, run and change",
        "admin" => "may do everything with",
        _ => "may see only its own part of",
    };
    let jobs = if caller.jobs.is_empty() {
        "all jobs".into()
    } else {
        format!("jobs named {}", human::line(&caller.jobs.join(", ")))
    };
    format!("{} ({}) {may} {jobs}", human::line(&caller.name), human::line(&caller.role))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_revision_is_not_shown_as_rescale() {
        let line =
            |call: &str| format!(r#"{{"index":7,"at_ms":0,"who":"anna","call":"{call}","what":"rescale","on":"hot"}}"#);
        let shown = audit(&[(1, line("3f")), (2, line("40/replace"))], true).to_string();
        let cells =
            |row: usize| shown.lines().nth(row).map(|row| row.split_whitespace().skip(3).take(3).collect::<Vec<_>>());
        assert_eq!(cells(1), Some(vec!["rescale", "hot", "3f"]), "{shown}");
        assert_eq!(cells(2), Some(vec!["replace", "hot", "40"]), "{shown}");
    }

    #[test]
    fn tokens_show_uses_and_time_left() {
        let token = |id: &str, state: &str, used, uses_left, expires_at_ms| Token {
            id: id.into(),
            role: "worker".into(),
            state: state.into(),
            used,
            uses_left,
            created_at_ms: 1_000,
            expires_at_ms,
            ..Token::default()
        };
        let found = [
            token("a", "VALID", 0, 1, 70_000),
            token("b", "USED", 2, 0, 70_000),
            Token { name: "ada\x1b[2J\nx".into(), ..token("c", "VALID", 7, 0, 0) },
        ];
        let expected = "\
ID   ROLE     NAME        STATE   USED    EXPIRES-IN   AGE
a    worker   -           VALID   0/1     60s          9s
b    worker   -           USED    2/2     60s          9s
c    worker   ada [2J x   VALID   7/any   -            9s
";
        assert_eq!(tokens(&found, 10_000, false).to_string(), expected);
    }
}
