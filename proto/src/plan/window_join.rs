//! Window joins.

use super::explain::{filtered, pairs};
use super::join::{both, filter_identity, joined, meet};
use super::validate::column;
use super::window::{check_bounds, zone_identity};
use super::*;
use crate::zone::ZoneRules;

/// The operator for a window join, which joins the rows of two inputs that have the same window and equal keys. Inner,
/// Left, Right and Full emit the left columns, then the right ones; Semi and Anti only the left.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WindowJoin {
    pub kind: JoinKind,
    /// The equi-join keys besides the window, as (left column, right column), with equal types. Rows with a NULL key
    /// match nothing.
    pub keys: Vec<(usize, usize)>,
    /// The left input's columns with the window's start and end. The next field has those of the right input.
    pub left_window: (usize, usize),
    pub right_window: (usize, usize),
    /// An additional join condition over the left and then the right columns.
    pub filter: Option<Expr>,
    /// The windows' time zone; see [`super::WindowAggregate::zone`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

impl WindowJoin {
    /// The window start and end columns as equi-join pairs.
    fn windows(&self) -> [(usize, usize); 2] {
        [(self.left_window.0, self.right_window.0), (self.left_window.1, self.right_window.1)]
    }
}

impl DescribeOperator for WindowJoin {
    fn facts(&self) -> OperatorProperties {
        let windows = self.windows();
        let time = Some(TimeDomain::Event { column: self.left_window.1 });
        OperatorProperties { time, ..meet(if self.keys.is_empty() { &windows } else { &self.keys }, [false, false]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let left = &inputs[0];
        let right = &inputs[1];
        check_bounds(left, self.left_window).map_err(|error| format!("left {error}"))?;
        check_bounds(right, self.right_window).map_err(|error| format!("right {error}"))?;
        if column(left, self.left_window.0, "window")? != column(right, self.right_window.0, "window")? {
            return Err("the windows of the two sides differ in time zone".into());
        }
        if let Some(zone) = &self.zone {
            ZoneRules::parse(zone)?;
        }
        joined(self.kind, &self.keys, self.filter.as_ref(), left, right)
    }

    fn identity(&self) -> String {
        let kind = self.kind;
        let keys = &self.keys;
        let windows = (self.left_window, self.right_window);
        let zone = zone_identity(self.zone.as_deref());
        let filter = filter_identity(&self.filter);
        format!("window join {kind:?} on {keys:?} {windows:?}{zone} where {filter}")
    }

    fn label(&self, _: &Schema) -> String {
        format!("WindowJoin({:?})", self.kind)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let keys = [self.windows().as_slice(), &self.keys].concat();
        let filter = filtered(&self.filter, &both(&inputs[0], &inputs[1]));
        format!("WindowJoin({:?}, on=[{}]{filter})", self.kind, pairs(&keys, inputs))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.filter.iter_mut().collect()
    }
}
