//! Maps the lines of expanded SQL back to their files.
//!
//! Like C's `#line`, a comment gives the origin of the next line: `-- #line 1 tables.sql`, or `-- #line 7` for the job's own
//! file. So the SQL that a coordinator stores shows its origins too.

use super::statements::scan_sql;
use ef_proto::error::Error;

const MARKER: &str = "-- #line ";
const DISABLED_MARKER: &str = "--  line ";

/// `file` is empty for the job's own file.
pub fn format_marker(file: &str, line: usize) -> String {
    format!("{MARKER}{line} {file}").trim_end().to_owned() + "\n"
}

pub fn format_origin(file: &str, line: usize) -> String {
    if file.is_empty() { format!("line {line}") } else { format!("{file}, line {line}") }
}

/// Disables the markers of SQL that was copied from a coordinator into a file, whose own lines count from then on.
pub fn disable_markers(sql: &str) -> String {
    let mut disabled = sql.to_owned();
    for comment in scan_sql(sql).comments.iter().filter(|comment| sql[comment.start..].starts_with(MARKER)) {
        disabled.replace_range(comment.start..comment.start + MARKER.len(), DISABLED_MARKER);
    }
    disabled
}

/// Replaces the line number in a planner's error or notice about `sql` by its file and line. Coordinators send positions only
/// as part of the message.
pub fn locate_message(sql: &str, message: &str) -> String {
    let located = message.match_indices("line ").find_map(|(start, word)| {
        let before = &message[..start];
        let rest = &message[start + word.len()..];
        let after = rest.trim_start_matches(|character: char| character.is_ascii_digit());
        let is_position = before.is_empty() || before.ends_with(": ") || before.ends_with(" at ");
        let is_in_data_file = before.contains('"');

        let line = rest[..rest.len() - after.len()].parse().ok().filter(|_| is_position && !is_in_data_file)?;
        Some(format!("{before}{}{after}", find_origin(sql, line)))
    });
    located.unwrap_or_else(|| message.to_owned())
}

/// Like [`locate_message`], for a coordinator's refusal of `sql`.
pub fn locate_error(sql: &str, error: &Error) -> Error {
    error.with_message(locate_message(sql, &error.message))
}

fn find_origin(sql: &str, line: usize) -> String {
    let line_start: usize = sql.split_inclusive('\n').take(line.saturating_sub(1)).map(str::len).sum();

    let origin = scan_sql(&sql[..line_start]).comments.into_iter().rev().find_map(|comment| {
        let marker = sql[comment.clone()].strip_prefix(MARKER)?;
        let (first_line, file) = marker.split_once(' ').unwrap_or((marker, ""));
        let lines_below = sql[comment.end..line_start].matches('\n').count().saturating_sub(1);
        Some(format_origin(file, first_line.parse::<usize>().ok()?.saturating_add(lines_below)))
    });
    origin.unwrap_or_else(|| format_origin("", line))
}
