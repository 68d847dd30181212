//! Merges the frames of video files by time. No frame is dropped, and a restored job gets the rows of an uninterrupted run.

use super::options::CameraOptions;
use super::source::{CameraFrame, CameraPosition, CameraPositions, FrameSupply};
use super::video_reader::{VideoEvent, VideoFrame, VideoReader};
use crate::error::{ErrorContext, Result};
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::{ProcessingClock, SubtaskContext};
use ef_columns::images::batch_images;
use ef_proto::counters::Counter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

const POLL_WAIT: Duration = Duration::from_millis(10);

struct VideoFile {
    name: String,
    /// None after the end.
    events: Option<Receiver<VideoEvent>>,
    next: Option<VideoFrame>,
    position: Option<CameraPosition>,
}

/// The video files of one subtask.
pub struct VideoFiles {
    files: Vec<VideoFile>,
    start_ms: i64,
    speed: Option<f64>,
    clock: ProcessingClock,
    /// The clock's time and the videos' time at the first row of this run.
    began: Option<(i64, i64)>,
    is_closed: Arc<AtomicBool>,
    notes: Vec<SourceNotice>,
    damaged_files: u64,
    /// The frames and whole files that were skipped, and the cause for the first.
    bad_rows: u64,
    first_error: Option<String>,
}

impl VideoFiles {
    pub fn open(
        options: &CameraOptions,
        place: &SubtaskContext,
        restored: &CameraPositions,
        clock: ProcessingClock,
    ) -> Result<Self> {
        let mut videos = VideoFiles {
            files: Vec::new(),
            start_ms: options.start_ms,
            speed: options.speed,
            clock,
            began: None,
            is_closed: Arc::default(),
            notes: Vec::new(),
            damaged_files: 0,
            bad_rows: 0,
            first_error: None,
        };

        for camera in &options.cameras {
            let mut file = VideoFile {
                name: camera.name.clone(),
                events: None,
                next: None,
                position: restored.get(&camera.name).cloned(),
            };

            if file.position.as_ref().is_none_or(|position| !position.has_ended) {
                // Together the files decode one batch ahead.
                let (events, receiver) = sync_channel(batch_images() / options.cameras.len());
                let camera = camera.clone();
                let options = options.clone();
                let secrets = place.secrets.clone();
                let reader = VideoReader { camera, options, secrets, events, is_closed: videos.is_closed.clone() };
                let resumed = file.position.clone();
                let thread = std::thread::Builder::new().name("video".into()).spawn(move || reader.run(resumed));
                thread.unavailable(|| "cannot start the thread of a video".into())?;
                file.events = Some(receiver);
            }
            videos.files.push(file);
        }
        Ok(videos)
    }

    /// Fetches the next frame of each file that lacks one. False: one of them is not decoded yet.
    fn fetch(&mut self, wait: Duration) -> Result<bool> {
        for file in &mut self.files {
            while let (None, Some(events)) = (&file.next, &file.events) {
                let what = match events.recv_timeout(wait) {
                    Err(RecvTimeoutError::Timeout) => return Ok(false),
                    Err(error) => return Err(error).internal(|| "the thread of a video has ended".into()),
                    Ok(VideoEvent::Failed(error)) => {
                        return Err(error.with_message(format!("video `{}`: {error}", file.name)));
                    }
                    Ok(VideoEvent::Frame(frame)) => {
                        file.next = Some(frame);
                        break;
                    }
                    Ok(VideoEvent::Ended) => {
                        file.position.get_or_insert_default().has_ended = true;
                        file.events = None;
                        break;
                    }
                    Ok(VideoEvent::Notice(what)) => what,
                    Ok(VideoEvent::Damaged(what)) => {
                        self.damaged_files += 1;
                        what
                    }
                    Ok(VideoEvent::Skipped(count, what)) => {
                        self.bad_rows += count;
                        self.first_error.get_or_insert_with(|| what.clone());
                        what
                    }
                };
                self.notes.push(SourceNotice { location: format!("video `{}`", file.name), message: what });
            }
        }
        Ok(true)
    }

    /// Whether `file.speed` allows a frame with this time now.
    fn is_due(&mut self, video_ms: i64) -> bool {
        let Some(speed) = self.speed else { return true };
        let now_ms = (self.clock)();
        let (began_ms, first_ms) = *self.began.get_or_insert((now_ms, video_ms));
        (video_ms - first_ms) as f64 <= now_ms.abs_diff(began_ms) as f64 * speed
    }
}

impl FrameSupply for VideoFiles {
    fn take(&mut self, most: usize) -> Result<Option<(Vec<CameraFrame>, i64)>> {
        let mut frames = Vec::new();
        while frames.len() < most && self.fetch(if frames.is_empty() { POLL_WAIT } else { Duration::ZERO })? {
            let time = |file: &VideoFile| file.next.as_ref().map(|frame| frame.position.compute_elapsed_ms());
            let Some((video_ms, camera)) =
                self.files.iter().enumerate().filter_map(|(at, file)| Some((time(file)?, at))).min()
            else {
                return Ok((!frames.is_empty()).then_some((frames, i64::MAX)));
            };

            if !self.is_due(video_ms) {
                break;
            }

            let VideoFrame { position, path, ppm } = self.files[camera].next.take().expect("it has the least time");
            self.files[camera].position = Some(position);
            frames.push(CameraFrame {
                camera,
                time_ms: self.start_ms.saturating_add(video_ms),
                ppm: Some(ppm),
                path: Some(path),
            });
        }
        Ok(Some((frames, i64::MAX)))
    }

    fn positions(&self) -> Vec<Option<CameraPosition>> {
        self.files.iter().map(|file| file.position.clone()).collect()
    }

    fn count(&self, to: &OperatorMetrics) {
        to.set(Counter::ConnectionErrors, self.damaged_files);
        to.set(Counter::BadRows, self.bad_rows);
        if let Some(error) = &self.first_error {
            to.first_error.get_or_init(|| error.clone());
        }
    }

    fn notes(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notes)
    }
}

impl Drop for VideoFiles {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}
