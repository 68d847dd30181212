//! The source that keeps a site's copy of a broadcast table. It emits each version whole, stores it in the next
//! checkpoint, and reports it as in use once that checkpoint has completed. The sources whose rows are joined with the
//! copy wait for that report after every start.
//!
//! A broadcast table is published by the parent site for lookups in joins. A background thread, the
//! [`TableSubscriber`], receives its versions. The copy is current while the parent confirms that it is the newest. A
//! revision is one version of the job's SQL.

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

/// The position is this format version, the time until which the copy was current, and the copy. Empty: there is no
/// copy.
const POSITION_FORMAT: u8 = 1;

const ONLY_PARTITION: usize = 0;

const POLL_MS: u64 = 10;

/// How long the first attempt to start a revision waits for a new copy. The job reads no rows meanwhile.
const FIRST_COPY_MS: u64 = 1_500;

/// A copy of at least this size has a state file of its own. Release 0.2 does not read that file, and fetches the copy
/// again.
const LARGE_COPY_BYTES: usize = 8 << 10;
/// While a large copy is current, its stored time is rounded down to a multiple of this, so that its file rarely
/// changes.
const STORED_TIME_STEP_MS: i64 = 6 * 3_600_000;

/// Keeps a site's copy of a broadcast table, and emits it to the joins that use it.
pub struct TableCopySource {
    schema: SchemaRef,
    row_format: RowFormat,
    clock: ProcessingClock,
    received: Arc<Mutex<ReceivedCopy>>,
    versions: CopyVersions,
    /// The copy that checkpoints store.
    encoded: Option<Vec<u8>>,
    is_open: bool,
    /// The version that the joins use, as reported in the metrics.
    in_use: Option<CopyStatus>,
    /// The last time at which the copy was known to match the published table.
    current_until_ms: i64,
    wants_checkpoint: bool,
    /// The metrics of the job's other sources. This one ends after them.
    other_sources: Vec<Arc<OperatorMetrics>>,
    stall_reporter: StallReporter,
    /// No earlier run of the job has subscribed to the table.
    is_first_subscription: bool,
    /// See [`SubtaskContext::is_last_run`].
    is_last_run: Arc<AtomicBool>,
}

impl TableCopySource {
    pub fn open(
        source: &plan::Source,
        spec: &ConnectorSpec,
        context: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<TableCopySource> {
        let table = source.table.clone();

        let mut restored_copy = None;
        let mut encoded = None;
        let mut current_until_ms = 0;
        if let Some(blob) = restored.first().filter(|blob| !blob.is_empty()) {
            let Some((time_ms, copy)) = split_position_into_time_and_copy(blob) else {
                return Err(Error::corrupt(format!("the stored copy of table `{table}` has an unknown format")));
            };
            restored_copy = Some(Arc::new(SiteTableCopy::decode(copy)?));
            encoded = Some(copy.to_vec());
            current_until_ms = time_ms;
        }

        let row_kind_column = source.physical.len() - 1;
        let columns = &source.physical.fields[..row_kind_column];
        let row_format =
            RowFormat::of(columns).invalid(|| format!("the columns of table `{table}` cannot be copied"))?;

        let Some(parent) = context.bridges.parent_endpoint().cloned() else {
            return Err(Error::invalid(format!("table `{table}` is copied from a parent, and this worker has none")));
        };
        let subscriber =
            TableSubscriber { table, stream: spec.identity.clone(), site: stored::decode_options(spec)?.site, parent };
        let (received, is_first_subscription) = context.bridges.copies.subscribe(subscriber, restored_copy.clone())?;
        let versions = CopyVersions::new(restored_copy, lock(&received).copy.clone());

        Ok(TableCopySource {
            schema: source.physical.to_arrow(),
            row_format,
            clock,
            received,
            versions,
            encoded,
            is_open: false,
            in_use: None,
            current_until_ms,
            wants_checkpoint: false,
            other_sources: Vec::new(),
            stall_reporter: context.stall_reasons.reporter(),
            is_first_subscription,
            is_last_run: context.is_last_run.clone(),
        })
    }

    /// Builds a batch that replaces the whole table: one deletion of NULLs, which stands for all earlier rows, and then
    /// the rows of the copy.
    fn build_changelog_batch(&self, copy: &SiteTableCopy) -> Result<RecordBatch> {
        const FAILED: &str = "cannot build the rows of a table's copy";

        let mut columns: Vec<ArrayRef> = Vec::new();
        for column in self.row_format.decode(copy.rows(), "cannot read the rows of a table's copy")? {
            let deletion = new_null_array(column.data_type(), 1);
            columns.push(concat(&[&deletion, &column]).internal(|| FAILED.into())?);
        }

        let kinds = [RowKind::Delete as i8].into_iter().chain(copy.rows().map(|_| RowKind::Insert as i8));
        columns.push(Arc::new(Int8Array::from_iter_values(kinds)));
        RecordBatch::try_new(self.schema.clone(), columns).internal(|| FAILED.into())
    }

    fn record_freshness(&mut self, is_current: bool) {
        if is_current {
            self.current_until_ms = (self.clock)();
        }
        if let Some(status) = &mut self.in_use {
            // The metrics show this time only for an outdated copy.
            status.current_until_ms = if is_current { None } else { Some(self.current_until_ms) };
        }
    }

    fn wait_briefly_for_first_copy(&self) {
        for _ in 0..FIRST_COPY_MS / POLL_MS {
            if lock(&self.received).copy.is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(POLL_MS));
        }
    }
}

/// Returns None if the position has an unknown format.
fn split_position_into_time_and_copy(position: &[u8]) -> Option<(i64, &[u8])> {
    let (time, copy) = position.strip_prefix(&[POSITION_FORMAT])?.split_first_chunk::<8>()?;
    Some((i64::from_le_bytes(*time), copy))
}

impl Source for TableCopySource {
    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.other_sources = others;
    }

    /// Fails until the site has a copy, so that the previous revision keeps running: the new one could process no rows.
    /// The subscription continues, so a later attempt finds the copy.
    fn check_ready(&mut self) -> Result<()> {
        if self.is_first_subscription {
            self.wait_briefly_for_first_copy();
        }

        match &*lock(&self.received) {
            ReceivedCopy { copy: None, stall_reason: Some(stall_reason), .. } => Err(Error::new(
                ErrorCode::Unavailable,
                format!("the previous revision keeps running while {stall_reason}"),
            )),
            _ => Ok(()),
        }
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if !self.is_open {
            self.is_open = true;
            return Ok(PollResult::Opened(ONLY_PARTITION));
        }

        let ReceivedCopy { copy, is_current, stall_reason, .. } = lock(&self.received).clone();
        match stall_reason {
            Some(stall_reason) => self.stall_reporter.report_stall(SubtaskStallKind::Server, stall_reason),
            None => self.stall_reporter.clear(),
        }
        self.record_freshness(is_current);

        if let Some(copy) = self.versions.take_version_to_emit(copy) {
            let batch = self.build_changelog_batch(&copy)?;
            let bytes = self.encoded.insert(copy.encode()).len() as u64;
            self.current_until_ms = self.current_until_ms.max(copy.changed_ms());
            self.wants_checkpoint = true;
            return Ok(PollResult::Batch(SourceBatch {
                lane: ONLY_PARTITION,
                batch,
                errors: None,
                field_errors: 0,
                field_error: None,
                bytes,
            }));
        }

        // The copy is needed until all other sources of the job have ended.
        let is_needed = self.other_sources.is_empty()
            || self.other_sources.iter().any(|source| source.watermark_ms.load(Ordering::Relaxed) != END_OF_TIME);
        Ok(if is_needed { PollResult::Wait(POLL_MS) } else { PollResult::End })
    }

    fn position(&self) -> Result<Vec<u8>> {
        let Some(copy) = &self.encoded else { return Ok(Vec::new()) };

        let mut time_ms = self.current_until_ms;
        if self.has_large_position() && lock(&self.received).is_current {
            time_ms -= time_ms % STORED_TIME_STEP_MS;
        }
        Ok([&[POSITION_FORMAT][..], &time_ms.to_le_bytes(), copy].concat())
    }

    fn has_large_position(&self) -> bool {
        self.encoded.as_ref().is_some_and(|copy| copy.len() >= LARGE_COPY_BYTES)
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.versions.record_snapshot(epoch);
        self.position()
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        if let Some(copy) = self.versions.record_completion(epoch) {
            self.in_use = Some(CopyStatus {
                rows: copy.rows().len() as u64,
                checksum: copy.checksum(),
                changed_ms: copy.changed_ms(),
                current_until_ms: if lock(&self.received).is_current { None } else { Some(self.current_until_ms) },
            });
        }
        Ok(())
    }

    fn wants_checkpoint(&mut self) -> bool {
        std::mem::take(&mut self.wants_checkpoint)
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set_copy(self.in_use);
    }
}

impl Drop for TableCopySource {
    fn drop(&mut self) {
        lock(&self.received).record_run_end(self.is_last_run.load(Ordering::Acquire));
    }
}
