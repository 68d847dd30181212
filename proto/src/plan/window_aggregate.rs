//! `GROUP BY` over windows, in one phase or two.

use super::explain::column_names;
use super::validate::{columns, names, types};
use super::window::{bound_types, check_zone, zone_identity};
use super::*;

/// The operator for grouped aggregation per window. Each window fires once, when the watermark passes its last millisecond.
///
/// It emits the keys, the aggregates, then window_start, window_end and window_time (the end minus 1 ms), as
/// Timestamp(ms) or, with `ltz`, TimestampLtz(ms). For the output of a pre-aggregation, see `AggregationPhase`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WindowAggregate {
    pub window: WindowKind,
    pub time: TimeDomain,
    pub ltz: bool,
    /// The time zone that windows over instants are aligned to. window_start and window_end are then local times, as
    /// TIMESTAMP(3), and window_time is an instant. `None`: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The input columns to group by.
    pub keys: Vec<usize>,
    pub aggregates: Vec<AggregateCall>,
    pub phase: AggregationPhase,
    /// The window operator has a side output for late rows.
    pub late_output: bool,
}

/// The phase of a two-phase window aggregation: pre-aggregating rows before a shuffle (`Local`) or at an edge site
/// (`Slices`), or merging the partial results (`Global`).
///
/// A partial result has the keys, each aggregate's state columns ([`AggregateCall::state_types`]), the end of its time
/// slice in ms (`slice_end`, Int64) and its number of input rows (`rows`, Int64).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AggregationPhase {
    Single,
    /// Pre-aggregates the rows between two checkpoint barriers before they are shuffled. It never treats a row as late.
    Local,
    Global,
    /// Pre-aggregates at a site, before rows are sent to its parent. Keeps each time slice of a window by key, across
    /// checkpoints, until the watermark has passed its end. Late rows are dropped here.
    Slices,
    /// Like `Slices`, at a site between others and the top tier: its input is their partial results.
    Merge,
}

impl AggregationPhase {
    /// Whether the output consists of partial results rather than final windows.
    pub const fn is_partial(self) -> bool {
        matches!(self, AggregationPhase::Local) || self.keeps_slices()
    }

    /// Whether the input consists of partial results rather than rows.
    pub const fn merges(self) -> bool {
        matches!(self, AggregationPhase::Global | AggregationPhase::Merge)
    }

    /// Whether the operator runs at a site, and emits each slice when the watermark has passed it.
    pub const fn keeps_slices(self) -> bool {
        matches!(self, AggregationPhase::Slices | AggregationPhase::Merge)
    }

    /// The prefix of the operator's name.
    const fn prefix(self) -> &'static str {
        match self {
            AggregationPhase::Single => "",
            AggregationPhase::Local => "Local",
            AggregationPhase::Global => "Global",
            AggregationPhase::Slices => "Slice",
            AggregationPhase::Merge => "Merge",
        }
    }
}

impl DescribeOperator for WindowAggregate {
    fn facts(&self) -> OperatorProperties {
        let input = match self.phase {
            // The pre-aggregating phase of a two-phase aggregation accepts rows in any partitioning.
            AggregationPhase::Local => InputRequirement::any(false),
            _ => InputRequirement::by_key(self.keys.clone(), false),
        };
        OperatorProperties { time: Some(self.time), sql: "a GROUP BY", ..OperatorProperties::new(vec![input]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        if self.phase != AggregationPhase::Single {
            if self.window.grid().is_none() {
                return Err("a session or attached window has no local phase (pre-aggregation)".into());
            }
            if let Some(aggregate) = self.aggregates.iter().find(|aggregate| !aggregate.mergeable()) {
                return Err(format!("{:?} cannot be merged from partial results", aggregate.function));
            }
            if self.late_output {
                return Err("a two-phase window aggregate cannot have an output for late rows".into());
            }
        }

        check_zone(self.zone.as_deref(), self.ltz)?;
        let mut out = OutputColumn::picked(input, &self.keys, "key")?;
        let states = self.aggregates.iter().flat_map(AggregateCall::state_types);
        let partial = states.chain([DataType::Int64, DataType::Int64]);

        if self.phase.merges() {
            let expected: Vec<DataType> = out.iter().map(|key| key.ty.clone()).chain(partial.clone()).collect();
            if self.keys.iter().copied().ne(0..self.keys.len()) || types(input) != expected {
                return Err(format!(
                    "the global phase's input is {}, not the local phase's ({})",
                    columns(input),
                    names(&expected)
                ));
            }
        } else {
            self.window.check(input)?;
            // With a time zone, window bounds that an upstream operator has attached to the rows are local times, not instants.
            let ltz = self.ltz && !(self.zone.is_some() && matches!(self.window, WindowKind::Attached { .. }));
            if self.time.check(input)?.is_some_and(|found| found != ltz) {
                return Err("the window columns and the time column differ in time zone".into());
            }
            self.aggregates.iter().try_for_each(|call| call.check(input))?;
        }

        if self.phase.is_partial() {
            out.extend(partial.map(OutputColumn::new));
            return Ok(out);
        }

        out.extend(self.aggregates.iter().map(|call| OutputColumn::new(call.ty.clone())));
        let time = match (&self.window, self.phase) {
            (_, AggregationPhase::Global) => None,
            (WindowKind::Attached { start, .. }, _) => Some(*start),
            _ => self.time.column(),
        };
        let time: Vec<usize> = time.into_iter().collect();
        out.extend(bound_types(self.ltz, self.zone.is_some()).map(|ty| OutputColumn::made(ty, time.clone(), "{}")));
        Ok(out)
    }

    fn identity(&self) -> String {
        let window = &self.window;
        let time = self.time.identity();
        let calls = identity::calls(&self.aggregates);
        format!("window aggregate {window}{} {time} by {:?} {calls}", zone_identity(self.zone.as_deref()), self.keys)
    }

    fn label(&self, output: &Schema) -> String {
        let window = match &self.window {
            WindowKind::Attached { .. } => "attached".to_string(),
            window => window.to_string(),
        };
        let keys: Vec<usize> = (0..self.keys.len()).collect();
        let by = if keys.is_empty() { String::new() } else { format!(" by {}", column_names(output, &keys)) };
        format!("{}WindowAggregate({window}{by})", self.phase.prefix())
    }

    fn text(&self, inputs: &[Schema], output: &Schema, _: Option<String>) -> String {
        let phase = self.phase.prefix();
        let input = &inputs[0];
        let mut window = self.window.text(input, self.zone.as_deref());
        let calls = if self.phase.merges() {
            // The global phase receives only partial results, so show the names of the result columns instead of the
            // calls' arguments.
            let bounds = if self.phase.is_partial() { 2 } else { 3 };
            let names = output.fields.iter().take(output.len().saturating_sub(bounds)).skip(self.keys.len());
            names.map(|field| format!("merge({})", field.name)).collect::<Vec<_>>().join(", ")
        } else {
            if !matches!(self.window, WindowKind::Attached { .. }) {
                window = format!("{window}, {}", self.time.text(input));
            }
            let named = if self.phase == AggregationPhase::Single { output } else { &Schema::default() };
            explain::calls(&self.aggregates, input, named, self.keys.len())
        };
        format!("{phase}WindowAggregate(by=[{}], {window}, select=[{calls}])", column_names(input, &self.keys))
    }
}
