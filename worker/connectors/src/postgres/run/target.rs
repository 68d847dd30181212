//! The statements that write rows to a table. Rows without a key are copied into it. Rows with a key are copied into a
//! temporary table, the stage, from which they are upserted or deleted. The stage is also used where the server refuses
//! COPY: for views and with row-level security. All of this works for a TimescaleDB hypertable too.

use super::batch::CopyLayout;
use super::catalog::{DatabaseColumn, DatabaseTable};
use super::refusal::is_caused_by_row;
use super::session::{CallResult, PostgresSession};
use super::types::{TransferDirection, check, split};
use crate::error::Result;
use crate::postgres::name::quoted;
use bytes::Bytes;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::OP_COLUMN;
use tokio_postgres::error::{DbError, SqlState};

/// The column of the stage that numbers its rows.
const ORDINAL: &str = "_edgeflow_ordinal";

/// A PostgreSQL table that a sink writes to, and the statements for rows of one layout.
pub struct WriteTarget {
    /// The columns of the table that the rows have no value for.
    omitted: Vec<String>,
    copy: String,
    stage: Option<Stage>,
}

/// The statements on the temporary table.
struct Stage {
    create: String,
    delete: String,
    insert: String,
    clear: String,
}

fn names(columns: &[DatabaseColumn]) -> String {
    columns.iter().map(|column| quoted(&column.name)).collect::<Vec<_>>().join(", ")
}

/// Whether the server takes two values of the column as equal only if the sink writes the same text for them.
fn is_equal_as_text(column: &DatabaseColumn) -> bool {
    let (ty, modifiers) = split(&column.ty);
    match ty.as_str() {
        "text" => column.loose_collation.is_none(),
        // A length limit removes excess trailing spaces.
        "character varying" => column.loose_collation.is_none() && modifiers.is_empty(),
        "boolean" | "smallint" | "integer" | "bigint" | "bytea" | "date" => true,
        other => other.starts_with("timestamp with"),
    }
}

impl WriteTarget {
    /// Fails if the rows do not fit the table. `is_pooled`: other clients use the server connection between transactions.
    pub fn new(table: &DatabaseTable, layout: &CopyLayout, is_pooled: bool) -> Result<WriteTarget> {
        check(table, &layout.fields, TransferDirection::Written)?;
        let columns =
            layout.fields.iter().map(|field| table.column(&field.name).cloned()).collect::<Result<Vec<_>>>()?;
        let omitted = table.columns.iter().filter(|column| !columns.contains(column)).map(|column| column.name.clone());
        let omitted = omitted.collect();
        let target = &table.name;
        let all = names(&columns);
        let (keys, values) = columns.split_at(layout.keys);
        if keys.is_empty() && table.accepts_copy {
            return Ok(WriteTarget { omitted, copy: format!("COPY {target} ({all}) FROM STDIN"), stage: None });
        }

        // The stage has the base types of domains, because a deleted row is NULL in all but its key.
        let define = |column: &DatabaseColumn| {
            let collation = column.loose_collation.as_ref().map(|name| format!(" COLLATE {name}")).unwrap_or_default();
            format!("{} {}{collation}", quoted(&column.name), column.ty)
        };
        let has_spellings = !keys.iter().all(is_equal_as_text);
        let mut definition: Vec<String> = columns.iter().map(define).collect();
        definition.push(format!("{OP_COLUMN} boolean DEFAULT false"));
        definition.extend(has_spellings.then(|| format!("{ORDINAL} bigserial")));

        let definition = definition.join(", ");
        let stage = format!("pg_temp.edgeflow_rows_{:016x}", hash_bytes(definition.as_bytes()));
        // Creating a table for each transaction bloats the catalog, so a connection that is not shared keeps its stage.
        let on_commit = if is_pooled { "DROP" } else { "DELETE ROWS" };
        let key = names(keys);

        // One key may have several spellings, as a uuid has. Only the server knows which rows have the same key.
        let rows = if has_spellings {
            format!("(SELECT DISTINCT ON ({key}) * FROM {stage} ORDER BY {key}, {ORDINAL} DESC)")
        } else {
            stage.clone()
        };
        let same: Vec<String> = keys.iter().map(|column| format!("t.{0} = s.{0}", quoted(&column.name))).collect();
        let set: Vec<String> =
            values.iter().map(|column| format!("{0} = EXCLUDED.{0}", quoted(&column.name))).collect();
        let (flag, on_conflict) = match (keys, values) {
            ([], _) => (String::new(), String::new()),
            (_, []) => (format!(", {OP_COLUMN}"), format!(" ON CONFLICT ({key}) DO NOTHING")),
            _ => (format!(", {OP_COLUMN}"), format!(" ON CONFLICT ({key}) DO UPDATE SET {}", set.join(", "))),
        };

        let statements = Stage {
            create: format!(
                "SET LOCAL client_min_messages = warning; \
                 CREATE TEMPORARY TABLE IF NOT EXISTS {stage} ({definition}) ON COMMIT {on_commit}"
            ),
            delete: format!("DELETE FROM {target} t USING {rows} s WHERE s.{OP_COLUMN} AND {}", same.join(" AND ")),
            insert: format!(
                "INSERT INTO {target} ({all}) OVERRIDING SYSTEM VALUE SELECT {all} FROM {rows} s WHERE NOT {OP_COLUMN}{on_conflict}"
            ),
            clear: format!("TRUNCATE {stage}"),
        };
        Ok(WriteTarget { omitted, copy: format!("COPY {stage} ({all}{flag}) FROM STDIN"), stage: Some(statements) })
    }

    /// Prepares the open transaction for [`WriteTarget::write`].
    pub async fn open(&self, session: &PostgresSession) -> CallResult<()> {
        match &self.stage {
            Some(stage) => session.execute(&stage.create).await,
            None => Ok(()),
        }
    }

    /// Writes lines of COPY. Before the transaction writes more, it must call [`WriteTarget::clear`]. The role needs the
    /// DELETE privilege only if `deletes` is set.
    pub async fn write(&self, session: &PostgresSession, lines: Bytes, deletes: bool) -> CallResult<()> {
        session.copy(&self.copy, lines).await?;
        match &self.stage {
            Some(stage) if deletes => session.execute(&format!("{}; {}", stage.delete, stage.insert)).await,
            Some(stage) => session.execute(&stage.insert).await,
            None => Ok(()),
        }
    }

    /// Removes the written rows from the stage.
    pub async fn clear(&self, session: &PostgresSession) -> CallResult<()> {
        match &self.stage {
            Some(stage) => session.execute(&stage.clear).await,
            None => Ok(()),
        }
    }

    /// Whether a row can be the cause of this error. A NOT NULL column that the sink does not write refuses every row.
    pub fn blames_row(&self, error: &DbError) -> bool {
        let is_omitted = error.column().is_some_and(|name| self.omitted.iter().any(|omitted| omitted == name));
        is_caused_by_row(error.code().code()) && !(is_omitted && *error.code() == SqlState::NOT_NULL_VIOLATION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::{DataType, Field};

    fn insert(columns: &[(&str, &str)]) -> String {
        let table = DatabaseTable::of("\"a\"\"; --\"", columns);
        let fields = columns.iter().map(|(name, _)| Field::new(*name, DataType::String, true)).collect();
        let layout = CopyLayout { fields, keys: 1, marks_table: String::new() };
        WriteTarget::new(&table, &layout, false).expect("they fit").stage.expect("there is a key").insert
    }

    #[test]
    fn names_of_users_stay_names() {
        let upsert = insert(&[("id", "text"), ("v\"; --", "text")]);
        assert!(upsert.starts_with("INSERT INTO \"a\"\"; --\" (\"id\", \"v\"\"; --\") "), "{upsert}");
        assert!(
            upsert.ends_with("ON CONFLICT (\"id\") DO UPDATE SET \"v\"\"; --\" = EXCLUDED.\"v\"\"; --\""),
            "{upsert}"
        );
        assert!(insert(&[("id", "text")]).ends_with("DO NOTHING"));
    }

    #[test]
    fn server_sorts_the_stage_only_for_keys_with_several_spellings() {
        for (ty, sorts) in [("text", false), ("uuid", true), ("character(4)", true), ("character varying(4)", true)] {
            assert_eq!(insert(&[("id", ty)]).contains("DISTINCT ON"), sorts, "{ty}");
        }
    }
}
