//! Temporal joins with a versioned table.

use super::explain::{name, pairs};
use super::join::{filter_identity, joined, meet, plain};
use super::*;

/// The operator for a temporal join (`FOR SYSTEM_TIME AS OF`) with a versioned table. When the watermark reaches a left
/// row, it joins the row with the version of its key that was valid at the row's time. It emits the left columns, then
/// the right ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TemporalJoin {
    /// A left outer join: left rows without a matching version of the right table are emitted with NULLs.
    pub outer: bool,
    /// The equi-join keys as (left column, right column), with equal types. The right columns are the versioned table's key.
    pub keys: Vec<(usize, usize)>,
    /// The event-time column of the left rows, and the column with the start of a version's validity.
    pub left_time: usize,
    pub right_time: usize,
    /// An additional join condition over the left and then the right columns, without `_op`.
    pub filter: Option<Expr>,
    /// `SET 'table.exec.state.ttl'`: ms of processing time since a key's last change. `None`: state never expires.
    pub ttl_ms: Option<u64>,
    /// Set for a processing-time temporal join: the primary key columns of the right input, which is broadcast. Left
    /// rows are joined at once, and the time columns are ignored. A right row replaces the previous row of its key in
    /// all subtasks from the same checkpoint barrier on; without a key, all rows are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<Vec<usize>>,
    /// The join runs at a site, and its right input is the site's copy of a table in a higher tier. That input sends each
    /// version whole, after a deletion that stands for all rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copied: bool,
}

impl DescribeOperator for TemporalJoin {
    fn facts(&self) -> OperatorProperties {
        if self.shared.is_some() {
            let inputs = vec![
                InputRequirement::any(false),
                InputRequirement { rows: InputDistribution::All, changelog: Some(true) },
            ];
            return OperatorProperties { sql: "a join", ..OperatorProperties::new(inputs) };
        }
        OperatorProperties {
            time: Some(TimeDomain::Event { column: self.left_time }),
            ..meet(&self.keys, [false, true])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let right = plain(&inputs[1], true);
        match &self.shared {
            Some(key) if key.iter().any(|column| *column >= right.len()) => {
                return Err("a broadcast temporal join refers to a key column that does not exist".into());
            }
            Some(_) => {}
            None if self.keys.is_empty() => return Err("the join has no key".into()),
            None => {
                TimeDomain::Event { column: self.left_time }.check(&inputs[0])?;
                TimeDomain::Event { column: self.right_time }.check(&inputs[1])?;
            }
        }
        joined(JoinKind::Left, &self.keys, self.filter.as_ref(), &inputs[0], &right)
    }

    fn identity(&self) -> String {
        let times = (self.left_time, self.right_time);
        let of = self.shared.as_ref().map_or_else(|| format!("{times:?}"), |key| format!("now by {key:?}"));
        let filter = filter_identity(&self.filter);
        format!("temporal join outer {} on {:?} as of {of} where {filter}", self.outer, self.keys)
    }

    fn label(&self, _: &Schema) -> String {
        "TemporalJoin".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let kind = if self.outer { "Left" } else { "Inner" };
        let at = if self.shared.is_some() { "now".into() } else { name(&inputs[0], self.left_time) };
        format!("TemporalJoin({kind}, on=[{}], as of {at})", pairs(&self.keys, inputs))
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.filter.iter_mut().collect()
    }
}
