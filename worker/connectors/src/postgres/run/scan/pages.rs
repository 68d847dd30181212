//! The queries that read a table in the order of some columns, and continue after a position.

use super::newest::{DeliveredRows, NEWEST_ROWS_MAX};
use super::order::ScanDeclaration;
use super::position::{ScanPage, ScanPosition};
use crate::error::{Error, Result};
use crate::postgres::options::ScanSettings;
use crate::postgres::run::catalog::{DatabaseColumn, DatabaseTable, SEQUENCES, SOURCES};
use crate::postgres::run::session::{CallResult, PostgresCallError, PostgresSession};
use crate::postgres::run::types::{TransferDirection, check};
use crate::postgres::run::values::{from_text, json_row};
use ef_proto::keys::{combine, hash_bytes};

/// Maximum size of a page. Rows that are equal in all ordering columns must be read in one page.
const ROWS_MAX: usize = 1_000_000;

/// A connection to PostgreSQL, with the description of the table that is read through it.
pub struct TableReader {
    pub session: PostgresSession,
    pub table: DatabaseTable,
    /// The names of the columns that a sequence fills.
    pub serial: Vec<String>,
    /// The ordering columns: the increasing column, then the PRIMARY KEY.
    pub order: Vec<DatabaseColumn>,
    /// SQL for the JSON object of a row.
    pub row: String,
    /// The FROM and WHERE clauses for all rows to be read. More conditions may follow with AND.
    pub rows: String,
    pub fetch_rows: usize,
    /// See [`DeliveredRows`].
    selection: Option<u64>,
}

/// The value of the scan column up to which rows of a PostgreSQL table may be read now.
#[derive(Clone, Debug)]
pub struct ScanBound {
    pub value: String,
    /// Rows with exactly this value may be read too.
    pub inclusive: bool,
}

impl TableReader {
    /// Describes and checks the table. `order` is that of `position` if the scan has begun, and is otherwise left empty.
    pub async fn open(
        session: PostgresSession,
        table: DatabaseTable,
        declared: &ScanDeclaration,
        settings: &ScanSettings,
        position: &ScanPosition,
    ) -> CallResult<TableReader> {
        check(&table, &declared.fields, TransferDirection::Read)?;
        let sql = format!("{SOURCES}{SEQUENCES} SELECT column_name FROM sequences");
        let serial = session.read(&sql, &[table.name.to_string()]).await?.iter().map(|row| row.get(0)).collect();
        let order = match position.has_begun() {
            false => Vec::new(),
            true if position.order.is_empty() && position.cursor.is_none() => declared.declared_order(&table)?,
            true => position.order.iter().map(|name| table.column(name).cloned()).collect::<Result<_>>()?,
        };
        let is_by_values = position.has_begun() && position.cursor.is_none();
        if is_by_values && (order.is_empty() || !position.after.is_empty() && position.after.len() != order.len()) {
            let what =
                format!("{} was read by another PRIMARY KEY or 'scan.column', expected the same as before", table.name);
            return Err(Error::invalid(what).into());
        }

        let range = match &settings.range {
            Some((name, range)) => {
                format!("{} BETWEEN {} AND {}", table.column(name)?.of_t(), range.start(), range.end())
            }
            None => "true".to_owned(),
        };

        // Sorted, so that the checksum of a cursor does not depend on the order in which the columns are declared.
        let mut fields = declared.fields.clone();
        fields.sort_by(|a, b| a.name.cmp(&b.name));
        let row = json_row(&table, &fields)?;
        let rows = format!("FROM {} t WHERE {range}", table.name);
        let selection = declared.primary_key.is_empty().then(|| hash_bytes(row.as_bytes()));
        Ok(TableReader { selection, session, table, serial, order, row, rows, fetch_rows: settings.fetch_rows })
    }

    /// SQL for the ordering columns, each followed by `suffix`.
    pub fn ordering(&self, suffix: &str) -> String {
        self.order.iter().map(|column| column.of_t() + suffix).collect::<Vec<_>>().join(", ")
    }

    /// SQL for the parameter `$number` as a value of the scan column.
    pub fn scan_value(&self, number: usize) -> String {
        from_text(&format!("${number}"), &self.order[0])
    }

    /// SQL for the parameters from `$first` on as values of the ordering columns.
    pub fn order_values(&self, first: usize) -> String {
        let value = |(at, column)| from_text(&format!("${}", first + at), column);
        self.order.iter().enumerate().map(value).collect::<Vec<_>>().join(", ")
    }

    /// `position`, with the names of the ordering columns.
    pub fn named(&self, position: &ScanPosition) -> ScanPosition {
        ScanPosition { order: self.order.iter().map(|column| column.name.clone()).collect(), ..position.clone() }
    }

    /// The error for a row that has no place in the order.
    pub fn null_error(&self, column: usize) -> PostgresCallError {
        let name = &self.order[column].name;
        let table = &self.table.name;
        let what = format!("a row of {table} has NULL in `{name}`, by which the rows are read");
        Error::invalid(format!("{what}; expected a value in every row, or another 'scan.column'")).into()
    }

    /// The FROM and WHERE clauses for the rows after the position and up to the bound, and their parameters.
    fn between<'a>(&self, after: &'a [String], bound: &'a ScanBound) -> (String, Vec<&'a String>) {
        let first = self.order[0].of_t();
        let compared = if bound.inclusive { "<=" } else { "<" };
        let mut rows = format!("{} AND {first} {compared} {}", self.rows, self.scan_value(1));
        let later = format!("({}) > ({})", self.ordering(""), self.order_values(2));
        if !after.is_empty() && self.order[1..].iter().all(|column| column.not_null) {
            rows += &format!(" AND {later}");
        } else if !after.is_empty() {
            // A row with NULL in its key is selected too, so that it is reported.
            rows += &format!(" AND {first} >= {} AND ({later}) IS NOT FALSE", self.scan_value(2));
        }
        (rows, std::iter::once(&bound.value).chain(after).collect())
    }

    /// Whether there are rows after the position and up to the bound.
    pub async fn has_rows(&self, position: &ScanPosition, bound: &ScanBound) -> CallResult<bool> {
        let (rows, values) = self.between(&position.after, bound);
        Ok(self.session.read(&format!("SELECT EXISTS (SELECT {rows})"), &values).await?[0].get(0))
    }

    /// Reads the next page of rows. If no row up to `bound` is left, the page's position is marked as ended.
    pub async fn page(&self, position: &ScanPosition, bound: &ScanBound) -> CallResult<ScanPage> {
        let (rows, values) = self.between(&position.after, bound);
        let order = self.ordering("");
        let width = self.order.len();

        // The declared PRIMARY KEY is not enforced, so only an index shows that no two rows are equal in the order.
        let is_unique = self.table.is_unique(&self.order);
        // Equal rows have the same rank. Their text may differ, as that of 1.0 and 1.00 does.
        let rank = if is_unique { String::new() } else { format!(", rank() OVER (ORDER BY {order} ROWS CURRENT ROW)") };
        let select = format!("SELECT {}, {}{rank} {rows} ORDER BY {order}", self.row, self.ordering("::text"));
        let mut limit = self.fetch_rows;

        loop {
            let found = self.session.read(&format!("{select} LIMIT {limit}"), &values).await?;
            for column in (1..width).filter(|column| !self.order[*column].not_null) {
                if found.iter().any(|row| row.get::<_, Option<&str>>(column + 1).is_none()) {
                    return Err(self.null_error(column));
                }
            }

            let is_last = found.len() < limit;
            // Never split equal rows across pages: the position could not distinguish them.
            let whole = match found.last() {
                Some(last) if !is_last && !is_unique => last.get::<_, i64>(width + 1) as usize - 1,
                _ => found.len(),
            };

            if whole == 0 && !is_last {
                if limit >= ROWS_MAX {
                    let what = format!("more than {ROWS_MAX} rows have the same `{}`", self.order[0].name);
                    return Err(
                        Error::invalid(format!("{what}, expected a PRIMARY KEY that distinguishes them")).into()
                    );
                }
                limit *= 2;
                continue;
            }

            let mut position = ScanPosition { ended: is_last, ..self.named(position) };
            if let Some(last) = found[..whole].last() {
                position.after = (1..=width).map(|at| last.get(at)).collect();
            }
            return Ok(ScanPage { rows: self.skip_delivered(&found[..whole], &mut position.delivered), position });
        }
    }

    /// Reads the new rows that have the highest value, without advancing the position. None: there are too many.
    pub async fn read_newest(&self, position: &ScanPosition, value: String) -> CallResult<Option<ScanPage>> {
        let bound = ScanBound { value, inclusive: true };
        let (rows, values) = self.between(&position.after, &bound);
        let select = format!(
            "SELECT {}, {} {rows} ORDER BY {} LIMIT {}",
            self.row,
            self.ordering("::text"),
            self.ordering(""),
            NEWEST_ROWS_MAX + 1
        );

        let found = self.session.read(&select, &values).await?;
        if found.len() > NEWEST_ROWS_MAX {
            return Ok(None);
        }

        let mut position = self.named(position);
        let rows = self.skip_delivered(&found, &mut position.delivered);
        position.delivered = DeliveredRows::new(found.iter().map(|row| self.hash_row(row)).collect(), self.selection);
        Ok(Some(ScanPage { rows, position }))
    }

    fn skip_delivered(&self, found: &[tokio_postgres::Row], delivered: &mut DeliveredRows) -> Vec<String> {
        let new =
            found.iter().filter(|row| delivered.is_empty() || !delivered.take(self.hash_row(row), self.selection));
        new.map(|row| row.get(0)).collect()
    }

    fn hash_row(&self, row: &tokio_postgres::Row) -> (u64, u64) {
        let hash_column = |at: usize| hash_bytes(row.get::<_, Option<&str>>(at).unwrap_or_default().as_bytes());
        ((1..=self.order.len()).map(hash_column).fold(0, combine), hash_column(0))
    }
}
