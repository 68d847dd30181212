//! A window table function whose rows are used directly, without an aggregate.

use super::explain::name;
use super::window::{bound_types, check_zone, zone_identity};
use super::*;

/// The operator for a window table function without an aggregate. It repeats each row for every window that it belongs
/// to, and appends `window_start`, `window_end` and `window_time` (Timestamp(ms) or TimestampLtz(ms), like the time
/// column). SESSION is not supported, because the planner accepts it only under an aggregate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WindowAssign {
    pub window: WindowKind,
    pub time: TimeDomain,
    /// The time zone that the windows are aligned to; see [`super::WindowAggregate::zone`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl DescribeOperator for WindowAssign {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties { time: Some(self.time), ..OperatorProperties::new(vec![InputRequirement::any(false)]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        self.window.check(input)?;
        if self.window.grid().is_none() {
            return Err("session and attached windows can only be assigned by a window aggregate".into());
        }
        let ltz = self.time.check(input)?.unwrap_or(true);
        check_zone(self.zone.as_deref(), ltz)?;
        let time: Vec<usize> = self.time.column().into_iter().collect();
        let windows = bound_types(ltz, self.zone.is_some()).map(|ty| OutputColumn::made(ty, time.clone(), "{}"));
        Ok(OutputColumn::passed(0, input, input.len()).chain(windows).collect())
    }

    fn identity(&self) -> String {
        format!("assign {}{} {}", self.window, zone_identity(self.zone.as_deref()), self.time.identity())
    }

    fn label(&self, _: &Schema) -> String {
        format!("WindowAssign({})", self.window)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!("WindowAssign({}, {})", self.window.text(&inputs[0], self.zone.as_deref()), self.time.text(&inputs[0]))
    }

    fn added(&self, input: &Schema) -> String {
        let time = self.time.column().map_or_else(String::new, |column| name(input, column));
        format!("{}{} of {time:?}", self.window, zone_identity(self.zone.as_deref()))
    }
}
