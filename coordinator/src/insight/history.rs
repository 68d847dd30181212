//! The metrics of the last hour, for charts: a point every 5 s for the last ten minutes, and 30 s means before that.
//! One job takes 10 kB.

use ef_proto::wire::generated::control::{Chart, Charts};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::ops::Bound;

pub const STEP_MS: u64 = 5_000;
const FINE_MS: u64 = 600_000;
const COARSE_STEP_MS: u64 = 30_000;
const KEPT_MS: u64 = 3_600_000;

/// Maximum number of chart series, one per job or site. Jobs and sites beyond this have no charts.
const SERIES_MAX: usize = 5_000;

/// The metric values of one chart point. NaN means not measured.
pub type ChartValues = [f32; 8];

pub const CLUSTER: &str = "cluster";
pub const JOB: &str = "job/";
pub const SITE: &str = "site/";

/// The metric names in a chart point, for each kind of series: cluster, job and site.
const NAMES: [(&str, &[&str]); 3] = [
    (CLUSTER, &["rows_in", "rows_out", "jobs_running", "workers_ready", "sites_connected"]),
    (JOB, &["rows_in", "rows_out", "busy", "blocked", "lag_ms", "waiting_rows", "checkpoint_ms", "checkpoint_bytes"]),
    (SITE, &["backlog_rows", "backlog_bytes", "free_bytes"]),
];

/// Builds one point of a web UI chart from metric values, given in the order of the metric names in `NAMES`.
pub fn build_chart_values(known: &[Option<f64>]) -> ChartValues {
    std::array::from_fn(|at| known.get(at).copied().flatten().map_or(f32::NAN, |value| value as f32))
}

#[derive(Debug, Default)]
struct Series {
    coarse: VecDeque<(u64, ChartValues)>,
    /// Number of 5 s chart points that have been averaged into the last 30 s point.
    merged: f32,
    fine: VecDeque<(u64, ChartValues)>,
}

impl Series {
    fn age(&mut self, now_ms: u64) {
        while let Some((at_ms, values)) = self.fine.pop_front_if(|(at_ms, _)| *at_ms + FINE_MS < now_ms) {
            match self.coarse.back_mut().filter(|(last_ms, _)| last_ms / COARSE_STEP_MS == at_ms / COARSE_STEP_MS) {
                Some((_, means)) => {
                    self.merged += 1.0;
                    for (mean, value) in means.iter_mut().zip(values).filter(|(_, value)| !value.is_nan()) {
                        *mean = if mean.is_nan() { value } else { *mean + (value - *mean) / self.merged };
                    }
                }
                None => {
                    self.coarse.push_back((at_ms, values));
                    self.merged = 1.0;
                }
            }
        }
        while self.coarse.pop_front_if(|(at_ms, _)| *at_ms + KEPT_MS < now_ms).is_some() {}
    }

    fn points(&self) -> impl Iterator<Item = &(u64, ChartValues)> {
        self.coarse.iter().chain(&self.fine)
    }
}

/// The last hour of metrics of the cluster, each job and each site, for the web UI's charts.
#[derive(Debug, Default)]
pub struct MetricHistory(BTreeMap<String, Series>);

impl MetricHistory {
    pub fn add(&mut self, key: &str, at_ms: u64, values: ChartValues) {
        if !self.0.contains_key(key) && self.0.len() < SERIES_MAX {
            self.0.insert(key.into(), Series::default());
        }
        let Some(series) = self.0.get_mut(key) else { return };
        // If the clock was set back, drop the points that are now in the future.
        for points in [&mut series.fine, &mut series.coarse] {
            while points.pop_back_if(|(last_ms, _)| *last_ms >= at_ms).is_some() {}
        }
        series.fine.push_back((at_ms, values));
        series.age(at_ms);
    }

    /// Drops expired chart points in all series, including those of ended jobs.
    pub fn age(&mut self, now_ms: u64) {
        self.0.retain(|_, series| {
            series.age(now_ms);
            series.points().next().is_some()
        });
    }

    pub fn charts(&self, key: &str) -> Charts {
        let names = NAMES.iter().find(|(kind, _)| key.starts_with(kind)).map_or(&[][..], |(_, names)| names);
        let chart = |(index, name): (usize, &&str)| {
            let points = self.0.get(key).into_iter().flat_map(Series::points);
            let known =
                points.map(|(at_ms, values)| (*at_ms, f64::from(values[index]))).filter(|(_, value)| value.is_finite());
            let (at_ms, values) = known.map(|(at_ms, value)| (at_ms, super::subtask_rates::round_rate(value))).unzip();
            Chart { name: name.to_string(), at_ms, values }
        };
        Charts { charts: names.iter().enumerate().map(chart).collect() }
    }

    /// Serializes all chart points for the metric history file, one line each.
    pub fn lines(&self) -> String {
        self.lines_after(0).0
    }

    /// Serializes the series that follows `previous_key`, or the first one. Returns its key and its lines.
    pub fn serialize_next_series(&self, previous_key: Option<&str>) -> Option<(String, String)> {
        let start = previous_key.map_or(Bound::Unbounded, Bound::Excluded);
        let (key, series) = self.0.range::<str, _>((start, Bound::Unbounded)).next()?;

        let mut lines = String::new();
        series.points().for_each(|(at_ms, values)| write_line(&mut lines, key, *at_ms, values));
        Some((key.clone(), lines))
    }

    /// Serializes the chart points after this time, and returns them with the time of the newest one.
    pub fn lines_after(&self, after_ms: u64) -> (String, u64) {
        let mut text = String::new();
        let mut newest_ms = after_ms;
        for (key, series) in &self.0 {
            for (at_ms, values) in series.points().filter(|(at_ms, _)| after_ms == 0 || *at_ms > after_ms) {
                write_line(&mut text, key, *at_ms, values);
                newest_ms = newest_ms.max(*at_ms);
            }
        }
        (text, newest_ms)
    }

    /// Parses a line of the metric history file and adds its chart point. A malformed line, such as one truncated by a
    /// crash, is ignored.
    pub fn read_line(&mut self, line: &str) {
        let fields: Vec<&str> = line.split('\t').collect();
        let [at_ms, key, numbers @ ..] = &fields[..] else { return };
        let number = |text: &&str| if text.is_empty() { Some(f32::NAN) } else { text.parse().ok() };
        let values = numbers.iter().map(number).collect::<Option<Vec<f32>>>().and_then(|all| all.try_into().ok());
        if let (Ok(at_ms @ ..=0xffff_ffff_ffff), Some(values)) = (at_ms.parse(), values) {
            self.add(key, at_ms, values);
        }
    }
}

/// Appends one chart point to `text` as a tab-separated line: the time, the series key and the metric values.
pub fn write_line(text: &mut String, key: &str, at_ms: u64, values: &ChartValues) {
    // Writing to a String cannot fail.
    let _ = write!(text, "{at_ms}\t{key}");
    for value in values {
        let _ = if value.is_nan() { write!(text, "\t") } else { write!(text, "\t{value}") };
    }
    text.push('\n');
}
