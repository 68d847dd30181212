//! Lookups: one query requests many keys, and the rows of each key are returned as a JSON array.

use super::columns::{DatabaseColumn, TransferDirection, check, columns, find, from_text, json_row};
use super::session::{PostgresCallError, PostgresDialler, PostgresSession};
use crate::error::Result;
use crate::lookup::rounds::{self, BatchLookupServer};
use crate::lookup::{LookupChannels, RawLookupValue};
use crate::net::retry::AttemptError;
use crate::postgres::name::{TableName, quoted};
use crate::postgres::options::PostgresSettings;
use crate::{ProcessingClock, SubtaskContext};
use ef_proto::plan::LookupJoin;
use ef_proto::schema::Field;
use tokio_postgres::Statement;
use tokio_postgres::types::ToSql;

/// The client that looks up the rows of a lookup join in PostgreSQL.
struct Postgres {
    dialler: PostgresDialler,
    table: TableName,
    keys: Vec<Field>,
    values: Vec<Field>,
    connection: Option<(PostgresSession, Statement)>,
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
    /// Builds the query. Keys are passed as one string array per column, and are cast to the database's column types,
    /// so that an index can be used.
    fn query(&self, real: &[DatabaseColumn]) -> Result<String> {
        let (mut arrays, mut names, mut same) = (vec![], vec![], vec![]);
        for (at, field) in self.keys.iter().enumerate() {
            let real = find(&self.table, &field.name, real)?;
            arrays.push(format!("${}::text[]", at + 1));
            names.push(format!("k{at}"));
            let key = from_text(&format!("k.k{at}"), Some(&field.ty), &real.ty);
            same.push(format!("t.{} = {key}", quoted(&field.name)));
        }
        Ok(format!(
            "SELECT k.n, {} FROM unnest({}) WITH ORDINALITY AS k({}, n) JOIN {} t ON {} ORDER BY k.n",
            json_row(&self.values),
            arrays.join(", "),
            names.join(", "),
            self.table,
            same.join(" AND ")
        ))
    }

    async fn prepare(
        &self,
        session: PostgresSession,
    ) -> std::result::Result<(PostgresSession, Statement), PostgresCallError> {
        let real = columns(&session, &self.table).await?;
        check(&self.table, &self.values, &real, TransferDirection::Read)?;
        // The key type may be narrower or wider: a key that the column cannot hold simply has no row.
        check(&self.table, &self.keys, &real, TransferDirection::Written)
            .or_else(|_| check(&self.table, &self.keys, &real, TransferDirection::Read))?;
        let statement = session.prepare(&self.query(&real)?).await?;
        Ok((session, statement))
    }
}

impl BatchLookupServer for Postgres {
    fn ask(&mut self, keys: &[&[String]]) -> std::result::Result<Vec<RawLookupValue>, AttemptError> {
        let (session, statement) = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let session = self.dialler.connect()?;
                self.dialler.run(self.prepare(session))?
            }
        };
        let column = |at: usize| keys.iter().map(|key| key[at].as_str()).collect::<Vec<&str>>();
        let columns: Vec<Vec<&str>> = (0..self.keys.len()).map(column).collect();
        let values: Vec<&(dyn ToSql + Sync)> = columns.iter().map(|column| column as &(dyn ToSql + Sync)).collect();
        let rows = self.dialler.run(session.ask(&statement, &values))?;
        self.connection = Some((session, statement));
        let mut found: Vec<Vec<u8>> = vec![Vec::new(); keys.len()];
        for row in rows {
            let (number, object): (i64, &str) = (row.get(0), row.get(1));
            let array = &mut found[number as usize - 1];
            array.push(if array.is_empty() { b'[' } else { b',' });
            array.extend_from_slice(object.as_bytes());
        }
        let raw = |mut array: Vec<u8>| match array.is_empty() {
            true => RawLookupValue::Missing,
            false => {
                array.push(b']');
                RawLookupValue::Document(array)
            }
        };
        Ok(found.into_iter().map(raw).collect())
    }
}
