//! The source that keeps a site's copy of a broadcast table. It emits each version whole, stores it in the next checkpoint,
//! and reports it as in use once that checkpoint has completed. The sources whose rows are joined with the copy wait for
//! that report after every start.

use super::subscriber::{ReceivedCopy, TableSubscriber};
use super::versions::CopyVersions;
use super::{SiteTableCopy, stored};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::metrics::{OperatorMetrics, StallReporter};
use crate::sync::lock;
use crate::{PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext};
use arrow_array::{ArrayRef, Int8Array, RecordBatch, new_null_array};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat;
use ef_columns::row_format::RowFormat;
use ef_proto::connector::ConnectorSpec;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::{CopyStatus, SubtaskStallKind};
use ef_proto::schema::RowKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The position is this format version, the time until which the copy was current, and the copy. Empty: there is no copy.
const VERSION: u8 = 1;

const POLL_MS: u64 = 10;

/// How long the first attempt to start a revision waits for a new copy. The job reads no rows meanwhile.
const FIRST_COPY_MS: u64 = 1_500;

/// A copy of this size has a state file of its own. While it is current, its stored time is rounded down, so that the file rarely
/// changes. Release 0.2 does not read that file, and fetches the copy again.
const LARGE_COPY_BYTES: usize = 8 << 10;
const STORED_TIME_STEP_MS: i64 = 6 * 3_600_000;

/// Keeps a site's copy of a broadcast table, and emits it to the joins that use it.
pub struct TableCopySource {
    schema: SchemaRef,
    values: RowFormat,
    clock: ProcessingClock,
    received: Arc<Mutex<ReceivedCopy>>,
    versions: CopyVersions,
    /// The copy that checkpoints store.
    encoded: Option<Vec<u8>>,
    is_open: bool,
    in_use: Option<CopyStatus>,
    current_until_ms: i64,
    wants_checkpoint: bool,
    /// The metrics of the job's other sources. This one ends after them.
    others: Vec<Arc<OperatorMetrics>>,
    stall: StallReporter,
    /// No earlier run of the job has subscribed to the table.
    is_first_subscription: bool,
    /// See [`SubtaskContext::last`].
    last: Arc<AtomicBool>,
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
        let mut stored = None;
        let mut current_until_ms = 0;
        if let Some(blob) = restored.first().filter(|blob| !blob.is_empty()) {
            let (time, copy) = blob.strip_prefix(&[VERSION]).and_then(<[u8]>::split_first_chunk).ok_or_else(unknown)?;
            stored = Some((Arc::new(SiteTableCopy::decode(copy)?), copy.to_vec()));
            current_until_ms = i64::from_le_bytes(*time);
        }
        let columns = &source.physical.fields[..source.physical.len() - 1];
        let values = RowFormat::of(columns).invalid(|| format!("the columns of table `{table}` cannot be copied"))?;
        let alone = || Error::invalid(format!("table `{table}` is copied from a parent, and this worker has none"));
        let parent = place.bridges.up().ok_or_else(alone)?.clone();
        let (restored, encoded) = stored.unzip();
        let subscriber =
            TableSubscriber { table, stream: spec.identity.clone(), site: stored::options(spec)?.site, parent };
        let (received, is_first_subscription) = place.bridges.copies.subscribe(subscriber, restored.clone())?;
        let versions = CopyVersions::new(restored, lock(&received).copy.clone());

        Ok(TableCopySource {
            schema: source.physical.to_arrow(),
            values,
            clock,
            received,
            versions,
            encoded,
            is_open: false,
            in_use: None,
            current_until_ms,
            wants_checkpoint: false,
            others: Vec::new(),
            stall: place.stall_reasons.reporter(),
            is_first_subscription,
            last: place.last.clone(),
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

    /// A revision without its copies could raise no alarms. The subscription continues, so a later attempt finds the copy.
    fn check_ready(&mut self) -> Result<()> {
        for _ in 0..FIRST_COPY_MS / POLL_MS {
            if !self.is_first_subscription || lock(&self.received).copy.is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(POLL_MS));
        }

        match &*lock(&self.received) {
            ReceivedCopy { copy: None, obstacle: Some(obstacle), .. } => {
                Err(Error::new(ErrorCode::Unavailable, format!("the previous revision keeps running while {obstacle}")))
            }
            _ => Ok(()),
        }
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if !std::mem::replace(&mut self.is_open, true) {
            return Ok(PollResult::Opened(0));
        }

        let ReceivedCopy { copy, is_current, obstacle, .. } = lock(&self.received).clone();
        match obstacle {
            Some(obstacle) => self.stall.meets(SubtaskStallKind::Server, obstacle),
            None => self.stall.clear(),
        }
        if is_current {
            self.current_until_ms = (self.clock)();
        }
        if let Some(status) = &mut self.in_use {
            status.current_until_ms = (!is_current).then_some(self.current_until_ms);
        }

        if let Some(copy) = self.versions.take_next(copy) {
            let batch = self.batch(&copy)?;
            let bytes = self.encoded.insert(copy.encode()).len() as u64;
            self.current_until_ms = self.current_until_ms.max(copy.changed_ms());
            self.wants_checkpoint = true;
            return Ok(PollResult::Batch(SourceBatch {
                lane: 0,
                batch,
                errors: None,
                field_errors: 0,
                field_error: None,
                bytes,
            }));
        }

        let has_ended = |other: &Arc<OperatorMetrics>| other.watermark_ms.load(Ordering::Relaxed) == END_OF_TIME;
        let is_needed = self.others.is_empty() || !self.others.iter().all(has_ended);
        Ok(if is_needed { PollResult::Wait(POLL_MS) } else { PollResult::End })
    }

    fn position(&self) -> Result<Vec<u8>> {
        let mut time_ms = self.current_until_ms;
        if self.has_large_position() && lock(&self.received).is_current {
            time_ms -= time_ms % STORED_TIME_STEP_MS;
        }
        Ok(self
            .encoded
            .as_ref()
            .map(|copy| [&[VERSION][..], &time_ms.to_le_bytes(), copy].concat())
            .unwrap_or_default())
    }

    fn has_large_position(&self) -> bool {
        self.encoded.as_ref().is_some_and(|copy| copy.len() >= LARGE_COPY_BYTES)
    }

    fn bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.versions.record_snapshot(epoch);
        self.position()
    }

    fn completed(&mut self, epoch: Epoch) -> Result<()> {
        if let Some(copy) = self.versions.record_completion(epoch) {
            self.in_use = Some(CopyStatus {
                rows: copy.rows().len() as u64,
                checksum: copy.checksum(),
                changed_ms: copy.changed_ms(),
                current_until_ms: (!lock(&self.received).is_current).then_some(self.current_until_ms),
            });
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

impl Drop for TableCopySource {
    fn drop(&mut self) {
        lock(&self.received).release(self.last.load(Ordering::Acquire));
    }
}
