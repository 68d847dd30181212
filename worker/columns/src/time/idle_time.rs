//! Event time while an input is idle (`scan.watermark.idle-timeout`): it advances with the clock, so that finished
//! windows are emitted. This is not a watermark: it never exceeds the last row's time plus the idle time since, it
//! makes no row late, and it ends with the next row.
//!
//! Windows that are fed by other windows wait slightly longer, for the upstream results.

use crate::frame::END_OF_TIME;

/// Minimum idle time before event time advances with the clock, however short the idle timeout is: a row may still be
/// in a broker, or a file may be about to be polled again.
const SILENCE_MS: i64 = 2_000;

/// While inputs are idle, event time advances with the clock, but lags by this much for each upstream window operator,
/// so that its results arrive first.
const LEVEL_MS: i64 = 1_000;

/// A clock that extrapolates an operator's event time while all its inputs are idle, so that finished windows are emitted.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleEventTime {
    levels: u32,
    feeds: bool,
    since_ms: Option<i64>,
}

impl IdleEventTime {
    /// `levels` is the number of stateful operators between the sources and this operator. `feeds` is true if a
    /// stateful operator is downstream of it.
    pub fn new(levels: u32, feeds: bool) -> IdleEventTime {
        IdleEventTime { levels, feeds, since_ms: None }
    }

    /// Whether stateful operators are downstream, which would count a result twice if it were emitted twice.
    pub fn feeds_stateful_operator(&self) -> bool {
        self.feeds
    }

    /// Starts an idle period, in which event time advances with the clock. All inputs have been silent since
    /// `since_ms`; with `None`, event time does not advance.
    pub fn begin_idle_period(&mut self, since_ms: Option<i64>) {
        self.since_ms = since_ms;
    }

    pub fn end_idle_period(&mut self) {
        self.since_ms = None;
    }

    pub fn is_idle(&self) -> bool {
        self.since_ms.is_some()
    }

    /// The event time extrapolated from the clock while inputs are idle. `None` unless it is beyond the watermark.
    pub fn extrapolate_event_time(&self, watermark: i64, now_ms: i64) -> Option<i64> {
        let silent = now_ms.saturating_sub(self.since_ms?).saturating_sub(i64::from(self.levels) * LEVEL_MS);
        let counts = silent >= SILENCE_MS && !matches!(watermark, i64::MIN | END_OF_TIME);
        counts.then(|| watermark.saturating_add(silent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_time_advances_only_while_idle() {
        let mut pause = IdleEventTime::new(0, false);
        assert_eq!(pause.extrapolate_event_time(100, 9_000), None);
        pause.begin_idle_period(Some(5_000));
        for (now, expected) in [(4_000, None), (5_000, None), (6_999, None), (7_000, Some(2_100)), (9_000, Some(4_100))]
        {
            assert_eq!(pause.extrapolate_event_time(100, now), expected);
        }
        assert_eq!(pause.extrapolate_event_time(i64::MIN, 9_000), None, "there has been no row");
        assert_eq!(pause.extrapolate_event_time(END_OF_TIME, 9_000), None);
        pause.end_idle_period();
        assert!(!pause.is_idle() && pause.extrapolate_event_time(100, 9_000).is_none());
        let mut second = IdleEventTime::new(1, false);
        second.begin_idle_period(Some(5_000));
        assert_eq!(
            (second.extrapolate_event_time(100, 7_500), second.extrapolate_event_time(100, 8_500)),
            (None, Some(2_600))
        );
    }
}
