//! OVER windows ordered by time, and sorting by time.

use super::explain::{column_names, duration};
use super::validate::column;
use super::*;

/// The operator for `OVER (PARTITION BY … ORDER BY time …)`. It emits each row once, when the watermark reaches it,
/// with the aggregates of the preceding rows appended. Late rows are dropped and counted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Over {
    pub keys: Vec<usize>,
    pub time: TimeDomain,
    pub calls: Vec<OverCall>,
    /// `SET 'table.exec.state.ttl'`: ms of processing time since a key's last change. `None`: state never expires.
    pub ttl_ms: Option<u64>,
    /// The columns that order rows with equal times. Only set if the operator just sorts and computes no OVER
    /// functions. Empty: arrival order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ties: Vec<SortColumn>,
    /// The operator implements a query's ORDER BY: a row is late only if a newer one has been emitted.
    #[serde(default, skip_serializing_if = "is_false")]
    pub sorts: bool,
}

/// A function call over an OVER window: an aggregate over a frame, or LAG.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OverCall {
    Framed(FramedAggregate),
    Lag(LagCall),
}

/// An aggregate over the rows of an OVER window's frame.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FramedAggregate {
    pub aggregate: AggregateCall,
    pub frame: OverFrame,
}

/// The frame of an OVER window, which ends at the current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverFrame {
    pub unit: FrameUnit,
    /// Number of preceding rows or milliseconds. `None`: unbounded.
    pub preceding: Option<u64>,
}

/// Whether an OVER frame is measured in rows (ROWS) or in time (RANGE).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FrameUnit {
    Rows,
    /// The frame is a time range, and includes all rows with the same time as the current row.
    Range,
}

/// A call of LAG: the value of `column` in the row `offset` rows earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LagCall {
    pub column: usize,
    pub offset: u64,
    /// The column with LAG's default value, for rows that have too few predecessors. `None`: the default is NULL.
    pub default: Option<usize>,
}

impl OverCall {
    /// The result column of the OVER function. Data residency checks treat it as revealing the values of its argument columns.
    pub(super) fn output(&self, input: &Schema) -> Result<OutputColumn, String> {
        Ok(match self {
            OverCall::Framed(FramedAggregate { aggregate, .. }) => {
                aggregate.check(input)?;
                OutputColumn::made(aggregate.ty.clone(), aggregate.arg.into_iter().collect(), "{}")
            }
            OverCall::Lag(lag) => {
                let ty = column(input, lag.column, "value")?;
                if let Some(default) = lag.default
                    && column(input, default, "default")? != ty
                {
                    return Err(format!("LAG of {ty} with a default of another type is invalid"));
                }
                OutputColumn::made(ty.clone(), vec![lag.column], "{}")
            }
        })
    }

    /// Describes for EXPLAIN which preceding rows the OVER function covers.
    fn text(&self) -> String {
        match self {
            OverCall::Framed(FramedAggregate { frame, .. }) => match (frame.unit, frame.preceding) {
                (FrameUnit::Rows, None) => "of all rows before".into(),
                (FrameUnit::Range, None) => "of all up to its time".into(),
                (FrameUnit::Rows, Some(rows)) => format!("of {rows} rows before"),
                (FrameUnit::Range, Some(ms)) => format!("of {} before", duration(ms as i64)),
            },
            OverCall::Lag(lag) => format!("{} before", lag.offset),
        }
    }
}

impl DescribeOperator for Over {
    fn facts(&self) -> OperatorProperties {
        let inputs = vec![InputRequirement::by_key(self.keys.clone(), false)];
        OperatorProperties { time: Some(self.time), sql: "an OVER window", ..OperatorProperties::new(inputs) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        if let Some(time) = self.time.column() {
            column(input, time, "time")?;
        }
        let calls = self.calls.iter().map(|call| call.output(input));
        OutputColumn::passed(0, input, input.len()).map(Ok).chain(calls).collect()
    }

    fn identity(&self) -> String {
        // The operator's id is hashed from this string. Add nothing if there are no tie-breaking sort columns, so that
        // older ids stay the same.
        let ties = if self.ties.is_empty() { String::new() } else { format!(" order {}", identity::order(&self.ties)) };
        format!("over by {:?} {} {}{ties}", self.keys, self.time.identity(), identity::over(&self.calls))
    }

    fn label(&self, _: &Schema) -> String {
        if self.calls.is_empty() { "Sort".into() } else { "Over".into() }
    }

    fn text(&self, inputs: &[Schema], output: &Schema, _: Option<String>) -> String {
        let input = &inputs[0];
        let keys = column_names(&inputs[0], &self.keys);
        if self.calls.is_empty() {
            return format!("Sort(by=[{keys}], order=[{}])", self.time.text(input));
        }
        let call = |(at, call): (usize, &OverCall)| {
            let name = output.fields.get(input.len() + at).map_or("", |field| field.name.as_str());
            format!("{name} {}", call.text())
        };
        let calls: Vec<String> = self.calls.iter().enumerate().map(call).collect();
        format!("Over(by=[{keys}], select=[{}])", calls.join(", "))
    }
}
