//! Drives live cameras: one thread for each reads its frames, and reconnects for as long as the job runs.
//!
//! A camera cannot be replayed. After a restart its rows continue after those of the checkpoint, so no frame counts twice, and
//! the time in between is counted as lost.

use super::clock::StreamClock;
use super::feed::{CameraFeeds, Event};
use super::ffmpeg::FrameDecoder;
use super::options::CameraOptions;
use super::source::{CameraFrame, CameraPosition, CameraPositions, FrameSupply};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::{OperatorMetrics, StallReporter};
use crate::secrets::SecretResolver;
use crate::sync::lock;
use crate::{ProcessingClock, SubtaskContext};
use ef_proto::counters::Counter;
use ef_proto::rpc::SubtaskStallKind;
use ef_vision::{FreezeDetector, MotionGate, RgbImage};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::Thread;
use std::time::Duration;

/// The delay before a reconnect grows by a second with each failure, up to this.
const RETRY_SECONDS_MAX: u64 = 3;

/// A new connection gets this much more time for its first frame, because it must wait for a key frame.
const FIRST_FRAME_MS: u64 = 10_000;

/// How often the state of the cameras is reported.
const REPORT_MS: u64 = 500;

struct SharedCameras {
    options: CameraOptions,
    secrets: SecretResolver,
    feeds: Mutex<(CameraFeeds, ProcessingClock)>,
    /// An error that no retry fixes, such as a missing ffmpeg.
    fatal: Mutex<Option<Error>>,
    is_closed: AtomicBool,
}

/// The live cameras of one subtask.
pub struct LiveCameras {
    shared: Arc<SharedCameras>,
    threads: Vec<Thread>,
    problem: StallReporter,
    reported_ms: i64,
    lost_ms: u64,
}

impl LiveCameras {
    pub fn open(
        options: &CameraOptions,
        place: &SubtaskContext,
        restored: &CameraPositions,
        clock: ProcessingClock,
    ) -> Result<Self> {
        let (now_ms, timeout_ms) = (clock(), options.timeout_ms + (1000.0 / options.fps) as u64);
        options.password.iter().try_for_each(|password| place.secrets.reveal(password).map(drop))?;
        let last_ms = |name: &String| restored.get(name).map(|position| position.last_ms);
        let lost_ms = options.cameras.iter().filter_map(|camera| Some(now_ms - last_ms(&camera.name)?)).max();
        let starts = options
            .cameras
            .iter()
            .map(|camera| (camera.name.clone(), last_ms(&camera.name).unwrap_or(now_ms).max(now_ms)));
        let shared = Arc::new(SharedCameras {
            options: CameraOptions { timeout_ms, ..options.clone() },
            secrets: place.secrets.clone(),
            feeds: Mutex::new((CameraFeeds::new(starts, timeout_ms, now_ms), clock)),
            fatal: Mutex::default(),
            is_closed: AtomicBool::new(false),
        });

        let problem = place.stall_reasons.reporter();
        let lost_ms = lost_ms.unwrap_or(0).max(0) as u64;
        let mut cameras = LiveCameras { shared, threads: Vec::new(), problem, reported_ms: now_ms, lost_ms };
        for camera in 0..options.cameras.len() {
            let shared = cameras.shared.clone();
            let thread = std::thread::Builder::new().name("camera".into()).spawn(move || shared.watch(camera));
            cameras.threads.push(thread.unavailable(|| "cannot start the thread of a camera".into())?.thread().clone());
        }
        Ok(cameras)
    }
}

impl SharedCameras {
    fn step(&self, camera: usize, event: Event) {
        let (feeds, clock) = &mut *lock(&self.feeds);
        feeds.step(camera, event, clock());
    }

    fn watch(&self, camera: usize) {
        let name = &self.options.cameras[camera].name;
        let mut failures = 0;
        loop {
            let Err(error) = self.read(camera, &mut failures);
            if self.is_closed.load(Ordering::Relaxed) {
                return;
            }
            if error.code != ErrorCode::Unavailable {
                *lock(&self.fatal) = Some(error);
                return;
            }
            if failures == 0 {
                tracing::warn!("camera `{name}` is offline: {error}");
            }

            self.step(camera, Event::Failed(error.message));
            failures += 1;
            std::thread::park_timeout(Duration::from_secs(failures.min(RETRY_SECONDS_MAX)));
            if self.is_closed.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    /// Reads one connection until it fails.
    fn read(&self, camera: usize, failures: &mut u64) -> Result<std::convert::Infallible> {
        let address = &self.options.cameras[camera];
        let mut decoder = FrameDecoder::open(address, &self.options, &self.secrets, 0)?;
        let mut clock = StreamClock::default();
        let mut gate = MotionGate::new(self.options.still_interval_ms);
        let mut wait_ms = self.options.timeout_ms + FIRST_FRAME_MS;
        let mut freeze = FreezeDetector::new(self.options.frozen_timeout_ms);
        let mut was_frozen = false;

        loop {
            let frame = decoder.next(wait_ms, &self.is_closed)?.expect("only a file ends");
            let arrival_ms = (lock(&self.feeds).1)();
            wait_ms = self.options.timeout_ms;
            let Some(time_ms) = clock.time_of(frame.stream_ms, arrival_ms) else { continue };
            if std::mem::take(failures) > 0 {
                tracing::info!("camera `{}` is online", address.name);
            }
            let image = RgbImage::decode(&frame.ppm).unavailable(|| "ffmpeg has written an invalid frame".into())?;

            let is_frozen = freeze.check_frame(&image, time_ms);
            if is_frozen && !was_frozen {
                tracing::warn!("camera `{}` is frozen: it keeps sending one picture", address.name);
            }
            was_frozen = is_frozen;
            self.step(camera, Event::Frozen(is_frozen));

            let passes = gate.passes(&image, frame.stream_ms);
            self.step(camera, Event::Frame { time_ms, ppm: passes.then_some(frame.ppm) });
        }
    }
}

impl FrameSupply for LiveCameras {
    fn take(&mut self, most: usize) -> Result<Option<(Vec<CameraFrame>, i64)>> {
        if let Some(error) = lock(&self.shared.fatal).take() {
            return Err(error);
        }

        let (feeds, clock) = &mut *lock(&self.shared.feeds);
        let now_ms = clock();
        let frames = feeds.take(most, now_ms);
        if now_ms.abs_diff(self.reported_ms) >= REPORT_MS {
            self.reported_ms = now_ms;
            feeds
                .problem(now_ms)
                .map_or_else(|| self.problem.clear(), |what| self.problem.report_stall(SubtaskStallKind::Camera, what));
        }
        Ok(Some((frames, feeds.least_next_ms())))
    }

    fn positions(&self) -> Vec<Option<CameraPosition>> {
        lock(&self.shared.feeds)
            .0
            .emitted_ms()
            .map(|last_ms| Some(CameraPosition { last_ms, ..CameraPosition::default() }))
            .collect()
    }

    fn count(&self, to: &OperatorMetrics) {
        let (feeds, _) = &*lock(&self.shared.feeds);
        to.set(Counter::DroppedFrames, feeds.dropped_frames);
        to.set(Counter::ConnectionErrors, feeds.failures);
        to.set(Counter::LostVideo, self.lost_ms);
    }
}

impl Drop for LiveCameras {
    /// The threads are not joined, because one may wait for a name server.
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        self.threads.iter().for_each(Thread::unpark);
    }
}
