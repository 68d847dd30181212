//! The sink that publishes a broadcast table: it keeps the newest row of each key, stores the table in checkpoints, and
//! offers each completed checkpoint's version to the sites.
//!
//! A broadcast table is copied to the child sites that join with it. It is complete once its initial rows have all
//! arrived, and no version is offered before. The offer is the version that sites receive. It is marked as stale while
//! the real table may be newer: a source is disconnected, or changes have waited too long.

use super::PublishedTable;
use super::serve::{TableInputs, TableOffer, TablePublication};
use super::stored::{self, TABLE_BYTES_MAX};
use super::table::ALL_SITES;
use crate::bridge::BridgeRegistry;
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::staged::{DiskSyncStatus, StagedContent, StagedFile, StagedSnapshot};
use crate::{CommitPermit, Sink, SinkRestore, SubtaskContext};
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, RecordBatch};
use bytes::Bytes;
use ef_columns::row_format::RowFormat;
use ef_proto::checkpoint::{KeyedStateLayout, StateFile};
use ef_proto::connector::{BroadcastOptions, ConnectorSpec, TableCompletion};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{Field, RowKind, Schema};
use ef_proto::state_transfer::RowProjection;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The sink's checkpointed state is this format version and whether the table is complete. The rows are in [`FILE`].
const STATE_FORMAT: u8 = 1;
const FILE: &str = "table";

/// An unbounded table counts as complete when it has had rows, and then none for this long.
const COMPLETE_AFTER_SILENCE_MS: i64 = 500;
/// An unbounded table that has had no rows at all counts as complete after this time.
const COMPLETE_IF_EMPTY_MS: i64 = 5_000;

/// A checkpoint is overdue when a change has waited this much longer than the checkpoint interval.
const OVERDUE_MS: i64 = 5_000;
const CHECKPOINT_INTERVAL_DEFAULT_MS: u64 = 10_000;

/// Number of versions that may wait for their checkpoint. An older one is skipped.
const PREPARED_MAX: usize = 2;

/// Stands in `prepared_version` while the first checkpoint is requested. No table has this version: they start at 1.
const FIRST_CHECKPOINT_REQUESTED: u64 = 0;

/// Publishes a table to the sites that join it.
pub struct BroadcastSink {
    name: String,
    stream: String,
    options: BroadcastOptions,
    bridges: BridgeRegistry,
    /// The key's columns. Without a key, rows are numbered.
    key_columns: Vec<usize>,
    key_format: RowFormat,
    row_format: RowFormat,
    table: PublishedTable,
    /// The table's initial rows have all arrived, so that it may be offered to the sites.
    is_complete: bool,
    now_ms: i64,
    /// When an unbounded table counts as complete unless further rows arrive.
    silence_deadline_ms: i64,
    /// The table's version at the last barrier at which it was complete.
    prepared_version: Option<u64>,
    /// The versions that wait for their checkpoint to complete, oldest first.
    prepared: VecDeque<(Epoch, Arc<PublishedTable>)>,
    offer: watch::Sender<TableOffer>,
    inputs: Arc<OnceLock<TableInputs>>,
    /// When a source was last seen disconnected.
    disconnected_ms: i64,
    /// When sites were last offered a new version, or the offered version was the newest.
    offer_fresh_at_ms: i64,
    upload: TableUpload,
}

/// Tracks the table's file in the checkpoint store, so that an unchanged table is not uploaded again.
#[derive(Default)]
struct TableUpload {
    /// The sequence number of the last snapshot, and the table's version in it.
    sequence: u64,
    version: u64,
    encoded: Bytes,
    file: Option<StateFile>,
    /// The checkpoint with this file has completed, so later ones may reuse the file.
    is_confirmed: bool,
}

impl BroadcastSink {
    pub fn open(
        sink: &plan::Sink,
        spec: &ConnectorSpec,
        schema: &Schema,
        context: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<BroadcastSink> {
        let options = stored::decode_options(spec)?;
        let restored_blob = restore.blobs.first().map(Vec::as_slice);
        let (mut table, is_complete) = match (restored_blob, restore.files.first()) {
            (None, _) => (PublishedTable::default(), options.completion == TableCompletion::AtOnce),
            (Some([STATE_FORMAT, is_complete]), Some(state)) => {
                let bytes = std::fs::read(state.directory.path().join(FILE))
                    .corrupt(|| format!("cannot read the state of table `{}`", sink.table))?;
                (PublishedTable::decode(&bytes)?, *is_complete == 1)
            }
            _ => return Err(Error::corrupt(format!("the state of table `{}` has an unknown format", sink.table))),
        };

        let error_message = || format!("the columns of table `{}` cannot be sent to sites", sink.table);
        let key_format =
            RowFormat::of(sink.keys.iter().map(|column| &schema.fields[*column])).invalid(error_message)?;
        let row_format = RowFormat::of(&schema.fields).invalid(error_message)?;
        if let Some(projection) = restore.projection {
            table = select_columns(&table, projection, &row_format)?;
        }

        // A restored table is offered at once, but as stale, because the sources may have newer rows.
        let is_committed = is_complete && restored_blob.is_some();
        let offer =
            watch::Sender::new(TableOffer { table: is_committed.then(|| Arc::new(table.clone())), is_stale: true });
        let inputs = Arc::new(OnceLock::new());
        context
            .bridges
            .publish_table(&spec.identity, TablePublication { offer: offer.subscribe(), inputs: inputs.clone() });

        Ok(BroadcastSink {
            name: sink.table.clone(),
            stream: spec.identity.clone(),
            options,
            bridges: context.bridges.clone(),
            key_columns: sink.keys.clone(),
            key_format,
            row_format,
            prepared_version: is_committed.then(|| table.version()),
            table,
            is_complete,
            now_ms: context.now_ms,
            silence_deadline_ms: context.now_ms + COMPLETE_IF_EMPTY_MS,
            prepared: VecDeque::new(),
            offer,
            inputs,
            disconnected_ms: context.now_ms,
            offer_fresh_at_ms: context.now_ms,
            upload: TableUpload::default(),
        })
    }

    fn offered_version(&self) -> Option<u64> {
        self.offer.borrow().table.as_ref().map(|table| table.version())
    }

    fn offer_table(&mut self, table: Arc<PublishedTable>) {
        if Some(table.version()) > self.offered_version() {
            self.offer.send_modify(|offer| offer.table = Some(table));
            self.offer_fresh_at_ms = self.now_ms;
        }
    }

    /// Whether changes have waited for their checkpoint much longer than the checkpoint interval.
    fn is_offer_overdue(&self) -> bool {
        let interval_ms = self.inputs.get().and_then(|inputs| inputs.checkpoint_interval_ms).filter(|ms| *ms > 0);
        let overdue_after_ms =
            OVERDUE_MS.saturating_add_unsigned(interval_ms.unwrap_or(CHECKPOINT_INTERVAL_DEFAULT_MS));
        self.now_ms - self.offer_fresh_at_ms > overdue_after_ms
    }

    fn is_input_silent(&self) -> bool {
        self.now_ms >= self.silence_deadline_ms
    }

    fn is_any_source_disconnected(&self) -> bool {
        let Some(inputs) = self.inputs.get() else { return false };
        inputs.sources.iter().any(|source| !source.is_connected.load(Ordering::Relaxed))
    }

    fn offer_overdue_changes(&mut self) {
        let has_unoffered_changes = self.is_complete && self.offered_version() != Some(self.table.version());
        if !has_unoffered_changes {
            self.offer_fresh_at_ms = self.now_ms;
        } else if self.is_offer_overdue() && self.is_input_silent() {
            // Checkpoints are stalled. The input has paused, so this version is unlikely to hold half of an update.
            self.offer_table(Arc::new(self.table.clone()));
        }
    }

    fn report_staleness_to_sites(&self) {
        // A source that has reconnected needs a moment to deliver the changes that it has missed.
        let may_have_missed_changes = self.offer_fresh_at_ms < self.disconnected_ms + COMPLETE_AFTER_SILENCE_MS;
        let is_stale = may_have_missed_changes || self.is_offer_overdue();

        self.offer.send_if_modified(|offer| {
            let has_changed = offer.is_stale != is_stale;
            offer.is_stale = is_stale;
            has_changed
        });
    }

    fn check_table_size(&self) -> Result<()> {
        if self.table.size_bytes() > TABLE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "table `{}` has more than {} MiB, which is the limit for a table that is copied to sites; select fewer \
                 columns or rows, or join it in the cloud",
                self.name,
                TABLE_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }
}

/// Converts the rows of a restored table to the columns that the job's new revision keeps.
fn select_columns(table: &PublishedTable, projection: &RowProjection, format: &RowFormat) -> Result<PublishedTable> {
    const FAILED: &str = "cannot select the columns of a published table";
    let fields: Vec<Field> = projection.written.iter().map(|ty| Field::new("", ty.clone(), true)).collect();
    let stored_format = RowFormat::of(&fields).internal(|| FAILED.into())?;

    table.convert_rows(|row| {
        let columns = stored_format.decode(std::iter::once(row), FAILED)?;
        let selected: Vec<ArrayRef> = projection.kept.iter().map(|column| columns[*column].clone()).collect();
        Ok(Bytes::copy_from_slice(format.encode(&selected, FAILED)?.row(0).data()))
    })
}

impl Sink for BroadcastSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let (kinds, columns) = batch.columns().split_last().expect("a changelog has the row kind");
        let key_columns: Vec<ArrayRef> = self.key_columns.iter().map(|column| columns[*column].clone()).collect();
        let keys = if key_columns.is_empty() {
            None
        } else {
            Some(self.key_format.encode(&key_columns, "cannot encode the keys of a table")?)
        };
        let rows = self.row_format.encode(columns, "cannot encode the rows of a table")?;
        let sites = self.options.site_column.map(|column| columns[column].as_string::<i32>());

        for (row, kind) in kinds.as_primitive::<Int8Type>().values().iter().enumerate() {
            let key = match &keys {
                Some(keys) => Bytes::copy_from_slice(keys.row(row).as_ref()),
                // The version grows with each change, so it numbers the rows of a table without a key.
                None => Bytes::copy_from_slice(&self.table.version().to_be_bytes()),
            };

            let site = match sites {
                None => Some(ALL_SITES),
                // A row that names no site cannot match at any site.
                Some(sites) if sites.is_null(row) => None,
                Some(sites) => Some(sites.value(row)).filter(|site| !site.is_empty()),
            };
            match (RowKind::from_i8(*kind), site) {
                (Some(RowKind::Insert | RowKind::UpdateAfter), Some(site)) => {
                    self.table.upsert(site, key, Bytes::copy_from_slice(rows.row(row).as_ref()), self.now_ms);
                }
                _ => self.table.delete(key, self.now_ms),
            }
        }

        self.silence_deadline_ms = self.now_ms + COMPLETE_AFTER_SILENCE_MS;
        self.check_table_size()
    }

    fn on_watermark(&mut self, watermark: i64) {
        self.is_complete |= watermark == END_OF_TIME || self.options.completion == TableCompletion::Watermark;
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms;

        // Silence counts only while the table's rows could arrive.
        if self.is_any_source_disconnected() {
            self.disconnected_ms = now_ms;
            let wait_ms = if self.table.size_bytes() == 0 { COMPLETE_IF_EMPTY_MS } else { COMPLETE_AFTER_SILENCE_MS };
            self.silence_deadline_ms = now_ms + wait_ms;
        }
        if self.options.completion == TableCompletion::Silence && self.is_input_silent() {
            self.is_complete = true;
        }

        self.offer_overdue_changes();
        self.report_staleness_to_sites();
        Ok(())
    }

    /// Sites wait for the first version, so it does not wait for the checkpoint interval.
    fn wants_checkpoint(&mut self) -> bool {
        let is_first = self.is_complete && self.prepared_version.is_none();
        if is_first {
            self.prepared_version = Some(FIRST_CHECKPOINT_REQUESTED);
        }
        is_first
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        if self.is_complete && self.prepared_version != Some(self.table.version()) {
            self.table.compact();
            self.prepared_version = Some(self.table.version());
            if self.prepared.len() == PREPARED_MAX {
                self.prepared.pop_front();
            }
            self.prepared.push_back((epoch, Arc::new(self.table.clone())));
        }
        Ok(vec![STATE_FORMAT, self.is_complete.into()])
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        let blob = self.prepare(epoch)?;
        let sequence = self.upload.sequence + 1;
        let version = self.table.version();

        let previous = std::mem::take(&mut self.upload);
        let is_unchanged = previous.is_confirmed && previous.version == version;
        let encoded = if is_unchanged { previous.encoded } else { self.table.encode().into() };
        let content = StagedContent::Bytes(encoded.clone()).or_reuse(previous.file.filter(|_| is_unchanged));
        self.upload = TableUpload { sequence, version, encoded, file: None, is_confirmed: false };

        let staged = StagedSnapshot {
            sequence,
            db_uid: "broadcast".into(),
            layout: KeyedStateLayout::Entries,
            key_groups: 0..0,
            files: vec![StagedFile { name: FILE.into(), content }],
            directory: None,
            synced: DiskSyncStatus::default(),
        };
        Ok((blob, Some(staged)))
    }

    fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        if sequence == self.upload.sequence {
            self.upload.file = files.into_iter().next();
        }
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        self.upload.is_confirmed |= sequence == self.upload.sequence;
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        while let Some((_, table)) = self.prepared.pop_front_if(|(epoch, _)| *epoch <= permit.epoch()) {
            self.offer_table(table);
        }
        Ok(())
    }
}

impl Drop for BroadcastSink {
    fn drop(&mut self) {
        self.bridges.withdraw_table(&self.stream, &self.inputs);
    }
}
