//! A site's copy of a table that one of its ancestors publishes. Each version is emitted whole, and the site's other
//! sources wait until a checkpoint includes the first. A version is a number of elements of the table's stream.

use super::links::{LinkElement, Links, SentStream, find_offline_ms, is_below, wrap_batch};
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch, new_null_array};
use arrow_row::{RowConverter, SortField};
use ef_proto::connector::{BroadcastOptions, ConnectorSpec, TableCompletion};
use ef_proto::ids::Epoch;
use ef_proto::rpc::CopyStatus;
use ef_proto::schema::{RowKind, Schema};
use ef_worker::connector::sync::lock;
use ef_worker::connector::{PollResult, Source, SourceBatch};
use ef_worker::error::{Error, ErrorContext, Result};
use ef_worker::frame::END_OF_TIME;
use ef_worker::metrics::OperatorMetrics;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const COPY_FAILED: &str = "cannot copy a published table";

#[derive(Clone, Copy, PartialEq)]
enum CopyPhase {
    Unopened,
    Waiting,
    Emitted,
    InCheckpoint(Epoch),
    InUse,
}

pub struct CopySource {
    links: Links,
    site: String,
    publisher: String,
    stream: String,
    is_table_bounded: bool,
    schema: Schema,
    phase: CopyPhase,
    version: Option<usize>,
    /// The metrics of the site's other sources. This one ends after them.
    others: Vec<Arc<OperatorMetrics>>,
}

impl CopySource {
    pub fn open(
        links: &Links,
        site: &str,
        spec: &ConnectorSpec,
        schema: &Schema,
        positions: &[Vec<u8>],
    ) -> Result<CopySource> {
        let all_links = lock(links);
        let (publisher, _) = all_links
            .iter()
            .find(|(name, link)| is_below(site, name) && link.streams.contains_key(&spec.identity))
            .ok_or_else(|| Error::invalid(format!("no parent of site `{site}` publishes the table that it joins")))?;

        Ok(CopySource {
            links: links.clone(),
            site: site.into(),
            publisher: publisher.clone(),
            stream: spec.identity.clone(),
            is_table_bounded: BroadcastOptions::of_spec(spec).is_some_and(|it| it.completion == TableCompletion::End),
            schema: schema.clone(),
            phase: CopyPhase::Unopened,
            version: positions.first().and_then(|position| serde_json::from_slice(position).ok()),
            others: Vec::new(),
        })
    }

    fn read_new_version(&mut self) -> Result<Option<SourceBatch>> {
        let links = lock(&self.links);
        let stream = &links[&self.publisher].streams[&self.stream];
        let elements = stream.list_committed();
        let is_complete = !self.is_table_bounded
            || elements.iter().rev().any(|element| matches!(element, LinkElement::Watermark(END_OF_TIME)));

        let previous = self.version;
        if is_complete && find_offline_ms(&links, &self.site, &self.publisher).is_none() {
            let last_change = elements.iter().rposition(|element| matches!(element, LinkElement::Rows(..)));
            self.version = Some(last_change.map_or(0, |index| index + 1));
        }

        let Some(version) = self.version else { return Ok(None) };
        if self.phase == CopyPhase::Waiting {
            self.phase = CopyPhase::Emitted;
        } else if self.version == previous {
            return Ok(None);
        }
        self.build_batch(&list_current_rows(stream, version)?).map(Some)
    }

    /// As in production, a deletion of NULLs stands for all earlier rows.
    fn build_batch(&self, rows: &[RecordBatch]) -> Result<SourceBatch> {
        let mut columns = Vec::new();
        for (index, field) in self.schema.fields[..self.schema.len() - 1].iter().enumerate() {
            let deletion = new_null_array(&field.ty.to_arrow(), 1);
            let mut values: Vec<&dyn Array> = vec![&deletion];
            values.extend(rows.iter().map(|row| row.column(index).as_ref()));
            columns.push(arrow_select::concat::concat(&values).internal(|| COPY_FAILED.into())?);
        }

        let mut kinds = vec![RowKind::Insert as i8; rows.len() + 1];
        kinds[0] = RowKind::Delete as i8;
        columns.push(Arc::new(Int8Array::from(kinds)));
        wrap_batch(0, &self.schema, columns, rows.len() + 1)
    }
}

/// Applies the changes up to a version. Rows without a key are numbered.
fn list_current_rows(stream: &SentStream, version: usize) -> Result<Vec<RecordBatch>> {
    let key_fields = stream.keys.iter().map(|key| SortField::new(stream.schema.fields[*key].ty.to_arrow()));
    let converter = RowConverter::new(key_fields.collect()).internal(|| COPY_FAILED.into())?;

    let mut rows: BTreeMap<Vec<u8>, RecordBatch> = BTreeMap::new();
    for element in stream.list_committed().iter().take(version) {
        let LinkElement::Rows(batch, written) = element else { continue };
        let batch = select_columns(batch, written, &stream.schema)?;
        let key_columns: Vec<ArrayRef> = stream.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let keys = converter.convert_columns(&key_columns).internal(|| COPY_FAILED.into())?;

        let kinds = batch.column(batch.num_columns() - 1).as_primitive::<Int8Type>();
        for (row, kind) in kinds.values().iter().enumerate() {
            let key =
                if key_columns.is_empty() { rows.len().to_be_bytes().into() } else { keys.row(row).data().into() };
            if RowKind::from_i8(*kind).is_some_and(RowKind::retracts) {
                rows.remove(&key);
            } else {
                rows.insert(key, batch.slice(row, 1));
            }
        }
    }
    Ok(rows.into_values().collect())
}

/// Gives rows of an earlier revision the present columns. A renamed column keeps its position.
fn select_columns(batch: &RecordBatch, written: &Schema, present: &Schema) -> Result<RecordBatch> {
    if written == present {
        return Ok(batch.clone());
    }

    let fields = present.fields.iter().enumerate();
    let positions: Vec<usize> = fields.map(|(index, field)| written.index_of(&field.name).unwrap_or(index)).collect();
    batch.project(&positions).internal(|| COPY_FAILED.into())
}

impl Source for CopySource {
    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.others = others;
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        if self.phase == CopyPhase::Unopened {
            self.phase = CopyPhase::Waiting;
            return Ok(PollResult::Opened(0));
        }
        if let Some(batch) = self.read_new_version()? {
            return Ok(PollResult::Batch(batch));
        }

        let is_needed = self.phase == CopyPhase::Waiting
            || self.others.iter().any(|other| other.watermark_ms.load(Ordering::Relaxed) != END_OF_TIME);
        Ok(if is_needed { PollResult::Wait(10) } else { PollResult::End })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.version).expect("plain data"))
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        if self.phase == CopyPhase::Emitted {
            self.phase = CopyPhase::InCheckpoint(epoch);
        }
        self.position()
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        if matches!(self.phase, CopyPhase::InCheckpoint(first) if first <= epoch) {
            self.phase = CopyPhase::InUse;
        }
        Ok(())
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        let status = CopyStatus { rows: 0, checksum: 0, changed_ms: 0, current_until_ms: None };
        metrics.set_copy((self.phase == CopyPhase::InUse).then_some(status));
    }
}
