//! The time scale of windows: the rows' own time or, for instants, local time in the session's time zone, so that a day
//! lasts from midnight to midnight even across daylight-saving transitions.
//!
//! As in Flink, both occurrences of a repeated hour are in one window, which fires after the second, and a skipped hour
//! has no rows.

use crate::error::{Error, Result};
use ef_proto::zone::{WallClock, ZoneRules};

/// A converter from instants to the local time of the zone that windows are aligned to. Without a zone, times are unchanged.
#[derive(Clone, Debug, Default)]
pub struct WindowTimeZone(Option<WallClock>);

impl WindowTimeZone {
    /// `zone` is the time zone from the plan.
    pub fn from_name(zone: Option<&str>) -> Result<WindowTimeZone> {
        let zone = zone.map(ZoneRules::parse).transpose().map_err(Error::invalid)?;
        Ok(WindowTimeZone(zone.filter(|zone| !zone.is_utc()).map(WallClock::new)))
    }

    /// Whether the rows' times are instants, and windows are aligned to a zone's local time.
    pub fn is_local(&self) -> bool {
        self.0.is_some()
    }

    /// Converts a row's time to the local time that windows are aligned to. Without a zone, it is unchanged.
    #[inline]
    pub fn row_time_to_local(&mut self, time: i64) -> i64 {
        match &mut self.0 {
            None => time,
            Some(clock) => clock.wall_ms(time),
        }
    }

    /// Converts a watermark to the windows' time zone: the latest local time that will not recur after a daylight-saving change.
    pub fn watermark_to_local(&self, watermark: i64) -> i64 {
        self.0.as_ref().map_or(watermark, |clock| clock.zone.passed_ms(watermark))
    }

    /// Converts a local time back to an instant.
    pub fn local_to_instant(&self, time: i64) -> i64 {
        self.0.as_ref().map_or(time, |clock| clock.zone.instant_ms(time))
    }
}
