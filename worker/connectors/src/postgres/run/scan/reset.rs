//! Notices that the values of a followed column have gone back, so that new rows appear below the read position. That
//! happens after `TRUNCATE … RESTART IDENTITY`, a restored backup, or a failover to a replica that was behind.
//!
//! Deleting, updating and vacuuming rows are not resets. Where a change may be either, the user gets a warning.

use super::pages::TableReader;
use super::position::{ScanAnchor, StorageFiles};
use crate::postgres::run::catalog::{SEQUENCES, SOURCES};
use crate::postgres::run::session::CallResult;

/// The state of a followed PostgreSQL table at and below the read position.
#[derive(Clone, Debug)]
pub struct ResetEvidence {
    pub anchor: ScanAnchor,
    /// The anchor's value is greater than that of the previous anchor, at the same position.
    has_risen: bool,
    /// All values in the table are below the position.
    is_behind: bool,
    /// Whether the column's sequence is below the position. None: there is none that the role may read.
    is_sequence_behind: Option<bool>,
}

/// Whether a followed PostgreSQL table was reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetVerdict {
    No,
    Possibly,
    Yes,
}

impl ResetEvidence {
    /// Examines the table, whose `files` were just read. None: the table has no row at or below the position `after`, or
    /// its files have changed meanwhile. No row is read with outdated `files`, so the next poll decides.
    pub async fn gather(
        reader: &TableReader,
        after: &[String],
        previous: Option<&ScanAnchor>,
        files: &StorageFiles,
    ) -> CallResult<Option<Self>> {
        let column = reader.order[0].of_t();
        let rows = &reader.rows;
        let earlier = reader.scan_value(1);
        let position = reader.scan_value(2);
        let version = if reader.table.has_row_versions { "t.xmin::text" } else { "''" };
        let sql = format!(
            "SELECT {column}::text, {version}, {column} > {earlier}, NOT EXISTS (SELECT {rows} AND {column} >= {position}) \
             {rows} AND {column} <= {position} AND ({}) <= ({}) ORDER BY {} LIMIT 1",
            reader.ordering(""),
            reader.order_values(2),
            reader.ordering(" DESC"),
        );

        let earlier = previous.map_or(&after[0], |anchor| &anchor.value);
        let values: Vec<_> = std::iter::once(earlier).chain(after).collect();
        let found = reader.session.read(&sql, &values).await?;

        // The row and the files must be from the same side of a reset: it is recognized by both changing at once.
        if storage_files(reader).await?.has_changed_since(files) {
            return Ok(None);
        }

        let Some(row) = found.first() else { return Ok(None) };
        let anchor = ScanAnchor { value: row.get(0), version: row.get(1), files: files.clone() };
        let is_behind: bool = row.get(3);
        let is_sequence_behind = if is_behind { is_sequence_behind(reader, &after[0]).await? } else { None };
        Ok(Some(ResetEvidence { anchor, has_risen: row.get(2), is_behind, is_sequence_behind }))
    }

    /// Compares the table with its state at the previous poll, if that is known.
    pub fn verdict(&self, previous: Option<&ScanAnchor>) -> ResetVerdict {
        let ScanAnchor { version, files, .. } = &self.anchor;
        let has_new_files = previous.is_some_and(|previous| files.has_new_tables_since(&previous.files));
        let has_new_sequence = previous.is_some_and(|previous| previous.files.sequences != files.sequences);
        let is_altered = previous.is_some_and(|previous| files.is_altered_since(&previous.files));
        let versioned = previous.filter(|previous| !previous.version.is_empty() && !version.is_empty());

        // VACUUM FULL moves rows to a new file, and keeps their versions.
        let is_rewritten = versioned.map_or(has_new_files, |previous| previous.version != *version);
        let has_moved = previous.is_none_or(|previous| previous.value != self.anchor.value);
        if self.has_risen && self.is_behind || has_moved && self.is_sequence_behind == Some(true) {
            return ResetVerdict::Yes;
        }

        // Rewriting the table and deleting its last row between two polls looks the same, except that the sequence stays ahead.
        let looks_truncated = is_rewritten && has_new_files && has_moved && self.is_behind;
        // Altering an identity column gives new versions, files and a new sequence, exactly as RESTART IDENTITY does.
        if is_rewritten && has_new_sequence && !is_altered || looks_truncated && self.is_sequence_behind != Some(false)
        {
            return ResetVerdict::Yes;
        }

        let may_be_refilled = looks_truncated || is_rewritten && has_new_files && files.sequences.is_empty();
        let may_be_restored = has_moved && self.is_behind && self.is_sequence_behind.is_none();
        let may_be_restarted = has_new_sequence && (is_rewritten || versioned.is_none());
        let is_doubtful = self.has_risen || may_be_refilled || may_be_restored || may_be_restarted;
        if is_doubtful { ResetVerdict::Possibly } else { ResetVerdict::No }
    }
}

/// Maximum partitions whose files are stored in the read position.
const PARTITIONS_MAX: usize = 32;

pub async fn storage_files(reader: &TableReader) -> CallResult<StorageFiles> {
    let sql = format!(
        "{SOURCES}{SEQUENCES}, stored AS (
           SELECT c.oid, c.relkind, c.relfilenode, c.relpersistence,
             c.oid <> $1::regclass AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid) AS is_partition
           FROM sources s JOIN pg_class c ON c.oid = s.oid WHERE c.relkind IN ('r', 'p'))
         SELECT
           array_to_string(ARRAY(SELECT relfilenode FROM stored WHERE relkind = 'r' AND NOT is_partition ORDER BY 1), ' '),
           array_to_string(ARRAY(SELECT DISTINCT pg_relation_filenode(oid) FROM sequences WHERE column_name = $2 ORDER BY 1), ' '),
           array_to_string(ARRAY(SELECT concat(oid, ':', relfilenode) FROM stored WHERE relkind = 'r' AND is_partition
             ORDER BY oid DESC LIMIT {PARTITIONS_MAX}), ' '),
           array_to_string(ARRAY(SELECT concat(c.oid, ':', a.atttypid, c.relpersistence) FROM stored c
             LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname::text = $2 WHERE NOT is_partition ORDER BY c.oid), ' ')"
    );

    let found = reader.session.read(&sql, &[&reader.table.name.to_string(), &reader.order[0].name]).await?;
    let row = &found[0];
    Ok(StorageFiles { tables: row.get(0), sequences: row.get(1), partitions: row.get(2), definitions: row.get(3) })
}

async fn is_sequence_behind(reader: &TableReader, position: &str) -> CallResult<Option<bool>> {
    let Ok(position) = position.parse::<i64>() else { return Ok(None) };
    // A sequence that was never used has no last value: its table gets its values elsewhere.
    let sql = format!(
        "{SOURCES}{SEQUENCES} SELECT max(CASE WHEN has_sequence_privilege(oid, 'SELECT, USAGE') THEN pg_sequence_last_value(oid) END)
         FROM sequences WHERE column_name = $2"
    );
    let found = reader.session.read(&sql, &[&reader.table.name.to_string(), &reader.order[0].name]).await?;
    Ok(found[0].get::<_, Option<i64>>(0).map(|last| last < position))
}

#[cfg(test)]
mod tests {
    use super::ResetVerdict::{No, Possibly, Yes};
    use super::*;

    fn anchor([value, version, tables, sequences]: [&str; 4]) -> ScanAnchor {
        let files = StorageFiles { tables: tables.into(), sequences: sequences.into(), ..StorageFiles::default() };
        ScanAnchor { value: value.into(), version: version.into(), files }
    }

    #[test]
    fn resets_are_told_from_ordinary_changes() {
        let (serial, plain, view) = (["100", "x", "t", "s"], ["100", "x", "t", ""], ["100", "", "t", "s"]);
        for (what, before, now, is_sequence_behind, expected) in [
            ("nothing", serial, serial, None, No),
            ("UPDATE", serial, ["100", "y", "t", "s"], None, No),
            ("VACUUM FULL", plain, ["100", "x", "u", ""], None, No),
            ("ALTER COLUMN TYPE", serial, ["100", "y", "u", "s"], None, No),
            ("ALTER SEQUENCE", serial, ["100", "x", "t", "r"], None, No),
            ("DELETE", serial, ["97", "w", "t", "s"], Some(false), No),
            ("VACUUM FULL and DELETE, or TRUNCATE and COPY", serial, ["97", "w", "u", "s"], Some(false), Possibly),
            ("DELETE or a restored backup", plain, ["97", "w", "t", ""], None, Possibly),
            ("the same at the next poll", ["97", "w", "t", ""], ["97", "w", "t", ""], None, No),
            ("a new row below the position", ["97", "w", "t", ""], ["98", "z", "t", ""], None, Yes),
            ("the deleted row is inserted again", ["97", "w", "t", ""], ["100", "z", "t", ""], None, Possibly),
            ("a restored backup", serial, ["97", "w", "t", "s"], Some(true), Yes),
            ("TRUNCATE, fewer rows", plain, ["5", "y", "u", ""], None, Yes),
            ("TRUNCATE, more rows", plain, ["100", "y", "u", ""], None, Possibly),
            ("RESTART IDENTITY, more rows", serial, ["100", "y", "u", "r"], None, Yes),
            ("the same below a view", view, ["100", "", "u", "r"], None, Yes),
            ("ALTER SEQUENCE or a restart below a view", view, ["100", "", "t", "r"], None, Possibly),
        ] {
            let value = |anchor: [&str; 4]| anchor[0].parse::<u32>().expect("a number");
            let (has_risen, is_behind) = (value(now) > value(before), value(now) < 100);
            let evidence = ResetEvidence { anchor: anchor(now), has_risen, is_behind, is_sequence_behind };
            assert_eq!(evidence.verdict(Some(&anchor(before))), expected, "{what}");
        }
    }

    #[test]
    fn partitions_and_definitions_of_a_table_below_a_view_are_compared() {
        let anchor = |[sequences, partitions, definitions]: [&str; 3]| {
            let mut anchor = anchor(["100", "", "", sequences]);
            (anchor.files.partitions, anchor.files.definitions) = (partitions.into(), definitions.into());
            anchor
        };
        let (serial, plain) = (["s", "3:b 2:a", "1:int"], ["", "3:b 2:a", "1:int"]);
        for (what, before, now, expected) in [
            ("partitions come and go", plain, ["", "4:c 3:b", "1:int"], No),
            ("all partitions are replaced", plain, ["", "5:d 4:c", "1:int"], No),
            ("one partition is emptied", plain, ["", "3:b 2:z", "1:int"], No),
            ("a position of an earlier release", ["", "", ""], plain, No),
            ("TRUNCATE", plain, ["", "4:c 3:y 2:z", "1:int"], Possibly),
            ("RESTART IDENTITY", serial, ["r", "3:y 2:z", "1:int"], Yes),
            ("ALTER of the identity column", serial, ["r", "3:y 2:z", "1:bigint"], Possibly),
            ("created again with another type", serial, ["r", "9:y 8:z", "7:bigint"], Yes),
        ] {
            let (before, now) = (anchor(before), anchor(now));
            assert_eq!(now.files.has_changed_since(&before.files), expected != No, "{what}");
            let evidence = ResetEvidence { anchor: now, has_risen: false, is_behind: false, is_sequence_behind: None };
            assert_eq!(evidence.verdict(Some(&before)), expected, "{what}");
        }
    }

    #[test]
    fn files_of_an_earlier_release_are_read() {
        let files: StorageFiles = serde_json::from_str(r#"{"tables":"t","sequences":"s"}"#).expect("it is read");
        assert_eq!(files, anchor(["", "", "t", "s"]).files);
    }
}
