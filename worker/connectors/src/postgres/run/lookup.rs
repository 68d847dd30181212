//! Lookups: one query requests many keys, and the rows of each key are returned as a JSON array. A key that the column's
//! type cannot hold, such as `unknown` for a `uuid`, has no row.

use super::catalog::DatabaseTable;
use super::dial::PostgresDialler;
use super::refusal::is_invalid_input;
use super::session::{CallResult, PostgresCallError, PostgresSession, SqlParameter};
use super::types::{TransferDirection, check, item};
use super::values::{from_text, json_row};
use crate::delivery::Halving;
use crate::error::{Error, Result};
use crate::lookup::rounds::{self, BatchLookupServer};
use crate::lookup::{LookupChannels, RawLookupValue};
use crate::net::retry::AttemptError;
use crate::postgres::name::TableName;
use crate::postgres::options::PostgresSettings;
use crate::{ProcessingClock, SubtaskContext};
use ef_proto::plan::LookupJoin;
use ef_proto::schema::{DataType, Field};
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// The client that looks up the rows of a lookup join in PostgreSQL.
struct Postgres {
    dialler: PostgresDialler,
    table: TableName,
    keys: Vec<Field>,
    values: Vec<Field>,
    connection: Option<Connection>,
}

/// A connection, with its queries. Each takes the keys as one string array per column.
struct Connection {
    session: PostgresSession,
    /// Returns the number of the key, from 1, and the JSON object of each matching row.
    select: String,
    /// Only casts the keys to the types of their columns.
    cast: String,
    /// For each key column, whether its type is `uuid`.
    is_uuid: Vec<bool>,
}

/// Returns the closure to run on the thread that queries the server.
pub fn lookup(
    settings: &PostgresSettings,
    join: &LookupJoin,
    place: &SubtaskContext,
    clock: ProcessingClock,
    driver: LookupChannels,
) -> Result<Box<dyn FnOnce() + Send>> {
    let server = Postgres {
        dialler: PostgresDialler::new(&settings.server, format!("edgeflow {}", join.table), place)?,
        table: settings.table.clone(),
        keys: join.keys.iter().map(|key| key.field.clone()).collect(),
        values: join.values().fields,
        connection: None,
    };
    Ok(rounds::run(server, join, place, clock, driver))
}

impl Postgres {
    async fn prepare(&self, session: PostgresSession) -> CallResult<Connection> {
        let table = DatabaseTable::describe(&session, &self.table).await?;
        check(&table, &self.values, TransferDirection::Read)?;
        let mut arrays = vec![];
        let mut names = vec![];
        let mut casts = vec![];
        let mut same = vec![];
        let mut is_uuid = vec![];

        for (at, field) in self.keys.iter().enumerate() {
            // The key's type may be narrower or wider than the column's.
            let fits = |way| check(&table, std::slice::from_ref(field), way);
            fits(TransferDirection::Written).or_else(|_| fits(TransferDirection::Read))?;
            let column = table.column(&field.name)?;

            let key = match &field.ty {
                DataType::Array(_) if item(&field.ty).is_some() => {
                    let what = format!("column `{}` is an ARRAY, expected a single value as a lookup key", field.name);
                    return Err(Error::invalid(what).into());
                }
                DataType::Bytes => format!("decode(k.k{at}, 'base64')"),
                _ => from_text(&format!("k.k{at}"), column),
            };

            arrays.push(format!("${}", at + 1));
            names.push(format!("k{at}"));
            casts.push(format!("count({key})"));
            same.push(format!("{} = {key}", column.of_t()));
            is_uuid.push(column.ty == "uuid");
        }

        let keys = format!("unnest({}) WITH ORDINALITY AS k({}, n)", arrays.join(", "), names.join(", "));
        let row = json_row(&table, &self.values)?;
        let same = same.join(" AND ");
        let select = format!("SELECT k.n, {row} FROM {keys} JOIN {} t ON {same} ORDER BY k.n", table.name);
        Ok(Connection { session, select, cast: format!("SELECT {} FROM {keys}", casts.join(", ")), is_uuid })
    }
}

impl Connection {
    async fn look_up(&self, keys: &[&[String]]) -> CallResult<Vec<RawLookupValue>> {
        let may_match =
            |key: &[String]| key.iter().zip(&self.is_uuid).all(|(text, is_uuid)| may_be_valid(text, *is_uuid));
        let mut asked: Vec<usize> = (0..keys.len()).filter(|at| may_match(keys[*at])).collect();
        let rows = match self.query(&self.select, keys, &asked).await {
            Err(error) if is_invalid_key(&error) => {
                asked = self.valid(keys, &asked).await?;
                self.query(&self.select, keys, &asked).await?
            }
            rows => rows?,
        };

        let mut found: Vec<Vec<u8>> = vec![Vec::new(); keys.len()];
        for row in rows {
            let number: i64 = row.get(0);
            let object: &str = row.get(1);
            let array = &mut found[asked[number as usize - 1]];
            array.push(if array.is_empty() { b'[' } else { b',' });
            array.extend_from_slice(object.as_bytes());
        }

        let raw = |mut array: Vec<u8>| {
            if array.is_empty() {
                RawLookupValue::Missing
            } else {
                array.push(b']');
                RawLookupValue::Document(array)
            }
        };
        Ok(found.into_iter().map(raw).collect())
    }

    /// Returns those of the indices `asked` whose keys the server can cast. The table is not read, so that an error in one
    /// of its rows is never blamed on a key.
    async fn valid(&self, keys: &[&[String]], asked: &[usize]) -> CallResult<Vec<usize>> {
        self.query(&self.cast, keys, &[]).await?;
        let mut parts = Halving::new(asked.len());
        let mut valid = Vec::new();
        while let Some(part) = parts.current() {
            match self.query(&self.cast, keys, &asked[part.clone()]).await {
                Ok(_) => {
                    valid.extend_from_slice(&asked[part]);
                    parts.done();
                }
                Err(error) if is_invalid_key(&error) => {
                    parts.refused();
                }
                Err(error) => return Err(error),
            }
        }
        Ok(valid)
    }

    /// Runs a query for the keys at the indices `asked`.
    async fn query(&self, sql: &str, keys: &[&[String]], asked: &[usize]) -> CallResult<Vec<Row>> {
        let column = |column: usize| asked.iter().map(|at| keys[*at][column].as_str()).collect::<Vec<&str>>();
        let columns: Vec<Vec<&str>> = (0..self.is_uuid.len()).map(column).collect();
        let values: Vec<SqlParameter<'_>> = columns.iter().map(|column| (column as _, Type::TEXT_ARRAY)).collect();
        self.session.read_typed(sql, &values).await
    }
}

/// Recognizes the most common invalid keys without the server, where each costs several queries and lines of log.
fn may_be_valid(text: &str, is_uuid: bool) -> bool {
    !text.contains('\0') && (!is_uuid || text.bytes().filter(u8::is_ascii_hexdigit).count() == 32)
}

fn is_invalid_key(error: &PostgresCallError) -> bool {
    error.server_error().is_some_and(|error| is_invalid_input(error.code().code()))
}

impl BatchLookupServer for Postgres {
    fn ask(&mut self, keys: &[&[String]]) -> std::result::Result<Vec<RawLookupValue>, AttemptError> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let session = self.dialler.connect()?;
                self.dialler.run(self.prepare(session))?
            }
        };
        let found = self.dialler.run(connection.look_up(keys))?;
        self.connection = Some(connection);
        Ok(found)
    }
}
