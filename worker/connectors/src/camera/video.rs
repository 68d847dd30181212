//! Reads video files, merged by time. No frame is dropped, and a restored job gets the rows of an uninterrupted run.
//!
//! To resume, ffmpeg starts a little before the last emitted frame. The frames up to that one are skipped, and it becomes the
//! motion gate's reference, as it was before.

use super::ffmpeg::{DecodedFrame, FrameDecoder};
use super::options::{CameraAddress, CameraOptions};
use super::source::{CameraFrame, CameraPosition, CameraPositions, FrameSupply};
use crate::error::{Error, ErrorContext, Result};
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::secrets::SecretResolver;
use crate::{ProcessingClock, SubtaskContext};
use ef_columns::images::batch_images;
use ef_proto::counters::Counter;
use ef_vision::{MotionGate, RgbImage};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// Decoding a file to its next selected frame may take long on a busy machine, so only a hung ffmpeg reaches this.
const FRAME_WAIT_MS: u64 = 600_000;

const POLL_WAIT: Duration = Duration::from_millis(10);

enum VideoEvent {
    Frame(DecodedFrame),
    /// The file has ended, with ffmpeg's errors if it is damaged, and the number of frames whose time did not increase.
    Ended(Option<String>, u64),
    Failed(Error),
}

struct VideoFile {
    name: String,
    /// None after the end.
    events: Option<Receiver<VideoEvent>>,
    next: Option<DecodedFrame>,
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
    dropped_frames: u64,
}

impl VideoFiles {
    pub fn open(
        options: &CameraOptions,
        place: &SubtaskContext,
        restored: &CameraPositions,
        clock: ProcessingClock,
    ) -> Result<Self> {
        let (files, notes, is_closed, began, damaged_files, dropped_frames) = Default::default();
        let (start_ms, speed) = (options.start_ms, options.speed);
        let mut videos =
            VideoFiles { files, start_ms, speed, clock, began, is_closed, notes, damaged_files, dropped_frames };
        for camera in &options.cameras {
            let mut file = VideoFile {
                name: camera.name.clone(),
                events: None,
                next: None,
                position: restored.get(&camera.name).copied(),
            };
            if file.position.is_none_or(|position| !position.has_ended) {
                // Together the files decode one batch ahead.
                let (events, receiver) = sync_channel(batch_images() / options.cameras.len());
                let (camera, options, secrets) = (camera.clone(), options.clone(), place.secrets.clone());
                let reader = VideoReader { camera, options, secrets, events, is_closed: videos.is_closed.clone() };
                let resumed = file.position;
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
        for file in self.files.iter_mut().filter(|file| file.next.is_none()) {
            let named = |error: Error| error.with_message(format!("video `{}`: {error}", file.name));
            match file.events.as_ref().map(|events| events.recv_timeout(wait)) {
                None => {}
                Some(Err(RecvTimeoutError::Timeout)) => return Ok(false),
                Some(Err(error)) => return Err(error).internal(|| "the thread of a video has ended".into()),
                Some(Ok(VideoEvent::Failed(error))) => return Err(named(error)),
                Some(Ok(VideoEvent::Frame(frame))) => file.next = Some(frame),
                Some(Ok(VideoEvent::Ended(complaint, dropped))) => {
                    let Some(position) = &mut file.position else {
                        return Err(named(Error::invalid(
                            complaint.unwrap_or_else(|| "the file has no frames".into()),
                        )));
                    };
                    (position.has_ended, file.events) = (true, None);
                    self.dropped_frames += dropped;
                    if let Some(complaint) = complaint {
                        self.damaged_files += 1;
                        let what = format!("the file is damaged, so frames may be missing or wrong: {complaint}");
                        self.notes.push(SourceNotice { place: format!("video `{}`", file.name), what });
                    }
                }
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
            let time = |file: &VideoFile| {
                file.next.as_ref().map(|frame| file.position.map_or(0, |it| frame.stream_ms - it.first_ms))
            };
            let Some((video_ms, camera)) =
                self.files.iter().enumerate().filter_map(|(at, file)| Some((time(file)?, at))).min()
            else {
                return Ok((!frames.is_empty()).then_some((frames, i64::MAX)));
            };
            if !self.is_due(video_ms) {
                break;
            }
            let DecodedFrame { stream_ms, ppm } = self.files[camera].next.take().expect("it has the least time");
            self.files[camera].position =
                Some(CameraPosition { last_ms: stream_ms, first_ms: stream_ms - video_ms, has_ended: false });
            frames.push(CameraFrame { camera, time_ms: self.start_ms.saturating_add(video_ms), ppm: Some(ppm) });
        }
        Ok(Some((frames, i64::MAX)))
    }

    fn positions(&self) -> Vec<Option<CameraPosition>> {
        self.files.iter().map(|file| file.position).collect()
    }

    fn count(&self, to: &OperatorMetrics) {
        to.set(Counter::ConnectionErrors, self.damaged_files);
        to.set(Counter::BadRows, self.dropped_frames);
        if self.dropped_frames > 0 {
            to.first_error.get_or_init(|| "the time of a video goes back; encode the file again".into());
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

/// The thread that decodes one file.
struct VideoReader {
    camera: CameraAddress,
    options: CameraOptions,
    secrets: SecretResolver,
    events: SyncSender<VideoEvent>,
    is_closed: Arc<AtomicBool>,
}

impl VideoReader {
    fn run(self, resumed: Option<CameraPosition>) {
        // A send fails only if the source was dropped.
        let _ = self.events.send(self.read(resumed).unwrap_or_else(VideoEvent::Failed));
    }

    fn read(&self, resumed: Option<CameraPosition>) -> Result<VideoEvent> {
        // Formats without an index may land after the wanted time. Then the file is decoded from its start.
        let margin_ms = 1_000 + (1_000.0 / self.options.fps) as u64;
        let seek_ms =
            resumed.map_or(0, |position| position.last_ms.abs_diff(position.first_ms).saturating_sub(margin_ms));
        let mut gate = MotionGate::new(self.options.still_interval_ms);
        let mut passes = |frame: &DecodedFrame| {
            let image = RgbImage::decode(&frame.ppm).unavailable(|| "ffmpeg has written an invalid frame".into())?;
            Ok::<bool, Error>(gate.passes(&image, frame.stream_ms))
        };
        let (mut decoder, mut newest_ms) =
            (FrameDecoder::open(&self.camera, &self.options, &self.secrets, seek_ms)?, i64::MIN);
        if let Some(CameraPosition { last_ms, .. }) = resumed {
            let mut last = self.skip_to(&mut decoder, last_ms).ok().flatten();
            if last.is_none() {
                decoder = FrameDecoder::open(&self.camera, &self.options, &self.secrets, 0)?;
                last = self.skip_to(&mut decoder, last_ms)?;
            }
            let changed =
                "the last frame of the checkpoint is not in the file; the file, 'fps' or 'keyframes-only' has changed";
            passes(&last.ok_or_else(|| Error::invalid(changed))?)?;
            newest_ms = last_ms;
        }
        let mut dropped = 0;
        while let Some(frame) = decoder.next(FRAME_WAIT_MS, &self.is_closed)? {
            if frame.stream_ms <= newest_ms {
                dropped += 1;
                continue;
            }
            newest_ms = frame.stream_ms;
            if passes(&frame)? && self.events.send(VideoEvent::Frame(frame)).is_err() {
                break;
            }
        }
        Ok(VideoEvent::Ended(decoder.complaint(), dropped))
    }

    /// Returns the frame with this time. None if the decoder passes it.
    fn skip_to(&self, decoder: &mut FrameDecoder, stream_ms: i64) -> Result<Option<DecodedFrame>> {
        loop {
            match decoder.next(FRAME_WAIT_MS, &self.is_closed)? {
                Some(frame) if frame.stream_ms < stream_ms => {}
                frame => return Ok(frame.filter(|frame| frame.stream_ms == stream_ms)),
            }
        }
    }
}
