//! Draws a job's tables on a terminal, in place of the previous drawing. Whatever does not fit is marked as cut.

use super::grid::{TextGrid, explain_withheld_columns, format_heading, format_row_count};
use ef_client::show::human;
use ef_proto::wire::generated::results::{JobResults, TableResult};

/// Lines are overwritten from the top left, because clearing the whole screen first would flicker.
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K\n";
const CLEAR_BELOW: &str = "\x1b[J";

const DEFAULT_SIZE: (usize, usize) = (80, 24);
/// A blank line, a heading with its notice, a header, a row, and the count of the other rows.
const TABLE_HEIGHT_MIN: usize = 7;

pub fn draw_screen(results: &JobResults, size: Option<(usize, usize)>) -> String {
    let (columns, rows) = size.unwrap_or(DEFAULT_SIZE);
    // Writing to the last column or the last row would wrap or scroll.
    let width = columns.max(3) - 1;
    let height = rows.max(3) - 1;

    let mut notices = vec![format!("job {} is {}", results.job, results.state), results.notice.clone()];
    notices.extend(results.tables.iter().filter_map(explain_withheld_columns));
    let mut lines = wrap_words(&notices, width);

    for (index, table) in results.tables.iter().enumerate() {
        let share = height.saturating_sub(lines.len()) / (results.tables.len() - index);
        lines.push(String::new());
        lines.extend(draw_table(table, width, share.max(TABLE_HEIGHT_MIN) - 1));
    }
    if lines.len() > height {
        lines.truncate(height - 1);
        lines.push("… the rest does not fit; name one table, or use --once".into());
    }

    let text: String = lines.iter().map(|line| crop_line(line, width) + CLEAR_LINE).collect();
    format!("{HOME}{text}{CLEAR_BELOW}")
}

fn draw_table(table: &TableResult, width: usize, height: usize) -> Vec<String> {
    let mut grid = TextGrid::new(table);
    let Some(current) = &table.current else {
        let recent = table.recent.clone().unwrap_or_default();
        let shown = &recent.rows[recent.rows.len().saturating_sub(height - 2)..];
        let extent = if (shown.len() as u64) < recent.total { "a sample of " } else { "" };
        let title = format!("==> {}: {extent}{} <==", table.table, format_row_count(recent.total));
        return [vec![title], grid.format_lines(shown)].concat();
    };

    let mut lines = wrap_words(&format_heading(table, current), width);
    let rows = grid.sort_rows(&current.rows);
    let free_lines = height.saturating_sub(lines.len() + 1);
    let shown_count = if rows.len() <= free_lines { rows.len() } else { free_lines.saturating_sub(1) };
    lines.extend(grid.format_lines(&rows[..shown_count]));
    if shown_count < rows.len() {
        lines.push(format!("… and {} more; --once prints them", rows.len() - shown_count));
    }
    lines
}

fn wrap_words(paragraphs: &[String], width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for (index, word) in paragraphs.iter().flat_map(|paragraph| paragraph.split_whitespace().enumerate()) {
        match lines.last_mut() {
            Some(line) if index > 0 && line.chars().count() + word.chars().count() < width => line.extend([" ", word]),
            _ => lines.push(word.into()),
        }
    }
    lines
}

fn crop_line(line: &str, width: usize) -> String {
    let line = human::line(line);
    if line.chars().count() <= width { line } else { line.chars().take(width - 1).chain(['…']).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::wire::generated::results::{CurrentTable, ResultColumn};

    #[test]
    fn screen_sorts_rows_and_marks_what_it_cuts() {
        let rows = (8..20).rev().map(|key| format!(r#"{{"k":{key},"v":"\u001b[2J{}"}}"#, "x".repeat(50))).collect();
        let table = TableResult {
            table: "t".into(),
            columns: ["k", "v"].map(|name| ResultColumn { name: name.into(), ..ResultColumn::default() }).into(),
            current: Some(CurrentTable { rows, complete: true, ..CurrentTable::default() }),
            ..TableResult::default()
        };

        let screen = draw_screen(&JobResults { tables: vec![table], ..JobResults::default() }, Some((40, 9)));
        let lines: Vec<&str> = screen.split(CLEAR_LINE).collect();
        assert_eq!(lines[2], "==> t: 12 rows <==");
        assert_eq!(lines[6], format!("10    [2J{}…", "x".repeat(29)));
        assert_eq!(lines[7..], ["… and 9 more; --once prints them", CLEAR_BELOW]);
    }
}
