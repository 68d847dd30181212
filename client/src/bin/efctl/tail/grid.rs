//! Turns the JSON rows of a job's table into aligned text. Numbers keep their digits, and no value can send a terminal
//! escape.

use ef_client::show::human;
use ef_proto::schema::OP_COLUMN;
use ef_proto::wire::generated::results::{CurrentTable, TableResult};
use serde_json::value::RawValue;
use std::cmp::Ordering;
use std::collections::BTreeMap;

const COLUMN_GAP: usize = 3;
/// A longer value is printed in full, but does not widen its column for the other rows.
const COLUMN_WIDTH_MAX: usize = 48;

/// The columns of a table. Their widths only grow, so that rows printed at different times stay aligned.
#[derive(Default)]
pub struct TextGrid {
    names: Vec<String>,
    widths: Vec<usize>,
}

impl TextGrid {
    pub fn new(table: &TableResult) -> TextGrid {
        let has_row_kinds = table.current.is_none() && table.recent.as_ref().is_some_and(|recent| recent.changelog);
        let row_kind = has_row_kinds.then(|| OP_COLUMN.to_string());
        let names: Vec<String> =
            row_kind.into_iter().chain(table.columns.iter().map(|column| column.name.clone())).collect();
        TextGrid { widths: names.iter().map(|name| name.chars().count()).collect(), names }
    }

    /// Returns the header, followed by one line per row.
    pub fn format_lines(&mut self, rows: &[String]) -> Vec<String> {
        let rows: Vec<Vec<String>> = rows.iter().map(|row| self.parse_cells(row)).collect();
        for cells in &rows {
            for (width, cell) in self.widths.iter_mut().zip(cells) {
                *width = cell.chars().count().min(COLUMN_WIDTH_MAX).max(*width);
            }
        }
        [&self.names].into_iter().chain(&rows).map(|cells| self.align_cells(cells)).collect()
    }

    /// Sorts by all columns from the left.
    pub fn sort_rows(&self, rows: &[String]) -> Vec<String> {
        let mut parsed: Vec<_> = rows.iter().map(|row| (self.parse_cells(row), row)).collect();
        parsed.sort_by(|(left, _), (right, _)| {
            let mut orders = left.iter().zip(right).map(|(left, right)| compare_cells(left, right));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        });
        parsed.into_iter().map(|(_, row)| row.clone()).collect()
    }

    fn parse_cells(&self, row: &str) -> Vec<String> {
        let Ok(values) = serde_json::from_str::<BTreeMap<String, &RawValue>>(row) else { return vec![row.into()] };
        let cells = self.names.iter().map(|name| match values.get(name).map(|value| value.get()) {
            None | Some("null") => "NULL".to_string(),
            Some(json) => serde_json::from_str::<String>(json).unwrap_or_else(|_| json.into()),
        });
        cells.collect()
    }

    fn align_cells(&self, cells: &[String]) -> String {
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(&self.widths) {
            line += &human::line(cell);
            line.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count()) + COLUMN_GAP));
        }
        line.trim_end().into()
    }
}

/// Numbers are ordered by value, and before all other cells.
fn compare_cells(left: &str, right: &str) -> Ordering {
    let [left_number, right_number] = [left, right].map(|cell| cell.parse::<f64>().unwrap_or(f64::INFINITY));
    left_number.total_cmp(&right_number).then_with(|| left.cmp(right))
}

/// The lines above a current table, which state whether it is complete.
pub fn format_heading(table: &TableResult, current: &CurrentTable) -> Vec<String> {
    let extent = if current.complete { "" } else { ", incomplete" };
    let title = format!("==> {}: {}{extent} <==", table.table, format_row_count(current.rows.len() as u64));
    [&title, &current.notice].into_iter().filter(|line| !line.is_empty()).map(|line| human::line(line)).collect()
}

pub fn format_row_count(count: u64) -> String {
    if count == 1 { "1 row".into() } else { format!("{count} rows") }
}

pub fn explain_withheld_columns(table: &TableResult) -> Option<String> {
    let names: Vec<&str> = table.columns.iter().filter(|column| column.withheld).map(|column| &*column.name).collect();
    (!names.is_empty()).then(|| {
        format!("{}: values that must stay in their tier are shown as NULL: {}", table.table, names.join(", "))
    })
}
