//! Follows the objects of one camera through its frames, by the method of ByteTrack (Zhang et al., 2022).
//!
//! Each track predicts its box with a Kalman filter that steps by event time. Objects with high scores are assigned to tracks
//! first; those with low scores can only continue a remaining track. Classes are ignored, because detectors change their
//! mind about them. The result depends only on the frames, so a replay gives the same ids.

use crate::assignment::best_pairs;
use crate::detect::{BoundingBox, Detection};
use ef_proto::plan::TrackerSettings;

/// Boxes are grown by this share before they are compared, so that a fast object still overlaps its last position.
const GROWTH: f32 = 0.3;
const IOU_MIN: f32 = 0.1;

/// The standard deviations of the filter, in sizes of the box: of a measured side, of the change of speed within a second, and
/// of a new object's speed per second.
const MEASUREMENT_NOISE: f32 = 0.1;
const ACCELERATION_NOISE: f32 = 0.5;
const INITIAL_SPEED: f32 = 2.0;

/// An id is the first time in milliseconds times this, plus a number. A counter would repeat ids that were published before a
/// crash of a live job. It is also the most tracks of a camera.
const IDS_PER_MS: usize = 1_000;

/// A track counts the votes for at most this many labels.
const LABELS_MAX: usize = 8;

/// The tracks of one camera.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Tracker {
    /// The time of the newest frame. None before the first.
    pub frame_ms: Option<i64>,
    pub tracks: Vec<TrackState>,
}

/// One object that is being followed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrackState {
    pub id: i64,
    pub first_ms: i64,
    pub seen_ms: i64,
    /// The number of frames in which the object was seen.
    pub frames: u32,
    /// The centre, width and height at `seen_ms`, and their change per second.
    pub position: [f32; 4],
    pub speed: [f32; 4],
    /// The variance of a position, its covariance with the speed, and the variance of a speed. All four coordinates have the
    /// same noise, so they share these.
    pub covariance: [f32; 3],
    /// How often each label was seen.
    pub votes: Vec<(String, u32)>,
}

/// A confirmed track in one frame.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TrackedObject<'a> {
    pub id: i64,
    pub first_ms: i64,
    /// This is the frame that confirms the track.
    pub is_new: bool,
    /// The detection of this frame, with the label that the track has had most often.
    pub object: Detection<&'a str>,
}

impl Tracker {
    /// Takes the objects of the next frame, which must be newer than the last. Returns the confirmed objects in their given
    /// order, and the number of objects that got no track because the camera has too many.
    pub fn step(
        &mut self,
        objects: &[Detection<&str>],
        time_ms: i64,
        settings: &TrackerSettings,
    ) -> (Vec<TrackedObject<'_>>, usize) {
        self.frame_ms = Some(time_ms);
        self.tracks.retain(|track| time_ms.abs_diff(track.seen_ms) <= settings.keep_ms);
        let mut untracked = objects.len().saturating_sub(IDS_PER_MS);
        let usable = (0..objects.len() - untracked).filter(|at| objects[*at].area.is_valid());
        let (high, low): (Vec<usize>, Vec<usize>) =
            usable.partition(|at| f64::from(objects[*at].score) >= settings.min_score);
        let predicted: Vec<BoundingBox> =
            self.tracks.iter().map(|track| track.predicted(time_ms).grown(GROWTH)).collect();
        let mut track_of = vec![None; objects.len()];
        let mut is_taken = vec![false; predicted.len()];

        for group in [&high, &low] {
            let mut gains = Vec::with_capacity(group.len() * predicted.len());
            for area in group.iter().map(|at| objects[*at].area.grown(GROWTH)) {
                let ious = predicted
                    .iter()
                    .zip(&is_taken)
                    .map(|(track, is_taken)| if *is_taken { 0.0 } else { track.iou(area) });
                gains.extend(ious.map(|iou| if (IOU_MIN..=2.0).contains(&iou) { iou } else { 0.0 }));
            }
            for (object, track) in best_pairs(&gains, group.len(), predicted.len()) {
                (track_of[group[object]], is_taken[track]) = (Some(track), true);
                self.tracks[track].update(&objects[group[object]], time_ms);
            }
        }

        for (number, at) in
            high.into_iter().filter(|at| track_of[*at].is_none()).collect::<Vec<_>>().into_iter().enumerate()
        {
            if self.tracks.len() == IDS_PER_MS {
                untracked += 1;
                continue;
            }
            track_of[at] = Some(self.tracks.len());
            self.tracks.push(TrackState::new(&objects[at], time_ms, number));
        }

        // A track that is not confirmed yet ends with the first frame that lacks it.
        let is_alive = |track: &TrackState| track.seen_ms == time_ms || track.frames >= settings.min_frames;
        let mut alive = 0..;
        let moved: Vec<Option<usize>> =
            self.tracks.iter().map(|track| is_alive(track).then(|| alive.next()).flatten()).collect();
        self.tracks.retain(is_alive);

        let confirmed = objects.iter().zip(track_of).filter_map(|(object, track)| {
            let track = Some(&self.tracks[moved[track?]?]).filter(|track| track.frames >= settings.min_frames)?;
            let object = Detection { label: track.label(), score: object.score, area: object.area };
            Some(TrackedObject {
                id: track.id,
                first_ms: track.first_ms,
                is_new: track.frames == settings.min_frames,
                object,
            })
        });
        (confirmed.collect(), untracked)
    }
}

impl TrackState {
    fn new(object: &Detection<&str>, time_ms: i64, number: usize) -> TrackState {
        TrackState {
            id: time_ms.wrapping_mul(IDS_PER_MS as i64).wrapping_add(number as i64),
            first_ms: time_ms,
            seen_ms: time_ms,
            frames: 1,
            position: object.area.centred(),
            speed: [0.0; 4],
            covariance: [MEASUREMENT_NOISE.powi(2), 0.0, INITIAL_SPEED.powi(2)],
            votes: vec![(object.label.into(), 1)],
        }
    }

    fn seconds_until(&self, time_ms: i64) -> f32 {
        time_ms.abs_diff(self.seen_ms) as f32 / 1000.0
    }

    /// The expected box. Its size is not extrapolated: an object that something starts to hide would shrink to nothing.
    fn predicted(&self, time_ms: i64) -> BoundingBox {
        let [x, y, width, height] = self.position;
        let seconds = self.seconds_until(time_ms);
        BoundingBox::around([x + self.speed[0] * seconds, y + self.speed[1] * seconds, width, height])
    }

    fn update(&mut self, object: &Detection<&str>, time_ms: i64) {
        let dt = self.seconds_until(time_ms);
        let noise = ACCELERATION_NOISE.powi(2);
        let [position, both, speed] = self.covariance;
        let position = position + dt * (2.0 * both + dt * speed) + noise * dt.powi(3) / 3.0;
        let both = both + dt * speed + noise * dt * dt / 2.0;
        let speed = speed + noise * dt;
        let total = position + MEASUREMENT_NOISE.powi(2);
        let position_gain = position / total;
        let speed_gain = both / total;
        for (side, measured) in object.area.centred().into_iter().enumerate() {
            let expected = self.position[side] + self.speed[side] * dt;
            self.position[side] = expected + position_gain * (measured - expected);
            self.speed[side] += speed_gain * (measured - expected);
        }

        self.covariance = [(1.0 - position_gain) * position, (1.0 - position_gain) * both, speed - speed_gain * both];
        (self.seen_ms, self.frames) = (time_ms, self.frames.saturating_add(1));
        match self.votes.iter().position(|(label, _)| label == object.label) {
            Some(at) => self.votes[at].1 = self.votes[at].1.saturating_add(1),
            None if self.votes.len() < LABELS_MAX => self.votes.push((object.label.into(), 1)),
            None => {}
        }
    }

    /// The label seen most often; among equals, the one seen first.
    fn label(&self) -> &str {
        self.votes.iter().rev().max_by_key(|(_, count)| *count).map_or("", |(label, _)| label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: TrackerSettings = TrackerSettings { min_score: 0.5, min_frames: 2, keep_ms: 2_000 };

    fn at(x: f32, score: f32) -> Detection<&'static str> {
        Detection { label: "person", score, area: BoundingBox::around([x, 0.5, 0.05, 0.2]) }
    }

    fn ids(tracker: &mut Tracker, objects: &[Detection<&str>], time_ms: i64) -> Vec<i64> {
        tracker.step(objects, time_ms, &SETTINGS).0.iter().map(|tracked| tracked.id).collect()
    }

    #[test]
    fn objects_that_pass_each_other_keep_their_ids() {
        let mut tracker = Tracker::default();
        for frame in 0..20 {
            let (moved, time_ms) = (frame as f32 * 0.04, 5_000 + frame * 200);
            let found = ids(&mut tracker, &[at(0.1 + moved, 0.9), at(0.88 - moved, 0.9)], time_ms);
            assert_eq!(found, if frame == 0 { vec![] } else { vec![5_000_000, 5_000_001] }, "frame {frame}");
        }
    }

    #[test]
    fn low_scores_continue_a_track_but_start_none() {
        let mut tracker = Tracker::default();
        assert!((0..3).all(|frame| ids(&mut tracker, &[at(0.5, 0.3)], frame * 200).is_empty()));
        assert_eq!(ids(&mut tracker, &[at(0.5, 0.9)], 1_000), [0; 0]);
        assert_eq!(ids(&mut tracker, &[at(0.5, 0.3)], 1_200), [1_000_000]);
    }

    #[test]
    fn hidden_object_is_found_again_until_its_track_expires() {
        let mut tracker = Tracker::default();
        let frames = [(0, true), (200, false), (400, true), (600, true), (800, false), (2_600, true), (4_601, true)];
        let found =
            frames.map(|(time_ms, is_seen)| ids(&mut tracker, &[at(0.5, 0.9)][..usize::from(is_seen)], time_ms));
        assert_eq!(found.concat(), [400_000, 400_000], "one frame confirms nothing");
        assert_eq!((tracker.tracks.len(), tracker.tracks[0].id), (1, 4_601_000));
    }

    #[test]
    fn hostile_boxes_are_ignored_and_tracks_are_bounded() {
        let mut tracker = Tracker::default();
        let wild = [f32::NAN, f32::INFINITY, f32::MAX, -1e30].map(|x| at(x, 0.9));
        let crowd = [&wild[..], &[at(0.5, 0.9); 1_500]].concat();
        for frame in 0..3 {
            let (tracked, untracked) = tracker.step(&crowd, frame, &SETTINGS);
            assert_eq!((tracked.len(), untracked), (if frame == 0 { 0 } else { 996 }, 504));
        }
    }
}
