//! Writes batches to the table: rows without a key by COPY into it, and rows with a key by COPY into a temporary table,
//! from which they are upserted or deleted. This also works for a TimescaleDB hypertable.
//!
//! Rows with a commit mark are written exactly once: the mark is inserted into a separate table in the same
//! transaction, so if the mark already exists, so do the rows. Two transactions with the same mark serialise on it.
//!
//! Other rows are written again after a failure. So before a connection writes, this job's stale connections are
//! terminated: anything that they might still write is older than the new rows.

use super::batch::{PostgresCommitMark, PostgresWriteBatch};
use super::columns::{TransferDirection, check, columns};
use super::session::{PostgresCallError, PostgresDialler, PostgresSession};
use crate::SubtaskContext;
use crate::delivery::{DeliveryClient, DeliveryOutcome};
use crate::error::{Error, ErrorCode, Result};
use crate::net::retry::AttemptError;
use crate::postgres::name::{TableName, quoted};
use crate::postgres::options::PostgresSettings;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::{Field, OP_COLUMN};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_postgres::Statement;

/// The temporary table that stages changed rows. Each connection has its own.
const STAGE: &str = "pg_temp.edgeflow_rows";

/// The client that writes batches to a PostgreSQL table, on the sink's delivery thread.
pub struct PostgresWriter {
    dialler: PostgresDialler,
    connection: Option<Connection>,
    target: Target,
    marks: Option<TableName>,
    rivals: String,
    incarnation: u64,
    /// The newest epoch of this sink instance whose rows are committed in PostgreSQL.
    written: Arc<AtomicU64>,
    /// The unique name under which this sink instance records its committed epochs in PostgreSQL.
    writer: String,
}

/// A connection to PostgreSQL, with its prepared COPY statement.
struct Connection {
    session: PostgresSession,
    copy: Statement,
}

/// The PostgreSQL table that a sink writes to, with its columns and key.
struct Target {
    table: TableName,
    /// The fields in COPY order.
    fields: Vec<Field>,
    /// The number of leading fields that form the key.
    keys: usize,
}

impl Target {
    fn names(&self, fields: &[Field], before: &str, between: &str) -> String {
        let names: Vec<String> = fields.iter().map(|field| format!("{before}{}", quoted(&field.name))).collect();
        names.join(between)
    }

    fn stage(&self) -> String {
        let (table, names) = (&self.table, self.names(&self.fields, "", ", "));
        format!(
            "CREATE TEMPORARY TABLE edgeflow_rows ON COMMIT DELETE ROWS AS \
             SELECT {names}, false AS \"{OP_COLUMN}\" FROM {table} WITH NO DATA"
        )
    }

    fn copy(&self) -> String {
        let names = self.names(&self.fields, "", ", ");
        match self.keys {
            0 => format!("COPY {} ({names}) FROM STDIN", self.table),
            _ => format!("COPY {STAGE} ({names}, \"{OP_COLUMN}\") FROM STDIN"),
        }
    }

    fn delete(&self) -> String {
        let same = |field: &Field| format!("t.{0} = s.{0}", quoted(&field.name));
        let same: Vec<String> = self.fields[..self.keys].iter().map(same).collect();
        format!("DELETE FROM {} t USING {STAGE} s WHERE s.\"{OP_COLUMN}\" AND {}; ", self.table, same.join(" AND "))
    }

    fn upsert(&self) -> String {
        let (keys, values) = self.fields.split_at(self.keys);
        let (names, keys) = (self.names(&self.fields, "", ", "), self.names(keys, "", ", "));
        let set = |field: &Field| format!("{0} = EXCLUDED.{0}", quoted(&field.name));
        let set: Vec<String> = values.iter().map(set).collect();
        let change = if set.is_empty() { "NOTHING".into() } else { format!("UPDATE SET {}", set.join(", ")) };
        format!(
            "INSERT INTO {} ({names}) SELECT {names} FROM {STAGE} WHERE NOT \"{OP_COLUMN}\" ON CONFLICT ({keys}) DO {change}; ",
            self.table
        )
    }
}

/// SQL that terminates the connections of earlier runs of the job, and older ones of this subtask. Connections are
/// named `edgeflow:<job and operator>:<incarnation>:<subtask>`, where the incarnation is the run's number. The SQL
/// returns how many it has terminated, and the number of the newest run if that is newer than this one.
fn rivals(family: u64, incarnation: u64, subtask: u32) -> String {
    format!(
        "SELECT count(CASE WHEN incarnation < {incarnation} OR incarnation = {incarnation} AND subtask = {subtask} \
                      THEN pg_terminate_backend(pid) END), \
                max(CASE WHEN incarnation > {incarnation} THEN incarnation END) \
         FROM (SELECT pid, split_part(application_name, ':', 3)::bigint AS incarnation, \
                      split_part(application_name, ':', 4)::bigint AS subtask \
               FROM pg_stat_activity \
               WHERE application_name LIKE 'edgeflow:{family:016x}:%' AND pid <> pg_backend_pid()) others"
    )
}

impl PostgresWriter {
    /// Creates the writer without connecting. `fields`: in COPY order, the first `keys` being the key. `writer`: the
    /// name in its own commit marks; None: no row has a mark.
    pub fn new(
        settings: &PostgresSettings,
        fields: Vec<Field>,
        keys: usize,
        writer: Option<String>,
        place: &SubtaskContext,
    ) -> Result<PostgresWriter> {
        let family = hash_bytes(format!("{}/{}", place.job, place.operator).as_bytes());
        let name = format!("edgeflow:{family:016x}:{}:{}", place.incarnation, place.index);
        Ok(PostgresWriter {
            dialler: PostgresDialler::new(&settings.server, name, place)?,
            connection: None,
            target: Target { table: settings.table.clone(), fields, keys },
            marks: writer.is_some().then(|| settings.sink.marks.clone()),
            rivals: rivals(family, place.incarnation, place.index),
            incarnation: place.incarnation,
            written: Arc::default(),
            writer: writer.unwrap_or_default(),
        })
    }

    pub fn written(&self) -> Arc<AtomicU64> {
        self.written.clone()
    }

    fn deliver(&mut self, batch: &PostgresWriteBatch) -> std::result::Result<(), AttemptError> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let session = self.dialler.connect()?;
                self.dialler.run(self.prepare(session))?
            }
        };
        self.dialler.run(self.write(&connection, batch))?;
        self.connection = Some(connection);
        if let Some(mark) = batch.mark.as_ref().filter(|mark| mark.writer == self.writer) {
            self.written.store(mark.epoch, Ordering::Release);
        }
        Ok(())
    }

    /// Prepares a new connection. Every problem with the table is detected here, before there are rows.
    async fn prepare(&self, session: PostgresSession) -> std::result::Result<Connection, PostgresCallError> {
        // A commit must be on the server's disk when it is acknowledged.
        const DURABLE: &str = "SELECT set_config('synchronous_commit', 'on', false) \
                               WHERE current_setting('synchronous_commit') = 'off'";
        session.execute(DURABLE).await?;
        self.end_rivals(&session).await?;
        let Target { table, fields, keys } = &self.target;
        check(table, fields, &columns(&session, table).await?, TransferDirection::Written)?;
        if *keys > 0 {
            session.execute(&self.target.stage()).await?;
            session.execute(&(self.target.delete() + &self.target.upsert())).await?;
        }
        if let Some(marks) = &self.marks {
            let found = session.query("SELECT to_regclass($1::text) IS NOT NULL", &[&marks.to_string()]).await?;
            if !found[0].get::<_, bool>(0) {
                // The advisory lock keeps two subtasks from creating the table concurrently.
                let create = format!(
                    "BEGIN; SELECT pg_advisory_xact_lock({}); \
                     CREATE TABLE IF NOT EXISTS {marks} (writer text PRIMARY KEY, epoch bigint NOT NULL, \
                     written_at timestamptz NOT NULL DEFAULT now()); COMMIT",
                    hash_bytes(b"edgeflow marks") as i64
                );
                session.execute(&create).await?;
            }
        }
        let copy = session.prepare(&self.target.copy()).await?;
        Ok(Connection { session, copy })
    }

    async fn end_rivals(&self, session: &PostgresSession) -> std::result::Result<(), PostgresCallError> {
        const LOOKS: u32 = 100;
        for _ in 0..LOOKS {
            let found = session.query(&self.rivals, &[]).await?;
            let (ended, newer): (i64, Option<i64>) = (found[0].get(0), found[0].get(1));
            if let Some(newer) = newer {
                let what = format!(
                    "deployment {newer} of this job already writes to this server, and this is the older \
                 deployment {}",
                    self.incarnation
                );
                return Err(Error::new(ErrorCode::Conflict, what).into());
            }
            if ended == 0 {
                return Ok(());
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        Err(PostgresCallError::Io("connections of earlier deployments could not be terminated".into()))
    }

    async fn write(
        &self,
        connection: &Connection,
        batch: &PostgresWriteBatch,
    ) -> std::result::Result<(), PostgresCallError> {
        let Connection { session, copy } = connection;
        let keyed = self.target.keys > 0;
        if let ([chunk], None, false) = (&batch.chunks[..], &batch.mark, keyed) {
            return session.copy(copy, chunk.unpack()?).await;
        }
        session.execute("BEGIN").await?;
        if let Some(mark) = &batch.mark
            && !self.mark(session, mark).await?
        {
            return session.execute("ROLLBACK").await;
        }
        for (at, chunk) in batch.chunks.iter().enumerate() {
            if keyed && at > 0 {
                session.execute(&format!("TRUNCATE {STAGE}")).await?;
            }
            session.copy(copy, chunk.unpack()?).await?;
            if keyed {
                let delete = if chunk.deletes { self.target.delete() } else { String::new() };
                session.execute(&(delete + &self.target.upsert())).await?;
            }
        }
        session.execute("COMMIT").await
    }

    /// Inserts the commit mark. False: the rows were already written.
    async fn mark(
        &self,
        session: &PostgresSession,
        PostgresCommitMark { writer, epoch }: &PostgresCommitMark,
    ) -> std::result::Result<bool, PostgresCallError> {
        let marks = self.marks.as_ref();
        let marks = marks.ok_or_else(|| {
            Error::new(ErrorCode::Internal, "the rows have a commit marker, but there is no table for commit markers")
        })?;
        let sql = format!(
            "INSERT INTO {marks} AS m (writer, epoch) VALUES ($1, $2) ON CONFLICT (writer) DO UPDATE \
             SET epoch = EXCLUDED.epoch, written_at = now() WHERE m.epoch < EXCLUDED.epoch RETURNING true"
        );
        Ok(!session.query(&sql, &[writer, &(*epoch as i64)]).await?.is_empty())
    }
}

impl DeliveryClient for PostgresWriter {
    type Parcel = PostgresWriteBatch;

    fn carry(&mut self, batch: &mut PostgresWriteBatch) -> DeliveryOutcome {
        match self.deliver(batch) {
            Ok(()) => DeliveryOutcome::Delivered,
            Err(AttemptError::Later(why)) => DeliveryOutcome::Retry { why, after_ms: None },
            Err(AttemptError::Never(error)) => DeliveryOutcome::Failed(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::DataType;

    #[test]
    fn names_of_users_stay_names() {
        let field = |name: &str| Field::new(name, DataType::Int64, true);
        let table =
            TableName::parse("a\"; DROP TABLE b; --").unwrap_or(TableName { schema: None, table: "a\"; --".into() });
        let target = Target { table, fields: vec![field("id"), field("v\"; --")], keys: 1 };
        let upsert = target.upsert();
        assert!(upsert.starts_with("INSERT INTO \"a\"\"; --\" (\"id\", \"v\"\"; --\") SELECT"), "{upsert}");
        assert!(
            upsert.ends_with("ON CONFLICT (\"id\") DO UPDATE SET \"v\"\"; --\" = EXCLUDED.\"v\"\"; --\"; "),
            "{upsert}"
        );
        let only_keys = Target { fields: vec![field("id")], ..target };
        assert!(only_keys.upsert().ends_with("DO NOTHING; "));
    }
}
