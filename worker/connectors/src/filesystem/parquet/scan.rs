//! The thread that reads the row groups of one subtask. A row group belongs to a subtask by the hash of its file's name plus
//! its number, so subtasks need no coordination, and one large file is read in parallel.

use super::conform::{conform, position};
use super::file::ParquetFile;
use super::partition;
use super::store::{FileStore, StoredFile};
use crate::error::{Error, ErrorContext, Result};
use crate::format::{constant, parse_column};
use crate::metrics::SourceNotice;
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use ef_proto::keys::hash_bytes;
use ef_proto::schema::{Field, Schema};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// The number of rows read of a row group that has been read completely.
pub const COMPLETE: u64 = u64::MAX;

/// How far one version of a file has been read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileProgress {
    pub size: u64,
    pub modified_ms: i64,
    pub row_groups: usize,
    /// The number of rows read of each row group that has been started.
    pub rows: BTreeMap<usize, u64>,
}

/// The progress of all files by name.
pub type ScanProgress = BTreeMap<String, FileProgress>;

/// What a scan reports, in the order in which the source applies it to its position.
pub enum ScanEvent {
    /// The rows of this file follow.
    File(String, FileProgress),
    /// The next rows of a row group.
    Rows(usize, RecordBatch),
    RowGroupEnded(usize),
    /// The file has been deleted.
    Gone(String),
    Notice(SourceNotice),
    /// All files that were listed have been read.
    CaughtUp,
    Failed(Error),
}

/// The files and the columns that a scan reads.
pub struct ScanPlan {
    pub store: FileStore,
    pub pattern: Option<glob::Pattern>,
    /// The files of a bounded source, or how often to list them.
    pub files: std::result::Result<Vec<StoredFile>, Duration>,
    /// The columns of the rows, and the keys of those that are METADATA.
    pub schema: Schema,
    pub metadata: Vec<(usize, String)>,
    /// All declared columns, of which a file must have one.
    pub declared: Schema,
    pub default_partition: String,
    /// The subtask's index, and the parallelism.
    pub subtask: (u32, u32),
}

/// Where the values of a column come from.
enum ColumnOrigin {
    /// A top-level column of the file.
    File(usize),
    /// The one value of a partition folder or of METADATA.
    Constant(ArrayRef),
    Absent,
}

impl ScanPlan {
    pub fn list(&self) -> Result<Vec<StoredFile>> {
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
        // A pattern that matches a directory selects all files below it.
        let matches = |pattern: &glob::Pattern, name: &str| {
            std::path::Path::new(name).ancestors().any(|path| pattern.matches_path_with(path, options))
        };
        let mut files = self.store.list("")?;
        files.retain(|file| self.pattern.as_ref().is_none_or(|pattern| matches(pattern, &file.name)));
        Ok(files)
    }

    pub fn owns(&self, name: &str, group: usize) -> bool {
        let (index, parallelism) = self.subtask;
        hash_bytes(name.as_bytes()).wrapping_add(group as u64) % u64::from(parallelism) == u64::from(index)
    }

    fn origin(&self, column: usize, file: &StoredFile, parquet: &ParquetFile<'_>) -> Result<ColumnOrigin> {
        let (field, path) = (&self.schema.fields[column], self.store.show(&file.name));
        if let Some((_, key)) = self.metadata.iter().find(|(at, _)| *at == column) {
            let text = match key.as_str() {
                "file.path" => path.clone(),
                "file.name" => path.rsplit('/').next().unwrap_or_default().into(),
                "file.size" => file.size.to_string(),
                _ => file.modified_ms.to_string(),
            };
            return constant(field, &text, 1).map(ColumnOrigin::Constant);
        }
        match (
            position(parquet.fields(), &field.name),
            partition::value_in(&path, &field.name, &self.default_partition),
        ) {
            (Some(at), _) => Ok(ColumnOrigin::File(at)),
            (None, Some(value)) => {
                parse_column(field, &[value.as_deref()])?.map(ColumnOrigin::Constant).map_err(|_| {
                    Error::invalid(format!(
                        "file \"{path}\": its folder for column \"{}\" is not of type {}",
                        field.name, field.ty
                    ))
                })
            }
            (None, None) => Ok(ColumnOrigin::Absent),
        }
    }
}

/// A running scan. Dropping it ends the thread.
pub struct ScanThread {
    pub events: Receiver<ScanEvent>,
    _running: SyncSender<()>,
}

struct Scan {
    plan: Arc<ScanPlan>,
    /// The only columns that are needed, if the scan just looks ahead for event times. The others are NULL.
    only: Option<Vec<usize>>,
    progress: ScanProgress,
    events: SyncSender<ScanEvent>,
}

impl ScanThread {
    pub fn start(plan: Arc<ScanPlan>, progress: ScanProgress, only: Option<Vec<usize>>) -> Result<ScanThread> {
        let ((sender, events), (running, stopped)) = (mpsc::sync_channel(8), mpsc::sync_channel(0));
        let run = move || {
            let mut scan = Scan { plan, only, progress, events: sender };
            if let Err(error) = scan.run(&stopped) {
                let _ = scan.send(ScanEvent::Failed(error));
            }
        };
        std::thread::Builder::new().name("parquet".into()).spawn(run).unavailable(|| "cannot start a thread".into())?;
        Ok(ScanThread { events, _running: running })
    }
}

impl Scan {
    fn send(&self, event: ScanEvent) -> Result<()> {
        self.events.send(event).unavailable(|| "the source has been closed".into())
    }

    fn run(&mut self, stopped: &Receiver<()>) -> Result<()> {
        let plan = self.plan.clone();
        let interval = match &plan.files {
            Ok(files) => {
                return files.iter().try_for_each(|file| self.file(file)).and_then(|()| self.send(ScanEvent::CaughtUp));
            }
            Err(interval) => *interval,
        };
        loop {
            let mut files = plan.list()?;
            files.sort_by_key(|file| file.modified_ms);
            let listed: BTreeSet<&String> = files.iter().map(|file| &file.name).collect();
            for name in self.progress.keys().filter(|name| !listed.contains(name)).cloned().collect::<Vec<_>>() {
                self.progress.remove(&name);
                self.send(ScanEvent::Gone(name))?;
            }
            files.iter().try_for_each(|file| self.file(file))?;
            self.send(ScanEvent::CaughtUp)?;
            if stopped.recv_timeout(interval) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        }
    }

    fn file(&mut self, file: &StoredFile) -> Result<()> {
        let plan = self.plan.clone();
        let (path, is_bounded) = (plan.store.show(&file.name), plan.files.is_ok());
        let known = self.progress.get(&file.name);
        if is_bounded && known.is_some_and(|known| known.size != file.size) {
            return Err(Error::invalid(format!(
                "file \"{path}\" has changed since the checkpoint; restore it, or start fresh"
            )));
        }
        // A monitored file that was replaced is read again. A copy to another machine has only another modification time.
        let known =
            known.filter(|known| known.size == file.size && (is_bounded || known.modified_ms == file.modified_ms));
        let unread = |progress: &FileProgress| -> Vec<usize> {
            (0..progress.row_groups)
                .filter(|group| plan.owns(&file.name, *group) && progress.rows.get(group) != Some(&COMPLETE))
                .collect()
        };
        if known.is_some_and(|known| unread(known).is_empty()) {
            return Ok(());
        }
        let Some(parquet) = ParquetFile::open(&plan.store, file)? else {
            let what = "it does not end with a Parquet footer, so it is truncated or in another format";
            return match is_bounded {
                true => Err(Error::invalid(format!("file \"{path}\": {what}"))),
                false => {
                    self.send(ScanEvent::Notice(SourceNotice { place: path, what: format!("not read yet: {what}") }))
                }
            };
        };
        if !plan.declared.fields.iter().any(|field| position(parquet.fields(), &field.name).is_some()) {
            let found: Vec<&str> = parquet.fields().iter().take(50).map(|field| field.name().as_str()).collect();
            return Err(Error::invalid(format!(
                "file \"{path}\" has no column of the table; it has {}",
                found.join(", ")
            )));
        }
        let (size, modified_ms, row_groups) = (file.size, file.modified_ms, parquet.row_groups());
        let mut progress =
            known.cloned().unwrap_or(FileProgress { size, modified_ms, row_groups, rows: BTreeMap::new() });
        self.send(ScanEvent::File(file.name.clone(), progress.clone()))?;
        let origins = self.origins(file, &parquet)?;
        for group in unread(&progress) {
            let offset = progress.rows.insert(group, COMPLETE).unwrap_or(0);
            self.row_group(&parquet, &origins, (group, offset), &path)?;
        }
        self.progress.insert(file.name.clone(), progress);
        Ok(())
    }

    fn origins(&self, file: &StoredFile, parquet: &ParquetFile<'_>) -> Result<Vec<ColumnOrigin>> {
        let mut origins = Vec::new();
        for (column, field) in self.plan.schema.fields.iter().enumerate() {
            let is_needed = self.only.as_ref().is_none_or(|only| only.contains(&column));
            origins.push(if is_needed { self.plan.origin(column, file, parquet)? } else { ColumnOrigin::Absent });
            if is_needed && matches!(origins[column], ColumnOrigin::Absent) {
                let what = format!("column \"{}\" is not in the file, and is NULL", field.name);
                self.send(ScanEvent::Notice(SourceNotice { place: self.plan.store.show(&file.name), what }))?;
            }
        }
        Ok(origins)
    }

    fn row_group(
        &self,
        parquet: &ParquetFile<'_>,
        origins: &[ColumnOrigin],
        (group, offset): (usize, u64),
        path: &str,
    ) -> Result<()> {
        let read =
            origins.iter().filter_map(|origin| if let ColumnOrigin::File(at) = origin { Some(*at) } else { None });
        let read: Vec<usize> = read.collect::<BTreeSet<_>>().into_iter().collect();
        let place = || format!("file \"{path}\", row group {group}");
        let fields = self
            .plan
            .schema
            .fields
            .iter()
            .map(|field| Field { nullable: field.nullable || self.only.is_some(), ..field.clone() });
        let schema = Schema::new(fields.collect()).to_arrow();
        for batch in parquet.read(group, offset, &read)? {
            let batch = batch.invalid(place)?;
            let rows = batch.num_rows();
            let column = |(origin, field): (&ColumnOrigin, &Field)| match origin {
                ColumnOrigin::File(at) => {
                    conform(batch.column(read.partition_point(|other| other < at)), &field.ty.to_arrow()).map_err(
                        |what| {
                            Error::invalid(format!(
                                "{}: column \"{}\" is declared as {}, but {what}",
                                place(),
                                field.name,
                                field.ty
                            ))
                        },
                    )
                }
                ColumnOrigin::Constant(value) => {
                    arrow_select::take::take(value, &UInt32Array::from(vec![0; rows]), None).internal(place)
                }
                ColumnOrigin::Absent => Ok(new_null_array(&field.ty.to_arrow(), rows)),
            };
            let columns = origins.iter().zip(&self.plan.schema.fields).map(column).collect::<Result<_>>()?;
            let options = RecordBatchOptions::new().with_row_count(Some(rows));
            self.send(ScanEvent::Rows(
                group,
                RecordBatch::try_new_with_options(schema.clone(), columns, &options).invalid(place)?,
            ))?;
        }
        self.send(ScanEvent::RowGroupEnded(group))
    }
}
