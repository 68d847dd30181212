//! The source that keeps a site's copy of a broadcast table. It emits each version whole, stores it in the next checkpoint,
//! and reports it as in use once that checkpoint has completed. The sources whose rows are joined with the copy wait for
//! that report after every start.

use super::subscriber::{ReceivedCopy, TableSubscriber};
use super::{SiteTableCopy, stored};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::metrics::OperatorMetrics;
use crate::sync::lock;
use crate::{PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext};
use arrow_array::{ArrayRef, Int8Array, RecordBatch, new_null_array};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat;
use ef_columns::row_format::RowFormat;
use ef_proto::connector::ConnectorSpec;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::CopyStatus;
use ef_proto::schema::RowKind;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// The position is this format version, the time until which the copy was current, and the copy. Empty: there is no copy.
const VERSION: u8 = 1;

const POLL_MS: u64 = 10;

/// Keeps a site's copy of a broadcast table, and emits it to the joins that use it.
pub struct TableCopySource {
    schema: SchemaRef,
    values: RowFormat,
    clock: ProcessingClock,
    received: Arc<Mutex<ReceivedCopy>>,
    /// The copy that checkpoints store, with its encoding.
    stored: Option<(Arc<SiteTableCopy>, Vec<u8>)>,
    phase: Phase,
    in_use: Option<CopyStatus>,
    current_until_ms: i64,
    wants_checkpoint: bool,
    /// The metrics of the job's other sources. This one ends after them.
    others: Vec<Arc<OperatorMetrics>>,
    _subscriber: oneshot::Sender<Infallible>,
}

/// How far the stored copy has come. A newer one is emitted only when that is in use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unopened,
    Unsent,
    Emitted,
    InCheckpoint(Epoch),
    InUse,
}

impl TableCopySource {
    pub fn open(
        source: &plan::Source,
        spec: &ConnectorSpec,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<TableCopySource> {
        let table = source.table.clone();
        let unknown = || Error::corrupt(format!("the stored copy of table `{table}` has an unknown format"));
        let (mut stored, mut current_until_ms) = (None, 0);
        if let Some(blob) = restored.first().filter(|blob| !blob.is_empty()) {
            let (time, copy) = blob.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk).ok_or_else(unknown)?;
            stored = Some((Arc::new(SiteTableCopy::decode(copy)?), copy.to_vec()));
            current_until_ms = i64::from_le_bytes(*time);
        }
        let columns = &source.physical.fields[..source.physical.len() - 1];
        let values = RowFormat::of(columns).invalid(|| format!("the columns of table `{table}` cannot be copied"))?;
        let alone = || Error::invalid(format!("table `{table}` is copied from a parent, and this worker has none"));
        let parent = place.bridges.up().ok_or_else(alone)?.clone();
        let copy = stored.as_ref().map(|(copy, _)| copy.clone());
        let received = Arc::new(Mutex::new(ReceivedCopy { copy, is_current: false }));
        let subscriber = TableSubscriber {
            table,
            stream: spec.identity.clone(),
            site: stored::options(spec)?.site,
            parent,
            received: received.clone(),
            stall: place.stall_reasons.reporter(),
        };
        Ok(TableCopySource {
            schema: source.physical.to_arrow(),
            values,
            clock,
            received,
            stored,
            phase: Phase::Unopened,
            in_use: None,
            current_until_ms,
            wants_checkpoint: false,
            others: Vec::new(),
            _subscriber: subscriber.start()?,
        })
    }

    /// A deletion that stands for all earlier rows, then the rows of the copy.
    fn batch(&self, copy: &SiteTableCopy) -> Result<RecordBatch> {
        let failed = || "cannot build the rows of a table's copy".to_owned();
        let rows = self.values.decode(copy.rows(), "cannot read the rows of a table's copy")?;
        let with_deletion =
            |column: &ArrayRef| concat(&[&new_null_array(column.data_type(), 1), column]).internal(failed);
        let mut columns = rows.iter().map(with_deletion).collect::<Result<Vec<_>>>()?;
        let kinds = [RowKind::Delete as i8].into_iter().chain(copy.rows().map(|_| RowKind::Insert as i8));
        columns.push(Arc::new(Int8Array::from_iter_values(kinds)));
        RecordBatch::try_new(self.schema.clone(), columns).internal(failed)
    }
}

impl Source for TableCopySource {
    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.others = others;
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if self.phase == Phase::Unopened {
            self.phase = Phase::Unsent;
            return Ok(PollResult::Opened(0));
        }
        let ReceivedCopy { copy, is_current } = lock(&self.received).clone();
        if is_current {
            self.current_until_ms = (self.clock)();
        }
        if let Some(status) = &mut self.in_use {
            status.current_until_ms = (!is_current).then_some(self.current_until_ms);
        }
        // The restored copy is used first, so that replayed rows meet the version that they met before.
        let is_new = |copy: &Arc<SiteTableCopy>| match &self.stored {
            Some((stored, _)) => self.phase == Phase::InUse && stored.checksum() != copy.checksum(),
            None => true,
        };
        if let Some(copy) = copy.filter(is_new) {
            let bytes = copy.encode();
            (self.stored, self.phase) = (Some((copy, bytes)), Phase::Unsent);
        }
        let has_ended = |other: &Arc<OperatorMetrics>| other.watermark_ms.load(Ordering::Relaxed) == END_OF_TIME;
        Ok(match &self.stored {
            Some((copy, bytes)) if self.phase == Phase::Unsent => {
                let (batch, bytes) = (self.batch(copy)?, bytes.len() as u64);
                (self.phase, self.wants_checkpoint) = (Phase::Emitted, true);
                PollResult::Batch(SourceBatch {
                    lane: 0,
                    batch,
                    errors: None,
                    field_errors: 0,
                    field_error: None,
                    bytes,
                })
            }
            _ if !self.others.is_empty() && self.others.iter().all(has_ended) => PollResult::End,
            _ => PollResult::Wait(POLL_MS),
        })
    }

    fn position(&self) -> Result<Vec<u8>> {
        let blob = |(_, copy): &(_, Vec<u8>)| [&[VERSION][..], &self.current_until_ms.to_le_bytes(), copy].concat();
        Ok(self.stored.as_ref().map(blob).unwrap_or_default())
    }

    fn bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        if self.phase == Phase::Emitted {
            self.phase = Phase::InCheckpoint(epoch);
        }
        self.position()
    }

    fn completed(&mut self, epoch: Epoch) -> Result<()> {
        if let (Phase::InCheckpoint(first), Some((copy, _))) = (self.phase, &self.stored)
            && first <= epoch
        {
            let current_until_ms = (!lock(&self.received).is_current).then_some(self.current_until_ms);
            let (rows, checksum, changed_ms) = (copy.rows().len() as u64, copy.checksum(), copy.changed_ms());
            (self.phase, self.in_use) =
                (Phase::InUse, Some(CopyStatus { rows, checksum, changed_ms, current_until_ms }));
        }
        Ok(())
    }

    fn wants_checkpoint(&mut self) -> bool {
        std::mem::take(&mut self.wants_checkpoint)
    }

    fn count(&self, to: &OperatorMetrics) {
        to.set_copy(self.in_use);
    }
}
