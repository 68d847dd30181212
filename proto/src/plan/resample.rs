//! `RESAMPLE`: evenly spaced rows of each key.

use super::explain::{column_names, duration, name};
use super::validate::column;
use super::window::{check_zone, zone_identity};
use super::*;

/// The operator for `RESAMPLE`, which turns irregular rows into evenly spaced ones. For each key and each multiple of
/// `step_ms`, it emits the key's newest row so far. The column `time` is set to that sample time, and the row's age in
/// seconds (Float64) is appended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Resample {
    pub keys: Vec<usize>,
    /// The column of event time.
    pub time: usize,
    /// The resampling interval: rows are emitted for the times that are multiples of it.
    pub step_ms: i64,
    /// The time zone that the sample times are aligned to. `None`: UTC.
    pub zone: Option<String>,
    /// If a key's newest row is older than this at a sample time, the emitted row is NULL except for the keys and the time.
    pub max_age_ms: Option<i64>,
    /// A key's state is dropped once its newest row is older than this.
    pub forget_ms: i64,
    /// The DOUBLE columns that are interpolated linearly between two rows, if the rows are at most `max_age_ms` apart.
    pub linear: Vec<usize>,
}

impl Resample {
    /// How long the output for a sample time is delayed, to wait for the next row to interpolate towards.
    pub fn delay_ms(&self) -> i64 {
        self.max_age_ms.filter(|_| !self.linear.is_empty()).unwrap_or(0)
    }
}

impl DescribeOperator for Resample {
    fn facts(&self) -> OperatorProperties {
        let time = Some(TimeDomain::Event { column: self.time });
        OperatorProperties {
            time,
            sql: "a RESAMPLE",
            ..OperatorProperties::new(vec![InputRequirement::by_key(self.keys.clone(), false)])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        check_zone(self.zone.as_deref(), TimeDomain::Event { column: self.time }.check(input)? == Some(true))?;
        if self.step_ms <= 0 || self.delay_ms() < 0 {
            return Err("a duration of RESAMPLE is not positive".into());
        }

        for at in &self.linear {
            if *column(input, *at, "value")? != DataType::Float64 {
                return Err(format!("the value column {at} is not DOUBLE"));
            }
        }

        let age = OutputColumn::made(DataType::Float64, vec![self.time], "the age of {}");
        Ok(OutputColumn::passed(0, input, input.len()).chain([age]).collect())
    }

    fn identity(&self) -> String {
        let zone = zone_identity(self.zone.as_deref());
        format!("resample {}{zone} {} by {:?} linear {:?}", self.step_ms, self.time, self.keys, self.linear)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Resample({})", duration(self.step_ms))
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let keys = column_names(&inputs[0], &self.keys);
        let linear = column_names(&inputs[0], &self.linear);
        let time = name(&inputs[0], self.time);
        let step = duration(self.step_ms);
        format!("Resample(by=[{keys}], time={time}, every {step}, linear=[{linear}])")
    }
}
