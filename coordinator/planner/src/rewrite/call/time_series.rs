//! Rewrites calls of time-series aggregates: their positional or named options, and their units.

use crate::functions::time_series::TIME_SERIES_UDAF;
use crate::text::build::{binary, call, cast, nested, number, string};
use crate::text::error::PlannerError;
use crate::text::interval;
use crate::text::token::span;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Value,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::plan::{TimeSeriesCall, TimeSeriesFunction};
use ef_proto::schema::DataType;

/// The parameter names and the usage string of a function.
fn parameters(measure: TimeSeriesFunction) -> (&'static [&'static str], &'static str) {
    match measure {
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
pub fn rewritten(measure: TimeSeriesFunction, function: &Function, at: TokenSpan) -> Result<Expr, PlannerError> {
    let name = measure.sql();
    let (names, usage) = parameters(measure);
    let wrong =
        |what: String| PlannerError::new(format!("{name}: {what}"), span(at)).hint(format!("accepted: {name}{usage}"));
    let list = match &function.args {
        FunctionArguments::List(list) if list.duplicate_treatment.is_none() => &list.args,
        _ => return Err(wrong("wrong arguments".into())),
    };
    let mut given: Vec<Option<&Expr>> = vec![None; names.len()];

    for (position, arg) in list.iter().enumerate() {
        let (slot, value) = match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (position, value),
            FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } => {
                let slot = names.iter().position(|known| name.value.eq_ignore_ascii_case(known));
                (slot.ok_or_else(|| wrong(format!("there is no parameter {}", name.value)))?, value)
            }
            other => return Err(wrong(format!("unexpected argument `{other}`"))),
        };

        match given.get_mut(slot) {
            Some(free @ None) => *free = Some(value),
            Some(_) => return Err(wrong(format!("{} is given twice", names[slot]))),
            None => return Err(wrong(format!("{} arguments", list.len()))),
        }
    }

    let option = |name: &str| given[names.iter().position(|known| *known == name)?];
    let amount = |name: &str| {
        let read = |value| literal(value).filter(|amount| amount.is_finite() && *amount > 0.0);
        option(name)
            .map(|value| read(value).ok_or_else(|| wrong(format!("{name} is not a literal number above 0"))))
            .transpose()
    };

    let length = |name: &str| {
        let read = |value| interval::millis(value).ok().filter(|millis| *millis > 0);
        let refused = || wrong(format!("{name} is not a positive INTERVAL of days or smaller units"));
        option(name).map(|value| read(value).ok_or_else(refused)).transpose()
    };
    let (Some(value), Some(time)) = (given[0], given[1]) else {
        return Err(wrong(format!("{} or ts is missing", names[0])));
    };

    let figure = TimeSeriesCall {
        measure,
        value: 0,
        rollover: amount("rollover")?,
        max_step: amount("max_step")?,
        max_age_ms: length("max_age")?,
    };

    let figure = string(&serde_json::to_string(&figure).expect("it has finite numbers"));
    let mut made = call(Ident::with_span(at, TIME_SERIES_UDAF), vec![value.clone(), time.clone(), figure]);
    if let Expr::Function(made) = &mut made {
        made.filter.clone_from(&function.filter);
    }

    let scaled = |op, millis| nested(binary(&made, op, &cast(number(millis), &DataType::Float64)));
    Ok(match measure {
        TimeSeriesFunction::Increase | TimeSeriesFunction::Mean => made,
        TimeSeriesFunction::Rate => scaled(BinaryOperator::Multiply, 1000),
        TimeSeriesFunction::InState => scaled(BinaryOperator::Divide, 1000),
        TimeSeriesFunction::Integral => {
            scaled(BinaryOperator::Divide, length("unit")?.ok_or_else(|| wrong("the unit of time is missing".into()))?)
        }
        TimeSeriesFunction::Changes => cast(made, &DataType::Int64),
    })
}

fn literal(expr: &Expr) -> Option<f64> {
    match expr {
        Expr::Value(value) => match &value.value {
            Value::Number(text, _) | Value::SingleQuotedString(text) => text.parse().ok(),
            _ => None,
        },
        Expr::Cast { expr, .. } | Expr::Nested(expr) => literal(expr),
        _ => None,
    }
}
