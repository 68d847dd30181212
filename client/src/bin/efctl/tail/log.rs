//! Turns successive responses into a log: each new row once, and each updating result whenever it has changed. Rows
//! that are left out are reported. No I/O.

use super::grid::{TextGrid, explain_withheld_columns, format_heading, format_row_count};
use ef_client::show::human;
use ef_proto::wire::generated::results::{CurrentTable, JobResults, RecentRows, TableResult};
use serde_json::json;
use std::collections::BTreeMap;

/// The first report of a table takes a heartbeat. Only a wait of this many responses is worth printing.
const SILENT_RESPONSES_MAX: u32 = 20;

/// The output format of `efctl tail`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum TailFormat {
    #[value(alias = "table")]
    Text,
    Json,
}

/// A line for standard output, or for standard error.
#[derive(Debug, PartialEq, Eq)]
pub enum OutputLine {
    Data(String),
    Notice(String),
}

/// What has been printed of a job's tables.
pub struct ResultLog {
    format: TailFormat,
    response_count: u32,
    notices: Vec<String>,
    tables_by_operator: BTreeMap<String, PrintedTable>,
    /// The operator whose column names were printed last.
    last_operator: Option<String>,
    lines: Vec<OutputLine>,
}

#[derive(Default)]
struct PrintedTable {
    current: Option<CurrentTable>,
    grid: TextGrid,
    /// The series of sampled rows. None before the first response.
    series: Option<String>,
    next_row: u64,
    skipped: u64,
    /// The last reported number of rows outside of the series.
    unwatched_count: u64,
}

impl ResultLog {
    pub fn new(format: TailFormat) -> ResultLog {
        ResultLog {
            format,
            response_count: 0,
            notices: Vec::new(),
            tables_by_operator: BTreeMap::new(),
            last_operator: None,
            lines: Vec::new(),
        }
    }

    /// `is_last`: no response follows, so nothing is held back.
    pub fn list_new_lines(&mut self, results: &JobResults, is_last: bool) -> Vec<OutputLine> {
        self.response_count = self.response_count.saturating_add(1);
        self.print_new_notices(results);

        let mut earlier_tables = std::mem::take(&mut self.tables_by_operator);
        for table in &results.tables {
            let mut printed = earlier_tables.remove(&table.operator).unwrap_or_default();
            if let Some(current) = &table.current {
                let is_starting = printed.current.is_none() && self.response_count < SILENT_RESPONSES_MAX;
                if is_last || !(current.pending && is_starting) {
                    self.print_table_if_changed(table, current, &mut printed);
                }
            } else if let Some(recent) = &table.recent {
                self.follow_series(table, recent, &mut printed, is_last);
                self.print_new_rows(table, recent, &mut printed, results.tables.len() > 1);
            }
            self.tables_by_operator.insert(table.operator.clone(), printed);
        }
        std::mem::take(&mut self.lines)
    }

    fn print_new_notices(&mut self, results: &JobResults) {
        let mut notices: Vec<String> = results.tables.iter().filter_map(explain_withheld_columns).collect();
        notices.push(results.notice.clone());

        let new_notices = notices.iter().filter(|notice| !notice.is_empty() && !self.notices.contains(notice));
        self.lines.extend(new_notices.cloned().map(OutputLine::Notice));
        self.notices = notices;
    }

    fn print_notice(&mut self, table: &TableResult, notice: &str) {
        self.lines.push(OutputLine::Notice(format!("{}: {notice}", table.table)));
    }

    fn print_table_if_changed(&mut self, table: &TableResult, current: &CurrentTable, printed: &mut PrintedTable) {
        let mut grid = TextGrid::new(table);
        let current = CurrentTable { rows: grid.sort_rows(&current.rows), notice: current.notice.clone(), ..*current };
        if printed.current.as_ref() == Some(&current) {
            return;
        }

        if self.format == TailFormat::Json {
            let fields =
                format!(r#""kind":"table","complete":{},"notice":{}"#, current.complete, json!(current.notice));
            self.print_json(table, &fields, &current.rows);
        } else {
            self.start_section(table, format_heading(table, &current));
            self.lines.extend(grid.format_lines(&current.rows).into_iter().map(OutputLine::Data));
        }
        printed.current = Some(current);
    }

    /// Starts counting again if the series has changed, and reports the rows outside of it.
    fn follow_series(&mut self, table: &TableResult, recent: &RecentRows, printed: &mut PrintedTable, is_last: bool) {
        let is_first = printed.series.is_none();
        let is_new_series = printed.series.as_ref() != Some(&recent.series);
        if is_new_series {
            if printed.next_row > 0 {
                self.print_notice(table, "the job or its sampling has restarted; rows may be missing or repeat");
                // A new revision may have other columns, so print their names again.
                self.last_operator = Some(String::new());
            }
            *printed = PrintedTable {
                series: Some(recent.series.clone()),
                grid: TextGrid::new(table),
                unwatched_count: printed.unwatched_count,
                ..PrintedTable::default()
            };
        }

        let watched_count = recent.first + recent.rows.len() as u64 + recent.skipped;
        let unwatched_count = recent.total.saturating_sub(watched_count);
        // Within a series, the total may run ahead of the sample by a batch, which is no gap.
        if (is_new_series || is_last || recent.series.is_empty()) && unwatched_count != printed.unwatched_count {
            printed.unwatched_count = unwatched_count;
            if unwatched_count > 0 {
                let count = format_row_count(unwatched_count);
                self.print_notice(table, &format!("not showing {count} that passed while the table was not watched"));
            }
        } else if (is_first || is_last) && recent.total + watched_count == 0 {
            self.print_notice(table, if is_last { "no rows were seen" } else { "waiting for rows" });
        }
    }

    fn print_new_rows(
        &mut self,
        table: &TableResult,
        recent: &RecentRows,
        printed: &mut PrintedTable,
        has_title: bool,
    ) {
        let rows = recent.rows.get(printed.next_row.saturating_sub(recent.first) as usize..).unwrap_or_default();
        let skipped = recent.skipped.saturating_sub(printed.skipped) + recent.first.saturating_sub(printed.next_row);
        printed.next_row = recent.first + recent.rows.len() as u64;
        printed.skipped = recent.skipped;

        if self.format == TailFormat::Json {
            if skipped > 0 || !rows.is_empty() {
                self.print_json(table, &format!(r#""kind":"rows","skipped":{skipped}"#), rows);
            }
            return;
        }

        if skipped > 0 {
            self.print_notice(table, &format!("this is a sample; skipped {}", format_row_count(skipped)));
        }
        if rows.is_empty() {
            return;
        }

        let has_header = self.last_operator.as_ref() == Some(&table.operator);
        if !has_header {
            self.start_section(table, has_title.then(|| format!("==> {} <==", human::line(&table.table))));
        }
        self.lines.extend(printed.grid.format_lines(rows).into_iter().skip(has_header.into()).map(OutputLine::Data));
    }

    fn start_section(&mut self, table: &TableResult, heading: impl IntoIterator<Item = String>) {
        let separator = self.last_operator.replace(table.operator.clone()).map(|_| String::new());
        self.lines.extend(separator.into_iter().chain(heading).map(OutputLine::Data));
    }

    /// The rows are not parsed, which would round large decimals and reorder the columns.
    fn print_json(&mut self, table: &TableResult, fields: &str, rows: &[String]) {
        let line = format!(r#"{{"table":{},{fields},"rows":[{}]}}"#, json!(table.table), rows.join(","));
        self.lines.push(OutputLine::Data(line));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    fn receive_rows(log: &mut ResultLog, series: &str, positions: Range<u64>, skipped: u64) -> Vec<OutputLine> {
        let first = positions.start;
        let rows = positions.map(|position| position.to_string()).collect();
        let recent = RecentRows { rows, series: series.into(), first, skipped, ..RecentRows::default() };
        let table = TableResult { table: "t".into(), recent: Some(recent), ..TableResult::default() };
        log.list_new_lines(&JobResults { tables: vec![table], ..JobResults::default() }, false)
    }

    fn data_line(skipped: u64, rows: &str) -> OutputLine {
        OutputLine::Data(format!(r#"{{"table":"t","kind":"rows","skipped":{skipped},"rows":[{rows}]}}"#))
    }

    #[test]
    fn each_row_is_printed_once_or_counted() {
        let mut log = ResultLog::new(TailFormat::Json);
        assert_eq!(receive_rows(&mut log, "a", 0..2, 0), [data_line(0, "0,1")]);
        assert!(receive_rows(&mut log, "a", 0..2, 0).is_empty());
        assert_eq!(receive_rows(&mut log, "a", 1..3, 10), [data_line(10, "2")]);
        assert_eq!(receive_rows(&mut log, "a", 7..8, 11), [data_line(5, "7")]);

        let after_restart = receive_rows(&mut log, "b", 0..1, 0);
        assert!(matches!(after_restart[0], OutputLine::Notice(_)));
        assert_eq!(after_restart[1], data_line(0, "0"));
    }
}
