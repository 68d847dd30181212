//! Decodes the video files of one camera, one after the other. Each file begins at the time at which the one before it ends.
//!
//! To resume, ffmpeg starts a little before the last emitted frame. The frames up to that one are skipped, and it becomes the
//! motion gate's reference, as it was before.

use super::address::RevealedAddress;
use super::ffmpeg::{DecodedFrame, FrameDecoder, reveal_address};
use super::options::{CameraAddress, CameraOptions};
use super::pipes::ReadLimit;
use super::playlist::Playlist;
use super::source::{CameraPosition, PlaylistPosition};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::steady_ms;
use crate::secrets::SecretResolver;
use ef_vision::{MotionGate, RgbImage};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::SyncSender;

/// Decoding a file to its next selected frame may take long on a busy machine, so only a hung ffmpeg reaches this.
const FRAME_WAIT_MS: u64 = 600_000;

/// A frame of a video file, with the position from which a job resumes after it.
pub struct VideoFrame {
    pub position: CameraPosition,
    pub path: String,
    pub ppm: Vec<u8>,
}

/// A message from the thread of a video. The strings are for the user.
pub enum VideoEvent {
    Frame(VideoFrame),
    Notice(String),
    Damaged(String),
    /// This many frames or whole files were not read.
    Skipped(u64, String),
    Ended,
    Failed(Error),
}

/// A file that is being decoded.
struct OpenVideo {
    address: RevealedAddress,
    decoder: FrameDecoder,
    gate: MotionGate,
    file: Option<PlaylistPosition>,
    /// The times of the first and of the newest frame in the stream.
    span_ms: Option<(i64, i64)>,
}

/// The thread that decodes the files of one camera.
pub struct VideoReader {
    pub camera: CameraAddress,
    pub options: CameraOptions,
    pub secrets: SecretResolver,
    pub events: SyncSender<VideoEvent>,
    pub is_closed: Arc<AtomicBool>,
}

impl VideoReader {
    pub fn run(self, resumed: Option<CameraPosition>) {
        // A send fails only if the source was dropped.
        let _ = self.send_event(self.read_files(resumed).map_or_else(VideoEvent::Failed, |()| VideoEvent::Ended));
    }

    fn send_event(&self, event: VideoEvent) -> Result<()> {
        self.events.send(event).unavailable(|| "the source is closed".into())
    }

    fn read_files(&self, mut resumed: Option<CameraPosition>) -> Result<()> {
        let address = reveal_address(&self.camera, &self.options, &self.secrets)?;
        let playlist = Playlist::list_files(&address)?;
        if let Some(first) = playlist.ignored.first() {
            let what = format!(
                "files without the extension of a video are not read: {}, such as \"{first}\"",
                playlist.ignored.len()
            );
            self.send_event(VideoEvent::Notice(address.hide(&what)))?;
        }

        let resumed_file = resumed.as_ref().and_then(|position| position.file.as_ref());
        let first_index = resumed_file.map_or(Ok(0), |file| self.find_resumed_file(&playlist, file))?;
        let mut offset_ms = resumed_file.map_or(0, |file| file.offset_ms);
        let mut has_frames = false;

        for (index, path) in playlist.paths.iter().enumerate().skip(first_index) {
            let file = playlist.get_name(index).map(|name| PlaylistPosition { name: name.into(), index, offset_ms });
            let mut video = self.open_video(address.with_path(path), file, resumed.take())?;
            let result = self.read_frames(&mut video);

            let is_last = index + 1 == playlist.paths.len();
            has_frames |= video.span_ms.is_some();
            match (result, &video.file) {
                // A recorder that loses power leaves a broken file among good ones.
                (Err(error), Some(file)) if error.code == ErrorCode::Invalid && (has_frames || !is_last) => {
                    self.send_event(VideoEvent::Skipped(1, format!("file \"{}\" cannot be read: {error}", file.name)))?;
                }
                (result, _) => result?,
            }
            if !is_last {
                offset_ms = offset_ms.saturating_add(self.measure_duration_ms(&video)?);
            }
        }
        Ok(())
    }

    fn find_resumed_file(&self, playlist: &Playlist, file: &PlaylistPosition) -> Result<usize> {
        let name = file.name.as_str();
        let Some(index) = (0..playlist.paths.len()).find(|index| playlist.get_name(*index) == Some(name)) else {
            return Err(Error::invalid(format!(
                "the checkpoint ends in the file \"{name}\", which is missing; put it back, or start the job without its state"
            )));
        };

        if index > file.index {
            let what = format!("new files that sort before \"{name}\", where the job resumes, are not read");
            self.send_event(VideoEvent::Skipped((index - file.index) as u64, what))?;
        }
        Ok(index)
    }

    fn open_video(
        &self,
        address: RevealedAddress,
        file: Option<PlaylistPosition>,
        resumed: Option<CameraPosition>,
    ) -> Result<OpenVideo> {
        let span_ms = resumed.map(|position| (position.first_ms, position.last_ms));
        let margin_ms = 1_000 + (1_000.0 / self.options.fps) as u64;
        let seek_ms = span_ms.map_or(0, |(first_ms, last_ms)| last_ms.abs_diff(first_ms).saturating_sub(margin_ms));
        let mut decoder = FrameDecoder::open_file(&address, &self.options, seek_ms)?;
        let mut gate = MotionGate::new(self.options.still_interval_ms);

        if let Some((_, last_ms)) = span_ms {
            // Formats without an index may land after the wanted time. Then the file is decoded from its start.
            let mut last = self.skip_to(&mut decoder, last_ms).ok().flatten();
            if last.is_none() {
                decoder = FrameDecoder::open_file(&address, &self.options, 0)?;
                last = self.skip_to(&mut decoder, last_ms)?;
            }

            let changed =
                "the last frame of the checkpoint is not in the file; the file, 'fps' or 'keyframes-only' has changed";
            offer_frame(&mut gate, &last.ok_or_else(|| Error::invalid(changed))?)?;
        }
        Ok(OpenVideo { address, decoder, gate, file, span_ms })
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

    fn read_frames(&self, video: &mut OpenVideo) -> Result<()> {
        let path = video.address.hide(&video.address.url);
        let mut dropped_frames = 0;

        while let Some(frame) = video.decoder.next(FRAME_WAIT_MS, &self.is_closed)? {
            let (first_ms, newest_ms) = video.span_ms.unwrap_or((frame.stream_ms, i64::MIN));
            if frame.stream_ms <= newest_ms {
                dropped_frames += 1;
                continue;
            }

            video.span_ms = Some((first_ms, frame.stream_ms));
            if offer_frame(&mut video.gate, &frame)? {
                let position =
                    CameraPosition { last_ms: frame.stream_ms, first_ms, has_ended: false, file: video.file.clone() };
                self.send_event(VideoEvent::Frame(VideoFrame { position, path: path.clone(), ppm: frame.ppm }))?;
            }
        }

        if dropped_frames > 0 {
            let what = format!("the time of a video goes back; encode the file \"{path}\" again");
            self.send_event(VideoEvent::Skipped(dropped_frames, what))?;
        }
        match video.decoder.complaint() {
            complaint if video.span_ms.is_none() => {
                Err(Error::invalid(complaint.unwrap_or_else(|| "the file has no frames".into())))
            }
            Some(complaint) => {
                let what = format!("the file is damaged, so frames may be missing or wrong: \"{path}\": {complaint}");
                self.send_event(VideoEvent::Damaged(what))
            }
            None => Ok(()),
        }
    }

    /// The duration of a file that has been read. Its last selected frame may be long before its end.
    fn measure_duration_ms(&self, video: &OpenVideo) -> Result<i64> {
        let Some((first_ms, newest_ms)) = video.span_ms else { return Ok(0) };
        let limit = ReadLimit {
            deadline_ms: steady_ms().saturating_add_unsigned(FRAME_WAIT_MS),
            is_cancelled: &self.is_closed,
        };

        let end_ms = FrameDecoder::find_end_ms(&video.address, limit)?.filter(|end_ms| *end_ms > newest_ms);
        Ok(end_ms.unwrap_or(newest_ms + (1_000.0 / self.options.fps) as i64) - first_ms)
    }
}

/// Returns whether the frame passes the motion gate.
fn offer_frame(gate: &mut MotionGate, frame: &DecodedFrame) -> Result<bool> {
    let image = RgbImage::decode(&frame.ppm).unavailable(|| "ffmpeg has written an invalid frame".into())?;
    Ok(gate.passes(&image, frame.stream_ms))
}
