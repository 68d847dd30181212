//! Process table functions: user-defined functions with keyed state and timers.

use super::explain::{column_names, in_names, lasting};
use super::validate::expression;
use super::*;
use crate::function::module;
use crate::schema::TimestampUnit;

/// The operator for a process table function. It emits the keys, the results, and `rowtime` if it has timers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Process {
    /// The function's [`module::reference`].
    pub function: String,
    /// Identifies the state across changes of the SQL and the module.
    pub uid: String,
    /// The version of the state that the function writes. It reads this and all earlier ones.
    pub state_version: u32,
    pub keys: Vec<usize>,
    /// The time of `on_time` and ORDER BY.
    pub time: Option<TimeDomain>,
    /// Whether the call has `on_time`.
    pub has_timers: bool,
    /// Whether rows wait for the watermark, to be passed in the order of their event time.
    pub is_ordered: bool,
    /// Orders the rows of one millisecond.
    pub ties: Vec<SortColumn>,
    /// The columns that the function receives, and the names by which it declares them.
    pub inputs: Vec<usize>,
    pub input_names: Vec<String>,
    /// Constant expressions. An interval is a BIGINT of milliseconds.
    pub arguments: Vec<Expr>,
    pub results: Schema,
    pub ttl_ms: Option<u64>,
}

impl Process {
    pub fn event_time_column(&self) -> Option<usize> {
        match self.time? {
            TimeDomain::Event { column } => Some(column),
            TimeDomain::Processing => None,
        }
    }

    /// The type of `rowtime`. Timers have a resolution of milliseconds, whatever the time column has.
    pub fn rowtime_type(is_ltz: bool) -> DataType {
        let unit = TimestampUnit::of_precision(3);
        if is_ltz { DataType::TimestampLtz(unit) } else { DataType::Timestamp(unit) }
    }

    /// The columns that decide what the function receives, and in which order.
    pub fn list_read_columns(&self) -> Vec<usize> {
        let ties = self.ties.iter().map(|tie| tie.column);
        self.inputs.iter().copied().chain(self.event_time_column()).chain(ties).collect()
    }

    /// The kind of time, as hashed into the operator's id.
    pub fn describe_time(&self) -> &'static str {
        match self.time {
            None => "untimed",
            Some(TimeDomain::Processing) => "processing time",
            Some(_) if !self.has_timers => "ordered",
            Some(_) if self.is_ordered => "ordered event time",
            Some(_) => "event time",
        }
    }
}

impl DescribeOperator for Process {
    fn facts(&self) -> OperatorProperties {
        let input = InputRequirement::by_key(self.keys.clone(), false);
        OperatorProperties { time: self.time, sql: "a process table function", ..OperatorProperties::new(vec![input]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let read_columns = self.list_read_columns();
        OutputColumn::picked(input, &read_columns, "input")?;
        for argument in &self.arguments {
            expression(argument, &Schema::default(), "argument")?;
        }
        if (self.is_ordered && self.event_time_column().is_none()) || (self.has_timers && self.time.is_none()) {
            return Err("a process table function lacks its time".into());
        }

        let is_ltz = self.time.map(|time| time.check(input)).transpose()?.flatten().unwrap_or(true);
        let rowtime = self.has_timers.then(|| Process::rowtime_type(is_ltz));
        let types = self.results.fields.iter().map(|field| field.ty.clone()).chain(rowtime);

        // The function may derive each result from all that it reads, and also the time of a timer.
        let template = format!("{}({{}})", module::shown(&self.function));
        let mut columns = OutputColumn::picked(input, &self.keys, "key")?;
        columns.extend(types.map(|ty| OutputColumn::made(ty, read_columns.clone(), &template)));
        Ok(columns)
    }

    /// The results are included, because sites buffer rows under the id of the operator that has emitted them.
    fn identity(&self) -> String {
        format!(
            "process {:?} by {:?} {} {:?} ties {} of {:?} as {:?} returns {}",
            self.uid,
            self.keys,
            self.describe_time(),
            self.event_time_column(),
            identity::order(&self.ties),
            self.inputs,
            self.input_names,
            identity::list(&self.results.fields, |field| format!("{:?} {}", field.name, field.ty)),
        )
    }

    fn label(&self, _: &Schema) -> String {
        format!("Process({})", self.uid)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let input = &inputs[0];
        format!(
            "Process({}({}), uid={}, by=[{}]{}{}, arguments={}{})",
            module::shown(&self.function),
            column_names(input, &self.inputs),
            self.uid,
            column_names(input, &self.keys),
            self.time.map_or_else(String::new, |time| format!(", {}", time.text(input))),
            if self.is_ordered { ", ordered" } else { "" },
            identity::list(&self.arguments, |argument| in_names(argument, input)),
            lasting(self.ttl_ms),
        )
    }

    fn expressions(&mut self) -> Vec<&mut Expr> {
        self.arguments.iter_mut().collect()
    }
}
