//! Encodes a row as an item of a bulk request: the action and the document.

use super::id::DocumentIdEncoder;
use super::options::ElasticsearchOptions;
use crate::connector::TableDeclaration;
use crate::delivery::RequestRowEncoder;
use crate::delivery::names::NameTemplate;
use crate::error::Result;
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::TypedColumnView;
use crate::format::encode::{RowEncoder, encoder, row_kinds};
use arrow_array::RecordBatch;
use ef_proto::connector::TableFormat;
use ef_proto::schema::{RowKind, Schema};

/// Encodes a row as one item of an Elasticsearch bulk request: its action line and its document.
pub struct BulkActionEncoder {
    index: NameTemplate,
    /// None: the table has no PRIMARY KEY.
    ids: Option<DocumentIdEncoder>,
    /// Whether the action is `create` rather than `index`.
    creates: bool,
    texts: PlainTextFormatter,
    documents: Box<dyn RowEncoder>,
    changelog: bool,
    /// The action metadata of the last row, like `{"_index":"readings","_id":"a_1"}}`. The buffer is reused.
    place: Vec<u8>,
    plain: Vec<u8>,
}

/// A batch whose rows are already encoded as JSON documents, ready to become items of a bulk request.
pub struct PreparedDocuments<'a> {
    views: Vec<TypedColumnView<'a>>,
    kinds: Option<Vec<RowKind>>,
    /// The concatenated documents, and where each ends.
    documents: Vec<u8>,
    ends: Vec<usize>,
}

impl PreparedDocuments<'_> {
    fn kind(&self, row: usize) -> RowKind {
        self.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row])
    }
}

impl BulkActionEncoder {
    pub fn new(
        parsed: &ElasticsearchOptions,
        table: &TableDeclaration<'_>,
        schema: &Schema,
    ) -> Result<BulkActionEncoder> {
        let keys: Vec<usize> = table.primary_key.iter().filter_map(|name| schema.index_of(name)).collect();
        let ids = DocumentIdEncoder { keys, delimiter: parsed.delimiter.clone(), format: parsed.id_format };
        Ok(BulkActionEncoder {
            index: parsed.index.clone(),
            ids: Some(ids).filter(|ids| !ids.keys.is_empty()),
            creates: parsed.creates,
            texts: PlainTextFormatter::new(schema),
            documents: encoder(&TableFormat::Json(parsed.json.clone()), schema, false)?,
            changelog: table.changelog,
            place: Vec::new(),
            plain: Vec::new(),
        })
    }

    /// Writes the index and id of a row's document. Without a PRIMARY KEY the service generates an id.
    fn find(&mut self, batch: &PreparedDocuments<'_>, row: usize) -> std::result::Result<(), String> {
        let BulkActionEncoder { index, ids, texts, place, plain, .. } = self;
        plain.clear();
        index.write(texts, &batch.views, row, plain).map_err(|_| "option 'index' names a column that is NULL")?;
        place.clear();
        place.extend_from_slice(b"{\"_index\":");
        write_string(place, &String::from_utf8_lossy(plain));
        if let Some(ids) = ids {
            place.extend_from_slice(b",\"_id\":");
            write_string(place, &ids.id(texts, &batch.views, row)?);
        }
        place.extend_from_slice(b"}}\n");
        Ok(())
    }
}

fn write_string(out: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(out, text).expect("writing to memory cannot fail");
}

impl RequestRowEncoder for BulkActionEncoder {
    type Batch<'a> = PreparedDocuments<'a>;

    fn prepare<'a>(&mut self, batch: &'a RecordBatch) -> Result<PreparedDocuments<'a>> {
        let mut documents = Vec::new();
        let mut ends = Vec::new();
        self.documents.encode_rows(batch, &mut documents, &mut ends)?;
        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        Ok(PreparedDocuments { views: self.texts.views(batch)?, kinds, documents, ends })
    }

    fn row(&mut self, batch: &PreparedDocuments<'_>, row: usize, out: &mut Vec<u8>) -> std::result::Result<(), String> {
        self.find(batch, row)?;
        if batch.kind(row).retracts() {
            out.extend_from_slice(b"{\"delete\":");
            out.extend_from_slice(&self.place);
            return Ok(());
        }
        out.extend_from_slice(if self.creates { b"{\"create\":" } else { b"{\"index\":" });
        out.extend_from_slice(&self.place);
        let start = if row == 0 { 0 } else { batch.ends[row - 1] };
        out.extend_from_slice(&batch.documents[start..batch.ends[row]]);
        out.push(b'\n');
        Ok(())
    }

    fn on_clock(&mut self, now_ms: i64) {
        self.index.on_clock(now_ms);
    }

    /// With `create` the first row of a key stays, so no row replaces another.
    fn key(&self) -> Option<&[u8]> {
        (self.ids.is_some() && !self.creates).then_some(&self.place)
    }

    fn is_replaced(&self, batch: &PreparedDocuments<'_>, row: usize) -> bool {
        batch.kind(row) == RowKind::UpdateBefore
    }
}

#[cfg(test)]
mod tests;
