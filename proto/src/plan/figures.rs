//! Time-series aggregates, which depend on the event-time order of a key's rows.
//!
//! The operator [`Figures`] sorts the readings of each key and turns them into additive parts. An ordinary window
//! aggregate or GROUP BY downstream sums the parts.

use super::explain::{column_names, lasting, name};
use super::validate::column;
use super::window::{check_zone, zone_identity};
use super::*;

/// A key without new readings gets rows for at most this many windows or points in time, unless the query sets another limit.
pub const SILENT_STEPS_MAX: i64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Measure {
    Increase,
    Rate,
    Mean,
    Integral,
    InState,
    Changes,
}

/// An additive DOUBLE column that [`Figures`] emits for a time-series aggregate. NULL if the readings add nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The sum of a counter's steps, of values times milliseconds, or the number of changes.
    Amount,
    /// The milliseconds over which the amount accumulated.
    Time,
    /// The newest value, which serves as the mean if no time has passed between the readings.
    Value,
}

impl Measure {
    pub const ALL: [Measure; 6] =
        [Measure::Increase, Measure::Rate, Measure::Mean, Measure::Integral, Measure::InState, Measure::Changes];

    pub const fn sql(self) -> &'static str {
        match self {
            Measure::Increase => "COUNTER_INCREASE",
            Measure::Rate => "COUNTER_RATE",
            Measure::Mean => "TIME_WEIGHTED_AVG",
            Measure::Integral => "TIME_INTEGRAL",
            Measure::InState => "TIME_IN_STATE",
            Measure::Changes => "COUNT_CHANGES",
        }
    }

    pub fn by_sql(name: &str) -> Option<Measure> {
        Measure::ALL.into_iter().find(|measure| measure.sql() == name)
    }

    pub const fn is_counter(self) -> bool {
        matches!(self, Measure::Increase | Measure::Rate)
    }

    /// Whether a value is held until the next reading.
    pub const fn holds(self) -> bool {
        matches!(self, Measure::Mean | Measure::Integral | Measure::InState)
    }

    pub const fn parts(self) -> &'static [Part] {
        match self {
            Measure::Rate => &[Part::Amount, Part::Time],
            Measure::Mean => &[Part::Amount, Part::Time, Part::Value],
            _ => &[Part::Amount],
        }
    }
}

/// One call of a time-series aggregate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figure {
    pub measure: Measure,
    /// A DOUBLE column; for [`Measure::Changes`], a column of any type.
    pub value: usize,
    /// The counter wraps around to 0 when it reaches this value.
    pub rollover: Option<f64>,
    /// A larger step of the counter is ignored.
    pub max_step: Option<f64>,
    /// Maximum time for which a value is held.
    pub max_age_ms: Option<i64>,
}

/// The operator that prepares time-series aggregates. It emits the input's columns, a Boolean, then the parts of each
/// call. The Boolean is TRUE in passed-through input rows, which have no parts. A row with parts has its key, a time
/// inside its window, and NULL in the other columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    pub keys: Vec<usize>,
    /// The column of event time.
    pub time: usize,
    /// The windows of the downstream aggregate. `None`: a GROUP BY without windows.
    pub window: Option<Window>,
    /// See [`WindowAggregate::zone`].
    pub zone: Option<String>,
    pub figures: Vec<Figure>,
    /// Input rows are also passed through, for other aggregates.
    pub passes: bool,
    pub ttl_ms: Option<u64>,
}

impl Describe for Figures {
    fn facts(&self) -> Facts {
        let time = Some(Time::Event { column: self.time });
        Facts { time, sql: "a GROUP BY", ..Facts::new(vec![Input::by_key(self.keys.clone(), false)]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<Column>, String> {
        let input = &inputs[0];
        Column::picked(input, &self.keys, "key")?;
        check_zone(self.zone.as_deref(), Time::Event { column: self.time }.check(input)? == Some(true))?;
        self.window.iter().try_for_each(|window| window.check(input))?;
        let mut out: Vec<Column> = Column::passed(0, input, input.len()).collect();
        out.push(Column::new(DataType::Boolean));
        for Figure { measure, value, .. } in &self.figures {
            if *column(input, *value, "value")? != DataType::Float64 && *measure != Measure::Changes {
                return Err(format!("column {value} is not DOUBLE"));
            }
            let text = format!("{}({{}})", measure.sql());
            out.extend(measure.parts().iter().map(|_| Column::made(DataType::Float64, vec![*value], &text)));
        }
        Ok(out)
    }

    fn identity(&self) -> String {
        let window = self.window.as_ref().map(Window::to_string).unwrap_or_default();
        let figures = self.figures.iter().map(|figure| format!("{}({})", figure.measure.sql(), figure.value));
        let (zone, figures) = (zone_identity(self.zone.as_deref()), figures.collect::<String>());
        format!("figures {window}{zone} {} by {:?} {figures}", self.time, self.keys)
    }

    fn label(&self, output: &Schema) -> String {
        format!("Figures({})", column_names(output, &self.keys))
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let input = &inputs[0];
        let call = |figure: &Figure| format!("{}({})", figure.measure.sql(), name(input, figure.value));
        let calls = self.figures.iter().map(call).collect::<Vec<_>>().join(", ");
        let (keys, time) = (column_names(input, &self.keys), name(input, self.time));
        format!("Figures(by=[{keys}], time={time}, select=[{calls}]{})", lasting(self.ttl_ms))
    }
}
