//! `SET_EVENT_TIME`: another column becomes the event time.

use super::explain::{duration, name};
use super::*;

/// The operator for `SET_EVENT_TIME`, which makes another column the event time. It passes rows through unchanged, and
/// delays the watermark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SetEventTime {
    pub column: usize,
    /// The new event-time column is at most this far behind the input's watermark.
    pub delay_ms: i64,
}

impl DescribeOperator for SetEventTime {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties::new(vec![InputRequirement::any(false)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        TimeDomain::Event { column: self.column }.check(&inputs[0])?;
        Ok(OutputColumn::passed(0, &inputs[0], inputs[0].len()).collect())
    }

    fn identity(&self) -> String {
        format!("event time {}", self.column)
    }

    fn label(&self, _: &Schema) -> String {
        "SetEventTime".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!("SetEventTime({}, delay={})", name(&inputs[0], self.column), duration(self.delay_ms))
    }
}
