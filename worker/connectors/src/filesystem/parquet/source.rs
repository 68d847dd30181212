//! One subtask of the Parquet source. Its position is the number of rows read of each of its row groups.
//!
//! A bounded source first scans the columns of its watermark. It then knows the oldest time of all remaining rows, so no row
//! is late, in whatever order the files have them.

use super::options::ParquetTableOptions;
use super::scan::{COMPLETE, ScanEvent, ScanPlan, ScanProgress, ScanThread};
use super::store::{FileStore, split_glob};
use super::table_log::{describe_table_log, find_enclosing_log};
use crate::error::{Error, ErrorContext, Result};
use crate::filesystem::order::pad_numbers;
use crate::metrics::SourceNotice;
use crate::{EventTimeExtractor, PartitionTimes, PollResult, Source, SourceBatch, SubtaskContext, check_version};
use arrow_array::RecordBatch;
use ef_proto::plan;
use ef_proto::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

const VERSION: u32 = 1;
const WAIT: Duration = Duration::from_millis(5);

#[derive(Default, Serialize, Deserialize)]
struct Position {
    version: u32,
    files: ScanProgress,
    watermark: Option<i64>,
}

/// Reads Parquet files, as one partition per subtask.
pub struct ParquetSource {
    plan: Arc<ScanPlan>,
    position: Position,
    thread: Option<ScanThread>,
    /// The file whose rows arrive.
    file: String,
    /// The rest of a batch that has more than `rows_max` rows.
    rest: Option<ScanEvent>,
    rows_max: usize,
    events: VecDeque<PollResult>,
    has_caught_up: bool,
    notes: Vec<SourceNotice>,
    time_columns: Vec<usize>,
    /// Ascending pairs of a number of rows and a time: until that many rows have been emitted, no later row is older.
    oldest: VecDeque<(u64, i64)>,
    scanned: u64,
    emitted: u64,
}

/// Merges the positions of all subtasks of the previous run.
fn merged(restored: &[Vec<u8>]) -> Result<Position> {
    let mut all = Position { version: VERSION, ..Position::default() };
    let mut watermarks = Vec::new();
    for blob in restored {
        let position: Position =
            serde_json::from_slice(blob).corrupt(|| "cannot decode the position of a Parquet source".into())?;
        check_version("a Parquet source", position.version, VERSION)?;
        watermarks.push(position.watermark);

        for (name, progress) in position.files {
            match all.files.entry(name) {
                Entry::Occupied(mut known)
                    if known.get().fingerprint == progress.fingerprint
                        && (known.get().modified_ms == progress.modified_ms || known.get().size == progress.size) =>
                {
                    for (group, rows) in progress.rows {
                        let read = known.get_mut().rows.entry(group).or_default();
                        *read = rows.max(*read);
                    }
                }
                // Only some subtasks have seen that the file was replaced.
                Entry::Occupied(known) if known.get().modified_ms > progress.modified_ms => {}
                entry => drop(entry.insert_entry(progress)),
            }
        }
    }
    Ok(Position { watermark: watermarks.into_iter().min().flatten(), ..all })
}

impl ParquetSource {
    pub fn open(
        options: ParquetTableOptions,
        source: &plan::Source,
        declared: &Schema,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
    ) -> Result<ParquetSource> {
        let (root, pattern) = split_glob(&options.path)?;
        let mut position = merged(restored)?;
        let mut plan = ScanPlan {
            store: FileStore::open(root, &options.store, place)?,
            table: source.table.clone(),
            keeps_errors: place.keeps_errors,
            pattern,
            files: options.monitor_interval_ms.map(Duration::from_millis).map_or(Ok(Vec::new()), Err),
            schema: source.physical.clone(),
            metadata: source.metadata.clone(),
            declared: declared.clone(),
            default_partition: options.default_partition,
            subtask: (place.index, place.parallelism),
            filters: Vec::new(),
            is_utc: options.is_utc,
            // A job that has been reading such a table resumes.
            ignores_table_log: options.ignores_table_log || position.files.values().any(|file| file.row_groups > 0),
            stall_reasons: place.stall_reasons.clone(),
        };

        if !plan.ignores_table_log
            && let Some(format) = find_enclosing_log(root, |path| FileStore::open(path, &options.store, place))
        {
            return Err(Error::invalid(describe_table_log(root, format)));
        }

        if plan.files.is_ok() {
            let mut files = plan.list()?;
            if files.is_empty() && (plan.pattern.is_some() || !plan.store.exists("")?) {
                return Err(Error::invalid(format!(
                    "table `{}`: there is no file at '{}'",
                    source.table, options.path
                )));
            }

            let is_listed = |name: &String| files.binary_search_by(|file| file.name.cmp(name)).is_ok();
            let is_read = |progress: &super::scan::FileProgress| {
                progress.rows.values().filter(|rows| **rows == COMPLETE).count() == progress.row_groups
            };

            if let Some((name, _)) =
                position.files.iter().find(|(name, progress)| !is_listed(name) && !is_read(progress))
            {
                return Err(Error::invalid(format!(
                    "file \"{}\" was partly read, and no longer exists",
                    plan.store.show(name)
                )));
            }

            files.sort_by_cached_key(|file| pad_numbers(&file.name));
            plan.files = Ok(files);
        }

        position.files.iter_mut().for_each(|(name, progress)| {
            progress.rows.retain(|group, _| plan.owns(name, progress.fingerprint, *group))
        });

        Ok(ParquetSource {
            plan: Arc::new(plan),
            position,
            thread: None,
            file: String::new(),
            rest: None,
            rows_max: usize::MAX,
            events: [PollResult::Opened(0)].into(),
            has_caught_up: false,
            notes: Vec::new(),
            time_columns: source.watermark.as_ref().map(|watermark| watermark.expr.columns()).unwrap_or_default(),
            oldest: VecDeque::new(),
            scanned: 0,
            emitted: 0,
        })
    }

    /// The next event of the scan, which is started if necessary. `only`: see [`ScanThread::start`].
    fn next(&mut self, only: Option<Vec<usize>>) -> Result<Option<ScanEvent>> {
        let thread = match &mut self.thread {
            Some(thread) => thread,
            None => self.thread.insert(ScanThread::start(self.plan.clone(), self.position.files.clone(), only)?),
        };
        match thread.events.recv_timeout(WAIT) {
            Ok(ScanEvent::Failed(error)) => Err(error),
            Ok(event) => Ok(Some(event)),
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => {
                Err(Error::invalid(format!("file \"{}\" or the next one is damaged", self.plan.store.show(&self.file))))
            }
        }
    }

    fn advance(&mut self, group: usize, rows: u64) {
        if let Some(progress) = self.position.files.get_mut(&self.file) {
            let read = progress.rows.entry(group).or_default();
            *read = read.saturating_add(rows);
        }
    }

    fn emit_errors(&self, errors: Option<RecordBatch>) -> PollResult {
        let batch = RecordBatch::new_empty(self.plan.schema.to_arrow());
        PollResult::Batch(SourceBatch { lane: 0, batch, errors, field_errors: 0, field_error: None, bytes: 0 })
    }

    fn emit(&mut self, group: usize, mut batch: RecordBatch) -> PollResult {
        if batch.num_rows() > self.rows_max {
            self.rest = Some(ScanEvent::Rows(group, batch.slice(self.rows_max, batch.num_rows() - self.rows_max)));
            batch = batch.slice(0, self.rows_max);
        }
        self.advance(group, batch.num_rows() as u64);
        self.emitted += batch.num_rows() as u64;
        while self.oldest.pop_front_if(|(rows, _)| *rows <= self.emitted).is_some() {}
        let bytes =
            batch.columns().iter().map(|column| column.to_data().get_slice_memory_size().unwrap_or(0) as u64).sum();
        PollResult::Batch(SourceBatch { lane: 0, batch, errors: None, field_errors: 0, field_error: None, bytes })
    }
}

impl Source for ParquetSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.max(1);
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }

            let Some(event) = self.rest.take().map_or_else(|| self.next(None), |rest| Ok(Some(rest)))? else {
                return Ok(PollResult::Wait(0));
            };

            match event {
                ScanEvent::Rows(group, batch) => return Ok(self.emit(group, batch)),
                ScanEvent::File(name, progress) => {
                    self.position.files.insert(name.clone(), progress);
                    self.file = name;
                }
                ScanEvent::RejectedRows(group, rows, errors) => {
                    self.advance(group, rows);
                    self.emitted = self.emitted.saturating_add(rows);
                    return Ok(self.emit_errors(errors));
                }
                ScanEvent::RejectedFile(name, progress, errors) => {
                    self.position.files.insert(name, progress);
                    return Ok(self.emit_errors(errors));
                }
                ScanEvent::RowGroupEnded(group) => self.advance(group, COMPLETE),
                ScanEvent::Gone(name) => drop(self.position.files.remove(&name)),
                ScanEvent::Notice(notice) => self.notes.push(notice),
                ScanEvent::CaughtUp if self.is_bounded() => {
                    self.events.extend([PollResult::Closed(0), PollResult::End])
                }
                ScanEvent::CaughtUp | ScanEvent::Failed(_) => {
                    self.has_caught_up = true;
                    return Ok(PollResult::Wait(0));
                }
            }
        }
    }

    fn position(&self) -> Result<Vec<u8>> {
        serde_json::to_vec(&self.position).internal(|| "cannot encode the position of a Parquet source".into())
    }

    fn is_bounded(&self) -> bool {
        self.plan.files.is_ok()
    }

    fn is_connected(&self) -> bool {
        self.has_caught_up || self.is_bounded()
    }

    fn set_filters(&mut self, filters: Vec<Vec<ef_proto::expr::Expr>>) {
        // The rows that a filter drops still advance the watermark of a monitored table.
        if (self.is_bounded() || self.time_columns.is_empty())
            && let Some(plan) = Arc::get_mut(&mut self.plan)
        {
            plan.filters = filters;
        }
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notes)
    }
}

impl PartitionTimes for ParquetSource {
    fn continue_prescan(&mut self, times: &mut dyn EventTimeExtractor) -> Result<bool> {
        if !self.is_bounded() {
            return Ok(true);
        }

        match self.next(Some(self.time_columns.clone()))? {
            Some(ScanEvent::File(name, _)) => self.file = name,
            Some(ScanEvent::Rows(_, batch)) => {
                self.scanned += batch.num_rows() as u64;
                if let Some(oldest) = times.extract_event_times(&batch)?.into_iter().flatten().min() {
                    while self.oldest.pop_back_if(|(_, time)| *time >= oldest).is_some() {}
                    self.oldest.push_back((self.scanned, oldest));
                }
            }
            Some(ScanEvent::RejectedRows(_, rows, _)) => self.scanned = self.scanned.saturating_add(rows),
            Some(ScanEvent::CaughtUp) => self.thread = None,
            _ => {}
        }
        Ok(self.thread.is_none())
    }

    fn prescans_whole_input(&self) -> bool {
        self.is_bounded()
    }

    fn oldest_unread_time_ms(&self, _lane: usize) -> Option<i64> {
        self.oldest.front().map(|(_, time)| *time)
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.position.watermark = watermarks.first().copied().filter(|watermark| *watermark != i64::MIN);
    }

    fn restored_watermark(&self, _lane: usize) -> Option<i64> {
        self.position.watermark
    }
}
