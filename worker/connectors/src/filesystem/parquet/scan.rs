//! The thread that reads the row groups of one subtask. A row group belongs to a subtask by its number plus the hash of
//! its file's name, or of a monitored file's content. So subtasks need no coordination, and one large file is read in parallel.

use super::conform::position;
use super::file::ParquetFile;
use super::partition;
use super::prune::PartitionFilter;
use super::row_group::RowGroupReader;
use super::store::{FileStore, StoredFile};
use super::table_log::describe_table_log;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::{DecodeError, ErrorRows, constant, parse_column};
use crate::metrics::{SourceNotice, StallReasons};
use arrow_array::{ArrayRef, RecordBatch};
use ef_proto::expr::Expr;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

/// The number of rows read of a row group that has been read completely.
pub const COMPLETE: u64 = u64::MAX;
const NO_FOOTER: &str = "it does not end with a Parquet footer, so it is truncated or in another format";

/// How far one version of a file has been read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileProgress {
    pub size: u64,
    pub modified_ms: i64,
    pub row_groups: usize,
    /// The number of rows read of each row group that has been started.
    pub rows: BTreeMap<usize, u64>,
    /// Identifies the content of a monitored file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<u64>,
}

impl FileProgress {
    fn new(file: &StoredFile, row_groups: usize) -> FileProgress {
        FileProgress {
            size: file.size,
            modified_ms: file.modified_ms,
            row_groups,
            rows: BTreeMap::new(),
            fingerprint: None,
        }
    }
}

/// The progress of all files by name.
pub type ScanProgress = BTreeMap<String, FileProgress>;

/// What a scan reports, in the order in which the source applies it to its position.
pub enum ScanEvent {
    /// The rows of this file follow.
    File(String, FileProgress),
    /// The next rows of a row group.
    Rows(usize, RecordBatch),
    /// This many next rows of a row group cannot be read, with a row for the error table.
    RejectedRows(usize, u64, Option<RecordBatch>),
    RejectedFile(String, FileProgress, Option<RecordBatch>),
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
    pub table: String,
    /// Whether the table has an error table.
    pub keeps_errors: bool,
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
    /// See [`crate::Source::set_filters`].
    pub filters: Vec<Vec<Expr>>,
    pub is_utc: bool,
    pub ignores_table_log: bool,
    pub stall_reasons: StallReasons,
}

/// Where the values of a column come from.
pub enum ColumnOrigin {
    /// A top-level column of the file.
    File(usize),
    /// The one value of a partition folder or of METADATA.
    Constant(ArrayRef),
    Absent,
}

impl ScanPlan {
    pub fn list(&self) -> Result<Vec<StoredFile>> {
        let listing = self.store.list_with_log("")?;
        let files = self.store.select_files(&listing.files, self.pattern.as_ref());

        let is_selected =
            |root: &str| root.is_empty() || files.iter().any(|file| Path::new(&file.name).starts_with(root));
        if !self.ignores_table_log
            && let Some((root, format)) = listing.table_logs.iter().find(|(root, _)| is_selected(root.as_str()))
        {
            return Err(Error::invalid(describe_table_log(&self.store.show(root), format)));
        }
        Ok(files)
    }

    /// Like [`ScanPlan::list`], but a missing directory is an error. An object store has no directories.
    pub fn list_existing(&self) -> Result<Vec<StoredFile>> {
        if matches!(self.store, FileStore::Local(_)) && !self.store.exists("")? {
            return Err(Error::new(
                ErrorCode::Unavailable,
                format!("the path '{}' does not exist", self.store.show("")),
            ));
        }
        self.list()
    }

    pub fn owns(&self, name: &str, fingerprint: Option<u64>, group: usize) -> bool {
        let (index, parallelism) = self.subtask;
        fingerprint.unwrap_or_else(|| hash_bytes(name.as_bytes())).wrapping_add(group as u64) % u64::from(parallelism)
            == u64::from(index)
    }

    fn list_unread_groups(&self, name: &str, progress: &FileProgress) -> Vec<usize> {
        let own = (0..progress.row_groups).filter(|group| self.owns(name, progress.fingerprint, *group));
        own.filter(|group| progress.rows.get(group) != Some(&COMPLETE)).collect()
    }

    fn origin(&self, column: usize, file: &StoredFile, parquet: &ParquetFile<'_>) -> Result<ColumnOrigin> {
        let field = &self.schema.fields[column];
        let path = self.store.show(&file.name);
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

/// Reads files on the thread.
pub struct Scan {
    pub plan: Arc<ScanPlan>,
    /// The only columns that are needed, if the scan just looks ahead for event times. The others are NULL.
    pub only: Option<Vec<usize>>,
    pub progress: ScanProgress,
    /// The files of the last listing of a monitored directory.
    pub listed: BTreeSet<String>,
    /// The listed files that had no footer yet, or that another subtask rejects.
    incomplete: BTreeMap<String, StoredFile>,
    filter: PartitionFilter,
    /// Whether a file has shown which columns come from folders.
    is_filter_checked: bool,
    events: SyncSender<ScanEvent>,
}

impl ScanThread {
    pub fn start(plan: Arc<ScanPlan>, progress: ScanProgress, only: Option<Vec<usize>>) -> Result<ScanThread> {
        let (sender, events) = mpsc::sync_channel(8);
        let (running, stopped) = mpsc::sync_channel(0);
        let run = move || {
            let filter = PartitionFilter::new(&plan.filters, &plan.schema, &plan.default_partition);
            let mut scan = Scan {
                plan,
                only,
                progress,
                listed: BTreeSet::new(),
                incomplete: BTreeMap::new(),
                filter,
                is_filter_checked: false,
                events: sender,
            };

            if let Err(error) = scan.run(&stopped) {
                let _ = scan.send(ScanEvent::Failed(error));
            }
        };

        std::thread::Builder::new().name("parquet".into()).spawn(run).unavailable(|| "cannot start a thread".into())?;
        Ok(ScanThread { events, _running: running })
    }
}

impl Scan {
    pub fn send(&self, event: ScanEvent) -> Result<()> {
        self.events.send(event).unavailable(|| "the source has been closed".into())
    }

    fn run(&mut self, stopped: &Receiver<()>) -> Result<()> {
        match &self.plan.clone().files {
            Ok(files) => {
                self.check_filter(files);
                files.iter().try_for_each(|file| self.read_file(file))?;
                self.send(ScanEvent::CaughtUp)
            }
            Err(interval) => super::monitor::monitor_files(self, *interval, stopped),
        }
    }

    /// A column in a file takes precedence over a folder of its name. One file stands for all, if possible one that is needed.
    pub fn check_filter(&mut self, files: &[StoredFile]) {
        let plan = &self.plan;
        if self.is_filter_checked || !files.iter().any(|file| self.filter.excludes(&plan.store.show(&file.name))) {
            return;
        }

        let sample = files.iter().find(|file| !self.filter.excludes(&plan.store.show(&file.name))).unwrap_or(&files[0]);
        // A file that cannot be opened is reported when it is read.
        if let Ok(Some(parquet)) = ParquetFile::open(&plan.store, sample) {
            self.filter.ignore_columns(|column| {
                plan.metadata.iter().any(|(at, _)| *at == column)
                    || position(parquet.fields(), &plan.schema.fields[column].name).is_some()
            });
            self.is_filter_checked = true;
        }
    }

    /// The progress of a file that has not changed. A copy of a bounded input has only another modification time.
    fn find_progress(&self, file: &StoredFile) -> Option<&FileProgress> {
        self.progress.get(&file.name).filter(|known| {
            known.size == file.size && (self.plan.files.is_ok() || known.modified_ms == file.modified_ms)
        })
    }

    /// Whether this subtask has nothing to read in the file as it is.
    pub fn has_read(&self, file: &StoredFile) -> bool {
        self.incomplete.get(&file.name) == Some(file)
            || self.find_progress(file).is_some_and(|known| self.plan.list_unread_groups(&file.name, known).is_empty())
    }

    pub fn forget_file(&mut self, name: String) -> Result<()> {
        self.progress.remove(&name);
        self.send(ScanEvent::Gone(name))
    }

    /// The progress of a new or changed file. It continues that of a file which was only touched, or renamed in its folder.
    fn begin_file(&self, file: &StoredFile, parquet: &ParquetFile<'_>) -> Result<FileProgress> {
        let mut progress = FileProgress::new(file, parquet.row_groups());
        if self.plan.files.is_ok() {
            return Ok(progress);
        }

        progress.fingerprint = Some(parquet.compute_fingerprint()?);
        let mut equal = self.progress.iter().filter(|(_, known)| known.fingerprint == progress.fingerprint);
        let original = equal.find(|(name, known)| {
            let is_renamed = known.modified_ms == file.modified_ms
                && !self.listed.contains(*name)
                && Path::new(name).parent() == Path::new(&file.name).parent();
            is_renamed || **name == file.name
        });
        progress.rows = original.map(|(_, known)| known.rows.clone()).unwrap_or_default();
        Ok(progress)
    }

    pub fn read_file(&mut self, file: &StoredFile) -> Result<()> {
        let plan = self.plan.clone();
        let path = plan.store.show(&file.name);
        let is_bounded = plan.files.is_ok();
        let known = self.progress.get(&file.name);
        if is_bounded && known.is_some_and(|known| known.size != file.size) {
            return Err(Error::invalid(format!(
                "file \"{path}\" has changed since the checkpoint; restore it, or start fresh"
            )));
        }
        if self.has_read(file) {
            return Ok(());
        }
        if self.is_filter_checked && self.filter.excludes(&path) {
            // The file counts as read, as it would without pruning, also for a later revision with another filter.
            self.progress.insert(file.name.clone(), FileProgress::new(file, 0));
            return self.send(ScanEvent::File(file.name.clone(), FileProgress::new(file, 0)));
        }

        let (parquet, origins) = match self.open_file(&plan, file) {
            Ok(Some(opened)) => opened,
            Ok(None) => {
                self.skip_until_changed(file);
                return self.send(ScanEvent::Notice(SourceNotice {
                    location: path,
                    message: format!("not read yet: {NO_FOOTER}"),
                }));
            }
            Err(error) => return self.reject_file(file, error),
        };

        let mut progress = self.find_progress(file).cloned().map_or_else(|| self.begin_file(file, &parquet), Ok)?;
        self.send(ScanEvent::File(file.name.clone(), progress.clone()))?;
        for group in plan.list_unread_groups(&file.name, &progress) {
            let offset = progress.rows.insert(group, COMPLETE).unwrap_or(0);
            RowGroupReader::new(self, &origins, &path, group, offset).read(&parquet)?;
        }
        self.progress.insert(file.name.clone(), progress);
        Ok(())
    }

    /// None: a monitored file is still being written.
    fn open_file<'a>(
        &self,
        plan: &'a ScanPlan,
        file: &'a StoredFile,
    ) -> Result<Option<(ParquetFile<'a>, Vec<ColumnOrigin>)>> {
        let path = plan.store.show(&file.name);
        let parquet = match ParquetFile::open(&plan.store, file)? {
            Some(parquet) => parquet,
            None if plan.files.is_ok() => return Err(Error::invalid(format!("file \"{path}\": {NO_FOOTER}"))),
            None => return Ok(None),
        };

        if !plan.declared.fields.iter().any(|field| position(parquet.fields(), &field.name).is_some()) {
            let found: Vec<&str> = parquet.fields().iter().take(50).map(|field| field.name().as_str()).collect();
            return Err(Error::invalid(format!(
                "file \"{path}\" has no column of the table; it has {}",
                found.join(", ")
            )));
        }

        let origins = self.origins(file, &parquet)?;
        Ok(Some((parquet, origins)))
    }

    fn origins(&self, file: &StoredFile, parquet: &ParquetFile<'_>) -> Result<Vec<ColumnOrigin>> {
        let mut origins = Vec::new();
        for (column, field) in self.plan.schema.fields.iter().enumerate() {
            let is_needed = self.only.as_ref().is_none_or(|only| only.contains(&column));
            origins.push(if is_needed { self.plan.origin(column, file, parquet)? } else { ColumnOrigin::Absent });
            if is_needed && matches!(origins[column], ColumnOrigin::Absent) {
                let what = format!("column \"{}\" is not in the file, and is NULL", field.name);
                self.send(ScanEvent::Notice(SourceNotice {
                    location: self.plan.store.show(&file.name),
                    message: what,
                }))?;
            }
        }
        Ok(origins)
    }

    /// Makes a row of the error table, or returns the error if there is no such table or the input is not at fault.
    pub fn describe_rejection(&self, path: &str, error: Error) -> Result<Option<RecordBatch>> {
        if !self.plan.keeps_errors || error.code != ErrorCode::Invalid {
            return Err(error);
        }

        let mut errors = ErrorRows::default();
        errors.push(&self.plan.table, Some(path), None, &DecodeError::new(0, 0, None, error.message, b""));
        errors.take()
    }

    /// One subtask reports a file that cannot be opened, and records it as read.
    fn reject_file(&mut self, file: &StoredFile, error: Error) -> Result<()> {
        let errors = self.describe_rejection(&self.plan.store.show(&file.name), error)?;
        if !self.plan.owns(&file.name, None, 0) {
            self.skip_until_changed(file);
            return Ok(());
        }

        self.progress.insert(file.name.clone(), FileProgress::new(file, 0));
        self.send(ScanEvent::RejectedFile(file.name.clone(), FileProgress::new(file, 0), errors))
    }

    fn skip_until_changed(&mut self, file: &StoredFile) {
        self.incomplete.retain(|name, _| self.listed.contains(name));
        self.incomplete.insert(file.name.clone(), file.clone());
    }
}
