//! Tables in the style of kubectl: a header, columns three spaces apart, no trailing spaces. A [`Watched`] table prints
//! all rows once, and then reprints those that change.

use super::human;
use std::collections::BTreeMap;
use std::fmt;

const GAP: usize = 3;

/// A column of a table printed by `efctl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: &'static str,
    /// True for ages and rates, which change constantly and so do not count as a change of the row.
    pub volatile: bool,
}

impl Column {
    pub const fn new(name: &'static str) -> Column {
        Column { name, volatile: false }
    }

    pub const fn volatile(name: &'static str) -> Column {
        Column { name, volatile: true }
    }
}

/// A cell of a table printed by `efctl`: its column and its value.
pub type Cell = (Column, String);

pub fn fixed(name: &'static str, value: impl fmt::Display) -> Cell {
    (Column::new(name), value.to_string())
}

/// A cell of a volatile column, such as an age or a rate, whose changes do not make `--watch` reprint the row.
pub fn moving(name: &'static str, value: impl fmt::Display) -> Cell {
    (Column::volatile(name), value.to_string())
}

/// A row of a table printed by `efctl`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Stable identity of the resource that the row shows.
    pub key: String,
    pub cells: Vec<String>,
}

/// A text table in the style of kubectl.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub columns: Vec<Column>,
    pub rows: Vec<Row>,
}

impl Table {
    pub fn new(columns: Vec<Column>) -> Table {
        Table { columns, rows: vec![] }
    }

    /// An empty table with these column names, none of which holds constantly changing values such as ages.
    pub fn plain(names: &[&'static str]) -> Table {
        Table::new(names.iter().map(|name| Column::new(name)).collect())
    }

    /// Builds a table with one row per item, keyed by its first cell. The columns are taken from the default item's row.
    pub fn of<'a, T: Default + 'a>(items: impl IntoIterator<Item = &'a T>, row: impl Fn(&T) -> Vec<Cell>) -> Table {
        let mut table = Table::new(row(&T::default()).into_iter().map(|(column, _)| column).collect());
        for item in items {
            let cells: Vec<String> = row(item).into_iter().map(|(_, cell)| cell).collect();
            table.push(cells[0].clone(), cells);
        }
        table
    }

    /// Adds a row. Cells contain untrusted text (names, reasons), so line breaks and other control characters are replaced.
    pub fn push(&mut self, key: impl Into<String>, cells: Vec<String>) {
        assert_eq!(cells.len(), self.columns.len(), "a table row must have one cell for each column");
        let cells = cells.iter().map(|cell| human::line(cell)).collect();
        self.rows.push(Row { key: key.into(), cells });
    }

    fn widths(&self) -> Vec<usize> {
        let width = |i: usize, column: &Column| {
            let cells = self.rows.iter().map(|row| row.cells[i].chars().count());
            cells.chain([column.name.chars().count()]).max().unwrap_or(0)
        };
        self.columns.iter().enumerate().map(|(i, column)| width(i, column)).collect()
    }

    fn header(&self) -> Vec<String> {
        self.columns.iter().map(|column| column.name.to_string()).collect()
    }
}

fn line(cells: &[String], widths: &[usize]) -> String {
    let mut text = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        text.push_str(cell);
        text.extend(std::iter::repeat_n(' ', width.saturating_sub(cell.chars().count()) + GAP));
    }
    format!("{}\n", text.trim_end())
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths = self.widths();
        f.write_str(&line(&self.header(), &widths))?;
        self.rows.iter().try_for_each(|row| f.write_str(&line(&row.cells, &widths)))
    }
}

/// The rows of a table that `--watch` has already printed, so that only changed rows are printed again.
#[derive(Debug, Default)]
pub struct Watched {
    header: Vec<String>,
    widths: Vec<usize>,
    shown: BTreeMap<String, Vec<String>>,
}

impl Watched {
    /// Returns the table's header line on first use and whenever the columns change. Column widths never shrink, so
    /// that later lines stay aligned.
    fn begin(&mut self, table: &Table) -> String {
        let now = table.widths();
        self.widths.resize(now.len(), 0);
        for (width, now) in self.widths.iter_mut().zip(now) {
            *width = now.max(*width);
        }
        let header = table.header();
        if header == self.header || table.rows.is_empty() {
            return String::new();
        }
        self.header = header;
        line(&self.header, &self.widths)
    }

    /// Formats more rows of a table that is printed in chunks, such as the audit log.
    pub fn append(&mut self, rows: &Table) -> String {
        let mut text = self.begin(rows);
        text.extend(rows.rows.iter().map(|row| line(&row.cells, &self.widths)));
        text
    }

    /// Returns the lines that `--watch` prints: all rows at first, later only new or changed ones (ages and rates do
    /// not count as changes). Removed rows are printed once more with the state `GONE`.
    pub fn update(&mut self, table: &Table) -> String {
        let mut text = self.begin(table);
        let mut gone = std::mem::take(&mut self.shown);
        for row in &table.rows {
            let before = gone.remove(&row.key);
            if before.is_none_or(|before| differs(&table.columns, &before, &row.cells)) {
                text.push_str(&line(&row.cells, &self.widths));
            }
            self.shown.insert(row.key.clone(), row.cells.clone());
        }

        let state = table.columns.iter().position(|column| column.name == "STATE");
        for mut cells in gone.into_values() {
            if let Some(cell) = state.and_then(|i| cells.get_mut(i)) {
                *cell = "GONE".into();
            }
            text.push_str(&line(&cells, &self.widths));
        }
        text
    }
}

fn differs(columns: &[Column], before: &[String], after: &[String]) -> bool {
    let mut cells = columns.iter().zip(before.iter().zip(after));
    cells.any(|(column, (before, after))| !column.volatile && before != after)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jobs(rows: &[[&str; 3]]) -> Table {
        let mut table = Table::new(vec![Column::new("ID"), Column::new("STATE"), Column::volatile("AGE")]);
        for row in rows {
            table.push(row[0], row.iter().map(|cell| cell.to_string()).collect());
        }
        table
    }

    #[test]
    fn columns_are_aligned_by_characters_and_lines_end_with_their_text() {
        let table = jobs(&[["pümp", "RUNNING", "5s"], ["a-longer-name", "", "1m"], ["x", "FAILED", ""]]);
        let expected = "\
ID              STATE     AGE
pümp            RUNNING   5s
a-longer-name             1m
x               FAILED
";
        assert_eq!(table.to_string(), expected);
    }

    #[test]
    fn a_line_break_in_a_cell_does_not_break_the_table() {
        let table = jobs(&[["a\nb\tc\u{1b}[2J", "S", "1s"]]);
        assert_eq!(table.to_string(), "ID          STATE   AGE\na b c [2J   S       1s\n");
    }

    #[test]
    fn empty_table_is_its_header() {
        assert_eq!(jobs(&[]).to_string(), "ID   STATE   AGE\n");
    }

    #[test]
    fn watched_table_prints_a_row_again_only_when_it_has_changed() {
        let mut watched = Watched::default();
        let first = watched.update(&jobs(&[["a", "RUNNING", "1s"], ["b", "RUNNING", "1s"]]));
        assert_eq!(first, "ID   STATE     AGE\na    RUNNING   1s\nb    RUNNING   1s\n");
        assert_eq!(watched.update(&jobs(&[["a", "RUNNING", "2s"], ["b", "RUNNING", "2s"]])), "", "only the age did");
        assert_eq!(watched.update(&jobs(&[["a", "FAILED", "3s"], ["b", "RUNNING", "3s"]])), "a    FAILED    3s\n");
        let with_new = watched.update(&jobs(&[["a", "FAILED", "4s"], ["b", "RUNNING", "4s"], ["c", "PENDING", "0s"]]));
        assert_eq!(with_new, "c    PENDING   0s\n");
        assert_eq!(watched.update(&jobs(&[["b", "RUNNING", "5s"], ["c", "PENDING", "1s"]])), "a    GONE      4s\n");
        assert_eq!(watched.update(&jobs(&[["b", "RUNNING", "6s"], ["c", "PENDING", "2s"]])), "", "it is gone once");
    }

    #[test]
    fn watched_table_that_was_empty_prints_its_header_with_the_first_row() {
        let mut watched = Watched::default();
        assert_eq!(watched.update(&jobs(&[])), "");
        assert_eq!(watched.update(&jobs(&[["a", "NEW", "1s"]])), "ID   STATE   AGE\na    NEW     1s\n");
        assert_eq!(watched.update(&jobs(&[["a", "RUNNING", "1s"]])), "a    RUNNING   1s\n");
        assert_eq!(watched.update(&jobs(&[["a", "END", "1s"]])), "a    END       1s\n", "columns keep their width");
    }
}
