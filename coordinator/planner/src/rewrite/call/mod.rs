//! Rewrites calls and literals with Flink's names and types, bottom-up: the arguments of a call are rewritten before
//! the call itself.

pub mod compose;
pub mod time_series;

use super::similar;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::LIBRARY;
use crate::functions::date_patterns::{needs_zoned_plan, parsed_unit};
use crate::functions::names::{known_names, theirs_by_flink_name};
use crate::logical::opaque::{self, OpaqueOperation as Opaque};
use crate::logical::udf::{self, UserFunctionMap};
use crate::text::build::{
    arguments, binary, call, cast, is_literal, literal_number, literal_text, nested, number, string, unit,
};
use crate::text::error::{PlannerError, near};
use crate::text::token::{span, unsupported};
use crate::text::{interval, limits, types};
use datafusion_sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, CeilFloorKind, DateTimeField, DuplicateTreatment, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, OrderByExpr, Spanned, UnaryOperator, Value,
    ValueWithSpan, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowType,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::function::module::UdfKind;
use ef_proto::plan::TimeSeriesFunction;
use ef_proto::schema::{DataType, TimestampUnit};

/// The magnitude of the smallest INT, which as a positive literal does not fit into INT.
const INT_MIN: i64 = 2_147_483_648;

/// Rewrites an expression whose children have already been rewritten.
pub fn after(expr: &mut Expr, own: &UserFunctionMap) -> Result<(), PlannerError> {
    let at = expr.span();
    let named = |name: &str| Ident::with_span(at, name);
    let core = |builtin: Builtin, args: Vec<Expr>| call(named(builtin.name()), args);
    let replacement = match expr {
        // Flink's integer literals are INT when they fit; literals with an exponent are DOUBLE.
        Expr::Value(ValueWithSpan { value: Value::Number(text, _), span }) => {
            if text.contains(['e', 'E']) {
                let text = Value::SingleQuotedString(text.clone()).with_span(*span);
                cast(Expr::Value(text), &DataType::Float64)
            } else if text.parse::<i32>().is_ok() {
                cast(expr.clone(), &DataType::Int32)
            } else {
                return Ok(());
            }
        }
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: number }
            if literal_number(number) == Some(INT_MIN) && since(PlannerEdition::Second) =>
        {
            cast(expr.clone(), &DataType::Int32)
        }
        Expr::Value(ValueWithSpan { value: Value::Placeholder(text), .. }) => {
            return Err(unsupported(format!("the parameter {text}"), at, "accepted: ${name} with -D name=value"));
        }
        Expr::TypedString(typed) => {
            let text = typed.value.value.clone().into_string().unwrap_or_default();
            let digits = text.rsplit_once('.').map_or(0, |(_, fraction)| fraction.trim_end().len().min(9));
            let ty = match typed.data_type.to_string().to_uppercase() {
                name if name.starts_with("TIMESTAMP") => DataType::Timestamp(TimestampUnit::of_precision(digits as u8)),
                name if name.starts_with("DATE") && !name.starts_with("DATETIME") => DataType::Date,
                name if name.starts_with("TIME") => DataType::Time,
                name => {
                    return Err(unsupported(
                        format!("a literal of type {name}"),
                        at,
                        "accepted: DATE '…', TIME '…', TIMESTAMP '…', INTERVAL '…' unit",
                    ));
                }
            };
            cast(Expr::Value(typed.value.clone()), &ty)
        }
        Expr::Cast { kind, expr: time, data_type, .. } if let Some(digits) = types::digits(data_type) => {
            let (Some(to), safe) = (types::from_sql(data_type), *kind == CastKind::TryCast) else { return Ok(()) };
            let place = types::place(data_type).unwrap_or(span(at));
            opaque::call(&Opaque::CastDigits { to, safe, digits }, vec![time.as_ref().clone()], place)
        }
        // Use a function call: DataFusion plans array literals without the outer query's columns, which breaks
        // `UNNEST(ARRAY[t.a, t.b])`.
        Expr::Array(array) => core(Builtin::MakeArray, array.elem.clone()),
        Expr::Extract { field, expr: time, .. } => {
            core(Builtin::Extract, vec![unit(&field.to_string()), time.as_ref().clone()])
        }
        Expr::Floor { expr: arg, field } => rounded(arg, field, Builtin::Floor, Builtin::FloorTime, at)?,
        Expr::Ceil { expr: arg, field } => rounded(arg, field, Builtin::Ceil, Builtin::CeilTime, at)?,
        Expr::Substring { expr: arg, substring_from, substring_for, .. } => {
            let from = substring_from.as_deref().cloned().unwrap_or_else(|| number(1));
            let args = [Some(arg.as_ref().clone()), Some(from), substring_for.as_deref().cloned()];
            core(Builtin::Substring, args.into_iter().flatten().collect())
        }
        Expr::Overlay { expr: arg, overlay_what, overlay_from, overlay_for } => {
            let args = [Some(&*arg), Some(&*overlay_what), Some(&*overlay_from), overlay_for.as_ref()];
            core(Builtin::Overlay, args.into_iter().flatten().map(|arg| arg.as_ref().clone()).collect())
        }
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => match (left.as_ref(), right.as_ref()) {
            (Expr::Tuple(one), Expr::Tuple(other)) if one.len() == 2 && other.len() == 2 => {
                opaque::call(&Opaque::Overlaps, one.iter().chain(other).cloned().collect(), span(at))
            }
            _ => return Err(PlannerError::new("OVERLAPS without two periods is not supported", span(at)).hint(PERIODS)),
        },
        // Compare rows field by field, also as join keys, because DataFusion treats NULLs inside a row as equal.
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
            if let (Expr::Tuple(one), Expr::Tuple(other)) = (left.as_ref(), right.as_ref())
                && one.len() == other.len()
                && since(PlannerEdition::Second) =>
        {
            limits::chained(one.len(), span(at))?;
            let mut equal = one.iter().zip(other).map(|(one, other)| binary(one, BinaryOperator::Eq, other));
            let Some(first) = equal.next() else { return Ok(()) };
            nested(equal.fold(first, |all, one| binary(&all, BinaryOperator::And, &one)))
        }
        Expr::SimilarTo { negated, expr: input, pattern, escape_char } => {
            similar::rewritten(input, pattern, escape_char.as_ref(), *negated, at)?
        }
        Expr::Position { expr: needle, r#in } => {
            call(named("strpos"), vec![r#in.as_ref().clone(), needle.as_ref().clone()])
        }
        // In `a NOT IN (…) OR a NOT IN (…)`, expand the second NOT IN into comparisons: DataFusion would merge the two
        // lists, and treat NULL as a value that is in neither.
        Expr::BinaryOp { left, op: BinaryOperator::Or, right } if excluded(left).is_some() => match excluded(right) {
            Some((value, list)) => {
                limits::repeated(value, list.len(), span(at))?;
                let mut unequal = list.iter().map(|item| binary(value, BinaryOperator::NotEq, item));
                let Some(first) = unequal.next() else { return Ok(()) };
                let all = unequal.fold(first, |all, one| binary(&all, BinaryOperator::And, &one));
                binary(left, BinaryOperator::Or, &nested(all))
            }
            None => return Ok(()),
        },
        Expr::Function(function) => match function_call(function, at, own)? {
            Some(replacement) => replacement,
            None => return Ok(()),
        },
        _ => return Ok(()),
    };

    *expr = replacement;
    Ok(())
}

const PERIODS: &str = "accepted: (start, end) OVERLAPS (start, INTERVAL '1' HOUR)";

/// Whether the expression is an OR of two NOT INs, whose rewriting repeats a value.
pub fn repeats_value(expr: &Expr) -> bool {
    matches!(expr, Expr::BinaryOp { left, op: BinaryOperator::Or, right } if excluded(left).and(excluded(right)).is_some())
}

/// The value and the list of a NOT IN.
fn excluded(expr: &Expr) -> Option<(&Expr, &[Expr])> {
    match expr {
        Expr::Nested(inner) => excluded(inner),
        Expr::InList { expr, list, negated: true } => Some((expr, list)),
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
            let mut inner = expr.as_ref();
            while let Expr::Nested(nested) = inner {
                inner = nested;
            }
            match inner {
                Expr::InList { expr, list, negated: false } => Some((expr, list)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Sorts NULL as the smallest value, as in Flink, unless the SQL has NULLS FIRST or NULLS LAST.
pub fn nulls_are_least(by: &mut OrderByExpr) {
    by.options.nulls_first.get_or_insert(by.options.asc != Some(false));
}

/// Removes the cast that the planner adds to integer literals from an `ORDER BY 1`, so that it still means the first column.
pub fn position(by: &mut OrderByExpr) {
    if let Expr::Cast { expr, .. } = &by.expr
        && let Expr::Value(ValueWithSpan { value: Value::Number(..), .. }) = expr.as_ref()
        && since(PlannerEdition::Second)
    {
        by.expr = expr.as_ref().clone();
    }
}

/// Rewrites the bounds of an OVER frame to plain numbers, which DataFusion's planner accepts. A RANGE frame is encoded
/// as a GROUPS frame with bounds in milliseconds; that is unambiguous because Flink has no GROUPS.
fn bounded(frame: &mut WindowFrame, at: TokenSpan) -> Result<(), PlannerError> {
    let refused = |what: &str| Err(unsupported(format!("{what} in an OVER window"), at, FRAMES));
    if !matches!(frame.end_bound, None | Some(WindowFrameBound::CurrentRow)) {
        return refused("a frame end other than CURRENT ROW");
    }

    let preceding = match (&frame.units, &frame.start_bound) {
        (WindowFrameUnits::Groups, _) => return refused("GROUPS"),
        (_, WindowFrameBound::Following(_)) => return refused("FOLLOWING"),
        (_, WindowFrameBound::Preceding(None)) => return Ok(()),
        (_, WindowFrameBound::CurrentRow) => Some(0),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(Some(rows))) => literal_number(rows),
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(Some(length))) => interval::millis(length).ok(),
    };

    let Some(preceding) = preceding.filter(|preceding| *preceding >= 0) else { return refused("this bound") };
    frame.start_bound = WindowFrameBound::Preceding(Some(Box::new(number(preceding))));
    if frame.units == WindowFrameUnits::Range {
        frame.units = WindowFrameUnits::Groups;
    }
    Ok(())
}

const FRAMES: &str = "accepted: ROWS BETWEEN 5 PRECEDING AND CURRENT ROW, RANGE BETWEEN INTERVAL '1' HOUR PRECEDING AND CURRENT ROW, \
                      and UNBOUNDED PRECEDING";

fn rounded(
    arg: &Expr,
    field: &CeilFloorKind,
    number: Builtin,
    time: Builtin,
    at: TokenSpan,
) -> Result<Expr, PlannerError> {
    match field {
        CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => {
            Ok(call(Ident::with_span(at, number.name()), vec![arg.clone()]))
        }
        CeilFloorKind::DateTimeField(field) => {
            Ok(call(Ident::with_span(at, time.name()), vec![unit(&field.to_string()), arg.clone()]))
        }
        CeilFloorKind::Scale(_) => {
            Err(unsupported("FLOOR and CEIL with a scale", at, "accepted: FLOOR(x), ROUND(x, digits)"))
        }
    }
}

/// Rewrites `LISTAGG(x, ';')` to a string join over ARRAY_AGG, skipping NULLs.
fn list_agg(function: &Function, args: &[Expr], at: TokenSpan) -> Result<Expr, PlannerError> {
    let (value, delimiter) = match args {
        [value] => (value, string(",")),
        [value, delimiter] => (value, delimiter.clone()),
        _ => {
            let error = PlannerError::new("wrong arguments of LISTAGG", span(at));
            return Err(error.hint("accepted: LISTAGG(string [, ';'])"));
        }
    };

    let there = Expr::IsNotNull(Box::new(value.clone()));
    let wanted = match &function.filter {
        Some(filter) => binary(&nested(*filter.clone()), BinaryOperator::And, &there),
        None => there,
    };
    let mut array = function.clone();
    array.name = Ident::with_span(at, "array_agg").into();
    array.filter = Some(Box::new(wanted));
    if let FunctionArguments::List(list) = &mut array.args {
        list.args.truncate(1);
    }

    let join = Ident::with_span(at, Builtin::ArrayJoin.name());
    Ok(call(join, vec![Expr::Function(array), delimiter]))
}

/// Rewrites RANK and DENSE_RANK to counts. RANK is the number of rows up to this row's time, minus those with the same
/// time, plus one. DENSE_RANK counts the distinct times.
fn ranked(function: &Function, name: &str, at: TokenSpan) -> Result<Expr, PlannerError> {
    let Some(WindowType::WindowSpec(over)) = &function.over else {
        return Err(unsupported(format!("{name} without OVER (…)"), at, FRAMES));
    };

    let [by] = over.order_by.as_slice() else {
        return Err(unsupported(format!("{name} without one column in ORDER BY"), at, "accepted: ORDER BY ts"));
    };

    if over.window_frame.is_some() {
        return Err(unsupported(
            format!("a frame of {name} (ROWS or RANGE)"),
            at,
            "accepted: OVER (PARTITION BY k ORDER BY ts)",
        ));
    }

    let count = |arg: FunctionArgExpr, distinct: bool, frame: Option<WindowFrame>| {
        let mut over = over.clone();
        over.order_by.iter_mut().for_each(nulls_are_least);
        over.window_frame = frame;
        let mut counted = function.clone();
        counted.name = Ident::with_span(at, "count").into();
        counted.over = Some(WindowType::WindowSpec(over));
        counted.args = FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: distinct.then_some(DuplicateTreatment::Distinct),
            args: vec![FunctionArg::Unnamed(arg)],
            clauses: vec![],
        });
        Expr::Function(counted)
    };

    if name == "DENSE_RANK" {
        return Ok(count(FunctionArgExpr::Expr(by.expr.clone()), true, None));
    }

    // The planner encodes RANGE frames as GROUPS frames for DataFusion: see `bounded`.
    let start_bound = WindowFrameBound::Preceding(Some(Box::new(number(0))));
    let own = WindowFrame { units: WindowFrameUnits::Groups, start_bound, end_bound: None };
    let before = binary(
        &count(FunctionArgExpr::Wildcard, false, None),
        BinaryOperator::Minus,
        &count(FunctionArgExpr::Wildcard, false, Some(own)),
    );
    Ok(nested(binary(&nested(before), BinaryOperator::Plus, &number(1))))
}

/// Builds the expression for a string's hash in hexadecimal.
fn digest(at: TokenSpan, hash: &str, text: &Expr) -> Expr {
    let bytes = call(Ident::with_span(at, hash), vec![text.clone()]);
    call(Ident::with_span(at, "encode"), vec![bytes, string("hex")])
}

/// Translates a call of a Flink function whose arguments are already rewritten. Returns the replacement expression, or
/// None if the call was changed in place.
fn function_call(function: &mut Function, at: TokenSpan, own: &UserFunctionMap) -> Result<Option<Expr>, PlannerError> {
    let written = function.name.to_string();
    let name = written.to_uppercase();
    let args = if function.args == FunctionArguments::None { Some(vec![]) } else { arguments(function) };
    let named = |name: &str| Ident::with_span(at, name);
    let core = |builtin: Builtin, args: Vec<Expr>| Some(call(named(builtin.name()), args));
    let wrong = |usage: &str| {
        Err(PlannerError::new(format!("wrong arguments of {name}"), span(at)).hint(format!("accepted: {usage}")))
    };
    let rename = |function: &mut Function, to: &str| function.name = named(to).into();
    let lower = name.to_lowercase();
    if let Some(found) = own.get(&lower) {
        if found.form == UdfKind::Table {
            return Err(udf::misplaced(found, span(at)));
        }
        function.name = Ident::with_quote('`', udf::called(&lower)).into();
        return Ok(None);
    }

    if written.starts_with(&udf::called("")) || written.starts_with(&format!("`{}", udf::called(""))) {
        return Ok(None);
    }
    if let Some(measure) = TimeSeriesFunction::by_sql(&name) {
        return time_series::rewritten(measure, function, at).map(Some);
    }

    if let Some(args) = &args
        && let Some(made) = compose::rewritten(&name, args, at, &|name, value| renamed(function, name, value, at, own))?
    {
        return Ok(Some(made));
    }

    if matches!(name.as_str(), "RANK" | "DENSE_RANK") {
        return ranked(function, &name, at).map(Some);
    }

    if let Some(WindowType::WindowSpec(over)) = &mut function.over {
        over.order_by.iter_mut().for_each(nulls_are_least);
        if let Some(frame) = &mut over.window_frame {
            bounded(frame, at)?;
        }
        if name == "LISTAGG" {
            return list_agg(function, args.as_deref().unwrap_or_default(), at).map(Some);
        }
        rename(function, &lower);
        return Ok(None);
    }

    if name == "LISTAGG" {
        return list_agg(function, args.as_deref().unwrap_or_default(), at).map(Some);
    }

    if LIBRARY.aggregates.contains_key(&lower) {
        // COUNT of a constant counts rows.
        if lower == "count"
            && let Some([arg]) = args.as_deref()
            && is_literal(arg)
            && let FunctionArguments::List(list) = &mut function.args
            && list.duplicate_treatment != Some(DuplicateTreatment::Distinct)
        {
            list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)];
        }
        rename(function, &lower);
        return Ok(None);
    }

    if let FunctionArguments::List(list) = &function.args
        && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
    {
        return Err(unsupported(format!("DISTINCT in the scalar function {name}"), at, ""));
    }

    if function.filter.is_some() {
        return Err(PlannerError::new(format!("FILTER is not allowed after the scalar function {name}"), span(at))
            .hint("accepted: FILTER (WHERE …) after an aggregate"));
    }

    let Some(args) = args else {
        return Err(PlannerError::new(format!("unexpected argument of {name}"), span(at)).hint("accepted: expressions"));
    };

    Ok(match (name.as_str(), args.as_slice()) {
        ("MOD", [a, b]) => Some(nested(binary(a, BinaryOperator::Modulo, b))),
        ("MOD", _) => return wrong("MOD(number, number)"),
        ("IF", [condition, yes, no]) => Some(Expr::Case {
            case_token: AttachedToken::empty(),
            end_token: AttachedToken::empty(),
            operand: None,
            conditions: vec![CaseWhen { condition: condition.clone(), result: yes.clone() }],
            else_result: Some(Box::new(no.clone())),
        }),
        ("IF", _) => return wrong("IF(condition, value, value)"),
        // A constant pattern without a time zone reads a local time, which is then converted to an instant.
        ("TO_TIMESTAMP_LTZ", [text, pattern, zone @ ..])
            if let Some(letters) = literal_text(pattern)
                && zone.len() < 2
                && zone.iter().all(|zone| literal_text(zone).is_some() || !since(PlannerEdition::Third))
                && !needs_zoned_plan(Some(letters), |letter| letter == 'X')
                && parsed_unit(letters) == TimestampUnit::Milli =>
        {
            let zone = zone.first().cloned().unwrap_or_else(|| string("UTC"));
            let wall = call(named(Builtin::ToTimestamp.name()), vec![text.clone(), pattern.clone()]);
            core(Builtin::ToInstant, vec![wall, zone])
        }
        ("TO_TIMESTAMP", [_, pattern]) if needs_zoned_plan(literal_text(pattern), |letter| letter == 'X') => {
            core(Builtin::ToLocalTimestamp, args.clone())
        }
        // The built-in functions take the session's time zone as a third argument, which only the planner may add.
        ("DATE_FORMAT", [_, _, _]) => return wrong("DATE_FORMAT(timestamp, pattern)"),
        ("FROM_UNIXTIME", [_, _, _]) => return wrong("FROM_UNIXTIME(seconds [, pattern])"),
        ("REPLACE", [_, old, _]) if literal_text(old).is_none_or(str::is_empty) && since(PlannerEdition::Third) => {
            core(Builtin::Replace, args.clone())
        }
        ("NULLIF", [_, _]) if since(PlannerEdition::Second) => {
            Some(opaque::call(&Opaque::NullIf, args.clone(), span(at)))
        }
        ("NULLIF", [] | [_] | [_, _, _, ..]) => return wrong("NULLIF(value, value)"),
        ("STARTSWITH", [_, _]) if since(PlannerEdition::Second) => {
            Some(opaque::call(&Opaque::StartsWith, args.clone(), span(at)))
        }
        ("STARTSWITH", [] | [_] | [_, _, _, ..]) => return wrong("STARTSWITH(string, start)"),
        ("LOCALTIMESTAMP", []) => {
            core(Builtin::CurrentTimestamp, vec![]).map(|now| cast(now, &DataType::Timestamp(TimestampUnit::Milli)))
        }
        ("LOCALTIME" | "CURRENT_TIME", []) => core(Builtin::CurrentTimestamp, vec![])
            .map(|now| cast(cast(now, &DataType::Timestamp(TimestampUnit::Milli)), &DataType::Time)),
        ("CURRENT_DATE", []) => core(Builtin::CurrentTimestamp, vec![]).map(|now| cast(now, &DataType::Date)),
        ("UNIX_TIMESTAMP", []) => {
            let now = call(named(Builtin::CurrentTimestamp.name()), vec![]);
            core(Builtin::UnixTimestamp, vec![now])
        }
        ("TIMESTAMPDIFF", [Expr::Identifier(field), a, b]) => {
            core(Builtin::TimestampDiff, vec![unit(&field.value), a.clone(), b.clone()])
        }
        ("TIMESTAMPDIFF", _) => return wrong("TIMESTAMPDIFF(SECOND, time, time)"),
        ("TIMESTAMPADD", [Expr::Identifier(field), amount, time]) => {
            let by = literal_number(amount);
            let Some(step) = interval::of(by.unwrap_or(1), &field.value) else {
                return wrong("TIMESTAMPADD(SECOND, 10, time)");
            };
            let step = if by.is_some() { step } else { nested(binary(&step, BinaryOperator::Multiply, amount)) };
            let plus = match field.value.to_uppercase().as_str() {
                "HOUR" | "MINUTE" | "SECOND" => BinaryOperator::Custom(ADD_TIME.into()),
                "MILLISECOND" => BinaryOperator::Custom(ADD_MILLIS.into()),
                _ => BinaryOperator::Plus,
            };
            Some(nested(binary(time, plus, &step)))
        }
        ("TIMESTAMPADD", _) => return wrong("TIMESTAMPADD(SECOND, 10, time)"),
        // Pass the number of digits as a bare literal, because it determines the type of a rounded decimal.
        ("ROUND" | "TRUNCATE", [x, digits]) => {
            let builtin = if name == "ROUND" { Builtin::Round } else { Builtin::Truncate };
            core(builtin, vec![x.clone(), literal_number(digits).map_or_else(|| digits.clone(), number)])
        }
        ("RAND_INTEGER", [bound]) => {
            let random = call(named("random"), vec![]);
            let scaled = binary(&random, BinaryOperator::Multiply, &nested(bound.clone()));
            core(Builtin::Floor, vec![scaled]).map(|whole| cast(whole, &DataType::Int32))
        }
        ("ML_FEATURE_HASH", _) => core(Builtin::MlFeatureHash, compose::hashed_columns(&args, at)?),
        ("RAND", [_]) => core(Builtin::Rand, args.clone()),
        ("RAND_INTEGER", [_, _]) => core(Builtin::RandInteger, args.clone()),
        ("RAND_INTEGER", _) => return wrong("RAND_INTEGER(bound), RAND_INTEGER(seed, bound)"),
        ("INSTR", [_, _, _] | [_, _, _, _]) => core(Builtin::Instr, args.clone()),
        ("SHA2", [text, bits]) => match literal_number(bits) {
            Some(bits @ (224 | 256 | 384 | 512)) => Some(digest(at, &format!("sha{bits}"), text)),
            _ => return wrong("SHA2(string, bits), where bits is 224, 256, 384 or 512"),
        },
        ("LOG", [x]) => core(Builtin::Ln, vec![x.clone()]),
        ("LOG", [base, x]) => {
            let ln = |x: &Expr| call(named(Builtin::Ln.name()), vec![x.clone()]);
            Some(nested(binary(&ln(x), BinaryOperator::Divide, &ln(base))))
        }
        ("E", []) => core(Builtin::Exp, vec![number(1)]),
        ("SHA224" | "SHA256" | "SHA384" | "SHA512", [text]) => Some(digest(at, &lower, text)),
        ("YEAR" | "QUARTER" | "MONTH" | "WEEK" | "HOUR" | "MINUTE" | "SECOND", [time]) => {
            core(Builtin::Extract, vec![unit(&name), time.clone()])
        }
        ("DAYOFMONTH", [time]) => core(Builtin::Extract, vec![unit("DAY"), time.clone()]),
        ("DAYOFYEAR", [time]) => core(Builtin::Extract, vec![unit("DOY"), time.clone()]),
        ("DAYOFWEEK", [time]) => core(Builtin::Extract, vec![unit("DOW"), time.clone()]),
        ("MAP", _) => {
            if args.is_empty() || args.len() % 2 == 1 {
                return wrong("MAP[key, value, …]");
            }
            rename(function, "make_map");
            None
        }
        // The parser adds this call for `JSON_QUERY(… RETURNING ARRAY<…>)`.
        _ if name.eq_ignore_ascii_case(Builtin::JsonItems.name()) => None,
        _ => {
            let to = match (Builtin::by_sql(&name), theirs_by_flink_name(&name)) {
                (Some(builtin), _) => builtin.name(),
                (None, Some(theirs)) => theirs,
                (None, None) => {
                    let mut known = known_names();
                    known.extend(own.values().map(|function| function.name.to_uppercase()));
                    return Err(PlannerError::new(format!("function `{written}` does not exist"), span(at))
                        .hint(near(&name, known.iter().map(String::as_str))));
                }
            };

            // CURRENT_TIMESTAMP has no parentheses; to DataFusion's planner it is a call like any other.
            if function.args == FunctionArguments::None {
                return Ok(Some(call(named(to), vec![])));
            }

            rename(function, to);
            None
        }
    })
}

/// The custom operator that represents the `+` of a TIMESTAMPADD with hours, minutes or seconds.
pub const ADD_TIME: &str = "TIMESTAMPADD";
/// The same with milliseconds, which raise the precision of the result to at least 3.
pub const ADD_MILLIS: &str = "TIMESTAMPADD MILLISECOND";

/// Builds a call of the aggregate `name`, with the FILTER, DISTINCT and OVER clauses copied from `function`.
fn renamed(
    function: &Function,
    name: &str,
    value: Expr,
    at: TokenSpan,
    own: &UserFunctionMap,
) -> Result<Expr, PlannerError> {
    let mut aggregate = function.clone();
    aggregate.name = Ident::with_span(at, name).into();
    if let FunctionArguments::List(list) = &mut aggregate.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(value))];
    }
    let made = function_call(&mut aggregate, at, own)?;
    Ok(made.unwrap_or(Expr::Function(aggregate)))
}
