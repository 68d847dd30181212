//! Writes one file for each row, exactly once.
//!
//! An image is first written to a hidden staging directory, and the checkpoint lists it with its final name. When the checkpoint
//! has completed, it is renamed. A staged file that is missing at a restore has therefore been published, and one that the
//! checkpoint does not list is deleted. No file is overwritten: a name that is taken gets a suffix.

use super::ImageFilesOptions;
use super::ledger::{ImageLedger, PublishedImage};
use super::name::FileNameTemplate;
use super::retention::ImageRetention;
use crate::error::{ErrorContext, Result};
use crate::filesystem::marker::PublishMarkers;
use crate::filesystem::rewind::check_rewind;
use crate::filesystem::sink::create;
use crate::format::encode::text::PlainTextFormatter;
use crate::sync::lock;
use crate::{CommitPermit, RejectedRows, Sink, SinkRestore, SubtaskContext, check_version};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use ef_columns::images::{ImageFault, PixelPermit, report_fault};
use ef_proto::connector::OnClientError;
use ef_proto::ids::Epoch;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::{DataType, Schema};
use ef_vision::{ImageHeader, ImageKind, JPEG_QUALITY, RgbImage};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

const VERSION: u32 = 1;

/// The directory of unpublished images, inside the table's.
const STAGING: &str = ".staging";

/// With this many unpublished images the sink asks for a checkpoint, which keeps its state small.
const STAGED_FOR_CHECKPOINT: usize = 1_000;

/// Makes the check for a free name and the rename one step for all subtasks of this process.
static PUBLISHING: Mutex<()> = Mutex::new(());

#[derive(Clone, Serialize, Deserialize)]
struct StagedImage {
    /// The file's name in the staging directory: `job-operator.incarnation-subtask-number`.
    staged: String,
    /// The final path in the table's directory.
    stem: String,
    extension: String,
    /// The checkpoint that first listed the image.
    #[serde(skip)]
    epoch: Option<Epoch>,
}

#[derive(Serialize, Deserialize)]
struct StoredImages {
    version: u32,
    /// None in checkpoints of older EdgeFlow versions.
    #[serde(default)]
    lineage: Option<String>,
    images: Vec<StagedImage>,
}

pub struct ImageFilesSink {
    directory: PathBuf,
    template: FileNameTemplate,
    kind: ImageKind,
    formatter: PlainTextFormatter,
    image_column: usize,
    /// The name of this run's staged files, up to their number.
    prefix: String,
    /// Names the marker files in the staging directory; see `filesystem/rewind.rs`.
    lineage: String,
    subtask: u32,
    staged: Vec<StagedImage>,
    /// Only the first subtask deletes old images.
    retention: Option<ImageRetention>,
    wants_checkpoint: bool,
    files: u64,
    bytes: u64,
    rejected: RejectedRows,
    /// Set if retention deletes only the images of this table.
    ledger: Option<PathBuf>,
}

impl ImageFilesSink {
    pub fn open(
        options: ImageFilesOptions,
        schema: &Schema,
        place: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<ImageFilesSink> {
        let directory = PathBuf::from(&options.path);
        let template = options.file_name.expect("the planner has required it");
        create(&directory.join(STAGING))?;
        let owner = format!("{}-{}.", place.job, place.operator);
        let has_ledger = options.max_age_ms.or(options.max_bytes).is_some() && !options.deletes_foreign_files;
        let ledger = has_ledger
            .then(|| directory.join(STAGING).join(format!("{:016x}.ledger", hash_bytes(place.table.as_bytes()))));
        let retention =
            ImageRetention::new(&directory, &template.extension, ledger.clone(), options.max_age_ms, options.max_bytes);

        let mut images = Vec::new();
        let mut restored_lineage = None;
        for blob in restore.blobs {
            let stored: StoredImages =
                serde_json::from_slice(blob).corrupt(|| "the state of a sink of images".into())?;
            check_version("a sink of images", stored.version, VERSION)?;
            restored_lineage = restored_lineage.or(stored.lineage);
            images.extend(stored.images);
        }

        let restored_epoch = restore.permit.as_ref().map(|permit| permit.epoch().0);
        let mut lineage = format!("{:016x}", hash_bytes(owner.as_bytes()));
        if let Some(epoch) = restored_epoch.filter(|_| !restore.blobs.is_empty()) {
            let continued = restored_lineage.unwrap_or_else(|| lineage.clone());
            let published =
                PublishMarkers { directory: &directory.join(STAGING), lineage: &continued }.read_newest()?;
            if !check_rewind(&options.path, epoch, published, options.allows_rewind)? {
                lineage = continued;
            }
        }

        let sink = ImageFilesSink {
            kind: match template.extension.to_ascii_lowercase().as_str() {
                "png" => ImageKind::Png,
                "ppm" => ImageKind::Ppm,
                _ => ImageKind::Jpeg,
            },
            directory,
            template,
            formatter: PlainTextFormatter::new(schema),
            image_column: schema
                .fields
                .iter()
                .position(|field| field.ty == DataType::Bytes)
                .expect("the planner has required it"),
            prefix: format!("{owner}{}-{}-", place.incarnation, place.index),
            lineage,
            subtask: place.index,
            staged: Vec::new(),
            retention: retention.filter(|_| place.index == 0),
            wants_checkpoint: false,
            files: 0,
            bytes: 0,
            rejected: RejectedRows::new(OnClientError::Drop, place),
            ledger,
        };

        let is_mine = |subtask: u32| subtask % place.parallelism.max(1) == place.index;
        PublishMarkers { directory: &sink.directory.join(STAGING), lineage: &sink.lineage }
            .rewind(restored_epoch, is_mine)?;

        // Each subtask publishes all restored images that are on its machine, so none is left for the clean-up to find.
        sink.publish(&images, restored_epoch)?;

        sink.delete_unpublished(&owner, place.incarnation).unavailable(|| sink.cannot("clean up"))?;
        Ok(sink)
    }

    fn cannot(&self, what: &str) -> String {
        format!("cannot {what} images in \"{}\"", self.directory.display())
    }

    fn delete_unpublished(&self, owner: &str, incarnation: u64) -> io::Result<()> {
        let _turn = lock(&PUBLISHING);
        for entry in fs::read_dir(self.directory.join(STAGING))? {
            let entry = entry?;
            let run = entry
                .file_name()
                .to_str()
                .and_then(|name| name.strip_prefix(owner)?.split('-').next()?.parse::<u64>().ok());
            if run.is_some_and(|run| run < incarnation) {
                fs::remove_file(entry.path())
                    .or_else(|error| if entry.path().exists() { Err(error) } else { Ok(()) })?;
            }
        }
        Ok(())
    }

    /// `epoch` is the checkpoint that covers all of these images.
    fn publish(&self, images: &[StagedImage], epoch: Option<u64>) -> Result<()> {
        if images.is_empty() {
            return Ok(());
        }

        if let Some(epoch) = epoch {
            let markers = PublishMarkers { directory: &self.directory.join(STAGING), lineage: &self.lineage };
            markers.write(self.subtask, epoch)?;
        }
        self.rename_staged(images).unavailable(|| self.cannot("publish"))
    }

    fn rename_staged(&self, images: &[StagedImage]) -> io::Result<()> {
        let _turn = lock(&PUBLISHING);
        let ledger = self.ledger.as_deref().map(ImageLedger::lock).transpose()?;

        let mut sources = Vec::new();
        let mut targets = Vec::new();
        let mut taken = BTreeSet::new();
        for image in images {
            let source = self.directory.join(STAGING).join(&image.staged);
            match source.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => targets.push(PublishedImage::new(self.choose_name(image, &mut taken), &file?)),
            }
            sources.push(source);
        }
        if let Some(ledger) = &ledger {
            ledger.append(&targets)?;
        }

        let mut changed = BTreeSet::new();
        for (source, target) in sources.iter().zip(targets) {
            let target = self.directory.join(target.name);
            let parent = target.parent().unwrap_or(&self.directory);
            ef_store::create_output_directory(parent)?;
            // A subtask of another process may have been faster.
            fs::rename(source, &target).or_else(|error| if source.exists() { Err(error) } else { Ok(()) })?;
            changed.insert(parent.to_owned());
        }
        changed.iter().try_for_each(|directory| sync(directory))
    }

    /// Finds a free name. After a restore from an older copy of the state, even the first suffix may be taken.
    fn choose_name(
        &self,
        StagedImage { staged, stem, extension, .. }: &StagedImage,
        taken: &mut BTreeSet<String>,
    ) -> PathBuf {
        let mut name = format!("{stem}.{extension}");
        let mut suffix = hash_bytes(staged.as_bytes());
        while self.directory.join(&name).exists() || !taken.insert(name.clone()) {
            name = format!("{stem}-{suffix:016x}.{extension}");
            suffix = suffix.wrapping_add(1);
        }
        name.into()
    }

    /// The image in the format of the file's extension.
    fn converted<'a>(&self, image: &'a [u8]) -> std::result::Result<Cow<'a, [u8]>, String> {
        let header = ImageHeader::read(image)?;
        if header.kind == self.kind {
            return Ok(image.into());
        }

        let _permit = PixelPermit::acquire(&header);
        let decoded = RgbImage::decode(image)?;
        if header.is_deep
            && let Some(fault) = ImageFault::check_contrast(&header, &decoded)
        {
            report_fault(fault);
        }
        Ok(decoded.encode(self.kind, JPEG_QUALITY).into())
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

impl Sink for ImageFilesSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let views = self.formatter.views(batch)?;
        for (row, image) in batch.column(self.image_column).as_binary::<i32>().iter().enumerate() {
            let stem = self.template.stem(|column| self.formatter.text(&views, column, row));
            let image = match image.ok_or_else(|| "the image is NULL".into()).and_then(|image| self.converted(image)) {
                Ok(image) => image,
                Err(cause) => {
                    self.rejected.reject(stem.as_bytes(), &cause)?;
                    continue;
                }
            };

            let staged = format!("{}{}", self.prefix, self.files);
            let written = File::create(self.directory.join(STAGING).join(&staged));
            written
                .and_then(|mut file| file.write_all(&image).and_then(|()| file.sync_data()))
                .unavailable(|| self.cannot("write"))?;

            self.staged.push(StagedImage { staged, stem, extension: self.template.extension.clone(), epoch: None });
            (self.files, self.bytes) = (self.files + 1, self.bytes + image.len() as u64);
            self.wants_checkpoint |= self.staged.len() == STAGED_FOR_CHECKPOINT;
        }
        Ok(())
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        if self.staged.last().is_some_and(|image| image.epoch.is_none()) {
            sync(&self.directory.join(STAGING)).unavailable(|| self.cannot("write"))?;
        }
        self.staged.iter_mut().for_each(|image| image.epoch = image.epoch.or(Some(epoch)));
        let stored =
            StoredImages { version: VERSION, lineage: Some(self.lineage.clone()), images: self.staged.clone() };
        serde_json::to_vec(&stored).internal(|| "the state of a sink of images".into())
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        let count = self.staged.partition_point(|image| image.epoch.is_some_and(|epoch| epoch <= permit.epoch()));
        let due = &self.staged[..count];
        self.publish(due, due.last().and_then(|image| image.epoch).map(|epoch| epoch.0))?;
        self.staged.drain(..count);
        if let Some(retention) = self.retention.as_mut().filter(|_| count > 0) {
            retention.published();
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.retention.iter_mut().for_each(|retention| retention.on_clock(now_ms));
        Ok(())
    }

    fn wants_checkpoint(&mut self) -> bool {
        std::mem::take(&mut self.wants_checkpoint)
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }
}
