//! The source of a PostgreSQL table with `'scan.mode' = 'snapshot'`: it emits the differences between two snapshots of the
//! table as one batch, so that no checkpoint falls between the changes of one transaction.

use super::scan::{KEY_END, ScanEvent, ScanPosition, ScanThread};
use super::source::{batch, decode_row, scan};
use crate::connector::OpenContext;
use crate::error::{Error, ErrorContext, Result};
use crate::format::{ErrorRows, RowDecoder, decoder};
use crate::postgres::options::PostgresSettings;
use crate::{PollResult, Source, SourceBatch, check_version};
use arrow_array::{Int8Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::connector::{JsonOptions, TableFormat};
use ef_proto::plan;
use ef_proto::schema::{Field, RowKind, Schema};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The position is this format version, then the snapshot as compressed JSON.
const VERSION: u8 = 1;

/// A table's rows by key, both as JSON.
type Snapshot = BTreeMap<String, String>;

/// One subtask of the source. The first subtask reads the table; the others are idle.
pub struct SnapshotSource {
    table: String,
    schema: SchemaRef,
    decoder: Box<dyn RowDecoder>,
    thread: Option<ScanThread>,
    rows: Snapshot,
    keeps_errors: bool,
    /// The rows of the last scan that are in the error table. They are not checkpointed, so a restart reports them again.
    undecodable: Snapshot,
    position: Vec<u8>,
    /// Whether a watermark must still announce that the table has been read once. A declared WATERMARK does so by itself.
    owes_watermark: bool,
    events: VecDeque<PollResult>,
}

impl SnapshotSource {
    pub fn open(
        settings: &PostgresSettings,
        opening: &OpenContext<'_>,
        source: &plan::Source,
        restored: &[Vec<u8>],
    ) -> Result<SnapshotSource> {
        let table = source.table.clone();
        let reads = opening.place.index == 0;
        let position = restored.iter().find(|blob| reads && !blob.is_empty()).cloned().unwrap_or_default();
        let mut rows = Snapshot::new();
        if let Some((version, stored)) = position.split_first() {
            let damaged = || format!("the position of source `{table}` cannot be decoded");
            check_version(&format!("source `{table}`"), (*version).into(), VERSION.into())?;
            rows = serde_json::from_slice(&zstd::decode_all(stored).corrupt(damaged)?).corrupt(damaged)?;
        }

        let columns = Schema::new(source.physical.fields[..source.physical.len() - 1].to_vec());
        let is_read =
            |field: &&Field| columns.index_of(&field.name).is_some() || opening.table.primary_key.contains(&field.name);
        let fields = opening.table.columns.fields.iter().filter(is_read).cloned().collect();

        Ok(SnapshotSource {
            table,
            schema: source.physical.to_arrow(),
            decoder: decoder(&TableFormat::Json(JsonOptions::default()), &columns)?,
            thread: reads.then(|| scan(settings, opening, source, fields, ScanPosition::default())).transpose()?,
            rows,
            keeps_errors: opening.place.keeps_errors,
            undecodable: Snapshot::new(),
            position,
            owes_watermark: source.watermark.is_none(),
            events: [if reads { PollResult::Opened(0) } else { PollResult::Idle }].into(),
        })
    }

    /// Replaces the snapshot, and returns the changelog that leads to the new one.
    fn advance(&mut self, keyed_rows: &[String]) -> Result<SourceBatch> {
        let mut next = Snapshot::new();
        for (key, row) in keyed_rows.iter().filter_map(|row| row.split_once(KEY_END)) {
            if next.insert(key.to_owned(), row.to_owned()).is_some() {
                let what =
                    format!("table `{}`: two rows have the key {key}, expected a unique PRIMARY KEY", self.table);
                return Err(Error::invalid(what));
            }
        }

        let errors = if self.keeps_errors { self.divert_undecodable_rows(&mut next)? } else { None };

        let (kinds, rows): (Vec<i8>, Vec<&str>) =
            changes(&self.rows, &next).map(|(kind, row)| (kind as i8, row)).unzip();
        let bytes = rows.iter().map(|row| row.len() as u64).sum();
        let mut columns = batch(self.decoder.as_mut(), &rows, &self.table, None)?.columns().to_vec();
        columns.push(Arc::new(Int8Array::from(kinds)));

        let failed = || format!("cannot encode the rows of table `{}`", self.table);
        let batch = RecordBatch::try_new(self.schema.clone(), columns).internal(failed)?;
        let json = serde_json::to_vec(&next).internal(failed)?;
        self.position = [vec![VERSION], zstd::bulk::compress(&json, 1).internal(failed)?].concat();
        self.rows = next;
        Ok(SourceBatch { lane: 0, batch, errors, field_errors: 0, field_error: None, bytes })
    }

    /// Takes the undecodable rows out of `next`, and returns the new ones as error rows. Their keys keep their previous
    /// rows, so that a bad update does not act as a delete.
    fn divert_undecodable_rows(&mut self, next: &mut Snapshot) -> Result<Option<RecordBatch>> {
        let reported = std::mem::take(&mut self.undecodable);
        let mut errors = ErrorRows::default();
        for (key, row) in next.iter() {
            if self.rows.get(key) != Some(row)
                && let Some(error) = decode_row(self.decoder.as_mut(), row, &mut Vec::new())?
            {
                if reported.get(key) != Some(row) {
                    errors.push(&self.table, None, None, &error);
                }
                self.undecodable.insert(key.clone(), row.clone());
            }
        }
        // The valid rows are decoded again, in the order of the changelog.
        self.decoder.take()?;

        for key in self.undecodable.keys() {
            match self.rows.get(key) {
                Some(previous) => next.insert(key.clone(), previous.clone()),
                None => next.remove(key),
            };
        }
        errors.take()
    }
}

fn changes<'a>(old: &'a Snapshot, new: &'a Snapshot) -> impl Iterator<Item = (RowKind, &'a str)> {
    let deleted = old.iter().filter(|(key, _)| !new.contains_key(*key)).map(|(_, row)| (RowKind::Delete, row));
    let written = new.iter().flat_map(|(key, row)| match old.get(key) {
        None => vec![(RowKind::Insert, row)],
        Some(before) if before == row => Vec::new(),
        Some(before) => vec![(RowKind::UpdateBefore, before), (RowKind::UpdateAfter, row)],
    });
    deleted.chain(written).map(|(kind, row)| (kind, row.as_str()))
}

impl Source for SnapshotSource {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        match self.thread.as_ref().and_then(ScanThread::next) {
            Some(ScanEvent::Page(page)) => {
                self.events.extend(std::mem::take(&mut self.owes_watermark).then_some(PollResult::Watermark(0, 0)));
                self.advance(&page.rows).map(PollResult::Batch)
            }
            Some(ScanEvent::Failed(error)) => Err(error),
            Some(ScanEvent::Notice(_)) | None => Ok(PollResult::Wait(5)),
        }
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(self.position.clone())
    }

    fn is_bounded(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::cast::AsArray;
    use arrow_array::types::{Int8Type, Int32Type};
    use ef_proto::schema::DataType;

    fn open_source(keeps_errors: bool) -> SnapshotSource {
        let columns = Schema::new(vec![Field::new("v", DataType::Int32, true)]);
        SnapshotSource {
            table: "rules".into(),
            schema: columns.with_op().to_arrow(),
            decoder: decoder(&TableFormat::Json(JsonOptions::default()), &columns).expect("JSON has integers"),
            thread: None,
            rows: Snapshot::new(),
            keeps_errors,
            undecodable: Snapshot::new(),
            position: Vec::new(),
            owes_watermark: false,
            events: VecDeque::new(),
        }
    }

    /// A table with these values, whose keys are their indices.
    fn build_rows(values: &[&str]) -> Vec<String> {
        values.iter().enumerate().map(|(key, value)| format!(r#"{key}{KEY_END}{{"v":{value}}}"#)).collect()
    }

    #[test]
    fn undecodable_row_goes_to_the_error_table_once_and_changes_nothing() {
        const BAD: &str = r#""many""#;
        assert!(open_source(false).advance(&build_rows(&[BAD])).is_err());

        let mut source = open_source(true);
        for (table, expected, error_count) in [
            (vec!["1", BAD], vec![(RowKind::Insert, 1)], 1),
            (vec!["1", BAD, "3"], vec![(RowKind::Insert, 3)], 0),
            (vec![BAD, "2", "3"], vec![(RowKind::Insert, 2)], 1),
            (vec!["4", "2", BAD], vec![(RowKind::UpdateBefore, 1), (RowKind::UpdateAfter, 4)], 1),
            (vec!["4", "2"], vec![(RowKind::Delete, 3)], 0),
        ] {
            let output = source.advance(&build_rows(&table)).expect("bad rows are diverted");
            let values = output.batch.column(0).as_primitive::<Int32Type>();
            let kinds = output.batch.column(1).as_primitive::<Int8Type>();
            let found: Vec<(RowKind, i32)> = (0..output.batch.num_rows())
                .map(|row| (RowKind::from_i8(kinds.value(row)).expect("a row kind"), values.value(row)))
                .collect();

            assert_eq!(found, expected, "{table:?}");
            assert_eq!(output.errors.map_or(0, |errors| errors.num_rows()), error_count, "{table:?}");
        }
    }
}
