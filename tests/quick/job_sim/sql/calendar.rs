//! Writes windows in local time. They read the topic of `A` through a table with stretched times.

use super::steps::KEY_TEXT;
use super::{BROKERS, KAFKA};
use crate::query::{Calendar, Window};
use crate::scenario::WATERMARK_DELAY_MS;

pub fn declare_table(calendar: Calendar, more_options: &str) -> String {
    let origin_ms = calendar.stretch_time(0);
    let factor = calendar.stretch_time(1) - origin_ms;
    let delay_minutes = WATERMARK_DELAY_MS * factor / 60_000;
    format!(
        "SET 'table.local-time-zone' = 'Europe/Oslo';\n\
         CREATE TABLE stretched (k INT, v INT, ms BIGINT, moment AS TO_TIMESTAMP_LTZ({origin_ms} + ms * {factor}, 3), \
         WATERMARK FOR moment AS moment - INTERVAL '{delay_minutes}' MINUTE) \
         WITH ({KAFKA}, {BROKERS}, 'topic' = 'A', 'format' = 'json', 'json.nan' = 'keep'{more_options})"
    )
}

/// With `has_other_notation`, a condition on the window makes the planner assign each row to its windows first.
pub fn write_select(
    Calendar { window, unit, measures_time, .. }: Calendar,
    has_other_notation: bool,
    no_time: &str,
) -> String {
    let size = if window == Window::Tumble { String::new() } else { format!(", INTERVAL '3' {unit:?}") };
    let condition = if has_other_notation && !measures_time { "WHERE YEAR(window_end) > COALESCE(v, 0)" } else { "" };
    let seconds = if measures_time { "TIME_IN_STATE(ms > 0, moment)" } else { "0e0" };
    format!(
        "SELECT {KEY_TEXT} || DATE_FORMAT(window_start, '@yyMMddHH') || DATE_FORMAT(window_end, '-yyMMddHH') AS id, k, \
         SUM(v) AS v, COALESCE({seconds}, 0e0) AS x, {no_time} AS ts \
         FROM {window:?}(TABLE stretched, DESCRIPTOR(moment), INTERVAL '1' {unit:?}{size}) {condition} \
         GROUP BY k, window_start, window_end HAVING COUNT(*) > 0"
    )
}
