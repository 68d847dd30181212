//! Gives the frames of one connection to a camera their event times. No I/O and no clock.
//!
//! A frame's arrival is not its time: networks and decoders delay frames and deliver them in bursts. Its time is the stream's
//! own, plus the least difference between arrival and stream time in the last minute, which also follows a drifting camera.

use std::collections::VecDeque;

const WINDOW_MS: i64 = 60_000;

/// A connection starts with a burst of buffered frames, whose times are unknown until it ends. It is assumed to end after this.
const BURST_MS_MAX: i64 = 5_000;

/// The offset between a stream's time and the worker's clock.
#[derive(Debug, Default)]
pub struct StreamClock {
    /// The arrival and offset of the frames that have or may later have the least offset, which is at the front.
    offsets: VecDeque<(i64, i64)>,
    /// The arrival of the first frame, until the first burst has ended.
    burst_since_ms: Option<i64>,
    previous: Option<(i64, i64)>,
}

impl StreamClock {
    /// The time of a frame, which is never after its arrival. None during the first burst.
    pub fn time_of(&mut self, stream_ms: i64, arrival_ms: i64) -> Option<i64> {
        let Some((previous_stream_ms, previous_arrival_ms)) = self.previous.replace((stream_ms, arrival_ms)) else {
            (self.burst_since_ms, self.offsets) = (Some(arrival_ms), [(arrival_ms, arrival_ms - stream_ms)].into());
            return None;
        };

        let streamed_ms = stream_ms - previous_stream_ms;
        let waited_ms = arrival_ms - previous_arrival_ms;
        // A jump forward needs no rule, because it gives the least offset.
        if streamed_ms <= 0 || waited_ms < 0 {
            self.offsets.clear();
        }

        while self.offsets.pop_front_if(|(at_ms, _)| arrival_ms - *at_ms > WINDOW_MS).is_some() {}
        while self.offsets.pop_back_if(|(_, offset)| *offset >= arrival_ms - stream_ms).is_some() {}
        self.offsets.push_back((arrival_ms, arrival_ms - stream_ms));
        self.burst_since_ms =
            self.burst_since_ms.filter(|since_ms| 2 * waited_ms < streamed_ms && arrival_ms - since_ms < BURST_MS_MAX);
        self.burst_since_ms.is_none().then(|| stream_ms + self.offsets[0].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(frames: impl Iterator<Item = (i64, i64)>) -> Vec<i64> {
        let mut clock = StreamClock::default();
        frames.filter_map(|(stream_ms, arrival_ms)| clock.time_of(stream_ms, arrival_ms)).collect()
    }

    #[test]
    fn bursts_and_stalls_do_not_change_the_spacing_of_frames() {
        let arrival = |stream_ms: i64| match stream_ms {
            ..2_800 => 102_700 + stream_ms / 28,
            10_000..13_000 => 113_000,
            _ => 100_000 + stream_ms + stream_ms % 600 / 10,
        };
        let found = times((0..100).map(|frame| (frame * 200, arrival(frame * 200))));
        assert_eq!(found, (15..100).map(|frame| 100_000 + frame * 200).collect::<Vec<i64>>());
    }

    #[test]
    fn time_follows_jumps_of_the_stream_and_a_drifting_camera() {
        for (jump_ms, drift) in [(-90_000_000, 0), (90_000_000, 0), (0, 1), (0, -1)] {
            let stream = |frame: i64| frame * 200 + drift * frame / 5 + if frame > 50 { jump_ms } else { 0 };
            let found = times((0..20_000).map(|frame| (stream(frame), frame * 200)));
            let lags = (1..).zip(found).map(|(frame, time_ms)| frame * 200 - time_ms);
            assert!(lags.into_iter().all(|lag_ms| (0..=61).contains(&lag_ms)), "jump {jump_ms}, drift {drift}");
        }
    }
}
