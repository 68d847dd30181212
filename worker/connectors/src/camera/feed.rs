//! The rules for the rows of live cameras. No I/O and no clock.
//!
//! Each camera keeps its two newest frames and counts those that it drops. Cameras take turns, so an overloaded job drops evenly.
//! An offline camera has a row without an image each second, so that windows close. A camera's times always increase.

use super::source::CameraFrame;
use std::collections::VecDeque;

const KEPT_FRAMES: usize = 2;
const OFFLINE_ROW_MS: i64 = 1_000;

/// A camera counts as overloaded for this long after it has dropped a frame.
const OVERLOADED_MS: i64 = 10_000;

/// At most this many cameras are named in a message.
const NAMED_MAX: usize = 5;

/// What happens to one camera.
pub enum Event {
    /// A frame has arrived. None: the motion gate has held it back.
    Frame {
        time_ms: i64,
        ppm: Option<Vec<u8>>,
    },
    Failed(String),
    /// Whether the camera keeps sending one picture.
    Frozen(bool),
}

struct CameraFeed {
    name: String,
    frames: VecDeque<(i64, Vec<u8>)>,
    /// No later frame or row has this time or an earlier one.
    passed_ms: i64,
    /// The time of the last row, and of the last sign of life.
    emitted_ms: i64,
    heard_ms: i64,
    /// Why the camera is offline.
    failure: Option<String>,
    dropped_at_ms: Option<i64>,
    is_frozen: bool,
}

/// The live cameras of one subtask.
pub struct CameraFeeds {
    cameras: Vec<CameraFeed>,
    /// The camera whose turn is next.
    turn: usize,
    timeout_ms: u64,
    pub dropped_frames: u64,
    pub failures: u64,
}

impl CameraFeeds {
    /// `cameras`: each one's name, and the time after which its rows begin.
    pub fn new(cameras: impl Iterator<Item = (String, i64)>, timeout_ms: u64, now_ms: i64) -> CameraFeeds {
        let feed = |(name, after_ms): (String, i64)| {
            let (frames, failure, dropped_at_ms) = Default::default();
            CameraFeed {
                name,
                frames,
                passed_ms: after_ms,
                emitted_ms: after_ms,
                heard_ms: now_ms,
                failure,
                dropped_at_ms,
                is_frozen: false,
            }
        };
        CameraFeeds { cameras: cameras.map(feed).collect(), turn: 0, timeout_ms, dropped_frames: 0, failures: 0 }
    }

    pub fn step(&mut self, camera: usize, event: Event, now_ms: i64) {
        let feed = &mut self.cameras[camera];
        match event {
            Event::Frame { time_ms, ppm } => {
                (feed.passed_ms, feed.heard_ms, feed.failure) = (time_ms.max(feed.passed_ms + 1), now_ms, None);
                feed.frames.extend(ppm.map(|ppm| (feed.passed_ms, ppm)));
                if feed.frames.len() > KEPT_FRAMES {
                    feed.frames.pop_front();
                    (feed.dropped_at_ms, self.dropped_frames) = (Some(now_ms), self.dropped_frames + 1);
                }
            }
            Event::Frozen(is_frozen) => feed.is_frozen = is_frozen,
            Event::Failed(cause) => (feed.failure, self.failures) = (Some(cause), self.failures + 1),
        }
    }

    /// Takes at most `most` rows, sorted by time.
    pub fn take(&mut self, most: usize, now_ms: i64) -> Vec<CameraFrame> {
        let mut rows = Vec::new();
        let mut without_rows = 0;
        while rows.len() < most && without_rows < self.cameras.len() {
            let camera = self.turn;
            let feed = &mut self.cameras[self.turn];
            if now_ms.saturating_sub(feed.heard_ms) > self.timeout_ms as i64 {
                feed.failure.get_or_insert_with(|| format!("no frame has arrived for {} s", self.timeout_ms / 1000));
            }

            let row = match feed.frames.pop_front() {
                Some((time_ms, ppm)) => Some((time_ms, Some(ppm))),
                None if feed.failure.is_some() && now_ms >= feed.passed_ms + OFFLINE_ROW_MS => Some((now_ms, None)),
                None => None,
            };
            without_rows = if row.is_some() { 0 } else { without_rows + 1 };
            if let Some((time_ms, ppm)) = row {
                (feed.emitted_ms, feed.passed_ms) = (time_ms, feed.passed_ms.max(time_ms));
                rows.push(CameraFrame { camera, time_ms, ppm, path: None });
            }
            self.turn = (camera + 1) % self.cameras.len();
        }

        rows.sort_by_key(|row| row.time_ms);
        rows
    }

    /// No row that is still to come is older than this.
    pub fn least_next_ms(&self) -> i64 {
        let least = |feed: &CameraFeed| feed.frames.front().map_or(feed.passed_ms + 1, |(time_ms, _)| *time_ms);
        self.cameras.iter().map(least).min().unwrap_or(i64::MAX)
    }

    /// The time up to which each camera's frames have become rows, or were held back by the motion gate.
    pub fn emitted_ms(&self) -> impl Iterator<Item = i64> {
        self.cameras.iter().map(|feed| if feed.frames.is_empty() { feed.passed_ms } else { feed.emitted_ms })
    }

    /// Names the cameras that are offline or frozen, and those that drop frames.
    pub fn problem(&self, now_ms: i64) -> Option<String> {
        let named = |cameras: &[&CameraFeed]| {
            let names: Vec<String> = cameras.iter().take(NAMED_MAX).map(|feed| format!("`{}`", feed.name)).collect();
            match cameras.len() {
                1 => format!("camera {} is", names[0]),
                count if count > NAMED_MAX => {
                    format!("cameras {} and {} more are", names.join(", "), count - NAMED_MAX)
                }
                _ => format!("cameras {} are", names.join(", ")),
            }
        };
        let offline: Vec<&CameraFeed> = self.cameras.iter().filter(|feed| feed.failure.is_some()).collect();
        let is_overloaded =
            |feed: &&CameraFeed| feed.dropped_at_ms.is_some_and(|at_ms| now_ms.abs_diff(at_ms) < OVERLOADED_MS as u64);
        let overloaded: Vec<&CameraFeed> = self.cameras.iter().filter(is_overloaded).collect();
        let offline = offline
            .first()
            .and_then(|first| Some(format!("{} offline ({})", named(&offline), first.failure.as_ref()?)));
        let overloaded = (!overloaded.is_empty())
            .then(|| format!("{} dropping frames, because the job is overloaded", named(&overloaded)));

        let frozen: Vec<&CameraFeed> =
            self.cameras.iter().filter(|feed| feed.is_frozen && feed.failure.is_none()).collect();
        let frozen = (!frozen.is_empty())
            .then(|| format!("{} frozen (one picture has repeated for longer than 'frozen.timeout')", named(&frozen)));
        [offline, frozen, overloaded].into_iter().flatten().reduce(|all, next| format!("{all}; {next}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    fn feeds(count: usize) -> CameraFeeds {
        CameraFeeds::new((0..count).map(|camera| (format!("c{camera}"), 0)), 10_000, 0)
    }

    fn frame(time_ms: i64) -> Event {
        Event::Frame { time_ms, ppm: Some(vec![]) }
    }

    #[test]
    fn overload_drops_evenly_and_keeps_rows_recent() {
        let (mut feeds, mut rows) = (feeds(7), [0u64; 7]);
        for now_ms in (1..=600_000).step_by(10) {
            (0..7)
                .filter(|camera| (now_ms - 1) % 200 == camera * 20)
                .for_each(|camera| feeds.step(camera as usize, frame(now_ms), now_ms));
            for row in if now_ms % 230 == 1 { feeds.take(4, now_ms) } else { Vec::new() } {
                assert!(now_ms - row.time_ms <= 400);
                rows[row.camera] += 1;
            }
        }
        assert!(rows.iter().all(|count| count.abs_diff(rows[0]) <= 3), "{rows:?}");
        assert!(
            feeds
                .problem(600_000)
                .is_some_and(|it| it.ends_with("and 2 more are dropping frames, because the job is overloaded"))
        );
        let waiting = feeds.take(99, 600_000).len() as u64;
        assert_eq!(
            rows.iter().sum::<u64>() + feeds.dropped_frames + waiting,
            7 * 3_000,
            "every frame is a row or is counted"
        );
    }

    #[test]
    fn offline_camera_has_an_empty_row_each_second_and_is_named() {
        let mut feeds = feeds(1);
        let empty_rows = |feeds: &mut CameraFeeds, times: std::ops::Range<i64>| -> Vec<i64> {
            times
                .step_by(100)
                .flat_map(|now_ms| feeds.take(4, now_ms))
                .filter(|row| row.ppm.is_none())
                .map(|row| row.time_ms)
                .collect()
        };
        feeds.step(0, frame(500), 500);
        assert_eq!(empty_rows(&mut feeds, 500..13_000), [10_600, 11_600, 12_600]);
        feeds.step(0, Event::Failed("401 Unauthorized".into()), 13_000);
        assert_eq!(feeds.problem(13_000).as_deref(), Some("camera `c0` is offline (401 Unauthorized)"));
        feeds.step(0, frame(13_000), 13_100);
        assert_eq!((empty_rows(&mut feeds, 13_100..20_000), feeds.problem(20_000)), (vec![], None));
    }

    #[test]
    fn no_row_is_older_than_announced_whatever_the_clocks_do() {
        let (mut random, mut feeds) = (SmallRng::seed_from_u64(3), feeds(5));
        let (mut now_ms, mut least_ms, mut last) = (0, 0, [0; 5]);
        for _ in 0..100_000 {
            now_ms += if random.random_ratio(1, 5_000) { -30_000 } else { random.random_range(0..150) };
            let (camera, time_ms) = (random.random_range(0..5), now_ms - random.random_range(0..3_000));
            match random.random_range(0..10) {
                0 => feeds.step(camera, Event::Failed(String::new()), now_ms),
                1 => feeds.step(camera, Event::Frame { time_ms, ppm: None }, now_ms),
                2..7 => feeds.step(camera, frame(time_ms), now_ms),
                _ => {
                    for row in feeds.take(4, now_ms) {
                        assert!(
                            row.time_ms >= least_ms
                                && row.time_ms > std::mem::replace(&mut last[row.camera], row.time_ms)
                        );
                    }
                    least_ms = feeds.least_next_ms();
                }
            }
        }
    }
}
