//! Encodes changelog rows, with their data as in `json`. Rows of an insert-only stream are `+I`.
//!
//! `changelog-json`: `{"op":"+U","data":{…}}`. `debezium-json`, as Flink writes it: +I and +U are creations (`c`), -U
//! and -D are deletions (`d`). An update is therefore two messages, from which a consumer materializes the same table.

use super::json::{JsonObjectWriter, kind, kinds};
use crate::error::Result;
use arrow_array::RecordBatch;
use ef_proto::connector::JsonOptions;
use ef_proto::schema::{RowKind, Schema};

/// Encodes changelog rows as `changelog-json`, `debezium-json` or `canal-json`.
pub(super) struct ChangelogJsonEncoder {
    object: JsonObjectWriter,
    changelog: bool,
    envelope: Envelope,
}

/// A function that returns the JSON text to write before and after a row's data, for each kind of change.
type Envelope = fn(RowKind) -> (&'static str, &'static str);

pub(super) fn changelog_json(kind: RowKind) -> (&'static str, &'static str) {
    let before = match kind {
        RowKind::Insert => r#"{"op":"+I","data":"#,
        RowKind::UpdateBefore => r#"{"op":"-U","data":"#,
        RowKind::UpdateAfter => r#"{"op":"+U","data":"#,
        RowKind::Delete => r#"{"op":"-D","data":"#,
    };
    (before, "}")
}

pub(super) fn debezium_json(kind: RowKind) -> (&'static str, &'static str) {
    if kind.retracts() {
        (r#"{"before":"#, r#","after":null,"op":"d"}"#)
    } else {
        (r#"{"before":null,"after":"#, r#","op":"c"}"#)
    }
}

pub(super) fn canal_json(kind: RowKind) -> (&'static str, &'static str) {
    (r#"{"data":["#, if kind.retracts() { r#"],"type":"DELETE"}"# } else { r#"],"type":"INSERT"}"# })
}

impl ChangelogJsonEncoder {
    pub fn new(options: &JsonOptions, schema: &Schema, changelog: bool, envelope: Envelope) -> ChangelogJsonEncoder {
        ChangelogJsonEncoder { object: JsonObjectWriter::new(options.timestamps, schema), changelog, envelope }
    }
}

impl super::RowEncoder for ChangelogJsonEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = self.object.views(batch)?;
        let kinds = if self.changelog { Some(kinds(batch)?) } else { None };
        for row in 0..batch.num_rows() {
            let (before, behind) = (self.envelope)(kinds.map_or(Ok(RowKind::Insert), |kinds| kind(kinds[row]))?);
            out.extend_from_slice(before.as_bytes());
            self.object.write(&views, row, out);
            out.extend_from_slice(behind.as_bytes());
            end(out);
        }
        Ok(())
    }
}
