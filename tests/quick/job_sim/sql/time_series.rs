//! Writes the SELECTs with time-series functions.

use super::steps::{KEY_TEXT, group_by_window};
use crate::query::{Step, Window};

pub fn write_select(step: Step, input: &str, no_time: &str) -> String {
    match step {
        Step::CounterIncrease { max_step } => group_by_window(
            Window::Tumble,
            input,
            "k",
            &format!("COUNT(*) AS v, COUNTER_INCREASE(v, ts, max_step => {max_step}) AS x"),
        ),
        Step::Resample => format!(
            "SELECT id || DATE_FORMAT(ts, 'mmss') AS id, k, v, x, ts FROM RESAMPLE(TABLE {input} PARTITION BY k, \
                 DESCRIPTOR(ts), INTERVAL '2' SECOND, max_age => INTERVAL '3' SECOND) WHERE id IS NOT NULL"
        ),
        Step::Integral(window) => group_by_window(
            window,
            input,
            "k",
            "COALESCE(COUNT_CHANGES(v, ts), 0) AS v, \
                 COALESCE(TIME_INTEGRAL(v, ts, INTERVAL '1' SECOND, max_age => INTERVAL '3' SECOND), 0e0) AS x",
        ),
        Step::Gauge(window) => group_by_window(
            window,
            input,
            "k",
            "COUNT(*) AS v, TIME_WEIGHTED_AVG(v, ts, max_age => INTERVAL '3' SECOND) \
             + 10 * TIME_IN_STATE(v > 3, ts, max_age => INTERVAL '3' SECOND) AS x",
        ),
        Step::Rate(window) => {
            group_by_window(window, input, "k", "COUNT(*) AS v, COUNTER_RATE(v, ts, rollover => 8) AS x")
        }
        Step::SeriesTotal => format!(
            "SELECT {KEY_TEXT} AS id, k, COALESCE(COUNT_CHANGES(v, ts), 0) AS v, \
             COUNTER_INCREASE(v, ts, rollover => 8) AS x, {no_time} AS ts FROM {input} GROUP BY k"
        ),
        Step::Interpolate => format!(
            "SELECT {KEY_TEXT} || '@' || DATE_FORMAT(ts, 'mmssSSS') AS id, k, CAST(ROUND(age * 1000) AS BIGINT) AS v, x, ts \
             FROM RESAMPLE(TABLE {input} PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2' SECOND, \
             max_age => INTERVAL '3' SECOND, linear => DESCRIPTOR(x), forget_after => INTERVAL '5' SECOND)"
        ),
        other => unreachable!("{other:?} has no time-series function"),
    }
}
