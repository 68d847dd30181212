//! Turns the frames of a subtask's cameras into rows.
//!
//! All cameras share one partition, so that a batch can hold frames of several and a model can use all cores for it. The
//! watermark is held back to the camera that is furthest behind ([`PartitionTimes::disorder_ms`]).

use super::options::CameraOptions;
use crate::error::{ErrorContext, Result};
use crate::format::metadata::{self, DecoderColumn};
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::{PartitionTimes, PollResult, Source, SourceBatch, check_version};
use arrow_array::builder::BinaryBuilder;
use arrow_array::{ArrayRef, RecordBatch};
use ef_columns::images::batch_images;
use ef_proto::plan;
use ef_proto::schema::Schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

const VERSION: u32 = 1;

/// One row of a camera.
pub struct CameraFrame {
    /// The index among the subtask's cameras.
    pub camera: usize,
    pub time_ms: i64,
    /// None: the camera is offline.
    pub ppm: Option<Vec<u8>>,
    /// The video file. None for a live camera.
    pub path: Option<String>,
}

/// How far one camera has been read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CameraPosition {
    /// The time of the last row: for a live camera its event time, for a file its time in the stream.
    pub last_ms: i64,
    /// The time of a file's first frame in the stream.
    pub first_ms: i64,
    pub has_ended: bool,
    /// For a folder or glob: the file to which the times belong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<PlaylistPosition>,
}

/// One of the video files of a camera.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlaylistPosition {
    /// The path below the camera's folder, so that the folder may be moved.
    pub name: String,
    /// The number of earlier files, and their total duration.
    pub index: usize,
    pub offset_ms: i64,
}

impl CameraPosition {
    /// The time from the first frame of a camera's first video file to this position.
    pub fn compute_elapsed_ms(&self) -> i64 {
        self.file.as_ref().map_or(0, |file| file.offset_ms) + self.last_ms - self.first_ms
    }
}

/// The positions of cameras, by name.
pub type CameraPositions = BTreeMap<String, CameraPosition>;

#[derive(Serialize, Deserialize)]
struct StoredPosition {
    version: u32,
    cameras: CameraPositions,
}

/// Merges the positions of all earlier subtasks.
pub fn restored(blobs: &[Vec<u8>]) -> Result<CameraPositions> {
    let mut all = CameraPositions::new();
    for blob in blobs {
        let stored: StoredPosition = serde_json::from_slice(blob).corrupt(|| "the position of a camera".into())?;
        check_version("a camera", stored.version, VERSION)?;
        all.extend(stored.cameras);
    }
    Ok(all)
}

/// The frames of live cameras, or of video files.
pub trait FrameSupply: Send {
    /// At most `most` rows, sorted by time, and the least time of any later row. None: all files have ended.
    fn take(&mut self, most: usize) -> Result<Option<(Vec<CameraFrame>, i64)>>;

    /// The position of each camera after the rows taken so far. None: nothing has been read.
    fn positions(&self) -> Vec<Option<CameraPosition>>;

    fn count(&self, to: &OperatorMetrics);

    fn notes(&mut self) -> Vec<SourceNotice> {
        Vec::new()
    }
}

/// The source subtask of a table of cameras.
pub struct CameraSource {
    frames: Box<dyn FrameSupply>,
    names: Vec<String>,
    is_live: bool,
    schema: Schema,
    metadata: Vec<(usize, String)>,
    /// The events that precede all rows, the first one last.
    opening: Vec<PollResult>,
    has_ended: bool,
    rows_max: usize,
    disorder_ms: i64,
}

impl CameraSource {
    pub fn new(
        source: &plan::Source,
        options: &CameraOptions,
        is_live: bool,
        frames: Box<dyn FrameSupply>,
    ) -> CameraSource {
        let names: Vec<String> = options.cameras.iter().map(|camera| camera.name.clone()).collect();
        CameraSource {
            frames,
            opening: vec![if names.is_empty() && is_live { PollResult::Idle } else { PollResult::Opened(0) }],
            names,
            is_live,
            schema: source.physical.clone(),
            metadata: source.metadata.clone(),
            has_ended: false,
            rows_max: batch_images(),
            disorder_ms: 0,
        }
    }

    fn batch(&self, frames: &[CameraFrame]) -> Result<SourceBatch> {
        let bytes = frames.iter().flat_map(|frame| &frame.ppm).map(Vec::len).sum();
        let mut columns: Vec<ArrayRef> = Vec::new();
        for (at, field) in self.schema.fields.iter().enumerate() {
            let Some((_, key)) = self.metadata.iter().find(|(column, _)| *column == at) else {
                let mut images = BinaryBuilder::with_capacity(frames.len(), bytes);
                frames.iter().for_each(|frame| images.append_option(frame.ppm.as_ref()));
                columns.push(Arc::new(images.finish()));
                continue;
            };

            let mut column = DecoderColumn::new(field)?;
            for frame in frames {
                match key.as_str() {
                    "time" => metadata::number(&mut column, Some(frame.time_ms)),
                    "file.path" => metadata::text(&mut column, frame.path.as_deref().map(str::as_bytes)),
                    "file.name" => {
                        let name = frame.path.as_ref().and_then(|path| path.rsplit('/').next());
                        metadata::text(&mut column, name.map(str::as_bytes));
                    }
                    _ => metadata::text(&mut column, Some(self.names[frame.camera].as_bytes())),
                }
            }
            columns.push(column.finish()?);
        }

        let batch = RecordBatch::try_new(self.schema.to_arrow(), columns).internal(|| "the rows of a camera".into())?;
        Ok(SourceBatch { lane: 0, batch, errors: None, field_errors: 0, field_error: None, bytes: bytes as u64 })
    }
}

impl Source for CameraSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.opening.pop() {
            return Ok(event);
        }

        Ok(match self.frames.take(self.rows_max)? {
            None if std::mem::replace(&mut self.has_ended, true) => PollResult::End,
            None => PollResult::Closed(0),
            Some((frames, least_next_ms)) => match frames.last() {
                None => PollResult::Wait(if self.is_live { 10 } else { 1 }),
                Some(newest) => {
                    self.disorder_ms = newest.time_ms.saturating_sub(least_next_ms).max(0);
                    PollResult::Batch(self.batch(&frames)?)
                }
            },
        })
    }

    fn position(&self) -> Result<Vec<u8>> {
        let positions = self.names.iter().zip(self.frames.positions());
        let cameras = positions.filter_map(|(name, position)| Some((name.clone(), position?))).collect();
        serde_json::to_vec(&StoredPosition { version: VERSION, cameras }).internal(|| "the position of a camera".into())
    }

    fn is_bounded(&self) -> bool {
        !self.is_live
    }

    fn update_metrics(&self, to: &OperatorMetrics) {
        self.frames.count(to);
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        self.frames.notes()
    }
}

impl PartitionTimes for CameraSource {
    fn disorder_ms(&self) -> i64 {
        self.disorder_ms
    }

    // No row is older than a restored watermark, so none needs to be stored.
    fn save_watermarks(&mut self, _: &[i64]) {}

    fn restored_watermark(&self, _: usize) -> Option<i64> {
        None
    }
}
