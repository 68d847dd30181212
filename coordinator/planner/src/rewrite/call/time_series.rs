//! Rewrites calls of time-series aggregates, which depend on the time order of a key's readings: for example a
//! counter's increase or rate, a time-weighted mean, or the time spent in a state.
//!
//! They all become one internal aggregate, `TIME_SERIES_UDAF(value, ts, options)`. The last argument is a JSON string
//! with the kind of aggregate and its optional arguments.

use crate::functions::time_series::TIME_SERIES_UDAF;
use crate::text::build::{binary_op, build_call, cast_to, number_literal, parenthesize, string_literal};
use crate::text::error::PlannerError;
use crate::text::interval;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Value,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::plan::{TimeSeriesCall, TimeSeriesFunction};
use ef_proto::schema::DataType;

const MILLIS_PER_SECOND: i64 = 1000;

/// The parameter names and the usage string of a function.
fn parameter_names_and_usage(kind: TimeSeriesFunction) -> (&'static [&'static str], &'static str) {
    match kind {
        TimeSeriesFunction::Increase | TimeSeriesFunction::Rate => {
            (&["value", "ts", "rollover", "max_step"], "(value, ts [, rollover => 65536] [, max_step => 100])")
        }
        TimeSeriesFunction::Mean => (&["value", "ts", "max_age"], "(value, ts [, max_age => INTERVAL '1' HOUR])"),
        TimeSeriesFunction::Integral => {
            (&["value", "ts", "unit", "max_age"], "(value, ts, INTERVAL '1' HOUR [, max_age => INTERVAL '1' HOUR])")
        }
        TimeSeriesFunction::InState => {
            (&["condition", "ts", "max_age"], "(condition, ts [, max_age => INTERVAL '1' HOUR])")
        }
        TimeSeriesFunction::Changes => (&["value", "ts"], "(value, ts)"),
    }
}

/// Rewrites the call to a call of [`TIME_SERIES_UDAF`]. Its arguments are already rewritten.
pub fn rewrite_time_series_call(
    kind: TimeSeriesFunction,
    function: &Function,
    span: TokenSpan,
) -> Result<Expr, PlannerError> {
    build_udaf_call(kind, function, span).map_err(|problem| {
        let name = kind.sql();
        let (_, usage) = parameter_names_and_usage(kind);
        PlannerError::new(format!("{name}: {problem}"), to_sql_span(span)).hint(format!("accepted: {name}{usage}"))
    })
}

fn build_udaf_call(kind: TimeSeriesFunction, function: &Function, span: TokenSpan) -> Result<Expr, String> {
    let (names, _) = parameter_names_and_usage(kind);
    let args = CallArguments::match_to_parameters(function, names)?;
    let value_parameter = names[0];
    let (Some(value), Some(time)) = (args.get(value_parameter), args.get("ts")) else {
        return Err(format!("{value_parameter} or ts is missing"));
    };

    let options = TimeSeriesCall {
        measure: kind,
        // The position of the value column is filled in when the operator is built.
        value: 0,
        rollover: args.parse_positive_number("rollover")?,
        max_step: args.parse_positive_number("max_step")?,
        max_age_ms: args.parse_positive_interval_ms("max_age")?,
    };
    let options_json = string_literal(&serde_json::to_string(&options).expect("it has finite numbers"));
    let mut aggregate =
        build_call(Ident::with_span(span, TIME_SERIES_UDAF), vec![value.clone(), time.clone(), options_json]);
    if let Expr::Function(aggregate) = &mut aggregate {
        aggregate.filter.clone_from(&function.filter);
    }

    // The internal aggregate measures time in milliseconds. SQL returns a rate per second, a duration in seconds, and
    // an integral in the given unit.
    let (operator, unit_ms) = match kind {
        TimeSeriesFunction::Increase | TimeSeriesFunction::Mean => return Ok(aggregate),
        TimeSeriesFunction::Changes => return Ok(cast_to(aggregate, &DataType::Int64)),
        TimeSeriesFunction::Rate => (BinaryOperator::Multiply, MILLIS_PER_SECOND),
        TimeSeriesFunction::InState => (BinaryOperator::Divide, MILLIS_PER_SECOND),
        TimeSeriesFunction::Integral => {
            (BinaryOperator::Divide, args.parse_positive_interval_ms("unit")?.ok_or("the unit of time is missing")?)
        }
    };
    Ok(parenthesize(binary_op(&aggregate, operator, &cast_to(number_literal(unit_ms), &DataType::Float64))))
}

/// The arguments of a call, in the order of the function's parameters.
struct CallArguments<'a> {
    names: &'a [&'a str],
    values: Vec<Option<&'a Expr>>,
}

impl<'a> CallArguments<'a> {
    fn match_to_parameters(function: &'a Function, names: &'a [&'a str]) -> Result<CallArguments<'a>, String> {
        let args = match &function.args {
            FunctionArguments::List(list) if list.duplicate_treatment.is_none() => &list.args,
            _ => return Err("wrong arguments".into()),
        };

        let mut values = vec![None; names.len()];
        for (position, arg) in args.iter().enumerate() {
            let (slot, value) = match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (position, value),
                FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => {
                    let slot = names.iter().position(|known| name.value.eq_ignore_ascii_case(known));
                    (slot.ok_or_else(|| format!("there is no parameter {}", name.value))?, value)
                }
                other => return Err(format!("unexpected argument `{other}`")),
            };

            match values.get_mut(slot) {
                Some(free @ None) => *free = Some(value),
                Some(_) => return Err(format!("{} is given twice", names[slot])),
                None => return Err(format!("{} arguments", args.len())),
            }
        }
        Ok(CallArguments { names, values })
    }

    fn get(&self, name: &str) -> Option<&'a Expr> {
        self.values[self.names.iter().position(|known| *known == name)?]
    }

    fn parse_positive_number(&self, name: &str) -> Result<Option<f64>, String> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match as_float_literal(value) {
            Some(amount) if amount.is_finite() && amount > 0.0 => Ok(Some(amount)),
            _ => Err(format!("{name} is not a literal number above 0")),
        }
    }

    fn parse_positive_interval_ms(&self, name: &str) -> Result<Option<i64>, String> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match interval::parse_interval_millis(value) {
            Ok(millis) if millis > 0 => Ok(Some(millis)),
            _ => Err(format!("{name} is not a positive INTERVAL of days or smaller units")),
        }
    }
}

fn as_float_literal(expr: &Expr) -> Option<f64> {
    match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(text, _) | Value::SingleQuotedString(text) => text.parse().ok(),
            _ => None,
        },
        Expr::Cast { expr, .. } | Expr::Nested(expr) => as_float_literal(expr),
        _ => None,
    }
}
